//! The verdict says what clients experience, wherever it is shown.

use serde_json::{Value, json};

use crate::support::{
    Cluster, Node, ReplyExt, Site,
    security::{ADMIN_KEY, PEER_KEY},
    wait::{TIMEOUT, eventually},
    wire::request,
};

/// Waits until the verdict of a node has these fields.
#[track_caller]
fn until_verdict(node: &Node, fields: &Value) {
    node.wait_json(TIMEOUT, "/health", &format!("the verdict {fields}"), |health| {
        fields.as_object().unwrap().iter().all(|(name, value)| health["verdict"][name] == *value)
    });
}

/// Regression: all members said `ok`.
#[test]
fn open_members_warn_while_another_one_has_the_operators_key() {
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    set.iter_mut().for_each(|node| node.variables.push(("EMBERKEEP_PEER_KEY".into(), PEER_KEY.into())));
    let mut set = set.start();
    set.transfer(0);
    set[2].variables.push(("EMBERKEEP_ADMIN_KEY".into(), ADMIN_KEY.into()));
    set[2].restart();
    for node in &set[..2] {
        node.wait_json(TIMEOUT, "/health", "the warning", |health| {
            let verdict = &health["verdict"];
            verdict["level"] == "warn" && verdict.to_string().contains("node2 requires API keys, but node")
        });
    }
    set[2].variables.pop();
    set[2].restart();
    set.iter().for_each(|node| until_verdict(node, &json!({ "level": "ok" })));
}

#[test]
fn another_set_without_a_quorum_shows_everywhere_and_fails_no_probe() {
    let mut cluster = Cluster::of(&[3, 3], &[]);
    let (key, frozen) = (cluster.key_of_set(2), cluster.primary_of(&[3, 4, 5]));
    until_verdict(
        &cluster[0],
        &json!({ "level": "ok", "writes": true, "guarantee": "quorum", "survives_failures": 1 }),
    );

    cluster[frozen].signal("STOP");
    let at = cluster[0].at;
    let put = || at.request("PUT", &format!("/v1/keys/{key}"), b"").text();
    let cut = put();
    assert!(cut.contains("is no longer the primary"), "{cut}");
    cluster[frozen].kill();
    until_verdict(&cluster[0], &json!({ "level": "warn", "writes": true, "survives_failures": 0 }));
    let primary = cluster.primary_of(&[3, 4, 5]);
    cluster[primary].says(&format!("node{frozen} does not answer"));
    assert_eq!(cluster[primary].json("/health")["checks"]["members"]["status"], "warn");
    cluster[0].run("cluster status").is(0, &[]);

    cluster[3 + 4 + 5 - frozen - primary].kill();
    until_verdict(&cluster[0], &json!({ "level": "bad", "reads": true, "writes": false }));
    let sentence = "replica set 2 takes no writes";
    cluster[0].says(sentence);
    cluster[0].run("cluster status").is(1, &[sentence]);
    cluster[0].run("health").is(0, &[sentence]);
    assert_eq!(cluster[0].metric("verdict_available{operation=\"write\"}"), Some(0.0));
    for probe in ["/health", "/livez", "/readyz"] {
        assert_eq!(cluster[0].request("GET", probe, b"").status, 200);
    }
    eventually(|| put().contains("in replica set 2: nothing can be written"));
}

#[test]
fn the_verdict_states_the_weakest_guarantee_and_flags_that_differ() {
    let mut set = Cluster::set(&["--min-write-level", "one"]);
    until_verdict(&set[0], &json!({ "level": "note", "guarantee": "disk" }));
    set[2].kill();
    set[2].spawn_with(&["--min-write-level", "one", "--redeliver", "jobs"]);
    set[0].says("--redeliver differs here and on node2");
}

#[test]
fn a_stuck_thread_fails_health_and_another_member_takes_over() {
    let set = Cluster::set(&[]);
    let old = set.primary();
    let mut client = set[old].connect();
    // The pattern almost matches at each of ten million positions.
    client.run(&["SADD", "set", &"a".repeat(10_000_000)]);
    client.send(request(&["SSCAN", "set", "0", "MATCH", &format!("*{}b*", "?".repeat(1000))]));
    set[old].says("this primary hands over");
    assert_ne!(set.primary(), old);
    assert_eq!(set[old].request("GET", "/health", b"").status, 503);
    until_verdict(&set[(old + 1) % 3], &json!({ "level": "warn", "writes": true, "survives_failures": 0 }));
}

#[test]
fn the_sync_metric_of_a_member_counts_the_syncs_that_writes_wait_for() {
    let set = Cluster::set(&[]);
    let primary = set.primary();
    (0..50).for_each(|_| assert!(set[primary].try_put("key", b"1")));
    let syncs = set.iter().map(|node| node.metric("wal_fsync_duration_seconds_count").unwrap());
    assert!(syncs.sum::<f64>() >= 2.0 * 50.0);
}

#[test]
fn a_store_with_all_its_items_takes_no_writes() {
    let set = Cluster::set(&["--eviction", "noeviction", "--max-items", "2"]);
    assert!(set[0].try_put("second", b"") && !set[0].try_put("third", b""));
    until_verdict(&set[0], &json!({ "level": "bad", "writes": false }));
}
