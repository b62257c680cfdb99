//! The verdict says what clients experience, wherever it is shown.

use serde_json::{Value, json};

use super::Set;
use crate::support::{
    process::Process,
    wait::{eventually, wait_for},
};

impl Set {
    /// Waits until the verdict of a node has these fields.
    fn until_verdict(&self, node: usize, fields: &Value) {
        wait_for("a verdict", || {
            let verdict = self.json(node, "/health")["verdict"].take();
            fields
                .as_object()
                .unwrap()
                .iter()
                .all(|(name, value)| verdict[name] == *value)
                .then_some(())
                .ok_or(verdict)
        });
    }

    fn tool(&self, node: usize, command: &[&str]) -> (Option<i32>, String) {
        let mut tool = Process::run(
            &[command, &["--url", &format!("http://localhost:{}", self.ports[node].0)]].concat(),
        );
        (tool.wait().code(), tool.output())
    }

    fn metrics(&self, node: usize) -> String {
        String::from_utf8(self.ask(node, "GET", "/metrics", &[], b"").unwrap().body).unwrap()
    }
}

#[test]
fn another_set_without_a_quorum_shows_everywhere_and_fails_no_probe() {
    let first = Set::start();
    let mut second = first.join(&[]);
    let (key, frozen) = (first.key_of_set(2), second.primary());
    first.until_verdict(
        0,
        &json!({ "level": "ok", "writes": true, "guarantee": "quorum", "survives_failures": 1 }),
    );

    second.nodes[frozen].as_ref().unwrap().signal("STOP");
    let put = || {
        String::from_utf8(first.ask(0, "PUT", &format!("/v1/keys/{key}"), &[], b"").unwrap().body).unwrap()
    };
    let cut = put();
    assert!(cut.contains("is no longer the primary"), "{cut}");
    second.kill(frozen);
    first.until_verdict(0, &json!({ "level": "warn", "writes": true, "survives_failures": 0 }));
    let primary = second.primary();
    second.says(primary, &format!("node{frozen} does not answer"));
    assert_eq!(second.json(primary, "/health")["checks"]["members"]["status"], "warn");
    assert_eq!(first.tool(0, &["cluster", "status"]).0, Some(0));

    second.kill(3 - frozen - primary);
    first.until_verdict(0, &json!({ "level": "bad", "reads": true, "writes": false }));
    let sentence = "replica set 2 takes no writes";
    first.says(0, sentence);
    for (command, code) in [(&["cluster", "status"][..], 1), (&["health"], 0)] {
        let (exit, said) = first.tool(0, command);
        assert!(exit == Some(code) && said.contains(sentence), "{exit:?} {said}");
    }
    assert!(first.metrics(0).contains("emberkeep_verdict_available{operation=\"write\"} 0"));
    for probe in ["/health", "/livez", "/readyz"] {
        assert_eq!(first.ask(0, "GET", probe, &[], b"").unwrap().status, 200);
    }
    eventually(|| put().contains("in replica set 2: nothing can be written"));
}

#[test]
fn the_verdict_states_the_weakest_guarantee_and_flags_that_differ() {
    let mut set = Set::start_with(&["--min-write-level", "one"]);
    set.until_verdict(0, &json!({ "level": "note", "guarantee": "disk" }));
    set.kill(2);
    set.begin_with(2, &["--min-write-level", "one", "--redeliver", "jobs"]);
    set.says(0, "--redeliver differs here and on node2");
}

#[test]
fn a_stuck_thread_fails_health_and_another_member_takes_over() {
    let set = Set::start();
    let old = set.primary();
    let mut client = set.redis(old);
    // The pattern almost matches at each of ten million positions.
    client.run(&["SADD", "set", &"a".repeat(10_000_000)]);
    client.send(crate::resp::wire::request(&[
        "SSCAN",
        "set",
        "0",
        "MATCH",
        &format!("*{}b*", "?".repeat(1000)),
    ]));
    set.says(old, "this primary hands over");
    assert_ne!(set.primary(), old);
    assert_eq!(set.ask(old, "GET", "/health", &[], b"").unwrap().status, 503);
    set.until_verdict((old + 1) % 3, &json!({ "level": "warn", "writes": true, "survives_failures": 0 }));
}

#[test]
fn the_sync_metric_of_a_member_counts_the_syncs_that_writes_wait_for() {
    let set = Set::start();
    let primary = set.primary();
    (0..50).for_each(|_| assert!(set.put(primary, "key", b"1")));
    let count = |node| -> u64 {
        set.metrics(node)
            .lines()
            .find_map(|line| line.strip_prefix("emberkeep_wal_fsync_duration_seconds_count "))
            .unwrap()
            .parse()
            .unwrap()
    };
    assert!((0..3).map(count).sum::<u64>() >= 2 * 50);
}

#[test]
fn a_store_with_all_its_items_takes_no_writes() {
    let set = Set::start_with(&["--eviction", "noeviction", "--max-items", "2"]);
    assert!(set.put(0, "second", b"") && !set.put(0, "third", b""));
    set.until_verdict(0, &json!({ "level": "bad", "writes": false }));
}
