//! Which keys each name of an eviction policy may evict.

use std::{fs, process::Command};

use hyper::Method;

use super::fixture::{Node, eventually};
use crate::{
    resp::wire::{Client, ValueExt},
    support::process::Process,
};

fn start(policy: &str) -> (Node, Client) {
    let node = Node::start(&["--max-memory=1MiB", "--compress=none", "--eviction", policy]);
    let redis = Client::connect(([127, 0, 0, 1], node.redis_port()).into());
    (node, redis)
}

/// Writes three times the memory limit. Returns how many writes were accepted.
fn flood(redis: &mut Client, name: &str, options: &[&str]) -> usize {
    let value = "v".repeat(30_000);
    let is_accepted = |n: &u32| {
        let reply = redis.run(&[&["SET", &format!("{name}{n}"), &value], options].concat());
        assert!(!reply.is_error() || reply.text().starts_with("OOM"), "{reply}");
        !reply.is_error()
    };
    (0..100).filter(is_accepted).count()
}

#[test]
fn volatile_ttl_evicts_no_key_without_a_ttl_even_at_a_start() {
    let (mut node, mut redis) = start("volatile-ttl");
    assert_eq!(flood(&mut redis, "cached", &["EX", "1000"]), 100);
    let kept = flood(&mut redis, "kept", &[]);
    assert!((20..40).contains(&kept), "writes fail when no key has a TTL, accepted={kept}");
    node.kill();
    node.restart(&["--max-memory=128KiB", "--compress=none", "--eviction=volatile-ttl"]);
    assert_eq!((0..100).filter(|n| node.get(&format!("kept{n}")).is_some()).count(), kept);
}

#[test]
fn health_warns_when_queues_fill_the_cache_but_not_when_strings_do() {
    let (mut node, mut redis) = start("s3fifo");
    assert_eq!(flood(&mut redis, "cached", &[]), 100);
    assert!(!node.health().contains("nearly full"));
    while !redis.run(&["LPUSH", "jobs", &"j".repeat(10_000)]).is_error() {}
    assert!(node.health().contains("nearly full"), "{}", node.health());
    redis.say("DEL jobs");
    assert!(!node.health().contains("nearly full"));
}

#[test]
fn each_name_evicts_the_kinds_of_keys_that_it_stands_for() {
    let (_node, mut redis) = start("noeviction");
    // The name, what `INFO` reports, and whether a string and a list without a TTL stay.
    for (name, reported, stay) in [
        ("lru", "allkeys-lru", [0, 1]),
        ("ttl", "allkeys-lru", [0, 1]),
        ("allkeys-lru", "allkeys-lru", [0, 0]),
        ("volatile-lru", "volatile-lru", [1, 1]),
        ("volatile-lfu", "volatile-lfu", [1, 1]),
        ("volatile-random", "volatile-random", [1, 1]),
    ] {
        redis.say("FLUSHALL");
        assert_eq!(redis.run(&["CONFIG", "SET", "maxmemory-policy", name]).text(), "OK");
        // Writing back what was read changes nothing.
        let read = redis.say("CONFIG GET maxmemory-policy").items()[1].text();
        assert_eq!(redis.run(&["CONFIG", "SET", "maxmemory-policy", &read]).text(), "OK");
        let info = redis.say("INFO memory").text();
        assert!(info.contains(&format!("maxmemory_policy:{reported}\r")), "{info}");
        redis.say("SET string 1");
        assert_eq!(redis.say("LPUSH list 1").int(), 1);
        let options: &[&str] = if stay[0] == 1 { &["EX", "1000"] } else { &[] };
        for round in ["a", "b", "c"] {
            assert_eq!(flood(&mut redis, round, options), 100, "{name}");
        }
        assert_eq!(["EXISTS string", "EXISTS list"].map(|line| redis.say(line).int()), stay, "{name}");
    }
}

#[test]
fn the_environment_the_file_and_http_set_the_scope() {
    let dir = tempfile::tempdir().unwrap();
    let scope = |server: &mut Process| {
        let config = server.request(Method::GET, "/v1/config", b"");
        serde_json::from_slice::<serde_json::Value>(&config.body).unwrap()["eviction_scope"].clone()
    };
    let mut command = Command::new(crate::support::process::binary());
    command.args(["--port=0", "--resp-port=0", "--memory-only"]).current_dir(dir.path());
    assert_eq!(scope(&mut Process::start(command.env("EMBERKEEP_EVICTION", "volatile-lfu"))), "volatile");

    let file = dir.path().join("emberkeep.toml");
    fs::write(&file, "eviction = \"allkeys-lru\"").unwrap();
    let mut server = Process::serve(&dir.path().join("data"), &["--config", file.to_str().unwrap()]);
    assert_eq!(scope(&mut server), "all");
    fs::write(&file, "eviction = \"volatile-lru\"").unwrap();
    assert!(Command::new("kill").args(["-HUP", &server.id().to_string()]).status().unwrap().success());
    eventually(|| scope(&mut server) == "volatile");
    assert_eq!(server.request(Method::PATCH, "/v1/config", br#"{"eviction":"lru"}"#).status, 200);
    assert_eq!(scope(&mut server), "standard");
}
