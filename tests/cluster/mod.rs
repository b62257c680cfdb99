//! Replica sets of real processes: the primary changes, and no confirmed write is lost.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests look at real processes from outside, in real time"
)]

mod addresses;
mod copies;
mod damage;
mod databases;
mod dev;
mod failover;
mod fixture;
mod format;
mod lease;
mod locks;
mod members;
mod messages;
mod modes;
mod nemesis;
mod network;
mod reads;
mod redis_cluster;
mod scripts;
mod sentinel;
pub mod sets;
mod settings;
mod status;
mod time;
mod users;
mod verdict;
mod version;
mod warmth;
mod zones;

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

pub use self::fixture::Set;
use self::fixture::{JSON, ask};
use crate::support::{
    client::{Reply, connect},
    process::{DEFAULT_ELECTION_TIMEOUT, Process},
    size::sized,
    wait::{Deadline, eventually, wait_up_to},
};

#[test]
fn any_node_takes_any_request_and_a_write_is_on_most_disks() {
    let set = Set::start();
    let primary = set.primary();
    for node in 0..3 {
        let body = format!("{{\"key\":\"user:{node}\",\"value\":\"John Doe\"}}");
        let reply =
            set.ask(node, "POST", "/set", &[JSON, ("x-consistency-level", "QUORUM")], body.as_bytes());
        let reply = reply.unwrap();
        assert_eq!((reply.status, reply.header("emberkeep-acks")), (200, Some("2/3")));
        for reader in 0..3 {
            let quorum = ("x-consistency-level", "QUORUM");
            let read = set.ask(reader, "GET", &format!("/get?key=user:{node}"), &[quorum], b"").unwrap();
            assert_eq!((read.status, &*read.body), (200, &b"John Doe"[..]));
        }
    }
    let status = set.status((primary + 1) % 3);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(status["primary"], format!("node{primary}"));
}

#[test]
fn the_level_all_reaches_every_node_and_is_refused_while_one_is_missing() {
    let mut set = Set::start();
    let primary = set.primary();
    let all = ("x-consistency-level", "ALL");
    for round in 0..sized(6, 20) {
        let value = round.to_string();
        let written = set.ask(round % 3, "PUT", "/v1/keys/all", &[all], value.as_bytes()).unwrap();
        assert_eq!((written.status / 100, written.header("emberkeep-acks")), (2, Some("3/3")));
        // All nodes have it at once.
        (0..3).for_each(|node| assert_eq!(set.get(node, "all"), Some(value.clone().into())));
    }
    set.kill((primary + 1) % 3);
    let said = |reply: Reply| (reply.status, String::from_utf8_lossy(&reply.body).into_owned());
    let batch = br#"{"ops":[{"op":"put","key":"batch","value":"1"}]}"#;
    let status = set.ask(primary, "POST", "/v1/batch", &[all], batch).unwrap().status;
    assert_eq!(
        status,
        if set.get(primary, "batch").is_some() { 504 } else { 503 },
        "503 promises that nothing was written"
    );
    let begun = Instant::now();
    // In the first second the primary does not know that the node is gone. Then the outcome is unknown.
    let refused = loop {
        match said(set.ask(primary, "PUT", "/v1/keys/all", &[all], b"late").unwrap()) {
            (504, _) if begun.elapsed() < Duration::from_secs(30) => {}
            refused => break refused,
        }
    };
    assert!(refused.0 == 503 && refused.1.contains(&format!("node{}", (primary + 1) % 3)), "{refused:?}");
    assert_eq!(set.ask(primary, "GET", "/v1/keys/all", &[all], b"").unwrap().status, 503);
    assert!(set.put(primary, "all", b"most"));
}

#[test]
fn the_primary_hands_over_to_the_node_that_an_operator_names() {
    let set = Set::start();
    let primary = set.primary();
    let next = (primary + 1) % 3;
    let target = format!("/cluster/primary?name=node{next}");
    // Any node accepts the request.
    let asked = set.ask((primary + 2) % 3, "POST", &target, &[], b"").unwrap();
    assert_eq!(asked.status, 200, "{}", String::from_utf8_lossy(&asked.body));
    assert_eq!(set.primary(), next);
    assert!(set.put(primary, "after", b"1"));
    // The primary knows the state of the others, and any node asks it.
    let begun = Instant::now();
    while let status = set.status(primary)
        && status["nodes"].as_array().unwrap().iter().any(|node| node["lag"]["frames"] != 0)
    {
        assert!(begun.elapsed() < Duration::from_secs(30), "{status}");
    }
    let unknown = set.ask(next, "POST", "/cluster/primary?name=nobody", &[], b"").unwrap();
    assert_eq!(unknown.status, 400);
}

#[test]
fn a_follower_that_has_just_restarted_takes_the_lead_when_it_is_named() {
    let mut set = Set::start();
    for _ in 0..sized(2, 8) {
        let (primary, next) = (set.primary(), (set.primary() + 1) % 3);
        set.kill(next);
        set.begin(next);
        eventually(|| set.is_ready(next) && set.status(primary)["nodes"][next]["state"] == "following");
        let reply = set.ask(primary, "POST", &format!("/cluster/primary?name=node{next}"), &[], b"").unwrap();
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    }
}

#[test]
fn the_last_node_of_a_set_goes_on_alone_with_everything_that_it_had() {
    let mut set = Set::start();
    let last = set.primary();
    let mut written = BTreeMap::new();
    for n in 0..20 {
        assert!(set.put(last, &format!("key{n}"), b"value"));
        written.insert(format!("key{n}"), b"value".to_vec());
    }
    (0..3).filter(|node| *node != last).for_each(|node| set.kill(node));
    let status = |flags: &[&str]| {
        let url = format!("http://localhost:{}", set.ports[last].0);
        let mut command = Process::run(&[&["cluster", "--url", &url, "status"], flags].concat());
        (command.wait().code(), command.output())
    };
    let begun = Instant::now();
    while status(&[]).0 == Some(0) {
        assert!(begun.elapsed() < Duration::from_secs(30));
    }
    let (code, said) = status(&[]);
    assert!(code == Some(1) && said.contains("NOTHING CAN BE WRITTEN: 1 of 3 nodes answer"), "{said}");
    set.says(last, "nothing can be written");
    set.kill(last);
    let data_dir = set.dir.path().join(last.to_string());
    let recover = |flags: &[&str]| {
        let mut command = Process::run(
            &[&["cluster", "recover", "--data-dir", data_dir.to_str().unwrap()], flags].concat(),
        );
        command.wait();
        command.output()
    };
    assert!(recover(&[]).contains("--accept-data-loss"));
    assert!(recover(&["--accept-data-loss"]).contains("does not belong to a replica set any more"));
    let mut alone = Process::serve(&data_dir, &[]);
    let mut connection = connect(alone.address().unwrap()).unwrap();
    for (key, value) in &written {
        let read = connection.request("GET", &format!("/v1/keys/{key}"), &[], b"").unwrap();
        assert_eq!((read.status, &read.body), (200, value));
    }
    assert_eq!(connection.request("PUT", "/v1/keys/new", &[], b"1").unwrap().status / 100, 2);
    drop(alone);
    // Together with nodes with empty directories, it forms a new set.
    for node in (0..3).filter(|node| *node != last) {
        std::fs::remove_dir_all(set.dir.path().join(node.to_string())).unwrap();
    }
    (0..3).for_each(|node| set.begin(node));
    set.primary();
    set.expect(&written);
}

/// Regression: nodes with a peer key waited for each other for ever, because their greetings did not prove it.
#[test]
fn nodes_that_share_a_peer_key_form_a_set() {
    // Any file that all of them can read.
    Set::start_with(&["--peer-key-file", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
}

#[test]
fn a_killed_primary_is_replaced_and_no_confirmed_write_is_lost() {
    let mut set = Set::start();
    let mut written = BTreeMap::new();
    let writes = sized(10, 40);
    for round in 0..sized(2, 3) {
        let primary = set.primary();
        let others: Vec<usize> = (0..3).filter(|node| *node != primary).collect();
        for n in 0..writes {
            if n == writes / 2 {
                set.kill(primary);
            }
            // The other nodes wait for the next primary.
            let (key, value) = (format!("{round}-{n}"), format!("{round} {n}").into_bytes());
            if set.put(others[n % 2], &key, &value) {
                written.insert(key, value);
            }
        }
        // At most the write that was under way is of unknown outcome.
        assert!(written.len() >= (writes - 1) * (round + 1), "{}", written.len());
        set.begin(primary);
        set.primary();
        set.expect(&written);
    }
    // All nodes are killed.
    (0..3).for_each(|node| set.kill(node));
    (0..3).for_each(|node| set.begin(node));
    set.primary();
    set.expect(&written);
}

/// When it continues, it believes that it is the primary until it hears of the other one.
#[test]
fn a_primary_that_stood_still_answers_no_old_value_at_quorum() {
    let set = Set::start_with(&[DEFAULT_ELECTION_TIMEOUT]);
    for round in 0..3 {
        let old = set.primary();
        let (before, after) = (format!("{round} before"), format!("{round} after"));
        assert!(set.put(old, "key", before.as_bytes()));
        set.nodes[old].as_ref().unwrap().signal("STOP");
        let next = (old + 1) % 3;
        let deadline = Deadline::start();
        while !set.put(next, "key", after.as_bytes()) {
            deadline.check();
        }
        thread::scope(|scope| {
            let port = set.ports[old].0;
            let read = move || ask(port, "GET", "/v1/keys/key", &[("x-consistency-level", "QUORUM")], b"");
            let asked: Vec<_> = (0..16).map(|_| scope.spawn(read)).collect();
            // The requests wait in the sockets.
            thread::sleep(Duration::from_millis(200));
            set.nodes[old].as_ref().unwrap().signal("CONT");
            for reply in asked.into_iter().filter_map(|asked| asked.join().unwrap()) {
                let value = String::from_utf8_lossy(&reply.body);
                assert!(reply.status != 200 || value == after, "it read {value:?}");
            }
        });
    }
}

#[test]
fn a_node_that_was_away_for_long_copies_what_the_others_have() {
    let mut set = Set::start();
    let primary = set.primary();
    let away = (primary + 1) % 3;
    set.kill(away);
    let mut written = BTreeMap::new();
    // More than the members keep beside their logs.
    for n in 0..40 {
        let value = vec![n; 1 << 20];
        assert!(set.put(primary, &format!("large{n}"), &value));
        written.insert(format!("large{n}"), value);
    }
    set.begin(away);
    set.expect(&written);
    // From then on its vote counts.
    set.kill((0..3).find(|node| ![primary, away].contains(node)).unwrap());
    assert!(set.put(away, "after", b"1"));
}

#[test]
fn a_node_that_has_lost_its_disk_takes_its_old_place_again() {
    let mut set = Set::start();
    let primary = set.primary();
    let lost = (primary + 1) % 3;
    assert!(set.put(primary, "before", b"1"));
    set.kill(lost);
    std::fs::remove_dir_all(set.dir.path().join(lost.to_string())).unwrap();
    set.begin(lost);
    // It must not vote as the old member. Any node accepts the request.
    let other = (primary + 2) % 3;
    let added = set.add(lost, other);
    assert_eq!(added.status, 200, "{}", String::from_utf8_lossy(&added.body));
    assert_eq!(set.status(primary)["nodes"].as_array().unwrap().len(), 3);
    set.expect(&BTreeMap::from([("before".to_owned(), b"1".to_vec())]));
    // From then on its vote counts.
    set.kill(other);
    assert!(set.put(lost, "after", b"1"));
}

#[test]
fn a_new_node_takes_the_place_of_one_that_works() {
    let mut set = Set::start();
    let primary = set.primary();
    let (old, new) = ((primary + 1) % 3, set.begin_another());
    set.says(new, "does not know this node");
    let replace = |name: usize| {
        let target = format!("/cluster/nodes?url=http://localhost:{}&replaces=node{name}", set.ports[new].0);
        set.ask((primary + 2) % 3, "POST", &target, &[], b"").unwrap().status
    };
    assert_eq!(replace(primary), 400, "it has to hand over first");
    assert_eq!(replace(old), 200);
    set.kill(old);
    let nodes = set.status(primary)["nodes"].clone();
    let names: Vec<_> = nodes.as_array().unwrap().iter().map(|node| node["id"].as_str().unwrap()).collect();
    assert!(names.len() == 3 && !names.contains(&&*format!("node{old}")), "{names:?}");
    // Its vote counts.
    set.kill((primary + 2) % 3);
    assert!(set.put(primary, "after", b"1"));
}

#[test]
fn one_node_does_not_replace_two_members_of_five() {
    let mut set = Set::start();
    let primary = set.primary();
    for _ in 0..2 {
        let node = set.begin_another();
        assert_eq!(set.add(node, primary).status, 200);
    }
    let target = format!("/cluster/nodes?url=http://localhost:{}&replaces=node3", set.ports[4].0);
    assert_eq!(set.ask(primary, "POST", &target, &[], b"").unwrap().status, 400);
    assert_eq!(set.status(primary)["nodes"].as_array().unwrap().len(), 5);
}

#[test]
fn a_removed_node_says_so_and_is_not_ready() {
    let mut set = Set::start();
    let fourth = set.begin_another();
    let primary = set.primary_of(&[0, 1, 2]);
    assert_eq!(set.add(fourth, primary).status, 200);
    set.expect(&BTreeMap::from([("probe".to_owned(), vec![])]));
    let remove = |node: usize| {
        set.ask(primary, "DELETE", &format!("/cluster/nodes/node{node}"), &[], b"").unwrap().status
    };
    assert_eq!(remove(primary), 400, "it has to hand over first");
    assert_eq!(remove(fourth), 200);
    set.says(fourth, "was removed from its replica set");
    let is_ready = || set.ask(fourth, "GET", "/readyz", &[], b"").unwrap().status == 200;
    wait_up_to(Duration::from_secs(30), "the removal", || {
        (!is_ready()).then_some(()).ok_or("the node is ready")
    });
    // The others need each other.
    assert_eq!(remove((primary + 1) % 3), 400);
}

/// Without its votes it could become the primary without the latest writes.
#[test]
fn a_member_without_its_ledger_does_not_start() {
    let mut set = Set::start();
    let node = (set.primary() + 1) % 3;
    set.kill(node);
    std::fs::remove_dir_all(set.dir.path().join(node.to_string()).join("set")).unwrap();
    set.begin(node);
    set.says(node, "the folder `set` is missing");
    let status = set.nodes[node].as_mut().unwrap().wait();
    assert!(!status.success());
    set.nodes[node] = None;
    assert!(set.put(set.primary(), "after", b"1"));
}

#[test]
fn a_replica_outside_of_the_set_follows_it_whichever_node_dies() {
    let mut set = Set::start();
    let primary = set.primary();
    let followed = (primary + 1) % 3;
    let dir = tempfile::tempdir().unwrap();
    let url = format!("http://localhost:{}", set.ports[followed].0);
    let mut replica = Process::serve(&dir.path().join("data"), &["--replica-of", &url]);
    let port = replica.address().unwrap().port();
    let write = |key: &str| {
        let begun = Instant::now();
        while ask(port, "PUT", &format!("/v1/keys/{key}"), &[], b"1").is_none_or(|reply| reply.status >= 300)
        {
            assert!(begun.elapsed() < Duration::from_secs(60), "{}", replica.output());
            thread::sleep(Duration::from_millis(20));
        }
        while ask(port, "GET", &format!("/v1/keys/{key}"), &[], b"").unwrap().status != 200 {
            assert!(begun.elapsed() < Duration::from_secs(60), "{}", replica.output());
            thread::sleep(Duration::from_millis(20));
        }
    };
    write("before");
    // There would be two primaries.
    assert_eq!(ask(port, "POST", "/v1/promote", &[], b"").unwrap().status, 400);
    set.kill(followed);
    write("after");
}

#[test]
fn two_nodes_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let mut node = Process::serve(&data_dir, &["--peers", "localhost:1"]);
    node.wait();
    assert!(node.output().contains("--replica-of"), "{}", node.output());
}
