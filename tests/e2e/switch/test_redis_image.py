"""Tests the entry point of the Redis image without a container engine: its files are mounted where the Dockerfile puts them."""

import pwd
import shlex
import shutil
from pathlib import Path

import pytest
from conftest import EMBERKEEP

IMAGE = Path(__file__).parents[3] / "deploy/redis-image"
REDIS = pwd.getpwnam("redis").pw_uid
ENTER = """
mount --bind bin /usr/local/bin; mount --bind "$0" /usr/local/bin/emberkeep
mount -t overlay overlay -o lowerdir=etc:/etc /etc; mount --bind volumes /mnt; cd /mnt/data
umask 022; PATH=/usr/local/bin:/usr/bin; exec "$@"
"""


@pytest.fixture
def data(site):
    """The volume /data, which belongs to root like a new bind mount. The server sees its parent as /mnt."""
    shutil.copytree(IMAGE, site.path / "bin")
    (site.path / "bin/emberkeep").touch()
    (site.path / "bin/valkey-server").symlink_to("redis-server")
    shutil.copytree(IMAGE, site.path / "etc/emberkeep")
    (data := site.path / "volumes/data").mkdir(parents=True)
    return data


def start(site, command, wrapper="", **variables):
    words = shlex.split(f"{wrapper} docker-entrypoint.sh {command} --bind 127.0.0.1 --port {(port := site.port())}")
    return site.run(["unshare", "--mount", "sh", "-ec", ENTER, EMBERKEEP, *words], port, env=variables)


def user_of(server):
    server.says("Ready to accept connections")
    return int(Path(f"/proc/{server.child.pid}/status").read_text().split("Uid:")[1].split()[0])


@pytest.mark.parametrize("command", ["", "valkey-server"])
def test_a_password_in_the_extra_flags_of_valkey_is_required(site, data, command):
    (data / "a.rdb").touch()
    client = start(site, command, VALKEY_EXTRA_FLAGS="--timeout 9 --requirepass *").says("Ready").client()
    assert client("SET k v").startswith("-NOAUTH") and client("AUTH *; SET k v") == "OK"


def test_without_capabilities_the_server_stays_root(site, data):
    assert user_of(start(site, "redis-server", "setpriv --bounding-set -all --inh-caps -all")) == 0


def test_skip_drop_privs_keeps_root(site, data):
    assert user_of(start(site, "redis-server", SKIP_DROP_PRIVS="1")) == 0


def test_a_configuration_that_only_root_may_read_is_used(site, data):
    (folder := data.parent / "conf").mkdir(0o700)
    (folder / "redis.conf").write_text("maxclients 71\n")
    (folder / "redis.conf").chmod(0o600)
    server = start(site, "/mnt/conf/redis.conf")
    assert user_of(server) == REDIS and server.client()("CONFIG GET maxclients")[1] == "71"


def test_the_full_path_of_the_server_does_not_run_as_root(site, data):
    assert user_of(start(site, "/usr/local/bin/redis-server")) == REDIS


def test_only_its_owner_may_read_the_dump(site, data):
    start(site, "--emberkeep-save-rdb yes").says("Ready").client().ok("SAVE")
    assert (data / "dump.rdb").stat().st_mode & 0o777 == 0o600


def test_the_files_of_a_run_as_root_are_taken_over_but_not_the_targets_of_links(site, data):
    (data / "lost+found").mkdir(0o700)
    (outside := data.parent / "outside").touch(0o400)
    (data / "link.rdb").symlink_to("../outside")
    server = start(site, "", SKIP_DROP_PRIVS="1")
    server.client().ok("SET k v; SAVE")
    server.kill()
    server = start(site, "")
    assert user_of(server) == REDIS and server.client()("GET k") == "v"
    assert (outside.stat().st_uid, outside.stat().st_mode & 0o777) == (0, 0o400)


def test_a_directory_with_foreign_files_keeps_its_owners(site, data):
    data.chmod(0o777)
    (data / "notes.txt").touch(0o600)
    assert user_of(start(site, "").says("notes.txt")) == REDIS
    assert [path.stat().st_uid for path in [data, data / "notes.txt"]] == [0, 0]


def test_skip_fix_perms_keeps_all_owners(site, data):
    assert user_of(start(site, "--save ''", SKIP_FIX_PERMS="1")) == REDIS
    assert data.stat().st_uid == 0
