//! `wal repair`: it reports first, repairs on request, and a server can start afterwards.

use std::fs;

use super::{contents, find, stopped};
use crate::support::{Node, book::noise, damage::flip};

#[test]
fn a_flipped_bit_is_found_refused_repaired_and_served_without_what_stood_behind_it() {
    let mut node = stopped();
    let (segment, at) = find(&node, "secret-0-5");
    flip(&segment, at);
    let damaged = contents(&node.data_dir);

    node.refused().is(6, &[]);
    let told = node.run_offline("wal repair");
    told.is(6, &["kept: the state after lsn", "key-0-6", "key-1-9", "nothing was changed", "--yes"]);
    assert!(!told.out.contains("key-0-4"), "what is kept is not lost: {}", told.out);
    assert!(contents(&node.data_dir) == damaged, "without --yes nothing is changed");

    node.run_offline("wal repair --yes")
        .is(0, &["repaired; the data that was given up is in", "a server can start", "sound"]);
    node.run_offline("wal verify").is(0, &["sound"]);
    let lost: Vec<_> = contents(&node.data_dir.join("lost")).into_iter().map(|(_, bytes)| bytes).collect();
    let whole = damaged.iter().find(|(path, _)| *path == segment).unwrap();
    assert!(lost.contains(&whole.1), "the damaged file is kept whole");

    node.serve();
    for n in 0..10 {
        let status = node.request("GET", &format!("/v1/keys/key-0-{n}"), b"").status;
        assert_eq!(status, if n < 5 { 200 } else { 404 }, "key-0-{n}");
    }
    assert_eq!(node.request("GET", "/v1/keys/key-1-0", b"").status, 404);
    assert_eq!(node.request("PUT", "/v1/keys/new", b"value").status, 201);
    node.restart();
    assert_eq!(node.get("new").unwrap(), b"value");
    node.kill();
}

/// Ten small keys, more log than one segment of this size, a snapshot, a kill, and one bit of the snapshot
/// flipped.
fn with_a_damaged_snapshot(segment_size: &str) -> Node {
    let mut node = Node::start(&["--segment-size", segment_size, "--replica-log", "0"]);
    for n in 0..10 {
        assert_eq!(node.request("PUT", &format!("/v1/keys/key-{n}"), b"value").status, 201);
    }
    let noise = noise(1, 700 << 10);
    for _ in 0..4 {
        assert!(node.request("PUT", "/v1/keys/large", &noise).status < 300);
    }
    assert_eq!(node.request("POST", "/v1/snapshots?wait=true", b"").status, 201);
    node.kill();
    let files = contents(&node.data_dir.join("snap"));
    // One with entries, but not the one with the large value.
    let (path, _) = files.iter().find(|(_, bytes)| (160..10_000).contains(&bytes.len())).unwrap();
    flip(path, 90);
    node.flags.clear();
    node
}

#[test]
fn a_damaged_snapshot_is_no_matter_while_the_log_holds_everything() {
    let mut node = with_a_damaged_snapshot("64MiB");
    node.run_offline("wal verify").is(0, &["snapshot: damaged", "a start ignores it and loses nothing"]);
    node.run_offline("wal repair").is(0, &["nothing to repair"]);
    node.serve();
    assert!(node.output().contains("the snapshot is damaged"), "{}", node.output());
    for n in 0..10 {
        assert_eq!(node.get(&format!("key-{n}")).unwrap(), b"value");
    }
}

#[test]
fn of_a_damaged_snapshot_that_is_needed_the_sound_entries_are_repaired_and_served() {
    let mut node = with_a_damaged_snapshot("1MiB");
    node.run_offline("wal verify").is(6, &["snap", "would refuse to start", "wal repair"]);
    let told = node.run_offline("wal repair");
    told.is(6, &["kept: ", "of the snapshot", "lost: ", "written by lsn 1 to", "nothing was changed"]);
    let plan = node.run_offline("wal repair --json").json();
    node.run_offline("wal repair --yes")
        .is(0, &["repaired; the data that was given up is in", "a server can start"]);
    node.serve();
    let there = (0..10).filter(|n| node.request("GET", &format!("/v1/keys/key-{n}"), b"").status == 200);
    assert_eq!(there.count() as u64 + 1, plan["kept_entries"].as_u64().unwrap(), "{plan}");
    assert_eq!(plan["kept_entries"].as_u64().unwrap() + plan["lost_entries"].as_u64().unwrap(), 11);
}

#[test]
fn a_replica_that_has_lost_keys_in_a_repair_stays_away_from_other_nodes() {
    let node = stopped();
    let (segment, at) = find(&node, "secret-0-5");
    flip(&segment, at);
    [node, with_a_damaged_snapshot("1MiB")].into_iter().for_each(is_detached_by_its_repair);
}

fn is_detached_by_its_repair(mut node: Node) {
    let primary = Node::start(&[]);
    let role = node.data_dir.join("ROLE");
    fs::write(&role, format!(r#"{{"follows":"http://{}"}}"#, primary.http)).unwrap();
    node.run_offline("wal repair").is(6, &["start it with an empty directory instead"]);
    node.run_offline("wal repair --yes").is(0, &["detaches it"]);
    for command in ["attach", "detach"] {
        node.run_offline(&format!("cluster {command}")).is(2, &["stays detached"]);
    }
    node.serve();
    assert_eq!(node.request("GET", "/readyz", b"").status, 503);
    let health = node.health();
    assert!(health.contains("a repair has given up some of its keys"), "{health}");
    node.kill();

    // It is the last copy.
    fs::remove_file(role).unwrap();
    node.run_offline("cluster attach").is(0, &["attached"]);
    node.serve();
    assert_eq!(node.request("PUT", "/v1/keys/new", b"value").status, 201);
}

#[test]
fn what_a_repair_does_is_there_as_json() {
    let node = stopped();
    let (segment, at) = find(&node, "secret-0-5");
    flip(&segment, at);
    let plan = node.run_offline("wal repair --json").is(6, &[]).json();
    assert_eq!(plan["repaired"], false);
    assert_eq!(plan["first_lost_lsn"], plan["last_kept_lsn"].as_u64().unwrap() + 1);
    assert_eq!(plan["lost_changes_total"], 14, "four of the first run and ten of the second");
    let done = node.run_offline("wal repair --json --yes").is(0, &[]).json();
    assert_eq!(done["repaired"], true);
    assert_eq!(done["lost_changes"], plan["lost_changes"]);
    assert!(fs::exists(done["quarantine"].as_str().unwrap()).unwrap());
}

#[test]
fn without_a_manifest_nothing_is_repaired_and_nothing_is_changed() {
    let node = stopped();
    for name in ["MANIFEST-0", "MANIFEST-1"] {
        fs::remove_file(node.data_dir.join(name)).unwrap();
    }
    let before = contents(&node.data_dir);
    // The message must not recommend `wal repair`, which prints the same message.
    let helps = ["the MANIFEST is missing and there is data", "restore a backup"];
    for line in ["wal verify", "wal ls", "wal repair --yes"] {
        let said = node.run_offline(line);
        said.is(6, &helps);
        assert!(!said.err.contains("wal repair"), "{}", said.err);
    }
    let json = node.run_offline("wal verify --json").json();
    assert!(json["problem"]["message"].as_str().unwrap().contains("MANIFEST"), "{json:?}");
    assert!(contents(&node.data_dir) == before);
}

/// Found by an outsider: the first bytes of a file were damaged, and every entry in it was given up.
#[test]
fn a_damaged_header_is_restored_and_every_entry_is_served() {
    let mut node = stopped();
    let (segment, _) = find(&node, "secret-0-5");
    flip(&segment, 100);
    node.run_offline("wal repair")
        .is(6, &["can be restored without a loss: the header of", "nothing was changed"]);
    node.run_offline("wal repair --yes")
        .is(0, &["repaired; copies of the damaged headers are in", "a server can start"]);
    node.serve();
    for n in 0..10 {
        assert_eq!(node.request("GET", &format!("/v1/keys/key-0-{n}"), b"").status, 200, "key-0-{n}");
    }
}
