//! Which keys each name of an eviction policy may evict.

use std::fs;

use crate::support::{
    Node, Site,
    size::sized,
    wait::{eventually, rounds},
    wire::{Client, ValueExt},
};

fn start(policy: &str) -> (Node, Client) {
    let node = Node::start(&["--max-memory=1MiB", "--compress=none", "--eviction", policy]);
    let redis = node.connect();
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
    node.set_flags(&["--max-memory=128KiB", "--compress=none", "--eviction=volatile-ttl"]).serve();
    assert_eq!((0..100).filter(|n| node.get(&format!("kept{n}")).is_some()).count(), kept);
}

#[test]
fn health_warns_when_queues_fill_the_cache_but_not_when_strings_do() {
    let (node, mut redis) = start("s3fifo");
    assert_eq!(flood(&mut redis, "cached", &[]), 100);
    assert!(!node.health().contains("nearly full"));
    rounds("a full cache").find(|_| redis.run(&["LPUSH", "jobs", &"j".repeat(10_000)]).is_error());
    assert!(node.health().contains("nearly full"), "{}", node.health());
    redis.say("DEL jobs");
    assert!(!node.health().contains("nearly full"));
}

#[test]
fn sampled_names_evict_the_kinds_of_keys_that_they_stand_for() {
    let (_node, mut redis) = start("noeviction");
    // The name, what `INFO` reports, and whether a string and a list without a TTL stay.
    let names = [
        ("lru", "allkeys-lru", [0, 1]),
        ("ttl", "allkeys-lru", [0, 1]),
        ("allkeys-lru", "allkeys-lru", [0, 0]),
        ("volatile-lru", "volatile-lru", [1, 1]),
        ("volatile-lfu", "volatile-lfu", [1, 1]),
        ("volatile-random", "volatile-random", [1, 1]),
        ("volatile-ttl", "volatile-ttl", [1, 1]),
        ("allkeys-lfu", "allkeys-lfu", [0, 0]),
        ("allkeys-random", "allkeys-random", [0, 0]),
        ("s3fifo", "allkeys-lfu", [0, 1]),
        ("lfu", "allkeys-lfu", [0, 1]),
        ("wtinylfu", "allkeys-lfu", [0, 1]),
        ("random", "allkeys-random", [0, 1]),
        ("sieve", "allkeys-lru", [0, 1]),
        ("fifo", "allkeys-lru", [0, 1]),
    ];
    for (name, reported, stay) in names.into_iter().take(sized(6, names.len())) {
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
        // Random eviction spares a key in one of twenty floods.
        let floods = if reported == "allkeys-random" { 8 } else { 3 };
        for round in ('a'..).take(floods) {
            assert_eq!(flood(&mut redis, &round.to_string(), options), 100, "{name}");
        }
        assert_eq!(["EXISTS string", "EXISTS list"].map(|line| redis.say(line).int()), stay, "{name}");
    }
}

#[test]
fn the_environment_the_file_and_http_set_the_scope() {
    let site = Site::new();
    let scope = |server: &Node| server.json("/v1/config")["eviction_scope"].take();
    let mut server =
        site.node("memory", &["--memory-only"]).with_variables(&[("EMBERKEEP_EVICTION", "volatile-lfu")]);
    server.serve();
    assert_eq!(scope(&server), "volatile");

    let file = site.path("settings.toml");
    fs::write(&file, "eviction = \"allkeys-lru\"").unwrap();
    let server = site.start("data", &["--config=settings.toml"]);
    assert_eq!(scope(&server), "all");
    fs::write(&file, "eviction = \"volatile-lru\"").unwrap();
    server.signal("HUP");
    eventually(|| scope(&server) == "volatile");
    assert_eq!(server.request("PATCH", "/v1/config", br#"{"eviction":"lru"}"#).status, 200);
    assert_eq!(scope(&server), "standard");
}
