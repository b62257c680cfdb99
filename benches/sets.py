#!/usr/bin/env python3
"""Measures what more replica sets cost each node, what copies of a hot key save, and what the prediction of hit ratios costs.

sets.py <emberkeep> <valkey-benchmark>
"""

import binascii
import itertools
import json
import re
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import mean, median
from typing import Any

from servers import Connection, Server, serve

HTTP_PORT, RESP_PORT = 21000, 21100
SLOTS = 16384
REQUESTS = 40_000
ROUNDS = 3
VALUE = "v" * 100


def get(port: int | None, target: str) -> Any:
    with urllib.request.urlopen(f"http://localhost:{port}{target}") as reply:
        return json.load(reply)


@contextmanager
def cluster(binary: Path, sets: int) -> Iterator[list[Server]]:
    flags = f"--sets {sets} --port {HTTP_PORT} --resp-port {RESP_PORT} -- --redis-cluster --segment-size 16MiB"
    with subprocess.Popen([binary, "dev", *flags.split()], stdout=subprocess.PIPE, text=True) as dev:
        try:
            started = "".join(itertools.takewhile(lambda line: not line.startswith("ready"), dev.stdout or []))
            time.sleep(3)
            while "because set" in get(HTTP_PORT, "/cluster/status")["autoscale"]["reason"]:
                time.sleep(0.5)
            yield [Server(int(pid), RESP_PORT + at, HTTP_PORT + at) for at, pid in enumerate(re.findall(r"pid (\d+)", started))]
        finally:
            dev.terminate()


def primaries(nodes: list[Server]) -> Iterator[tuple[Server, str]]:
    """Each with a hash tag that it serves."""
    for node in nodes:
        own = re.search(rb"myself,master .*? (\d+)-(\d+)", Connection(node.port).bulk("CLUSTER", "NODES"))
        if own:
            slots = range(int(own[1]), int(own[2]) + 1)
            yield node, next(tag for tag in map(str, itertools.count()) if binascii.crc_hqx(tag.encode(), 0) % SLOTS in slots)


def cpu_us(client: str, server: Server, keys: int, command: str) -> float:
    """The CPU time of the server for one request."""
    before = server.cpu_ns()
    flags = f"-p {server.port} -n {REQUESTS} -c 50 -P 16 -r {keys} -q {command}"
    subprocess.run([client, *flags.split()], check=True, capture_output=True)
    return (server.cpu_ns() - before) / REQUESTS / 1000


def scale(binary: Path, client: str) -> None:
    """One set has load at a time, so that each primary has a core, as on its own machine."""
    costs: dict[tuple[int, str], list[float]] = {}
    for _, sets in itertools.product(range(ROUNDS), [1, 2, 4, 8]):
        with cluster(binary, sets) as nodes:
            before = mean(node.cpu_ns() for node in nodes)
            time.sleep(2)
            costs.setdefault((sets, "idle ms/s"), []).append((mean(node.cpu_ns() for node in nodes) - before) / 2e6)
            for node, tag in itertools.islice(itertools.cycle(primaries(nodes)), 8):
                for name, value in [("SET", VALUE), ("GET", "")]:
                    costs.setdefault((sets, f"{name} us"), []).append(cpu_us(client, node, 1000, f"{name} {{{tag}}}__rand_int__ {value}"))
    for (sets, name), values in costs.items():
        print(f"{sets} sets, {name}: {median(values):.2f}")


def read_for_a_while(node: Server, keys: list[str]) -> int:
    """Returns how often it has read them all."""
    requests = "".join(f"GET /v1/keys/{key} HTTP/1.1\r\nhost: localhost\r\nx-consistency-level: ONE\r\n\r\n" for key in keys).encode()
    until, rounds = time.monotonic() + 10, 0
    with socket.create_connection(("127.0.0.1", node.http_port or 0), timeout=10) as connection:
        while time.monotonic() < until:
            connection.sendall(requests.replace(b"#", b"%d" % rounds))
            replies = b""
            while replies.count(b"HTTP/1.1 ") < len(keys):
                replies += connection.recv(1 << 16)
            rounds += 1
    return rounds


def hot_key(binary: Path) -> None:
    """The other keys are absent, so all hits are of the hot one."""
    with cluster(binary, 2) as nodes, ThreadPoolExecutor(len(nodes)) as pool:
        owner, key = next(primaries(nodes))
        Connection(owner.port).run([("SET", key, VALUE)])
        time.sleep(1)
        reads = [9 * rounds for rounds in pool.map(lambda node: read_for_a_while(node, [key] * 9 + ["cold#"]), nodes)]
        forwarded = sum(get(node.http_port, "/stats")["hits"] for node in nodes[:3]) - sum(reads[:3])
        print(f"the set of a hot key gets {forwarded} of {sum(reads[3:])} reads through other sets")


def prediction(binary: Path, client: str) -> None:
    """The same keys fill half of one limit, and too little of the other for sampling."""
    for megabytes in [16, 1024]:
        with serve(binary, "never", f"{megabytes}MiB") as sampled, serve(binary, "never", f"{megabytes * 3 // 2}MiB") as plain:
            keys = megabytes * 3300
            for server in [sampled, plain]:
                Connection(server.port).run(("SET", f"{key:012}", VALUE) for key in range(keys))
            time.sleep(2)
            for command in [f"SET __rand_int__ {VALUE}", "GET __rand_int__"]:
                ratios = [cpu_us(client, sampled, keys, command) / cpu_us(client, plain, keys, command) for _ in range(41)]
                print(f"{megabytes} MiB, {command[:3]} with sampling: {median(ratios):.3f} times the CPU")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binary, client = Path(sys.argv[1]), sys.argv[2]
    prediction(binary, client)
    hot_key(binary)
    scale(binary, client)


if __name__ == "__main__":
    main()
