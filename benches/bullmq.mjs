// Whole BullMQ jobs per second: 50 producers and a worker with a concurrency of 50. The arguments are the port and the number of jobs.
import { createRequire } from "node:module";

// NODE_PATH applies only to `require`.
const { Queue, Worker } = createRequire(import.meta.url)("bullmq");
const JOBS = Number(process.argv[3]);
const CLIENTS = 50;

const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
const queue = new Queue("bench", { connection });
const worker = new Worker("bench", async () => {}, { connection, concurrency: CLIENTS });
await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

let completed = 0;
const done = new Promise((resolve) => worker.on("completed", () => ++completed === JOBS && resolve()));
const produce = async () => {
  for (let number = 0; number < JOBS / CLIENTS; number++) await queue.add("job", { number }, { removeOnComplete: true });
};
const begun = performance.now();
await Promise.all([done, ...Array.from({ length: CLIENTS }, produce)]);
console.log((JOBS * 1000) / (performance.now() - begun));
await Promise.all([worker.close(), queue.close()]);
