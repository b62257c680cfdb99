"""Shared by the scripts: reporting errors and what was done.

Each is called with the address of a server as its only argument, redis://host:port, uses a client
as an application would, and compares what it reads back. The first difference ends it.
"""

import sys
import time
from collections.abc import Callable
from importlib.metadata import version

url = sys.argv[1]


def same(what: str, got: object, expected: object) -> None:
    """Ends the script unless both are equal."""
    if got != expected:
        sys.exit(f"{what}: expected {expected!r}, got {got!r}")


def until(what: str, read: Callable[[], object], expected: object) -> None:
    """Ends the script unless it reads this value within a minute."""
    deadline = time.monotonic() + 60
    while (got := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    same(what, got, expected)


def refused(what: str, error: type[Exception], call: Callable[[], object]) -> str:
    """Ends the script unless the call raises this error. Returns its text."""
    try:
        got = call()
    except error as raised:
        return str(raised)
    sys.exit(f"{what}: expected {error.__name__}, got {got!r}")


def done(name: str, package: str, what: str) -> None:
    """Prints the row of the table."""
    print(f"{name} | {version(package)} | {what}")
