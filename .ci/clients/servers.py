"""Servers as processes, each over a temporary directory and on a free port."""

import re
import shutil
import socket
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

PATIENCE = 60


def free_ports(count):
    """Free ports. They differ, because all are held until the last is found."""
    with ExitStack() as held:
        sockets = [held.enter_context(socket.socket()) for _ in range(count)]
        for free in sockets:
            free.bind(("127.0.0.1", 0))
        return [free.getsockname()[1] for free in sockets]


class Server:
    """A running server; its output is kept. Leaving the `with` kills it and removes its data."""

    def __init__(self, command):
        self.dir = Path(tempfile.mkdtemp())
        self.log = self.dir / "said"
        self.start(command)

    def start(self, command):
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT, cwd=self.dir
            )
        until = time.monotonic() + PATIENCE
        while not (port := self.port()):
            if self.process.poll() is not None or time.monotonic() > until:
                said = self.said()
                self.__exit__()
                raise SystemExit(f"the server does not start: {command}\n{said}")
            time.sleep(0.02)
        self.url = f"redis://127.0.0.1:{port}"

    def said(self):
        return self.log.read_text(errors="replace")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        shutil.rmtree(self.dir, ignore_errors=True)


class Emberkeep(Server):
    """The real binary. It chooses its ports and prints them in its first lines."""

    def __init__(self, binary, *flags, port=0):
        super().__init__([binary.resolve(), "--port", str(port), "--resp-port", "0", "--data-dir", "data", *flags])

    def port(self):
        said = self.said()
        found = re.search(r"^  redis +on [^ ]*:(\d+)$", said, re.MULTILINE)
        return int(found[1]) if found and "\nlistening on http" in said else None

    def http_port(self):
        return int(re.search(r"^listening on http://[^ ]*:(\d+)$", self.said(), re.MULTILINE)[1])


def knows_its_set(node: Emberkeep) -> bool:
    """Whether the node names a primary, and two replicas that follow it."""
    with socket.create_connection(("127.0.0.1", node.port()), PATIENCE) as client, client.makefile("rb") as replies:
        client.sendall(b"SENTINEL REPLICAS mymaster\r\nQUIT\r\n")
        return replies.read().count(b"master-link-status\r\n$2\r\nok\r\n") == 2


class ReplicaSet:
    """Three nodes. They wait for each other, so they are started at the same time."""

    def __init__(self, binary):
        ports = free_ports(3)
        peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
        with ThreadPoolExecutor() as pool:
            self.nodes = list(pool.map(lambda port: Emberkeep(binary, "--peers", peers, port=port), ports))
        self.url = ",".join(node.url for node in self.nodes)
        # They listen before the primary has reached them all, and clients ask for the members once.
        until = time.monotonic() + PATIENCE
        while not all(map(knows_its_set, self.nodes)):
            if time.monotonic() > until:
                said = self.said()
                self.__exit__()
                raise SystemExit(f"the replica set does not form\n{said}")
            time.sleep(0.05)

    def said(self):
        return "\n".join(node.said() for node in self.nodes)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in self.nodes:
            node.__exit__()


class GrowingCluster:
    """Two replica sets of one node each. The second one has just joined, so keys move while the client works."""

    def __init__(self, binary):
        first = Emberkeep(binary, "--redis-cluster")
        self.nodes = [first, Emberkeep(binary, "--join", f"http://127.0.0.1:{first.http_port()}")]
        self.url = ",".join(node.url for node in self.nodes)

    said, __enter__, __exit__ = ReplicaSet.said, ReplicaSet.__enter__, ReplicaSet.__exit__


class Redis(Server):
    """redis-server of the system. It cannot choose a port itself. If another process takes the free one
    meanwhile, it does not start."""

    def __init__(self):
        (self.chosen,) = free_ports(1)
        super().__init__(["redis-server", "--bind", "127.0.0.1", "--port", str(self.chosen), "--save", ""])

    def port(self):
        return self.chosen if "Ready to accept connections" in self.said() else None
