#!/usr/bin/env python3
"""Measures a build of Emberkeep beside Valkey and etcd, or beside another build.

Prints "ours / theirs = median ratio (range)" for each row. A row with an error or a miss has no result, and the exit code is then 1.
docs/benchmarks.md describes the rows. The pattern `headlines` selects those of the README.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from contextlib import closing
from fnmatch import fnmatch
from pathlib import Path

from runner import headlines, page, rows, tables
from runner.results import Result, rounded
from runner.rounds import Rounds
from runner.setup import TARGET, Failed, Options, install_tools

GROUPS = rows.groups()
NAMES = [name for group in GROUPS for name in group.rows()]


def main() -> None:
    flags = parse_flags()
    selected = [name for name in NAMES if any(matches(name, pattern) for pattern in flags.patterns)]
    if flags.list:
        print(*selected, sep="\n")
        return
    # Exiting by an exception stops the servers and deletes their data.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    # The servers would read these as settings.
    for variable in [variable for variable in os.environ if variable.startswith("EMBERKEEP_")]:
        del os.environ[variable]
    install_tools()
    options = Options(flags.binary, flags.against, flags.generator or flags.binary, flags.rounds, flags.seconds)
    if failed := measure(options, selected, page.DOCS if flags.write else flags.out):
        sys.exit(f"failed rows: {' '.join(failed)}")


def measure(options: Options, selected: list[str], directory: Path | None) -> list[str]:
    """Returns the rows that failed."""
    conditions, failed, begun = page.conditions(options), [], time.monotonic()
    print(conditions, flush=True)
    for group in GROUPS:
        with closing(Rounds(options, group)) as rounds:
            for name, load in group.rows().items():
                if name not in selected:
                    continue
                try:
                    result = Result(conditions, *map(rounded, rounds.measure(load)))
                except (Failed, OSError, ValueError, subprocess.TimeoutExpired) as error:
                    print(f"{name} failed: {error}", file=sys.stderr)
                    failed.append(name)
                    rounds.close()
                    continue
                if directory:
                    page.update(directory, NAMES, {name: result})
                print(f"{time.monotonic() - begun:4.0f} s  {tables.line(name, result)}", flush=True)
    return failed


def parse_flags() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("patterns", nargs="*", default=["*"], help="names of rows or their leading parts, with wildcards: json/10k '*/get-hot' (default: all)")
    add("--list", action="store_true", help="print the names of the selected rows")
    add("--binary", type=absolute, default=TARGET / "release/emberkeep", help="the build to measure (default: the release build)")
    add("--generator", type=absolute, metavar="BINARY", help="the build that runs `emberkeep bench` (default: --binary)")
    add("--rounds", type=int, default=5, help="rounds of each row (default: %(default)s)")
    add("--seconds", type=float, default=0.7, help="time of each side in a round (default: %(default)s)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--against", type=absolute, metavar="BINARY", help="compare with this build instead of Valkey and etcd")
    add("--write", action="store_true", help="replace the selected rows in docs/benchmarks.md, .json and .svg, and in the README")
    add("--out", type=absolute, metavar="DIR", help="like --write, but into another directory and for any build")
    flags = parser.parse_intermixed_args()
    for pattern in flags.patterns:
        if not any(matches(name, pattern) for name in NAMES):
            parser.error(f"no row matches {pattern}; see --list")
    if flags.rounds < 1 or not 0.05 <= flags.seconds <= 300:
        parser.error("--rounds must be at least 1, and --seconds from 0.05 to 300")
    if flags.write and flags.binary.parent.name != "release":
        parser.error("--write publishes figures: --binary must be in a directory named release")
    for binary in (flags.binary, flags.against, flags.generator):
        if binary and not binary.is_file() and not flags.list:
            parser.error(f"{binary} is missing")
    return flags


def matches(name: str, pattern: str) -> bool:
    if pattern == "headlines":
        return name in headlines.ROWS
    return fnmatch(name, pattern) or fnmatch(name, f"{pattern.rstrip('/')}/*")


def absolute(path: str) -> Path:
    return Path(path).resolve()


if __name__ == "__main__":
    main()
