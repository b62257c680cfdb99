// BullMQ: scripts change the state of jobs, and a stream reports it.
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { done, refused, same, until, url } from "./checked.mjs";

const options = { connection: { host: new URL(url).hostname, port: Number(new URL(url).port) } };
const queue = new Queue("jobs", options);
const events = new QueueEvents("jobs", { ...options, lastEventId: "0" });
const flows = new FlowProducer(options);
const result = async (job) => (await job).waitUntilFinished(events);

const order = [];
let ticks = 0;
const tasks = {
  square: (job) => job.data ** 2,
  note: (job) => order.push(job.data),
  tick: () => ++ticks,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b),
  async flaky(job) {
    await job.updateProgress(50);
    await job.log("tried");
    if (job.attemptsMade < 2) throw new Error("not yet");
    return job.attemptsMade;
  },
};

const ranked = await queue.addBulk([3, 1, 2].map((priority) => ({ name: "note", data: priority, opts: { priority } })));
const later = await queue.add("square", 1, { delay: 3_600_000, deduplication: { id: "once" } });
same("a duplicate", (await queue.add("square", 2, { deduplication: { id: "once" } })).id, later.id);

// A job whose worker has died: it is active, and nobody renews its lock.
const dead = new Worker("stalling", null, { ...options, lockDuration: 100 });
const stalling = new Queue("stalling", options);
const stalled = await stalling.add("square", 9);
same("a job that is taken by hand", (await dead.getNextJob("token")).id, stalled.id);
const heir = new Worker("stalling", async (job) => tasks.square(job), { ...options, stalledInterval: 200 });

const worker = new Worker("jobs", async (job) => tasks[job.name](job), options);
const errors = [];
for (const part of [queue, events, flows, worker, heir]) part.on("error", (error) => errors.push(error.message));

await Promise.all(ranked.map(result));
same("priorities", order, [1, 2, 3]);
const numbers = Array.from({ length: 20 }, (_, n) => n);
same("results", await Promise.all(numbers.map((n) => result(queue.add("square", n)))), numbers.map((n) => n * n));
same("a delayed job", await result(queue.add("square", 5, { delay: 200 })), 25);

const retried = await queue.add("flaky", null, { attempts: 3, backoff: { type: "exponential", delay: 50 } });
same("retries", await result(retried), 2);
same("progress and log", [(await queue.getJob(retried.id)).progress, (await queue.getJobLogs(retried.id)).count], [50, 3]);
same("a failure", (await refused("a failure", result(queue.add("flaky", null, { attempts: 2 })))).message, "not yet");

const children = [2, 3, 4].map((data) => ({ name: "square", queueName: "jobs", data }));
same("a flow", await result((await flows.add({ name: "sum", queueName: "jobs", children })).job), 29);

await queue.upsertJobScheduler("clock", { every: 100, limit: 3 }, { name: "tick" });
await until("a repeated job", () => ticks, 3);
await until("a stalled job", async () => (await stalling.getJob(stalled.id)).returnvalue, 81);
await until("counts", () => queue.getJobCounts("active", "delayed", "failed"), { active: 0, delayed: 1, failed: 1 });
await later.promote();
same("a promoted job", await result(later), 1);

await worker.close();
await queue.obliterate();
same("jobs at the end", await queue.getJobs(), []);
same("errors", errors, []);

done("BullMQ", "bullmq", "a worker: results, events, priorities, retries, a flow, deduplication; delayed, repeated and stalled jobs");
process.exit(0);
