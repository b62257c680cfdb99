// Runs BullMQ on a full store: `fill PORT SIZE` adds jobs until one is refused, and `work PORT` runs them. Both print each job's number.
import { createRequire } from "node:module";

// NODE_PATH applies only to `require`.
const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const connection = { host: "127.0.0.1", port: Number(process.argv[3]) };

if (process.argv[2] === "work") {
  const worker = new Worker("drain", async () => {}, { connection, concurrency: 10 });
  worker.on("completed", (job) => console.log(job.data.number));
  worker.on("error", (error) => console.error(error.message));
} else {
  const queue = new Queue("drain", { connection });
  const { randomBytes } = await import("node:crypto");
  try {
    for (let number = 0; ; number++) {
      await queue.add("job", { number, text: randomBytes(Number(process.argv[4]) / 2).toString("hex") }, { removeOnComplete: true });
      console.log(number);
    }
  } catch (error) {
    console.error(error.message);
  }
  await queue.close();
}
