"""RQ: a worker process with a scheduler runs jobs from two queues."""

import os
import signal
import subprocess
import sys
from datetime import timedelta
from functools import partial

from checked import done, same, until, url
from redis import Redis  # type: ignore[import-not-found]
from rq import Queue, Retry, Worker  # type: ignore[import-not-found]

connection = Redis.from_url(url, socket_timeout=90)
urgent, usual = Queue("urgent", connection=connection), Queue("usual", connection=connection)
products = [usual.enqueue("operator.mul", number, 3) for number in range(10)]
dependent = urgent.enqueue("operator.neg", 7, depends_on=products[-1])
failing = urgent.enqueue("operator.truediv", 1, 0, retry=Retry(max=2))
soon = usual.enqueue_in(timedelta(seconds=1), "operator.neg", 2)
later = usual.enqueue_in(timedelta(hours=1), "operator.neg", 1)
same("status of a dependent job", dependent.get_status(), "deferred")

command = [sys.executable, "-m", "rq.cli", "worker", "--url", url, "--with-scheduler", "urgent", "usual"]
worker = subprocess.Popen(command, stdout=sys.stderr, process_group=0)
try:
    until("results", lambda: [job.return_value() for job in products], [3 * number for number in range(10)])
    until("result of a dependent job", dependent.return_value, -7)
    until("result of a delayed job", soon.return_value, -2)
    until("failed jobs", urgent.failed_job_registry.get_job_ids, [failing.id])
    failing.refresh()
    same("retries left", failing.retries_left, 0)
    until("cause of the failure", lambda: "ZeroDivisionError" in getattr(failing.latest_result(), "exc_string", ""), True)
    same("a result that is waited for", usual.enqueue("operator.add", 2, 3).latest_result(timeout=60).return_value, 5)
    same("scheduled jobs", usual.scheduled_job_registry.get_job_ids(), [later.id])
    same("workers", Worker.count(connection=connection), 1)
    channels = partial(connection.pubsub_channels, "rq:pubsub:*")
    same("channels of workers", len(channels()), 1)
    worker.terminate()
    until("workers after a shutdown", lambda: Worker.count(connection=connection), 0)
    until("channels after a shutdown", channels, [])
finally:
    # The worker may sleep for another minute, with any server: RQ unsubscribes before it stops the thread that reads the channel.
    os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()

done("RQ", "rq", "a worker on two queues: results, dependencies, delayed jobs, retries, failures")
