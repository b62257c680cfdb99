//! The two faster modes of a replica set: `--min-write-level one` and `--memory-only`.

use std::{thread, time::Duration};

use crate::{
    grpc::{
        client,
        messages::{Consistency, PutRequest},
        put,
    },
    support::{
        Book, Cluster, Endpoint, Node, ReplyExt,
        book::noise,
        endpoint::{ONE, key_target},
        size::sized,
        wait::{eventually, wait_for},
    },
};

/// The status of a write at this level, and its acknowledgements.
fn put_at(set: &Cluster, node: usize, key: &str, level: &str) -> (u16, String) {
    let reply =
        set[node].ask("PUT", &format!("/v1/keys/{key}"), &[("x-consistency-level", level)], b"1").unwrap();
    (reply.status, reply.header("emberkeep-acks").unwrap_or_default().to_owned())
}

fn freeze_followers(set: &Cluster, primary: usize) {
    set.running().filter(|node| *node != primary).for_each(|node| set[node].signal("STOP"));
}

#[test]
fn without_the_flag_a_write_at_the_level_one_waits_for_a_quorum() {
    let set = Cluster::set(&[]);
    assert_eq!(put_at(&set, set.primary(), "key", "ONE"), (201, "2/3".to_owned()));
    assert_eq!(set[0].json("/v1/config")["min_write_level"], "quorum");
}

#[test]
fn a_write_at_the_level_one_needs_only_the_disk_of_the_primary_for_a_second() {
    let mut set = Cluster::set(&["--min-write-level", "one"]);
    let primary = set.primary();
    let follower = (primary + 1) % 3;
    assert_eq!(set[follower].json("/v1/config")["min_write_level"], "one");
    assert_eq!(put_at(&set, primary, "quorum", "QUORUM"), (201, "2/3".to_owned()));
    assert_eq!(put_at(&set, follower, "forwarded", "ONE"), (201, "1/3".to_owned()));
    assert!(set[follower].get("forwarded").is_some());

    freeze_followers(&set, primary);
    for key in ["first", "second"] {
        assert_eq!(put_at(&set, primary, key, "ONE"), (201, "1/3".to_owned()));
    }
    thread::scope(|scope| {
        // A failover could still undo the write.
        let at = set[primary].at;
        let read = scope.spawn(move || at.request("GET", "/v1/keys/first", b"").status);
        let mut client = set[primary].connect();
        let count = scope.spawn(move || client.command(&["DBSIZE"]).map(|reply| reply.to_string()));
        thread::sleep(Duration::from_millis(1100));
        assert!(put_at(&set, primary, "late", "ONE").0 >= 500);
        assert_ne!(read.join().unwrap(), 200);
        assert!(!count.join().unwrap().is_ok_and(|reply| reply.ends_with('5')));
    });

    // Only the old primary has the writes, so it wins an election of two.
    set.iter_mut().for_each(Node::kill);
    [primary, follower].into_iter().for_each(|node| set[node].spawn());
    for (node, key) in set.running().flat_map(|node| [(node, "first"), (node, "second")]) {
        let read = wait_for(key, || set[node].client().ok("GET", &key_target(key), &[ONE], b""));
        assert_eq!(read.body, b"1");
    }
}

#[tokio::test]
async fn a_write_over_grpc_says_how_many_nodes_have_it() {
    let set = Cluster::set(&["--min-write-level", "one"]);
    for node in 0..3 {
        let mut cache = client(set[node].http).await;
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
    let mut set = Cluster::set(&[]);
    set[0].kill();
    set[0].spawn_with(&["--min-write-level", "one"]);
    set[0].says("--min-write-level is one here and quorum on");
    set[1].says("--min-write-level is quorum here and one on");
}

#[test]
fn a_set_without_disks_takes_back_each_restarted_node() {
    let mut set = Cluster::set(&["--memory-only"]);
    // More than the members keep for each other, so that a new one copies a snapshot.
    let large = (0..sized(20, 40)).map(|n| (format!("large{n}"), noise(n, 1 << 20)));
    let written = Book::filled(set[set.primary()].at, large);
    for node in 0..3 {
        set[node].restart();
        set[node].wait_ready();
    }
    assert!(set[set.primary()].try_put("after", b"1"));
    eventually(|| set[0].status()["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3));
    set.expect(&written);
    assert_eq!(std::fs::read_dir(set.site.dir()).unwrap().count(), 0, "it has created a directory");
}

#[test]
fn empty_nodes_wipe_no_node_with_data_and_form_a_new_set_when_all_are_empty() {
    let mut set = Cluster::set(&["--memory-only"]);
    set.expect(&Book::filled(set[0].at, [("key", "1")]));
    (0..2).for_each(|node| set[node].kill());
    (0..2).for_each(|node| set[node].spawn());
    (0..2).for_each(|node| set[node].says("does not know this node"));
    set[2].says("nothing can be written");
    set[2].says("Without disks this is final");
    assert_eq!(set[2].get("key"), Some(b"1".to_vec()));

    set[2].kill();
    set[2].spawn();
    let primary = set.settle();
    assert_eq!(set[primary].request("GET", "/v1/keys/key", b"").status, 404);
}

#[test]
fn a_set_without_disks_claims_none_and_takes_no_node_with_one() {
    let mut set = Cluster::set(&["--memory-only"]);
    let primary = set.primary();
    let put =
        |level| set[primary].ask("PUT", "/v1/keys/key", &[("emberkeep-durability", level)], b"1").unwrap();
    assert_eq!(put("memory").header("emberkeep-durability"), Some("memory"));
    assert_eq!(put("disk").status, 400);
    // Enough to fill several segments of the log in memory.
    let value = vec![1; sized(2000 << 10, 200 << 10)];
    for _ in 0..sized(20, 200) {
        assert_eq!(set[primary].request("PUT", "/v1/keys/key", &value).status / 100, 2);
    }
    let stored = set[primary].json("/v1/durability");
    assert!(stored["last_snapshot_seq"].is_null() && stored["replay_estimate"]["bytes"] == 0, "{stored}");
    assert_eq!([&stored["os_seq"], &stored["durable_seq"]], ["0", "0"]);
    assert_eq!(stored["unsynced_bytes"], 0);
    let log = &set[primary].json("/v1/stats")["log"];
    assert_eq!([&log["written_seq"], &log["durable_seq"]], ["0", "0"]);
    assert_eq!([&log["syncs"], &log["log_bytes"]], [0, 0]);
    let metrics = set[primary].request("GET", "/metrics", b"").text();
    for name in ["wal_append_bytes_total", "wal_fsync_duration_seconds_count", "snapshots_total"] {
        assert!(metrics.contains(&format!("{name} 0\n")), "{name} {metrics}");
    }
    let mut client = set[primary].connect();
    let info = client.command(&["INFO"]).unwrap().to_string();
    assert!(info.contains("emberkeep_durable_seq:0") && info.contains("emberkeep_syncs:0"), "{info}");
    for command in [&["WAITAOF", "1", "0", "0"][..], &["BGSAVE"], &["SAVE"]] {
        assert!(client.command(command).unwrap().to_string().starts_with("-ERR"), "{command:?}");
    }

    let follower = (primary + 1) % 3;
    set[follower].kill();
    set[follower].spawn_with(&[]);
    set[follower].says("all nodes of a replica set have --memory-only, or none");
    let url = format!("/cluster/nodes?url={}", set[follower].url());
    assert_eq!(set[primary].request("POST", &url, b"").status, 400);
}

/// Versions began at the same number after each restart, so a client's old `ETag` matched another value.
#[test]
fn without_a_disk_no_version_returns_after_a_restart() {
    let put = |at: Endpoint, headers: &[(&str, &str)]| at.ask("PUT", "/v1/keys/key", headers, b"1").unwrap();
    let mut old: Option<String> = None;
    let mut check = |at| {
        let version = put(at, &[]).header("etag").unwrap().to_owned();
        if let Some(old) = old.replace(version) {
            assert_eq!(put(at, &[("if-match", &old)]).status, 412);
        }
    };
    for _ in 0..2 {
        check(Node::start(&["--memory-only"]).at);
    }
    for _ in 0..2 {
        let set = Cluster::set(&["--memory-only"]);
        check(set[set.primary()].at);
    }
}

#[test]
fn explain_does_not_rely_on_a_log_on_a_node_without_one() {
    let explained = Node::start(&["--memory-only"]).json("/v1/explain/key");
    assert!(explained["oldest_seq"].is_null(), "{explained}");
    assert!(explained["explanation"].as_str().unwrap().contains("keeps no log"));
}

#[test]
fn startup_says_what_a_failover_can_lose_and_counts_the_http_threads() {
    let mut set = Cluster::set(&["--min-write-level", "one"]);
    let cores = thread::available_parallelism().unwrap().get();
    set[0].says("A write at the level ONE waits only for the primary");
    set[0].says(&format!("{} for HTTP", if cores == 2 { 1 } else { cores }));
    set[0].kill();
    set[0].spawn_with(&["--http-threads", "2"]);
    set[0].says("2 for HTTP");
    assert!(!set[0].output().contains("level ONE"));
}
