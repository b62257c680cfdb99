#!/usr/bin/env python3
"""Measures a switch from Valkey: the first copy, the lag under load, the cut-over, the way back, and the memory of the tool.

follow.py <emberkeep> <directory of valkey-server and valkey-benchmark> <megabytes> [bytes of a value]
"""

import os
import resource
import subprocess
import sys
import time
import uuid
from pathlib import Path
from statistics import median

from servers import Connection, Server, serve

VALUE_LEN = 4000
RATE = 50_000
SECONDS = 15


def lag(old: Server, new: Server) -> float:
    """The seconds until a write to the source can be read on the target."""
    marker, target, began = uuid.uuid4().hex, Connection(new.port), time.monotonic()
    Connection(old.port).run([("SET", "marker", marker)])
    while target.bulk("GETRANGE", "marker", "0", "-1").decode() != marker:
        time.sleep(0.005)
    return time.monotonic() - began


def measure(tool: list[str], client: Path, old: Server, new: Server) -> None:
    print(f"first copy: {lag(old, new) + lag(old, new):.1f} s")
    flags = f"-p {old.port} --rps {RATE} -n {RATE * SECONDS} -c 10 -P 16 -r 100000 -d 100 -t set -q"
    lags, began = [], time.monotonic()
    with subprocess.Popen([client, *flags.split()], stdout=subprocess.DEVNULL) as load:
        while load.poll() is None:
            lags.append(lag(old, new))
            time.sleep(0.1)
    print(f"{RATE * SECONDS / (time.monotonic() - began):,.0f} SET/s: lag {median(lags):.3f} s, at most {max(lags):.3f} s")
    for step in ["--verify", "--cut-over"]:
        began = time.monotonic()
        subprocess.run([*tool, step], check=True, capture_output=True)
        print(f"{step}: {time.monotonic() - began:.2f} s")


def go_back(binary: Path, old: Server, new: Server) -> None:
    keys, began = Connection(new.port).bulk("INFO", "keyspace").decode().split()[-1], time.monotonic()
    for step in ["--stop-writes", "--copy"]:
        subprocess.run([binary, "go-back", "--from", f"127.0.0.1:{new.port}", "--to", f"127.0.0.1:{old.port}", step], check=True, capture_output=True)
    print(f"the pause of the way back: {time.monotonic() - began:.1f} s for {keys}")


def main() -> None:
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    value_len = int(sys.argv[4]) if len(sys.argv) == 5 else VALUE_LEN
    binary, valkey, keys = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]) * 10**6 // value_len
    with serve(valkey / "valkey-server", None) as old, serve(binary) as new:
        Connection(old.port).run([("CONFIG", "SET", "repl-diskless-sync-delay", "0")])
        Connection(old.port).run(("SET", str(key), os.urandom(value_len // 2).hex()) for key in range(keys))
        tool = [str(binary), "import", f"redis://127.0.0.1:{old.port}", "--to", f"127.0.0.1:{new.port}"]
        with subprocess.Popen([*tool, "--follow"], stderr=subprocess.DEVNULL) as follower:
            try:
                measure(tool, valkey / "valkey-benchmark", old, new)
            finally:
                follower.terminate()
        go_back(binary, old, new)
        print(f"peak memory of the tools: {resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10} MiB")


if __name__ == "__main__":
    main()
