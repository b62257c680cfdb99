//! The memory limit, the eviction policy and the notifications belong to the set.

use crate::support::{
    Cluster, Node, Site,
    wait::{eventually, wait_for},
    wire::{Client, ValueExt},
};

const MIB: u64 = 1 << 20;

/// Waits until all running nodes have this limit.
fn all_have(set: &Cluster, max_bytes: u64) {
    wait_for("the limit", || {
        let limits: Vec<_> =
            set.running().map(|node| set[node].json("/v1/config")["max_bytes"].as_u64()).collect();
        limits.iter().all(|limit| *limit == Some(max_bytes)).then_some(()).ok_or(format!("{limits:?}"))
    });
}

fn restart_all(set: &mut Cluster, flags: &[&str]) -> usize {
    set.iter_mut().for_each(Node::kill);
    (0..3).for_each(|node| set[node].spawn_with(flags));
    set.settle()
}

fn bytes(set: &Cluster, node: usize) -> u64 {
    set[node].json("/stats")["bytes"].as_u64().unwrap()
}

/// Regression: only the primary changed, and with the old flags no node started again.
#[test]
fn a_live_change_outlasts_a_failover_and_old_flags_and_new_flags_on_all_nodes_replace_it() {
    const FLAGS: &[&str] = &["--max-memory", "2MiB", "--compress", "none"];
    let mut set = Cluster::set(FLAGS);
    let follower = (set.primary() + 1) % 3;
    let raised = set[follower].request("PATCH", "/v1/config", br#"{"max_memory":"32MiB"}"#);
    assert_eq!(raised.status, 200);
    assert_eq!(set[follower].json("/v1/config")["max_bytes"], 32 * MIB, "at once on the node that was asked");
    assert_eq!(
        set[follower]
            .connect()
            .say("CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Eg")
            .text(),
        "OK"
    );
    all_have(&set, 32 * MIB);
    (0..20).for_each(|n| assert!(set[follower].try_put(&format!("key{n}"), &[n; MIB as usize])));

    let primary = restart_all(&mut set, FLAGS);
    all_have(&set, 32 * MIB);
    for node in 0..3 {
        assert!(bytes(&set, node) > 20 * MIB);
        let said = set[node].say("CONFIG GET maxmemory-policy notify-keyspace-events");
        assert!(said.contains("allkeys-lru") && said.contains("\"Eg\""), "{said}");
    }
    let mut listener = set[primary].connect();
    listener.say("SUBSCRIBE __keyevent@0__:del");
    assert_eq!(set[primary].connect().say("DEL key0").int(), 1);
    assert_eq!(listener.next().items()[2].text(), "key0");

    restart_all(&mut set, &["--max-memory", "8MiB"]);
    all_have(&set, 8 * MIB);
    eventually(|| (0..3).all(|node| bytes(&set, node) <= 8 * MIB));
}

/// Regression: the limits had to be equal to the byte, and a later difference was not reported.
#[test]
fn machines_with_slightly_different_memory_form_a_set_and_a_large_difference_is_named() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    for (node, max) in ["9922304400", "9922301940", "9999999999"].into_iter().enumerate() {
        set[node].spawn_with(&["--max-memory", max]);
    }
    let odd = (set.settle() + 1) % 3;
    all_have(&set, 9_922_301_940);
    assert_eq!(set[odd].json("/health")["checks"]["settings"]["status"], "ok");
    set[odd].kill();
    set[odd].spawn_with(&["--max-memory", "1MiB", "--eviction", "noeviction"]);
    set.settle();
    eventually(|| (0..3).all(|node| set[node].json("/health")["checks"]["settings"]["status"] == "warn"));
    set.transfer(odd);
    all_have(&set, 9_922_301_940);
    assert_eq!(set[odd].json("/v1/config")["eviction"], "s3fifo");
}

/// Regression: its flags evicted what the set had kept under a raised limit.
#[test]
fn the_last_member_keeps_the_limit_of_its_set() {
    const FLAGS: &[&str] = &["--max-memory", "2MiB", "--compress", "none"];
    let mut set = Cluster::set(FLAGS);
    let last = set.primary();
    assert_eq!(set[last].connect().say("CONFIG SET maxmemory 32mb").text(), "OK");
    (0..8).for_each(|n| assert!(set[last].try_put(&format!("key{n}"), &[n; MIB as usize])));
    set.iter_mut().for_each(Node::kill);
    set[last].run_offline("cluster recover --accept-data-loss").is(0, &[]);
    let stats = set.site.start(&set[last].data_dir, FLAGS).json("/stats");
    assert!(stats["bytes"].as_u64() > Some(8 * MIB) && stats["evictions"] == 0, "{stats}");
}

#[test]
fn the_scope_of_eviction_outlasts_a_failover_a_restart_and_the_set() {
    const FLAGS: &[&str] = &["--max-memory", "1MiB", "--compress", "none"];
    let mut set = Cluster::set(FLAGS);
    let first = set.primary();
    assert_eq!(set[(first + 1) % 3].connect().say("CONFIG SET maxmemory-policy volatile-lru").text(), "OK");
    let all_are_volatile = |set: &Cluster| {
        eventually(|| set.running().all(|node| set[node].json("/v1/config")["eviction_scope"] == "volatile"));
    };
    let is_refused_when_full = |mut redis: Client, name: &str| {
        let value = "v".repeat(50_000);
        let full = (0..100).find(|n| redis.run(&["SET", &format!("{name}{n}"), &value]).is_error());
        assert!(full.is_some() && redis.say("EXISTS probe").int() == 1, "{name}");
    };
    all_are_volatile(&set);
    set[first].kill();
    is_refused_when_full(set[set.primary()].connect(), "after a failover");

    set.running().collect::<Vec<_>>().into_iter().for_each(|node| set[node].kill());
    set.iter_mut().for_each(Node::spawn);
    eventually(|| (0..3).all(|node| set[node].is_ready()));
    all_are_volatile(&set);

    // A replica of the set has flags of its own, until it replaces the set.
    let mut replica = set[first].start_replica(FLAGS);
    let keys = set[first].say("DBSIZE");
    eventually(|| replica.say("DBSIZE") == keys);
    set.iter_mut().for_each(Node::kill);
    replica.insist("POST", "/v1/promote/force", b"");
    is_refused_when_full(replica.connect(), "after a promotion");
    replica.set_flags(FLAGS).restart();
    assert_eq!(replica.connect().say("CONFIG GET maxmemory-policy").items()[1].text(), "volatile-lru");
}

#[test]
fn a_change_after_a_restart_does_not_need_the_silent_member() {
    let mut set = Cluster::set(&["--max-memory", "2MiB"]);
    set[2].signal("STOP");
    (0..2).for_each(|node| set[node].kill());
    (0..2).for_each(|node| set[node].spawn());
    set[1 - set.primary_of(&[0, 1])].insist("PATCH", "/v1/config", br#"{"max_memory":"32MiB"}"#);
    set[2].signal("CONT");
    all_have(&set, 32 * MIB);
}
