#!/usr/bin/env python3
"""Writes the data fixtures of a release with its real binary.

    tests/releases/record_data.py BINARY tests/releases/VERSION

Each fixture is NAME.tar.gz with the directories, and NAME.json with the flags of its nodes and
the acknowledged contents. Collections and long strings are described inside the archive, in
entries.json. Existing files are never replaced. Add VERSION to `RELEASES` in data.rs.
"""

import base64
import http.client
import json
import shlex
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import IO, Any

# As in support/security.rs.
ADMIN_KEY = "admin-key-of-the-release-tests"
ENVIRONMENT = {
    "EMBERKEEP_ADMIN_KEY": ADMIN_KEY,
    "EMBERKEEP_PEER_KEY": "peer-key-of-the-release-tests",
    "EMBERKEEP_ALLOW_UNREPLICATED": "true",
}
# Below the ports that systems assign by themselves.
FIRST_PORT = 23800
PORTS_PER_FIXTURE = 10
# 2100-01-01, in milliseconds.
DEADLINE = 4_102_444_800_000
TIMEOUT = 60
# The tier fixture has this many bytes of long strings in addition to the usual contents.
MAX_RESIDENT = 3 << 20
COLD_VALUE_KIB = 64
KEY_RULES = {"never-evict": "log:,snapshot:", "max-value-size": "32mb", "max-key-size": "8kb"}
# By type: how element number {n} is added, and how all elements are read.
TYPES = {
    "list": ("RPUSH {key} {element}", "LRANGE {key} 0 -1"),
    "hash": ("HSET {key} f{n} {element}", "HGETALL {key}"),
    "set": ("SADD {key} {element}", "SMEMBERS {key}"),
    "zset": ("ZADD {key} {n}.25 {element}", "ZRANGE {key} 0 -1 WITHSCORES"),
    "stream": ("XADD {key} {n}-1 f {element} g ''", "XINFO STREAM {key} FULL COUNT 0"),
}
# Every kind of step in an edit, and of record in a stream. {n} differs between the rounds on one key.
EDITS = [
    "LPUSH {name}:list '' -{n} '\0\r\né'",
    "LSET {name}:list 5 replaced{n}",
    "RPOP {name}:list",
    "HDEL {name}:hash f{n}",
    "HINCRBY {name}:hash counter 7",
    "HSET {name}:hash timed{n} '\0\r\né'",
    "HPEXPIREAT {name}:hash {field_deadline} FIELDS 2 timed{n} f8",
    "HPERSIST {name}:hash FIELDS 1 f8",
    "PEXPIREAT {name}:hash {deadline}",
    "SADD {name}:set -{n} gone",
    "SREM {name}:set gone",
    "ZREMRANGEBYRANK {name}:zset 2 3",
    "ZADD {name}:zset -inf lowest 0.1 tenth{n} 1 gone",
    "ZREM {name}:zset gone",
    "XTRIM {name}:stream MINID {n}",
    "XGROUP CREATE {name}:stream group{n} 0",
    "XGROUP CREATE {name}:stream late{n} $",
    "XGROUP CREATECONSUMER {name}:stream group{n} idle",
    "XREADGROUP GROUP group{n} first COUNT 5 STREAMS {name}:stream >",
    "XACK {name}:stream group{n} 4-1",
    "XCLAIM {name}:stream group{n} second 0 5-1",
    "XDEL {name}:stream {n}-1",
]
LIBRARY = """#!lua name=NAME
redis.register_function{function_name="NAME", callback=function() return "of NAME" end, flags={"no-writes"}}"""


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while True:
        with suppress(OSError, KeyError):
            if condition():
                return
        if time.monotonic() > deadline:
            raise TimeoutError(condition)
        time.sleep(0.1)


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def read_reply(replies: IO[bytes]) -> Any:
    line = replies.readline().decode()
    kind, rest = line[:1], line[1:-2]
    match kind:
        case "+":
            return rest
        case ":":
            return int(rest)
        case "$" | "*" if rest == "-1":
            return None
        case "$":
            return replies.read(int(rest) + 2)[:-2].decode()
        case "*":
            return [read_reply(replies) for _ in range(int(rest))]
    raise OSError(line)


class Node:
    process: subprocess.Popen[bytes]

    def __init__(self, name: str, port: int) -> None:
        self.name, self.port, self.url = name, port, f"http://127.0.0.1:{port}"
        self.flags: list[str] = []

    def request(
        self, method: str, target: str, body: bytes = b"", content_type: str = ""
    ) -> tuple[str, bytes]:
        """Returns the version and the body of a successful reply."""
        headers = {"Authorization": f"Bearer {ADMIN_KEY}"}
        if content_type:
            headers["Content-Type"] = content_type
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            connection.request(method, target, body, headers)
            reply = connection.getresponse()
            if reply.status >= 300:
                raise OSError(f"{method} {target}: {reply.status} {reply.read()!r}")
            return reply.getheader("ETag", "").strip('"'), reply.read()

    def redis(self, *commands: str) -> Any:
        """Runs commands that are quoted as in a shell, and returns the last reply."""
        with socket.create_connection(("127.0.0.1", self.port + 1), TIMEOUT) as connection:
            replies = connection.makefile("rb")
            for command in (f"AUTH {ADMIN_KEY}", *commands):
                words = [f"${len(word.encode())}\r\n{word}\r\n" for word in shlex.split(command)]
                connection.sendall(f"*{len(words)}\r\n{''.join(words)}".encode())
                reply = read_reply(replies)
            return reply

    def status(self) -> dict[str, Any]:
        return dict(json.loads(self.request("GET", "/cluster/status")[1]))

    def cold_bytes(self) -> int:
        return int(json.loads(self.request("GET", "/v1/stats")[1])["tier"]["cold_bytes"])

    def wait_ready(self) -> None:
        wait_until(lambda: self.request("GET", "/readyz"))

    def stop(self) -> None:
        self.process.terminate()
        if self.process.wait(TIMEOUT) != 0:
            raise OSError(f"{self.name} did not stop cleanly")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Fixture(ExitStack):
    """Nodes in a temporary directory, and what they have acknowledged."""

    def __init__(self, binary: Path, lock_port: int) -> None:
        super().__init__()
        self.binary, self.lock_port = binary, lock_port
        # The same lock as in ports.rs. Fails if any port belongs to another program.
        self.enter_context(socket.create_server(("127.0.0.1", lock_port)))
        for port in range(lock_port + 1, lock_port + PORTS_PER_FIXTURE):
            socket.create_server(("127.0.0.1", port)).close()
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: list[Node] = []
        self.entries: dict[tuple[int, bytes], dict[str, Any]] = {}
        self.api_keys: dict[str, str] = {}
        # The keys that are described in entries.json, and their types.
        self.typed: dict[tuple[int, bytes], str] = {}
        self.replies: dict[str, Any] = {}
        self.passwords: dict[str, str] = {}
        self.zones: dict[str, Any] = {}
        self.cold_bytes: int | None = None

    def node(self) -> Node:
        number = len(self.nodes)
        self.nodes.append(Node(f"node{number}", self.lock_port + 1 + 2 * number))
        return self.nodes[-1]

    def start(self, node: Node, *flags: str) -> None:
        node.flags = list(flags)
        own = [f"--data-dir={node.name}", f"--port={node.port}", f"--resp-port={node.port + 1}"]
        node.process = subprocess.Popen([self.binary, *own, *flags], cwd=self.dir, env=ENVIRONMENT)
        self.callback(node.kill)

    def single(self, *flags: str) -> Node:
        node = self.node()
        self.start(node, *flags)
        node.wait_ready()
        return node

    def form_set(self) -> Node:
        """Starts three members, and returns the primary."""
        while len(self.nodes) < 3:
            self.node()
        peers = ",".join(node.url for node in self.nodes)
        for node in self.nodes:
            self.start(node, f"--node-id={node.name}", f"--peers={peers}", f"--zone=zone-of-{node.name}")
        for node in self.nodes:
            node.wait_ready()
        # A transfer succeeds only to a voter.
        self.transfer(self.nodes[2])
        return self.transfer(self.nodes[1])

    def transfer(self, node: Node) -> Node:
        wait_until(lambda: node.request("POST", f"/cluster/primary?name={node.name}"))
        wait_until(lambda: node.request("PUT", "/v1/keys/probe"))
        node.request("DELETE", "/v1/keys/probe")
        return node

    def promote(self, node: Node) -> None:
        wait_until(lambda: node.request("POST", "/v1/promote"))

    def run(self, *arguments: str) -> None:
        subprocess.run([self.binary, *arguments], cwd=self.dir, env=ENVIRONMENT | {"EMBERKEEP_KEY": ADMIN_KEY}, check=True)

    def expect(self, db: int, key: bytes, value: bytes, **more: object) -> None:
        self.entries[db, key] = {"db": db, "key": encoded(key), "value": encoded(value), **more}

    def put(
        self, node: Node, key: bytes, value: bytes, content_type: str = "", deadline: int | None = None
    ) -> None:
        query = f"?expires_at={deadline}" if deadline else ""
        version, _ = node.request("PUT", f"/v1/keys64/{encoded(key)}{query}", value, content_type)
        content_type = content_type or "application/octet-stream"
        self.expect(0, key, value, deadline=deadline, content_type=content_type, version=int(version))

    def write_other_databases(self, node: Node, phase: str) -> None:
        node.redis("SELECT 3", f"MSET {phase}:a 41 {phase}:b one", f"INCR {phase}:a", f"APPEND {phase}:b two")
        self.expect(3, f"{phase}:a".encode(), b"42")
        self.expect(3, f"{phase}:b".encode(), b"onetwo")
        node.redis("SELECT 15", f"SET {phase}:a last", f"PEXPIREAT {phase}:a {DEADLINE + 15}")
        self.expect(15, f"{phase}:a".encode(), b"last", deadline=DEADLINE + 15)
        node.redis("SELECT 7", "SET flushed 1", "FLUSHDB")

    def write(self, node: Node, phase: str) -> None:
        prefix = f"{phase}:".encode()
        self.put(node, prefix + b"json", b'{"a":1}', "application/json", DEADLINE + 123)
        self.put(node, prefix + b"empty", b"")
        self.put(node, prefix + b"\x00\xff\r\n", b"\xfe\x00\r\n", "application/x-custom; v=2")
        self.put(node, prefix + b"compressed", b"ember " * 180, "text/plain", DEADLINE)
        self.put(node, prefix + b"k" * 5000, b"of a long key")
        self.put(node, b"overwritten", prefix)

    def redis(self, node: Node, db: int, command: str) -> Any:
        """Runs a command on the primary that has its key."""
        try:
            return node.redis(f"SELECT {db}", command)
        except OSError as error:
            if not str(error).startswith("-MOVED"):
                raise
            return self.nodes[-1].redis(f"SELECT {db}", command)

    def add_collections(self, node: Node, db: int, name: str, count: int, padding: int = 0) -> None:
        for kind, (add, _) in TYPES.items():
            key = f"{name}:{kind}"
            self.typed[db, key.encode()] = kind
            for n in range(count):
                self.redis(node, db, add.format(key=key, n=n, element=f"{n}{'x' * padding}"))
        self.edit_collections(node, db, name, 1)

    def edit_collections(self, node: Node, db: int, name: str, n: int) -> None:
        for edit in EDITS:
            self.redis(
                node, db, edit.format(name=name, n=n, deadline=DEADLINE, field_deadline=DEADLINE - n * 777)
            )

    def write_typed(self, node: Node, phase: str, *, databases: bool) -> None:
        self.add_collections(node, 3 if databases else 0, f"{phase}:small", 9)
        # A snapshot stores a collection of over 256 KiB in parts.
        self.add_collections(node, 0, f"{phase}:large", 140, 2100 if phase == "snapshot" else 0)
        for kind, command in [
            ("string", f"SETRANGE patched {len(phase) * 10_000} {phase}"),
            ("string", f"SETBIT patched {len(phase)} 1"),
            ("string", f"PFADD visitors {phase} both"),
            ("zset", f"GEOADD places {len(phase)}.5 48.25 {phase}"),
        ]:
            self.redis(node, 0, command)
            self.typed[0, command.split()[1].encode()] = kind
        self.load_library(node, phase)
        self.rename(node, f"{{{phase}}}")
        self.add_user(node, phase)
        self.expect_reply(node, f"ACL GETUSER {phase}")

    def add_user(self, node: Node, name: str) -> None:
        password = self.passwords[name] = f"password-of-{name}"
        node.redis(f"ACL SETUSER {name} on >{password} ~{name}:* &news +@read -keys '(%W~out +set)'")
        node.redis(f"AUTH {name} {password}")

    def write_cold(self, node: Node, phase: str) -> None:
        """Writes half of MAX_RESIDENT. Each KiB of a value is unique, yet the archive stays small."""
        for n in range(MAX_RESIDENT // 2 // (COLD_VALUE_KIB << 10)):
            key = f"{phase}:cold{n}"
            value = "".join(f"{key}/{block}".ljust(1024) for block in range(COLD_VALUE_KIB))
            self.put(node, key.encode(), value.encode())
            self.typed[0, key.encode()] = "string"

    def expect_zones(self, node: Node) -> None:
        self.zones = node.status()["zones"]
        # The only field that is not stored.
        del self.zones["pending"]

    def rename(self, node: Node, tag: str) -> None:
        """The log has renames of large values by reference."""
        for command in [f"RPUSH {tag}:old" + f" {'x' * 500}" * 200, f"RENAME {tag}:old {tag}:new", f"MOVE {tag}:new 5"]:
            self.redis(node, 0, command)
        self.typed[5, f"{tag}:new".encode()] = "list"

    def write_long(self, node: Node) -> None:
        """A value above the default limit."""
        self.put(node, b"long", b"ember " * (3 << 20))
        self.typed[0, b"long"] = "string"

    def load_library(self, node: Node, name: str) -> None:
        node.redis(f"FUNCTION LOAD '{LIBRARY.replace('NAME', name)}'")
        self.expect_reply(node, f"FCALL_RO {name} 0")
        self.expect_reply(node, f"FUNCTION LIST LIBRARYNAME {name} WITHCODE")

    def expect_reply(self, node: Node, command: str) -> None:
        self.replies[command] = self.redis(node, 0, command)

    def expect_typed(self, node: Node) -> None:
        """Records what the release serves before any restart."""
        for (db, key), kind in self.typed.items():
            name = key.decode()
            version, body = node.request("GET", f"/v1/keys/{name}") if db == 0 else ("", b"")
            more: dict[str, object] = {"version": int(version) if version else None}
            if kind == "string":
                self.expect(db, key, body, content_type="application/octet-stream", **more)
                continue
            read = TYPES[kind][1].format(key=name)
            reply, deadline = self.redis(node, db, read), self.redis(node, db, f"PEXPIRETIME {name}")
            offsets = {}
            for field in reply[::2] if kind == "hash" else []:
                [at] = self.redis(node, db, f"HPEXPIRETIME {name} FIELDS 1 {field}")
                offsets[field] = at - deadline if at > 0 else None
            more["collection"] = {"read": read, "reply": reply, "field_deadlines": offsets}
            self.expect(db, key, b"", content_type=f"application/vnd.emberkeep.{kind}+json", **more)
        self.expect_reply(node, "PFCOUNT visitors")
        self.expect_reply(node, "GEOHASH places snapshot log")

    def add_key(self, node: Node, name: str, **grant: object) -> None:
        _, reply = node.request("POST", "/v1/api-keys", json.dumps({"name": name, **grant}).encode())
        self.api_keys[name] = json.loads(reply)["key"]

    def fill_snapshot(self, node: Node, *, databases: bool = True) -> None:
        for setting, value in KEY_RULES.items():
            node.redis(f"CONFIG SET {setting} {value}")
            self.expect_reply(node, f"CONFIG GET {setting}")
        self.write(node, "snapshot")
        self.write_typed(node, "snapshot", databases=databases)
        if databases:
            self.write_other_databases(node, "snapshot")
        node.request("PUT", "/v1/keys/deleted", b"1")
        self.add_key(node, "reader", role="read")
        self.add_key(node, "revoked", role="admin")
        self.add_user(node, "disabled")
        self.add_user(node, "deleted")
        node.request("POST", "/v1/snapshots?wait=true")

    def fill_log(self, node: Node, *, databases: bool = True) -> None:
        node.request("DELETE", "/v1/keys/deleted")
        self.add_key(node, "shop", role="write", prefix="shop:", databases=[0])
        node.request("DELETE", "/v1/api-keys/revoked")
        node.redis("ACL SETUSER disabled off", "ACL DELUSER deleted")
        self.expect_reply(node, "ACL GETUSER disabled")
        self.expect_reply(node, "ACL GETUSER deleted")
        if databases:
            self.write_other_databases(node, "log")
        self.write_typed(node, "log", databases=databases)
        self.edit_collections(node, 3 if databases else 0, "snapshot:small", 3)
        self.edit_collections(node, 0, "snapshot:large", 3)
        self.write(node, "log")
        self.expect_typed(node)
        wait_until(
            lambda: all(each.request("GET", "/v1/keys/overwritten")[1] == b"log:" for each in self.nodes)
        )

    def read_deadlines(self, node: Node) -> None:
        """A primary stores a deadline in the time of its set, which can differ a little from the request."""
        dump = [str(self.binary), "wal", "dump", "--json", f"--data-dir={node.name}"]
        for line in subprocess.check_output(dump, cwd=self.dir, env={}).splitlines():
            for change in json.loads(line).get("changes", []):
                if deadline := change.get("deadline_ms"):
                    self.entries[change.get("namespace", 0), change["key"].encode()]["deadline"] = deadline

    def save(self, path: Path, names: list[str]) -> None:
        def anonymous(info: tarfile.TarInfo) -> tarfile.TarInfo:
            info.uid, info.gid, info.uname, info.gname, info.mtime = 0, 0, "", "", 0
            return info

        typed = [self.entries.pop(key) for key in self.typed]
        (self.dir / "entries.json").write_text(json.dumps(typed))
        with tarfile.open(path.with_suffix(".tar.gz"), "x:gz") as archive:
            for name in [*names, "entries.json"]:
                archive.add(self.dir / name, name, filter=anonymous)
        description = {
            "written_at": time.time_ns() // 1_000_000,
            "lock_port": self.lock_port,
            "nodes": [{"name": n.name, "ports": [n.port, n.port + 1], "flags": n.flags} for n in self.nodes],
            "api_keys": self.api_keys,
            "passwords": self.passwords,
            "zones": self.zones,
            "cold_bytes": self.cold_bytes,
            "replies": self.replies,
            "entries": list(self.entries.values()),
        }
        with path.with_suffix(".json").open("x") as file:
            print(json.dumps(description, indent=1), file=file)


def killed(fixture: Fixture) -> None:
    node = fixture.single()
    status = json.loads(node.redis("IMPORT BEGIN", "IMPORT STATUS"))
    node.redis(f"IMPORT COMPLETE {status['import']['id']}")
    fixture.expect_reply(node, "IMPORT STATUS")
    fixture.fill_snapshot(node)
    fixture.write_long(node)
    fixture.fill_log(node)


def stopped(fixture: Fixture) -> None:
    node = fixture.single("--compress=gzip")
    fixture.fill_snapshot(node)
    fixture.fill_log(node)
    node.stop()


def replica(fixture: Fixture) -> None:
    primary = fixture.single()
    fixture.fill_snapshot(primary)
    follower = fixture.single(f"--replica-of={primary.url}")
    fixture.fill_log(primary)
    follower.stop()


def replica_set(fixture: Fixture) -> None:
    # A set that grew from a single node has purged entries and membership changes in its ledgers.
    founder = fixture.single()
    fixture.fill_snapshot(founder)
    founder.stop()
    primary = fixture.form_set()
    for setting, value in [
        ("maxmemory", "123456789"),
        ("maxmemory-policy", "volatile-lru"),
        ("notify-keyspace-events", "Ex"),
    ]:
        primary.redis(f"CONFIG SET {setting} {value}")
        fixture.expect_reply(primary, f"CONFIG GET {setting}")
    fixture.run("cluster", "zones", f"--primary=zone-of-{primary.name}", f"--url={primary.url}")
    fixture.fill_log(primary)
    fixture.expect_zones(primary)
    founder.stop()


def is_balanced(node: Node) -> bool:
    status = node.status()["cluster"]
    return bool(status) and not status["moves"] and [s["slots"] > 7000 for s in status["sets"]] == [True] * 2


def cluster(fixture: Fixture) -> None:
    primary = fixture.form_set()
    fixture.fill_snapshot(primary, databases=False)
    second = fixture.single("--node-id=node3", f"--join={primary.url}")
    wait_until(lambda: all(map(is_balanced, fixture.nodes)))
    # A set inherits only the functions that exist when it joins.
    fixture.load_library(second, "log")
    fixture.fill_log(primary, databases=False)
    fixture.run("backup", primary.url, "backup")
    fixture.run("backup", primary.url, "--file", "backup.ekb")


def backup(fixture: Fixture) -> None:
    node = fixture.single()
    fixture.fill_snapshot(node)
    fixture.run("backup", node.url, "backup")
    fixture.fill_log(node)
    fixture.run("backup", node.url, "backup")
    fixture.run("backup", node.url, "--file", "backup.ekb")


def recovered(fixture: Fixture) -> None:
    survivor = fixture.form_set()
    fixture.fill_snapshot(survivor)
    fixture.fill_log(survivor)
    for node in fixture.nodes[::2]:
        node.kill()
        shutil.rmtree(fixture.dir / node.name)
    fixture.nodes = [survivor]
    wait_until(lambda: not survivor.status()["writable"])
    fixture.run("cluster", "recover", f"--zone=zone-of-{survivor.name}", "--accept-data-loss", f"--url={survivor.url}")
    fixture.expect_zones(survivor)


def tier(fixture: Fixture) -> None:
    node = fixture.single(f"--max-resident={MAX_RESIDENT}", "--compress=none")
    # The later writes displace these values, so the snapshot reads some of them from the tier.
    fixture.write_cold(node, "snapshot")
    fixture.fill_snapshot(node)
    wait_until(node.cold_bytes)
    fixture.write_cold(node, "log")
    fixture.fill_log(node)
    # Over half of the long strings, and so some of each phase.
    wait_until(lambda: node.cold_bytes() > MAX_RESIDENT * 0.6)
    fixture.cold_bytes = node.cold_bytes()


def promoted(fixture: Fixture) -> None:
    """Both nodes keep their outdated flags, so only their files tell their roles."""
    old = fixture.single()
    fixture.fill_snapshot(old)
    new = fixture.single(f"--replica-of={old.url}")
    fixture.promote(new)
    fixture.fill_log(new)


def takeover(fixture: Fixture) -> None:
    """A read replica has taken the place of the lost second set of a cluster."""
    first = fixture.single()
    fixture.fill_snapshot(first, databases=False)
    lost = fixture.single(f"--join={first.url}")
    wait_until(lambda: all(map(is_balanced, fixture.nodes)))
    successor = fixture.single(f"--replica-of={lost.url}")
    fixture.load_library(lost, "log")
    wait_until(lambda: successor.redis("FCALL_RO log 0"))
    lost.kill()
    shutil.rmtree(fixture.dir / lost.name)
    fixture.nodes.remove(lost)
    fixture.promote(successor)
    wait_until(lambda: [node["url"] for node in first.status()["cluster"]["sets"][1]["nodes"]] == [successor.url])
    fixture.fill_log(first, databases=False)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    binary, out = Path(sys.argv[1]).resolve(), Path(sys.argv[2])
    out.mkdir(exist_ok=True)
    writers = [stopped, killed, replica, replica_set, cluster, backup, recovered, tier, promoted, takeover]
    for number, write in enumerate(writers):
        with Fixture(binary, FIRST_PORT + number * PORTS_PER_FIXTURE) as fixture:
            write(fixture)
            for node in fixture.nodes:
                node.kill()
            for node in fixture.nodes:
                fixture.read_deadlines(node)
            names = sorted(path.name for path in fixture.dir.glob("backup*" if write is backup else "*"))
            fixture.save(out / write.__name__, names)


if __name__ == "__main__":
    main()
