// Runs BullMQ, counters and a stream consumer on the server whose port is in the file `port`. Records the acknowledged writes, and
// produces until the file `stop` exists.
import { appendFileSync, existsSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const port = () => Number(readFileSync("port", "utf8"));
const record = (file) => (value) => appendFileSync(file, `${value}\n`);
const ignore = () => {};

// The consumer reads its pending entries first, and leaves each pending for one round.
async function consume(redis) {
  await redis.xgroup("CREATE", "events", "audit", "0", "MKSTREAM").catch(ignore);
  const [[, pending]] = await redis.xreadgroup("GROUP", "audit", "one", "STREAMS", "events", "0");
  for (const [id, [, number]] of pending) {
    record("consumed")(number);
    await redis.xack("events", "audit", id);
  }
  await redis.xreadgroup("GROUP", "audit", "one", "COUNT", 5, "STREAMS", "events", ">");
}

for (let number = 0; ; ) {
  const connection = { host: "127.0.0.1", port: port(), username: "shop", password: "s3cret" };
  const queue = new Queue("jobs", { connection }).on("error", ignore);
  const options = { connection, lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 1000 };
  const worker = new Worker("jobs", async (job) => record("ran")(job.data), options).on("error", ignore);
  const counters = new Redis({ ...connection, db: 3 }).on("error", ignore);
  // A client would repeat its requests at the old server, which may take writes again later.
  const isMoved = (async () => {
    while (port() === connection.port) await sleep(20);
  })();
  const unlessMoved = (request) => Promise.race([request.catch(ignore), isMoved.then(() => sleep(1000))]);
  while (port() === connection.port) {
    await sleep(5);
    await unlessMoved(consume(counters));
    if (existsSync("stop")) {
      record("stopped")("");
      continue;
    }
    const own = ++number;
    await unlessMoved(queue.add("job", own, { delay: own % 5 ? 0 : 3000, removeOnComplete: 50 }).then(() => record("added")(own)));
    const counted = counters.multi().incr("count").rpush("list", own).xadd("events", "*", "number", own).exec();
    await unlessMoved(counted.then(() => record("counted")(own)));
  }
  counters.disconnect();
  queue.disconnect().catch(ignore);
  worker.close(true).catch(ignore);
}
