"""Measurements that take more than one run of a load generator."""

import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from servers import encode

from . import zstd
from .deployment import Deployment
from .loads import Commands, Strings, Turn, metered, span
from .results import Sample
from .setup import Failed

LARGE = 1 << 20
WRITERS = 4
WRITES_PER_SECOND = 40
READS_PER_SECOND = 2000
SMALL_READS = Strings(keys=1000, clients=8, reads=True)
FAILOVER_SECONDS_MAX = 30


def with_control(load: Strings, servers: Deployment, turn: Turn) -> Sample:
    """Adds the time that bare zstd takes for the same values."""
    sample = load(servers, turn)
    if servers.product == "emberkeep":
        connection = servers.connect()
        # The last keys, so that these reads do not warm a cache for Zipf or hot keys.
        numbers = range(load.keys)[-min(500, 4 * LARGE // load.size) :]
        sample["zstd_us"] = zstd.micros_per_value([connection.bulk("GET", key(number)) for number in numbers], decompress=load.reads)
    return sample


def with_waitaof(load: Commands, servers: Deployment, turn: Turn) -> Sample:
    """After each pipeline, Valkey waits until the primary and one replica have synced. Only the writes count."""
    if servers.product == "emberkeep":
        return load(servers, turn)
    share = load.pipeline / (load.pipeline + 1)
    awaited = replace(load, line=f"{load.pipeline} {load.line} ; WAITAOF 1 1 0", pipeline=1)
    # With a number of requests, the last client would wait alone, and its WAITAOF would take a second.
    sample = metered(servers, lambda: awaited.generate(servers, "--duration", math.ceil(turn.seconds)))
    # The generator times only the first reply of a pipeline.
    del sample["p99_ms"]
    return sample | {"rate": sample["rate"] * share, "cpu_us": sample["cpu_us"] / share}


def filling(load: Commands, servers: Deployment, _: Turn) -> Sample:
    return metered(servers, lambda: load.fill(servers))


def memory(load: Commands | Strings, elements: int, servers: Deployment, _: Turn) -> Sample:
    """The growth of an empty server's resident memory, per element."""
    before = servers.primary.anonymous()
    load.fill(servers)
    # Lets the server free the buffers of the closed connections.
    time.sleep(0.2)
    return {"bytes": (servers.primary.anonymous() - before) / elements}


def fill_for_writers(servers: Deployment) -> None:
    """Stores a large value under the name of each kind, and the small values."""
    for kind in ("json", "random"):
        Strings(kind, LARGE, keys=1).fill(servers)
        servers.connect().run([("RENAME", key(0), kind)])
    SMALL_READS.fill(servers)


def beside_writers(kind: str | None, servers: Deployment, turn: Turn) -> Sample:
    """Small reads beside large writes. Both have fixed rates, so a faster server gets no more load."""
    done = threading.Event()
    values = [servers.connect().bulk("GET", kind)] * WRITERS if kind else []
    begun = time.monotonic()

    def write(number: int, value: bytes) -> int:
        connection, request, count = servers.connect(), encode([b"SET", b"large:%d" % number, value]), 0
        while not done.wait(begun + (count * WRITERS + number) / WRITES_PER_SECOND - time.monotonic()):
            connection.socket.sendall(request)
            if (reply := connection.replies.readline()) != b"+OK\r\n":
                raise Failed(f"a large write failed: {reply!r}")
            count += 1
        return count

    with ThreadPoolExecutor(WRITERS) as pool:
        counts = pool.map(write, range(WRITERS), values)
        try:
            sample = SMALL_READS.generate(servers, "-d", span(1.5 * turn.seconds), "--rate", READS_PER_SECOND)
        finally:
            done.set()
        if kind:
            sample["write_rate"] = sum(counts) / (time.monotonic() - begun)
    servers.settle()
    return sample


def failover(servers: Deployment, _: Turn) -> Sample:
    """The time from `kill -9` of the primary to the next successful write through another node."""
    other = next(node for node in servers.nodes if node is not servers.primary)

    def writes() -> bool:
        return other.request("PUT", "/v1/keys/probe") is not None

    # A node does not vote just after its startup. The write renews the lease, so the followers wait for all of it.
    time.sleep(1)
    servers.wait_until("a write", writes)
    killed = time.monotonic()
    servers.primary.kill()
    while not writes():
        if time.monotonic() - killed > FAILOVER_SECONDS_MAX:
            raise Failed("no node has taken over")
        time.sleep(0.005)
    return {"seconds": time.monotonic() - killed}


def key(number: int) -> str:
    """A key of `emberkeep bench`."""
    return f"key:{number:012}"
