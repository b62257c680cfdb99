"""The headline rows as an SVG chart: a bar for each median ratio, and a line for its range."""

from collections.abc import Iterator

from .results import Ratio, Result

SIZES = {"1k": "1 KiB", "10k": "10 KiB", "100k": "100 KiB"}
MEMORY = {
    **{f"memory/json-{size}": f"JSON of {label}" for size, label in SIZES.items()},
    "memory/hash-10": "hashes of 10 fields",
    "memory/counter": "counters",
    "memory/stream-large": "a stream",
}
THROUGHPUT = {
    **{
        f"json/{size}/{load}": f"JSON of {label}, {command}"
        for size, label in SIZES.items()
        for load, command in (("get-hot", "GET of hot keys"), ("get", "GET of any key"), ("set", "SET"))
    },
    "small/always/set-50x1": "100 bytes, synced SET",
    "small/always/set-50x16": "100 bytes, synced SET, pipelined",
    "quorum/set-50x1": "quorum SET, to asynchronous replicas",
    "quorum/set-50x1-waitaof": "quorum SET, to WAITAOF",
}
PANELS = [("Memory relative to Valkey (less is better)", "bytes", MEMORY), ("Throughput relative to Valkey (more is better)", "rate", THROUGHPUT)]
COLOURS = {"better": "#d9541e", "tie": "#ecc3a8", "worse": "#9a9a9a"}
WIDTH, LEFT, STEP, UNIT = 720, 280, 22, 120
# Longer bars are cut.
RATIO_MAX = 3


def svg(results: dict[str, Result]) -> str:
    parts, y = [], 4
    for title, metric, labels in PANELS:
        ratios = {label: ratio for name, label in labels.items() if name in results and (ratio := results[name].ratio(metric))}
        if not ratios:
            continue
        parts.append(f'<text x="12" y="{y + 20}" font-weight="bold">{title}</text>')
        top = y = y + 32
        for label, ratio in ratios.items():
            parts += bar(y, label, ratio, is_better=(ratio.median > 1) == (metric == "rate"))
            y += STEP
        parts.append(f'<path d="M{x_of(1)} {top - 2}V{y}" stroke="#1a1a1a" stroke-dasharray="3 2"/>')
        y += 8
    for x, (verdict, colour) in zip((12, 88, 142), COLOURS.items(), strict=True):
        parts.append(f'<rect x="{x}" y="{y + 5}" width="12" height="12" fill="{colour}"/><text x="{x + 17}" y="{y + 16}">{verdict}</text>')
    parts.append(f'<text x="{LEFT}" y="{y + 16}">Dashed: Valkey. Thin lines: the range of the rounds.</text>')
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y + 28}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>", ""])


def bar(y: int, label: str, ratio: Ratio, *, is_better: bool) -> Iterator[str]:
    colour = COLOURS["tie" if ratio.is_tie else "better" if is_better else "worse"]
    low, high = ratio.range
    yield f'<text x="{LEFT - 10}" y="{y + 14}" text-anchor="end">{label}</text>'
    yield f'<rect x="{LEFT}" y="{y + 2}" width="{x_of(ratio.median) - LEFT}" height="16" fill="{colour}"/>'
    yield f'<path d="M{x_of(low)} {y + 10}H{x_of(high)}" stroke="#1a1a1a"/>'
    yield f'<text x="{x_of(max(high, 1)) + 6}" y="{y + 14}">{ratio.median:.2f}</text>'


def x_of(ratio: float) -> int:
    return LEFT + round(min(ratio, RATIO_MAX) * UNIT)
