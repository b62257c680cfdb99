//! Hot keys outlive cold ones after a clean stop, a kill and a failover.

use std::{ops::Range, path::Path};

use crate::support::{
    Cluster, Node,
    damage::{flip, truncate},
    wait::eventually,
    wire::{Client, ValueExt},
};

const STATE: &str = "exports/.access-state";

fn start(policy: &str) -> Node {
    Node::start(&["--max-items", "100", "--eviction", policy])
}

fn write(client: &mut Client, keys: Range<u32>, options: &str) {
    keys.for_each(|key| assert_eq!(client.say(&format!("SET {key} v{options}")).text(), "OK"));
}

fn present(client: &mut Client, keys: Range<u32>) -> i64 {
    keys.map(|key| client.say(&format!("EXISTS {key}")).int()).sum()
}

/// Fills the cache, and reads its 20 oldest keys at once.
fn warm_up(client: &mut Client) {
    write(client, 0..100, "");
    client.run(&Vec::from_iter(["MGET".to_owned()].into_iter().chain((0..20).map(|key| key.to_string()))));
}

fn survivors(client: &mut Client) -> i64 {
    write(client, 100..150, "");
    present(client, 0..20)
}

#[test]
fn hot_keys_survive_a_clean_stop() {
    for policy in ["lru", "lfu", "s3fifo", "sieve", "wtinylfu", "ttl"] {
        let mut node = start(policy);
        warm_up(&mut node.connect());
        // The second run has no reads, and must not forget them.
        for _ in 0..2 {
            node.stop();
            node.serve();
        }
        assert_eq!(survivors(&mut node.connect()), 20, "{policy}");
    }
}

#[test]
fn hot_keys_survive_a_kill_and_a_damaged_hint_stops_no_startup() {
    let mut node = start("lru");
    warm_up(&mut node.connect());
    eventually(|| node.data_dir.join(STATE).exists());
    node.restart();
    assert_eq!(survivors(&mut node.connect()), 20);
    for (damage, at) in [(flip as fn(&Path, u64), 100), (flip, 3), (truncate, 50), (truncate, 2)] {
        node.kill();
        damage(&node.data_dir.join(STATE), at);
        node.serve();
        assert_eq!(node.connect().say("DBSIZE").int(), 100);
    }
}

#[test]
fn hot_keys_survive_a_failover() {
    let mut set = Cluster::set(&["--max-items", "100", "--eviction", "lru"]);
    let primary = set.primary();
    warm_up(&mut set[primary].connect());
    eventually(|| set.iter().all(|node| node.data_dir.join(STATE).exists()));
    set[primary].kill();
    assert_eq!(survivors(&mut set[set.primary()].connect()), 20);
}

#[test]
fn the_primary_learns_of_reads_on_a_follower() {
    let set = Cluster::set(&["--eviction", "lfu"]);
    let [mut primary, mut follower] = [0, 1].map(|after| set[(set.primary() + after) % 3].connect());
    write(&mut primary, 0..1, "");
    eventually(|| {
        (0..20).for_each(|_| drop(follower.say("GET 0")));
        primary.say("OBJECT FREQ 0").int() > 5
    });
}

#[test]
fn the_earliest_expiry_goes_first_just_after_startup() {
    let mut node = start("ttl");
    let mut client = node.connect();
    write(&mut client, 0..50, " EX 360000");
    write(&mut client, 50..100, " EX 600");
    node.stop();
    node.serve();
    let mut client = node.connect();
    write(&mut client, 100..150, " EX 500000");
    assert_eq!(present(&mut client, 0..50), 50);
}
