//! A directory that follows, joins or is restored has the format version of its source. New data has the newest.

use std::fs;

use emberkeep_storage::format::FORMAT_VERSION_LATEST;
use serde_json::Value;

use crate::support::{Cluster, Node, ReplyExt, Security, Site, wait::eventually};

fn format_of(node: &Node) -> Value {
    node.json("/v1/log/status")["format_version"].take()
}

fn fail_after_creating_the_data_set(node: &mut Node) {
    fs::write(node.site.path("file"), "").unwrap();
    node.spawn_with(&["--max-resident=64MiB", "--tier-dir=file"]);
    node.says("cannot create the tier");
    node.end();
}

#[test]
fn copies_take_the_format_of_their_source() {
    let site = Site::with(Security::MutualTls);
    let primary = site.start("primary", &["--format-version", "2"]);
    let url = primary.url();
    let replica = primary.start_replica(&[]);
    replica.wait_ready();
    for version in [2, 3] {
        site.run(&format!("cluster upgrade --to {version} --url {url}")).is(0, &[]);
        eventually(|| format_of(&replica) == version);
        for (flag, backup) in [("", "directory"), ("--file ", "file")] {
            let copy = format!("{backup}-{version}");
            site.run(&format!("backup {url} {flag}{backup}")).is(0, &[]);
            site.run(&format!("restore {backup} --to {copy}")).is(0, &[]);
            assert_eq!(format_of(&site.start(&copy, &[])), version, "{backup}");
            // A file that preview 3 can read shows version 2 only by its content.
            primary.say("RPUSH list element");
        }
    }
    let joined = site.start("joined", &["--join", &url]);
    joined.wait_ready();
    eventually(|| format_of(&joined) == 3);
}

/// Regression: the others stayed at version 1, in which their primary could not store its password.
#[test]
fn a_new_member_has_the_format_of_a_founder_that_dies_at_once() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    set.iter_mut().for_each(Node::spawn);
    set[1].wait_serving();
    set[0].kill();
    set[2].wait_serving();
    assert_eq!([format_of(&set[1]), format_of(&set[2])], [FORMAT_VERSION_LATEST; 2]);
}

#[test]
fn a_founder_gets_the_newest_format_after_a_failed_startup_a_silent_member_and_a_kill() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    set[1..].iter_mut().for_each(Node::spawn);
    fail_after_creating_the_data_set(&mut set[0]);
    set[2].kill();
    set[0].spawn();
    set[0].says(&format!("no answer from {}", set[2].url()));
    set[0].kill();
    [0, 2].into_iter().for_each(|node| set[node].spawn());
    set.iter_mut().for_each(Node::wait_serving);
    assert_eq!(Vec::from_iter(set.iter().map(format_of)), [FORMAT_VERSION_LATEST; 3]);
}

#[test]
fn a_single_node_gets_the_newest_format_after_a_failed_first_startup() {
    let mut node = Node::new(&[]);
    fail_after_creating_the_data_set(&mut node);
    node.serve();
    assert_eq!(format_of(&node), FORMAT_VERSION_LATEST);
}

/// Regression: it asked for version 2, and so did nothing.
#[test]
fn an_upgrade_without_a_version_chooses_the_newest() {
    let node = Node::start(&["--format-version=3"]);
    let done = format!("all data has format version {FORMAT_VERSION_LATEST}");
    node.run("cluster upgrade").is(0, &[&done, "--compress-min-gain"]);
    assert_eq!(format_of(&node), FORMAT_VERSION_LATEST);

    let node = Node::start(&["--format-version=3"]);
    assert_eq!(node.request("POST", "/cluster/upgrade", b"").json()["format_version"], FORMAT_VERSION_LATEST);
}

#[test]
fn an_upgrade_from_version_4_does_not_warn_of_compression() {
    let node = Node::start(&["--format-version=4"]);
    let said = node.run("cluster upgrade").ok().unwrap();
    assert!(!said.contains("warning"), "{said}");
    assert_eq!(format_of(&node), FORMAT_VERSION_LATEST);
}
