//! Clusters of `emberkeep dev`, with TLS and keys: its own promises, autoscaling, and copies of hot keys.

use std::{
    net::{TcpListener, TcpStream},
    ops::Range,
    process::Command,
    thread,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::{
    Book, Endpoint, ReplyExt, Security, Site, Writer,
    book::set_of,
    budget,
    client::Reply,
    endpoint::{Header, Http, ONE, QUORUM, key_target},
    ports::consecutive_ports,
    process::Process,
    security::PEM,
    wait::{eventually, wait_for},
    wire::request,
};

const NODES_MAX: u16 = 9;
const TIMERS: &str = "--autoscale-grow-after 2s --autoscale-shrink-after 2s";

struct Dev {
    process: Process,
    port: u16,
    /// A client of the first node.
    admin: Http,
    book: Book,
    site: Site,
    _claim: TcpListener,
}

/// `flags` must contain a `--`.
fn command(site: &Site, port: u16, flags: &str) -> Command {
    let ([certificate, key], resp_port) = (&*PEM, port + NODES_MAX);
    let mut command = site.tool(&format!("dev --port {port} --resp-port {resp_port} --data-dir . {flags}"));
    command.arg("--segment-size=1MiB").arg("--tls-cert").arg(certificate).arg("--tls-key").arg(key);
    command.envs(Security::Keys.node_variables()).env("SSL_CERT_FILE", certificate);
    command
}

fn endpoint(port: u16) -> Endpoint {
    let [http, resp] = [port, port + NODES_MAX].map(|port| ([127, 0, 0, 1], port).into());
    Endpoint { http, resp, security: Security::TlsAndKeys }
}

impl Dev {
    /// `PRIMARY_PORT` in the flags stands for a free port. The default may belong to another test.
    fn start(flags: &str) -> Dev {
        budget::reserve(3);
        let (site, (port, claim)) = (Site::new(), consecutive_ports(3 * NODES_MAX));
        let flags = flags.replace("PRIMARY_PORT", &(port + 2 * NODES_MAX).to_string());
        let (process, admin) = (Process::start(&mut command(&site, port, &flags)), endpoint(port).client());
        let dev = Dev { process, port, admin, book: Book::default(), site, _claim: claim };
        eventually(|| dev.process.output().contains("ready"));
        dev
    }

    fn node(&self, node: u16) -> Endpoint {
        endpoint(self.port + node)
    }

    fn running(&self) -> usize {
        (0..NODES_MAX).filter(|node| TcpStream::connect(self.node(*node).http).is_ok()).count()
    }

    /// Retries until the first node succeeds.
    #[track_caller]
    fn ask(&mut self, method: &str, target: &str, level: Header, body: &[u8]) -> Reply {
        wait_for(target, || self.admin.ok(method, target, &[level], body))
    }

    #[track_caller]
    fn until_settled(&self, sets: usize, nodes: usize) {
        self.node(0).wait_status("a steady size", |status| {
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

    /// Retries while the cluster is full. Returns the keys.
    fn put_ballast(&mut self, numbers: Range<usize>) -> Vec<String> {
        let put = |number| {
            let (key, value) = (format!("ballast{number}"), vec![number as u8; 16 << 10]);
            wait_for(&key, || self.book.put(&mut self.admin, &key, &value).map_err(|e| e.to_string())?.ok());
            key
        };
        numbers.map(put).collect()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.process.kill();
        if thread::panicking() {
            let logs = (1..=NODES_MAX)
                .flat_map(|node| std::fs::read_to_string(self.site.path(&format!("node{node}.log"))));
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
    for key in &written {
        let read = dev.ask("GET", &key_target(key), QUORUM, b"");
        dev.book.judge(key, &read).unwrap();
    }
    let unused = dev.port + 2;
    for (port, flags, code, reason) in [
        (dev.port, "--sets 2", 3, "cannot listen on port"),
        (unused, "--nodes 2", 2, "--nodes 1 or 3"),
        (65534, "", 2, "3 ports of their own"),
        (unused, "--autoscale 3..1", 2, "such as 1..3"),
        (unused, "--sets 2 --primary-port 1", 2, "reaches one set"),
        (unused, "--primary-port 65535", 2, "3 ports of its own"),
        (unused, "-- --port=1", 2, "dev chooses --port"),
        (unused, "--sets 2 -- --max-memory much", 2, "--max-memory"),
    ] {
        let line = format!("dev --port {port} --resp-port {} {flags}", unused + NODES_MAX);
        Process::start(&mut dev.site.tool(&line)).end().is(code, &[reason]);
    }
    dev.process.signal("INT");
    assert!(dev.process.wait().success() && dev.running() == 0);
    let flags = format!("--nodes 1 --primary-port {unused} --");
    let mut fewer = Process::start(&mut command(&dev.site, dev.port, &flags));
    assert!(!fewer.wait().success() && fewer.output().contains("spread over 2 sets"), "{}", fewer.output());
}

#[test]
fn each_node_of_a_set_takes_writes_on_its_primary_port() {
    let dev = Dev::start("--primary-port PRIMARY_PORT -- --election-timeout=4s");
    let first = dev.port + 2 * NODES_MAX;
    assert!(dev.process.output().contains(&format!("applications  rediss://localhost:{first}")));
    for node in 0..3 {
        let port = Endpoint { resp: ([127, 0, 0, 1], first + node).into(), ..dev.node(node) };
        port.connect_until(&["SET", "k", "v"]);
    }
}

#[test]
#[ignore = "nine servers for a minute: .ci/run autoscale"]
fn a_cluster_grows_to_three_sets_and_back_through_failovers_and_keeps_every_write() {
    budget::reserve(NODES_MAX.into());
    let mut dev = Dev::start(&format!(
        "--autoscale 1..3 -- --max-memory 8MiB --eviction noeviction --compress none {TIMERS}"
    ));
    let writer = Writer::start("load", [dev.node(1).client()], &[QUORUM], 80);
    let deleted = dev.put_ballast(0..800).split_off(50);
    let status = dev.node(0).wait_status("the third set", |status| {
        status["autoscale"]["wanted_nodes"] == 9 && status["primary"].is_string()
    });
    dev.kill(status["primary"].as_str().unwrap());
    dev.until_settled(3, 9);

    for key in &deleted {
        eventually(|| {
            let reply = dev.admin.ask("DELETE", &key_target(key), &[QUORUM], b"");
            dev.book.record(key, None, &reply)
        });
    }
    let status = dev.node(0).wait_status("a drain", |status| {
        status["autoscale"]["advised_sets"] == 1 && status["primary"].is_string()
    });
    dev.kill(status["primary"].as_str().unwrap());
    dev.until_settled(1, 3);

    // The second set returns with the directories that it had.
    dev.put_ballast(800..1150);
    dev.until_settled(2, 6);
    let (load, found) = (writer.finish(), dev.node(0).versions());
    for ack in dev.book.acknowledged.iter().chain(&load.acknowledged) {
        let kept = (!deleted.contains(&ack.key)).then(|| ack.version.unwrap());
        assert_eq!(found.get(&ack.key).copied(), kept, "{}", ack.key);
    }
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
    written[20..].iter().for_each(|key| drop(dev.ask("DELETE", &key_target(key), QUORUM, b"")));
    dev.ask("POST", "/cluster/sets/2?weight=0", ONE, b"");
    dev.node(0).wait_status("its departure", |status| {
        status["autoscale"]["reason"].as_str().is_some_and(|reason| reason.contains("1 of 2 sets"))
    });
    eventually(|| dev.node(1).insist("GET", "/health", b"").text().contains("has left"));
    assert_eq!(dev.node(0).versions().len(), 20);
}

#[test]
fn a_node_predicts_what_more_memory_gains_and_advises_another_set() {
    let mut dev = Dev::start(&format!(
        "--nodes 1 --primary-port PRIMARY_PORT -- --max-items 100 --eviction lru --fsync never {TIMERS}"
    ));
    eventually(|| {
        dev.admin.json("/v1/stats")["prediction"]["problem"]
            == "There is too little traffic for a prediction."
    });
    let wanted = ["ratio{memory_factor=\"0.5\"} 0\n", "cluster_wanted_nodes 2\n"];
    // A prediction needs 2,000 reads. A busy machine takes too long for a round trip each, so they are pipelined.
    let keys = (0..150).map(|key| key.to_string());
    let pass =
        Vec::from_iter(keys.flat_map(|key| [request(&["GET", &key]), request(&["SET", &key, "value"])]))
            .concat();
    let mut client = dev.node(0).connect();
    eventually(|| {
        client.send(&pass);
        (0..150)
            .for_each(|_| assert_eq!([client.next().to_string(), client.next().to_string()], ["nil", "+OK"]));
        let metrics = dev.ask("GET", "/metrics", ONE, b"").text();
        wanted.iter().all(|line| metrics.contains(line))
    });
    assert!(dev.admin.json("/v1/stats")["prediction"]["curve"][2]["hit_ratio"].as_f64() > Some(0.9));
    assert_eq!(dev.running(), 1);
}

#[test]
fn a_hot_key_is_copied_and_its_readers_see_their_writes_but_no_foreign_key() {
    let mut dev = Dev::start("--sets 2 --nodes 1 --");
    dev.node(0).wait_status("the moves", |status| status["cluster"]["sets"][1]["slots"] == 8192);
    let is_remote = |target: &String| set_of(&dev.ask("PUT", target, ONE, b"")) == Some(2);
    let target = (0..100).map(|number| format!("/v1/keys/hot{number}")).find(is_remote).unwrap();
    let is_copy = |dev: &mut Dev, level| {
        dev.ask("GET", &target, level, b"").header("emberkeep-possibly-stale").is_some()
    };
    eventually(|| (0..100).any(|_| is_copy(&mut dev, ONE)));
    assert!(!is_copy(&mut dev, QUORUM));
    assert_eq!(dev.admin.json("/v1/hotkeys")["keys"][0]["copied"], true);

    let key = dev.ask("POST", "/v1/api-keys", ONE, br#"{"name":"other","role":"read","prefix":"other"}"#);
    let mut other = dev.node(0).client().with_key(key.json()["key"].as_str());
    for value in 0..60 {
        if value == 30 {
            dev.ask("POST", "/cluster/sets/2?weight=0", ONE, b"");
        }
        dev.ask("PUT", &target, ONE, &[value]);
        (0..2).for_each(|_| assert_eq!(dev.ask("GET", &target, ONE, b"").body, [value]));
        assert_eq!(other.ask("GET", &target, &[ONE], b"").unwrap().status, 403);
    }
}
