//! `status` and `/cluster/overview` list every node with its true role.

use serde_json::Value;

use crate::support::{
    Cluster, Node, ReplyExt, Security, Site,
    wait::{TIMEOUT, wait_for},
};

fn rows(overview: &Value) -> impl Iterator<Item = &Value> {
    overview["sets"].as_array().into_iter().flatten().flat_map(|set| set["nodes"].as_array().unwrap())
}

/// Waits until the rows have these values in a column.
#[track_caller]
fn until_column(node: &Node, column: &str, values: &[&str]) -> Value {
    node.wait_json(TIMEOUT, "/cluster/overview", &format!("{column} {values:?}"), |overview| {
        Vec::from_iter(rows(overview).map(|row| row[column].as_str().unwrap_or("-"))) == values
    })
}

/// Waits until all nodes have reported their figures, and the totals count this many keys.
#[track_caller]
fn until_complete(node: &Node, keys: u64) {
    node.wait_json(TIMEOUT, "/cluster/overview", "all figures", |overview| {
        overview["totals"]["keys"] == keys
            && overview["totals"]["partial"] == false
            && rows(overview).filter(|row| row["self"] == true).count() == 1
            && rows(overview).all(|row| row["bytes"].is_u64() && row["disk_room_bytes"].is_u64())
    });
}

#[track_caller]
fn until_status(node: &Node, code: i32, words: &str) -> String {
    wait_for(words, || {
        let run = node.run("status");
        (run.code == Some(code) && run.out.contains(words)).then(|| run.text()).ok_or_else(|| run.text())
    })
}

#[test]
fn a_cluster_with_tls_and_keys_is_listed_while_its_nodes_freeze_and_die() {
    let mut cluster = Cluster::plan(&Site::with(Security::TlsAndKeys), &[1, 3], &[]).start();
    for key in 0..20 {
        cluster[0].insist("PUT", &format!("/v1/keys/{key}"), b"v");
    }
    cluster.iter().for_each(|node| until_complete(node, 20));
    until_status(&cluster[0], 0, "nodes up: 4 of 4");
    let anonymous = cluster[0].client().with_key(None).ask("GET", "/cluster/overview", &[], b"");
    assert_eq!(anonymous.unwrap().status, 401);

    cluster[1].signal("STOP");
    let text = until_status(&cluster[0], 4, "Safe, but node1 does not answer (replica set 2).");
    assert_eq!(text.matches("Safe, but").count(), 1, "{text}");

    cluster[2].kill();
    for node in [0, 3] {
        until_column(&cluster[node], "state", &["ready", "silent", "silent", "waiting"]);
        until_column(&cluster[node], "role", &["primary", "-", "-", "replica"]);
        let text = until_status(&cluster[node], 1, "node1 and node2 are silent.");
        assert!(!text.contains("Safe"), "{text}");
    }

    cluster[3].kill();
    let overview = until_column(&cluster[0], "state", &["ready", "silent", "silent", "silent"]);
    assert_eq!(
        Vec::from_iter(rows(&overview).skip(1).map(|row| row["name"].clone())),
        ["node1", "node2", "node3"]
    );
    until_status(&cluster[0], 1, "These totals are partial");
    cluster[3].run("status").is(3, &[]);
}

#[test]
fn a_member_that_refuses_connections_is_a_warning_at_once() {
    let mut cluster = Cluster::of(&[1, 3], &[]);
    until_status(&cluster[0], 0, "nodes up: 4 of 4");
    cluster[3].kill();
    // The first request may only find that its old connection is lost.
    let [_, overview] = [(); 2].map(|()| cluster[0].json("/cluster/overview"));
    assert!(["warn", "bad"].contains(&overview["verdict"]["level"].as_str().unwrap()), "{overview}");
    assert_eq!(rows(&overview).last().unwrap()["state"], "silent");
}

#[test]
fn a_nearly_full_set_is_a_warning_on_every_node() {
    let cluster = Cluster::of(&[1, 1], &["--max-memory=16MiB", "--never-evict=session:", "--compress=none"]);
    for key in 0..31 {
        cluster[0].insist("PUT", &format!("/v1/keys/session:%7Ba%7D{key}"), &vec![1; 500_000]);
    }
    cluster.iter().for_each(|node| _ = until_status(node, 4, "the memory is nearly full"));
}

#[test]
fn a_full_store_is_not_also_called_nearly_full() {
    let mut node = Node::start(&["--eviction=noeviction", "--compress=none"]);
    (0..40).for_each(|key| _ = node.put(&format!("key{key}"), &[1; 10_000]));
    node.set_flags(&["--eviction=volatile-ttl", "--max-memory=128KiB"]).restart();
    let printed = node.run("status").is(1, &["the memory is full"]).text();
    assert!(!printed.contains("nearly full"), "{printed}");
}

#[test]
fn each_node_of_a_chain_of_read_replicas_lists_all_of_them() {
    let site = Site::new();
    let mut primary = site.start("a", &["--node-id", "a"]);
    primary.put("key", b"v");
    until_status(&primary, 0, "nodes up: 1 of 1, keys: 1,");
    let second = site.start("b", &["--node-id", "b", "--replica-of", &primary.url()]);
    let third = site.start("c", &["--node-id", "c", "--replica-of", &second.url()]);
    for node in [&primary, &second, &third] {
        until_column(node, "name", &["a", "b", "c"]);
        until_column(node, "role", &["primary", "read replica", "read replica"]);
        until_complete(node, 1);
    }
    let printed: Value =
        serde_json::from_str(&primary.site.run(&format!("status {} --json", primary.url())).out).unwrap();
    assert_eq!(printed["totals"]["keys"], 1);

    third.signal("STOP");
    until_status(&primary, 0, "nodes up: 2 of");
    third.signal("CONT");

    primary.kill();
    until_column(&second, "state", &["silent", "connecting", "following"]);
    until_status(&second, 1, "Old data");
}

/// Regression: it measured its disk only after the next write.
#[test]
fn a_restarted_read_replica_of_an_idle_primary_shows_the_room_on_its_disk() {
    let primary = Node::start(&[]);
    primary.put("key", b"v");
    let mut replica = primary.start_replica(&[]);
    replica.insist("GET", "/v1/keys/key", b"");
    replica.restart();
    until_column(&primary, "state", &["ready", "following"]);
    until_complete(&replica, 1);
}

/// Otherwise a caller with any key could make the node prove the peer key to a host of its choice.
#[test]
fn the_host_of_a_request_does_not_choose_where_a_read_replica_is_asked() {
    let primary = Site::with(Security::TlsAndKeys).start("primary", &[]);
    let replica = primary.start_replica(&[]);
    until_column(&primary, "state", &["ready", "following"]);
    let asked = primary.ask("GET", "/cluster/overview", &[("host", "127.0.0.2:80")], b"").unwrap().json();
    assert_eq!(
        Vec::from_iter(rows(&asked).map(|row| row["url"].as_str().unwrap())),
        [primary.url().replace("localhost", "127.0.0.2"), replica.url().replace("localhost", "127.0.0.1")]
    );
}
