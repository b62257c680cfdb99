"""Fills a store until it refuses a job. Then a worker starts, and must run every job.

    drain.py EMBERKEEP CLIENTS_DIR

The jobs fill the memory, or the disk at EMBERKEEP_SMALL_DISK if that is set.
"""

import itertools
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import Client, Site, poll

HERE = Path(__file__).resolve().parent
DISK = os.environ.get("EMBERKEEP_SMALL_DISK")
PATIENCE_SECONDS = 180
QUEUES = {
    "BullMQ": ["node", str(HERE / "drain.mjs")],
    "Celery": [sys.executable, str(HERE / "drain_queues.py"), "celery"],
    "a consumer group": [sys.executable, str(HERE / "drain_queues.py"), "group"],
}


def fill_the_rest(client: Client) -> None:
    """Writes small keys until one is refused. Otherwise the small writes of a worker could fit where a job did not."""
    for number in itertools.count():
        if client.send("SET", f"rest:{number}", 1) != "OK":
            return


def drain(name: str, site: Site, data: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    server = site.emberkeep(f"--eviction noeviction --max-memory {'1GiB' if DISK else '2MiB'}", data=data)
    server.says(f":{server.port}")
    fill = [*QUEUES[name], "fill", str(server.port), "8000" if DISK else "2000"]
    filled = subprocess.run(fill, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    jobs = set(filled.stdout.split())
    assert len(jobs) > 100 and ("MISCONF" if DISK else "maxmemory") in filled.stderr, filled.stderr
    fill_the_rest(server.client())
    worker = site.run([*QUEUES[name], "work", server.port])

    def left() -> set[str]:
        # The last line may be incomplete.
        return jobs.difference(worker.output().split("\n")[:-1])

    poll(lambda: worker.has_ended() or not left(), deadline - time.monotonic())
    assert not left(), f"{name}: {len(left())} of {len(jobs)} jobs are left"
    print(f"{name}: {len(jobs)} jobs filled the {'disk' if DISK else 'memory'}, and all have run", flush=True)


def main() -> None:
    os.environ["NODE_PATH"] = str(Path(sys.argv[2], "node/node_modules").resolve())
    for name in QUEUES:
        # The logs of the site stay off the small disk.
        with tempfile.TemporaryDirectory(dir=DISK) as data, Site(Path(sys.argv[1])) as site:
            drain(name, site, data)


main()
