"""Fills a store until it refuses a job. Then a worker starts, and must run every job.

    drain.py EMBERKEEP CLIENTS_DIR

The memory is full, or with EMBERKEEP_SMALL_DISK the disk.
"""

import itertools
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

HERE = Path(__file__).parent
DISK = os.environ.get("EMBERKEEP_SMALL_DISK")
PATIENCE_SECONDS = 180
QUEUES = {
    "BullMQ": ["node", str(HERE / "drain.mjs")],
    "Celery": [sys.executable, str(HERE / "drain_queues.py"), "celery"],
    "a consumer group": [sys.executable, str(HERE / "drain_queues.py"), "group"],
}


@contextmanager
def output_of(command: list[str], stderr: int | None = None) -> Iterator[IO[str]]:
    """Runs a command with its children until the block ends, or the patience."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True, start_new_session=True) as process:

        def kill() -> None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        timer = threading.Timer(PATIENCE_SECONDS, kill)
        timer.start()
        try:
            assert process.stdout
            yield process.stdout
        finally:
            timer.cancel()
            kill()


def fill_the_rest(port: str) -> None:
    """Otherwise the small writes of a worker could fit where a job did not."""
    with socket.create_connection(("127.0.0.1", int(port))) as connection, connection.makefile("rb") as replies:
        for number in itertools.count():
            connection.sendall(b"SET rest:%d 1\r\n" % number)
            if replies.readline() != b"+OK\r\n":
                return


def drain(name: str, port: str) -> None:
    fill = [*QUEUES[name], "fill", port, "8000" if DISK else "2000"]
    filled = subprocess.run(fill, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    left = set(filled.stdout.split())
    count = len(left)
    assert count > 100 and ("MISCONF" if DISK else "maxmemory") in filled.stderr, filled.stderr
    fill_the_rest(port)
    with output_of([*QUEUES[name], "work", port]) as done:
        while left and (line := done.readline()):
            left.discard(line.strip())
    assert not left, f"{name}: {len(left)} of {count} jobs are left"
    print(f"{name}: {count} jobs filled the {'disk' if DISK else 'memory'}, and all have run", flush=True)


def main() -> None:
    os.environ["NODE_PATH"] = f"{sys.argv[2]}/node/node_modules"
    for name in QUEUES:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = str(listener.getsockname()[1])
        flags = ["--port", "0", "--resp-port", port, "--eviction", "noeviction", "--max-memory", "1GiB" if DISK else "2MiB"]
        with tempfile.TemporaryDirectory(dir=DISK) as data, output_of([sys.argv[1], "--data-dir", data, *flags], subprocess.STDOUT) as log:
            assert any(f":{port}" in line for line in log), "the server has not started"
            threading.Thread(target=log.read, daemon=True).start()
            drain(name, port)


main()
