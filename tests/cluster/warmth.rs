//! Hot keys outlive cold ones after a clean stop, a kill and a failover.

use std::{ops::Range, path::Path};

use super::{Process, Set};
use crate::{
    resp::wire::{Client, ValueExt},
    support::{
        damage::{flip, truncate},
        ports::free_ports,
        wait::eventually,
    },
};

const STATE: &str = "exports/.access-state";

fn start(dir: &Path, policy: &str) -> (Process, Client) {
    let port = free_ports(1)[0];
    let flags = format!("--port 0 --resp-port {port} --max-items 100 --eviction {policy} --data-dir");
    let mut process = Process::run(&Vec::from_iter(flags.split(' ').chain(dir.to_str())));
    process.address().unwrap();
    (process, Client::connect(([127, 0, 0, 1], port).into()))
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

fn stop(mut process: Process) {
    process.signal("TERM");
    assert!(process.wait().success());
}

#[test]
fn hot_keys_survive_a_clean_stop() {
    for policy in ["lru", "lfu", "s3fifo", "sieve", "wtinylfu", "ttl"] {
        let dir = tempfile::tempdir().unwrap();
        let (process, mut client) = start(dir.path(), policy);
        warm_up(&mut client);
        stop(process);
        // A run without reads must not forget them.
        stop(start(dir.path(), policy).0);
        assert_eq!(survivors(&mut start(dir.path(), policy).1), 20, "{policy}");
    }
}

#[test]
fn hot_keys_survive_a_kill_and_a_damaged_hint_stops_no_startup() {
    let dir = tempfile::tempdir().unwrap();
    let (mut process, mut client) = start(dir.path(), "lru");
    warm_up(&mut client);
    eventually(|| dir.path().join(STATE).exists());
    process.kill();
    assert_eq!(survivors(&mut start(dir.path(), "lru").1), 20);
    for (damage, at) in [(flip as fn(&Path, u64), 100), (flip, 3), (truncate, 50), (truncate, 2)] {
        damage(&dir.path().join(STATE), at);
        assert_eq!(start(dir.path(), "lru").1.say("DBSIZE").int(), 100);
    }
}

#[test]
fn hot_keys_survive_a_failover() {
    let mut set = Set::start_with(&["--max-items", "100", "--eviction", "lru"]);
    let primary = set.primary();
    warm_up(&mut set.redis(primary));
    eventually(|| set.running().all(|node| set.files(node, STATE).iter().any(|path| path.ends_with(STATE))));
    set.kill(primary);
    assert_eq!(survivors(&mut set.redis(set.primary())), 20);
}

#[test]
fn the_primary_learns_of_reads_on_a_follower() {
    let set = Set::start_with(&["--eviction", "lfu"]);
    let [mut primary, mut follower] = [0, 1].map(|after| set.redis((set.primary() + after) % 3));
    write(&mut primary, 0..1, "");
    eventually(|| {
        (0..20).for_each(|_| drop(follower.say("GET 0")));
        primary.say("OBJECT FREQ 0").int() > 5
    });
}

#[test]
fn the_earliest_expiry_goes_first_just_after_startup() {
    let dir = tempfile::tempdir().unwrap();
    let (process, mut client) = start(dir.path(), "ttl");
    write(&mut client, 0..50, " EX 360000");
    write(&mut client, 50..100, " EX 600");
    stop(process);
    let (_process, mut client) = start(dir.path(), "ttl");
    write(&mut client, 100..150, " EX 500000");
    assert_eq!(present(&mut client, 0..50), 50);
}
