//! Measures a replica set of three nodes on this machine beside a single node: writes per second, CPU time of idle nodes, and how
//! long clients wait while another node becomes the primary.
//!
//! ```text
//! cargo build --release && cargo run --release -p emberkeep-benches --bin replica_set -- [--markdown] [--rounds 10]
//! ```
//!
//! All nodes share the processors and the disk of this machine, so throughput is lower than with a machine for each.

#![expect(clippy::disallowed_methods, reason = "it measures real servers and a real disk")]

use std::{
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use emberkeep_benches::{
    peer::nodes::{Node, REPLY_MAX, Set, bench},
    report::{self, Flags, circumstances},
};
use emberkeep_client::Connection;
use serde_json::Value;

/// Idle nodes are observed for this time.
const IDLE: Duration = Duration::from_secs(20);
/// Interval between the restarts of a follower under load.
const RESTART_EVERY: Duration = Duration::from_secs(10);
/// Memory limit of the nodes whose hit ratio is measured. Their keys need four times as much.
const MEMORY: &str = "32MiB";
const KEYS: &str = "600000";

fn main() {
    let mut flags = Flags::parse("replica_set.rs");
    let rounds = flags.take("rounds", 10usize);
    let markdown = flags.markdown();
    let mut lines = vec![["what", "median", "lowest", "highest", "beside"].map(str::to_owned).to_vec()];
    let mut line = |what: &str, mut values: Vec<f64>, beside: String| {
        values.sort_by(f64::total_cmp);
        let [median, least, most] = [values.len() / 2, 0, values.len() - 1].map(|at| show(values[at]));
        lines.push(vec![what.to_owned(), median, least, most, beside]);
    };

    let dir = tempfile::tempdir().expect("a directory");
    let mut set = Set::start(&dir.path().join("set"), &[]);
    let mut single = Node::new(dir.path().join("single"));
    single.start(&[]);
    thread::sleep(Duration::from_secs(2));
    let cpu = |set: &Set| set.nodes.iter().map(Node::cpu_seconds).collect::<Vec<_>>();
    let before = cpu(&set);
    thread::sleep(IDLE);
    let idle = cpu(&set).into_iter().zip(before).map(|(now, before)| now - before);
    line(
        "an idle node, % of a core",
        idle.map(|cpu| 100.0 * cpu / IDLE.as_secs_f64()).collect(),
        String::new(),
    );

    for clients in ["1", "64"] {
        let (mut ours, mut beside) = (Vec::new(), Vec::new());
        for _ in 0..rounds.div_ceil(2) {
            let write = |port| {
                bench(&format!("redis://127.0.0.1:{port}"), &["-c", clients, "--read", "0", "-d", "3s"])
            };
            beside.push(write(single.resp));
            ours.push(write(set.nodes[set.primary()].resp));
        }
        let rate = |results: &[Value]| -> Vec<f64> {
            results.iter().map(|result| result["requests_per_second"].as_f64().expect("a rate")).collect()
        };
        let mut alone = rate(&beside);
        alone.sort_by(f64::total_cmp);
        let alone = format!("a single node {}", show(alone[alone.len() / 2]));
        line(&format!("SET, {clients} clients, per second"), rate(&ours), alone);
    }
    drop(single);

    let elections = elections_under_load(&mut set);
    let what = "elections in two minutes of full load, while a follower restarts every 10 s";
    line(what, vec![elections], "goal 0".to_owned());

    let mut gaps = Vec::new();
    for _ in 0..rounds {
        gaps.push(longest_write(&mut set, hand_over).0);
    }
    line("longest write while another node takes over in order, ms", gaps, "goal 100".to_owned());
    let (mut gaps, mut unknown) = (Vec::new(), 0);
    for _ in 0..rounds {
        let (gap, failed) = longest_write(&mut set, |set| {
            let primary = set.primary();
            set.nodes[primary].kill();
            primary
        });
        set.start_missing();
        gaps.push(gap);
        unknown += failed;
    }
    line(
        "longest write after kill -9 of the primary, ms",
        gaps,
        format!("goal 500; outcome unknown: {unknown}"),
    );
    drop(set);

    let mut set = Set::start(&dir.path().join("full"), &["--max-memory", MEMORY]);
    let ask = |set: &Set, seconds: &str, read: &str| {
        let load = ["-c", "16", "--keys", KEYS, "--zipf", "0.99", "--read", read, "-d", seconds];
        let result = bench(&format!("redis://127.0.0.1:{}", set.nodes[set.primary()].resp), &load);
        let [found, missing] =
            ["found", "missing"].map(|what| result["reads"][what].as_f64().expect("a count"));
        found / (found + missing).max(1.0)
    };
    ask(&set, "60s", "0");
    let before = ask(&set, "30s", "0.9");
    let primary = set.primary();
    set.nodes[primary].kill();
    let after = ask(&set, "60s", "0.9");
    line(
        "hit ratio in the minute after a failover, relative to that before",
        vec![after / before],
        format!("before {before:.3}, goal 0.95"),
    );
    println!("{}", report::table(&circumstances("replica_set", "always"), &lines, markdown));
}

fn show(value: f64) -> String {
    if value < 10.0 { format!("{value:.2}") } else { format!("{value:.0}") }
}

/// Returns the node that leads now.
fn hand_over(set: &mut Set) -> usize {
    let next = (set.primary() + 1) % 3;
    let target = format!("/cluster/primary?name={}", set.nodes[next].port);
    let reply = set.nodes[next].ask("POST", &target).expect("it answers");
    assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
    next
}

/// Changes the primary with `happens`, while a client writes through another node and retries refused writes. Returns the time
/// of the longest write in milliseconds, and the number of writes with an unknown outcome.
fn longest_write(set: &mut Set, happens: impl FnOnce(&mut Set) -> usize) -> (f64, usize) {
    let port = set.nodes[(set.primary() + 2) % 3].port;
    let (is_over, longest) = (AtomicBool::new(false), Mutex::new((0.0, 0)));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                let begun = Instant::now();
                loop {
                    let address = SocketAddr::from(([127, 0, 0, 1], port));
                    let mut connection = Connection::open(address, REPLY_MAX).expect("this node stays");
                    let reply = connection.request("PUT", "/v1/keys/written", &[], b"1").expect("a reply");
                    match reply.status {
                        200..300 => break,
                        503 => thread::sleep(Duration::from_millis(5)),
                        504 => {
                            longest.lock().expect("no panic").1 += 1;
                        }
                        status => panic!("status {status}"),
                    }
                }
                let mut longest = longest.lock().expect("no panic");
                longest.0 = f64::max(longest.0, begun.elapsed().as_secs_f64() * 1000.0);
            }
        });
        thread::sleep(Duration::from_millis(300));
        happens(set);
        set.primary();
        thread::sleep(Duration::from_millis(300));
        is_over.store(true, Relaxed);
    });
    longest.into_inner().expect("no panic")
}

/// Returns the number of elections while clients of the Redis port saturate the machine and a follower restarts again and
/// again.
fn elections_under_load(set: &mut Set) -> f64 {
    let (primary, before) = (set.primary(), term(set));
    let url = format!("redis://127.0.0.1:{}", set.nodes[primary].resp);
    thread::scope(|scope| {
        let load = scope.spawn(move || bench(&url, &["-c", "256", "--read", "0.5", "-d", "120s"]));
        while !load.is_finished() {
            thread::sleep(RESTART_EVERY);
            set.nodes[(primary + 1) % 3].kill();
            set.start_missing();
        }
    });
    term(set) - before
}

fn term(set: &Set) -> f64 {
    let status = set.nodes[0].ask("GET", "/cluster/status").expect("it answers").body;
    let status: Value = serde_json::from_slice(&status).expect("JSON");
    status["term"].as_f64().expect("a term")
}
