"""Tests `go-back`, and an export during a failover."""

import json
import shutil
from signal import SIGINT

import pytest
from conftest import PRODUCTS
from contents import assert_equal, contents, takes_writes
from harness import until
from proxy import Proxy, nth
from test_follow import fill


def back(site, new, old, flags):
    return site.run(f"emberkeep go-back --from {new.url} --to {old.url} {flags}")


@pytest.mark.parametrize("product", PRODUCTS)
def test_every_type_is_copied_back_and_survives_a_restart_of_redis(site, product):
    old, new = site.redis(product, "--save '3600 1'"), site.emberkeep()
    fill(target := new.client(), "redis7" if product == "redis7" else "valkey", "library")
    target.ok("""EVAL "for i = 1, 3000 do redis.call('rpush', 'long', string.rep(i, 200)) end" 0; EXPIRE long 9000""")
    # Releases differ in the form of this length, and abort on the other one.
    assert target("XADD boundary 1-1 f", "v" * 16378) == "1-1"
    old.client().ok("SELECT 9; SET stale 1; SAVE")
    back(site, new, old, "--copy").ends(5, "--stop-writes first")
    back(site, new, old, "--stop-writes").ends(5, "has 1 keys and has been without the fence")
    assert takes_writes(target)
    back(site, new, old, "--stop-writes --force").ends(0)
    back(site, new, old, "--copy --force").ends(0, "none differs")
    assert_equal(contents(old.kill().start().client()), contents(target))


def test_stop_writes_is_reversible_and_protects_the_data_from_an_import(site):
    old, new = site.redis("valkey"), site.emberkeep()
    source, _ = old.client(), new.client().ok("SET kept 1")
    back(site, new, old, "--stop-writes").ends(0)
    target = new.kill().start().client()
    for flags in ["--follow --recopy", "--cut-over", "--abort"]:
        site.tool(old, new, flags).ends(5, "go-back --abort")
    assert not takes_writes(target) and target("GET kept") == "1"
    source.ok("CONFIG SET maxmemory 1")
    back(site, new, old, "--copy").ends(5, "raise its maxmemory")
    source.ok("CONFIG SET maxmemory 0")
    assert not takes_writes(source)
    back(site, new, old, "--abort").ends(0)
    assert takes_writes(target) and not takes_writes(source)
    for flags in ["--stop-writes", "--copy"]:
        back(site, new, old, flags).ends(0)
    assert source("INCR kept") == 2
    back(site, new, old, "--abort").ends(5, "--force")
    back(site, new, old, "--abort --force").ends(0, "Redis is fenced")
    assert takes_writes(target) and not takes_writes(source)
    back(site, new, old, "--stop-writes").ends(5, "--force")


def test_go_back_refuses_a_redis_that_was_switched_to_another_server(site):
    old, new, other = site.redis("valkey"), site.emberkeep(), site.emberkeep()
    assert all(server.client() for server in [old, new, other])
    site.tool(old, other, "--follow").says("following")
    site.tool(old, other, "--cut-over").ends(0)
    back(site, new, old, "--stop-writes").ends(5, "a switch to another")


def test_an_abort_just_before_the_copy_leaves_redis_as_it_is(site):
    old, new = site.redis("valkey"), site.emberkeep()
    assert new.client() and old.client()("SET kept 1")
    site.tool(old, new, "--follow").says("following")
    site.tool(old, new, "--cut-over").ends(0)
    back(site, new, old, "--stop-writes").ends(0)
    (proxy := Proxy(new)).hold(lambda request: b"go-back" in request)
    tool = back(site, proxy, old, "--copy")
    assert proxy.reached.wait(60)
    back(site, new, old, "--abort").ends(0)
    new.client().ok("INCR kept")
    proxy.released.set()
    tool.ends(5, "has taken writes again")
    assert old.client()("GET kept") == "1" and not takes_writes(old.client())


def stopped(site, keys=3000):
    old, new = site.redis("valkey"), site.emberkeep()
    new.client().ok(f"""EVAL "for i = 1, {keys} do redis.call('set', i, 'old') end" 0""")
    assert old.client()
    back(site, new, old, "--stop-writes").ends(0)
    return old, new, Proxy(new)


@pytest.mark.parametrize("request_", [b"go-back", b"FUNCTION", b"SCAN", b"reopened"])
def test_a_suspended_copy_neither_writes_nor_fences_after_another_has_completed(site, request_):
    old, new, proxy = stopped(site)
    proxy.hold(lambda request: request_ in request)
    first = back(site, proxy, old, "--copy")
    assert proxy.reached.wait(60)
    back(site, new, old, "--copy").ends(0)
    old.client().ok("SET 1 new; SET extra 1")
    proxy.released.set()
    first.ends(5, "a copy is complete")
    assert old.client()("MGET 1 extra") == ["new", "1"] and takes_writes(old.client())


def test_a_copy_fails_if_a_replica_has_left_for_another_primary(site):
    old, _, proxy = stopped(site)
    # The pings advance the offset of the replica.
    other, replica = site.redis("valkey", "--repl-ping-replica-period 1"), site.redis("valkey", f"--replicaof 127.0.0.1 {old.port}")
    until(lambda: "state=online" in old.client()("INFO replication"))
    proxy.hold(nth(3, b"SCAN"))
    tool = back(site, proxy, old, "--copy")
    assert proxy.reached.wait(60)
    replica.client().ok(f"REPLICAOF 127.0.0.1 {other.port}")
    proxy.released.set()
    tool.ends(5, "does not get the copy from its primary")


def test_an_interrupted_copy_fences_redis(site):
    old, _, proxy = stopped(site)
    proxy.hold(nth(3, b"SCAN"))
    tool = back(site, proxy, old, "--copy")
    assert proxy.reached.wait(60)
    tool.child.send_signal(SIGINT)
    tool.ends(130, "Redis is fenced")
    assert not takes_writes(old.client())


@pytest.mark.parametrize(
    ("product", "flags", "why"),
    [("valkey", "--rename-command FLUSHALL ''", "unknown command"), ("redis8", "--user default on nopass '~*' +@all -set", "NOPERM")],
)
def test_writes_are_not_stopped_for_a_redis_that_cannot_take_the_copy(site, product, flags, why):
    old, new = site.redis(product, flags), site.emberkeep()
    new.client().ok("SET a 1")
    old.client().ok("RPUSH kept 1")
    back(site, new, old, "--stop-writes --force").ends(5, why)
    assert takes_writes(new.client()) and old.client()("LLEN kept") == 1


def test_an_export_needs_no_temporary_directory_and_does_not_continue_on_other_data(site):
    http = site.port()
    primary, _ = site.emberkeep(http=http), site.emberkeep(f"--replica-of 127.0.0.1:{http}")
    until(lambda: "connected_slaves:1" in primary.client()("INFO replication"))
    primary.client().ok("""EVAL "for i = 1, 5000 do redis.call('set', i, i) end" 0""")
    site.run(f"env TMPDIR=missing emberkeep export all.rdb --from {primary.url}").ends(0, "exported 5000 keys")
    (proxy := Proxy(primary)).hold(nth(1, b"SYNC"))
    tool = site.run(f"emberkeep export all.rdb --from {proxy.url}")
    assert proxy.reached.wait(60)
    primary.kill()
    shutil.rmtree(site.path / str(primary.port))
    primary.start().client()
    proxy.released.set()
    tool.ends(5, "nothing was exported")


def test_a_redis_that_evicts_or_has_another_writer_fails_the_comparison(site):
    old, new = site.redis("valkey", "--maxmemory 3mb --maxmemory-policy allkeys-lru"), site.emberkeep()
    new.client().ok("""EVAL "for i = 1, 5000 do redis.call('set', i, string.rep('x', 1000)) end" 0""")
    source = old.client()
    back(site, new, old, "--stop-writes").ends(0)
    back(site, new, old, "--copy").ends(1, "is missing in Redis")
    source.ok("CONFIG SET maxmemory 0")
    (proxy := Proxy(new)).hold(nth(2, b"SCAN"))
    tool = back(site, proxy, old, "--copy")
    assert proxy.reached.wait(60)
    source.ok("SET stray 1")
    proxy.released.set()
    tool.ends(1, '"stray" in database 0 is only in Redis')


def test_a_popped_job_whose_reply_is_undelivered_is_copied_back(site):
    old, new = site.redis("valkey"), site.emberkeep("--redeliver jobs")
    jobs, target, worker = [str(number) * 2_000_000 for number in range(9)], new.client(), new.client()
    for job in jobs:
        target("RPUSH jobs", job)
    # The worker does not read its reply, which is too long for the socket.
    worker.socket.sendall(b"LPOP jobs 8\r\n")
    until(lambda: target("LLEN jobs") == 1)
    assert old.client()
    for flags in ["--stop-writes", "--copy"]:
        back(site, new, old, flags).ends(0)
    assert old.client()("LRANGE jobs 0 -1") == jobs


@pytest.mark.parametrize("tool", ["export", "go-back"])
@pytest.mark.parametrize("signal", ["kill", "terminate"])
def test_a_copy_continues_when_its_primary_dies_or_hands_over(site, tool, signal):
    old, ports = site.redis("valkey"), [site.port() for _ in range(3)]
    nodes = [site.emberkeep("--peers " + ",".join(f"127.0.0.1:{peer}" for peer in ports), port) for port in ports]
    primary = until(lambda: next((node for node in nodes if "connected_slaves:2" in node.client()("INFO replication")), None))
    primary.client().ok("""EVAL "for i = 1, 5000 do redis.call('rpush', i, i) end" 0""")
    (proxy := Proxy(primary)).hold(nth(4, b"SCAN") if tool == "go-back" else nth(1, b"SYNC"))
    if tool == "go-back":
        assert old.client()
        back(site, primary, old, "--stop-writes").ends(0)
    copy = back(site, proxy, old, "--copy") if tool == "go-back" else site.run(f"emberkeep export all.ndjson --from {proxy.url}")
    assert proxy.reached.wait(60)
    getattr(primary.child, signal)()
    primary.child.wait()
    proxy.released.set()
    copy.ends(0, "waiting for a primary")
    if tool == "go-back":
        assert contents(old.client()) == {(0, str(key)): ([str(key)], -1) for key in range(1, 5001)}
    else:
        assert sorted(int(json.loads(line)["key"]) for line in (site.path / "all.ndjson").read_text().splitlines()) == list(range(1, 5001))
