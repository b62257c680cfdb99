//! A directory that follows, joins or is restored has the format version of its source. New data has the newest, and older
//! data gets version 4.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    thread,
};

use emberkeep_storage::internal::format::FORMAT_VERSION_LATEST;
use serde_json::Value;

use crate::support::{Cluster, Node, ReplyExt, Security, Site, old_data, wait::eventually};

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
    let primary = site.start("primary", &["--format-version", "4"]);
    let url = primary.url();
    let replica = primary.start_replica(&[]);
    replica.wait_ready();
    for version in [4, 5] {
        site.run(&format!("cluster upgrade --to {version} --url {url}")).is(0, &[]);
        eventually(|| format_of(&replica) == version);
        for (flag, backup) in [("", "directory"), ("--file ", "file")] {
            let copy = format!("{backup}-{version}");
            site.run(&format!("backup {url} {flag}{backup}")).is(0, &[]);
            site.run(&format!("restore {backup} --to {copy}")).is(0, &[]);
            assert_eq!(format_of(&site.start(&copy, &[])), version, "{backup}");
        }
    }
    let joined = site.start("joined", &["--join", &url]);
    joined.wait_ready();
    eventually(|| format_of(&joined) == 5);
}

/// Regression: the others stayed at an older version.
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
    let node = Node::start(&["--format-version=4"]);
    let done = format!("all data has format version {FORMAT_VERSION_LATEST}");
    node.run("cluster upgrade").is(0, &[&done]);
    assert_eq!(format_of(&node), FORMAT_VERSION_LATEST);

    let node = Node::start(&["--format-version=4"]);
    assert_eq!(node.request("POST", "/cluster/upgrade", b"").json()["format_version"], FORMAT_VERSION_LATEST);
}

/// A node may keep the flag with which an earlier release has created its data.
#[test]
fn a_format_that_is_not_written_any_more_means_version_4() {
    let node = Node::start(&["--format-version=3"]);
    node.run("cluster upgrade --to 3").is(0, &[]);
    assert_eq!(format_of(&node), 4);
}

/// A stopped node whose data has format version 1.
fn with_old_data() -> Node {
    let node = Node::new(&[]);
    old_data::write_backup(&node.site.path("backup"));
    node.site.run(&format!("restore backup --to {}", node.data_dir.display())).is(0, &[]);
    node
}

fn manifests(node: &Node) -> [Vec<u8>; 2] {
    ["MANIFEST-0", "MANIFEST-1"].map(|name| fs::read(node.data_dir.join(name)).unwrap())
}

#[test]
fn older_data_gets_version_4_from_the_server_but_not_from_a_tool_that_reads_it() {
    let mut node = with_old_data();
    let before = manifests(&node);
    node.run_offline("wal verify").is(0, &[]);
    assert!(manifests(&node) == before);
    node.serve();
    node.says("the data has format version 1");
    node.says("--compress-min-gain 8");
    assert_eq!(format_of(&node), 4);
    node.restart();
    assert_eq!(format_of(&node), 4);
}

/// Answers every request with a status as release 0.2.0 sends it. Returns its URL.
fn start_old_peer() -> String {
    let mut status = Node::start(&[]).json("/v1/log/status");
    status.as_object_mut().unwrap().remove("run_id").unwrap();
    let (listener, body) = (TcpListener::bind("127.0.0.1:0").unwrap(), status.to_string());
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
            write!(
                client,
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )
            .ok();
        }
    });
    url
}

#[test]
fn older_data_stays_unchanged_while_a_peer_runs_a_release_before_0_3() {
    let (mut node, peer) = (with_old_data(), start_old_peer());
    node.run_offline("cluster attach").is(0, &[]);
    let before = manifests(&node);
    for flag in ["--join", "--replica-of"] {
        let said = node.set_flags(&[flag, &peer]).refused().ok().unwrap_err();
        assert!(said.contains(&peer) && said.contains("to 0.3.0 first, or stop all nodes"), "{said}");
        assert!(manifests(&node) == before, "{flag}");
    }
}

#[test]
fn a_copy_of_older_data_opens_while_its_original_runs_a_release_before_0_3() {
    let (mut copy, peer) = (with_old_data(), start_old_peer());
    let said = copy.set_flags(&["--replica-of", &peer]).refused().ok().unwrap_err();
    assert!(said.contains("to 0.3.0 first"), "a seed for a read replica is no detached copy: {said}");
    copy.set_flags(&["--join", &peer]).serve();
    copy.says("the data has format version 1 and gets 4");
}

#[test]
fn the_limit_of_items_is_stored_once_the_data_has_version_5() {
    for members in [1, 3] {
        let nodes =
            Cluster::plan(&Site::new(), &[members], &["--format-version=4", "--max-items=30"]).start();
        nodes[0].insist("PUT", "/v1/keys/k", b"");
        nodes[0].run("cluster upgrade").is(0, &[]);
        let mut copies = 0..;
        eventually(|| {
            let (site, copy) = (&nodes[0].site, format!("copy{}", copies.next().unwrap()));
            site.run(&format!("backup {} --file {copy}.ekb", nodes[0].url())).is(0, &[]);
            site.run(&format!("restore {copy}.ekb --to {copy}")).is(0, &[]);
            site.start(&copy, &[]).json("/v1/config")["max_items"] == 30
        });
    }
}
