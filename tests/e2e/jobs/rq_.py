"""Runs RQ with at-least-once delivery. RQ reruns an abandoned job only if the job has retries left."""

import sys

from recorded import DATABASE, SENTINELS, produce
from redis import Sentinel  # type: ignore[import-not-found]
from rq import Queue, Retry, SimpleWorker  # type: ignore[import-not-found]

connection = Sentinel(SENTINELS).master_for("mymaster", db=DATABASE)
# With several queues a worker would pop, and hold the job only in its memory.
queue = Queue(connection=connection, default_timeout=5)

if sys.argv[1] == "produce":
    produce(lambda number: queue.enqueue("recorded.record", number, retry=Retry(max=100)), 0.25)
else:
    SimpleWorker([queue], connection=connection, maintenance_interval=5, worker_ttl=20).work(logging_level="WARNING")
