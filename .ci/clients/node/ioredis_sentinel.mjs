// ioredis with Sentinel, over a replica set: continues writing when the primary is killed.
import { setImmediate } from "node:timers/promises";
import Redis from "ioredis";
import { done, same, url } from "./checked.mjs";

const KEYS = 200;

const sentinels = url.split(",").map((node) => ({ host: new URL(node).hostname, port: new URL(node).port }));
const options = { sentinels, name: "mymaster", maxRetriesPerRequest: null };
const redis = new Redis(options);
// Lost connections are reported here too. ioredis reconnects by itself.
redis.on("error", () => {});

// The detector ends its client if `+switch-master` arrives during a reconnect. This is the remedy of docs/clients.md.
const detecting = new Redis({ ...options, failoverDetector: true });
let ends = 0;
detecting.on("error", () => {});
detecting.on("end", () => detecting.connect().catch(() => {}));
detecting.on("end", () => ends++);
await new Promise((resolve) => detecting.once("failoverSubscribed", resolve));

async function setDetecting(key, value) {
  try {
    return await detecting.set(key, value);
  } catch (error) {
    await setImmediate();
    same("only the detector fails a command", [error.message, ends], ["Connection is closed.", 1]);
    return detecting.set(key, value);
  }
}

const field = async (section, name) => new RegExp(`^${name}:(.*?)\r?$`, "m").exec(await redis.info(section))[1];
const old = await field("server", "run_id");
for (let n = 0; n < KEYS; n++) {
  if (n === KEYS / 2) process.kill(Number(await field("server", "process_id")), "SIGKILL");
  same("SET", await Promise.all([redis.set(`key:${n}`, n), setDetecting(`other:${n}`, n)]), ["OK", "OK"]);
}
same("another primary", (await field("server", "run_id")) !== old, true);
const numbers = Array.from({ length: KEYS }, (_, n) => String(n));
for (const name of ["key", "other"]) same("values", await redis.mget(numbers.map((n) => `${name}:${n}`)), numbers);
same("role", await field("replication", "role"), "master");

const reader = new Redis({ sentinels, name: "mymaster", role: "slave" });
reader.on("error", () => {});
same("role of a replica", /^role:slave/m.test(await reader.info("replication")), true);

done("ioredis Sentinel", "ioredis", "a replica set: writes go on after kill -9 of the primary, none is lost");
process.exit(0);
