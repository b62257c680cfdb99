//! The server and its tools over a directory of the first release, and on a fresh volume.

use std::{
    fs,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use super::{contents, find};
use crate::support::{Node, damage::flip};

/// A node over a directory of the first release.
fn early(fixture: &str) -> Node {
    let node = Node::new(&[]);
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("storage/tests/golden/early-v1").join(fixture);
    for line in fs::read_to_string(from.join("LENGTHS")).unwrap().lines() {
        let (name, len) = line.split_once(' ').unwrap();
        let (mut bytes, to) = (fs::read(from.join(name)).unwrap(), node.data_dir.join(name));
        bytes.resize(len.parse().unwrap(), 0);
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, bytes).unwrap();
    }
    node
}

/// Creates a `lost+found` that this user cannot read.
fn mount(node: &Node) -> PathBuf {
    fs::create_dir_all(&node.data_dir).unwrap();
    let dir = node.data_dir.join("lost+found");
    fs::DirBuilder::new().mode(0o000).create(&dir).unwrap();
    dir
}

#[test]
fn a_startup_that_stores_its_flags_waits_for_a_segment_after_the_migration() {
    let mut node = early("killed");
    node.set_flags(&["--never-evict", "a:"]).serve();
    assert!(node.say("CONFIG GET never-evict").contains("a:"));
}

#[test]
fn the_tools_name_the_early_format_and_the_server_migrates_it() {
    let mut node = early("killed");
    let before = contents(&node.data_dir);
    for line in ["wal verify", "wal ls", "wal dump", "wal repair --yes"] {
        node.run_offline(line).is(5, &["early version 1", "start the server"]);
    }
    assert!(contents(&node.data_dir) == before);

    let lost_and_found = mount(&node);
    node.serve();
    let reply = node.request("GET", "/v1/keys/one/typed", b"");
    assert_eq!((&reply.body[..], reply.header("etag")), (&b"hello"[..], Some("\"54\"")));
    assert_eq!(reply.header("content-type"), Some("text/plain"));
    node.stop();
    assert!(node.output().contains("migrated from early version 1"), "{}", node.output());
    node.run_offline("wal verify").is(0, &[]);
    fs::remove_dir(lost_and_found).unwrap();
}

#[test]
fn damage_in_an_early_directory_points_to_the_tools_that_can_repair_it() {
    let node = early("clean");
    let (segment, at) = find(&node, "two/kept");
    flip(&segment, at);
    let said = node.run_offline("--port 0 --resp-port 0");
    said.is(6, &["early version 1 is damaged", "`wal repair` of the release that wrote it", "offset="]);
    assert!(!said.err.contains("wal verify"), "{}", said.err);
}

#[test]
fn the_server_starts_on_a_fresh_volume() {
    let mut node = Node::new(&[]);
    let lost_and_found = mount(&node);
    node.serve();
    assert_eq!(node.request("PUT", "/v1/keys/a", b"1").status, 201);
    fs::remove_dir(lost_and_found).unwrap();
}
