"""Celery with one server as broker and result backend: a worker process runs tasks, a chain and a chord."""

import subprocess
import sys
import tempfile

from celery import Celery, chain, chord  # type: ignore[import-not-found]
from checked import done, refused, same, url

PATIENCE = 60

app = Celery("app", broker=url, backend=url)


def add(a: int, b: int) -> int:
    return a + b


def total(numbers: list[int]) -> int:
    return sum(numbers)


def fail() -> None:
    raise ValueError("no such file")


adding, summing, failing = (app.task(name=task.__name__)(task) for task in (add, total, fail))


def check(early: list[str]) -> None:
    same("tasks from before the worker", [app.AsyncResult(task).get(PATIENCE) for task in early], [0, 2, 4])
    same("a task", adding.delay(2, 3).get(PATIENCE), 5)
    same("a priority", adding.apply_async((1, 2), priority=6).get(PATIENCE), 3)
    same("a countdown", adding.apply_async((3, 4), countdown=0.2).get(PATIENCE), 7)
    same("a failure", refused("a failure", ValueError, lambda: failing.delay().get(PATIENCE)), "no such file")
    same("a chain", chain(adding.s(1, 1), adding.s(10), adding.s(100))().get(PATIENCE), 112)
    same("a chord", chord(adding.s(n, n) for n in range(20))(summing.s()).get(PATIENCE), 380)
    same("replies to a broadcast", len(app.control.ping(timeout=PATIENCE, limit=1)), 1)


def check_sweep() -> None:
    """A worker does this only once a minute."""
    redis, deadlines = app.backend.client, "_kombu.binding_deadlines"
    redis.zadd(deadlines, {"old": 1, "permanent": 2, "young": "inf"})
    tables = [f"_kombu.binding.{exchange}" for exchange in ("old", "permanent", "young")]
    for key in [*tables, "_kombu.binding_permanent.permanent"]:
        redis.sadd(key, "queue")
    with app.connection_for_write() as connection:
        same("overdue bindings", connection.default_channel.sweep_bindings(), 2)
    same("bindings after a sweep", [redis.exists(key) for key in tables], [0, 1, 1])
    same("their deadlines", redis.zmscore(deadlines, ["old", "permanent", "young"]), [None, None, float("inf")])


def main() -> None:
    redis = app.backend.client
    early = [adding.delay(n, n).id for n in range(3)]
    same("waiting tasks", redis.llen("celery"), 3)
    with tempfile.TemporaryFile("w+") as log:
        worker = subprocess.Popen([sys.executable, "-B", __file__, url, "worker"], stdout=log, stderr=log)
        try:
            check(early)
        finally:
            worker.terminate()
            worker.wait(PATIENCE)
            log.seek(0)
            print(log.read(), file=sys.stderr)
    same("what the worker has left", redis.exists("celery", "unacked", "unacked_index"), 0)
    check_sweep()
    done("Celery", "celery", "broker and result backend of a worker: tasks, priority, countdown, failure, chain, chord, ping")


if sys.argv[2:] == ["worker"]:
    app.worker_main(["worker", "--concurrency=2", "--loglevel=warning"])
else:
    main()
