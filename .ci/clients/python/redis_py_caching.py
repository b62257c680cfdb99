"""redis-py with its client-side cache, which the server invalidates."""

from checked import done, same, until, url
from redis import Redis  # type: ignore[import-not-found]
from redis.cache import CacheConfig  # type: ignore[import-not-found]

other, cached = Redis.from_url(url), Redis.from_url(url, protocol=3, cache_config=CacheConfig())

other.set("key", "old")
same("first read", cached.get("key"), b"old")
hits = other.info("stats")["keyspace_hits"]
same("second read", cached.get("key"), b"old")
same("reads that reached the server", other.info("stats")["keyspace_hits"], hits)
other.set("key", "new")
until("after a write", lambda: cached.get("key"), b"new")
other.flushall()
until("after a flush", lambda: cached.get("key"), None)

done("redis-py client-side cache", "redis", "a cached value is dropped after another client's SET and FLUSHALL")
