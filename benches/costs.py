#!/usr/bin/env python3
"""The cost of every command on data, beside Valkey: CPU time of the server, and bytes of its log.

    benches/costs.py EMBERKEEP VALKEY_DIR CSV [PATTERN]

Runs the cases of costs/cases.txt that match PATTERN: on small keys and on keys a thousand times larger, on text and on random bytes,
and alone, in MULTI and in a script. Writes each measurement to CSV, and prints the cases that miss a goal.
"""

import csv
import itertools
import re
import statistics
import sys
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from servers import Connection, Server, encode, serve

CASES = Path(__file__).with_name("costs")
SIZES = (50, 50_000)
CONTENTS = ("text", "random")
# A transaction repeats a case of constant cost this often, so that it reads its own writes.
REPEATS = 4
# A pipeline is long enough with this much CPU time, or with this many requests.
BATCH_NS = 1_000_000
BATCH_MAX = 256
# The cheapest pipeline counts, because the others may include a snapshot that an earlier case has caused.
BATCHES = 3
RATIO_MAX = 3
# One more order of growth would multiply the ratio by up to a thousand.
GROWTH_MAX = 10
GET = "return redis.call('get', KEYS[1])"
LIBRARY = f"""#!lua name=costs
redis.register_function{{function_name = 'get', flags = {{'no-writes'}}, callback = function(KEYS) {GET} end}}"""
# Each command is the number of its words, and then its words.
CALL_ALL = "local at = 1 while ARGV[at] do local last = at + ARGV[at] redis.call(unpack(ARGV, at + 1, last)) at = last + 1 end"
END = b"end of the pipeline"


@dataclass(frozen=True)
class Case:
    growth: str
    keys: str
    commands: str

    def modes(self) -> list[str]:
        return ["alone", "multi"] + ([] if self.commands.startswith(("EVAL", "FCALL")) else ["script"])


class Cost(NamedTuple):
    cpu_ns: int
    log_bytes: int


class Subject:
    """A server under measurement."""

    def __init__(self, server: Server) -> None:
        self.server, self.connection = server, Connection(server.port)
        self.words = {"$sha": self.connection.bulk("SCRIPT", "LOAD", GET)}
        self.call_all = self.connection.bulk("SCRIPT", "LOAD", CALL_ALL)
        self.connection.bulk("FUNCTION", "LOAD", LIBRARY)
        self.numbers = itertools.count(1)
        self.filled: tuple[str, int, str] | None = None

    def fill(self, case: Case, size: int, content: str) -> None:
        """Fills the keys once, and restores them from copies in database 2 for the following cases."""
        keys, run = case.keys.split(), self.connection.run
        copied = [key for key in keys if key != "many"]
        if self.filled != (case.keys, size, content):
            run([("FLUSHALL",), *(("EVAL", (CASES / "fill.lua").read_text(), "0", key, str(size), content) for key in keys)])
            run(("COPY", key, key, "DB", "2") for key in copied)
        else:
            run([("SELECT", "2"), *(("COPY", key, key, "DB", "0", "REPLACE") for key in copied), ("SELECT", "0"), ("DEL", "new")])
        self.filled = None if "FLUSHALL" in case.commands else (case.keys, size, content)
        self.numbers = itertools.count(1)
        for word, command in (("$value", "GET"), ("$dump", "DUMP")):
            if word in case.commands:
                self.words[word] = self.connection.bulk(command, keys[0])

    def request(self, case: Case, mode: str, repeats: int) -> bytes:
        lines = ";".join(case.commands.replace("%", str(next(self.numbers))) for _ in range(repeats)).split(";")
        commands = [[self.words.get(word) or word.encode() for word in line.split()] for line in lines]
        if mode == "script":
            return encode([b"EVALSHA", self.call_all, b"0", *(word for words in commands for word in (b"%d" % len(words), *words))])
        return b"".join(map(encode, [[b"MULTI"], *commands, [b"EXEC"]] if mode == "multi" else commands))

    def cpu_of(self, requests: bytes) -> int:
        replies, before = bytearray(), self.server.cpu_ns()
        self.connection.socket.sendall(requests + encode([b"ECHO", END]))
        while not replies.endswith(END + b"\r\n"):
            replies += self.connection.socket.recv(1 << 20) or sys.exit("a server has closed the connection")
        # The clock of a thread is exact only once the thread sleeps.
        time.sleep(0.0005)
        spent = self.server.cpu_ns() - before
        if error := re.search(rb"\r\n-[A-Z]{3,} [ -~]{11,}", b"\r\n" + replies):
            sys.exit(f"{requests[:200]!r} has failed: {error[0]!r}")
        return spent

    def log_bytes(self) -> int:
        if self.server.http_port is None:
            text = self.connection.bulk("INFO", "persistence")
        else:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.server.http_port}/metrics") as reply:
                text = reply.read()
        return int(re.findall(rb"^(?:aof_current_size:|emberkeep_wal_append_bytes_total )(\d+)", text, re.MULTILINE)[0])

    def measure(self, case: Case, mode: str) -> Cost:
        repeats, count = REPEATS if case.growth == "1" else 1, 1

        def batch() -> int:
            return self.cpu_of(b"".join(self.request(case, mode, repeats) for _ in range(count)))

        # The first run may decompress a string.
        batch()
        while count < BATCH_MAX and batch() < BATCH_NS:
            count *= 4
        before = self.log_bytes()
        spent = min(batch() for _ in range(BATCHES))
        return Cost(spent // (count * repeats), (self.log_bytes() - before) // (BATCHES * count * repeats))


def report(ratios: dict[Case, dict[tuple[int, str, str], float]]) -> None:
    every = [ratio for cells in ratios.values() for ratio in cells.values()]
    within = sum(ratio <= RATIO_MAX for ratio in every)
    print(f"{len(ratios)} cases, {len(every)} measurements: median ratio {statistics.median(every):.2f}, {within} within {RATIO_MAX}.\n")
    print("| case | median ratio | worst ratio | where | growth of the ratio |\n| --- | ---: | ---: | --- | ---: |")
    for case, cells in ratios.items():
        worst, where = max((ratio, where) for where, ratio in cells.items())
        growth = max(ratio / cells[SIZES[0], content, mode] for (_, content, mode), ratio in cells.items())
        if worst > RATIO_MAX or growth > GROWTH_MAX:
            median = statistics.median(cells.values())
            print(f"| `{case.commands:.60}` | {median:.1f} | {worst:.1f} | {' '.join(map(str, where))} | {growth:.1f} |")


def main() -> None:
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    lines = (CASES / "cases.txt").read_text().splitlines()
    cases = [Case(*line.split(" | ")) for line in lines if line and line[0] != "#" and re.search("".join(sys.argv[4:]), line)]
    ratios: dict[Case, dict[tuple[int, str, str], float]] = {case: {} for case in cases}
    with Path(sys.argv[3]).open("w", newline="") as file:
        rows = csv.writer(file, lineterminator="\n")
        rows.writerow(["case", "elements", "content", "mode", "cpu_ns", "log_bytes", "valkey_cpu_ns", "valkey_log_bytes"])
        for size, content in itertools.product(SIZES, CONTENTS):
            with serve(Path(sys.argv[1]).resolve(), "never") as ours, serve(Path(sys.argv[2], "valkey-server"), "never") as peer:
                subjects = Subject(ours), Subject(peer)
                for case in cases:
                    for subject in subjects:
                        subject.fill(case, size, content)
                    for mode in case.modes():
                        own, other = (subject.measure(case, mode) for subject in subjects)
                        rows.writerow([case.commands, size, content, mode, *own, *other])
                        ratios[case][size, content, mode] = own.cpu_ns / other.cpu_ns
    report(ratios)


main()
