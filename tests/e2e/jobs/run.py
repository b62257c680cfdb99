"""Runs job queues on a replica set whose primary is killed repeatedly. Fails if Emberkeep misses an acknowledged job.

Each library has a producer and a worker, which write the numbers of their jobs to files. The same test runs concurrently against
Valkey with three Sentinels, whose result is only printed. The nodes get only their addresses. With `--one-address`, the set is that of `OneAddress`.
"""

import argparse
import secrets
import shutil
import signal
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread

from harness import Client, Process, Site, poll, until

HERE = Path(__file__).resolve().parent
NODES = range(3)
# A library's database is its position here.
LIBRARIES = "bullmq", "celery", "rq", "sidekiq"
# This is longer than any library needs to recover a job: RQ takes over a minute.
DRAIN_SECONDS = 120
# This is long enough for an election.
FREEZE_SECONDS = 5

stopping = Event()


def ask(port: int, command: str) -> list[object]:
    """Returns the reply if it is an array, and an empty list otherwise or if the server is down."""
    try:
        reply = Client(port, timeout=2)(command)
    except OSError:
        return []
    return reply if isinstance(reply, list) else []


class Servers(ABC):
    """Runs three nodes and their Sentinels. Every wait calls `pause`."""

    libraries: tuple[str, ...] = LIBRARIES

    def __init__(self, site: Site, pause: Callable[[], None]) -> None:
        self.site, self.pause = site, pause
        self.ports, self.sentinels = ([site.port() for _ in NODES] for _ in range(2))
        self.nodes: list[Process] = []

    def primary(self) -> int | None:
        """Returns the node that calls itself the primary, if two Sentinels agree."""
        named = [ask(port, "SENTINEL get-master-addr-by-name mymaster")[1:] for port in self.sentinels]
        return next((node for node, port in enumerate(self.ports) if named.count([str(port)]) > 1 and self.role(node)[:1] == ["master"]), None)

    def role(self, node: int) -> list[object]:
        return ask(self.ports[node], "ROLE")

    def whole(self) -> bool:
        primary = self.primary()
        return primary is not None and all("connected" in self.role(node) for node in NODES if node != primary)

    def need(self, what: str, reached: Callable[[], bool]) -> None:
        until(reached, f"{what} ({type(self).__name__})", pause=self.pause)

    def address(self, database: int) -> dict[str, str]:
        """Returns the variables by which a library finds the primary."""
        return {"SENTINELS": ",".join(map(str, self.sentinels))}

    @abstractmethod
    def start(self, args: argparse.Namespace) -> None: ...

    def disturb(self, number: int, primary: int) -> None:
        self.nodes[primary].kill()
        # After every second kill, the node restarts before the others have replaced it.
        if number % 2:
            self.need("a failover", lambda: self.primary() not in (None, primary))
        self.restart(primary)

    def restart(self, node: int) -> None:
        self.nodes[node].start()


class Emberkeep(Servers):
    def start(self, args: argparse.Namespace) -> None:
        http = self.http = [self.site.port() for _ in NODES]
        peers = ",".join(f"http://127.0.0.1:{port}" for port in http)
        for node, port in enumerate(self.ports):
            self.nodes.append(self.site.run([
                self.site.binary, "--data-dir", f"node{node}", "--port", http[node], "--resp-port", port, "--peers", peers,
                "--sentinel-port", self.sentinels[node], *self.flags(node, args),
            ], name=f"node{node}"))

    def flags(self, node: int, args: argparse.Namespace) -> list[str]:
        return ["--redeliver-jobs=off"] if args.no_redeliver else []


class OneAddress(Emberkeep):
    """Runs a round-robin HAProxy over the primary ports, and cache traffic that keeps the set evicting. Kills or freezes any member."""

    libraries = "bullmq", "celery"

    def start(self, args: argparse.Namespace) -> None:
        self.proxy, self.primary_ports = self.site.port(), [self.site.port() for _ in NODES]
        super().start(args)
        # These are the settings of docs/clients.md.
        (self.site.path / "haproxy.cfg").write_text(
            f"listen cache\nbind 127.0.0.1:{self.proxy}\nmode tcp\nbalance roundrobin\noption redispatch\n"
            "timeout connect 2s\ntimeout client 24h\ntimeout server 24h\n"
            "option httpchk GET /readyz\ndefault-server check inter 1s on-marked-down shutdown-sessions\n"
            + "".join(f"server node{node} 127.0.0.1:{port} port {self.http[node]}\n" for node, port in enumerate(self.primary_ports))
        )
        self.site.run("/usr/sbin/haproxy -db -n 200 -f haproxy.cfg", name="haproxy")
        Thread(target=self.cache_pages, daemon=True).start()

    def flags(self, node: int, args: argparse.Namespace) -> list[str]:
        # Other policies would spare the busy keys of a queue even without the protection.
        cache = [f"--primary-port={self.primary_ports[node]}", "--max-memory=8MiB", "--eviction=allkeys-random", "--compress=none"]
        # A proxy that drops a reply looks like a client that closes, which only `--redeliver` distrusts.
        redeliver = [] if args.no_redeliver else ["--redeliver=celery"]
        return super().flags(node, args) + redeliver + cache + ([] if args.no_protection else ["--never-evict=bull:,celery,unacked,_kombu"])

    def address(self, database: int) -> dict[str, str]:
        return {"URL": f"redis://127.0.0.1:{self.proxy}/{database}"}

    def cache_pages(self) -> None:
        while not stopping.wait(0.1):
            with suppress(OSError):
                client = Client(self.proxy, timeout=2)
                while not stopping.wait(0.02):
                    client.send("SET", f"page:{secrets.token_hex(8)}", "x" * 50_000)

    def evictions(self) -> int:
        return int(Client(self.proxy)("INFO stats").partition("evicted_keys:")[2].partition("\r")[0] or 0)

    def disturb(self, number: int, primary: int) -> None:
        def evicts() -> bool:
            before = self.evictions()
            self.pause()
            return self.evictions() > before

        self.need("an eviction", evicts)
        # Each kind of fault hits the primary as often as both followers together.
        node = self.nodes[(primary + (0, 1, 0, 2)[number // 2 % 4]) % len(NODES)]
        if number % 2:
            node.kill()
            self.need("a primary", lambda: self.primary() is not None)
            node.start()
        else:
            node.child.send_signal(signal.SIGSTOP)
            poll(lambda: False, FREEZE_SECONDS, self.pause)
            node.child.send_signal(signal.SIGCONT)


class Valkey(Servers):
    def start(self, args: argparse.Namespace) -> None:
        for node, port in enumerate(self.ports):
            (self.site.path / f"node{node}").mkdir()
            self.nodes.append(self.site.run([
                self.site.binary, "--bind", "127.0.0.1", "--port", port, "--dir", f"node{node}", "--save", "", "--appendonly", "yes",
                "--appendfsync", "always", "--repl-diskless-sync-delay", 0,
            ], name=f"node{node}"))
        for node in NODES[1:]:
            self.nodes[node].kill()
            self.follow(node, 0)
        for node, port in enumerate(self.sentinels):
            config = self.site.path / f"sentinel{node}.conf"
            config.write_text(
                f"bind 127.0.0.1\nport {port}\nsentinel monitor mymaster 127.0.0.1 {self.ports[0]} 2\n"
                "sentinel down-after-milliseconds mymaster 1500\nsentinel failover-timeout mymaster 3000\n"
            )
            self.site.run([self.site.binary, config, "--sentinel"], name=f"sentinel{node}")

    def follow(self, node: int, primary: int) -> None:
        self.nodes[node].start("--replicaof", "127.0.0.1", str(self.ports[primary]))

    def restart(self, node: int) -> None:
        # Without --replicaof the node would return as a second primary, and take writes until a Sentinel notices.
        primary = self.primary()
        if primary is None:
            super().restart(node)
        else:
            self.follow(node, primary)

    def whole(self) -> bool:
        return super().whole() and all(len(ask(port, "SENTINEL replicas mymaster")) == 2 for port in self.sentinels)


class Library:
    """Runs the producer and the worker of one library."""

    def __init__(self, name: str, servers: Servers, clients: Path) -> None:
        self.name, self.restarts, site = name, 0, servers.site
        self.acknowledged, self.ran = site.path / f"{name}.acknowledged", site.path / f"{name}.ran"
        others: dict[str, list[object]] = {
            "bullmq": ["node", clients / "node/jobs_bullmq.mjs"],
            "sidekiq": ["ruby", HERE / "sidekiq_.rb"],
        }
        command = others.get(name, [sys.executable, "-B", HERE / f"{name}_.py"])
        env = servers.address(LIBRARIES.index(name)) | {"DATABASE": str(LIBRARIES.index(name))}
        self.acknowledged.touch()
        self.ran.touch()
        self.producer = site.run([*command, "produce"], name=f"{name}-producer", env=env | {"RECORD": str(self.acknowledged)})
        self.worker = site.run([*command, "work"], name=f"{name}-worker", env=env | {"RECORD": str(self.ran)})

    def supervise(self) -> None:
        """Restarts the worker if it has ended, as systemd would."""
        if self.worker.has_ended():
            self.worker.kill().start()
            self.restarts += 1

    def progress(self) -> tuple[int, int]:
        return self.acknowledged.stat().st_size, self.ran.stat().st_size

    def advanced(self, since: tuple[int, int]) -> bool:
        return all(now > then for now, then in zip(self.progress(), since))

    def missing(self) -> list[int]:
        return sorted(map(int, set(self.acknowledged.read_text().split()) - set(self.ran.read_text().split())))

    def dropped(self) -> set[int]:
        """Returns the missing jobs that the worker had received."""
        file = Path(f"{self.ran}.dropped")
        return set(map(int, file.read_text().split() if file.exists() else [])).intersection(self.missing())

    def row(self) -> str:
        ran = self.ran.read_text().split()
        counts = len(self.acknowledged.read_text().split()), len(self.missing()), len(ran) - len(set(ran)), self.restarts
        dropped = f"; the worker received and dropped {len(self.dropped())} of the missing" if self.dropped() else ""
        return "{}: {} acknowledged, {} missing, {} duplicates, {} worker restarts".format(self.name, *counts) + dropped


def trial(kind: type[Servers], binary: Path, place: Path, args: argparse.Namespace) -> bool:
    """Prints the result. Returns whether every acknowledged job ran."""
    libraries: list[Library] = []
    name = kind.__name__

    def pause() -> None:
        if stopping.wait(0.2):
            raise InterruptedError
        for library in libraries:
            library.supervise()

    def all_advance() -> Callable[[], bool]:
        before = [library.progress() for library in libraries]
        return lambda: all(map(Library.advanced, libraries, before))

    def outstanding() -> int:
        return sum(len(library.missing()) for library in libraries)

    (place / name).mkdir()
    with Site(binary, place / name) as site:
        servers = kind(site, pause)
        need = servers.need
        servers.start(args)
        need("the first primary", servers.whole)
        libraries += [Library(library, servers, args.clients.resolve()) for library in args.only or servers.libraries]
        need("the first jobs", all_advance())
        kills = busy = 0
        while kills < args.kills and not (place / "enough").exists():
            need("all nodes", servers.whole)
            if (primary := servers.primary()) is None:
                continue
            kills += 1
            servers.disturb(kills, primary)
            need("all nodes", servers.whole)
            # A kill proves little about a library that is still reconnecting.
            busy += bool(poll(all_advance(), args.patience, pause))
            print(f"{name}: fault {kills}", flush=True)
        need("jobs after the last kill", all_advance())
        for library in libraries:
            library.producer.kill()
        # If a kill left RQ's lock on recovery behind, it would expire only after 15 minutes.
        Client(servers.ports[servers.primary() or 0]).ok(f"SELECT {LIBRARIES.index('rq')}; EXPIRE rq:clean_registries:default 5")
        # A backlog may take any time, as long as it shrinks.
        while (left := outstanding()) and poll(lambda: outstanding() < left, DRAIN_SECONDS, pause):
            pass
        print(f"notice: {name}: {kills} faults; after {busy} all libraries were back at work before the next")
        for library in libraries:
            print(f"notice: {name}, {library.row()}", flush=True)
            if missing := library.missing():
                print("  missing:", *missing[:100], flush=True)
        return not outstanding()


def main() -> None:
    parse = argparse.ArgumentParser(description=__doc__)
    parse.add_argument("--clients", type=Path, required=True, help="where .ci/clients/run has installed the libraries")
    parse.add_argument("--emberkeep", type=Path)
    parse.add_argument("--valkey", type=Path)
    parse.add_argument("--kills", type=int, default=100)
    parse.add_argument("--patience", type=float, default=10, help="seconds that the next kill waits for the libraries")
    parse.add_argument("--no-redeliver", action="store_true", help="shows what redelivery saves")
    parse.add_argument("--one-address", action="store_true", help="uses HAProxy instead of Sentinel; every second fault is a freeze")
    parse.add_argument("--no-protection", action="store_true", help="with --one-address, shows what --never-evict saves")
    parse.add_argument("--keep", action="store_true", help="keeps the logs of a good run too")
    parse.add_argument("--only", action="append", choices=LIBRARIES)
    args = parse.parse_args()
    # Node.js looks for packages beside the script.
    shutil.copy(HERE / "bullmq.mjs", args.clients / "node/jobs_bullmq.mjs")
    for stop in signal.SIGINT, signal.SIGTERM:
        signal.signal(stop, lambda *_: stopping.set())
    place = Path(tempfile.mkdtemp(prefix="jobs-"))
    print(f"Logs are in {place}. A file `enough` there ends the kills.", flush=True)
    with ThreadPoolExecutor() as pool:
        ours = args.emberkeep and pool.submit(trial, OneAddress if args.one_address else Emberkeep, args.emberkeep, place, args)
        theirs = args.valkey and pool.submit(trial, Valkey, args.valkey, place, args)
    if theirs and theirs.exception():
        print(f"notice: no result for Valkey: {theirs.exception()!r}")
    if ours and not ours.result():
        sys.exit(f"acknowledged jobs are missing: see {place}")
    if not args.keep:
        shutil.rmtree(place)


main()
