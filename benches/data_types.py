#!/usr/bin/env python3
"""Collections and scripts beside Valkey: throughput, memory, and pauses.

    benches/data_types.py EMBERKEEP VALKEY_DIR [speed] [memory] [pauses] [script] [clients] [bullmq=NODE_MODULES] [strings=OTHER_EMBERKEEP]

EMBERKEEP is target/release/emberkeep, or target/fast/emberkeep for figures that will not be published.
VALKEY_DIR has valkey-server and valkey-benchmark. PEER may name another build of Emberkeep instead. Prints Markdown tables.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from servers import Command, Connection, Server, serve

ROUNDS = int(os.environ.get("ROUNDS", "5"))
REQUESTS = 200_000

# In this order: each read finds what the writes before it have left. `__rand_int__` is one of 100,000 numbers.
LOADS: list[Command] = [
    ("LPUSH", "list", "element:__rand_int__"),
    ("LRANGE", "list", "0", "9"),
    ("RPOP", "list"),
    ("HSET", "hash", "field:__rand_int__", "value:__rand_int__"),
    ("HGET", "hash", "field:__rand_int__"),
    ("SADD", "set", "member:__rand_int__:__rand_int__"),
    ("SISMEMBER", "set", "member:__rand_int__:__rand_int__"),
    ("ZADD", "zset", "__rand_int__", "member:__rand_int__"),
    ("ZSCORE", "zset", "member:__rand_int__"),
    ("ZRANK", "zset", "member:__rand_int__"),
    ("XADD", "stream", "*", "field", "value:__rand_int__"),
]
STRING_LOADS: list[Command] = [("SET", "key:__rand_int__", "x" * 100), ("GET", "key:__rand_int__")]
# Each script with its keys and arguments.
SCRIPTS: dict[str, Command] = {
    "a counter with a TTL": (
        "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n",
        "1", "user:__rand_int__", "60",
    ),
    "a sliding window": (
        """local now = redis.call('time')[1]
        redis.call('zremrangebyscore', KEYS[1], 0, now - ARGV[1])
        if redis.call('zcard', KEYS[1]) >= 100 then return 0 end
        redis.call('zadd', KEYS[1], now, ARGV[2]) redis.call('expire', KEYS[1], ARGV[1]) return 1""",
        "1", "window:__rand_int__", "60", "request:__rand_int__",
    ),
    "a job of seven calls": (
        """local id = redis.call('incr', KEYS[1])
        redis.call('hset', 'job:' .. id, 'data', cjson.encode({id = id, user = ARGV[1]}), 'attempts', 0)
        redis.call('lpush', KEYS[2], id) redis.call('xadd', KEYS[4], 'maxlen', '~', 10000, '*', 'event', 'added', 'id', id)
        local taken = redis.call('rpop', KEYS[2])
        redis.call('zadd', KEYS[3], id, taken) return redis.call('hgetall', 'job:' .. taken)""",
        "4", "id", "waiting", "active", "events", "user:__rand_int__",
    ),
}

# The command that adds to each type, and its arguments for element number n.
TYPES: dict[str, tuple[str, Callable[[int], Command]]] = {
    "list": ("RPUSH", lambda n: (f"element:{n:08}",)),
    "hash": ("HSET", lambda n: (f"field:{n:06}", f"value:{n:010}")),
    "set": ("SADD", lambda n: (f"member:{n:09}",)),
    "set of integers": ("SADD", lambda n: (str(n),)),
    "sorted set": ("ZADD", lambda n: (str(n), f"member:{n:09}")),
}


def rate_of(load: Command, benchmark: Path, port: int, requests: int, clients: str) -> float:
    if load[0] == "BullMQ":
        command = ["node", str(Path(__file__).with_name("bullmq.mjs")), str(port), str(requests)]
        return float(subprocess.check_output(command, env=os.environ | {"NODE_PATH": load[1]}, stderr=subprocess.DEVNULL))
    if script := SCRIPTS.get(load[0]):
        load = ("EVALSHA", Connection(port).bulk("SCRIPT", "LOAD", script[0]).decode(), *script[1:])
    count, depth = clients.split("x")
    flags = ["-p", str(port), "-c", count, "-P", depth, "-r", "100000", "-n", str(requests), "--csv"]
    output = subprocess.run([benchmark, *flags, *load], capture_output=True, text=True, check=True).stdout
    return float(output.splitlines()[-1].split('","')[1])


def speed(ours: Path, peer: Path, benchmark: Path, loads: list[Command], requests: int, clients: str = "50x16") -> None:
    """Both with `always`. The servers take turns."""
    rates: dict[Command, list[list[float]]] = {load: [[], []] for load in loads}
    micros: dict[Command, list[list[float]]] = {load: [[], []] for load in loads}
    with ExitStack() as stack:
        servers = [stack.enter_context(serve(binary)) for binary in (ours, peer)]
        for number in range(ROUNDS):
            for server in servers:
                Connection(server.port).run([("FLUSHALL",)])
            for load in loads:
                for which in (number % 2, 1 - number % 2):
                    server = servers[which]
                    before = server.cpu_ns()
                    rates[load][which].append(rate_of(load, benchmark, server.port, requests, clients))
                    micros[load][which].append((server.cpu_ns() - before) / 1000 / requests)
    print("| load | requests/s | to the peer (range) | CPU, us | of the peer |\n| --- | ---: | ---: | ---: | ---: |")
    for load in loads:
        ratios = [own / other for own, other in zip(*rates[load], strict=True)]
        cells = [f"{load[0]}, {clients}", f"{median(rates[load][0]):,.0f}", f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"]
        print("|", " | ".join(cells + [f"{median(each):.1f}" for each in micros[load]]), "|", flush=True)


def fill(kind: str, keys: int, size: int) -> Iterator[Command]:
    name, element = TYPES[kind]
    for key in range(keys):
        for start in range(0, size, 1000):
            yield (name, f"key:{key:08}", *(word for n in range(start, min(size, start + 1000)) for word in element(n)))


def memory(ours: Path, peer: Path) -> None:
    """The growth of resident memory for a million elements, without persistence."""
    sizes, total = (10, 100, 100_000), 1_000_000
    print("| bytes per element (to Valkey) |", " | ".join(f"{size:,} per key" for size in sizes), "|\n| --- | ---: | ---: | ---: |")
    for kind in TYPES:
        cells = []
        for size in sizes:
            grown, commands = [], list(fill(kind, total // size, size))
            for binary in (ours, peer):
                with serve(binary, fsync=None) as server:
                    before = server.resident()
                    Connection(server.port).run(commands)
                    grown.append((server.resident() - before) / total)
            cells.append(f"{grown[0]:.0f} ({grown[0] / grown[1]:.2f})")
        print(f"| {kind} | {' | '.join(cells)} |", flush=True)


def longest_wait(server: Server, command: Command) -> float:
    """The longest time in ms that another client waits for the same key, during a command and the second after it."""
    done, other, longest = threading.Event(), Connection(server.port), 0.0

    def act() -> None:
        Connection(server.port).run([command])
        time.sleep(1)
        done.set()

    threading.Thread(target=act).start()
    while not done.is_set():
        began = time.perf_counter()
        other.run([("EXISTS", "key:00000000")])
        longest = max(longest, time.perf_counter() - began)
        time.sleep(0.0005)
    return 1000 * longest


def pauses(ours: Path, peer: Path) -> None:
    """A set of ten million members. Valkey's snapshot is BGSAVE."""
    print("| longest wait in ms | beside PING | snapshot | DEL |\n| --- | ---: | ---: | ---: |")
    for name, binary, snapshot in (("Emberkeep", ours, "SAVE"), ("Valkey", peer, "BGSAVE")):
        with serve(binary) as server:
            Connection(server.port).run(fill("set", 1, 10_000_000))
            waits = [longest_wait(server, command) for command in (("PING",), (snapshot,), ("DEL", "key:00000000"))]
            print(f"| {name} | {' | '.join(f'{wait:.1f}' for wait in waits)} |", flush=True)


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    ours, tools = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
    peer, benchmark = Path(os.environ.get("PEER", tools / "valkey-server")).resolve(), tools / "valkey-benchmark"
    for part in sys.argv[3:] or ["speed", "script", "clients", "memory", "pauses"]:
        match part.partition("="):
            case ("speed", _, _):
                speed(ours, peer, benchmark, LOADS, REQUESTS)
            case ("script", _, _):
                speed(ours, peer, benchmark, [(name,) for name in SCRIPTS], REQUESTS // 2)
                speed(ours, peer, benchmark, [(name,) for name in SCRIPTS], REQUESTS // 8, "50x1")
            case ("clients", _, _):
                speed(ours, peer, benchmark, STRING_LOADS, REQUESTS // 2, "256x1")
            case ("bullmq", _, modules):
                speed(ours, peer, benchmark, [("BullMQ", modules)], 5000, "50x1")
            case ("memory", _, _):
                memory(ours, peer)
            case ("pauses", _, _):
                pauses(ours, peer)
            case ("strings", _, other):
                speed(ours, Path(other).resolve(), benchmark, STRING_LOADS, 3 * REQUESTS)
            case _:
                sys.exit(__doc__)
        print()


main()
