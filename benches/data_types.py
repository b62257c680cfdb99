#!/usr/bin/env python3
"""Collections and a script beside Valkey: throughput, memory, and pauses.

    benches/data_types.py EMBERKEEP VALKEY_DIR [speed] [memory] [pauses] [script] [bullmq=NODE_MODULES] [strings=OTHER_EMBERKEEP]

EMBERKEEP is target/release/emberkeep, or target/fast/emberkeep for figures that will not be published.
VALKEY_DIR has valkey-server and valkey-benchmark. Prints Markdown tables.
"""

import hashlib
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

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
# A rate limiter with a fixed window.
LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n"
SCRIPT_LOADS: list[Command] = [("EVALSHA", hashlib.sha1(LIMITER.encode()).hexdigest(), "1", "user:__rand_int__", "60")]

# The command that adds to each type, and its arguments for element number n.
TYPES: dict[str, tuple[str, Callable[[int], Command]]] = {
    "list": ("RPUSH", lambda n: (f"element:{n:08}",)),
    "hash": ("HSET", lambda n: (f"field:{n:06}", f"value:{n:010}")),
    "set": ("SADD", lambda n: (f"member:{n:09}",)),
    "set of integers": ("SADD", lambda n: (str(n),)),
    "sorted set": ("ZADD", lambda n: (str(n), f"member:{n:09}")),
}


def rate_of(load: Command, benchmark: Path, port: int, requests: int) -> float:
    if load[0] == "BullMQ":
        command = ["node", str(Path(__file__).with_name("bullmq.mjs")), str(port)]
        return float(subprocess.check_output(command, env=os.environ | {"NODE_PATH": load[1]}, stderr=subprocess.DEVNULL))
    flags = ["-p", str(port), "-c", "50", "-P", "16", "-r", "100000", "-n", str(requests), "--csv"]
    output = subprocess.run([benchmark, *flags, *load], capture_output=True, text=True, check=True).stdout
    return float(output.splitlines()[-1].split('","')[1])


def speed(ours: Path, peer: Path, benchmark: Path, loads: list[Command], requests: int) -> None:
    """Both with `always`, 50 clients with a pipeline of 16. The servers take turns."""
    rates: dict[Command, list[list[float]]] = {load: [] for load in loads}
    with ExitStack() as stack:
        servers = [stack.enter_context(serve(binary)) for binary in (ours, peer)]
        for server in servers if loads is SCRIPT_LOADS else []:
            Connection(server.port).run([("EVAL", LIMITER, "1", "user", "60")])
        for number in range(ROUNDS):
            for server in servers:
                Connection(server.port).run([("FLUSHALL",)])
            for load in loads:
                pair = [0.0, 0.0]
                for which in (number % 2, 1 - number % 2):
                    pair[which] = rate_of(load, benchmark, servers[which].port, requests)
                rates[load].append(pair)
    print("| command | requests/s | to the peer (range) |\n| --- | ---: | ---: |")
    for load, pairs in rates.items():
        ratios = [own / other for own, other in pairs]
        rate = statistics.median(own for own, _ in pairs)
        print(f"| {load[0]} | {rate:,.0f} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |", flush=True)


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
    peer, benchmark = tools / "valkey-server", tools / "valkey-benchmark"
    for part in sys.argv[3:] or ["speed", "script", "memory", "pauses"]:
        match part.partition("="):
            case ("speed", _, _):
                speed(ours, peer, benchmark, LOADS, REQUESTS)
            case ("script", _, _):
                speed(ours, peer, benchmark, SCRIPT_LOADS, REQUESTS)
            case ("bullmq", _, modules):
                speed(ours, peer, benchmark, [("BullMQ", modules)], 0)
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
