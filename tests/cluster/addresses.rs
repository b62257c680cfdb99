//! Members that move, and members that come back from an old copy.

use std::process::Command;

use super::sentinel::all_name;
use crate::support::{
    Book, Cluster, Node,
    ports::free_address,
    wait::{eventually, wait_for},
};

/// Waits until all nodes list all nodes at their ports, and as working.
fn all_list_their_ports(set: &Cluster) {
    wait_for("the addresses", || {
        set.running().try_for_each(|asked| {
            let status = set[asked].status();
            let is_listed = |node: usize| {
                let listed = &status["nodes"][node];
                listed["url"] == set[node].url()
                    && listed["redis"] == format!("localhost:{}", set[node].resp.port())
                    && ["ready", "following"].contains(&listed["state"].as_str().unwrap_or_default())
            };
            (0..3).all(is_listed).then_some(()).ok_or(status.to_string())
        })
    });
}

/// Regression: the set kept calling the old addresses, and Sentinel named a dead port.
#[test]
fn new_addresses_of_one_member_and_of_all_are_adopted() {
    let mut set = Cluster::set(&[]);
    let moved = (set.primary() + 1) % 3;
    let written = Book::filled(set[moved].at, [("key", "value")]);
    // The others still have the moved member's old address in `--peers`.
    set[moved].kill();
    set[moved].renumber();
    set[moved].spawn();
    all_list_their_ports(&set);
    set.transfer(moved);
    all_name(&set, moved);

    set.iter_mut().for_each(Node::kill);
    set.iter_mut().for_each(Node::renumber);
    set.update_peers(0);
    set.iter_mut().for_each(Node::spawn);
    all_list_their_ports(&set);
    set.expect(&written);

    // Changes only the Redis port.
    let primary = set.primary();
    let changed = (primary + 1) % 3;
    set[changed].kill();
    set[changed].at.resp = free_address();
    set[changed].spawn();
    all_list_their_ports(&set);

    // Changes the host name, while the old one still answers.
    let name = format!("http://{}", set[changed].http);
    set[changed].kill();
    set[changed].spawn_with(&["--advertise", &name]);
    eventually(|| (0..3).all(|node| set[node].status()["nodes"][changed]["url"] == name));
}

/// Regression: the member was listed as `following`, and never got the missing writes.
#[test]
fn a_member_from_an_old_copy_does_not_lead_and_gets_what_it_lacks() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    let (stale, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let (dir, copy) = (set[stale].data_dir.clone(), set.site.path("copy"));
    set[stale].kill();
    assert!(Command::new("cp").arg("-a").args([&dir, &copy]).status().unwrap().success());
    set[stale].spawn();
    set.settle();
    // Only the primary and the member that will lose them have these writes.
    set[other].signal("STOP");
    let written = Book::filled(set[primary].at, (0..20).map(|n| (format!("key{n}"), [n])));
    set[stale].kill();
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&copy, &dir).unwrap();
    set[stale].spawn();
    written.wait_on(set[stale].at);
    set[other].signal("CONT");
    set[stale].wait_ready();
    set[primary].kill();
    set.primary();
    set.expect(&written);
}

/// Regression: the set shrank to two nodes, and the primary became its own spare.
#[test]
fn a_member_replaces_no_other_one_and_is_no_spare() {
    let set = Cluster::set(&[]);
    let primary = set.primary();
    let (one, other) = ((primary + 1) % 3, (primary + 2) % 3);
    for old in [other, one, primary] {
        let target = format!("/cluster/nodes?url={}&replaces=node{old}", set[one].url());
        assert_eq!(set[primary].request("POST", &target, b"").status, 400, "{target}");
    }
    for node in 0..3 {
        let status = set[node].status();
        assert!(status["nodes"][2].is_object() && status["spares"][0].is_null(), "{status}");
    }
}
