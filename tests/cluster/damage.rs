//! Damaged files in a replica set: it becomes whole without an operator, or says why it needs one.

use std::{collections::BTreeSet, path::PathBuf};

use crate::support::{
    Book, Cluster,
    damage::{files, flip, truncate},
    wait::{eventually, wait_for},
};

const FLAGS: &[&str] = &["--segment-size", "1MiB", "--compress", "none", "--replica-log", "0"];
/// An offset in the first segment.
const IN_FIRST_VALUE: u64 = 100_000;

fn fill(set: &Cluster, count: u8, len: usize) -> Book {
    let written = Book::filled(set[set.primary()].at, (0..count).map(|n| (format!("key{n}"), vec![n; len])));
    set.expect(&written);
    written
}

/// Waits until the node has healed and votes. Returns the files that it has kept.
fn until_healed(set: &Cluster, node: usize) -> Vec<PathBuf> {
    set[node].says("its damaged files are in lost/");
    wait_for("a whole set", || {
        let (status, mut kept) = (set[node].status(), files(&set[node].data_dir, "lost/"));
        kept.retain(|path| path.to_string_lossy().contains("-damaged"));
        let is_whole = status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
            && set[node].json("/stats")["acks"] == "2/3";
        // Files are deleted in the order of the directory, and each healing keeps at most one.
        let healing = |path: &PathBuf| path.to_string_lossy().split("-damaged").next().map(String::from);
        let is_trimmed = BTreeSet::from_iter(kept.iter().map(healing)).len() == kept.len();
        if is_whole && is_trimmed { Ok(kept) } else { Err(format!("{status} {kept:?}")) }
    })
}

#[test]
fn a_follower_catches_up_although_the_log_and_the_snapshot_of_the_primary_are_damaged() {
    for kind in ["wal/00", "snap/"] {
        let mut set = Cluster::set(FLAGS);
        let primary = set.primary();
        let (away, third) = ((primary + 1) % 3, (primary + 2) % 3);
        set[away].kill();
        // Well above the 40 MiB that the ledger keeps until the primary notices the follower's death.
        let written = fill(&set, 64, 1 << 20);
        if kind == "snap/" {
            assert_eq!(set[primary].request("POST", "/v1/snapshots?wait=true", b"").status, 201);
        }
        let len = |path: &PathBuf| path.metadata().unwrap().len();
        // The damage must be in the oldest file with a value: the follower gets the newest values from the ledger.
        let files = files(&set[primary].data_dir, kind).into_iter();
        let damaged = files.rev().max_by_key(|path| len(path).min(1 << 20)).unwrap();
        flip(&damaged, len(&damaged) / 4);
        set[away].spawn();
        set[primary].says("the damage is repaired");
        set[away].says("has caught up");
        set[third].kill();
        assert!(set[away].try_put("after", b"1"));
        set.expect(&written);
    }
}

#[test]
fn a_member_heals_at_startup_and_leaves_a_second_case_to_the_operator() {
    let mut set = Cluster::set(FLAGS);
    let (written, node) = (fill(&set, 10, 300_000), set.primary());
    set[node].kill();
    let damaged = files(&set[node].data_dir, "wal/00").remove(0);
    flip(&damaged, IN_FIRST_VALUE);
    set[node].spawn();
    assert_eq!(
        Vec::from_iter(until_healed(&set, node).iter().map(|path| path.file_name())),
        [damaged.file_name()]
    );
    set.expect(&written);

    set[node].kill();
    truncate(files(&set[node].data_dir, "set/0").last().unwrap(), 3000);
    let contents = |set: &Cluster| {
        Vec::from_iter(files(&set[node].data_dir, "").into_iter().map(|path| std::fs::read(path).unwrap()))
    };
    let before = contents(&set);
    set[node].spawn();
    set[node].says("its disk may be failing");
    assert_eq!(set[node].end().code, Some(6));
    assert!(contents(&set) == before);

    set[node].spawn_with(&[FLAGS, &["--heal-interval", "1ms"]].concat());
    until_healed(&set, node);
    set[(node + 1) % 3].kill();
    assert!(set[set.primary()].try_put("after", b"1"));
    set.expect(&written);
}

#[test]
fn a_damaged_majority_waits_and_says_why() {
    let mut set = Cluster::set(FLAGS);
    fill(&set, 10, 300_000);
    for node in [0, 1] {
        set[node].kill();
        flip(&files(&set[node].data_dir, "wal/00")[0], IN_FIRST_VALUE);
    }
    let before = [0, 1].map(|node| files(&set[node].data_dir, ""));
    [0, 1].into_iter().for_each(|node| set[node].spawn());
    for node in [0, 1] {
        eventually(|| {
            set[node].json("/health").to_string().contains("stay unchanged until a primary confirms")
        });
    }
    assert_eq!([0, 1].map(|node| files(&set[node].data_dir, "")), before);
}

#[test]
fn a_primary_whose_reload_finds_damage_restarts_itself_and_heals() {
    let set = Cluster::set(FLAGS);
    let (written, primary) = (fill(&set, 10, 300_000), set.primary());
    flip(&files(&set[primary].data_dir, "wal/00")[0], IN_FIRST_VALUE);
    let signal = |name| [1, 2].map(|after| set[(primary + after) % 3].signal(name));
    signal("STOP");
    // The primary loses this write when it steps down.
    assert!(!set[primary].try_put("lost", b"1"));
    signal("CONT");
    until_healed(&set, primary);
    set.expect(&written);
    assert!(!set[primary].output().contains("panic"));
}
