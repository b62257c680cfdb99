"""One side of a comparison: a node or a replica set on loopback, with its data in a temporary directory.

No server compacts its log, so no round pays for the writes of earlier rounds.
"""

import http.client
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from servers import Connection, Server, answers

from .setup import (
    HAPROXY,
    ROOT,
    TARGET,
    TOOLS,
    VALKEY,
    Failed,
    Options,
    Setup,
    output_of,
)

STARTUP_SECONDS = 60


class Node(Server):
    def __init__(self, command: list[object], port: int, http_port: int, log: Path) -> None:
        self.log = log
        with log.open("wb") as output:
            self.process = subprocess.Popen([str(word) for word in command], stdout=output, stderr=output)
        super().__init__(self.process.pid, port, http_port)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def anonymous(self) -> int:
        """Resident bytes without the pages of the program, which the first requests load."""
        _, resident, shared, *_ = map(int, Path(f"/proc/{self.pid}/statm").read_text().split())
        return (resident - shared) * os.sysconf("SC_PAGESIZE")

    def request(self, method: str, target: str, body: str = "") -> bytes | None:
        """Returns the body of the HTTP reply, or `None` if the request fails."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=10)) as connection:
            try:
                connection.request(method, target, body)
                reply = connection.getresponse()
                return reply.read() if reply.status < 300 else None
            except (OSError, http.client.HTTPException):
                return None

    def info(self, section: str) -> dict[str, str]:
        lines = Connection(self.port).bulk("INFO", section).decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)


class Deployment:
    """Runs `binary`, or else the peer of the setup. The servers and their data end with `stack`."""

    def __init__(self, options: Options, setup: Setup, binary: Path | None, stack: ExitStack) -> None:
        self.options, self.setup, self.stack = options, setup, stack
        self.product = "emberkeep" if binary else setup.peer
        # Not /tmp, which is often in memory.
        self.dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmark-", dir=TARGET)))
        self.nodes: list[Node] = []
        ports = free_ports(3 * setup.nodes)
        pairs, relays = list(zip(ports[::3], ports[1::3], strict=True)), dict(zip(ports[::3], ports[2::3], strict=True))
        is_relayed = setup.peer == "haproxy"
        if binary or is_relayed:
            self.primary = self.start_emberkeep(binary or options.binary, pairs, relays if binary and is_relayed else {})
        else:
            self.primary = self.start_etcd(pairs) if setup.peer == "etcd" else self.start_valkey(pairs)
        # The Redis port of the load.
        self.port = next(relays[node.port] for node in self.nodes if node is not self.primary) if is_relayed else self.primary.port
        if is_relayed and not binary:
            self.start_haproxy()

    def connect(self) -> Connection:
        connection = Connection(self.primary.port)
        connection.socket.settimeout(STARTUP_SECONDS)
        return connection

    def cpu_us(self) -> float:
        return sum(node.cpu_ns() for node in self.nodes) / 1000

    def settle(self) -> None:
        """Waits for asynchronous replicas and the disk, so that deferred work does not slow down the other side."""
        if self.product == "valkey" and self.setup.nodes > 1:
            self.connect().run([("SET", "settled", "1"), ("WAIT", str(self.setup.nodes - 1), "0")])
        for path in self.dir.glob("*/**/*"):
            with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                os.fdatasync(file)

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        deadline = time.monotonic() + STARTUP_SECONDS
        while not holds():
            for node in self.nodes:
                if node.process.poll() is not None:
                    raise Failed(f"{self.product} has exited: {node.log.read_text()[-500:]}")
            if time.monotonic() > deadline:
                raise Failed(f"{self.product}: timed out waiting for {what}")
            time.sleep(0.02)

    def start(self, command: list[object], port: int, http_port: int) -> None:
        self.nodes.append(Node(command, port, http_port, self.dir / f"{port}.log"))
        self.stack.callback(self.nodes[-1].kill)

    def start_emberkeep(self, binary: Path, ports: list[tuple[int, int]], primary_ports: dict[int, int]) -> Node:
        setup, flags = self.setup, ["--max-memory", "8GiB"]
        flags += ["--fsync", setup.fsync, "--checkpoint-size", "1TiB", "--max-replay", "1TiB"] if setup.fsync else ["--memory-only"]
        flags += ["--fsync-interval", "1s"] if setup.fsync == "interval" else []
        flags += ["--peers", ",".join(f"127.0.0.1:{port}" for _, port in ports)] if setup.nodes > 1 else []
        # Builds without this flag always use 8.
        if setup.min_gain is not None and (setup.min_gain != 8 or "--compress-min-gain" in output_of(binary, "--help")):
            flags += ["--compress-min-gain", str(setup.min_gain)]
        for port, http_port in ports:
            own = ["--resp-port", port, "--port", http_port, "--node-id", http_port, "--data-dir", self.dir / str(port)]
            own += ["--primary-port", primary_ports[port]] if primary_ports else []
            self.start([binary, *own, *flags], port, http_port)
        self.wait_until("readiness", lambda: all(node.request("GET", "/readyz") is not None for node in self.nodes))
        return self.find_primary(lambda node: node.info("replication")["role"] == "master")

    def start_valkey(self, ports: list[tuple[int, int]]) -> Node:
        flags = ["--bind", "127.0.0.1", "--save", "", "--auto-aof-rewrite-percentage", "0", "--repl-diskless-sync-delay", "0"]
        flags += ["--client-output-buffer-limit", "replica 0 0 0"]
        if self.setup.fsync:
            flags += ["--appendonly", "yes", "--appendfsync", "always" if self.setup.fsync == "always" else "everysec"]
        for port, unused in ports:
            (data := self.dir / str(port)).mkdir()
            role = ["--replicaof", "127.0.0.1", self.nodes[0].port] if self.nodes else []
            self.start([VALKEY / "valkey-server", "--port", port, "--dir", data, *flags, *role], port, unused)
            self.wait_until("readiness", lambda: answers(self.nodes[-1].port))
        primary, *replicas = self.nodes
        self.wait_until("the replicas", lambda: all(node.info("replication")["master_link_status"] == "up" for node in replicas))
        return primary

    def start_etcd(self, ports: list[tuple[int, int]]) -> Node:
        members = ",".join(f"{port}=http://127.0.0.1:{port}" for port, _ in ports)
        for port, http_port in ports:
            peer, client = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{http_port}"
            flags = ["--listen-client-urls", client, "--advertise-client-urls", client, "--initial-cluster", members]
            flags += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            self.start([TOOLS / "bin/etcd", "--name", port, "--data-dir", self.dir / str(port), *flags], port, http_port)

        def leads(node: Node) -> bool:
            status = json.loads(node.request("POST", "/v3/maintenance/status", "{}") or "{}")
            return "leader" in status and status["leader"] == status["header"]["member_id"]

        return self.find_primary(leads)

    def start_haproxy(self) -> None:
        output_of(ROOT / ".ci/install", "haproxy")
        (config := self.dir / "haproxy.cfg").write_text(
            f"listen cache\nbind 127.0.0.1:{self.port}\nmode tcp\nserver primary 127.0.0.1:{self.primary.port}\n"
        )
        self.start([HAPROXY, "-db", "-n", 400, "-f", config], self.port, 0)
        self.wait_until("HAProxy", lambda: answers(self.port))

    def find_primary(self, leads: Callable[[Node], bool]) -> Node:
        self.wait_until("a primary", lambda: sum(map(leads, self.nodes)) == 1)
        return next(filter(leads, self.nodes))


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]
