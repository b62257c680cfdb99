"""Provides processes, ports, waits and minimal clients for the end-to-end suites.

A `Site` owns the directory, ports and processes of one test, and kills the processes when the test ends. This module needs only the
standard library, because some suites run on the Python of the system.
"""

import http.client
import os
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self, TypeVar

T = TypeVar("T")


def nap() -> None:
    time.sleep(0.05)


def poll(condition: Callable[[], T | None], seconds: float, pause: Callable[[], None] = nap) -> T | None:
    """Returns the first true result of `condition`, or None after `seconds`. An `OSError` counts as false: a server may be down."""
    deadline = time.monotonic() + seconds
    while True:
        with suppress(OSError):
            if found := condition():
                return found
        if time.monotonic() > deadline:
            return None
        pause()


def until(condition: Callable[[], T | None], what: str = "a condition", seconds: float = 90, pause: Callable[[], None] = nap) -> T:
    """Polls `condition`, and fails the test if it stays false."""
    found = poll(condition, seconds, pause)
    assert found, f"timed out waiting for {what}"
    return found


def request(host: str, port: int, method: str, path: str, body: str | None, headers: dict[str, str], timeout: float) -> tuple[int, bytes]:
    """Returns the status and the body of an HTTP reply. The status is 0 if no reply arrives."""
    connection = http.client.HTTPConnection(host, port, timeout=timeout)
    try:
        connection.request(method, path, body, headers)
        reply = connection.getresponse()
        return reply.status, reply.read()
    except (OSError, http.client.HTTPException):
        return 0, b""
    finally:
        connection.close()


class Client:
    """Speaks RESP2 and returns replies unconverted. An error is returned as text that begins with `-`."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout: float = 60) -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.replies = self.socket.makefile("rb")

    def __call__(self, script: str, *more: object) -> Any:
        """Runs commands that `;` separates, each with `more` as its last arguments. Returns the last reply."""
        return [self.send(*shlex.split(line), *more) for line in script.split(";")][-1]

    def send(self, *words: object) -> Any:
        encoded = [str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded))
        return self.read()

    def ok(self, script: str) -> None:
        """Runs commands that `;` separates, and fails the test at the first error."""
        for line in script.split(";"):
            reply = self(line)
            assert not str(reply).startswith("-"), f"{line}: {reply}"

    def read(self) -> Any:
        line = self.replies.readline().decode("latin1").removesuffix("\r\n")
        if not line:
            raise ConnectionResetError
        if line in ("$-1", "*-1"):
            return None
        if line[0] == "*":
            return [self.read() for _ in range(int(line[1:]))]
        if line[0] == "$":
            return self.replies.read(int(line[1:]) + 2)[:-2].decode("latin1")
        return int(line[1:]) if line[0] == ":" else line.removeprefix("+")


class Process:
    """Runs a program in its own process group, so that a kill also ends its children. `port` is its Redis port, or 0."""

    def __init__(self, command: Sequence[object], log: Path, cwd: Path, env: dict[str, str], port: int) -> None:
        self.command, self.log, self.cwd, self.env = [str(word) for word in command], log, cwd, env
        self.port, self.url = port, f"redis://127.0.0.1:{port}"
        self.start()

    def start(self, *more: str) -> Self:
        """Starts the program, with `more` as further arguments for this run only."""
        with self.log.open("ab") as log:
            self.log_offset = log.tell()
            self.child = subprocess.Popen(
                [*self.command, *more], cwd=self.cwd, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        return self

    def kill(self) -> Self:
        # The ID of a reaped child may already belong to another process.
        if self.child.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()
        return self

    def has_ended(self) -> bool:
        """Leaves the child unreaped, so that `kill` still ends its children."""
        return self.child.returncode is not None or bool(os.waitid(os.P_PID, self.child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))

    def output(self) -> str:
        """Returns the standard output and error since the last start. The log also has those of earlier runs."""
        return self.log.read_bytes()[self.log_offset :].decode(errors="replace")

    def says(self, text: str) -> Self:
        """Waits until the output contains `text`."""
        until(lambda: self.has_ended() or text in self.output(), repr(text))
        assert text in self.output(), f"{text!r} is not in: {self.output()}"
        return self

    def ends(self, code: int, text: str = "", seconds: float = 120) -> Self:
        """Waits for the exit, and checks its code and that the output contains `text`."""
        assert self.child.wait(seconds) == code, f"exit code {self.child.returncode}: {self.output()}"
        return self.says(text)

    def client(self) -> Client:
        """Connects as soon as the server has loaded its data."""

        def connect() -> Client | None:
            client = Client(self.port)
            return None if "LOADING" in client("PING") else client

        return until(connect, f"the server on port {self.port}")


class Site:
    """Owns the directory, ports and processes of one test of `binary`. Without a `path`, the directory is temporary.

    The end of a `with` block kills the processes, and prints their logs if the block has failed.
    """

    def __init__(self, binary: Path, path: Path | None = None) -> None:
        self.binary, self.resources = binary.resolve(), ExitStack()
        self.path = path or Path(self.resources.enter_context(TemporaryDirectory(ignore_cleanup_errors=True)))
        self.env = os.environ | {"PATH": f"{self.binary.parent}:{os.environ['PATH']}"}
        self.processes: list[Process] = []

    def __enter__(self) -> Self:
        # The SIGTERM that ends a step misses other process groups, so it must unwind the block.
        if threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGTERM, signal.default_int_handler)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        with self.resources:
            if failure:
                self.print_logs()

    def print_logs(self) -> None:
        for process in self.processes:
            print(f"-- {process.log.name}:", *process.command, "\n" + process.log.read_text(errors="replace")[-3000:])

    def port(self) -> int:
        """Reserves a free port. It stays bound without listening, so only a server that asks for it by number can take it."""
        reserved = self.resources.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return int(reserved.getsockname()[1])

    def run(
        self, command: str | Sequence[object], port: int = 0, name: str = "", cwd: Path | None = None, env: dict[str, str] | None = None
    ) -> Process:
        """Starts a command line, or a list of words, in the background. `name` names its log, and `env` adds variables."""
        words = shlex.split(command) if isinstance(command, str) else command
        log = self.path / f"{name or len(self.processes)}.log"
        process = Process(words, log, cwd or self.path, self.env | env if env else self.env, port)
        self.processes.append(process)
        self.resources.callback(process.kill)
        return process

    def emberkeep(self, flags: str = "", http: int = 0, data: object = None) -> Process:
        """Starts a server. Its data directory is `data`, or else is named after its Redis port."""
        port = self.port()
        return self.run([self.binary, "--port", http, "--resp-port", port, "--data-dir", data or port, *shlex.split(flags)], port)

    def create_certificate(self) -> None:
        """Writes `cert.pem`, a self-signed certificate for localhost, and its `key.pem`."""
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        extensions = "-addext subjectAltName=DNS:localhost -addext basicConstraints=critical,CA:FALSE"
        self.run(f"openssl req -x509 {key} -subj /CN=localhost {extensions} -out cert.pem").ends(0)
