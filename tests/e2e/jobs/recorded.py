"""Records the job numbers of the Python producers and workers. `run.py` sets the environment."""

import itertools
import os
import sys
import time
from collections.abc import Callable

SENTINELS = [("127.0.0.1", int(port)) for port in os.environ.get("SENTINELS", "").split(",") if port]
# A plain address, in place of the Sentinels.
URL = os.environ.get("URL")
DATABASE = int(os.environ["DATABASE"])


def record(number: int, suffix: str = "") -> None:
    with open(os.environ["RECORD"] + suffix, "a") as file:
        file.write(f"{number}\n")


def produce(enqueue: Callable[[int], object], pause: float) -> None:
    """A job whose call fails is not acknowledged, and is not sent again."""
    for number in itertools.count():
        try:
            enqueue(number)
        except Exception as error:  # noqa: BLE001 - each queue library has errors of its own
            print(number, repr(error), file=sys.stderr)
        else:
            record(number)
        time.sleep(pause)
