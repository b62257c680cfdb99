//! Replica sets of real processes on bad disks and slow links, and under ordinary operations. One fault at a time:
//!
//! * The replies of the Redis port are linearizable.
//! * While a healthy majority exists, writes resume within 5 s.
//! * While they do not, no node is healthy after 10 s.
//! * No node's verdict disagrees for 10 s with the outcome of writes through it.
//!
//! `EMBERKEEP_NEMESIS_MEGABYTES` fills each set first, and `EMBERKEEP_NEMESIS_ROUNDS` repeats the faults.

mod counter;
mod damage;
mod disk;
mod hosts;
mod witness;

use std::{thread, time::Duration};

use emberkeep::tool::crash_test::random::Random;

pub use self::hosts::noise;
use self::hosts::{Hosts, PATIENCE};
use crate::support::faults::{number, others};

const RESUME_MAX: Duration = Duration::from_secs(5);
const TELL_MAX: Duration = Duration::from_secs(10);
/// What the documentation plans beside the memory limit.
const PLANNED_BYTES: u64 = 200 << 20;
const ALL: [usize; 3] = [0, 1, 2];

/// Each fault gets the set when it is healthy, and its primary.
fn suffer(faults: &[fn(&mut Hosts, usize)]) {
    suffer_with(&[], faults);
}

fn suffer_with(mode: &'static [&'static str], faults: &[fn(&mut Hosts, usize)]) {
    let mut set = Hosts::start(mode);
    for fault in
        faults.iter().cycle().take(faults.len() * number("EMBERKEEP_NEMESIS_ROUNDS").unwrap_or(1) as usize)
    {
        let primary = set.settle();
        fault(&mut set, primary);
    }
    set.finish();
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
fn writes_at_the_level_one_cost_quorum_writes_no_promise() {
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
    let _frozen = set.disks[primary].freeze();
    let address = set.hosts[primary].address();
    let stuck = thread::spawn(move || hosts::ask(address, "PUT", "/v1/keys/probe", b"", TELL_MAX));
    set.writer(RESUME_MAX, "writes resume beside a frozen disk", &others(primary));
    assert!(stuck.join().unwrap().is_some(), "a write waits for the frozen disk");
    assert!(set.ask(primary, "GET", "/v1/keys/probe", b"", RESUME_MAX).is_some(), "a read waits for it");
    set.tells(&ALL, "has not completed a write");
    set.within(TELL_MAX, "it names the new primary", || {
        set.health(primary).contains("\"follows ").then_some(())
    });
}

fn most_disks_hang(set: &mut Hosts, primary: usize) {
    let frozen = others(primary).map(|node| set.disks[node].freeze());
    set.tells(&ALL, "only 1 of the 3 nodes can store writes");
    drop(frozen);
    set.writer(RESUME_MAX, "writes resume after a thaw", &ALL);
}

fn the_disk_of_the_primary_is_full(set: &mut Hosts, primary: usize) {
    let mut random = Random::new(2);
    let mut put = |node| {
        // A snapshot may have freed some.
        set.disks[primary].fill();
        set.put(node, &noise(&mut random, 256 << 10), RESUME_MAX)
    };
    while put(primary) {}
    let next = set.writer(RESUME_MAX, "writes resume beside a full disk", &others(primary));
    // Until the old primary, a follower now, has used up the room that it keeps for deletes.
    while set.json(next, "/cluster/status")["nodes"][primary]["state"] != "broken" {
        (0..8).for_each(|_| assert!(put(next), "{}", set.said()));
    }
    set.tells(&ALL, "disk is full");
    // More than the others keep for it.
    (0..180).for_each(|_| assert!(put(next), "{}", set.said()));
    set.disks[primary].free();
}

fn most_disks_are_full(set: &mut Hosts, primary: usize) {
    let mut random = Random::new(4);
    let mut put = || {
        others(primary).into_iter().for_each(|node| set.disks[node].fill());
        set.ask(primary, "PUT", "/v1/keys/probe", &noise(&mut random, 256 << 10), RESUME_MAX)
            .expect("a write hangs")
            .status
    };
    while put() < 300 {}
    set.tells(&ALL, "disk is full");
    assert_eq!(put(), 503);
    others(primary).into_iter().for_each(|node| set.disks[node].free());
    set.writer(PATIENCE, "writes resume when the disks have room", &ALL);
}

fn all_links_are_long_and_narrow(set: &mut Hosts, primary: usize) {
    let term = set.term(primary);
    // Each packet passes two of them.
    let delays: Vec<_> = set.hosts.iter().map(|host| host.delay(50)).collect();
    set.hosts.iter().for_each(|host| host.limit(Some(10)));
    thread::sleep(Duration::from_secs(3));
    set.within(RESUME_MAX, "a write at 200 ms", || set.put(primary, b"", RESUME_MAX).then_some(()));
    // The maximum takes half a minute.
    let value = noise(&mut Random::new(3), if set.megabytes > 0 { 16 << 20 } else { 4 << 20 });
    assert!(set.put(primary, &value, PATIENCE), "{}", set.said());
    set.within(RESUME_MAX, "a write after a long one at 10 Mbit/s", || {
        set.put(primary, b"after", RESUME_MAX).then_some(())
    });
    // The next quorum needs both followers, and the link could not carry the value again within the limit.
    let has_it = |node| {
        set.ask(node, "GET", "/v1/keys/probe", b"", RESUME_MAX).is_some_and(|reply| reply.body == b"after")
    };
    set.within(PATIENCE, "the slower follower has it too", || ALL.into_iter().all(has_it).then_some(()));
    assert_eq!(set.term(primary), term, "{}", set.said());
    set.settle();
    set.signal(primary, "STOP");
    set.writer(RESUME_MAX, "a failover at 200 ms", &others(primary));
    set.signal(primary, "CONT");
    set.hosts.iter().for_each(|host| host.limit(None));
    drop(delays);
}

fn the_primary_hears_nobody(set: &mut Hosts, primary: usize) {
    // Without the acknowledgements of TCP it is soon not heard either.
    others(primary).into_iter().for_each(|node| set.hosts[primary].is_deaf_to(&set.hosts[node]));
    set.writer(RESUME_MAX, "writes resume beside a deaf primary", &others(primary));
    set.tells(&[primary], "1 of its 3 nodes answer");
    set.hosts[primary].hears_all();
}

fn the_primary_is_paused(set: &mut Hosts, primary: usize) {
    set.signal(primary, "STOP");
    set.writer(RESUME_MAX, "writes resume beside a paused primary", &others(primary));
    // The counter grows meanwhile.
    thread::sleep(Duration::from_millis(500));
    set.signal(primary, "CONT");
}

fn the_primary_restarts(set: &mut Hosts, primary: usize) {
    set.kill(primary);
    set.writer(RESUME_MAX, "writes resume after a kill", &others(primary));
    set.start_again(primary);
}

fn an_empty_member_copies_slowly(set: &mut Hosts, primary: usize) {
    let (member, value) = (others(primary)[0], noise(&mut Random::new(5), 8 << 20));
    // More than the members keep for each other.
    (0..5).for_each(|_| assert!(set.put(primary, &value, PATIENCE), "{}", set.said()));
    set.kill(member);
    // At this rate the copy outlasts `TELL_MAX`, so the verdict is checked during it.
    set.hosts[primary].limit(Some(5));
    set.start_again(member);
    set.within(PATIENCE, "it copies", || set.health(member).contains("\"copies ").then_some(()));
    set.within(TELL_MAX, "its verdict is that of the primary", || {
        let verdict = &set.json(member, "/health")["verdict"];
        let is_copying = verdict["findings"].to_string().contains("this node is copying");
        (is_copying && verdict["reads"] == true && verdict["writes"] == true).then_some(())
    });
    set.hosts[primary].limit(None);
}

fn all_addresses_change(set: &mut Hosts, _: usize) {
    set.kill_all();
    set.hosts.iter_mut().for_each(|host| host.renumber());
    set.start_all();
    let is_loaded = |node| set.json(node, "/stats")["items"].is_u64();
    set.within(PATIENCE, "all nodes have loaded their data", || (0..3).all(is_loaded).then_some(()));
    set.writer(RESUME_MAX, "writes resume at new addresses", &ALL);
}

fn the_limit_changes(set: &mut Hosts, primary: usize) {
    for max in [2 * set.limit, set.limit] {
        let body = format!(r#"{{"max_memory":"{max}"}}"#);
        let reply = set.ask(others(primary)[0], "PATCH", "/v1/config", body.as_bytes(), PATIENCE).unwrap();
        assert_eq!(reply.status, 200, "{}\n{}", String::from_utf8_lossy(&reply.body), set.said());
        let has_it = |node| set.json(node, "/v1/config")["max_bytes"] == max;
        set.within(RESUME_MAX, "all nodes have the new limit", || (0..3).all(has_it).then_some(()));
    }
}

/// Each time it loses a write, and loads its data again.
fn the_primary_steps_down_again_and_again(set: &mut Hosts, _: usize) {
    for _ in 0..if set.megabytes > 0 { 4 } else { 1 } {
        let primary = set.settle();
        others(primary).into_iter().for_each(|node| set.signal(node, "STOP"));
        assert!(!set.put(primary, b"lost", RESUME_MAX));
        set.tells(&[primary], "nothing can be written");
        others(primary).into_iter().for_each(|node| set.signal(node, "CONT"));
        set.writer(RESUME_MAX, "writes resume when the majority is back", &ALL);
        set.settle();
        for node in ALL {
            let (resident, data) = (set.resident(node), set.json(node, "/stats")["bytes"].as_u64().unwrap());
            println!("node{node} uses {} MiB for {} MiB of data", resident >> 20, data >> 20);
            assert!(resident <= data + PLANNED_BYTES && data >= set.megabytes << 20);
        }
    }
}
