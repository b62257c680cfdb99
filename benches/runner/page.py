"""Updates the documentation after each row, so that an interrupted run keeps its results.

`benchmarks.json` holds the samples. The chart and the marked blocks of `benchmarks.md` and the README are generated from it.
"""

import os
import platform
import re
from pathlib import Path

from . import chart, headlines, results, tables
from .results import Result
from .setup import ROOT, TARGET, TOOLS, VALKEY, Options, output_of

DOCS = ROOT / "docs"
BLOCK = re.compile(r"(<!-- run\.py: (\S+) -->\n).*?(?=<!-- end -->)", re.DOTALL)


def update(directory: Path, order: list[str], measured: dict[str, Result]) -> None:
    """Replaces the measured rows, and drops those that no longer exist."""
    known = results.load(directory / "benchmarks.json") | measured
    rows = {name: known[name] for name in order if name in known}
    directory.mkdir(parents=True, exist_ok=True)
    replace(directory / "benchmarks.json", results.dump(rows))
    replace(directory / "benchmarks.svg", chart.svg(rows))
    replace(directory / "benchmarks.md", filled(DOCS / "benchmarks.md", rows))
    if directory == DOCS:
        replace(ROOT / "README.md", filled(ROOT / "README.md", rows))


def filled(page: Path, rows: dict[str, Result]) -> str:
    return BLOCK.sub(lambda found: f"{found[1]}\n{block(found[2], rows)}\n\n", page.read_text())


def block(name: str, rows: dict[str, Result]) -> str:
    if name == "summary":
        return f"![Memory and throughput relative to Valkey](benchmarks.svg)\n\n{conditions_of(rows)}"
    if name == "headlines":
        shown = {row: result for row, result in rows.items() if row in headlines.ROWS}
        # No headline compares with etcd, and their numbers of rounds differ.
        return f"{headlines.markdown(shown)}\n\n{re.sub(r' and etcd .*', '.', conditions_of(shown))}" if shown else ""
    return tables.markdown(name, rows)


def conditions_of(rows: dict[str, Result]) -> str:
    """States the usual conditions, and names the rows that were measured under others."""
    names: dict[str, list[str]] = {}
    for row, result in rows.items():
        names.setdefault(result.conditions, []).append(f"`{row}`")
    usual, *others = sorted(names, key=lambda each: -len(names[each]))
    exceptions = [f"For {', '.join(names[each])}: {each}" for each in others]
    return "\n\n".join([usual, *exceptions])


def conditions(options: Options) -> str:
    """Describes the machine, the versions and the rounds."""
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE") / 2**30
    file_system = output_of("df", "--output=fstype", TARGET).split()[-1]
    peers = options.against or f"Valkey {version(VALKEY / 'valkey-server')} and etcd {version(TOOLS / 'bin/etcd')}"
    return (
        f"{model[1] if model else platform.machine()}, {len(os.sched_getaffinity(0))} cores, {memory:.0f} GiB, "
        f"Linux {platform.release().partition('-')[0]}, {file_system}.\n"
        f"Emberkeep {version(options.binary)} beside {peers}. Rounds: {options.rounds} of {options.seconds:g} s."
    )


def version(program: Path) -> str:
    return str(re.findall(r"\d+\.\d+\.\S+", output_of(program, "--version"))[0])


def replace(path: Path, text: str) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(text)
    temporary.replace(path)
