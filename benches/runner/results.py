"""The samples of a row, their ratios, and the file that keeps them."""

import json
from dataclasses import dataclass
from pathlib import Path
from statistics import median

# The figures of one side in one round, by metric.
Sample = dict[str, float]


@dataclass(frozen=True)
class Ratio:
    rounds: list[float]

    @property
    def median(self) -> float:
        return median(self.rounds)

    @property
    def range(self) -> tuple[float, float]:
        return round(min(self.rounds), 2), round(max(self.rounds), 2)

    @property
    def is_tie(self) -> bool:
        return self.range[0] <= 1 <= self.range[1]

    def __str__(self) -> str:
        low, high = self.range
        return f"{self.median:.2f}" + (f" ({low:.2f}–{high:.2f})" if low != high else "") + (" tie" if self.is_tie else "")


@dataclass(frozen=True)
class Result:
    # The machine, the versions and the rounds.
    conditions: str
    ours: list[Sample]
    theirs: list[Sample]

    def ratio(self, metric: str, plus: str | None = None) -> Ratio | None:
        """Ours to theirs within each round. `plus` names a metric of ours that is added to theirs."""
        if not self.theirs or metric not in self.theirs[0] or (plus and plus not in self.ours[0]):
            return None
        pairs = zip(self.ours, self.theirs, strict=True)
        return Ratio([ours[metric] / (theirs[metric] + (ours[plus] if plus else 0)) for ours, theirs in pairs])


def load(path: Path) -> dict[str, Result]:
    return {name: Result(**fields) for name, fields in json.loads(path.read_text()).items()} if path.exists() else {}


def dump(results: dict[str, Result]) -> str:
    """JSON with one line for each row, which keeps diffs readable."""
    return "{\n" + ",\n".join(f"{json.dumps(name)}: {json.dumps(vars(result))}" for name, result in results.items()) + "\n}\n"


def rounded(samples: list[Sample]) -> list[Sample]:
    return [{metric: round(value, 3) for metric, value in sample.items()} for sample in samples]
