//! A replica set of real processes, whose nodes keep their ports and directories across restarts.

use std::collections::BTreeMap;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::{
    client::{Reply, connect},
    ports::free_ports,
    process::{Process, election_timeout},
    wait::{eventually, wait_for},
};

pub const JSON: (&str, &str) = ("content-type", "application/json");

pub struct Set {
    pub dir: TempDir,
    /// Ports of HTTP and of the Redis protocol.
    pub ports: Vec<(u16, u16)>,
    /// Where the nodes reach each other.
    pub peers: Vec<u16>,
    pub nodes: Vec<Option<Process>>,
    /// Flags of every node.
    pub flags: &'static [&'static str],
}

pub fn ask(port: u16, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> Option<Reply> {
    connect(([127, 0, 0, 1], port).into()).ok()?.request(method, target, headers, body).ok()
}

impl Set {
    pub fn start() -> Set {
        Set::start_with(&[])
    }

    /// Creates a set whose nodes do not run yet.
    pub fn of_three(flags: &'static [&'static str]) -> Set {
        let ports = free_ports(6);
        let ports: Vec<_> = ports.chunks(2).map(|pair| (pair[0], pair[1])).collect();
        let peers = ports.iter().map(|(http, _)| *http).collect();
        Set { dir: tempfile::tempdir().unwrap(), ports, peers, nodes: vec![None, None, None], flags }
    }

    pub fn start_with(flags: &'static [&'static str]) -> Set {
        let mut set = Set::of_three(flags);
        (0..3).for_each(|node| set.begin(node));
        set.settle();
        set
    }

    /// Starts a second set, and waits until it has half of the slots.
    pub fn join(&self, flags: &[&'static str]) -> Set {
        let join = format!("--join=http://localhost:{}", self.ports[0].0).leak();
        let second = Set::start_with([flags, &[&*join]].concat().leak());
        let has_half =
            |set: &Set| set.running().all(|node| set.status(node)["cluster"]["sets"][1]["slots"] == 8192);
        eventually(|| has_half(self) && has_half(&second));
        second
    }

    /// A key of the set with this number, or of the only one.
    pub fn key_of_set(&self, number: usize) -> String {
        let is_there = |key: &String| {
            let reply = self.ask(0, "PUT", &format!("/v1/keys/{key}"), &[], b"").unwrap();
            reply
                .header("emberkeep-seq")
                .is_some_and(|seq| seq.split_once('.').is_none_or(|(_, set)| set == number.to_string()))
        };
        (0..1000).map(|n| format!("witness{n}")).find(is_there).unwrap()
    }

    /// Waits until all running nodes are ready. Returns the primary.
    pub fn settle(&self) -> usize {
        self.primary();
        // A follower refuses reads until it has caught up once.
        eventually(|| self.running().all(|node| self.is_ready(node)));
        self.primary()
    }

    pub fn is_ready(&self, node: usize) -> bool {
        self.ask(node, "GET", "/readyz", &[], b"").is_some_and(|reply| reply.status == 200)
    }

    pub fn json(&self, node: usize, target: &str) -> Value {
        let reply = self.ask(node, "GET", target, &[], b"");
        reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).unwrap_or_default()
    }

    pub fn transfer(&self, to: usize) {
        let target = format!("/cluster/primary?name=node{to}");
        eventually(|| self.ask(to, "POST", &target, &[], b"").is_some_and(|reply| reply.status == 200));
        assert_eq!(self.primary(), to);
    }

    pub fn begin(&mut self, node: usize) {
        self.begin_with(node, self.flags);
    }

    /// Starts a node with other flags than those of the set.
    pub fn begin_with(&mut self, node: usize, flags: &[&str]) {
        let peers: Vec<String> = self.peers.iter().map(|port| format!("localhost:{port}")).collect();
        let data_dir = self.dir.path().join(node.to_string());
        let own = ["--peers", &peers.join(","), "--node-id", &format!("node{node}")];
        let has_timeout = flags.iter().any(|flag| flag.starts_with("--election-timeout"));
        let timeout = (!has_timeout).then(election_timeout);
        let flags = [&own, flags, timeout.as_slice()].concat();
        self.nodes[node] = Some(Process::serve_at(self.ports[node], &data_dir, &flags));
    }

    /// Lists one more node, which does not run yet.
    pub fn make_room(&mut self) {
        let ports = free_ports(2);
        self.ports.push((ports[0], ports[1]));
        self.peers.push(ports[0]);
        self.nodes.push(None);
    }

    /// Starts one more node, which waits to be added.
    pub fn begin_another(&mut self) -> usize {
        self.make_room();
        self.begin(self.nodes.len() - 1);
        self.nodes.len() - 1
    }

    /// Waits until a node has printed this text.
    pub fn says(&self, node: usize, text: &str) {
        wait_for(&format!("node{node} to say {text:?}"), || {
            let said = self.nodes[node].as_ref().unwrap().output();
            said.contains(text).then_some(()).ok_or(said)
        });
    }

    /// Adds this node to the set.
    pub fn add(&self, node: usize, through: usize) -> Reply {
        self.says(node, "does not know this node");
        let url = format!("/cluster/nodes?url=http://localhost:{}", self.ports[node].0);
        self.ask(through, "POST", &url, &[], b"").unwrap()
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node].take().unwrap().kill();
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some())
    }

    pub fn ask(
        &self,
        node: usize,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Option<Reply> {
        ask(self.ports[node].0, method, target, headers, body)
    }

    pub fn status(&self, node: usize) -> Value {
        self.json(node, "/cluster/status")
    }

    /// Where clients find the nodes.
    pub fn urls(&self) -> String {
        let urls: Vec<String> =
            self.ports.iter().map(|(http, _)| format!("http://localhost:{http}")).collect();
        urls.join(",")
    }

    /// Waits until all running nodes name the same running primary, which takes writes.
    pub fn primary(&self) -> usize {
        self.primary_of(&self.running().collect::<Vec<_>>())
    }

    /// Like [`primary`](Self::primary), for these nodes only.
    pub fn primary_of(&self, nodes: &[usize]) -> usize {
        let said = || self.nodes.iter().flatten().map(Process::output).collect::<Vec<_>>().join("\n---\n");
        wait_for("a primary", || {
            let named: Vec<Value> = nodes.iter().map(|node| self.status(*node)["primary"].clone()).collect();
            let primary =
                nodes.iter().copied().find(|node| named.iter().all(|name| *name == format!("node{node}")));
            primary
                .filter(|node| self.put(*node, "probe", b""))
                .ok_or_else(|| format!("named={named:?}:\n{}", said()))
        })
    }

    /// Whether the write was confirmed. Retries a write that was refused, as a client may.
    pub fn put(&self, node: usize, key: &str, value: &[u8]) -> bool {
        wait_for(&format!("node{node} to take writes"), || {
            let reply = self.ask(node, "PUT", &format!("/v1/keys/{key}"), &[], value);
            match reply.map(|reply| reply.status) {
                Some(503) => Err("it answers 503"),
                status => Ok(status.is_some_and(|status| status < 300)),
            }
        })
    }

    /// The value that this node itself has.
    pub fn get(&self, node: usize, key: &str) -> Option<Vec<u8>> {
        let reply =
            self.ask(node, "GET", &format!("/v1/keys/{key}"), &[("x-consistency-level", "ONE")], b"")?;
        (reply.status == 200).then_some(reply.body)
    }

    /// Waits until every running node has these values.
    pub fn expect(&self, written: &BTreeMap<String, Vec<u8>>) {
        for node in self.running() {
            for (key, value) in written {
                wait_for(&format!("{key} on node{node}"), || {
                    self.get(node, key).filter(|found| found == value).ok_or("it is missing or differs")
                });
            }
        }
    }
}
