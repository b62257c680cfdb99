//! Nothing is evicted until a user asks for a cache, and the data keeps its limit and its policy.

use emberkeep::internal::node::role::Decision;
use emberkeep_storage::internal::vfs::os::OsVfs;
use serde_json::Value;

use crate::support::{
    Cluster, Node, Security, Site, budget,
    wait::{eventually, wait_for},
    wire::ValueExt,
};

const MIB: u64 = 1 << 20;
/// So that a value takes as much memory as it has bytes.
const RAW: &str = "--compress=none";

/// The memory limit and the policy in force.
fn limits(node: &Node) -> (u64, String) {
    let config = node.json("/v1/config");
    (config["max_bytes"].as_u64().unwrap_or(0), config["eviction"].as_str().unwrap().to_owned())
}

fn has(node: &Node, max_bytes: u64, policy: &str) -> bool {
    limits(node) == (max_bytes, policy.to_owned())
}

/// Writes values of 256 KiB. Returns the first error.
fn fill(node: &Node, name: &str, mib: u64) -> Option<String> {
    let (mut redis, value) = (node.connect(), "v".repeat(256 << 10));
    let mut replies = (0..4 * mib).map(|n| redis.run(&["SET", &format!("{name}{n}"), &value]));
    replies.find(|reply| reply.is_error()).map(|reply| reply.to_string())
}

fn keys(node: &Node) -> i64 {
    node.connect().say("DBSIZE").int()
}

fn derived() -> u64 {
    emberkeep::internal::system::allowed_memory().unwrap().bytes / 100 * 60
}

#[test]
fn a_server_without_flags_is_a_store_that_a_later_limit_does_not_make_a_cache() {
    let mut node = Node::start(&[RAW]);
    assert_eq!(limits(&node), (derived(), "noeviction".to_owned()));
    assert_eq!(fill(&node, "login", 1), None);
    for (limit, name) in [("--max-memory=2MiB", "a"), ("--max-memory=4MiB", "b")] {
        node.set_flags(&[RAW, limit]).restart();
        let refusal = fill(&node, name, 8).expect("the store is full");
        assert!(["OOM", "--max-memory", "--eviction"].iter().all(|word| refusal.contains(word)), "{refusal}");
        let refusal = node.request("PUT", "/v1/keys/more", &[7; 512 << 10]);
        assert_eq!(refusal.status, 507);
        assert_eq!(node.connect().say("EXISTS login0 login1 login2 login3").int(), 4);
    }
    node.set_flags(&[RAW, "--max-memory=4MiB", "--eviction=lru"]).restart();
    assert_eq!(fill(&node, "page", 8), None);
}

#[test]
fn new_data_with_a_limit_is_a_cache_also_after_a_restart_without_flags() {
    let mut node = Node::start(&[RAW, "--max-memory=2MiB", "--max-items=50"]);
    node.set_flags(&[RAW]).restart();
    assert!(has(&node, 2 * MIB, "s3fifo"));
    assert_eq!(node.json("/v1/config")["max_items"], 50);
    assert_eq!(fill(&node, "page", 8), None);
    assert!(keys(&node) <= 8);
    node.set_flags(&["--max-items=none"]).restart();
    assert_eq!(node.json("/v1/config")["max_items"], Value::Null);
}

#[test]
fn a_live_change_outlasts_the_same_flags_and_no_flags_but_not_a_changed_flag() {
    let flags = [RAW, "--max-memory=2MiB", "--eviction=lru"];
    let mut node = Site::with(Security::TlsAndKeys).start("data", &flags);
    assert_eq!(node.say("CONFIG SET maxmemory 64mb maxmemory-policy noeviction"), "+OK");
    assert_eq!(fill(&node, "key", 32), None);
    // First from the log, and then from a snapshot.
    for flags in [&flags[..], &[RAW], &flags[..]] {
        node.set_flags(flags).restart();
        assert!(has(&node, 64 * MIB, "noeviction") && keys(&node) == 128, "{flags:?}");
        assert_eq!(node.say("SAVE"), "+OK");
    }
    node.set_flags(&[RAW, "--max-memory=4MiB", "--eviction=lru"]).restart();
    assert!(has(&node, 4 * MIB, "noeviction") && keys(&node) == 128);
}

#[test]
fn a_promoted_replica_keeps_the_settings_of_its_primary() {
    for flags in [&[RAW][..], &[RAW, "--max-memory=4MiB", "--eviction=lru"]] {
        let mut primary = Node::start(&[RAW, "--max-memory=4MiB", "--eviction=noeviction"]);
        let mut replica = primary.start_replica(flags);
        assert_eq!(fill(&primary, "old", 2), None);
        eventually(|| replica.say("DBSIZE") == ":8");
        replica.insist("POST", "/v1/promote", b"");
        primary.kill();
        for _ in 0..2 {
            assert!(has(&replica, 4 * MIB, "noeviction"), "{flags:?}");
            assert!(fill(&replica, "new", 8).is_some());
            assert_eq!(replica.connect().say("EXISTS old0 old1 old2 old3 old4 old5 old6 old7").int(), 8);
            replica.set_flags(flags).restart();
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the files that an interrupted promotion leaves")]
fn a_startup_that_finishes_a_promotion_keeps_the_settings_too() {
    let mut primary = Node::start(&["--max-memory=4MiB", "--eviction=noeviction"]);
    let mut replica = primary.start_replica(&["--eviction=lru"]);
    primary.put("key", b"1");
    replica.insist("GET", "/v1/keys/key", b"");
    replica.kill();
    primary.kill();
    let left = Decision::load(&OsVfs, &replica.data_dir).unwrap().follows;
    Decision { left, ..Decision::default() }.save(&OsVfs, &replica.data_dir).unwrap();
    std::fs::write(replica.data_dir.join("exports/.promoting"), "yes").unwrap();
    for (flag, policy) in
        [("--eviction=lru", "noeviction"), ("--eviction=lru", "noeviction"), ("--eviction=lfu", "lfu")]
    {
        replica.set_flags(&[flag]).restart();
        assert_eq!(
            (replica.info("role"), limits(&replica)),
            ("master".to_owned(), (4 * MIB, policy.to_owned()))
        );
    }
}

#[test]
fn a_replica_with_the_flags_of_its_primary_follows_a_live_raise() {
    let flags = [RAW, "--max-memory=1MiB"];
    let primary = Node::start(&flags);
    let mut replica = primary.start_replica(&flags);
    replica.kill();
    assert_eq!(primary.say("CONFIG SET maxmemory 64mb"), "+OK");
    for (name, count) in [("a", ":96"), ("b", ":192")] {
        assert_eq!(fill(&primary, name, 24), None);
        replica.restart();
        eventually(|| replica.say("DBSIZE") == count && has(&replica, 64 * MIB, "s3fifo"));
    }
}

#[test]
fn a_restored_backup_has_the_settings_of_its_server() {
    let original = Node::start(&[RAW, "--max-memory=4MiB", "--eviction=noeviction"]);
    assert_eq!(fill(&original, "key", 2), None);
    original.run("backup shop").is(0, &[]);
    for (to, flags, max) in [("plain", &[][..], 4 * MIB), ("small", &["--max-memory=1MiB"], MIB)] {
        original.site.run(&format!("restore shop --to {to}")).is(0, &[]);
        let restored = original.site.start(to, flags);
        assert!(has(&restored, max, "noeviction") && keys(&restored) == 8, "{to}");
    }
}

#[test]
fn a_derived_limit_yields_to_a_read_replica_that_can_hold_the_data() {
    let primary = Node::start(&[RAW]);
    assert_eq!(fill(&primary, "key", 2), None);
    let mut small = primary.site.node("small", &["--replica-of", &primary.url(), "--max-memory=1MiB"]);
    small.refused().is(2, &["must be able to hold"]);
    small.set_flags(&["--replica-of", &primary.url(), "--max-memory=4MiB"]).serve();
    eventually(|| has(&primary, 4 * MIB, "noeviction"));
    assert!(fill(&primary, "more", 8).is_some());
    small.kill();
    eventually(|| has(&primary, derived(), "noeviction"));
}

#[test]
fn a_set_keeps_its_settings_without_flags_and_gives_them_to_a_new_member() {
    budget::reserve(4);
    let mut set = Cluster::set(&[RAW, "--max-memory=8MiB", "--eviction=volatile-lru"]);
    assert_eq!(fill(&set[set.primary()], "key", 2), None);
    let spare = set.plan_spare();
    set[spare].set_flags(&[]).spawn();
    wait_for("the new member", || set[0].run(&format!("cluster add {}", set[spare].url())).ok());
    eventually(|| has(&set[spare], 8 * MIB, "lru"));
    set.iter_mut().for_each(Node::kill);
    set.iter_mut().for_each(|node| node.set_flags(&[]).spawn());
    set.iter().for_each(|node| node.wait_ready());
    assert!(set.iter().all(|node| has(node, 8 * MIB, "lru")));
    eventually(|| set.iter().all(|node| node.json("/health")["checks"]["settings"]["status"] == "ok"));
}

#[test]
fn a_limit_on_all_members_of_a_store_turns_no_eviction_on() {
    let mut set = Cluster::set(&[RAW]);
    assert_eq!(fill(&set[set.primary()], "key", 2), None);
    for node in 0..3 {
        set[node].kill();
        set[node].set_flags(&[RAW, "--max-memory=4MiB"]).spawn();
        set.settle();
    }
    eventually(|| set.iter().all(|node| has(node, 4 * MIB, "noeviction")));
    let primary = &set[set.primary()];
    assert!(fill(primary, "more", 8).is_some());
    assert_eq!(primary.connect().say("EXISTS key0 key1 key2 key3 key4 key5 key6 key7").int(), 8);
}
