// Runs BullMQ with at-least-once delivery: a job may stall any number of times.
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const sentinels = process.env.SENTINELS?.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const connection = sentinels ? { sentinels, name: "mymaster", db: Number(process.env.DATABASE) } : { url: process.env.URL };
const record = (number) => appendFileSync(process.env.RECORD, `${number}\n`);
const report = (error) => console.error(error.message);

if (process.argv[2] === "produce") {
  const queue = new Queue("jobs", { connection }).on("error", report);
  for (let number = 0; ; number++) {
    await queue.add("record", { number }, { removeOnComplete: true }).then(() => record(number), report);
    await sleep(50);
  }
} else {
  const options = { connection, lockDuration: 10_000, stalledInterval: 5000, maxStalledCount: 1000 };
  new Worker("jobs", async (job) => record(job.data.number), options).on("error", report);
}
