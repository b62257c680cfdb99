"""Results as Markdown tables, and as lines for a terminal."""

from collections.abc import Iterator
from statistics import median

from .results import Result, Sample

TITLES = {
    "rate": "requests/s",
    "p50_ms": "p50, ms",
    "p99_ms": "p99, ms",
    "cpu_us": "CPU, µs",
    "resident_mib": "memory, MiB",
    "write_rate": "writes/s",
    "bytes": "bytes",
    "seconds": "seconds",
}
SPEED = ["rate", "p99_ms", "cpu_us", "resident_mib"]
METRICS = {"latency": ["p50_ms", "p99_ms", "write_rate"], "memory": ["bytes"], "failover": ["seconds"]}


def table_of(name: str) -> str:
    return name.partition("/")[0]


def markdown(table: str, results: dict[str, Result]) -> str:
    if table == "zstd":
        rows = {name: dict(control(result)) for name, result in results.items() if "zstd_us" in result.ours[0]}
    else:
        rows = {name: dict(cells(name, result, "<br>")) for name, result in results.items() if table_of(name) == table}
    if not rows:
        return ""
    titles = list(next(iter(rows.values())))
    lines = [["row", *titles], ["---", *["---:"] * len(titles)], *([f"`{name}`", *row.values()] for name, row in rows.items())]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def line(name: str, result: Result) -> str:
    parts = [*cells(name, result, " = "), *control(result)]
    return f"{name:<36}" + " | ".join(f"{title}: {cell}" for title, cell in parts if cell)


def cells(name: str, result: Result, separator: str) -> Iterator[tuple[str, str]]:
    for metric in METRICS.get(table_of(name), SPEED):
        text = figure(result.ours, metric)
        if ratio := result.ratio(metric):
            text += f" / {figure(result.theirs, metric)}{separator}{ratio}"
        yield TITLES[metric], text


def control(result: Result) -> Iterator[tuple[str, str]]:
    yield "bare zstd, µs", figure(result.ours, "zstd_us")
    # Another build of Emberkeep has a control of its own, and its CPU time already includes zstd.
    if not figure(result.theirs, "zstd_us"):
        yield "CPU to Valkey's plus zstd", str(result.ratio("cpu_us", plus="zstd_us") or "")


def figure(samples: list[Sample], metric: str) -> str:
    if not samples or metric not in samples[0]:
        return ""
    value = median(sample[metric] for sample in samples)
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"
