#!/usr/bin/env python3
"""Measures how long a snapshot and the deletion of a large set delay another client, beside Valkey.

pauses.py EMBERKEEP VALKEY_DIR
"""

import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from servers import Command, Connection, Server, serve


def fill(members: int) -> Iterator[Command]:
    for start in range(0, members, 1000):
        yield ("SADD", "key:00000000", *(f"member:{number:09}" for number in range(start, start + 1000)))


def longest_wait(server: Server, command: Command) -> float:
    """The longest time in ms that another client waits for the same key, during a command and the second after it."""
    done, other, longest = threading.Event(), Connection(server.port), 0.0

    def act() -> None:
        Connection(server.port).run([command])
        time.sleep(1)
        done.set()

    threading.Thread(target=act).start()
    while not done.is_set():
        began = time.perf_counter()
        other.run([("EXISTS", "key:00000000")])
        longest = max(longest, time.perf_counter() - began)
        time.sleep(0.0005)
    return 1000 * longest


def pauses(ours: Path, peer: Path) -> None:
    """A set of ten million members. Valkey's snapshot is BGSAVE."""
    print("| longest wait in ms | beside PING | snapshot | DEL |\n| --- | ---: | ---: | ---: |")
    for name, binary, snapshot in (("Emberkeep", ours, "SAVE"), ("Valkey", peer, "BGSAVE")):
        with serve(binary) as server:
            Connection(server.port).run(fill(10_000_000))
            waits = [longest_wait(server, command) for command in (("PING",), (snapshot,), ("DEL", "key:00000000"))]
            print(f"| {name} | {' | '.join(f'{wait:.1f}' for wait in waits)} |", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    pauses(Path(sys.argv[1]).resolve(), Path(sys.argv[2], "valkey-server").resolve())
