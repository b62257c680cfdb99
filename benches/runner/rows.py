"""Every row, in the order of the tables. The first part of a name selects the table."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from . import scenarios, scripts
from .loads import Commands, Load, Strings, http_puts
from .rounds import Group
from .setup import Setup

ALWAYS, INTERVAL, VOLATILE = Setup("always"), Setup("interval"), Setup(None)
QUORUM = Setup("always", nodes=3)
SIZES = {"1k": 1 << 10, "10k": 10 << 10, "100k": 100 << 10, "1m": 1 << 20}
# Several times the server's cache of decompressed values.
DATA_BYTES = 128 << 20
HOT_KEYS = 20
SET = Commands("SET key:# __data__")
GET = Commands("GET key:#", reads=True)
# `__rand_1st__` has a counter of its own, so that a sequential fill skips no field or member.
HSET = Commands("HSET hash field:# value:__rand_1st__")
SADD = Commands("SADD set member:#")
ZADD = Commands("ZADD zset __rand_1st__ member:#")
LPUSH = Commands("LPUSH list element:#")
XADD = Commands("XADD stream * field value:#")


def groups() -> list[Group]:
    return [*values(), *generated_values(), *small_values(), *replica_sets(), *collections(), latency(), memory()]


def strings(kind: str, size: str) -> Strings:
    return Strings(kind, SIZES[size], DATA_BYTES // SIZES[size], clients={"100k": 20, "1m": 8}.get(size, 50))


def shapes(name: str, load: Commands, *pairs: tuple[int, int]) -> dict[str, Commands]:
    return {f"{name}-{clients}x{pipeline}": replace(load, clients=clients, pipeline=pipeline) for clients, pipeline in pairs}


def values() -> Iterator[Group]:
    for size in SIZES:
        write = strings("json", size)
        read = replace(write, reads=True)
        loads: dict[str, Load] = {"get": partial(scenarios.with_control, read), "get-zipf": replace(read, zipf=True)}
        if size != "1m":
            loads["get-hot"] = replace(read, keys=HOT_KEYS)
        loads["set"] = partial(scenarios.with_control, write)
        if size == "10k":
            loads["set-zipf"] = replace(write, zipf=True)
        yield Group(f"json/{size}", INTERVAL, loads, write.fill)
    for kind in ("base64", "random"):
        for size in SIZES:
            write = strings(kind, size)
            read = replace(write, reads=True)
            skewed = {"get-zipf": replace(read, zipf=True)} if size == "100k" else {}
            yield Group(f"dense/{kind}/{size}", INTERVAL, {"get": read, **skewed, "set": write}, write.fill)
    write = replace(strings("json", "100k"), http=True)
    yield Group("http/json/100k", INTERVAL, {"get": replace(write, reads=True), "put": write}, write.fill)


def generated_values() -> Iterator[Group]:
    for size, clients in ((4096, 50), (100_000, 20)):
        read, write = (replace(load, size=size, clients=clients, pipeline=1, keys=DATA_BYTES // size) for load in (GET, SET))
        for name, setup in (("gain30", INTERVAL), ("gain8", replace(INTERVAL, min_gain=8))):
            yield Group(f"valkey-benchmark/{size}/{name}", setup, {"get": read, "set": write}, write.fill)


def small_values() -> Iterator[Group]:
    yield Group("small/always", ALWAYS, shapes("set", SET, (1, 1), (50, 1), (50, 16), (256, 1)), SET.fill)
    yield Group("small/interval", INTERVAL, shapes("mget", replace(GET, line="MGET" + " key:#" * 20), (50, 4)), SET.fill)
    yield Group("small/no-log", VOLATILE, {"get-50x16": GET, "set-50x16": SET}, SET.fill)


def replica_sets() -> Iterator[Group]:
    awaited = partial(scenarios.with_waitaof, replace(SET, pipeline=1))
    yield Group("quorum", QUORUM, {**shapes("set", SET, (1, 1), (50, 1), (50, 16)), "set-50x1-waitaof": awaited})
    write = strings("json", "10k")
    write = replace(write, keys=write.keys // 2)
    yield Group("quorum/json/10k", QUORUM, {"get-zipf": replace(write, reads=True, zipf=True), "set": write}, write.fill)
    yield Group("quorum/random/1m", QUORUM, {"set": strings("random", "1m")})
    yield Group("etcd", replace(QUORUM, peer="etcd"), {f"put-{clients}x1": partial(http_puts, clients) for clients in (1, 64)})
    relayed, write = replace(QUORUM, peer="haproxy"), replace(strings("random", "100k"), keys=200)
    yield Group("haproxy", relayed, shapes("get", GET, (1, 1), (50, 1), (50, 16)) | shapes("set", SET, (50, 1), (50, 16)), SET.fill)
    yield Group("haproxy/random/100k", relayed, {"get": replace(write, reads=True)}, write.fill)
    yield Group("failover", QUORUM, {"kill": scenarios.failover}, restarts=True, has_peer=False)


def collections() -> Iterator[Group]:
    yield Group("types", ALWAYS, {"hget": Commands("HGET hash field:#", reads=True), "hset": HSET}, HSET.fill)
    yield Group("types", ALWAYS, {"lrange": Commands("LRANGE list 0 9", reads=True), "lpush": LPUSH}, LPUSH.fill)
    yield Group("types", ALWAYS, {"zadd": ZADD, "xadd": XADD})
    yield Group("types/script", ALWAYS, {"rate-limiter": scripts.RATE_LIMITER, "job-queue": scripts.JOB_QUEUE})
    fills = {name: partial(scenarios.filling, replace(load, keys=1_500_000)) for name, load in (("hash", HSET), ("set", SADD))}
    yield Group("types/fill", INTERVAL, fills, restarts=True, rounds_max=3)


def latency() -> Group:
    kinds = {"no-writers": None, "json-writers": "json", "random-writers": "random"}
    loads = {name: partial(scenarios.beside_writers, kind) for name, kind in kinds.items()}
    return Group("latency", INTERVAL, loads, scenarios.fill_for_writers)


def memory() -> Group:
    def per_request(load: Commands | Strings) -> tuple[Commands | Strings, int]:
        return (replace(load, keys=400_000, clients=4, pipeline=200), 400_000) if isinstance(load, Commands) else (load, load.keys)

    def per_element(command: str, element: str, count: int, keys: int) -> tuple[Commands, int]:
        line = " ".join([command, "key:#", *(element.format(n=n) for n in range(count))])
        return Commands(line, clients=4, pipeline=4, keys=keys), count * keys

    field, member = "field:{n:06} value:{n:010}", "member:{n:09}"
    fills = {
        **{f"json-{size}": per_request(strings("json", size)) for size in SIZES},
        "string-100": per_request(SET),
        "counter": per_request(Commands("INCR key:#")),
        "hash-10": per_element("HSET", field, 10, 50_000),
        "hash-300": per_element("HSET", field, 300, 1600),
        "hash-large": per_request(HSET),
        "list-100": per_element("RPUSH", "element:{n:08}", 100, 10_000),
        "list-1000-integers": per_element("RPUSH", "{n}", 1000, 4000),
        "set-10": per_element("SADD", member, 10, 50_000),
        "set-200-integers": per_element("SADD", "{n}", 200, 10_000),
        "set-large": per_request(SADD),
        "zset-100": per_element("ZADD", "{n} " + member, 100, 4000),
        "zset-large": per_request(ZADD),
        "stream-large": per_request(Commands("XADD stream * event added attempt 1 job #")),
    }
    loads = {name: partial(scenarios.memory, *fill) for name, fill in fills.items()}
    return Group("memory", VOLATILE, loads, restarts=True, rounds_max=2)
