//! Clusters of `emberkeep dev`, with TLS and keys: its own promises, autoscaling, and copies of hot keys.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener, TcpStream},
    process::Command,
    thread,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    releases::{
        node::{ADMIN_KEY, CERTIFICATE},
        rolling::{
            https::{Https, PRIVATE_KEY},
            load::{Load, Written},
        },
    },
    support::{
        client::Reply,
        ports::consecutive_ports,
        process::{Process, binary},
        wait::{eventually, wait_for},
    },
};

const NODES_MAX: u16 = 9;
const TIMERS: &str = "--autoscale-grow-after 2s --autoscale-shrink-after 2s";

struct Dev {
    process: Process,
    port: u16,
    admin: Https,
    dir: TempDir,
    _claim: TcpListener,
}

/// `flags` has a `--`.
fn command(dir: &TempDir, port: u16, flags: &str) -> Command {
    let line = format!(
        "dev --port {port} --resp-port {} --data-dir . {flags} --tls-cert {CERTIFICATE} --tls-key {PRIVATE_KEY} --segment-size 1MiB",
        port + NODES_MAX
    );
    let variables = [
        ("SSL_CERT_FILE", CERTIFICATE),
        ("EMBERKEEP_ADMIN_KEY", ADMIN_KEY),
        ("EMBERKEEP_PEER_KEY", &"p".repeat(32)),
    ];
    let mut command = Command::new(binary());
    command.args(line.split(' ')).envs(variables).current_dir(dir);
    command
}

impl Dev {
    fn start(flags: &str) -> Dev {
        let (dir, (port, claim)) = (tempfile::tempdir().unwrap(), consecutive_ports(2 * NODES_MAX));
        let admin =
            Https::with_new_certificate(dir.path(), ["localhost", "127.0.0.1"].map(String::from).into());
        let process = Process::start(&mut command(&dir, port, flags));
        let dev = Dev { process, port, admin, dir, _claim: claim };
        eventually(|| dev.process.output().contains("ready"));
        dev
    }

    fn address(&self, node: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.port + node).into()
    }

    fn running(&self) -> usize {
        (0..NODES_MAX).filter(|node| TcpStream::connect(self.address(*node)).is_ok()).count()
    }

    /// Retries until the first node succeeds.
    #[track_caller]
    fn ask(&mut self, method: &str, target: &str, level: &str, body: &[u8]) -> Reply {
        let at = self.address(0);
        wait_for(target, || self.admin.request(at, method, target, level, body))
    }

    fn json(&mut self, target: &str) -> Value {
        serde_json::from_slice(&self.ask("GET", target, "ONE", b"").body).unwrap()
    }

    /// Waits for a status.
    #[track_caller]
    fn until(&mut self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, || {
            let status = self.json("/cluster/status");
            if holds(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    #[track_caller]
    fn until_settled(&mut self, sets: usize, nodes: usize) {
        self.until("a steady size", |status| {
            let autoscale = &status["autoscale"];
            autoscale["advised_sets"] == sets
                && autoscale["wanted_nodes"] == nodes
                && !autoscale["reason"].as_str().unwrap().contains("because set")
                && autoscale["reason"].as_str().unwrap().contains("stays")
        });
        eventually(|| self.running() == nodes);
    }

    fn kill(&self, name: &str) {
        let starts = || {
            Vec::from_iter(
                self.process
                    .output()
                    .lines()
                    .filter_map(|line| line.strip_prefix(name)?.split_once("pid ")?.1.parse().ok()),
            )
        };
        let before = starts();
        kill_process(Pid::from_raw(*before.last().unwrap()).unwrap(), Signal::KILL).unwrap();
        eventually(|| starts().len() > before.len());
    }

    fn put_ballast(&mut self, numbers: std::ops::Range<usize>) -> Vec<Written> {
        let put = |number| {
            let (target, value) = (format!("/v1/keys/ballast{number}"), vec![number as u8; 16 << 10]);
            Written { version: self.ask("PUT", &target, "QUORUM", &value).version().unwrap(), target, value }
        };
        numbers.map(put).collect()
    }

    /// The version of each key.
    fn listing(&mut self) -> BTreeMap<String, u64> {
        let at = self.address(0);
        self.admin
            .versions(at)
            .into_iter()
            .map(|(key, version)| (format!("/v1/keys/{key}"), version))
            .collect()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.process.kill();
        if thread::panicking() {
            let logs = (1..=NODES_MAX)
                .flat_map(|node| std::fs::read_to_string(self.dir.path().join(format!("node{node}.log"))));
            eprintln!("{}{}", self.process.output(), Vec::from_iter(logs).join("---\n"));
        } else {
            eventually(|| self.running() == 0);
        }
    }
}

#[test]
fn a_killed_node_returns_and_a_signal_ends_all() {
    let mut dev = Dev::start("--sets 2 --nodes 1 --");
    assert!(dev.process.output().contains(&format!("https://localhost:{}/ui", dev.port)));
    let written = dev.put_ballast(0..10);
    dev.kill("node2");
    written
        .iter()
        .for_each(|written| assert_eq!(dev.ask("GET", &written.target, "QUORUM", b"").body, written.value));
    for (flags, code, reason) in [
        (&*format!("--port {}", dev.port), 3, "cannot listen on port"),
        ("--nodes 2", 2, "--nodes 1 or 3"),
        ("--port 65534", 2, "3 ports of their own"),
        ("--autoscale 3..1", 2, "such as 1..3"),
        ("-- --port=1", 2, "dev chooses --port"),
        ("-- --max-memory much", 2, "--max-memory"),
    ] {
        let mut refused = Process::run(&Vec::from_iter(["dev"].into_iter().chain(flags.split(' '))));
        assert!(
            refused.wait().code() == Some(code) && refused.output().contains(reason),
            "{}",
            refused.output()
        );
    }
    dev.process.signal("INT");
    assert!(dev.process.wait().success() && dev.running() == 0);
    let mut fewer = Process::start(&mut command(&dev.dir, dev.port, "--nodes 1 --"));
    assert!(!fewer.wait().success() && fewer.output().contains("spread over 2 sets"), "{}", fewer.output());
}

#[test]
#[ignore = "nine servers for a minute: .ci/run autoscale"]
fn a_cluster_grows_to_three_sets_and_back_through_failovers_and_keeps_every_write() {
    let mut dev = Dev::start(&format!(
        "--autoscale 1..3 -- --max-memory 8MiB --eviction noeviction --compress none {TIMERS}"
    ));
    let mut load = Load::<Written>::new();
    load.add_writer(dev.admin.with_key(ADMIN_KEY), dev.address(1));
    let mut written = dev.put_ballast(0..800);
    let status = dev.until("the third set", |status| {
        status["autoscale"]["wanted_nodes"] == 9 && status["primary"].is_string()
    });
    dev.kill(status["primary"].as_str().unwrap());
    dev.until_settled(3, 9);

    let deleted = written.split_off(50);
    for Written { target, .. } in &deleted {
        let at = dev.address(0);
        eventually(|| {
            dev.admin
                .request(at, "DELETE", target, "QUORUM", b"")
                .err()
                .is_none_or(|why| why.starts_with("404"))
        });
    }
    let status = dev
        .until("a drain", |status| status["autoscale"]["advised_sets"] == 1 && status["primary"].is_string());
    dev.kill(status["primary"].as_str().unwrap());
    dev.until_settled(1, 3);

    // The second set returns with the directories that it had.
    written.extend(dev.put_ballast(800..1150));
    dev.until_settled(2, 6);
    written.extend(load.finish());
    let found = dev.listing();
    assert!(written.iter().all(|written| found.get(&written.target) == Some(&written.version)));
    assert!(deleted.iter().all(|deleted| !found.contains_key(&deleted.target)));
    let output = dev.process.output();
    assert_eq!(
        ["node4  ", "node7  ", "has stopped"].map(|text| output.matches(text).count()),
        [2, 1, 6],
        "a needless step"
    );
}

#[test]
fn a_full_node_grows_and_a_set_that_an_operator_has_drained_stays_out() {
    let mut dev = Dev::start(
        "--nodes 1 --autoscale 1..2 -- --max-memory 4MiB --eviction noeviction --compress none --autoscale-grow-after 30s",
    );
    let written = dev.put_ballast(0..300);
    dev.until_settled(2, 2);
    written[20..].iter().for_each(|written| drop(dev.ask("DELETE", &written.target, "QUORUM", b"")));
    dev.ask("POST", "/cluster/sets/2?weight=0", "ONE", b"");
    dev.until("its departure", |status| {
        status["autoscale"]["reason"].as_str().is_some_and(|reason| reason.contains("1 of 2 sets"))
    });
    let second = dev.address(1);
    eventually(|| {
        dev.admin
            .request(second, "GET", "/health", "ONE", b"")
            .is_ok_and(|reply| String::from_utf8_lossy(&reply.body).contains("has left"))
    });
    assert_eq!(dev.listing().len(), 20);
}

#[test]
fn a_node_predicts_what_more_memory_gains_and_advises_another_set() {
    let mut dev = Dev::start(&format!("--nodes 1 -- --max-items 100 --eviction lru --fsync never {TIMERS}"));
    eventually(|| {
        dev.json("/v1/stats")["prediction"]["problem"] == "There is too little traffic for a prediction."
    });
    let (at, wanted) = (dev.address(0), ["ratio{memory_factor=\"0.5\"} 0\n", "cluster_wanted_nodes 2\n"]);
    eventually(|| {
        for target in (0..150).map(|key| format!("/v1/keys/{key}")) {
            dev.admin.request(at, "GET", &target, "ONE", b"").unwrap_err();
            dev.ask("PUT", &target, "ONE", b"value");
        }
        let metrics = String::from_utf8(dev.ask("GET", "/metrics", "ONE", b"").body).unwrap();
        wanted.iter().all(|line| metrics.contains(line))
    });
    assert!(dev.json("/v1/stats")["prediction"]["curve"][2]["hit_ratio"].as_f64() > Some(0.9));
    assert_eq!(dev.running(), 1);
}

#[test]
fn a_hot_key_is_copied_and_its_readers_see_their_writes_but_no_foreign_key() {
    let mut dev = Dev::start("--sets 2 --nodes 1 --");
    dev.until("the moves", |status| status["cluster"]["sets"][1]["slots"] == 8192);
    let is_remote =
        |target: &String| dev.ask("PUT", target, "ONE", b"").header("emberkeep-seq").unwrap().ends_with(".2");
    let target = (0..100).map(|number| format!("/v1/keys/hot{number}")).find(is_remote).unwrap();
    let is_copy = |dev: &mut Dev, level| {
        dev.ask("GET", &target, level, b"").header("emberkeep-possibly-stale").is_some()
    };
    eventually(|| (0..100).any(|_| is_copy(&mut dev, "ONE")));
    assert!(!is_copy(&mut dev, "QUORUM"));
    assert_eq!(dev.json("/v1/hotkeys")["keys"][0]["copied"], true);

    let key = dev.ask("POST", "/v1/api-keys", "ONE", br#"{"name":"other","role":"read","prefix":"other"}"#);
    let mut other =
        dev.admin.with_key(serde_json::from_slice::<Value>(&key.body).unwrap()["key"].as_str().unwrap());
    for value in 0..60 {
        if value == 30 {
            dev.ask("POST", "/cluster/sets/2?weight=0", "ONE", b"");
        }
        dev.ask("PUT", &target, "ONE", &[value]);
        (0..2).for_each(|_| assert_eq!(dev.ask("GET", &target, "ONE", b"").body, [value]));
        assert!(other.request(dev.address(0), "GET", &target, "ONE", b"").unwrap_err().starts_with("403"));
    }
}
