//! Members that move, and members that come back from an old copy.

use std::{collections::BTreeMap, process::Command};

use super::Set;
use crate::support::{
    ports::free_ports,
    wait::{eventually, wait_for},
};

impl Set {
    fn new_ports(&mut self, node: usize) {
        let ports = free_ports(2);
        self.ports[node] = (ports[0], ports[1]);
    }

    /// Waits until all nodes list all nodes at their ports, and as working.
    fn all_list_their_ports(&self) {
        wait_for("the addresses", || {
            self.running().try_for_each(|asked| {
                let status = self.status(asked);
                let is_listed = |node: usize| {
                    let (listed, (http, resp)) = (&status["nodes"][node], self.ports[node]);
                    listed["url"] == format!("http://localhost:{http}")
                        && listed["redis"] == format!("localhost:{resp}")
                        && ["ready", "following"].contains(&listed["state"].as_str().unwrap_or_default())
                };
                (0..3).all(is_listed).then_some(()).ok_or(status.to_string())
            })
        });
    }
}

/// Regression: the set kept calling the old addresses, and Sentinel named a dead port.
#[test]
fn new_addresses_of_one_member_and_of_all_are_adopted() {
    let mut set = Set::start();
    let moved = (set.primary() + 1) % 3;
    assert!(set.put(moved, "key", b"value"));
    // The others still have its old address in `--peers`.
    set.kill(moved);
    set.new_ports(moved);
    set.begin(moved);
    set.all_list_their_ports();
    set.transfer(moved);
    set.all_name(moved);

    (0..3).for_each(|node| set.kill(node));
    (0..3).for_each(|node| set.new_ports(node));
    set.peers = set.ports.iter().map(|(http, _)| *http).collect();
    (0..3).for_each(|node| set.begin(node));
    set.all_list_their_ports();
    set.expect(&BTreeMap::from([("key".to_owned(), b"value".to_vec())]));

    // Only the Redis port.
    let primary = set.primary();
    let changed = (primary + 1) % 3;
    set.kill(changed);
    set.ports[changed].1 = free_ports(1)[0];
    set.begin(changed);
    set.all_list_their_ports();

    // Another name, while the old one still answers.
    let name = format!("http://127.0.0.1:{}", set.ports[changed].0);
    set.kill(changed);
    set.begin_with(changed, &["--advertise", &name]);
    eventually(|| (0..3).all(|node| set.status(node)["nodes"][changed]["url"] == name));
}

/// Regression: it was listed as `following`, and never got the missing writes.
#[test]
fn a_member_from_an_old_copy_does_not_lead_and_gets_what_it_lacks() {
    let mut set = Set::start();
    let primary = set.primary();
    let (stale, other) = ((primary + 1) % 3, (primary + 2) % 3);
    let (dir, copy) = (set.dir.path().join(stale.to_string()), set.dir.path().join("copy"));
    set.kill(stale);
    assert!(Command::new("cp").arg("-a").args([&dir, &copy]).status().unwrap().success());
    set.begin(stale);
    set.settle();
    // Only the primary and the member that will lose them have these writes.
    set.nodes[other].as_ref().unwrap().signal("STOP");
    let written: BTreeMap<_, _> = (0..20).map(|n| (format!("key{n}"), vec![n])).collect();
    written.iter().for_each(|(key, value)| assert!(set.put(primary, key, value)));
    set.kill(stale);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&copy, &dir).unwrap();
    set.begin(stale);
    eventually(|| written.iter().all(|(key, value)| set.get(stale, key).as_ref() == Some(value)));
    set.nodes[other].as_ref().unwrap().signal("CONT");
    eventually(|| set.is_ready(stale));
    set.kill(primary);
    set.primary();
    set.expect(&written);
}

/// Regression: the set shrank to two nodes, and the primary became its own spare.
#[test]
fn a_member_replaces_no_other_one_and_is_no_spare() {
    let set = Set::start();
    let primary = set.primary();
    let (one, other) = ((primary + 1) % 3, (primary + 2) % 3);
    for old in [other, one, primary] {
        let target = format!("/cluster/nodes?url=http://localhost:{}&replaces=node{old}", set.ports[one].0);
        assert_eq!(set.ask(primary, "POST", &target, &[], b"").unwrap().status, 400, "{target}");
    }
    for node in 0..3 {
        let status = set.status(node);
        assert!(status["nodes"][2].is_object() && status["spares"][0].is_null(), "{status}");
    }
}
