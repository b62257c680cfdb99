"""Measures rows in rounds. Both sides run in each round, and they alternate in going first."""

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass

from .deployment import Deployment
from .loads import Load, Turn
from .results import Sample
from .setup import Options, Setup

WARMUP_SHARE = 0.2


@dataclass(frozen=True)
class Group:
    """Rows that share their servers and data. Each row must also work without the others."""

    prefix: str
    setup: Setup
    loads: Mapping[str, Load]
    fill: Callable[[Deployment], object] | None = None
    # Each round gets new servers, without a warm-up.
    restarts: bool = False
    has_peer: bool = True
    rounds_max: int | None = None

    def rows(self) -> dict[str, Load]:
        return {f"{self.prefix}/{name}": load for name, load in self.loads.items()}


class Rounds:
    """Starts the servers of a group on demand, and keeps them until `close`."""

    def __init__(self, options: Options, group: Group) -> None:
        self.options, self.group = options, group
        self.binaries = [options.binary, options.against] if group.has_peer or options.against else [options.binary]
        self.stack = ExitStack()
        self.running: dict[int, Deployment] = {}

    def measure(self, load: Load) -> tuple[list[Sample], list[Sample]]:
        """Returns the samples of our side and of the other."""
        options, sides = self.options, range(len(self.binaries))
        samples: tuple[list[Sample], list[Sample]] = ([], [])
        warmup = Turn(seconds=options.seconds * WARMUP_SHARE)
        latest = [{} if self.group.restarts else load(self.servers(side), warmup) for side in sides]
        for number in range(1, 1 + min(options.rounds, self.group.rounds_max or options.rounds)):
            for side in sides if number % 2 else reversed(sides):
                latest[side] = load(self.servers(side), Turn(number, options.seconds, latest[side].get("rate", 0)))
                samples[side].append(latest[side])
                if self.group.restarts:
                    self.close()
        return samples

    def servers(self, side: int) -> Deployment:
        if side not in self.running:
            servers = self.running[side] = Deployment(self.options, self.group.setup, self.binaries[side], self.stack)
            if self.group.fill:
                self.group.fill(servers)
            servers.settle()
        return self.running[side]

    def close(self) -> None:
        self.running.clear()
        self.stack.close()
