#!/usr/bin/env python3
"""The SSD tier with eight times more data than memory, beside memcached with extstore, and fio as the floor.

    benches/tier.py BIN_DIR SCRATCH_DIR MIB PART...

BIN_DIR has `emberkeep` and `tier_load`. MIB is the size of the data, in values of 4 KiB. The parts are `fio`, `memcached`,
`emberkeep`, `hot`, `writes` and `follower`. They run one after the other, and each deletes its files.
"""

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from servers import Connection, Server, answers, free_port

if len(sys.argv) < 5:
    sys.exit(__doc__)
BIN, MIB = Path(sys.argv[1]), int(sys.argv[3])
KEYS, RESIDENT_MIB = MIB * 256, MIB // 8
ROUNDS = 3


class Result(NamedTuple):
    rate: int
    misses: int
    p50_us: int
    p99_us: int
    cpu_us: float


@dataclass
class Subject(Server):
    protocol: str

    def load(self, kind: str, requests: int, clients: str = "8x16", zipf: float = 0, keys: int = KEYS) -> Result:
        arguments, before = [self.protocol, self.port, kind, keys, zipf, *clients.split("x"), requests], self.cpu_ns()
        rate, misses, p50, p99 = map(int, subprocess.check_output([BIN / "tier_load", *map(str, arguments)]).split())
        return Result(rate, misses, p50, p99, round((self.cpu_ns() - before) / requests / 1000, 2))

    def proc(self, file: str, field: str) -> int:
        return int(re.findall(rf"^{field}:\s*(\d+)", Path(f"/proc/{self.pid}/{file}").read_text(), re.MULTILINE)[0])

    def info(self, field: str) -> int:
        return int(re.findall(rf"{field}[:=](\d+)", Connection(self.port).bulk("INFO").decode() + f"{field}:0")[0])

    def report(self, what: str, result: object = "") -> None:
        print(f"{what}: {result}, peak {self.proc('status', 'VmHWM') >> 10} MiB", flush=True)

    def settle(self) -> None:
        while self.info("rdb_bgsave_in_progress"):
            time.sleep(0.1)


@contextmanager
def running(command: list[object]) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def emberkeep(data: Path, *flags: str, resident: str = f"{RESIDENT_MIB}MiB") -> Iterator[Subject]:
    port, http_port = free_port(), free_port()
    limits = ["--max-memory", f"{MIB + RESIDENT_MIB}MiB", "--max-resident", resident, "--checkpoint-rate", "1GiB"]
    with running([BIN / "emberkeep", "--resp-port", port, "--port", http_port, "--data-dir", data, *limits, *flags]) as process:
        while not answers(port):
            if process.poll() is not None:
                sys.exit(f"the server has ended with {process.returncode}")
            time.sleep(0.05)
        yield Subject(process.pid, port, http_port, "redis")


def drop_cache(place: Path) -> None:
    for path in filter(Path.is_file, place.rglob("*")):
        with path.open("rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def reads(subject: Subject) -> None:
    for zipf, clients, requests in ((0, "1x1", 5000), (0, "32x1", 100_000), (0, "8x16", 100_000), (0.99, "32x1", 200_000)):
        if zipf:
            subject.load("get", KEYS // 2, zipf=zipf)
        subject.report(f"zipf {zipf} {clients}", sorted(subject.load("get", requests, clients, zipf) for _ in range(ROUNDS))[ROUNDS // 2])


def part_fio(place: Path) -> None:
    for depth in (1, 32):
        flags = f"--name=floor --size={MIB}M --direct=1 --rw=randread --bs=4k --ioengine=libaio --iodepth={depth} --runtime=5"
        read = json.loads(subprocess.check_output(["fio", *flags.split(), "--output-format=json"], cwd=place))["jobs"][0]["read"]
        print(f"depth {depth}: {read['iops']:.0f} reads a second, mean {read['lat_ns']['mean'] / 1000:.0f} us")


def part_memcached(place: Path) -> None:
    port, done = free_port(), threading.Event()

    # extstore has no direct I/O.
    def keep_uncached() -> None:
        while not done.wait(0.2):
            drop_cache(place)

    store = f"ext_path={place}/extstore:{2 * MIB}M,ext_drop_under=1,ext_threads=16,slab_automove_freeratio=0.1,ext_max_sleep=1000"
    # Without -M it evicts what it cannot spill in time.
    flags = ["-u", place.owner(), "-l", "127.0.0.1", "-p", port, "-t", 2, "-M", "-m", RESIDENT_MIB, "-o", store]
    with running(["memcached", *flags]) as process:
        time.sleep(2)
        subject, dropper = Subject(process.pid, port, None, "memcached"), threading.Thread(target=keep_uncached, daemon=True)
        subject.report("fill", subject.load("fill", KEYS, "1x4"))
        drop_cache(place)
        dropper.start()
        reads(subject)
        done.set()
        dropper.join()


def part_emberkeep(place: Path) -> None:
    # One snapshot at the end, which saves the disk space of a second one.
    with emberkeep(place / "data", "--checkpoint-size", f"{2 * MIB}MiB") as subject:
        subject.report("fill", subject.load("fill", KEYS))
        reads(subject)
        begun = time.monotonic()
        Connection(subject.port).run([("SAVE",)])
        subject.report("snapshot", f"{time.monotonic() - begun:.1f} s")
    drop_cache(place)
    begun = time.monotonic()
    with emberkeep(place / "data") as subject:
        subject.report("startup", f"{time.monotonic() - begun:.1f} s, {subject.info('db0:keys')} keys")
        subject.report("reads after it", subject.load("get", KEYS // 4, zipf=0.99))
    drop_cache(place)
    begun = time.monotonic()
    subprocess.run(["cp", "-r", "--reflink=never", place / "data/snap", place / "copy"], check=True)
    os.sync()
    print(f"copy of the snapshot: {time.monotonic() - begun:.1f} s")


def part_hot(place: Path) -> None:
    with emberkeep(place / "tier") as tiered, emberkeep(place / "plain", resident="none") as plain:
        for subject in (tiered, plain):
            subject.load("fill", KEYS)
            subject.settle()
            subject.load("get", KEYS // 2, keys=KEYS // 32)
        rounds = [[subject.load("get", 200_000, keys=KEYS // 32) for subject in (tiered, plain)] for _ in range(5 * ROUNDS)]
    print(f"hot reads against no tier: {statistics.median(one.rate / other.rate for one, other in rounds):.2f}")


def part_writes(place: Path) -> None:
    with emberkeep(place) as subject:
        subject.load("fill", KEYS)
        subject.load("put", 2 * KEYS)
        before = subject.proc("io", "write_bytes"), subject.info("tier_written_bytes")
        subject.report("puts", subject.load("put", 4 * KEYS))
        after = subject.proc("io", "write_bytes"), subject.info("tier_written_bytes")
        total, tier = ((end - begin) / (4 * MIB << 20) for begin, end in zip(before, after, strict=True))
        print(f"bytes written per byte put: {total:.2f}, by the tier {tier:.2f}; its file has {subject.info('tier_file_bytes') >> 20} MiB")


def part_follower(place: Path) -> None:
    with emberkeep(place / "primary", "--replica-log", "0") as primary:
        primary.load("fill", KEYS)
        primary.settle()
        begun = time.monotonic()
        with emberkeep(place / "replica", "--replica-of", f"http://127.0.0.1:{primary.http_port}") as replica:
            while replica.info("db0:keys") < KEYS:
                time.sleep(0.2)
            replica.report("copy", f"{time.monotonic() - begun:.1f} s")
            primary.report("its source")


PARTS = (part_fio, part_memcached, part_emberkeep, part_hot, part_writes, part_follower)
for name in sys.argv[4:]:
    print(f"## {name}", flush=True)
    with tempfile.TemporaryDirectory(dir=sys.argv[2]) as scratch:
        {part.__name__: part for part in PARTS}[f"part_{name}"](Path(scratch))
