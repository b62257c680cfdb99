"""Runs Celery with at-least-once delivery."""

import sys
from typing import Any

from celery import Celery  # type: ignore[import-not-found]
from kombu.transport.redis import QoS  # type: ignore[import-not-found]
from recorded import DATABASE, SENTINELS, URL, produce, record

app = Celery("app", broker=URL or ";".join(f"sentinel://{host}:{port}/{DATABASE}" for host, port in SENTINELS))
app.conf.update(
    task_acks_late=True,
    broker_connection_max_retries=None,
    broker_transport_options={
        "master_name": "mymaster",
        # These recover unacknowledged tasks within seconds, instead of an hour.
        "visibility_timeout": 10, "unacked_restore_interval": 5, "unacked_restore_throttle": 1, "unacked_mutex_expire": 10,
    },
)
task = app.task(name="record")(record)
append = QoS.append


def observed_append(qos: object, message: Any, tag: str) -> None:
    """After BRPOP the worker stores the task as unacknowledged, and drops it if that fails. This only records such tasks."""
    try:
        append(qos, message, tag)
    except Exception:
        record(message.decode()[0][0], ".dropped")
        raise


QoS.append = observed_append

if sys.argv[1] == "produce":
    produce(task.delay, 0.05)
else:
    app.worker_main(["worker", "--concurrency=1", "--loglevel=warning", "--without-mingle", "--without-gossip"])
