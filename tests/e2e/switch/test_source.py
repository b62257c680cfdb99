"""The import does no harm to its source, and a cut-over reports its real outcome."""

import re
import signal
import threading
import time
from contextlib import contextmanager

import pytest
from contents import takes_writes
from harness import until
from proxy import Proxy
from sentinels import Group

both = pytest.mark.parametrize("product", ["redis8", "valkey"])


def following(site, old, flags=""):
    new = site.emberkeep(flags)
    assert new.client() and (isinstance(old, Group) or old.client())
    return new, site.tool(old, new, "--follow").says("following")


@contextmanager
def repeating(client, line):
    def repeat():
        while not stopped.is_set():
            client(line)

    stopped = threading.Event()
    (thread := threading.Thread(target=repeat)).start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


@both
def test_the_import_neither_counts_for_wait_nor_becomes_the_target_of_a_failover(site, product):
    old = site.redis(product)
    replica, source = site.redis(product, f"--replicaof 127.0.0.1 {old.port}"), old.client()
    new, _ = following(site, old)
    assert source("INCR n; WAIT 1 0") == 1
    replica.child.send_signal(signal.SIGSTOP)
    source("INCR n")
    until(lambda: new.client()("GET n") == "2")
    assert source("WAIT 1 1000") == 0
    source.ok("FAILOVER TIMEOUT 500")
    until(lambda: "waiting-for-sync" not in source("INFO replication"))
    assert source("INCR n") == 3


@both
@pytest.mark.parametrize("writes", ["PING", "SET a 1"])
def test_a_failover_without_a_real_replica_is_aborted(site, product, writes):
    old = site.redis(product, "--repl-ping-replica-period 3600")
    (new, tool), source = following(site, old), old.client()
    new.child.send_signal(signal.SIGSTOP)
    source.ok(f"{writes}; FAILOVER")
    tool.says("the failover is aborted")
    assert source("SET b 1") == "OK"


def test_the_tool_warns_that_it_counts_as_a_good_replica(site):
    assert "counts this tool for its min-replicas-to-write" in following(site, site.redis("valkey", "--min-replicas-to-write 1"))[1].output()


@both
def test_a_backlog_that_is_too_large_is_refused_and_the_advised_one_evicts_nothing(site, product):
    old = site.redis(product, "--maxmemory 40mb --maxmemory-policy allkeys-lru --repl-backlog-size 1mb")
    source, new = old.client(), site.emberkeep()
    source.ok("""EVAL "for i = 1, 10000 do redis.call('set', i, string.rep('x', 1000)) end" 0; CONFIG SET repl-backlog-size 256mb""")
    assert new.client()
    source.ok(re.findall("`(CONFIG SET .*?)`", site.tool(old, new, "--follow").ends(5, "too full").output())[0])
    assert "repl_backlog_active:0" in source("INFO") and takes_writes(new.client())
    source.ok("CONFIG SET repl-backlog-size 1mb")
    tool = site.tool(old, new, "--follow").says("following")
    source.ok(re.findall("`(CONFIG SET .*?)`", tool.output())[0])
    for _ in range(500):
        source("SET big", "x" * 100000)
    assert source("DBSIZE") == 10001


def test_a_nearly_full_source_without_eviction_keeps_taking_writes(site):
    old, new = site.redis("valkey"), site.emberkeep()
    source, _ = old.client(), new.client()
    source.ok("""EVAL "for i = 1, 1000 do redis.call('set', i, string.rep('x', 100000)) end" 0""")
    source.ok(f"CONFIG SET maxmemory {int(re.findall('used_memory:([0-9]+)', source('INFO memory'))[0]) + 4_000_000}")
    source.ok(re.findall("`(CONFIG SET .*?)`", site.tool(old, new, "--follow").ends(5, "too full").output())[0])
    site.tool(old, new, "--follow").says("following")
    assert {source("SET 1", "y" * 10000) for _ in range(1500)} == {"OK"}


@both
@pytest.mark.parametrize("address", ["sentinel", "node"])
def test_a_cut_over_is_refused_until_a_failover_has_demoted_the_old_primary(site, product, address):
    group = Group(site, product, slow=True)
    old, new = group if address == "sentinel" else group.primary(), site.emberkeep()
    assert new.client()
    tool = site.tool(old, new, "--follow").says("following")
    group.client(group.promote()).ok("SET late 1")
    site.tool(old, new, "--cut-over").ends(5, "the source was not fenced")
    until(lambda: new.client()("GET late"))
    group.settle()
    site.tool(old, new, "--cut-over").ends(0)
    assert "begins again" not in tool.ends(0).output() and not group.takes_writes()


def test_a_failover_that_loses_writes_is_followed_with_a_new_copy(site):
    old = Group(site, "valkey", sentinel_conf="requirepass spw\nsentinel sentinel-pass spw\nsentinel monitor other 127.0.0.1 1 3")
    new, first = site.emberkeep(), old.primary()
    target = new.client()
    site.tool(first, new, "--follow").says("cannot be asked").says("following").kill()
    site.tool(first, new, "--cut-over").ends(5, "REDISCLI_SENTINEL_AUTH")
    site.env["REDISCLI_SENTINEL_AUTH"] = "spw"
    site.tool(old, new, "--follow").ends(5, "--master-name")
    tool = site.tool(old, new, "--follow --master-name shop").says("following")
    for node in old.nodes[1:]:
        old.client(node).ok("CONFIG SET masterauth wrong; CLIENT KILL TYPE master")
    old.client(first).ok("SET lost 1")
    until(lambda: target("GET lost"))
    first.kill()
    for node in old.running():
        old.client(node).ok("CONFIG SET masterauth pw")
    old.settle().ok("SET kept 1")
    tool.says("the copy begins again")
    until(lambda: target("KEYS *") == ["kept"] and site.tool(old, new, "--cut-over --master-name shop").child.wait() == 0)


def test_a_client_that_poses_as_a_sentinel_gets_no_password(site):
    old, other, new = site.redis("valkey", "--requirepass pw"), site.redis("valkey", "--requirepass other"), site.emberkeep()
    site.env["REDISCLI_AUTH"], listener = "pw", old.client()
    assert new.client() and other.client()
    listener.ok("AUTH pw; CLIENT SETNAME sentinel-1-pubsub; SUBSCRIBE any")
    with repeating(old.client(), f"AUTH pw; PUBLISH __sentinel__:hello 127.0.0.1,{other.port},id,0,shop,127.0.0.1,{other.port},0; BLPOP none 0.1"):
        site.tool(old, new, "--follow").says("cannot be asked")
    assert other.client()("AUTH other; ACL LOG") == []


def test_a_promoted_replica_that_its_old_primary_has_forgotten_stops_the_cut_over(site):
    old = site.redis("valkey")
    replica = site.redis("valkey", f"--replicaof 127.0.0.1 {old.port}")
    until(lambda: "state=online" in old.client()("INFO"))
    new, tool = following(site, old)
    tool.kill()
    replica.client().ok("REPLICAOF NO ONE; SET late 1")
    site.tool(old, new, "--cut-over").ends(5, "is a primary too")
    replica.child.send_signal(signal.SIGSTOP)
    site.tool(old, new, "--cut-over").ends(5, f"--skip-node 127.0.0.1:{replica.port}")
    site.tool(old, new, f"--cut-over --skip-node localhost:{replica.port}").ends(0)


def test_a_cut_over_detects_a_replica_that_is_promoted_after_the_fence(site):
    old = site.redis("valkey")
    replica = site.redis("valkey", f"--replicaof 127.0.0.1 {old.port}")
    until(lambda: "state=online" in old.client()("INFO"))
    (proxy := Proxy(following(site, old)[0])).hold(lambda request: b"FUNCTION" in request)
    tool = site.tool(old, proxy, "--cut-over")
    assert proxy.reached.wait(60)
    replica.client().ok("REPLICAOF NO ONE")
    proxy.released.set()
    assert "is a primary too" in tool.ends(5, "the source takes writes again").output() and takes_writes(old.client())


def test_replicas_with_certificates_for_names_are_fenced_or_stop_the_cut_over(site):
    site.create_certificate()
    site.env["SSL_CERT_FILE"], ports = str(site.path / "cert.pem"), [site.port(), site.port()]
    files = f"--tls-cert-file {site.path}/cert.pem --tls-key-file {site.path}/key.pem --tls-ca-cert-file {site.path}/cert.pem"
    tls = f"{files} --tls-auth-clients no --tls-replication yes --tls-port"
    old = site.redis("redis7", f"{tls} {ports[0]}")
    replica = site.redis("redis7", f"{tls} {ports[1]} --replicaof 127.0.0.1 {ports[0]} --replica-announce-ip 127.0.0.2")
    until(lambda: "state=online" in old.client()("INFO"))
    old.url = f"rediss://localhost:{ports[0]}"
    new, _ = following(site, old)
    site.tool(old, new, "--cut-over").ends(5, "--redis-node")
    replica.client().ok("CONFIG SET replica-announce-ip ''; CLIENT KILL TYPE master")
    until(lambda: "ip=127.0.0.1,port=" + str(ports[1]) in old.client()("INFO"))
    site.tool(old, new, "--cut-over").ends(0)
    assert "NOREPLICAS" in replica.client()("REPLICAOF NO ONE; SET a 1")


@both
def test_a_stream_whose_consumer_works_counts_as_busy(site, product):
    new, _ = following(site, old := site.redis(product))
    old.client().ok("""EVAL "for i = 1, 20000 do redis.call('xadd', 'x', '*', 'f', i) end" 0; XGROUP CREATE x g 0""")
    consume = "local id = redis.call('xreadgroup', 'group', 'g', 'c', 'count', 1, 'streams', 'x', '>')[1][2][1][1] redis.call('xack', 'x', 'g', id)"
    with repeating(old.client(), f'EVAL "{consume}" 1 x; BLPOP none 0.005'):
        site.tool(old, new, "--verify").ends(0, "1 never held still")
        site.tool(old, new, "--cut-over").ends(0)
    assert new.client()("XINFO GROUPS x")[0][7] == old.client()("XINFO GROUPS x")[0][7]


def test_a_cut_over_names_the_busy_key_that_it_has_no_time_to_compare(site):
    new, _ = following(site, old := site.redis("valkey"))
    old.client().ok("""EVAL "for i = 1, 20000 do redis.call('hset', 'large', i, i) end" 0""")
    with repeating(old.client(), "HINCRBY large 1 1; INCR small"):
        until(lambda: "2 never held still" in site.tool(old, new, "--verify").ends(0).output())
    (proxy := Proxy(new)).hold(lambda request: b"HSCAN" in request)
    report = site.tool(old, proxy, "--cut-over").ends(0, 'pause short: "large" in database 0').output()
    # Without its deadline, the comparison would wait 15 s for the target.
    assert int(re.findall("cut over in ([0-9]+) ms; 1 busy keys were compared", report)[0]) < 10_000


@pytest.mark.parametrize("end", ["limit", "signal"])
def test_the_fence_is_lifted_while_the_target_hangs(site, end):
    new, _ = following(site, old := site.redis("valkey"))
    (proxy := Proxy(new)).hold(lambda _: "fencing" in tool.output())
    tool = site.tool(old, proxy, "--cut-over" + (" --max-pause 1s" if end == "limit" else ""))
    assert proxy.reached.wait(60)
    if end == "signal":
        until(lambda: not takes_writes(old.client()))
        tool.child.send_signal(signal.SIGINT)
    assert ("--max-pause of 1 s" if end == "limit" else "interrupted") in tool.ends(5, "the source takes writes again").output()
    proxy.released.set()
    assert takes_writes(old.client()) and not takes_writes(new.client())


def test_max_pause_does_not_lift_the_fence_once_the_target_may_take_writes(site):
    new, _ = following(site, old := site.redis("valkey"))
    (proxy := Proxy(new)).hold(lambda request: b"COMPLETE" in request, reply=True)
    tool = site.tool(old, proxy, "--cut-over --max-pause 2s")
    assert proxy.reached.wait(60)
    time.sleep(3)
    assert takes_writes(new.client()) and not takes_writes(old.client())
    proxy.released.set()
    tool.ends(0)


def test_a_recopy_fails_a_cut_over_that_has_verified_the_previous_copy(site):
    new, _ = following(site, old := site.redis("valkey"))
    (proxy := Proxy(new)).hold(lambda request: b"COMPLETE" in request)
    tool = site.tool(old, proxy, "--cut-over")
    assert proxy.reached.wait(60)
    site.tool(old, new, "--follow --recopy").says("following")
    proxy.released.set()
    tool.ends(5, "the source takes writes again")
    assert not takes_writes(new.client())


def test_a_repeated_cut_over_fences_a_source_that_has_restarted(site):
    new, _ = following(site, old := site.redis("valkey"))
    site.tool(old, new, "--cut-over").ends(0)
    old.kill().start().client().ok("SET late 1")
    site.tool(old, new, "--cut-over").ends(1, "fenced again")
    assert not takes_writes(old.client())
    site.tool(old, new, "--cut-over").ends(1, "without its fence")
    site.run(f"emberkeep go-back --from {new.url} --to {old.url} --stop-writes").ends(5, "--force")


def test_a_write_between_a_restart_and_a_failover_to_a_fenced_replica_is_not_overlooked(site):
    old = site.redis("valkey")
    replica = site.redis("valkey", f"--replicaof 127.0.0.1 {old.port}")
    until(lambda: "state=online" in old.client()("INFO"))
    new, _ = following(site, old)
    site.tool(old, new, "--cut-over").ends(0)
    old.kill().start().client().ok("SET late 1")
    until(lambda: replica.client()("GET late") == "1")
    old.kill()
    replica.client().ok("REPLICAOF NO ONE")
    site.tool(replica, new, "--cut-over").ends(1, "without its fence")
    site.run(f"emberkeep go-back --from {new.url} --to {replica.url} --stop-writes").ends(5, "--force")


def test_a_cut_over_that_fails_early_keeps_the_fence_of_a_concurrent_one(site):
    new, _ = following(site, old := site.redis("valkey"))
    (proxy := Proxy(new)).hold(lambda request: b"COMPLETE" in request)
    tool = site.tool(old, proxy, "--cut-over")
    assert proxy.reached.wait(60)
    site.tool(old, new, f"--cut-over --redis-node 127.0.0.1:{new.port}").ends(5, "may still refuse writes")
    proxy.released.set()
    tool.ends(0)
    assert not takes_writes(old.client())


def test_users_who_could_not_log_in_are_named_before_the_fence(site):
    source = (old := site.redis("valkey")).client()
    source.ok("ACL SETUSER same on >a; ACL SETUSER changed on >a >b; ACL SETUSER absent on >a; ACL SETUSER disabled off >a")
    (site.path / "users.acl").write_text("user default on nopass ~* +@all\nuser same on >a\nuser changed on >a\n")
    site.env |= dict.fromkeys(["EMBERKEEP_KEY", "EMBERKEEP_ADMIN_KEY"], "0123456789abcdef0123")
    new, tool = following(site, old, "--aclfile users.acl")
    for output in [tool.output(), site.tool(old, new, "--cut-over").ends(0).output().split("fencing")[0]]:
        assert ": absent, changed, default (without a password)." in output


@pytest.mark.parametrize("change", ["HPEXPIREAT h 4000000002000 FIELDS 1 1; HPEXPIREAT h 4000000000000 FIELDS 1 2", "HPEXPIREAT h 3999996400000 FIELDS 1 7"])
def test_a_wrong_ttl_of_one_field_among_many_is_found(site, change):
    new, _ = following(site, old := site.redis("valkey"))
    old.client().ok("""EVAL "for i = 1, 5000 do redis.call('hsetex', 'h', 'pxat', '4000000000000', 'fields', 1, i, i) end" 0""")
    old.client().ok("HPEXPIREAT h 4000000002000 FIELDS 1 2")
    site.tool(old, new, "--cut-over").ends(0)
    site.tool(old, new, "--verify").ends(0)
    new.client().ok(change)
    site.tool(old, new, "--verify").ends(1, "another TTL")
