"""Real servers for the tests of `.ci/run switch`, which sets EMBERKEEP, TOOLS and CLIENTS."""

import os
import shlex
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import pytest
from redis import Connection, RedisError

EMBERKEEP, TOOLS, CLIENTS = (Path(os.environ[name]) for name in ["EMBERKEEP", "TOOLS", "CLIENTS"])
PRODUCTS = {"redis7": "/usr/bin/redis-server", "redis8": TOOLS / "redis8/bin/redis-server", "valkey": TOOLS / "valkey9/bin/valkey-server"}


def until(holds):
    deadline = time.monotonic() + 90
    while True:
        with suppress(OSError, RedisError):
            if found := holds():
                return found
        assert time.monotonic() < deadline, "still waiting"
        time.sleep(0.05)


class Client:
    """Returns replies as they are in RESP2, and errors as texts that begin with `-`."""

    def __init__(self, port, host="127.0.0.1"):
        self.socket = socket.create_connection((host, port), timeout=60)
        self.replies, self.pack = self.socket.makefile("rb"), Connection().pack_command

    def __call__(self, script, *more):
        """Runs commands that `;` separates, and returns the last reply. `more` are further words of each."""
        return [self.send(*shlex.split(line), *more) for line in script.split(";")][-1]

    def send(self, *words):
        self.socket.sendall(b"".join(self.pack(*words)))
        return self.read()

    def ok(self, script):
        for line in script.split(";"):
            assert not str(reply := self(line)).startswith("-"), f"{line}: {reply}"

    def read(self):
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
    def __init__(self, site, command, port=None):
        self.site, self.command, self.port, self.url = site, list(map(str, command)), port, f"redis://127.0.0.1:{port}"
        self.log = site.path / f"{len(site.processes)}.log"
        site.processes.append(self)
        self.start()

    def start(self):
        with self.log.open("wb") as log:
            self.child = subprocess.Popen(self.command, cwd=self.site.path, env=self.site.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self

    def kill(self):
        self.child.kill()
        self.child.wait()
        return self

    def output(self):
        return self.log.read_text(errors="replace")

    def says(self, text):
        until(lambda: self.child.poll() is not None or text in self.output())
        assert text in self.output()
        return self

    def ends(self, code, text=""):
        assert self.child.wait(120) == code, self.output()
        return self.says(text)

    def client(self):
        return until(lambda: (client := Client(self.port)) and "LOADING" not in client("PING") and client)


class Site:
    def __init__(self, path):
        self.path, self.processes, self.ports = path, [], []
        self.env = os.environ | {"PATH": f"{EMBERKEEP.parent}:{os.environ['PATH']}"}

    def port(self):
        """Stays bound without listening, so that only a server that is told to can take it."""
        self.ports.append(reserved := socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return reserved.getsockname()[1]

    def run(self, line, port=None):
        return Process(self, shlex.split(line), port)

    def redis(self, product, flags=""):
        (self.path / str(port := self.port())).mkdir()
        return self.run(f"{PRODUCTS[product]} --bind 127.0.0.1 --port {port} --dir {port} --save '' --repl-diskless-sync-delay 0 {flags}", port)

    def emberkeep(self, flags="", http=0):
        port = self.port()
        return self.run(f"emberkeep --port {http} --resp-port {port} --data-dir {port} {flags}", port)

    def tool(self, source, target, flags):
        return self.run(f"emberkeep import {source.url} --to {target.url} {flags}")


@pytest.fixture
def site(tmp_path):
    yield (site := Site(tmp_path))
    for process in site.processes:
        print("--", *process.command, "\n" + process.kill().output()[-1500:])
