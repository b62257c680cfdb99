//! Damaged files in a replica set: it becomes whole without an operator, or says why it needs one.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use super::Set;
use crate::support::{
    damage::{files, flip, truncate},
    wait::{eventually, wait_for},
};

const FLAGS: &[&str] = &["--segment-size", "1MiB", "--compress", "none", "--replica-log", "0"];
/// An offset in the first segment.
const IN_FIRST_VALUE: u64 = 100_000;

impl Set {
    pub(super) fn files(&self, node: usize, prefix: &str) -> Vec<PathBuf> {
        files(&self.dir.path().join(node.to_string()), prefix)
    }

    fn fill(&self, count: u8, len: usize) -> BTreeMap<String, Vec<u8>> {
        let (primary, written) =
            (self.primary(), BTreeMap::from_iter((0..count).map(|n| (format!("key{n}"), vec![n; len]))));
        written.iter().for_each(|(key, value)| assert!(self.put(primary, key, value)));
        self.expect(&written);
        written
    }

    /// Waits until the node has healed and votes. Returns the files that it has kept.
    fn until_healed(&self, node: usize) -> Vec<PathBuf> {
        self.says(node, "its damaged files are in lost/");
        wait_for("a whole set", || {
            let (status, mut kept) = (self.status(node), self.files(node, "lost/"));
            kept.retain(|path| path.to_string_lossy().contains("-damaged"));
            let is_whole = status["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3)
                && self.json(node, "/stats")["acks"] == "2/3";
            // Files are deleted in the order of the directory, and each healing keeps at most one.
            let healing = |path: &PathBuf| path.to_string_lossy().split("-damaged").next().map(String::from);
            let is_trimmed = BTreeSet::from_iter(kept.iter().map(healing)).len() == kept.len();
            if is_whole && is_trimmed { Ok(kept) } else { Err(format!("{status} {kept:?}")) }
        })
    }
}

#[test]
fn a_follower_catches_up_although_the_log_and_the_snapshot_of_the_primary_are_damaged() {
    for kind in ["wal/00", "snap/"] {
        let mut set = Set::start_with(FLAGS);
        let primary = set.primary();
        let (away, third) = ((primary + 1) % 3, (primary + 2) % 3);
        set.kill(away);
        // More than the ledger keeps.
        let written = set.fill(40, 1 << 20);
        if kind == "snap/" {
            assert_eq!(set.ask(primary, "POST", "/v1/snapshots?wait=true", &[], b"").unwrap().status, 201);
        }
        let len = |path: &PathBuf| path.metadata().unwrap().len();
        // The damage must be in the oldest file with a value: the follower gets the newest values from the ledger.
        let files = set.files(primary, kind).into_iter();
        let damaged = files.rev().max_by_key(|path| len(path).min(1 << 20)).unwrap();
        flip(&damaged, len(&damaged) / 4);
        set.begin(away);
        set.says(primary, "the damage is repaired");
        set.says(away, "has caught up");
        set.kill(third);
        assert!(set.put(away, "after", b"1"));
        set.expect(&written);
    }
}

#[test]
fn a_member_heals_at_startup_and_leaves_a_second_case_to_the_operator() {
    let mut set = Set::start_with(FLAGS);
    let (written, node) = (set.fill(10, 300_000), set.primary());
    set.kill(node);
    let damaged = set.files(node, "wal/00").remove(0);
    flip(&damaged, IN_FIRST_VALUE);
    set.begin(node);
    assert_eq!(
        Vec::from_iter(set.until_healed(node).iter().map(|path| path.file_name())),
        [damaged.file_name()]
    );
    set.expect(&written);

    set.kill(node);
    truncate(set.files(node, "set/0").last().unwrap(), 3000);
    let contents =
        |set: &Set| Vec::from_iter(set.files(node, "").into_iter().map(|path| std::fs::read(path).unwrap()));
    let before = contents(&set);
    set.begin(node);
    set.says(node, "its disk may be failing");
    assert_eq!(set.nodes[node].take().unwrap().wait().code(), Some(6));
    assert!(contents(&set) == before);

    set.begin_with(node, &[FLAGS, &["--heal-interval", "1ms"]].concat());
    set.until_healed(node);
    set.kill((node + 1) % 3);
    assert!(set.put(set.primary(), "after", b"1"));
    set.expect(&written);
}

#[test]
fn a_damaged_majority_waits_and_says_why() {
    let mut set = Set::start_with(FLAGS);
    set.fill(10, 300_000);
    for node in [0, 1] {
        set.kill(node);
        flip(&set.files(node, "wal/00")[0], IN_FIRST_VALUE);
    }
    let before = [0, 1].map(|node| set.files(node, ""));
    [0, 1].into_iter().for_each(|node| set.begin(node));
    for node in [0, 1] {
        eventually(|| {
            set.json(node, "/health").to_string().contains("stay unchanged until a primary confirms")
        });
    }
    assert_eq!([0, 1].map(|node| set.files(node, "")), before);
}

#[test]
fn a_primary_whose_reload_finds_damage_restarts_itself_and_heals() {
    let set = Set::start_with(FLAGS);
    let (written, primary) = (set.fill(10, 300_000), set.primary());
    flip(&set.files(primary, "wal/00")[0], IN_FIRST_VALUE);
    let signal = |name| [1, 2].map(|after| set.nodes[(primary + after) % 3].as_ref().unwrap().signal(name));
    signal("STOP");
    // It loses this write with the lead.
    assert!(!set.put(primary, "lost", b"1"));
    signal("CONT");
    set.until_healed(primary);
    set.expect(&written);
    assert!(!set.nodes[primary].as_ref().unwrap().output().contains("panic"));
}
