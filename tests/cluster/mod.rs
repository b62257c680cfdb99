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
mod exports;
mod failover;
mod forced;
mod format;
mod founding;
mod lease;
mod locks;
mod members;
mod messages;
mod modes;
mod nemesis;
mod network;
mod never_evict;
mod overview;
mod primary_port;
mod read_replicas;
mod reads;
mod redis_cluster;
mod scripts;
mod sentinel;
mod sets;
mod settings;
mod status;
mod time;
mod users;
mod verdict;
mod version;
mod warmth;
mod zones;

use std::{thread, time::Duration};

use crate::support::{
    Book, Cluster, Node, ReplyExt,
    endpoint::{ALL, JSON, QUORUM},
    node::DEFAULT_ELECTION_TIMEOUT,
    size::sized,
    wait::{eventually, wait_up_to},
};

#[test]
fn any_node_takes_any_request_and_a_write_is_on_most_disks() {
    let set = Cluster::set(&[]);
    let primary = set.primary();
    for node in 0..3 {
        let body = format!("{{\"key\":\"user:{node}\",\"value\":\"John Doe\"}}");
        let reply = set[node].ask("POST", "/set", &[JSON, QUORUM], body.as_bytes());
        let reply = reply.unwrap();
        assert_eq!((reply.status, reply.header("emberkeep-acks")), (200, Some("2/3")));
        for reader in 0..3 {
            let read = set[reader].ask("GET", &format!("/get?key=user:{node}"), &[QUORUM], b"").unwrap();
            assert_eq!((read.status, &*read.body), (200, &b"John Doe"[..]));
        }
    }
    let status = set[(primary + 1) % 3].status();
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(status["primary"], format!("node{primary}"));
}

#[test]
fn the_level_all_reaches_every_node_and_is_refused_while_one_is_missing() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    for round in 0..sized(6, 20) {
        let value = round.to_string();
        let written = set[round % 3].ask("PUT", "/v1/keys/all", &[ALL], value.as_bytes()).unwrap();
        assert_eq!((written.status / 100, written.header("emberkeep-acks")), (2, Some("3/3")));
        // All nodes have it at once.
        (0..3).for_each(|node| assert_eq!(set[node].get("all"), Some(value.clone().into())));
    }
    set[(primary + 1) % 3].kill();
    let batch = br#"{"ops":[{"op":"put","key":"batch","value":"1"}]}"#;
    let status = set[primary].ask("POST", "/v1/batch", &[ALL], batch).unwrap().status;
    assert_eq!(
        status,
        if set[primary].get("batch").is_some() { 504 } else { 503 },
        "503 promises that nothing was written"
    );
    // In the first second the primary does not know that the node is gone. Then the outcome is unknown.
    let refused = wait_up_to(Duration::from_secs(30), "a known outcome", || {
        let reply = set[primary].ask("PUT", "/v1/keys/all", &[ALL], b"late").unwrap();
        if reply.status == 504 { Err(reply.text()) } else { Ok(reply) }
    });
    assert!(
        refused.status == 503 && refused.text().contains(&set[(primary + 1) % 3].name),
        "{}",
        refused.text()
    );
    assert_eq!(set[primary].ask("GET", "/v1/keys/all", &[ALL], b"").unwrap().status, 503);
    assert!(set[primary].try_put("all", b"most"));
}

#[test]
fn the_primary_hands_over_to_the_node_that_an_operator_names() {
    let set = Cluster::set(&[]);
    let primary = set.primary();
    let next = (primary + 1) % 3;
    let target = format!("/cluster/primary?name=node{next}");
    // Any node accepts the request.
    let asked = set[(primary + 2) % 3].request("POST", &target, b"");
    assert_eq!(asked.status, 200, "{}", asked.text());
    assert_eq!(set.primary(), next);
    assert!(set[primary].try_put("after", b"1"));
    // The primary knows the state of the others, and any node asks it.
    set[primary].wait_json(Duration::from_secs(30), "/cluster/status", "no lag", |status| {
        status["nodes"].as_array().unwrap().iter().all(|node| node["lag"]["frames"] == 0)
    });
    let unknown = set[next].request("POST", "/cluster/primary?name=nobody", b"");
    assert_eq!(unknown.status, 400);
}

#[test]
fn a_follower_that_has_just_restarted_takes_the_lead_when_it_is_named() {
    let mut set = Cluster::set(&[]);
    for _ in 0..sized(2, 8) {
        let (primary, next) = (set.primary(), (set.primary() + 1) % 3);
        set[next].kill();
        set[next].spawn();
        eventually(|| set[next].is_ready() && set[primary].status()["nodes"][next]["state"] == "following");
        let reply = set[primary].request("POST", &format!("/cluster/primary?name=node{next}"), b"");
        assert_eq!(reply.status, 200, "{}", reply.text());
    }
}

#[test]
fn the_last_node_of_a_set_goes_on_alone_with_everything_that_it_had() {
    let mut set = Cluster::set(&[]);
    let last = set.primary();
    let written = Book::filled(set[last].at, (0..20).map(|n| (format!("key{n}"), "value")));
    (0..3).filter(|node| *node != last).for_each(|node| set[node].kill());
    wait_up_to(Duration::from_secs(30), "the lost quorum", || {
        set[last].run("cluster status").ok().err().ok_or("all is well")
    });
    set[last].run("cluster status").is(1, &["NOTHING CAN BE WRITTEN: 1 of 3 nodes answer"]);
    set[last].says("nothing can be written");
    set[last].kill();
    assert!(set[last].run_offline("cluster recover").text().contains("--accept-data-loss"));
    set[last]
        .run_offline("cluster recover --accept-data-loss")
        .is(0, &["does not belong to a replica set any more"]);
    let alone = set.site.start(&set[last].data_dir, &[]);
    written.verify(alone.at, &[]);
    alone.put("new", b"1");
    drop(alone);
    // Together with nodes with empty directories, it forms a new set.
    for node in (0..3).filter(|node| *node != last) {
        set[node].lose_disk();
    }
    set.iter_mut().for_each(Node::spawn);
    set.primary();
    set.expect(&written);
}

/// Regression: nodes with a peer key waited for each other for ever, because their greetings did not prove it.
#[test]
fn nodes_that_share_a_peer_key_form_a_set() {
    // Any file that all of them can read.
    Cluster::set(&["--peer-key-file", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")]);
}

#[test]
fn a_killed_primary_is_replaced_and_no_confirmed_write_is_lost() {
    let mut set = Cluster::set(&[]);
    let mut written = Book::default();
    let writes = sized(10, 40);
    for round in 0..sized(2, 3) {
        let primary = set.primary();
        let others: Vec<usize> = (0..3).filter(|node| *node != primary).collect();
        for n in 0..writes {
            if n == writes / 2 {
                set[primary].kill();
            }
            // The other nodes wait for the next primary.
            let (key, value) = (format!("{round}-{n}"), format!("{round} {n}").into_bytes());
            eventually(|| written.put(&mut set[others[n % 2]].client(), &key, &value).unwrap().status != 503);
        }
        // At most the write that was under way is of unknown outcome.
        assert!(written.acknowledged.len() >= (writes - 1) * (round + 1), "{}", written.acknowledged.len());
        set[primary].spawn();
        set.primary();
        set.expect(&written);
    }
    // All nodes are killed.
    set.iter_mut().for_each(Node::kill);
    set.iter_mut().for_each(Node::spawn);
    set.primary();
    set.expect(&written);
}

/// When it continues, it believes that it is the primary until it hears of the other one.
#[test]
fn a_primary_that_stood_still_answers_no_old_value_at_quorum() {
    let set = Cluster::set(&[DEFAULT_ELECTION_TIMEOUT]);
    for round in 0..3 {
        let old = set.primary();
        let (before, after) = (format!("{round} before"), format!("{round} after"));
        assert!(set[old].try_put("key", before.as_bytes()));
        set[old].signal("STOP");
        let next = (old + 1) % 3;
        set[next].insist("PUT", "/v1/keys/key", after.as_bytes());
        thread::scope(|scope| {
            let at = set[old].at;
            let read = move || at.ask("GET", "/v1/keys/key", &[QUORUM], b"");
            let asked: Vec<_> = (0..16).map(|_| scope.spawn(read)).collect();
            // The requests wait in the sockets.
            thread::sleep(Duration::from_millis(200));
            set[old].signal("CONT");
            for reply in asked.into_iter().filter_map(|asked| asked.join().unwrap().ok()) {
                let value = reply.text();
                assert!(reply.status != 200 || value == after, "it read {value:?}");
            }
        });
    }
}

#[test]
fn a_node_that_was_away_for_long_copies_what_the_others_have() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let away = (primary + 1) % 3;
    set[away].kill();
    // More than the members keep beside their logs.
    let written = Book::filled(set[primary].at, (0..40).map(|n| (format!("large{n}"), vec![n; 1 << 20])));
    set[away].spawn();
    set.expect(&written);
    // From then on its vote counts.
    set[(0..3).find(|node| ![primary, away].contains(node)).unwrap()].kill();
    assert!(set[away].try_put("after", b"1"));
}

/// Without its votes it could become the primary without the latest writes.
#[test]
fn a_member_without_its_ledger_does_not_start() {
    let mut set = Cluster::set(&[]);
    let node = (set.primary() + 1) % 3;
    set[node].kill();
    std::fs::remove_dir_all(set[node].data_dir.join("set")).unwrap();
    set[node].spawn();
    set[node].says("the folder `set` is missing");
    set[node].end().ok().unwrap_err();
    assert!(set[set.primary()].try_put("after", b"1"));
}

#[test]
fn two_nodes_are_refused() {
    let (mut first, mut second) = (Node::start(&[]), Node::new(&[]));
    first.put("key", b"1");
    first.kill();
    first.set_flags(&["--peers", &second.url()]).refused().is(2, &["--replica-of"]);

    // An empty node waits for its only peer, which may be a single node that founds a set.
    first.lose_disk();
    second.set_flags(&["--peers", "localhost:1"]).spawn();
    first.refused().is(2, &["--replica-of"]);
}
