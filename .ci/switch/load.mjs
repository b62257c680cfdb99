// BullMQ and counters on the server whose port is in the file `port`. It records what was acknowledged, until the file `stop` exists.
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const port = () => Number(readFileSync("port", "utf8"));
const record = (file) => (value) => appendFileSync(file, `${value}\n`);
const ignore = () => {};

for (let number = 0; ; ) {
  const connection = { host: "127.0.0.1", port: port(), username: "shop", password: "s3cret" };
  const queue = new Queue("jobs", { connection }).on("error", ignore);
  const options = { connection, lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 1000 };
  const worker = new Worker("jobs", async (job) => record("ran")(job.data), options).on("error", ignore);
  const counters = new Redis({ ...connection, db: 3 });
  while (port() === connection.port) {
    await sleep(5);
    if (existsSync("stop")) {
      record("stopped")("");
      continue;
    }
    await queue.add("job", ++number, { delay: number % 5 ? 0 : 3000, removeOnComplete: 50 }).then(() => record("added")(number), ignore);
    await counters.multi().incr("count").rpush("list", number).exec().then(() => record("counted")(number), ignore);
  }
  worker.close(true).catch(ignore);
}
