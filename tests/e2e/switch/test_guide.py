"""Runs the commands of docs/from-redis.md as printed: the switch from Redis, and the way back."""

import re
import shutil
import string
import subprocess
from pathlib import Path

import pytest
from conftest import CLIENTS
from contents import assert_equal, contents, takes_writes
from harness import until
from sentinels import Group

HERE = Path(__file__).parent
GUIDE = (HERE / "../../../docs/from-redis.md").read_text()
KEY = "0123456789abcdef0123"


@pytest.mark.parametrize("product", ["redis8", "valkey"])
def test_the_switch_and_the_way_back_lose_no_write_through_kills_failovers_and_restarts(site, product):
    save_users, follow, verify, cut_over, stop_writes, copy = re.findall(r"```sh\n(.*?)\n *```", GUIDE, re.DOTALL)
    rules = re.findall(r"```text\n(.*?)\n```", GUIDE)[0] + " " + re.findall(r"way back also needs `(.*?)`", GUIDE)[0]
    old = Group(site, product, f"user shop on >s3cret ~* &* +@all -@admin\nuser mover on >pw {rules}")
    old.settle()("FUNCTION LOAD", "#!lua name=early\nredis.register_function('early', function() return 1 end)")
    site.env |= {"OLD": old.url.replace("//", "//mover:@"), "OLD_PRIMARY": old.primary().url}
    site.env |= dict.fromkeys(["EMBERKEEP_KEY", "EMBERKEEP_ADMIN_KEY", "EMBERKEEP_PEER_KEY"], KEY)
    subprocess.run(save_users, shell=True, check=True, cwd=site.path, env=site.env)
    ports = [site.port() for _ in range(3)]
    nodes = [site.emberkeep("--aclfile users.acl --eviction noeviction --peers " + ",".join(f"127.0.0.1:{peer}" for peer in ports), port) for port in ports]

    def primary():
        return until(lambda: next((node for node in nodes if node.child.poll() is None and node.client()("AUTH pw; ROLE")[0] == "master"), None))

    def step(line):
        return site.run(string.Template(line).substitute(site.env, NEW=primary().url))

    def recorded(name):
        return (site.path / name).read_text().split()

    def advances(server=primary):
        count = len(until(lambda: recorded("counted")))
        until(lambda: int(old.client(server())("SELECT 3; GET count") or 0) > count + 30)

    def point_at(server):
        (site.path / "next").write_text(str(server.port))
        (site.path / "next").rename(site.path / "port")

    point_at(old.primary())
    site.run(f"node {shutil.copy(HERE / 'load.mjs', CLIENTS / 'node/switch_load.mjs')}")
    until(lambda: recorded("ran") and recorded("consumed"))
    tool = step(follow)
    for _ in range(2):
        advances()
        tool.kill().start()
        advances()
        killed = primary().kill()
        advances()
        killed.start().client()
    step(verify).ends(0, "none differs")
    assert "could not log in" not in step(cut_over).ends(0, "a restart ends that").output()
    tool.ends(0, "the cut-over is complete")
    assert not old.takes_writes()
    assert_equal(contents(old.settle()), contents(old.client(primary())))
    step(f"{follow} --recopy").ends(5, "needs an empty target")

    point_at(primary())
    advances()
    new = primary().client()
    assert "NOAUTH" in new("PING") and "NOPERM" in new("AUTH shop s3cret; SAVE")
    new.ok("FUNCTION DELETE early; HSET h a 1 b 2; HEXPIRE h 9000 FIELDS 1 a; ZADD z inf a 0.1 b; SADD s a; PFADD p a; EXPIRE z 9000")
    new("FUNCTION LOAD", "#!lua name=late\nredis.register_function('late', function() return 2 end)")
    # Sentinel saves the fence in the files of the nodes.
    old.promote()
    old.settle()
    assert "min-replicas-to-write 99" in Path(old.primary().command[1]).read_text()
    for node in old.nodes:
        old.client(node).ok("CONFIG RESETSTAT")

    step(stop_writes).ends(0)
    primary().kill().start()
    assert not takes_writes(old.client(primary()))
    step(copy).ends(0, "none differs")
    copied = contents(old.client(primary()))
    assert_equal(contents(old.settle()), copied)
    assert "late" in copied and "early" not in copied
    for node in old.nodes:
        node.kill()
    for node in old.nodes:
        node.start()
    # This Sentinel's file lists the import as a replica with port 0.
    old.sentinels[2].kill().start()
    old.settle()
    old.promote()
    assert_equal(contents(old.settle()), copied)

    point_at(old.primary())
    advances(old.primary)
    step(copy).ends(5, "newer writes")
    (site.path / "stop").touch()
    until(lambda: (site.path / "stopped").exists() and set(recorded("added")) <= set(recorded("ran")))
    until(lambda: set(recorded("counted")) <= set(recorded("consumed")))
    redis = old.client(old.primary())
    assert (redis("SELECT 3; LRANGE list 0 -1"), int(redis("GET count"))) == (recorded("counted"), len(recorded("counted")))
    assert not takes_writes(old.client(primary()))
