"""Starts Emberkeep and Valkey for the benchmarks, and talks to them."""

import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Literal

Command = tuple[str, ...]


def encode(words: Iterable[bytes]) -> bytes:
    parts = [b"$%d\r\n%b\r\n" % (len(word), word) for word in words]
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def run(self, commands: Iterable[Command]) -> None:
        """Runs commands whose reply is one line."""
        rest = iter(commands)
        while batch := list(islice(rest, 100)):
            self.socket.sendall(b"".join(encode(map(str.encode, words)) for words in batch))
            for _ in batch:
                if (reply := self.replies.readline())[:1] not in (b"+", b":"):
                    raise ConnectionError(reply)

    def bulk(self, *words: str) -> bytes:
        """Runs a command whose reply is a string."""
        self.socket.sendall(encode(map(str.encode, words)))
        return self.replies.read(int(self.replies.readline()[1:]) + 2)[:-2]


@dataclass
class Server:
    pid: int
    port: int
    http_port: int | None

    def cpu_ns(self) -> int:
        """The CPU time of all threads, from the clock that Linux has for each process."""
        return time.clock_gettime_ns(~self.pid << 3 | 2)

    def resident(self) -> int:
        return int(Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


@contextmanager
def serve(binary: Path, fsync: Literal["always", "never"] | None = "always", memory: str = "8GiB") -> Iterator[Server]:
    """Without `fsync`, the server has no log."""
    port, http_port = free_port(), None
    with tempfile.TemporaryDirectory() as data:
        if binary.name == "valkey-server":
            flags = ["--bind", "127.0.0.1", "--port", str(port), "--dir", data, "--save", ""]
            flags += ["--appendfsync", "always" if fsync == "always" else "no"]
            flags += ["--appendonly", "yes" if fsync else "no", "--auto-aof-rewrite-percentage", "0"]
        else:
            http_port = free_port()
            flags = ["--resp-port", str(port), "--port", str(http_port), "--data-dir", data, "--max-memory", memory]
            flags += ["--fsync", fsync] if fsync else ["--memory-only"]
        process = subprocess.Popen([binary, *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            while not answers(port):
                if process.poll() is not None:
                    sys.exit(f"{binary} has ended with {process.returncode}")
                time.sleep(0.05)
            yield Server(process.pid, port, http_port)
        finally:
            process.kill()
            process.wait()


def answers(port: int) -> bool:
    try:
        Connection(port).run([("PING",)])
    except OSError:
        return False
    return True
