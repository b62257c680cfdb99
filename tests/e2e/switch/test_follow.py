"""Tests `import --follow`, `--verify`, `--cut-over` and `--abort` with real sources."""

import signal
import time
from urllib.request import urlopen

import pytest
from conftest import PRODUCTS
from harness import until
from redis import RedisCluster

WRITES = """set s v ex 9000; incr n; incrbyfloat f 0.1; append s x; setbit b 70000 1; rpush l 3 1 2; sort l store sorted; lmove l l2 left right;
hset h a 1 b 2; hincrbyfloat h a 0.5; sadd set a b c; spop set; zadd z 1.5 a inf b; zunionstore z2 1 z; zmpop 1 z min; pfadd p a b; pfcount p;
geoadd geo 13 52 a; copy h h2 db 2 replace; rename sorted renamed; getex s px 8000000; swapdb 2 4; publish news hi; xadd x * f v; xadd x * f w;
xreadgroup group g c count 1 streams x >; xautoclaim x g d 0 0; xadd capped maxlen ~ 1 limit 5 * f v; select 5; set gone 1; flushdb; select 0;
eval "for i = 1, 6000 do redis.call('xadd', 'big', '*', 'f', i) redis.call('hset', 'wide', i, i) end" 0; xreadgroup group g c streams big >;
xtrim big maxlen 4000"""
NEWER = {
    "redis7": "ping",
    "valkey": "hexpire h 9000 fields 1 a; hsetex h px 8000000 fields 1 c 3; set d 1; delifeq d 1; msetex 1 m 1 ex 9000",
    "redis8": "hexpire h 9000 fields 1 a; hexpire h 9500 fields 1 a gt; hsetex h fields 1 c 5 ex 8000; "
    "hgetex h ex 8000 fields 1 b; increx n ex 9000; msetex 1 m 1 ex 9000; xreadgroup group g e claim 0 streams x >",
}


def fill(client, product, library):
    client("xgroup create x g 0 mkstream; xgroup create big g 0 mkstream")
    client.ok(f"{WRITES}; {NEWER[product]}")
    assert client("FUNCTION LOAD", f"#!lua name={library}\nredis.register_function('{library}', function() return 7 end)") == library


@pytest.mark.parametrize("product", PRODUCTS)
def test_every_type_arrives_by_the_dump_and_by_the_stream_and_each_difference_is_found(site, product):
    old, new = site.redis(product, "--repl-diskless-sync no" if product == "redis7" else ""), site.emberkeep()
    source, target = old.client(), new.client()
    fill(source, product, "early")
    source("MEMORY MALLOC-STATS")
    assert f"emberkeep import {old.url} --to" in target(f"REPLICAOF 127.0.0.1 {old.port}")
    site.tool(old, new, "--follow").says("lacks: memory|malloc-stats").says("following")
    site.tool(old, new, "--follow")
    until(lambda: "connected_slaves:2" in source("INFO"))
    fill(source, product, "late")
    site.tool(old, new, "--verify").ends(0, "none differs")
    site.tool(old, new, "--cut-over").ends(0)
    for line in ["GET n", "XPENDING big g", "LRANGE l 0 -1"]:
        assert target(line) == source(line)
    assert [target(f"FCALL {name} 0") for name in ["early", "late"]] == [7, 7]
    site.tool(old, new, "--abort").ends(5, "the cut-over is complete")
    target.ok("del f; set extra 1; persist s; lmove l l left right; hset wide 5999 x; zadd z2 2 a; xautoclaim big g other 0 0 count 1; function delete late")
    site.tool(old, new, "--verify").ends(1, ": 8 differences")


def test_a_key_whose_ttl_is_renewed_survives_while_the_target_lags(site):
    old, new = site.redis("valkey"), site.emberkeep()
    source, target = old.client(), new.client()
    site.tool(old, new, "--follow").says("following")
    source("SET lease 0 PX 1000")
    until(lambda: target("DBSIZE"))
    new.child.send_signal(signal.SIGSTOP)
    for _ in range(20):
        source("INCR lease; PEXPIRE lease 1000")
        time.sleep(0.1)
    source("PERSIST lease")
    new.child.send_signal(signal.SIGCONT)
    until(lambda: target("PTTL lease") == -1)
    assert target("GET lease") == source("GET lease")


def test_an_empty_restart_of_the_source_deletes_nothing_without_recopy(site):
    old, new = site.redis("valkey"), site.emberkeep()
    target = new.client()
    old.client()("SET kept 1")
    tool = site.tool(old, new, "--follow --recopy").says("following")
    old.kill().start().client()("SET other 1")
    tool.ends(5, "does not continue")
    for flags in ["--follow", "--cut-over"]:
        site.tool(old, new, flags).ends(5, "does not continue")
    assert target("KEYS *") == ["kept"]
    tool.start().says("following").kill()
    old.client()("INCR other")
    site.tool(old, new, "--cut-over").ends(0)
    assert target("MGET kept other") == [None, "2"]


def test_a_target_has_one_writer_before_and_after_the_cut_over(site):
    old, other, new = site.redis("valkey"), site.redis("valkey"), site.emberkeep()
    source, target, _ = old.client(), new.client(), other.client()
    source("RPUSH jobs a")
    tool = site.tool(old, new, "--follow").says("following")
    assert "READONLY" in target("FUNCTION FLUSH") and "READONLY" in target(f"MIGRATE 127.0.0.1 {other.port} jobs 0 9000")
    site.tool(old, new, "--cut-over").ends(0)
    tool.ends(0)
    site.tool(other, new, "--cut-over").ends(1, "is not fenced")
    target.ok("LPOP jobs; FUNCTION FLUSH")
    tool.start().ends(5, "needs --recopy")
    site.tool(old, new, "--follow --recopy").says("following")
    site.tool(old, new, "--abort").ends(0)
    assert (source("SET a 1"), other.client()("DBSIZE")) == ("OK", 0)


def test_health_distinguishes_a_dead_import_from_an_idle_one(site):
    old, ports = site.redis("valkey"), [site.port(), site.port()]
    targets = [site.emberkeep(http=port) for port in ports]
    assert all(server.client() for server in [old, *targets])
    tools = [site.tool(old, new, "--follow").says("following") for new in targets]
    tools[1].kill()
    until(lambda: b"does not advance" in urlopen(f"http://localhost:{ports[1]}/health").read())
    assert b"an import follows" in urlopen(f"http://localhost:{ports[0]}/health").read()


def test_two_migrations_of_a_key_leave_it_on_the_target(site):
    to, new = site.redis("valkey"), site.emberkeep()
    target, clients = to.client(), [new.client(), new.client()]
    clients[0]("MSET k v busy 1 free 1")
    target("SET busy 0; CLIENT PAUSE 500")
    for client in clients:
        client.socket.sendall(b"MIGRATE 127.0.0.1 %d k 0 9000 REPLACE\r\n" % to.port)
    assert ({client.read() for client in clients}, target("GET k")) == ({"OK", "NOKEY"}, "v")
    assert "BUSYKEY" in clients[0](f"MIGRATE 127.0.0.1 {to.port} '' 0 9000 KEYS busy free")
    assert target("MGET busy free") == ["0", "1"]


def test_an_unsupported_source_or_command_stops_the_import_and_an_abort_restores_the_source(site):
    old, new = site.redis("redis8", "--min-replicas-max-lag 0"), site.emberkeep()
    source, target = old.client(), new.client()
    source("ACL SETUSER default -psync")
    site.tool(old, new, "--follow").ends(5, "paused copy")
    target.ok("SET a 1; DEL a")
    source("ACL SETUSER default +psync -del")
    tool = site.tool(old, new, "--follow").says("following")
    site.tool(old, new, "--cut-over").ends(5, "the source takes writes again")
    source.ok("SET before 1; VADD vectors VALUES 1 1 a; SET after 1")
    tool.ends(5, 'VADD "vectors"')
    assert target("KEYS *") == ["before"]
    site.tool(old, new, "--follow --recopy").ends(5, '"vectors"')
    # A killed cut-over leaves these settings behind.
    source("CONFIG SET min-replicas-to-write 99 min-replicas-max-lag 10")
    site.tool(old, new, "--abort").ends(0)
    assert (source("SET a 1"), source("CONFIG GET min-replicas-max-lag")[1], target("SET a 1")) == ("OK", "0", "OK")


def test_a_failover_of_the_source_continues_the_import(site):
    old, new = site.redis("valkey"), site.emberkeep()
    replica, source, target = site.redis("valkey", f"--replicaof 127.0.0.1 {old.port}"), old.client(), new.client()
    source("SELECT 2; INCR n; WAIT 1 0")
    site.tool(old, new, "--follow").says("following")
    source(f"INCR n; WAIT 1 0; FAILOVER TO 127.0.0.1 {replica.port}")
    until(lambda: replica.client()("SELECT 2; INCR n") == 3)
    until(lambda: target("SELECT 2; GET n") == "3")
    site.tool(old, new, "--cut-over").ends(0)
    assert "NOREPLICAS" in source("REPLICAOF NO ONE; INCR n")


def test_three_shards_move_to_two_sets_through_a_flush_and_a_resharding(site):
    shards, http = [site.redis("valkey", f"--cluster-enabled yes --cluster-port {site.port()}") for _ in range(3)], site.port()
    old, new = shards[0], site.emberkeep(http=http)
    second, clients = site.emberkeep(f"--join 127.0.0.1:{http}"), [shard.client() for shard in shards]
    cli = f"{PRODUCTS['valkey'].with_name('valkey-cli')} --cluster-yes --cluster"
    site.run(f"{cli} create " + " ".join(f"127.0.0.1:{shard.port}" for shard in shards)).ends(0)
    until(lambda: all("cluster_state:ok" in client("CLUSTER INFO") for client in clients))
    until(lambda: sum(last - first + 1 for first, last, node in second.client()("CLUSTER SLOTS") if node[1] == second.port) == 8192)
    source = RedisCluster("127.0.0.1", old.port)

    def count():
        for key in range(600):
            source.incr(key)

    count()
    tool = site.tool(old, new, "--follow").says("following")
    second.kill()
    count()
    clients[1]("FLUSHALL")
    source.xgroup_create("stream", "group", mkstream=True)
    tool.kill()
    count()
    second.start().client()
    tool.start()
    site.tool(old, new, "--verify").ends(0, "601 keys: none differs")
    ids = [client("CLUSTER MYID") for client in clients]
    site.run(f"{cli} reshard 127.0.0.1:{old.port} --cluster-from {ids[0]} --cluster-to {ids[1]} --cluster-slots 200").ends(0)
    tool.ends(5, "have moved")
    site.tool(old, new, "--cut-over").ends(5)
    site.tool(old, new, "--follow --recopy").says("following")
    count()
    site.tool(old, new, "--cut-over").ends(0)
    target = RedisCluster("127.0.0.1", new.port)
    counts = [target.incr(key) for key in range(600)]
    assert counts == [int(source.get(key)) + 1 for key in range(600)]
    for flag in ["--stop-writes", "--copy"]:
        site.run(f"emberkeep go-back --from {second.url} --to {old.url} {flag}").ends(0)
    assert all("READONLY" in str(node.client()("FLUSHALL")) for node in [new, second])
    assert [source.incr(key) - 1 for key in range(600)] == counts
