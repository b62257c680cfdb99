//! Read replicas of a set or in a chain: none is promoted beside a node that takes writes.

use std::{fs, thread};

use super::members::start_spare;
use crate::support::{Cluster, Node, Site, budget, wait::eventually};

/// A read replica that has received a write.
fn replica_of(node: &Node) -> Node {
    node.insist("PUT", "/v1/keys/before", b"1");
    let replica = node.start_replica(&[]);
    replica.insist("GET", "/v1/keys/before", b"");
    replica
}

fn restart_without(replica: &mut Node, followed: &mut Node) {
    replica.kill();
    followed.kill();
    replica.spawn();
    replica.says("cannot reach");
    replica.wait_serving();
}

/// Returns the HTTP statuses of both promotions.
fn promote_at_once(first: &Node, second: &Node) -> [u16; 2] {
    thread::scope(|scope| {
        let promotions = [first.at, second.at]
            .map(|at| scope.spawn(move || at.request("POST", "/v1/promote", b"").status));
        promotions.map(|promotion| promotion.join().unwrap())
    })
}

fn has_stored(replica: &Node, member: &Node) -> bool {
    let role: serde_json::Value =
        serde_json::from_slice(&fs::read(replica.data_dir.join("ROLE")).unwrap()).unwrap();
    role["sources"]["nodes"].to_string().contains(&format!(":{}\"", member.http.port()))
}

#[test]
fn a_replica_outside_of_the_set_follows_it_whichever_node_dies() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let followed = (primary + 1) % 3;
    let replica = set[followed].start_replica(&[]);
    let write = |key: &str| {
        replica.insist("PUT", &format!("/v1/keys/{key}"), b"1");
        replica.insist("GET", &format!("/v1/keys/{key}"), b"");
    };
    write("before");
    // There would be two primaries.
    assert_eq!(replica.request("POST", "/v1/promote", b"").status, 400);
    set[followed].kill();
    // The replica waits some seconds before it follows another member.
    assert_eq!(replica.request("POST", "/v1/promote", b"").status, 400);
    write("after");
}

#[test]
fn a_read_replica_that_restarts_while_its_member_is_down_follows_another_one() {
    let mut set = Cluster::set(&[]);
    let mut replica = replica_of(&set[0]);
    restart_without(&mut replica, &mut set[0]);
    set[1].insist("PUT", "/v1/keys/after", b"1");
    replica.insist("GET", "/v1/keys/after", b"");
}

/// Regression: it ignored only a flag that named the last member that it had tried, and otherwise stopped taking writes.
#[test]
fn a_promoted_replica_of_a_set_stays_the_primary_with_its_old_flag() {
    let mut set = Cluster::set(&[]);
    let mut replica = replica_of(&set[0]);
    set[0].kill();
    set[1].insist("PUT", "/v1/keys/after", b"1");
    replica.insist("GET", "/v1/keys/after", b"");
    // The replica follows one of these two now.
    set[1..].iter_mut().for_each(Node::kill);
    replica.insist("POST", "/v1/promote/force", b"");
    for _ in 0..2 {
        replica.restart();
        assert_eq!(replica.info("role"), "master");
    }
}

#[test]
fn a_replica_that_was_pointed_elsewhere_and_promoted_stays_the_primary_with_its_old_flag() {
    budget::reserve(3);
    let mut primary = Site::new().start("primary", &[]);
    let (first, mut second) = (replica_of(&primary), replica_of(&primary));
    primary.kill();
    first.insist("POST", "/v1/promote/force", b"");
    assert_eq!(second.say(&format!("REPLICAOF 127.0.0.1 {}", first.resp.port())), "+OK");
    first.insist("PUT", "/v1/keys/after", b"1");
    second.insist("GET", "/v1/keys/after", b"");
    second.insist("POST", "/v1/promote", b"");
    second.restart();
    assert_eq!(second.info("role"), "master");

    // The same flag is a new decision once the node has run without it.
    second.set_flags(&[]).restart();
    second.set_flags(&["--replica-of", &primary.url()]).restart();
    assert_eq!(second.info("role"), "slave");
}

#[test]
fn a_connected_replica_stores_its_members_also_after_a_replacement() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let replica = replica_of(&set[primary]);
    let is_stored = |node: &Node| has_stored(&replica, node);
    eventually(|| set.iter().all(is_stored));
    let (old, new) = ((primary + 1) % 3, start_spare(&mut set));
    set[primary].run(&format!("cluster replace node{old} {}", set[new].url())).is(0, &[]);
    eventually(|| is_stored(&set[new]) && !is_stored(&set[old]));
}

#[test]
fn the_end_of_a_chain_asks_all_members_of_its_set() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let mut middle = replica_of(&set[0]);
    let mut end = replica_of(&middle);
    set[0].kill();
    restart_without(&mut end, &mut middle);
    end.run("promote --force").is(2, &["while a member answers"]);
}

#[test]
fn a_replica_that_refuses_the_limit_of_its_primary_is_promoted_only_while_that_is_down() {
    let mut primary = Node::start(&["--max-memory=16MiB"]);
    primary.put("before", b"1");
    let replica = primary.start_replica(&["--max-memory=16MiB"]);
    replica.insist("GET", "/v1/keys/before", b"");
    primary.set_flags(&["--max-memory=32MiB"]).restart();
    replica.says("this replica does not follow");
    replica.run("promote").is(2, &["does not hand over", "--max-memory"]);
    replica.run("promote --force").is(2, &["takes writes", "stop that server first"]);
    primary.put("after", b"1");
    primary.kill();
    replica.run("promote --force").is(0, &[]);
}

#[test]
fn a_replica_that_an_outdated_flag_returns_to_a_dead_primary_is_not_promoted_beside_the_new_one() {
    let mut old = Node::start(&[]);
    let [mut replica, new] = [(); 2].map(|()| replica_of(&old));
    old.kill();
    new.run("promote --force").is(0, &[]);
    replica.set_flags(&["--replica-of", &new.url()]).restart();
    eventually(|| replica.health().contains("follows http"));
    replica.set_flags(&["--replica-of", &old.url()]).restart();
    replica.run("promote --force").is(2, &["takes writes for this data"]);
}

#[test]
fn the_verdict_names_two_nodes_that_follow_each_other_until_one_is_promoted() {
    let mut old = Node::start(&[]);
    let new = replica_of(&old);
    old.set_flags(&["--replica-of", &new.url()]).restart();
    for node in [&old, &new] {
        eventually(|| node.health().contains("none is the primary"));
    }
    new.run("promote").is(0, &["nothing is lost"]);
    eventually(|| !old.health().contains("none is the primary"));
    old.insist("PUT", "/v1/keys/after", b"1");
}

#[test]
fn two_nodes_that_follow_each_other_do_not_both_take_writes_after_promotions_at_once() {
    let mut old = Node::start(&[]);
    let mut new = replica_of(&old);
    // As after a handover, each knows the other by its IP address.
    let [to_old, to_new] = [&old, &new].map(|node| format!("http://{}", node.http));
    new.set_flags(&["--replica-of", &to_old]).restart();
    old.set_flags(&["--replica-of", &to_new]).restart();
    for node in [&old, &new] {
        eventually(|| node.health().contains("follows http"));
    }
    promote_at_once(&old, &new);
    let roles = [&old, &new].map(|node| node.info("role"));
    assert_ne!(roles, ["master", "master"]);
}

#[test]
fn the_third_replica_of_a_chain_forwards_writes() {
    budget::reserve(4);
    let mut chain = vec![Node::start(&[])];
    (0..3).for_each(|last| chain.push(replica_of(&chain[last])));
    assert!(chain[3].try_put("key", b"1"));
    assert!(chain[0].get("key").is_some());
}

#[test]
fn a_primary_hands_over_to_only_one_of_two_replicas_that_ask_at_once() {
    for _ in 0..5 {
        let primary = Node::start(&[]);
        let replicas = [(); 2].map(|()| replica_of(&primary));
        // Both requests wait in the sockets of the frozen primary.
        primary.signal("STOP");
        let promotions = [replicas[0].at, replicas[1].at]
            .map(|at| thread::spawn(move || at.request("POST", "/v1/promote", b"").status));
        for (replica, promotion) in replicas.iter().zip(&promotions) {
            eventually(|| replica.json("/v1/log/status")["primary"].is_null() || promotion.is_finished());
        }
        primary.signal("CONT");
        let statuses = promotions.map(|promotion| promotion.join().unwrap());
        assert!(statuses.contains(&400), "{statuses:?}");
    }
}
