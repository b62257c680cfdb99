//! Sets of three nodes under load, and what an operator does to them. Each step ends when all nodes replicate again.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    https::{Https, PRIVATE_KEY},
    load::{Added, Load, Written},
};
use crate::{
    releases::node::{CERTIFICATE, Node},
    support::{
        faults::others,
        place::Place,
        wait::{wait_for, wait_up_to},
    },
};

pub const SLOTS: u64 = 16_384;
/// For a step that may copy all data.
pub const PATIENCE: Duration = Duration::from_secs(300);
/// With `BULK_LEN`, well above the 16 MiB of entries that a leader keeps for a follower.
const BULK_WRITES_PER_SET: usize = 100;
const BULK_LEN: usize = 256 << 10;
/// The default of `--election-timeout`.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1500);

pub struct Deployment {
    /// The loads are dropped before the nodes.
    strings: Load<Written>,
    collections: Load<Added>,
    /// Whether the first binary has format version 2, and so takes collections from the start.
    pub has_collections: bool,
    pub nodes: Vec<Node>,
    pub admin: Https,
    /// The acknowledged writes, without those of a running load.
    written: Vec<Written>,
    added: Vec<Added>,
    place: Place,
}

/// The nodes of a set, which is counted from 0.
pub fn members(set: usize) -> [usize; 3] {
    [0, 1, 2].map(|member| 3 * set + member)
}

impl Deployment {
    /// Starts one or two sets.
    pub fn start(sets: usize, binary: &Path) -> Deployment {
        let place = Place::new();
        let admin = Https::with_new_certificate(place.dir.path(), vec!["127.0.0.1".to_owned()]);
        let nodes =
            (0..3 * sets).map(|n| Node::new(place.dir.path(), format!("node{n}"), [0, 0], vec![])).collect();
        let mut new = Deployment {
            strings: Load::new(),
            collections: Load::new(),
            has_collections: false,
            nodes,
            admin,
            written: vec![],
            added: vec![],
            place,
        };
        for node in 0..3 * sets {
            new.nodes[node].flags = new.flags(node);
            new.nodes[node].start(binary);
        }
        new.nodes.iter_mut().for_each(Node::wait_listening);
        if sets > 1 {
            new.wait_for_slots(1);
        }
        new.settle();
        let created = new.ask(0, "POST", "/v1/api-keys", br#"{"name":"load","role":"write"}"#).unwrap();
        new.has_collections =
            new.ask(0, "GET", "/cluster/status", b"").unwrap().get("format_version").is_some();
        let client = || new.admin.with_key(created["key"].as_str().unwrap());
        for node in &new.nodes {
            new.strings.add_writer(client(), node.http.address);
            if new.has_collections {
                new.collections.add_writer(client(), node.redis.address);
            }
        }
        new
    }

    pub fn dir(&self) -> &Path {
        self.place.dir.path()
    }

    pub fn fill(&mut self, megabytes: u64) {
        (0..(megabytes << 20) as usize / BULK_LEN).for_each(|_| self.write(0, "QUORUM", BULK_LEN));
    }

    pub fn pause_between_writes(&self, pause: Duration) {
        self.strings.set_pause(pause);
        self.collections.set_pause(pause);
    }

    pub fn flags(&self, node: usize) -> Vec<String> {
        let mut flags = vec![
            format!("--node-id=node{node}"),
            format!("--peers={}", members(node / 3).map(|peer| self.url(peer)).join(",")),
            format!("--tls-cert={CERTIFICATE}"),
            format!("--tls-key={PRIVATE_KEY}"),
        ];
        // The log grows quickly, and snapshots prune it.
        flags.extend(["--compress=none", "--segment-size=4MiB", "--replica-log=0"].map(String::from));
        flags.extend((node >= 3).then(|| format!("--join={}", self.url(0))));
        flags
    }

    /// Stops a node cleanly, and starts it with this binary.
    pub fn restart(&mut self, node: usize, binary: &Path) {
        println!("node{node} restarts as {}", binary.display());
        self.nodes[node].stop();
        self.wait_for_load();
        self.rejoin(node, binary);
    }

    /// Stops a node, sees that the binary `old` refuses its directory, and starts it with `new`.
    pub fn expect_refusal(&mut self, node: usize, old: &Path, new: &Path) {
        self.nodes[node].stop();
        self.nodes[node].start(old);
        self.nodes[node].wait_refused();
        let output = self.nodes[node].output();
        assert!(output.contains("newer version"), "{output}");
        self.rejoin(node, new);
    }

    /// The reply to a command, in one line.
    pub fn redis(&mut self, node: usize, line: &str) -> String {
        self.admin.redis(self.nodes[node].redis.address, line).unwrap().to_string()
    }

    pub fn transfer_to(&mut self, node: usize) {
        self.make_leader(node);
        self.settle();
    }

    /// Requires a true handover, not an election after a failed one. It retries, because a leader of 23ada547
    /// sometimes campaigns against its successor.
    pub fn hand_over(&mut self, from: usize, to: usize) {
        wait_for("a handover", || {
            self.transfer_to(from);
            let (before, begun) = (self.ask(from, "GET", "/cluster/status", b"")?, Instant::now());
            self.ask(from, "POST", &format!("/cluster/primary?name=node{to}"), b"")?;
            self.wait_for_status(to, "the next term", |status| {
                status["term"] != before["term"] && status["primary"].is_string()
            });
            let (took, after) = (begun.elapsed(), self.ask(to, "GET", "/cluster/status", b"")?);
            println!("node{from} hands over to node{to} in {took:?}");
            let is_direct = before["primary"] == format!("node{from}")
                && after["primary"] == format!("node{to}")
                && after["term"] == before["term"].as_u64().unwrap() + 1;
            (is_direct && took < ELECTION_TIMEOUT / 2)
                .then_some(())
                .ok_or(format!("{took:?} from {before} to {after}"))
        });
        self.settle();
    }

    /// Kills this node as the leader, and starts it again when another one has taken over.
    pub fn kill_leader(&mut self, node: usize, binary: &Path) {
        self.make_leader(node);
        println!("node{node} is killed");
        self.nodes[node].kill();
        self.wait_for_successor(node);
        self.wait_for_load();
        self.rejoin(node, binary);
    }

    pub fn wait_for_successor(&mut self, dead: usize) {
        self.wait_for_status(others(dead)[0], "an election", |status| {
            status["primary"].as_str().is_some_and(|name| name != format!("node{dead}"))
        });
    }

    /// Keeps a node down until neither the leader's ledger nor its log reaches back far enough.
    pub fn catch_up_by_snapshot(&mut self, node: usize, binary: &Path, leader: usize) {
        println!("node{node} falls behind node{leader}");
        self.nodes[node].kill();
        for _ in 0..BULK_WRITES_PER_SET * self.nodes.len() / 3 {
            self.write(leader, "QUORUM", BULK_LEN);
        }
        // The log is kept from the older of two snapshots on.
        for _ in 0..2 {
            self.wait_for_load();
            wait_for("a snapshot", || self.ask(leader, "POST", "/v1/snapshots?wait=true", b""));
        }
        self.make_leader(leader);
        let before = self.snapshots(node);
        self.rejoin(node, binary);
        let output = self.nodes[node].output();
        assert!(output.contains(&format!("copies the data of {}", self.url(leader))), "it used the ledger");
        assert!(!(&self.snapshots(node) - &before).is_disjoint(&self.snapshots(leader)), "it used the log");
    }

    /// The names of a node's snapshots. A copied snapshot keeps its name.
    fn snapshots(&self, node: usize) -> BTreeSet<OsString> {
        let dir = self.place.dir.path().join(&self.nodes[node].name).join("snap");
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    pub fn weigh_second_set(&mut self, weight: u64) {
        println!("the second set gets weight {weight}");
        wait_for("a new weight", || self.ask(0, "POST", &format!("/cluster/sets/2?weight={weight}"), b""));
        self.wait_for_slots(weight);
        self.settle();
    }

    /// Ends the load, and reads every acknowledged write from all members of its set, and through the other nodes in turn.
    pub fn verify(&mut self) {
        self.written.extend(self.strings.finish());
        self.added.extend(self.collections.finish());
        self.settle();
        println!("verifying {} strings and {} elements", self.written.len(), self.added.len());
        self.verify_elements(&self.added.clone());
        for (number, Written { target, value, version }) in self.written.iter().enumerate() {
            let probe = target.replace("/v1/keys/", "EXISTS ");
            let owners = wait_for(&probe, || {
                let is_owner =
                    |set: &&[Node]| !self.admin.redis(set[0].redis.address, &probe).unwrap().is_error();
                self.nodes.chunks(3).find(is_owner).ok_or("all sets redirect")
            });
            for node in owners.iter().chain([&self.nodes[number % self.nodes.len()]]) {
                let what = format!("{target} on {}", node.name);
                let read =
                    wait_for(&what, || self.admin.request(node.http.address, "GET", target, "ONE", b""));
                assert_eq!(read.version(), Some(*version), "{what}");
                assert!(read.body == *value, "another value: {what}");
            }
        }
    }

    /// All three members of one set have each element. Other sets redirect.
    fn verify_elements(&mut self, added: &[Added]) {
        let nodes = 0..self.nodes.len();
        for node in nodes.clone() {
            // A primary closes its Redis connections when it steps down.
            self.admin.disconnect(self.nodes[node].redis.address);
            self.redis(node, "READONLY");
        }
        for Added { read, proof } in added {
            wait_for(read, || {
                let replies: Vec<_> = nodes.clone().map(|node| self.redis(node, read)).collect();
                let copies = replies.iter().filter(|reply| !reply.starts_with('-') && reply.contains(proof));
                (copies.count() == 3).then_some(()).ok_or_else(|| format!("{replies:?}"))
            });
        }
    }

    fn wait_for_load(&self) {
        self.strings.wait_for_progress();
        self.collections.wait_for_progress();
    }

    /// Does nothing if it leads already. A loaded machine can cause an election at any time.
    fn make_leader(&mut self, node: usize) {
        println!("node{node} leads");
        wait_for("a transfer", || self.ask(node, "POST", &format!("/cluster/primary?name=node{node}"), b""));
        self.wait_for_status(node, "the new leader", |status| status["primary"] == format!("node{node}"));
    }

    fn rejoin(&mut self, node: usize, binary: &Path) {
        self.admin.disconnect(self.nodes[node].redis.address);
        self.nodes[node].start(binary);
        self.nodes[node].wait_listening();
        self.settle();
    }

    fn settle(&mut self) {
        for node in 0..self.nodes.len() {
            self.wait_for_status(node, "all members", |status| {
                let is_up = |member: &&Value| member["state"] == "ready" || member["state"] == "following";
                status["nodes"].as_array().into_iter().flatten().filter(is_up).count() == 3
            });
            self.write(node, "ALL", 100);
        }
        self.wait_for_load();
    }

    /// Waits until the second set has about the share of this weight, and no slot moves.
    fn wait_for_slots(&mut self, weight: u64) {
        self.wait_for_share(1, SLOTS * weight / (weight + 1));
    }

    pub fn wait_for_share(&mut self, set: usize, share: u64) {
        for node in 0..self.nodes.len() {
            self.wait_for_status(node, "the slots", |status| {
                let cluster = &status["cluster"];
                cluster["sets"][set]["slots"].as_u64().is_some_and(|slots| slots.abs_diff(share) < share / 10)
                    && cluster["moves"].as_array().is_some_and(Vec::is_empty)
            });
        }
    }

    #[track_caller]
    pub fn wait_for_status(&mut self, node: usize, what: &str, is_reached: impl Fn(&Value) -> bool) {
        wait_up_to(PATIENCE, what, || {
            let status = self.ask(node, "GET", "/cluster/status", b"")?;
            is_reached(&status).then_some(()).ok_or_else(|| format!("node{node} reports {status}"))
        });
    }

    /// Retries with a new key each time: a failed attempt may still take effect.
    pub fn write(&mut self, node: usize, level: &str, len: usize) {
        let (number, mut attempt) = (self.written.len(), 0);
        let written = wait_up_to(PATIENCE, "a write", || {
            attempt += 1;
            let (target, value) = (format!("/v1/keys/step-{number}-{attempt}"), vec![number as u8; len]);
            let reply = self.admin.request(self.nodes[node].http.address, "PUT", &target, level, &value);
            reply.map(|reply| Written { target, value, version: reply.version().unwrap() })
        });
        self.written.push(written);
    }

    pub fn ask(&mut self, node: usize, method: &str, target: &str, body: &[u8]) -> Result<Value, String> {
        let reply = self.admin.request(self.nodes[node].http.address, method, target, "ONE", body)?;
        Ok(serde_json::from_slice(&reply.body).unwrap())
    }

    pub fn url(&self, node: usize) -> String {
        format!("https://{}", self.nodes[node].http.address)
    }
}
