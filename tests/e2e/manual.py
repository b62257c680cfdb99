#!/usr/bin/python3 -B
"""Runs every shell block of the pages on operating a server, and checks what the text promises about it.

manual.py <the emberkeep binary>

Run it through `.ci/with-s3`, in private namespaces, because the blocks use fixed ports. System paths in the blocks are moved into a
temporary directory. A block that no procedure here runs fails the check.
"""

import json
import os
import re
import sys
import time
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from harness import Client, Process, Site, request, until

PAGES = ["backup", "failover", "monitoring", "production", "recovery", "replication", "scaling"]
# Of these pages, only one section is about operating a server.
SECTIONS = {"memory": "The limit and the policy"}
# `journalctl` is skipped, because it needs systemd.
NOT_HERE = "journalctl"
KEYS = [f"key{number}" for number in range(40)]


def read_blocks() -> dict[tuple[str, str], list[list[str]]]:
    """Returns the lines of each block, by page and by the first words of its heading."""
    blocks: dict[tuple[str, str], list[list[str]]] = {}
    for page in [*PAGES, *SECTIONS]:
        heading = ""
        for match in re.finditer(r"^#+ ([^\n:]*)|^ *```(\w+)\n(.*?)```", Path(f"docs/{page}.md").read_text(), re.MULTILINE | re.DOTALL):
            heading = match[1] or heading
            if match[2] in ("sh", "cron") and SECTIONS.get(page, heading) == heading:
                lines = [line.strip().removeprefix("*/5 * * * *  /usr/bin/") for line in match[3].strip().splitlines()]
                blocks.setdefault((page, heading), []).append([line for line in lines if not line.startswith(NOT_HERE)])
    return blocks


BLOCKS = read_blocks()
SITE = Site(Path(sys.argv[1]))
PLACE = SITE.path
# The running servers and their command lines, by HTTP port.
SERVERS: dict[int, tuple[Process, str]] = {}


def block(page: str, heading: str) -> list[str]:
    """Removes and returns the next block of a section."""
    return BLOCKS[page, heading].pop(0)


def ask(port: int, target: str, method: str = "GET", body: str = "") -> str | None:
    """Returns the body of a successful reply, or None."""
    headers = {"X-Consistency-Level": "QUORUM"} if target.startswith("/v1/keys/") else {}
    code, reply = request("localhost", port, method, target, body, headers, timeout=20)
    return reply.decode() if 0 < code < 300 else None


def ready(*ports: int) -> None:
    until(lambda: all(ask(port, "/readyz") is not None for port in ports), f"the servers on {ports}")


def run(lines: list[str], until_ready: bool = True) -> str:
    """Starts the servers among the lines in the background, and runs the other lines to their end. Returns their output."""
    output, starting = "", []
    for line in lines:
        print(line, flush=True)
        line = re.sub(r"(?<= )/(backups|tmp|etc|var)/", rf"{PLACE}/\1/", line).replace("curl ", "curl -fsS ")
        if line.startswith("emberkeep --"):
            named = re.search(r"--port[ =]:?(\d+)", line)
            port = int(named[1]) if named else 8080
            assert port not in SERVERS, f"port {port} is taken"
            SERVERS[port] = SITE.run(["bash", "-c", f"exec {line}"], cwd=Path.cwd()), line
            starting.append(port)
            continue
        ready(*starting)
        # `logger` hides the exit code.
        output += SITE.run(["bash", "-ec", line.split(" || logger")[0]], cwd=Path.cwd()).ends(0, seconds=600).output()
    if until_ready:
        ready(*starting)
    return output


def kill(*ports: int) -> list[str]:
    """Kills the servers on these ports. Returns the lines that start them again."""
    killed = [SERVERS.pop(port) for port in ports]
    for process, _ in killed:
        process.kill()
    return [line.replace(f" {PLACE}/", " /") for _, line in killed]


def begin(name: str) -> None:
    kill(*SERVERS)
    (PLACE / name).mkdir()
    os.chdir(PLACE / name)


def write(port: int, value: str) -> None:
    def is_written(key: str) -> bool:
        return ask(port, f"/v1/keys/{key}", "PUT", value) is not None

    for key in KEYS:
        until(partial(is_written, key), f"a write of {key}")


def expect(port: int, value: str) -> None:
    def has_value(key: str) -> bool:
        return ask(port, f"/v1/keys/{key}") == value

    for key in KEYS:
        until(partial(has_value, key), f"{key}={value} on {port}")


def status(port: int) -> Any:
    return json.loads(ask(port, "/cluster/status") or "{}")


def settle(port: int, share: float) -> None:
    """Waits until the second set has this share of the slots."""

    def is_settled() -> bool:
        cluster = status(port).get("cluster") or {"sets": [], "moves": []}
        return not cluster["moves"] and abs(sum(one["slots"] for one in cluster["sets"][1:]) / 16384 - share) < 0.02

    until(is_settled, f"a share of {share}")


def one_server() -> None:
    begin("one")
    (PLACE / "etc/emberkeep").mkdir(parents=True)
    (PLACE / "var/lib/emberkeep").mkdir(parents=True)
    (PLACE / "etc/emberkeep/emberkeep.toml").write_text('max-memory = "60%"\n')
    # `doctor` judges this machine, and warns with exit code 1.
    assert "memory" in run([f"{line} || [ $? = 1 ]" for line in block("production", "Checklist")])
    assert "valid" in run(block("production", "Checklist"))
    run(["emberkeep --port 8080"])
    write(8080, "earlier")
    assert "any moment" in run(block("backup", "Backup and restore"))
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.1)
    write(8080, "last")
    assert run(block("backup", "Every five minutes")) == ""
    for heading in ["Alerts", "EmberkeepDamagedData", "EmberkeepEvictionStorm"]:
        run(block("monitoring", heading))
    assert json.loads(ask(8080, "/v1/config") or "")["max_bytes"] == 4 << 30
    run(block("backup", "A drill, once a month"))
    expect(8099, "last")
    run(block("backup", "Object storage"))
    *copy, start = block("backup", "Move to another machine")
    run(copy)
    kill(8080)
    run([re.sub(r"--at \S+", f"--at {moment}", line) for line in block("backup", "Restore")])
    expect(8080, "last")
    for line, value in [("emberkeep --data-dir earlier", "earlier"), ("emberkeep --data-dir from-s3", "last"), (start, "last")]:
        kill(8080)
        run([line])
        expect(8080, value)


def damaged_files() -> None:
    begin("damaged")
    run(["emberkeep --port 8080"])
    write(8080, "intact")
    write(8080, "damaged")
    restart = kill(8080)
    for segment in Path("emberkeep-data/wal").glob("*.wal"):
        segment.write_bytes(segment.read_bytes().replace(b"damaged", b"DAMAGED", 1))
    SITE.run(restart[0], cwd=Path.cwd()).ends(6)
    verify, preview, repair = block("recovery", "Damaged files")
    for line in (verify, preview):
        SITE.run(["bash", "-c", line], cwd=Path.cwd()).ends(6)
    run([repair, *restart])
    expect(8080, "intact")


def read_replica() -> None:
    begin("replica")
    run(["emberkeep --port 8080", *block("replication", "Read replicas")])
    write(8080, "copied")
    until(lambda: Client(6390)(f"GET {KEYS[-1]}") == "copied", "the copy")
    run(block("replication", "Promote a read replica"))
    kill(8080)
    expect(8090, "copied")
    write(8090, "promoted")


def replica_set() -> list[str]:
    """Runs the blocks on replica sets. Returns the lines that start a new set."""
    begin("set")
    nodes = block("replication", "Form a replica set")
    run(nodes)
    run(["emberkeep cluster transfer node2", *block("memory", "The limit and the policy")])
    until(lambda: json.loads(ask(8082, "/v1/config") or "")["max_bytes"] == 2 << 30, "the new limit")
    write(8080, "set")
    run(["emberkeep cluster transfer node1"])

    peers = ",".join(f"localhost:{port}" for port in range(8080, 8083))
    changes = ["Change the nodes", "Add a node", "Replace a node", "Remove a node", "Move the primary"]
    look, add, replace, remove, transfer = (line for heading in changes for line in block("replication", heading))
    for number, line in [(4, add), (5, replace)]:
        run([f"emberkeep --node-id=node{number} --port=:809{number} --resp-port off --peers={peers}"], until_ready=False)
        SERVERS[8090 + number][0].says("does not know this node")
        run([re.sub(r"cache(\d):8080", r"localhost:809\1", line).replace("cache", "node")])
    run([remove.replace("cache", "node"), transfer.replace("cache", "node")])
    assert {node["id"] for node in status(8082)["nodes"]} == {"node1", "node3", "node5"}, run([look])
    until(lambda: status(8082).get("primary") == "node3", "the new primary")
    assert "node5" in run([look])

    kill(*SERVERS)
    run([line.replace("cache1", "node3") for line in block("failover", "From a member")])
    # The lone node with its data founds a set with two empty ones.
    run(["mv emberkeep-data/node3 recovered", "rm -r emberkeep-data", "emberkeep --port 8080 --data-dir recovered"])
    *empty, add = block("replication", "Grow a single node into a set")
    run(empty, until_ready=False)
    for port in (8081, 8082):
        SERVERS[port][0].says("waiting for the other members")
    run([add])
    expect(8082, "set")
    return nodes


def cluster(first_set: list[str]) -> None:
    begin("cluster")
    run(first_set)
    write(8080, "cluster")
    run(block("scaling", "From three nodes to six"))
    settle(8080, 0.5)
    assert "all 2 sets" in run(block("backup", "A cluster"))
    expect(9083, "cluster")
    kill(9080, 9083, 8083, 8084, 8085)
    *restore, start = block("failover", "From a backup")
    run([*restore, start.replace("--data-dir", "--port 8086 --resp-port 6386 --data-dir")])
    expect(8080, "cluster")
    more, nothing = block("scaling", "Rebalance or remove a set")
    for line, share in [(more, 0.75), (nothing, 0.0)]:
        run([line])
        settle(8080, share)
    kill(8086)
    expect(8080, "cluster")


def main() -> None:
    with SITE:
        one_server()
        damaged_files()
        read_replica()
        cluster(replica_set())
    unrun = [(section, lines) for section, blocks in BLOCKS.items() for lines in blocks if lines]
    assert not unrun, f"no procedure runs {unrun}"
    print("every block of the manual works")


main()
