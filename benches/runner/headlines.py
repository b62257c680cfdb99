"""The table of the README."""

from .results import Result

ROWS = {
    "small/always/set-50x1": "`SET` of 100 bytes, synced, 50 clients",
    "small/always/set-50x16": "the same in pipelines of 16",
    "small/no-log/get-50x16": "`GET` of 100 bytes in pipelines of 16, no persistence",
    "json/10k/get-zipf": "`GET` of 10 KiB of JSON, skewed keys",
    "json/100k/set": "`SET` of 100 KiB of JSON, synced each second",
    "types/fill/hash": "filling a large hash in pipelines of 16, synced each second",
    "quorum/set-50x1": "`SET` on three nodes; only Emberkeep waits for a replica",
    "quorum/set-50x1-waitaof": "the same; Valkey waits too (`WAITAOF`)",
    "memory/json-10k": "10 KiB of JSON",
    "memory/counter": "a counter",
    "memory/set-200-integers": "a set of 200 integers",
}


def markdown(results: dict[str, Result]) -> str:
    lines = ["| load | measure | Emberkeep ÷ Valkey | better |", "| --- | --- | ---: | --- |"]
    for name, label in ROWS.items():
        measure, metric = ("memory per key", "bytes") if name.startswith("memory/") else ("throughput", "rate")
        if name in results and (ratio := results[name].ratio(metric)):
            better = "tie" if ratio.is_tie else "Emberkeep" if (ratio.median > 1) == (metric == "rate") else "Valkey"
            lines.append(f"| {label} | {measure} | {str(ratio).removesuffix(' tie')} | {better} |")
    return "\n".join(lines)
