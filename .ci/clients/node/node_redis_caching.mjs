// node-redis with its client-side cache, which the server invalidates.
import { BasicClientSideCache, createClient } from "redis";
import { done, same, until, url } from "./checked.mjs";

const cache = new BasicClientSideCache();
const other = await createClient({ url }).connect();
const cached = await createClient({ url, RESP: 3, clientSideCache: cache }).connect();

await other.set("key", "old");
same("two reads", [await cached.get("key"), await cached.get("key")], ["old", "old"]);
same("hits in the client", cache.stats().hitCount, 1);
await other.set("key", "new");
await until("after a write", () => cached.get("key"), "new");
await other.flushAll();
await until("after a flush", () => cached.get("key"), null);

done("node-redis client-side cache", "redis", "a cached value is dropped after another client's SET and FLUSHALL");
process.exit(0);
