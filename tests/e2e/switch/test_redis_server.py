"""Tests the start as redis-server. These tests have a network of their own, with the second address 192.0.2.1."""

import re
import shlex
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import EMBERKEEP, PRODUCTS, TOOLS
from harness import Client, until
from redis import Redis
from test_follow import fill

OUTSIDE = "192.0.2.1"
ROOT = Path(__file__).parents[3]
LIBRARY = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)"


def start(site, arguments):
    port = site.port()
    return site.run(f"emberkeep redis-server {arguments} --port {port}", port)


def test_pytest_redis_starts_the_server_through_a_symlink(site):
    (site.path / "redis-server").symlink_to(EMBERKEEP)
    (site.path / "test_it.py").write_text("def test_it(redisdb):\n    assert (redisdb.incr('n'), redisdb.info()['server_name']) == (1, 'emberkeep')\n")
    site.env.pop("PYTEST_ADDOPTS", None)  # A filter of the outer run would deselect the inner test.
    site.run(f"{sys.executable} -m pytest --redis-exec {site.path}/redis-server test_it.py").ends(0, "1 passed")


@pytest.mark.parametrize("stock", [Path("/etc/redis/redis.conf"), TOOLS / "redis8/etc/redis.conf"])
def test_a_stock_file_starts_a_daemon(site, stock):
    server = start(site, f"{stock} --dir {site.path} --daemonize yes --logfile log --pidfile pid").ends(0)
    client = server.client()
    assert f"process_id:{int((site.path / 'pid').read_text())}" in client("INFO")
    assert [client("CONFIG GET", name)[1] for name in ["maxmemory", "maxmemory-policy", "appendonly"]] == ["0", "noeviction", "yes"]
    with pytest.raises(ConnectionResetError):
        client("SHUTDOWN")
    until(lambda: not (site.path / "pid").exists())
    log = (site.path / "log").read_text()
    assert "Ready to accept connections" in log and log.count("client-output-buffer-limit") == 1 and "listening on" not in log


@pytest.mark.parametrize("product", PRODUCTS)
def test_every_directive_of_a_product_is_known(site, product):
    words = site.redis(product).client()("CONFIG GET *")
    lines = [f'{name} "{value}"\n' for name, value in zip(words[::2], words[1::2]) if value]
    (site.path / "all.conf").write_text("".join(lines))
    start(site, "all.conf").says("Ready to accept connections")


def test_a_file_is_read_as_redis_reads_it_and_a_removed_password_stops_working(site):
    (site.path / "conf.d").mkdir()
    (secrets := site.path / "conf.d/a.conf").write_text('RequirePass "a b\\x21#"\nuser shop on >pw ~* +get\n')
    (site.path / "r.conf").write_text("# it's a comment\r\n\tMAXMEMORY 1GB\r\ninclude conf.d/*.conf\r\nunixsocket 'r.sock'\r\nunixsocketperm 600")
    server = start(site, "r.conf --maxmemory 256mb --timeout 99").says("Ready")
    local = Redis(unix_socket_path=str(site.path / "r.sock"), password="a b!#")
    assert local.set("k", "v") and local.config_get("maxmemory", "timeout") == {"maxmemory": "268435456", "timeout": "99"}
    assert (site.path / "r.sock").stat().st_mode & 0o777 == 0o600
    assert Client(server.port, OUTSIDE)("AUTH shop pw; GET k") == "v"
    secrets.unlink()
    client = server.kill().start().client()
    assert client("GET k") == "v" and "WRONGPASS" in client("AUTH shop pw")
    assert Client(server.port, OUTSIDE).read().startswith("-DENIED")
    assert client("CONFIG SET protected-mode no") == "OK" and Client(server.port, OUTSIDE)("GET k") == "v"


@pytest.mark.parametrize("line", [
    'rename-command FLUSHAL s3cret', "min-replicas-to-write 1", "replicaof localhost 1", "requirepas s3cret", "requirepass s3cret more", "databases 0",
    'requirepass "s3cret', "user a on >s3cret +nonsense", "appendonly maybe", "maxmemory 1x", "include r.conf", "include absent", "tls-port 1",
])
def test_a_bad_directive_is_refused_with_its_line_number_and_without_its_secret(site, line):
    (site.path / "r.conf").write_text(f"hz 10\n{line}\n")
    assert "s3cret" not in start(site, "r.conf").ends(2, "r.conf:2").output()


def test_the_native_flags_bind_several_addresses_and_a_unix_socket(site):
    server = site.emberkeep(f"--bind 127.0.0.1,{OUTSIDE} --unixsocket r.sock --requirepass pw", http := site.port())
    assert server.client()("AUTH pw; INCR n") == 1 and Client(server.port, OUTSIDE)("AUTH pw; INCR n") == 2
    site.emberkeep("--unixsocket r.sock").ends(3, "r.sock")
    assert Redis(unix_socket_path=str(site.path / "r.sock"), password="pw").incr("n") == 3
    socket.create_connection((OUTSIDE, http)).close()
    site.emberkeep(f"--bind 127.0.0.1,{OUTSIDE}").ends(2, "--insecure-no-auth")


@pytest.mark.parametrize("product, flags", [
    ("redis7", "--appendonly yes --aof-use-rdb-preamble no"), ("redis8", "--appendonly yes --aof-timestamp-enabled yes"),
    ("valkey", "--appendonly yes"), ("valkey", "--appendonly no"),
])
def test_the_first_start_loads_all_or_nothing_and_changes_no_file(site, product, flags):
    # By default Redis postpones a write to its AOF while a sync runs, so the copy could lack it.
    old = site.redis(product, f"{flags} --appendfsync always")
    source, has_aof = old.client(), "only yes" in flags
    fill(source, product, "early")
    source("BGREWRITEAOF" if has_aof else "PING")
    until(lambda: "aof_rewrite_in_progress:0" in source("INFO"))
    fill(source, product, "late")
    source("PING" if has_aof else "SAVE")
    place = shutil.copytree(site.path / str(old.port), site.path / "copy")
    last = next(place.rglob("*.incr.aof" if has_aof else "dump.rdb"))
    whole = last.read_bytes()
    last.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    server = start(site, f"--dir copy {flags}").ends(6, "nothing was loaded")
    last.write_bytes(whole + b"*1\r\n$5\r\nMULTI\r\n*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n*1\r\n$4\r\nEX" * has_aof)
    files = {file: file.read_bytes() for file in place.rglob("*") if file.is_file() and "emberkeep" not in file.relative_to(place).parts}
    client = server.start().client()
    old.kill().start().client()  # An AOF of commands has no pending entries that were trimmed.
    site.tool(old, server, "--verify").ends(0, "none differs")
    client.ok("FLUSHALL")
    assert server.kill().start().client()("DBSIZE") == 0
    assert all(file.read_bytes() == content for file, content in files.items())


def test_the_files_of_redis_load_into_a_data_directory_that_a_failed_startup_left(site):
    site.run("emberkeep --port 0 --resp-port 0 --data-dir emberkeep ").says("listening on").kill()
    (site.path / "appendonly.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n")
    assert start(site, "--appendonly yes").says("Ready to accept").client()("GET n") == "1"


def test_other_arguments_at_a_restart_drop_neither_data_nor_rules(site):
    (site.path / "appendonly.aof").write_bytes(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n")
    server = start(site, "--requirepass a")
    server.client().ok("AUTH a; ACL SETUSER default -flushall")
    server.kill()
    server = start(site, "--requirepass b --appendonly yes")
    client = server.client()
    assert "WRONGPASS" in client("AUTH a") and "NOPERM" in client("AUTH b; FLUSHALL") and client("GET n") == "1"
    server.kill()
    start(site, "--save ''").ends(2, "would be ignored")
    start(site, "--tls-replication yes").ends(2, "needs tls-port")


@pytest.mark.parametrize("daemonize", ["no", "yes"])
def test_settings_from_standard_input_override_the_file_but_not_the_arguments(site, daemonize):
    (site.path / "r.conf").write_text("timeout 1\nmaxclients 71\nrequirepass a\n")
    line = f"emberkeep redis-server r.conf --port {(port := site.port())} --timeout 99 --daemonize {daemonize} -"
    (site.path / "start").write_text(f"exec {line} < <(printf 'timeout 2\\nrequirepass b\\n')")
    client = site.run("bash start", port).client()
    assert client("GET k").startswith("-NOAUTH") and client("AUTH b") == "OK"
    assert [client("CONFIG GET", name)[1] for name in ["timeout", "maxclients"]] == ["99", "71"]
    with pytest.raises(ConnectionResetError):
        client("SHUTDOWN")


def test_a_file_that_valkey_has_rewritten_has_only_the_current_password(site):
    (conf := site.path / "r.conf").write_text("requirepass one\n")
    old = site.run(f"{PRODUCTS['valkey']} {conf} --port {(port := site.port())}", port)
    old.client().ok("AUTH one; ACL SETUSER default >two <one; CONFIG REWRITE")
    old.kill()
    client = start(site, "r.conf").says("requirepass has no effect").client()
    assert "WRONGPASS" in client("AUTH one") and client("AUTH two") == "OK"


@pytest.mark.parametrize("product", ["redis8", "valkey"])
@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_a_server_at_maxmemory_is_replaced_with_the_same_flags(site, product, policy):
    old = site.redis(product, flags := f"--maxmemory 8mb --maxmemory-policy {policy}")
    pipeline = Redis(port=old.port).pipeline(transaction=False)
    for number in range(150_000):
        pipeline.set(f"key:{number}", f"v{number:019}")
    pipeline.execute(raise_on_error=False)
    count = old.client()("CONFIG SET maxmemory 0; SAVE; DBSIZE")
    assert count < 150_000
    server = start(site, f"--dir {old.port} {flags}").says("Ready to accept").says("larger than maxmemory")
    kept = server.client()("DBSIZE")
    assert kept == count if policy == "noeviction" else count / 2 < kept <= count
    assert server.kill().start().says("Ready to accept").client()("DBSIZE") == kept


@pytest.mark.parametrize("product", ["redis8", "valkey"])
def test_renamed_commands_answer_as_in_a_real_server_and_its_append_only_file_loads(site, product):
    flags = "--appendonly yes --appendfsync always --rename-command FLUSHALL '' --rename-command INCR bump --rename-command FLUSHDB wipe"
    lines = [
        "SET gone 1", "wipe", "INCR n", "bump n", "FLUSHALL", "bump", "MULTI", "BUMP n", "EXEC", "MULTI", "FLUSHALL", "EXEC",
        "EVAL \"return redis.call('bump', 'n')\" 0", "EVAL \"return type(redis.pcall('incr', 'n'))\" 0",
        "EVAL \"return redis.acl_check_cmd('bump', 'n')\" 0", "COMMAND INFO flushall incr", "COMMAND GETKEYS bump n",
        "COMMAND GETKEYS incr n", "COMMAND LIST FILTERBY PATTERN flush*", "COMMAND LIST FILTERBY PATTERN bump",
        "ACL SETUSER u +@all -incr -flushall ~*", "ACL DRYRUN u bump n", "ACL DRYRUN u incr n",
    ]
    old = site.redis(product, flags)
    # The products differ in how an error ends.
    expected, replies = ([str(client(line))[:30] for line in lines] for client in [old.client(), start(site, flags).client()])
    assert replies == expected
    assert start(site, f"--dir {old.kill().port} {flags}").client()("MGET n gone") == ["3", None]


@pytest.mark.parametrize("product, kind", [("redis7", "yes"), ("redis8", "yes"), ("valkey", "valkey")])
@pytest.mark.parametrize("appendonly", ["yes", "no"])
def test_the_documented_way_back_restores_every_write_in_redis(site, product, kind, appendonly):
    old = site.redis(product, flags := f"--appendonly {appendonly} --appendfsync always")
    old.client().ok("SET before 1; SET deleted 1; SAVE")
    server = start(site, f"--dir {old.kill().port} --save 3600 1 {flags} --emberkeep-save-rdb {kind}")
    fill(client := server.client(), product, "late")
    client.ok("DEL deleted")
    assert client("FUNCTION LOAD", LIBRARY) == "shop"
    server.child.terminate()
    server.ends(0, "dump.rdb was saved")
    place = site.path / str(old.port)
    shutil.copytree(place / "emberkeep", site.path / "same")
    script = re.search(r"cd /var/lib/redis\n(.*?)\n *```", (ROOT / "docs/redis-server.md").read_text(), re.DOTALL)[1]
    subprocess.run(["sh", "-ec", script], cwd=place, check=True)
    client = old.start().client()
    assert [client("MGET before deleted"), client("FCALL answer 0")] == [["1", None], 42]
    same = site.run(f"emberkeep --port 0 --resp-port {(port := site.port())} --data-dir same", port).says("listening on")
    site.tool(old, same, "--verify").ends(0, "none differs")


@pytest.mark.parametrize("product", PRODUCTS)
def test_a_dump_has_functions_and_undelivered_pops_for_every_product(site, product):
    client = start(site, "--emberkeep-redeliver jobs").client()
    client("FUNCTION LOAD", LIBRARY)
    client.ok("XADD s 1-1 a b; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; RPUSH jobs a b c d e; SELECT 15; RPUSH jobs z")
    # A pop counts as delivered only when the client sends more after its reply, or a second after the batch.
    client.socket.sendall(b"LPOP jobs\r\nSELECT 0\r\nLPOP jobs 2\r\nRPOP jobs 2\r\nSAVE\r\n")
    assert [client.read() for _ in range(5)] == ["z", "OK", ["a", "b"], ["e", "d"], "OK"]
    client = site.redis(product, f"--dir {site.path}").client()
    lines = ["FCALL answer 0", "XACK s g 1-1", "LRANGE jobs 0 -1", "SELECT 15; LRANGE jobs 0 -1"]
    assert [client(line) for line in lines] == [42, 1, list("abcde"), ["z"]]


def test_a_full_disk_keeps_the_old_dump(site):
    (disk := site.path / "disk").mkdir()
    subprocess.run(shlex.split(f"mount -t tmpfs -o size=256k none {disk}"), check=True)
    client = start(site, "--dir disk --save ''").client()
    client.ok("SET k old; SAVE")
    before = (disk / "dump.rdb").read_bytes()
    client.ok("EVAL \"for n = 1, 40000 do redis.call('set', 'key:' .. n, n) end\" 0")
    assert "No space left" in client("SAVE") and "rdb_last_bgsave_status:err" in client("INFO persistence")
    assert {file.name: file.read_bytes() for file in disk.iterdir()} == {"dump.rdb": before}
    subprocess.run(["umount", "--lazy", disk], check=True)
