//! Replica sets of real processes on bad disks and slow links, and under ordinary operations. One fault at a time:
//!
//! * The replies of the Redis port are linearizable.
//! * While a healthy majority exists, writes resume although the fault lasts.
//! * While they do not, no node is healthy after 10 s.
//! * No node's verdict disagrees for 10 s with the outcome of writes through it.
//!
//! `EMBERKEEP_NEMESIS_MEGABYTES` fills each set first, and `EMBERKEEP_NEMESIS_ROUNDS` repeats the faults.

mod counter;
mod damage;
mod hosts;
mod witness;

use std::{thread, time::Duration};

use emberkeep::internal::tool::crash_test::random::Random;

use self::{
    counter::Counter,
    hosts::{Hosts, PATIENCE, ask},
};
use crate::support::{Node, ReplyExt, book::noise, faults::others, size::number, wait::TIMEOUT};

/// How long one request waits. That writes resume within 5 s is checked in virtual time, by `simulation::availability`.
const REPLY_MAX: Duration = Duration::from_secs(5);
const TELL_MAX: Duration = Duration::from_secs(10);
/// The memory that the documentation plans in addition to the memory limit.
const PLANNED_BYTES: u64 = 200 << 20;
const ALL: [usize; 3] = [0, 1, 2];

/// Each fault gets the set when it is healthy, and its primary.
fn suffer(faults: &[fn(&mut Hosts, usize)]) {
    suffer_with(&[], faults);
}

fn suffer_with(mode: &[&str], faults: &[fn(&mut Hosts, usize)]) {
    let mut set = Hosts::start(mode);
    let nodes = ALL.map(|node| set.locator(node));
    let (mut counter, mut witness) = (Counter::start(&nodes), witness::start(nodes, &["witness".to_owned()]));
    let early = mode.contains(&"--min-write-level").then(|| counter::disturb(set.iter().map(|node| node.at)));
    for fault in
        faults.iter().cycle().take(faults.len() * number("EMBERKEEP_NEMESIS_ROUNDS").unwrap_or(1) as usize)
    {
        let primary = set.settle();
        fault(&mut set, primary);
    }
    set.settle();
    counter.finish();
    assert!(witness.finish().contains(&true));
    assert!(early.is_none_or(|mut early| !early.finish().is_empty()));
    let has_all = |node| set.json(node, "/stats")["items"] == 128 * set.megabytes + 3;
    set.within(PATIENCE, "every node has all keys", || (0..3).all(has_all).then_some(()));
}

#[test]
#[ignore = "needs namespaces and an idle machine: .ci/run nemesis"]
fn a_set_survives_frozen_and_full_disks() {
    suffer(&[
        the_disk_of_the_primary_hangs,
        most_disks_hang,
        the_disk_of_the_primary_is_full,
        most_disks_are_full,
    ]);
}

#[test]
#[ignore = "needs namespaces and an idle machine: .ci/run nemesis"]
fn a_set_survives_long_and_narrow_links() {
    suffer(&[all_links_are_long_and_narrow, the_primary_hears_nobody]);
}

#[test]
#[ignore = "needs namespaces and an idle machine: .ci/run nemesis"]
fn a_set_survives_pauses_new_addresses_and_new_limits() {
    suffer(&[
        the_primary_is_paused,
        all_addresses_change,
        the_limit_changes,
        the_primary_steps_down_again_and_again,
    ]);
}

#[test]
#[ignore = "needs namespaces and an idle machine: .ci/run nemesis"]
fn quorum_writes_keep_their_guarantees_beside_writes_at_the_level_one() {
    suffer_with(
        &["--min-write-level", "one"],
        &[the_disk_of_the_primary_hangs, the_primary_is_paused, the_primary_restarts],
    );
}

#[test]
#[ignore = "needs namespaces and an idle machine: .ci/run nemesis"]
fn a_set_without_disks_survives_restarts_and_partitions() {
    suffer_with(
        &["--memory-only"],
        &[
            the_primary_restarts,
            the_primary_hears_nobody,
            the_primary_restarts,
            an_empty_member_copies_slowly,
        ],
    );
}

impl Hosts {
    fn tells(&self, nodes: &[usize], why: &str) {
        let tells = |node: &usize| {
            let health = self.json(*node, "/health");
            health["status"] == "warn" && health.to_string().contains(why)
        };
        self.within(TELL_MAX, &format!("health says {why:?}"), || nodes.iter().all(tells).then_some(()));
    }
}

fn the_disk_of_the_primary_hangs(set: &mut Hosts, primary: usize) {
    let _frozen = set[primary].disk().freeze();
    let address = set[primary].at;
    let stuck = thread::spawn(move || ask(address, "PUT", "/v1/keys/probe", b"", TELL_MAX));
    set.writer(TIMEOUT, "writes resume beside a frozen disk", &others(primary));
    assert!(stuck.join().unwrap().is_some(), "a write waits for the frozen disk");
    assert!(ask(set[primary].at, "GET", "/v1/keys/probe", b"", REPLY_MAX).is_some(), "a read waits for it");
    set.tells(&ALL, "has not completed a write");
    set.within(TELL_MAX, "it names the new primary", || {
        set.health(primary).contains("\"follows ").then_some(())
    });
}

fn most_disks_hang(set: &mut Hosts, primary: usize) {
    let frozen = others(primary).map(|node| set[node].disk().freeze());
    set.tells(&ALL, "only 1 of the 3 nodes can store writes");
    drop(frozen);
    set.writer(TIMEOUT, "writes resume after a thaw", &ALL);
}

fn the_disk_of_the_primary_is_full(set: &mut Hosts, primary: usize) {
    let mut random = Random::new(2);
    let mut put = |node| {
        // A snapshot may have freed some space.
        set[primary].disk().fill();
        set.put(node, &noise(random.next(), 256 << 10), REPLY_MAX)
    };
    while put(primary) {}
    let next = set.writer(TIMEOUT, "writes resume beside a full disk", &others(primary));
    // Until the old primary, a follower now, has used up the room that it keeps for deletes.
    while set.json(next, "/cluster/status")["nodes"][primary]["state"] != "broken" {
        (0..8).for_each(|_| assert!(put(next)));
    }
    set.tells(&ALL, "disk is full");
    // More than the others keep for a follower.
    (0..180).for_each(|_| assert!(put(next)));
    set[primary].disk().free();
}

fn most_disks_are_full(set: &mut Hosts, primary: usize) {
    let mut random = Random::new(4);
    let mut put = || {
        others(primary).into_iter().for_each(|node| set[node].disk().fill());
        ask(set[primary].at, "PUT", "/v1/keys/probe", &noise(random.next(), 256 << 10), REPLY_MAX)
            .expect("a write hangs")
            .status
    };
    while put() < 300 {}
    set.tells(&ALL, "disk is full");
    assert_eq!(put(), 507);
    others(primary).into_iter().for_each(|node| set[node].disk().free());
    set.writer(PATIENCE, "writes resume when the disks have room", &ALL);
}

fn all_links_are_long_and_narrow(set: &mut Hosts, primary: usize) {
    let term = set.term(primary);
    // Each packet passes two of these delays.
    let delays: Vec<_> = set.iter().map(|node| node.host().delay(50)).collect();
    set.iter().for_each(|node| node.host().limit(Some(10)));
    thread::sleep(Duration::from_secs(3));
    set.within(TIMEOUT, "a write at 200 ms", || set.put(primary, b"", REPLY_MAX).then_some(()));
    // The maximum takes half a minute.
    let value = noise(3, if set.megabytes > 0 { 16 << 20 } else { 4 << 20 });
    assert!(set.put(primary, &value, PATIENCE));
    set.within(TIMEOUT, "a write after a long one at 10 Mbit/s", || {
        set.put(primary, b"after", REPLY_MAX).then_some(())
    });
    // The next quorum needs both followers, and the link could not carry the value again within the limit.
    let has_it = |node: usize| {
        ask(set[node].at, "GET", "/v1/keys/probe", b"", REPLY_MAX).is_some_and(|reply| reply.body == b"after")
    };
    set.within(PATIENCE, "the slower follower has it too", || ALL.into_iter().all(has_it).then_some(()));
    assert_eq!(set.term(primary), term);
    set.settle();
    set[primary].signal("STOP");
    set.writer(TIMEOUT, "a failover at 200 ms", &others(primary));
    set[primary].signal("CONT");
    set.iter().for_each(|node| node.host().limit(None));
    drop(delays);
}

fn the_primary_hears_nobody(set: &mut Hosts, primary: usize) {
    // Without the acknowledgements of TCP the primary is soon not heard either.
    others(primary).into_iter().for_each(|node| set[primary].host().is_deaf_to(set[node].host()));
    set.writer(TIMEOUT, "writes resume beside a deaf primary", &others(primary));
    set.tells(&[primary], "1 of its 3 nodes answer");
    set[primary].host().hears_all();
}

fn the_primary_is_paused(set: &mut Hosts, primary: usize) {
    set[primary].signal("STOP");
    set.writer(TIMEOUT, "writes resume beside a paused primary", &others(primary));
    // The counter grows meanwhile.
    thread::sleep(Duration::from_millis(500));
    set[primary].signal("CONT");
}

fn the_primary_restarts(set: &mut Hosts, primary: usize) {
    set[primary].kill();
    set.writer(TIMEOUT, "writes resume after a kill", &others(primary));
    set[primary].spawn();
}

fn an_empty_member_copies_slowly(set: &mut Hosts, primary: usize) {
    let (member, value) = (others(primary)[0], noise(5, 8 << 20));
    // More than the members keep for each other.
    (0..5).for_each(|_| assert!(set.put(primary, &value, PATIENCE)));
    // With a whole log the member would need no snapshot.
    let has_pruned = |line: &str| line.contains("snapshot taken") && !line.contains(r#""pruned_segments":0"#);
    set.within(PATIENCE, "the primary prunes its log", || {
        assert!(set.put(primary, &value, PATIENCE));
        set[primary].output().lines().any(has_pruned).then_some(())
    });
    set[member].kill();
    // At this rate the copy outlasts `TELL_MAX`, so the verdict is checked during it.
    set[primary].host().limit(Some(5));
    set[member].spawn();
    set.within(PATIENCE, "it copies", || set.health(member).contains("\"copies ").then_some(()));
    set.within(TELL_MAX, "its verdict is that of the primary", || {
        let verdict = &set.json(member, "/health")["verdict"];
        let is_copying = verdict["findings"].to_string().contains("this node is copying");
        (is_copying && verdict["reads"] == true && verdict["writes"] == true).then_some(())
    });
    set[primary].host().limit(None);
}

fn all_addresses_change(set: &mut Hosts, _: usize) {
    set.iter_mut().for_each(Node::kill);
    set.renumber();
    set.iter_mut().for_each(Node::spawn);
    let is_loaded = |node| set.json(node, "/stats")["items"].is_u64();
    set.within(PATIENCE, "all nodes have loaded their data", || (0..3).all(is_loaded).then_some(()));
    set.writer(TIMEOUT, "writes resume at new addresses", &ALL);
}

fn the_limit_changes(set: &mut Hosts, primary: usize) {
    for max in [2 * set.limit, set.limit] {
        let body = format!(r#"{{"max_memory":"{max}"}}"#);
        let reply =
            ask(set[others(primary)[0]].at, "PATCH", "/v1/config", body.as_bytes(), PATIENCE).unwrap();
        assert_eq!(reply.status, 200, "{}", reply.text());
        let has_it = |node| set.json(node, "/v1/config")["max_bytes"] == max;
        set.within(TIMEOUT, "all nodes have the new limit", || (0..3).all(has_it).then_some(()));
    }
}

/// Each time, the primary loses a write, and loads its data again.
fn the_primary_steps_down_again_and_again(set: &mut Hosts, _: usize) {
    for _ in 0..if set.megabytes > 0 { 4 } else { 1 } {
        let primary = set.settle();
        others(primary).into_iter().for_each(|node| set[node].signal("STOP"));
        assert!(!set.put(primary, b"lost", REPLY_MAX));
        set.tells(&[primary], "nothing can be written");
        others(primary).into_iter().for_each(|node| set[node].signal("CONT"));
        set.writer(TIMEOUT, "writes resume when the majority is back", &ALL);
        set.settle();
        for node in ALL {
            let resident = set[node].process().memory("RssAnon").unwrap();
            let data = set.json(node, "/stats")["bytes"].as_u64().unwrap();
            println!("node{node} uses {} MiB for {} MiB of data", resident >> 20, data >> 20);
            assert!(resident <= data + PLANNED_BYTES && data >= set.megabytes << 20);
        }
    }
}
