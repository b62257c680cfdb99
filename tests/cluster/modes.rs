//! The two faster modes of a replica set: `--min-write-level one` and `--memory-only`.

use std::{collections::BTreeMap, thread, time::Duration};

use emberkeep::tool::crash_test::random::Random;

use super::{Set, ask, nemesis::noise};
use crate::{
    grpc::{
        client,
        messages::{Consistency, PutRequest},
        put,
    },
    support::{client::connect, process::Process, size::sized, wait::eventually},
};

impl Set {
    /// The status of a write at this level, and its acknowledgements.
    fn put_at(&self, node: usize, key: &str, level: &str) -> (u16, String) {
        let reply = self
            .ask(node, "PUT", &format!("/v1/keys/{key}"), &[("x-consistency-level", level)], b"1")
            .unwrap();
        (reply.status, reply.header("emberkeep-acks").unwrap_or_default().to_owned())
    }

    fn freeze_followers(&self, primary: usize) {
        self.running()
            .filter(|node| *node != primary)
            .for_each(|node| self.nodes[node].as_ref().unwrap().signal("STOP"));
    }

    /// Restarts a node as the manual says.
    fn restart(&mut self, node: usize) {
        self.kill(node);
        self.begin(node);
        eventually(|| self.is_ready(node));
    }
}

#[test]
fn without_the_flag_a_write_at_the_level_one_waits_for_a_quorum() {
    let set = Set::start();
    assert_eq!(set.put_at(set.primary(), "key", "ONE"), (201, "2/3".to_owned()));
    assert_eq!(set.json(0, "/v1/config")["min_write_level"], "quorum");
}

#[test]
fn a_write_at_the_level_one_needs_only_the_disk_of_the_primary_for_a_second() {
    let mut set = Set::start_with(&["--min-write-level", "one"]);
    let primary = set.primary();
    let follower = (primary + 1) % 3;
    assert_eq!(set.json(follower, "/v1/config")["min_write_level"], "one");
    assert_eq!(set.put_at(primary, "quorum", "QUORUM"), (201, "2/3".to_owned()));
    assert_eq!(set.put_at(follower, "forwarded", "ONE"), (201, "1/3".to_owned()));
    assert!(set.get(follower, "forwarded").is_some());

    set.freeze_followers(primary);
    for key in ["first", "second"] {
        assert_eq!(set.put_at(primary, key, "ONE"), (201, "1/3".to_owned()));
    }
    thread::scope(|scope| {
        // A failover could still take it back.
        let port = set.ports[primary].0;
        let read = scope.spawn(move || ask(port, "GET", "/v1/keys/first", &[], b"").unwrap().status);
        let mut client = connect(([127, 0, 0, 1], set.ports[primary].1).into()).unwrap();
        let count = scope.spawn(move || client.command(&["DBSIZE"]).map(|reply| reply.to_string()));
        thread::sleep(Duration::from_millis(1100));
        assert!(set.put_at(primary, "late", "ONE").0 >= 500);
        assert_ne!(read.join().unwrap(), 200);
        assert!(!count.join().unwrap().is_ok_and(|reply| reply.ends_with('5')));
    });

    // Only the old primary has the writes, so it wins an election of two.
    (0..3).for_each(|node| set.kill(node));
    [primary, follower].into_iter().for_each(|node| set.begin(node));
    set.expect(&["first", "second"].map(|key| (key.to_owned(), b"1".to_vec())).into());
}

#[tokio::test]
async fn a_write_over_grpc_says_how_many_nodes_have_it() {
    let set = Set::start_with(&["--min-write-level", "one"]);
    for node in 0..3 {
        let mut cache = client(([127, 0, 0, 1], set.ports[node].0).into()).await;
        for (level, acks) in
            [(Consistency::One, "1/3"), (Consistency::Quorum, "2/3"), (Consistency::All, "3/3")]
        {
            let reply = cache.put(PutRequest { consistency: level.into(), ..put("key", "1") }).await.unwrap();
            assert_eq!(reply.metadata().get("emberkeep-acks").unwrap(), acks);
        }
    }
}

#[test]
fn members_warn_if_only_some_allow_the_level_one() {
    let mut set = Set::start();
    set.kill(0);
    set.begin_with(0, &["--min-write-level", "one"]);
    set.says(0, "--min-write-level is one here and quorum on");
    set.says(1, "--min-write-level is quorum here and one on");
}

#[test]
fn a_set_without_disks_takes_back_each_restarted_node() {
    let mut set = Set::start_with(&["--memory-only"]);
    let mut written = BTreeMap::new();
    // More than the members keep for each other, so that a new one copies a snapshot.
    let primary = set.primary();
    for n in 0..sized(20, 40) {
        let value = noise(&mut Random::new(n), 1 << 20);
        assert!(set.put(primary, &format!("large{n}"), &value));
        written.insert(format!("large{n}"), value);
    }
    for node in 0..3 {
        set.restart(node);
    }
    assert!(set.put(set.primary(), "after", b"1"));
    eventually(|| set.status(0)["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3));
    set.expect(&written);
    assert_eq!(std::fs::read_dir(set.dir.path()).unwrap().count(), 0, "it has created a directory");
}

#[test]
fn empty_nodes_wipe_no_node_with_data_and_form_a_new_set_when_all_are_empty() {
    let mut set = Set::start_with(&["--memory-only"]);
    assert!(set.put(0, "key", b"1"));
    set.expect(&[("key".to_owned(), b"1".to_vec())].into());
    (0..2).for_each(|node| set.kill(node));
    (0..2).for_each(|node| set.begin(node));
    (0..2).for_each(|node| set.says(node, "does not know this node"));
    set.says(2, "nothing can be written");
    set.says(2, "Without disks this is final");
    assert_eq!(set.get(2, "key"), Some(b"1".to_vec()));

    set.kill(2);
    set.begin(2);
    let primary = set.settle();
    assert_eq!(set.ask(primary, "GET", "/v1/keys/key", &[], b"").unwrap().status, 404);
}

#[test]
fn a_set_without_disks_claims_none_and_takes_no_node_with_one() {
    let mut set = Set::start_with(&["--memory-only"]);
    let primary = set.primary();
    let put =
        |level| set.ask(primary, "PUT", "/v1/keys/key", &[("emberkeep-durability", level)], b"1").unwrap();
    assert_eq!(put("memory").header("emberkeep-durability"), Some("memory"));
    assert_eq!(put("disk").status, 400);
    // Enough to fill several segments of the log in memory.
    let value = vec![1; sized(2000 << 10, 200 << 10)];
    for _ in 0..sized(20, 200) {
        assert_eq!(set.ask(primary, "PUT", "/v1/keys/key", &[], &value).unwrap().status / 100, 2);
    }
    let stored = set.json(primary, "/v1/durability");
    assert!(stored["last_snapshot_seq"].is_null() && stored["replay_estimate"]["bytes"] == 0, "{stored}");
    assert_eq!([&stored["os_seq"], &stored["durable_seq"]], ["0", "0"]);
    assert_eq!(stored["unsynced_bytes"], 0);
    let log = &set.json(primary, "/v1/stats")["log"];
    assert_eq!([&log["written_seq"], &log["durable_seq"]], ["0", "0"]);
    assert_eq!([&log["syncs"], &log["log_bytes"]], [0, 0]);
    let metrics = String::from_utf8(set.ask(primary, "GET", "/metrics", &[], b"").unwrap().body).unwrap();
    for name in ["wal_append_bytes_total", "wal_fsync_duration_seconds_count", "snapshots_total"] {
        assert!(metrics.contains(&format!("{name} 0\n")), "{name} {metrics}");
    }
    let mut client = connect(([127, 0, 0, 1], set.ports[primary].1).into()).unwrap();
    let info = client.command(&["INFO"]).unwrap().to_string();
    assert!(info.contains("emberkeep_durable_seq:0") && info.contains("emberkeep_syncs:0"), "{info}");
    for command in [&["WAITAOF", "1", "0", "0"][..], &["BGSAVE"], &["SAVE"]] {
        assert!(client.command(command).unwrap().to_string().starts_with("-ERR"), "{command:?}");
    }

    let follower = (primary + 1) % 3;
    set.kill(follower);
    set.begin_with(follower, &[]);
    set.says(follower, "all nodes of a replica set have --memory-only, or none");
    let url = format!("/cluster/nodes?url=http://localhost:{}", set.ports[follower].0);
    assert_eq!(set.ask(primary, "POST", &url, &[], b"").unwrap().status, 400);
}

/// Versions began at the same number after each restart, so a client's old `ETag` matched another value.
#[test]
fn without_a_disk_no_version_returns_after_a_restart() {
    let put = |port, headers: &[(&str, &str)]| ask(port, "PUT", "/v1/keys/key", headers, b"1").unwrap();
    let mut old: Option<String> = None;
    let mut check = |port| {
        let version = put(port, &[]).header("etag").unwrap().to_owned();
        if let Some(old) = old.replace(version) {
            assert_eq!(put(port, &[("if-match", &old)]).status, 412);
        }
    };
    for _ in 0..2 {
        let dir = tempfile::tempdir().unwrap();
        let mut node = Process::serve(dir.path(), &["--memory-only"]);
        check(node.address().unwrap().port());
    }
    for _ in 0..2 {
        let set = Set::start_with(&["--memory-only"]);
        check(set.ports[set.primary()].0);
    }
}

#[test]
fn a_node_without_a_log_explains_no_key_by_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Process::serve(dir.path(), &["--memory-only"]);
    let reply = ask(node.address().unwrap().port(), "GET", "/v1/explain/key", &[], b"").unwrap();
    let explained: serde_json::Value = serde_json::from_slice(&reply.body).unwrap();
    assert!(explained["oldest_seq"].is_null(), "{explained}");
    assert!(explained["explanation"].as_str().unwrap().contains("keeps no log"));
}

#[test]
fn startup_says_what_a_failover_can_lose_and_counts_the_http_threads() {
    let mut set = Set::start_with(&["--min-write-level", "one"]);
    let cores = thread::available_parallelism().unwrap().get();
    set.says(0, "A write at the level ONE waits only for the primary");
    set.says(0, &format!("{} for HTTP", if cores == 2 { 1 } else { cores }));
    set.kill(0);
    set.begin_with(0, &["--http-threads", "2"]);
    set.says(0, "2 for HTTP");
    assert!(!set.nodes[0].as_ref().unwrap().output().contains("level ONE"));
}
