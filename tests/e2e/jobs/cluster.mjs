// Runs BullMQ on a cluster with TLS, for tests/releases/rolling/jobs.rs. Appends the acknowledged jobs to NAME.added, and those
// that ran to NAME.ran. The jobs in NAME.parked have no worker until the program runs with the name "restored".
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Cluster } from "ioredis";

const [name, username, password, ...ports] = process.argv.slice(2);
const record = (kind, id) => appendFileSync(`${name}.${kind}`, `${id}\n`);
const report = (error) => console.error(new Date().toISOString(), error.message);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
// After a failed ready check, `connect()` of ioredis 6.0 never returns, and a worker that waits for it stops.
const connection = new Cluster(nodes, { enableReadyCheck: false, redisOptions: { username, password, tls: {} } });
connection.setMaxListeners(0).on("error", report);

// A worker reconnects its copy of the connection after a timeout. A MOVED reply at that moment opens a new node, for whose end
// `disconnect()` of ioredis 6.0 then waits forever.
const duplicate = connection.duplicate.bind(connection);
connection.duplicate = (...overrides) => {
  const copy = duplicate(...overrides);
  setInterval(() => copy.status !== "ready" && report(new Error(`a worker's connection has the status ${copy.status}`)), 30_000);
  return copy.on("+node", (node) => copy.status === "disconnecting" && node.disconnect());
};

const options = { connection, concurrency: 4, lockDuration: 10_000, stalledInterval: 5000, maxStalledCount: 1000 };
const work = (queue) => new Worker(queue.name, async (job) => record("ran", job.data), options).on("error", report);

async function serve(tag) {
  const [live, parked] = [`{${tag}}`, `{${tag}}parked`].map((queue) => new Queue(queue, { connection }).on("error", report));
  work(live);
  if (name === "restored") work(parked);
  for (let number = 0; ; number++) {
    const id = `${tag}-${name}-${number}`;
    const [queue, kind] = number % 10 === 1 ? [parked, "parked"] : [live, "added"];
    await queue.add("job", id, { delay: number % 5 ? 0 : 20_000, removeOnComplete: 50 }).then(() => record(kind, id), report);
    await sleep(400);
  }
}

await Promise.all([..."abcdefgh"].map(serve));
