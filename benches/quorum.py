#!/usr/bin/env python3
"""A replica set and a single node, beside Valkey and etcd.

Installs the peers and the load generators from conda-forge with micromamba. The servers of each row take turns, and ratios are
taken within a round. Prints a Markdown table; --write also puts it and its chart into the documentation.
EMBERKEEP_PROFILE=fast measures the programs in target/fast.
"""

import argparse
import base64
import http.client
import json
import os
import re
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from html import escape
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BUILD = ROOT / "target" / (os.environ.get("EMBERKEEP_PROFILE") or "release")
PAGE = ROOT / "docs/benchmarks.md"
RESULTS = re.compile(r"(?<=<!-- quorum.py -->\n).*?(?=<!-- end -->)", re.S)
PACKAGES = ["valkey-server=9.1.0", "etcd=3.4.16", "wrk"]
KEYS = 100_000
SLOTS = 16_384
ROUND_TRIP_MS = 40
# Longer bars are cut.
CHART_MAX = 4
VALUE = "x" * 100
# No server compacts its log.
NO_SNAPSHOTS = ["--checkpoint-size", "1TiB"]
Measure = Callable[[], float]


@dataclass
class Row:
    load: str
    peer: str
    unit: str
    ours: list[float]
    theirs: list[float]
    floor: list[float] | None = None
    library_floor: list[float] | None = None

    @property
    def is_rate(self) -> bool:
        return self.unit == "/s"

    def ratios(self, runs: list[float]) -> list[float]:
        return [own / other for own, other in zip(runs, self.theirs, strict=True)]

    @property
    def ratio(self) -> float:
        return statistics.median(self.ratios(self.ours))

    def markdown(self) -> str:
        figures = (f"{statistics.median(runs):,.{0 if self.is_rate else 2}f}{self.unit}" for runs in (self.ours, self.theirs))
        spread = f"{self.ratio:.2f} ({min(self.ratios(self.ours)):.2f} to {max(self.ratios(self.ours)):.2f})"
        floors = (f"{statistics.median(self.ratios(runs)):.2f}" if runs else "" for runs in (self.library_floor, self.floor))
        return f"| {self.load} | {self.peer} | {' | '.join(figures)} | {spread} | {' | '.join(floors)} |"


@dataclass
class Node:
    command: list[str]
    http: int
    resp: int
    process: subprocess.Popen[bytes]

    def ask(self, method: str, target: str, body: str = "", headers: dict[str, str] | None = None) -> tuple[int, bytes]:
        """Status 0: no reply."""
        connection = http.client.HTTPConnection("127.0.0.1", self.http, timeout=10)
        try:
            connection.request(method, target, body, headers or {})
            reply = connection.getresponse()
            return reply.status, reply.read()
        except (OSError, http.client.HTTPException):
            return 0, b""
        finally:
            connection.close()

    def counters(self) -> tuple[float, int]:
        """Seconds of CPU time and voluntary context switches of its threads."""
        tasks = list(Path(f"/proc/{self.process.pid}/task").iterdir())
        nanos = sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)
        switches = re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", "".join((task / "status").read_text() for task in tasks), re.M)
        return nanos / 1e9, sum(map(int, switches))


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [int(listener.getsockname()[1]) for listener in listeners]


def accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.05)


def primary_of(nodes: Sequence[Node]) -> Node:
    wait_until("the nodes are ready", lambda: all(node.ask("GET", "/readyz")[0] == 200 for node in nodes))
    if len(nodes) == 1:
        return nodes[0]
    name = json.loads(nodes[0].ask("GET", "/cluster/status")[1])["primary"]
    return next(node for node in nodes if str(node.http) == name)


class Bench:
    """Starts servers, which end with `stack`, and runs loads."""

    def __init__(self, options: argparse.Namespace, stack: ExitStack) -> None:
        self.binary, self.floor_binary, self.tools = str(options.binary), str(options.floor), Path(options.tools) / "bin"
        self.rounds, self.seconds = int(options.rounds), int(options.seconds)
        self.stack = stack
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.stack.callback(process.kill)
        return process

    def emberkeep(self, count: int, *flags: str, round_trip_ms: int = 0) -> list[Node]:
        ports = free_ports(2 * count)
        delay = ["--ms", str(round_trip_ms // 2)]
        names = [f"127.0.0.1:{self.bare('delay', '--to', str(port), *delay).http if round_trip_ms else port}" for port in ports[:count]]
        peers = ["--peers", ",".join(names)] if count > 1 else []
        nodes = []
        for port, resp, name in zip(ports[:count], ports[count:], names, strict=True):
            command = [self.binary, "--port", str(port), "--resp-port", str(resp), "--node-id", str(port), *peers, *flags]
            command += ["--data-dir", str(self.dir / str(port)), *([] if "--memory-only" in flags else NO_SNAPSHOTS)]
            command += ["--advertise", name] if round_trip_ms else []
            nodes.append(Node(command, port, resp, self.start(command)))
        primary_of(nodes)
        return nodes

    def bare(self, role: str, *flags: str, syncs: bool = False) -> Node:
        """A process of `floor`."""
        [port] = free_ports(1)
        command = [self.floor_binary, role, str(port), *flags, *(["--log", str(self.dir / str(port))] if syncs else [])]
        node = Node(command, port, port, self.start(command))
        wait_until("the floor listens", lambda: accepts(port))
        return node

    def floor(self, *, is_set: bool, syncs: bool) -> int:
        """The port of a bare node, or of a bare primary with its follower."""
        follower = ["--follower", str(self.bare("follow", syncs=syncs).http)] if is_set else []
        return self.bare("serve", *follower, syncs=syncs).http

    def library_floor(self, *, is_set: bool, syncs: bool = True) -> Node:
        """A bare node on tokio and axum, or the leader of three on openraft."""
        role, flags = "tokio", []
        if is_set:
            first, second = (str(self.bare("raft-follow", "--id", number, syncs=syncs).http) for number in "12")
            role, flags = "raft-lead", ["--first", first, "--second", second]
        [resp] = free_ports(1)
        return replace(self.bare(role, "--resp", str(resp), *flags, syncs=syncs), resp=resp)

    def valkey(self, replicas: int, fsync: str | None) -> int:
        """The port of the primary."""
        ports = free_ports(1 + replicas)
        for port in ports:
            (data := self.dir / str(port)).mkdir()
            flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", str(data), "--save", "", "--repl-diskless-sync-delay", "0"]
            flags += ["--appendonly", "yes", "--appendfsync", fsync, "--auto-aof-rewrite-percentage", "0"] if fsync else []
            flags += [] if port == ports[0] else ["--replicaof", "127.0.0.1", str(ports[0])]
            self.start([str(self.tools / "valkey-server"), *flags])

        def is_ready() -> bool:
            command = [str(self.tools / "valkey-cli"), "-p", str(ports[0]), "info", "replication"]
            info = subprocess.run(command, capture_output=True, text=True, check=False).stdout
            return "role:master" in info and info.count("state=online") == replicas

        wait_until("Valkey is ready", is_ready)
        return ports[0]

    def etcd(self) -> int:
        """The client port of the leader."""
        ports = free_ports(6)
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        cluster = ",".join(f"{number}={url}" for number, url in enumerate(urls[3:]))
        nodes = []
        for number, (client, peer) in enumerate(zip(urls[:3], urls[3:], strict=True)):
            command = [str(self.tools / "etcd"), "--name", str(number), "--data-dir", str(self.dir / str(ports[number]))]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client, "--initial-cluster", cluster]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            nodes.append(Node(command, ports[number], 0, self.start(command)))

        def leads(node: Node) -> bool:
            status, body = node.ask("POST", "/v3/maintenance/status", "{}")
            return status == 200 and (said := json.loads(body)).get("leader") == said["header"]["member_id"]

        wait_until("etcd has a leader", lambda: any(map(leads, nodes)))
        return next(filter(leads, nodes)).http

    def redis_load(self, port: int, clients: int, pipeline: int, command: Sequence[str]) -> float:
        """Requests per second. The load ends with an error at the first error reply."""
        flags = ["-p", str(port), "-c", str(clients), "-P", str(pipeline), "-r", str(KEYS), "--duration", str(self.seconds), "--csv"]
        output = subprocess.check_output([self.tools / "valkey-benchmark", *flags, "--", *command], text=True, stderr=subprocess.DEVNULL)
        return float(output.splitlines()[-1].split('","')[1])

    def sets(self, port: int, clients: int, pipeline: int) -> float:
        return self.redis_load(port, clients, pipeline, ["SET", "key:__rand_int__", VALUE])

    def gets(self, port: int) -> float:
        return self.redis_load(port, 50, 16, ["GET", "key:__rand_int__"])

    def awaited_sets(self, port: int, clients: int, pipeline: int) -> float:
        """One WAITAOF per pipeline, for the primary and one replica. The load counts it as a request."""
        command = [str(pipeline), "SET", "key:__rand_int__", VALUE, ";", "WAITAOF", "1", "1", "0"]
        return self.redis_load(port, clients, 1, command) * pipeline / (pipeline + 1)

    def http_load(self, port: int, clients: int, request: str) -> float:
        """Requests per second. `request` has the arguments of `wrk.format`, in Lua."""
        script = self.dir / "load.lua"
        script.write_text(f"request = function() local n = math.random({KEYS}) return wrk.format({request}) end")
        flags = ["-t", "1", "-c", str(clients), "-d", str(self.seconds), "-s", str(script)]
        output = subprocess.check_output([self.tools / "wrk", *flags, f"http://127.0.0.1:{port}"], text=True)
        if "Non-2xx" in output or "Socket errors" in output:
            raise RuntimeError(output)
        return float(output.split("Requests/sec:")[1].split()[0])

    def puts(self, port: int, clients: int, level: str = "QUORUM") -> float:
        return self.http_load(port, clients, f'"PUT", "/v1/keys/" .. n, {{["X-Consistency-Level"] = "{level}"}}, "{VALUE}"')

    def etcd_puts(self, port: int, clients: int) -> float:
        # Eight digits are valid base64.
        body = f'{{"key":"%08d","value":"{base64.b64encode(VALUE.encode()).decode()}"}}'
        return self.http_load(port, clients, f"'POST', '/v3/kv/put', {{}}, string.format('{body}', n)")

    def latency(self, port: int, percentile: str, *flags: str) -> float:
        """Of SET, in milliseconds."""
        command = [self.binary, "bench", "--json", "--url", f"redis://127.0.0.1:{port}", "--read", "0", "--threads", "1"]
        output = subprocess.check_output([*command, "-d", f"{self.seconds}s", *flags], stderr=subprocess.DEVNULL)
        return float(json.loads(output)["latency_us"]["all"][percentile]) / 1000

    def alternate(self, *measures: Measure) -> list[list[float]]:
        runs: list[list[float]] = [[] for _ in measures]
        for number in range(self.rounds):
            for turn in range(len(measures)):
                at = (number + turn) % len(measures)
                runs[at].append(measures[at]())
        return runs


LOADS = [(1, 1), (50, 1), (50, 16)]


def beside_valkey(bench: Bench) -> Iterator[Row | str]:
    nodes, valkey, bare = bench.emberkeep(3), bench.valkey(2, "always"), bench.floor(is_set=True, syncs=True)
    port, raft = primary_of(nodes).resp, bench.library_floor(is_set=True).resp
    for clients, pipeline in LOADS:
        loads = [partial(bench.sets, to, clients, pipeline) for to in (port, valkey, bare, raft)]
        # WAITAOF takes a second for a lone client.
        loads += [partial(bench.awaited_sets, valkey, clients, pipeline)] if clients > 1 else []
        ours, plain, floor, library, *awaited = bench.alternate(*loads)
        name = f"replica set, SET {clients}x{pipeline}"
        yield Row(name, "Valkey, asynchronous", "/s", ours, plain, floor, library)
        yield from (Row(name, "Valkey, WAITAOF", "/s", ours, theirs, floor, library) for theirs in awaited)
    before = [node.counters() for node in nodes]
    writes = bench.sets(port, 1, 1) * bench.seconds
    cpu, switches = (sum(node.counters()[at] - old[at] for node, old in zip(nodes, before, strict=True)) / writes for at in (0, 1))
    yield f"A write of one client costs the three nodes {cpu * 1e6:.0f} us of CPU time and {switches:.0f} voluntary context switches."


def beside_etcd(bench: Bench) -> Iterator[Row | str]:
    port, etcd, bare = primary_of(bench.emberkeep(3)).http, bench.etcd(), bench.floor(is_set=True, syncs=True)
    raft = bench.library_floor(is_set=True).http
    for clients in (1, 64):
        loads = ((bench.puts, port), (bench.etcd_puts, etcd), (bench.puts, bare), (bench.puts, raft))
        ours, theirs, floor, library = bench.alternate(*(partial(load, to, clients) for load, to in loads))
        yield Row(f"replica set, HTTP PUT {clients}x1", "etcd", "/s", ours, theirs, floor, library)


def durable_node(bench: Bench) -> Iterator[Row | str]:
    floors = bench.floor(is_set=False, syncs=True), bench.library_floor(is_set=False).resp
    ports = bench.emberkeep(1)[0].resp, bench.valkey(0, "always"), *floors
    for clients, pipeline in LOADS:
        ours, theirs, floor, library = bench.alternate(*(partial(bench.sets, to, clients, pipeline) for to in ports))
        yield Row(f"node, SET {clients}x{pipeline}", "Valkey", "/s", ours, theirs, floor, library)


def node_in_memory(bench: Bench) -> Iterator[Row | str]:
    ports = bench.emberkeep(1, "--memory-only")[0].resp, bench.valkey(0, None), bench.floor(is_set=False, syncs=False)
    ours, theirs, floor = bench.alternate(*(partial(bench.sets, to, 50, 16) for to in ports))
    yield Row("node in memory, SET 50x16", "Valkey", "/s", ours, theirs, floor)
    ours, theirs, floor = bench.alternate(*(partial(bench.gets, to) for to in ports))
    yield Row("node in memory, GET 50x16", "Valkey", "/s", ours, theirs, floor)


def interval(bench: Bench) -> Iterator[Row | str]:
    ports = bench.emberkeep(1, "--fsync", "interval", "--fsync-interval", "1s")[0].resp, bench.valkey(0, "everysec")
    ours, theirs = bench.alternate(*(partial(bench.latency, to, "p99_9", "--pipeline", "16") for to in ports))
    yield Row("node, `interval`, p99.9 of SET 50x16", "Valkey", " ms", ours, theirs)


def modes(bench: Bench) -> Iterator[Row | str]:
    one, alone = primary_of(bench.emberkeep(3, "--min-write-level", "one")).http, bench.emberkeep(1)[0].http
    ours, theirs = bench.alternate(lambda: 1000 / bench.puts(one, 1, "ONE"), lambda: 1000 / bench.puts(alone, 1))
    yield Row("replica set, mean of HTTP PUT 1x1 at `ONE`", "one node", " ms", ours, theirs)
    nodes = primary_of(bench.emberkeep(3, "--memory-only")), bench.emberkeep(1, "--memory-only")[0]
    floors = bench.floor(is_set=True, syncs=False), bench.library_floor(is_set=True, syncs=False).resp
    ports = *(node.resp for node in nodes), *floors
    ours, theirs, floor, library = bench.alternate(*(partial(bench.latency, to, "p99", "--rate", "1000") for to in ports))
    yield Row("replica set in memory, p99 of 1,000 SET/s", "one node in memory", " ms", ours, theirs, floor, library)


def long_link(bench: Bench) -> Iterator[Row | str]:
    port = primary_of(bench.emberkeep(3, round_trip_ms=ROUND_TRIP_MS)).resp
    for name, flags in (("one client", ["-c", "1"]), ("500 SET/s", ["-c", "100", "--rate", "500"])):
        [ours] = bench.alternate(partial(bench.latency, port, "p50", *flags))
        yield Row(f"replica set on a long link, p50 of {name}", "its round trip", " ms", ours, [ROUND_TRIP_MS] * len(ours))


def forwarding(bench: Bench) -> Iterator[Row | str]:
    flags = ["--fsync", "interval"]
    [owner] = bench.emberkeep(1, *flags)
    [entry] = bench.emberkeep(1, *flags, "--join", f"http://127.0.0.1:{owner.http}")
    wait_until("the slots have moved", lambda: slots_of_second_set(owner) == SLOTS // 2)
    keys = (f"/v1/keys/{number}" for number in range(100))
    key = next(key for key in keys if owner.ask("PUT", key, VALUE, {"Emberkeep-No-Forward": "1"})[0] < 300)
    relay = bench.bare("relay", "--to", str(owner.http))

    def cost(node: Node) -> float:
        """Microseconds of CPU time of all servers for a request to this one."""
        before = sum(server.counters()[0] for server in (owner, entry, relay))
        requests = bench.http_load(node.http, 16, f'"GET", "{key}"') * bench.seconds
        return (sum(server.counters()[0] for server in (owner, entry, relay)) - before) * 1e6 / requests

    direct, *indirect = bench.alternate(*(partial(cost, node) for node in (owner, entry, relay)))
    ours, floor = ([total - answer for total, answer in zip(runs, direct, strict=True)] for runs in indirect)
    yield Row("cluster, CPU time added by forwarding HTTP GET 16x1", "answering it", " us", ours, direct, floor)


def moves(bench: Bench) -> Iterator[Row | str]:
    keys, flags, rates = 1_000_000, ["--fsync", "interval"], []
    [first] = bench.emberkeep(1, *flags)
    fill = ["bench", "--url", f"redis://127.0.0.1:{first.resp}", "--keys", str(keys), "--fill", "--pipeline", "16", "-d", "1s"]
    subprocess.run([bench.binary, *fill], check=True, capture_output=True)
    bench.emberkeep(1, *flags, "--join", f"http://127.0.0.1:{first.http}")

    def has_moved(share: float) -> bool:
        return abs((slots_of_second_set(first) or 0) / SLOTS - share) < 0.02

    wait_until("the slots have moved", partial(has_moved, 0.5))
    for weight, share in [(100, 0.99), (1, 0.5)] * 3:
        before, begun = slots_of_second_set(first) or 0, time.monotonic()
        first.ask("POST", f"/cluster/sets/2?weight={weight}")
        wait_until("the slots have moved", partial(has_moved, share))
        rates.append(abs((slots_of_second_set(first) or 0) - before) / SLOTS * keys / (time.monotonic() - begun))
    rate = f"{statistics.median(rates):,.0f} keys/s ({min(rates):,.0f} to {max(rates):,.0f})"
    yield f"Half of 1 M keys move back and forth between two otherwise idle nodes with `interval` at {rate}."


def slots_of_second_set(node: Node) -> int | None:
    """`None` while slots move."""
    cluster = json.loads(node.ask("GET", "/cluster/status")[1]).get("cluster") or {}
    return int(cluster["sets"][1]["slots"]) if len(cluster.get("sets", [])) > 1 and not cluster["moves"] else None


def failover(bench: Bench) -> Iterator[Row | str]:
    nodes, gaps, errors = bench.emberkeep(3), [], 0
    time.sleep(1)
    before = [node.counters()[0] for node in nodes]
    time.sleep(10)
    idle = sorted(10 * (node.counters()[0] - old) for node, old in zip(nodes, before, strict=True))
    yield f"An idle node uses {idle[0]:.1f} to {idle[-1]:.1f} % of a core."
    for number in range(bench.rounds):
        primary = primary_of(nodes)
        other = [node for node in nodes if node is not primary][number % 2]
        # A restarted node votes after a while. The write leaves the followers the whole lease to wait for.
        time.sleep(1)
        other.ask("PUT", "/v1/keys/probe")
        killed = time.monotonic()
        primary.process.kill()
        primary.process.wait()
        while not 200 <= other.ask("PUT", "/v1/keys/probe")[0] < 300:
            errors += 1
        gaps.append(time.monotonic() - killed)
        primary.process = bench.start(primary.command)
    took = f"{statistics.median(gaps):.2f} s (at most {max(gaps):.2f})"
    yield f"After `kill -9` of the primary, a write through another node succeeds in {took}, with {errors} errors."


PARTS = {
    "valkey": beside_valkey,
    "etcd": beside_etcd,
    "node": durable_node,
    "memory": node_in_memory,
    "interval": interval,
    "modes": modes,
    "link": long_link,
    "forwarding": forwarding,
    "moves": moves,
    "failover": failover,
}


def chart(rows: Sequence[Row]) -> str:
    left, top, step = 360, 40, 24
    unit = 300 / CHART_MAX
    height = top + step * len(rows) + 8
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{height}" font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        '<text x="12" y="24" font-weight="bold">Throughput relative to a peer (clients x pipeline); the line is 1</text>',
    ]
    for number, row in enumerate(rows):
        y, length = top + step * number, min(row.ratio, CHART_MAX) * unit
        parts += [
            f'<text x="{left - 10}" y="{y + 14}" text-anchor="end">{escape(row.load)}, to {escape(row.peer)}</text>',
            f'<rect x="{left}" y="{y + 2}" width="{length:.1f}" height="16" fill="{"#d9541e" if row.ratio >= 1 else "#8a8a8a"}"/>',
            f'<text x="{left + max(length, unit) + 6:.1f}" y="{y + 14}">{row.ratio:.2f}</text>',
        ]
    parts.append(f'<path d="M{left + unit:.1f} {top - 2}V{height - 6}" stroke="#1a1a1a"/>')
    return "\n".join([*parts, "</svg>", ""])


@contextmanager
def fresh(options: argparse.Namespace) -> Iterator[Bench]:
    with ExitStack() as stack:
        yield Bench(options, stack)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"some of: {', '.join(PARTS)}")
    parser.add_argument("--binary", type=Path, default=BUILD / "emberkeep")
    parser.add_argument("--floor", type=Path, default=BUILD / "floor", help="the bare server of this package")
    parser.add_argument("--tools", type=Path, default=ROOT / "target/peers", help="where the peers are installed")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks.md and docs/quorum.svg")
    options = parser.parse_args()
    if set(options.parts) - set(PARTS) or (options.write and options.parts):
        parser.error(f"the parts are {', '.join(PARTS)}, and --write needs all")
    if options.write and any(program.resolve().parent.name != "release" for program in (options.binary, options.floor)):
        parser.error("--write publishes figures: --binary and --floor must be in target/release")
    if options.write and not RESULTS.search(PAGE.read_text()):
        parser.error(f"{PAGE} has no place for the results")
    if not (options.tools / "bin/wrk").exists():
        subprocess.run(["micromamba", "create", "-qy", "-p", options.tools, "--override-channels", "-c", "conda-forge", *PACKAGES], check=True)

    table = ["| load | compared with | Emberkeep | other | ratio (range) | library floor | bare floor |", f"| --- | --- |{' ---: |' * 5}"]
    print(*table, sep="\n")
    rows: list[Row] = []
    notes: list[str] = []
    for part in options.parts or PARTS:
        with fresh(options) as bench:
            for result in PARTS[part](bench):
                if isinstance(result, Row):
                    rows.append(result)
                    print(result.markdown(), flush=True)
                else:
                    notes.append(f"* {result}")
    print("", *notes, sep="\n")
    if options.write:
        results = "\n".join([*table, *(row.markdown() for row in rows), "", *notes])
        PAGE.write_text(RESULTS.sub(lambda _: f"\n{results}\n\n", PAGE.read_text()))
        (ROOT / "docs/quorum.svg").write_text(chart([row for row in rows if row.is_rate]))


main()
