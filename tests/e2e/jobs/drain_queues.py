"""Runs Celery or a consumer group on a full store.

`QUEUE fill PORT SIZE` adds jobs until one is refused, and `QUEUE work PORT` runs them. Both print the number of each job.
"""

import itertools
import os
import sys

from celery import Celery  # type: ignore[import-not-found]
from redis import Redis  # type: ignore[import-not-found]

queue, role, port = sys.argv[1:4]
client, app = Redis("127.0.0.1", int(port)), Celery("app", broker=f"redis://127.0.0.1:{port}")


def run(number: int, _text: str = "") -> None:
    os.write(1, b"%d\n" % number)


def add_entry(number: int, text: str) -> None:
    """Adds a job in a transaction that also trims a list, so that it both adds and removes data."""
    client.pipeline().xadd("jobs", {"number": number, "text": text}).lpush("recent", number).ltrim("recent", 0, 9).execute()


task = app.task(name="run")(run)
if role == "fill":
    for number in itertools.count():
        (task.delay if queue == "celery" else add_entry)(number, os.urandom(int(sys.argv[4]) // 2).hex())
        run(number)
elif queue == "celery":
    app.worker_main(["--quiet", "worker", "--concurrency=1", "--loglevel=error"])
else:
    client.xgroup_create("jobs", "workers", 0)
    while found := client.xreadgroup("workers", "one", {"jobs": ">"}, count=10):
        for entry, fields in found[0][1]:
            client.pipeline().xack("jobs", "workers", entry).xdel("jobs", entry).execute()
            run(int(fields[b"number"]))
