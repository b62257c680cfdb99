#!/usr/bin/env python3
"""Resident memory after the sizes of the values have changed, under a limit of 256 MiB, and the longest wait of a client meanwhile.

    [LD_PRELOAD=ALLOCATOR] benches/resize.py EMBERKEEP
"""

import os
import sys
import time
from pathlib import Path

from servers import Connection, encode, serve

SETTLE_SECONDS = 30
# Steps of Lua for the number `n`, with their repetitions. `v` is noise.
LOADS = {
    "a deleted list of 1 KB elements": [("call('rpush', 'l', v)", 220_000), ("call('del', 'l')", 1)],
    "values of 1 KB, three of four deleted": [("call('set', n, v)", 240_000), ("if n % 4 > 0 then call('del', n) end", 240_000)],
    "values of 10 bytes, evicted": [("call('set', n, v:sub(991))", 3_600_000)],
}
LOOP = """local call, v = redis.call, '' for _ = 1, 250 do v = v .. struct.pack('I', math.random(2 ^ 32 - 1)) end
for n = ARGV[1], ARGV[1] + 999 do %s end return 1"""


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    print("| before values of 1 MB | peak, MiB | after 30 s, MiB | longest wait, ms |\n| --- | ---: | ---: | ---: |")
    for name, steps in LOADS.items():
        with serve(Path(sys.argv[1]).resolve(), "never", "256MiB") as server:
            client, peak, longest = Connection(server.port), 0, 0.0
            for body, count in steps:
                client.run(("EVAL", LOOP % body, "0", str(first)) for first in range(0, count, 1000))
            began = time.monotonic()
            for number in range(260 if "evicted" in name else 200):
                # The reads keep the new value in the cache.
                key = f"large:{number}"
                client.socket.sendall(encode([b"SET", key.encode(), os.urandom(1_000_000)]))
                assert client.replies.readline() == b"+OK\r\n"
                client.run([("TOUCH", key)] * 3)
                peak = max(peak, server.resident())
            while (now := time.monotonic()) < began + SETTLE_SECONDS:
                client.run([("SET", "probe", "x" * 2000)])
                peak, longest = max(peak, server.resident()), max(longest, time.monotonic() - now)
                time.sleep(0.002)
            print(f"| {name} | {peak >> 20} | {server.resident() >> 20} | {1000 * longest:.0f} |", flush=True)


main()
