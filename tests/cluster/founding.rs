//! A single node becomes a replica set, and keeps its data.

use std::{fs, os::unix::fs::symlink, process::Command};

use crate::support::{Cluster, Node, ReplyExt, Site, endpoint::ONE, wait::wait_for};

/// The command of a node without its `--data-dir`.
fn in_default_directory(node: &Node) -> Command {
    let usual = node.command();
    let is_kept = |word: &&std::ffi::OsStr| *word != "--data-dir" && *word != node.data_dir.as_os_str();
    node.site.command(usual.get_args().filter(is_kept))
}

fn spawn_in_default_directory(node: &mut Node) {
    let mut command = in_default_directory(node);
    node.spawn_by(&mut command);
}

fn wait_for_copy(node: &Node) {
    assert_eq!(wait_for("the copy", || node.client().ok("GET", "/v1/keys/old", &[ONE], b"")).text(), "kept");
}

/// Regression: it began empty in a subdirectory.
#[test]
fn a_single_node_that_gets_peers_does_not_leave_the_data_in_its_default_directory_behind() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start("emberkeep-data", &[]).put("old", b"kept").status, 201);
    let mut joiner = set.site.node("joiner", &["--join", &set[1].url()]);
    for node in [&mut joiner, &mut set[0]] {
        spawn_in_default_directory(node);
        assert!(!node.serves(), "{} has started", node.name);
        node.end().is(2, &["--data-dir ./emberkeep-data"]);
    }

    set[0].data_dir = set.site.path("emberkeep-data");
    set[0].spawn();
    set[0].says("waiting for the other members");
    set[1..].iter_mut().for_each(spawn_in_default_directory);
    set.iter_mut().for_each(Node::wait_serving);
    set.iter().for_each(wait_for_copy);
}

#[test]
fn a_node_joins_a_single_one_that_runs_in_the_same_working_directory() {
    let first = Site::new().start("emberkeep-data", &[]);
    let mut second = first.site.node("second", &["--join", &first.url()]);
    spawn_in_default_directory(&mut second);
    second.says("this replica set is in the cluster");
}

/// Regression: the founder stayed alone, and its verdict was only a note.
#[test]
fn a_founder_gives_a_copy_to_the_second_node_and_names_the_third_if_that_dies_at_once() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    assert_eq!(set.site.start(&set[0].data_dir, &[]).put("old", b"kept").status, 201);
    set[1..].iter_mut().for_each(Node::spawn);
    // This startup fails after the greeting, so the founder has invited no node yet.
    let ledger = set[0].data_dir.join("set");
    symlink("nowhere", &ledger).unwrap();
    set[0].refused().is(5, &["cannot open the ledger"]);
    fs::remove_file(ledger).unwrap();
    set[2].kill();

    set[0].serve();
    wait_for_copy(&set[1]);
    set[0].wait_status("the warning", |status| {
        status["verdict"]["level"] == "warn" && status["verdict"]["findings"].to_string().contains("node2")
    });
    set[2].serve();
    wait_for_copy(&set[2]);
    set[0].wait_status("a whole set", |status| status["verdict"]["survives_failures"] == 1);
}
