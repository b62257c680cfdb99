//! Commands that change the members.

use std::{thread, time::Duration};

use crate::support::{Book, Cluster, ReplyExt, budget, client::Reply, wait::wait_up_to};

/// Starts one more node, and waits until it asks to be added.
pub(super) fn start_spare(set: &mut Cluster) -> usize {
    let spare = set.plan_spare();
    set[spare].spawn();
    set[spare].says("does not know this node");
    spare
}

/// Adds this node to the set.
pub(super) fn add(set: &Cluster, node: usize, through: usize) -> Reply {
    set[node].says("does not know this node");
    set[through].request("POST", &format!("/cluster/nodes?url={}", set[node].url()), b"")
}

/// Asks for two replacements at once, each a pair of a follower and a new node. Returns how many succeed, and how many nodes remain.
fn replace_twice(pairs: [(usize, usize); 2]) -> (usize, usize) {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let new = [start_spare(&mut set), start_spare(&mut set)];
    let primary = set.primary_of(&[0, 1, 2]);
    let asked = pairs.map(|(follower, by)| {
        let (old, at) = ((primary + 1 + follower) % 3, set[primary].at);
        let target = format!("/cluster/nodes?url={}&replaces=node{old}", set[new[by]].url());
        thread::spawn(move || at.request("POST", &target, b"").status)
    });
    let succeeded =
        asked.into_iter().map(|asked| asked.join().unwrap()).filter(|status| *status == 200).count();
    (succeeded, set[primary].status()["nodes"].as_array().unwrap().len())
}

#[test]
fn one_new_node_replaces_only_one_member() {
    assert_eq!(replace_twice([(0, 0), (1, 0)]), (1, 3));
}

#[test]
fn a_member_is_replaced_only_once() {
    assert_eq!(replace_twice([(0, 0), (0, 1)]), (1, 3));
}

#[test]
fn a_node_that_has_lost_its_disk_takes_its_old_place_again() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let lost = (primary + 1) % 3;
    let written = Book::filled(set[primary].at, [("before", "1")]);
    set[lost].kill();
    set[lost].lose_disk();
    set[lost].spawn();
    // The emptied node must not vote as the old member. Any node accepts the request.
    let other = (primary + 2) % 3;
    let added = add(&set, lost, other);
    assert_eq!(added.status, 200, "{}", added.text());
    assert_eq!(set[primary].status()["nodes"].as_array().unwrap().len(), 3);
    set.expect(&written);
    // From then on its vote counts.
    set[other].kill();
    assert!(set[lost].try_put("after", b"1"));
}

#[test]
fn a_new_node_takes_the_place_of_one_that_works() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let (old, new) = ((primary + 1) % 3, start_spare(&mut set));
    let replace = |name: usize| {
        let target = format!("/cluster/nodes?url={}&replaces=node{name}", set[new].url());
        set[(primary + 2) % 3].request("POST", &target, b"").status
    };
    assert_eq!(replace(primary), 400, "it has to hand over first");
    assert_eq!(replace(old), 200);
    set[old].kill();
    let nodes = set[primary].status()["nodes"].clone();
    let names: Vec<_> = nodes.as_array().unwrap().iter().map(|node| node["id"].as_str().unwrap()).collect();
    assert!(names.len() == 3 && !names.contains(&&*format!("node{old}")), "{names:?}");
    // The new node's vote counts.
    set[(primary + 2) % 3].kill();
    assert!(set[primary].try_put("after", b"1"));
}

#[test]
fn one_node_does_not_replace_two_members_of_five() {
    budget::reserve(5);
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    for _ in 0..2 {
        let node = start_spare(&mut set);
        assert_eq!(add(&set, node, primary).status, 200);
    }
    let target = format!("/cluster/nodes?url={}&replaces=node3", set[4].url());
    assert_eq!(set[primary].request("POST", &target, b"").status, 400);
    assert_eq!(set[primary].status()["nodes"].as_array().unwrap().len(), 5);
}

#[test]
fn a_removed_node_says_so_and_is_not_ready() {
    let mut set = Cluster::set(&[]);
    let fourth = start_spare(&mut set);
    let primary = set.primary_of(&[0, 1, 2]);
    let written = Book::filled(set[primary].at, [("before", "1")]);
    assert_eq!(add(&set, fourth, primary).status, 200);
    set.expect(&written);
    let remove =
        |node: usize| set[primary].request("DELETE", &format!("/cluster/nodes/node{node}"), b"").status;
    assert_eq!(remove(primary), 400, "it has to hand over first");
    assert_eq!(remove(fourth), 200);
    set[fourth].says("was removed from its replica set");
    let is_ready = || set[fourth].request("GET", "/readyz", b"").status == 200;
    wait_up_to(Duration::from_secs(30), "the removal", || {
        (!is_ready()).then_some(()).ok_or("the node is ready")
    });
    // The others need each other.
    assert_eq!(remove((primary + 1) % 3), 400);
}
