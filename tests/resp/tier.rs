//! A server with more data than `--max-resident`. `.ci/deep tier` runs the other suites with everything spilled.

use std::os::unix::fs::FileExt;

use super::{
    fixture::{SOON, check},
    scripts::eval,
};
use crate::support::{
    Node, ReplyExt, budget,
    wait::wait_up_to,
    wire::{Client, ValueExt},
};

const COUNT: usize = 3000;
const LEN: usize = 4000;

/// Each string names the next one, and each hash is a session.
fn filled(flags: &[&str]) -> (Node, Client) {
    let server = Node::start(&[&["--max-resident", "2MiB", "--compress", "none"], flags].concat());
    let mut client = server.connect();
    for first in (0..COUNT).step_by(20) {
        let each = format!(
            "redis.call('set', 's' .. n, ('%-8d'):format(n + 1):rep({LEN} / 8)) redis.call('hset', 'h' .. n, 'user', n, 'data', ('d'):rep(1000))"
        );
        assert_eq!(eval(&mut client, &format!("for n = {first}, {first} + 19 do {each} end return 1")), ":1");
    }
    (server, client)
}

fn figure(server: &Node, name: &str) -> usize {
    server.info(&format!("emberkeep_tier_{name}")).parse().unwrap()
}

#[test]
fn cold_values_answer_as_hot_ones_and_survive_a_kill() {
    let (mut server, mut client) = filled(&[]);
    assert!(figure(&server, "cold_bytes") > COUNT * LEN && figure(&server, "resident_bytes") < 5 << 19);
    check(
        &mut client,
        &[
            ("STRLEN s1", ":4000"),
            ("TYPE h1", "+hash"),
            ("EXPIRE s2 1000", ":1"),
            ("DEL s3", ":1"),
            ("SET s4 x", "+OK"),
            ("EXISTS s5 h5", ":2"),
            ("SCAN 0", "[…"),
        ],
    );
    assert!(server.request("GET", "/v1/keys?prefix=h1", b"").text().contains(r#""length":2"#));
    assert_eq!(figure(&server, "cold_reads"), 0, "none of these needs a value");
    check(&mut client, &[("CONFIG RESETSTAT", "+OK"), ("MGET s6 s7 absent", "[…")]);
    assert_eq!(
        [server.info("keyspace_hits"), server.info("keyspace_misses")],
        ["2", "1"],
        "a rerun counts nothing"
    );
    check(
        &mut client,
        &[("APPEND s8 x", ":4001"), ("HINCRBY h9 user 1", ":10"), ("RENAME s10 other", "+OK")],
    );
    assert!(
        server
            .request("GET", "/metrics", b"")
            .text()
            .contains("emberkeep_tier_read_duration_seconds_count 5")
    );
    server.restart();
    check(
        &mut server.connect(),
        &[("APPEND s8 y", ":4002"), ("HINCRBY h9 user 1", ":11"), ("DBSIZE", ":5999")],
    );
    assert!(server.request("GET", "/v1/keys/other", b"").text().ends_with(&"11      ".repeat(LEN / 8)));
    assert!(server.request("GET", "/v1/keys/h12", b"").text().contains("dddd"));
}

#[test]
fn scripts_load_undeclared_keys_within_their_time_limit() {
    budget::reserve(4);
    let (_server, mut client) = filled(&["--script-time", "60s"]);
    let sum = "local sum = 0 for n = 0, 2999 do sum = sum + (redis.call('hget', 'h' .. n, 'user') or 0) end return sum";
    assert_eq!(eval(&mut client, sum), ":4498500");
    assert_eq!(
        eval(&mut client, "local v = redis.call('get', 's1500') while not v do end return #v"),
        ":4000"
    );
    let chain = |len: usize| {
        format!(
            "local n = 0 redis.call('incr', 'runs') for _ = 1, {len} do n = tonumber(redis.call('getrange', 's' .. n, 0, 7)) end return n"
        )
    };
    assert_eq!(eval(&mut client, &chain(1000)), ":1000");
    check(&mut client, &[("INCR runs", ":2")]);
    let (_server, mut client) = filled(&["--script-time", "1s"]);
    let refusal = eval(&mut client, &chain(COUNT));
    assert!(refusal.starts_with('-') && refusal.contains("written nothing"), "{refusal}");
    check(&mut client, &[("EXISTS runs", ":0")]);
}

#[test]
fn the_limit_changes_at_run_time_and_evicts_nothing() {
    let (server, mut client) = filled(&[]);
    check(&mut client, &[("CONFIG SET max-resident 1mb", "+OK")]);
    let resident = || figure(&server, "resident_bytes");
    wait_up_to(SOON, "values to spill", || (resident() <= 1 << 20).then_some(()).ok_or_else(resident));
    check(&mut client, &[("DBSIZE", ":6000"), ("CONFIG SET max-resident 8MiB", "+OK")]);
    assert_eq!(eval(&mut client, "return redis.call('rpush', 'queue', ('j'):rep(2000000))"), ":1");
    assert!(client.say("CONFIG SET max-resident 2mb").to_string().contains("raise it to at least 3MiB"));
    assert_eq!(figure(&server, "max_resident_bytes"), 8 << 20);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it damages a real file")]
fn a_damaged_tier_halts_the_server_and_a_restart_rebuilds_it() {
    let (mut server, mut client) = filled(&["--halt-grace", "none"]);
    let file =
        std::fs::File::options().write(true).open(server.data_dir.join("emberkeep-tier/values")).unwrap();
    file.write_all_at(&vec![0; figure(&server, "file_bytes")], 0).unwrap();
    assert!(client.say("GET s0").to_string().contains("checksum is wrong"));
    assert_eq!(server.request("GET", "/health", b"").status, 503);
    server.restart();
    assert_eq!(server.connect().say("GET s0").text(), "1       ".repeat(LEN / 8));
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn a_restart_after_a_kill_stays_within_the_stated_memory() {
    budget::reserve(4);
    let mut server = Node::start(&["--max-resident", "16MiB", "--compress", "none", "--fsync", "never"]);
    // Most of that is the code of a debug build.
    let (empty, mut client) = (server.process().memory("VmHWM").unwrap(), server.connect());
    for batch in 0..300 {
        assert_eq!(
            eval(
                &mut client,
                &format!("for n = 1, 64 do redis.call('set', '{batch}:' .. n, ('v'):rep(8000)) end return 1")
            ),
            ":1"
        );
    }
    server.restart();
    check(&mut server.connect(), &[("DBSIZE", ":19200")]);
    let grown = server.process().memory("VmHWM").unwrap() - empty;
    assert!(grown < (16 << 20) * 6 / 5 + (48 << 20), "{} MiB", grown >> 20);
}
