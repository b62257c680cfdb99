//! A replica set of three hosts with disks of their own, and what an operator sees of it.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::SeqCst, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::random::Random;
use emberkeep_client::{Connection, http1::Reply};
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{counter::Counter, disk::Disk, number, witness::Witness};
use crate::support::{
    lan::{Host, Lan},
    process::Process,
};

/// Whatever has no promised time.
pub const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(50);

/// The fields are dropped in this order.
pub struct Hosts {
    nodes: Vec<Process>,
    pub disks: Vec<Disk>,
    pub hosts: Vec<Host>,
    /// The data with which the set begins.
    pub megabytes: u64,
    /// The memory limit of the flags.
    pub limit: u64,
    mode: &'static [&'static str],
    key_file: NamedTempFile,
    counter: Arc<Counter>,
    witness: Arc<Witness>,
    clients: Vec<JoinHandle<()>>,
}

impl Hosts {
    /// `mode`: further flags of every node.
    pub fn start(mode: &'static [&'static str]) -> Hosts {
        let (mut lan, megabytes) = (Lan::new(), number("EMBERKEEP_NEMESIS_MEGABYTES").unwrap_or(0));
        let hosts: Vec<_> = (0..3).map(|_| lan.host()).collect();
        let disks = hosts.iter().map(|host| Disk::mount(host, 400 + 6 * megabytes)).collect();
        let key_file = NamedTempFile::new().unwrap();
        std::fs::write(key_file.path(), "0123456789abcdef").unwrap();
        let (nodes, counter, witness, clients) = Default::default();
        let limit = (128 + megabytes * 5 / 4) << 20;
        let mut set =
            Hosts { nodes, disks, hosts, megabytes, limit, mode, key_file, counter, witness, clients };
        set.start_all();
        set.fill();
        set.clients = set.counter.start();
        set.clients.extend(set.witness.start(&["witness".to_owned()]));
        if mode.contains(&"--min-write-level") {
            set.clients.extend(set.hosts.iter().map(|host| set.counter.disturb(host.address())));
        }
        set
    }

    pub fn start_all(&mut self) {
        self.nodes = (0..3).map(|node| self.serve(node)).collect();
        *self.counter.nodes.lock().unwrap() = (0..3).map(|node| self.redis(node)).collect();
        *self.witness.nodes.lock().unwrap() = self.hosts.iter().map(Host::address).collect();
    }

    pub fn start_again(&mut self, node: usize) {
        self.nodes[node] = self.serve(node);
    }

    fn serve(&self, node: usize) -> Process {
        let peers: Vec<_> = self.hosts.iter().map(|host| host.address().to_string()).collect();
        let (peers, limit) = (peers.join(","), self.limit.to_string());
        // With long segments a full disk would show only after much more data.
        let segment = if self.megabytes == 0 { "1MiB" } else { "64MiB" };
        let flags = ["--peers", &peers, "--peer-key-file", self.key_file.path().to_str().unwrap()];
        let log = if self.mode.contains(&"--memory-only") { &[][..] } else { &["--segment-size", segment] };
        let own = ["--max-memory", &limit, "--node-id", &format!("node{node}")];
        self.hosts[node].serve(&[&flags[..], log, &own, self.mode].concat())
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node].kill();
    }

    pub fn kill_all(&mut self) {
        self.nodes.clear();
    }

    fn fill(&self) {
        let (primary, mut random) = (self.settle(), Random::new(1));
        let mut client = Connection::open(self.redis(primary), PATIENCE).unwrap();
        for megabyte in 0..self.megabytes {
            let pairs = (0..128)
                .flat_map(|n| [format!("data:{megabyte}:{n}").into_bytes(), noise(&mut random, 8 << 10)]);
            let request: Vec<_> = std::iter::once(b"MSET".to_vec()).chain(pairs).collect();
            assert_eq!(client.command(&request).unwrap().to_string(), "+OK", "{}", self.said());
        }
    }

    fn redis(&self, node: usize) -> SocketAddr {
        SocketAddr::new(self.hosts[node].address().ip(), 6379)
    }

    pub fn signal(&self, node: usize, name: &str) {
        self.nodes[node].signal(name);
    }

    pub fn ask(
        &self,
        node: usize,
        method: &str,
        target: &str,
        body: &[u8],
        within: Duration,
    ) -> Option<Reply> {
        ask(self.hosts[node].address(), method, target, body, within)
    }

    pub fn json(&self, node: usize, target: &str) -> Value {
        let reply = self.ask(node, "GET", target, b"", Duration::from_secs(5));
        reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).unwrap_or_default()
    }

    /// Whether this very node commits the value.
    pub fn put(&self, node: usize, value: &[u8], within: Duration) -> bool {
        self.ask(node, "PUT", "/v1/keys/probe", value, within).is_some_and(|reply| reply.status < 300)
    }

    /// The first of these nodes that commits a write. The attempts overlap, so that one that hangs delays no other.
    #[track_caller]
    pub fn writer(&self, limit: Duration, what: &str, nodes: &[usize]) -> usize {
        let (committed, first) = mpsc::channel();
        self.within(limit, what, || {
            for &node in nodes {
                let (address, committed) = (self.hosts[node].address(), committed.clone());
                thread::spawn(move || {
                    let reply = ask(address, "PUT", "/v1/keys/probe", b"", Duration::from_secs(2));
                    reply.filter(|reply| reply.status < 300).and_then(|_| committed.send(node).ok())
                });
            }
            first.recv_timeout(4 * POLL).ok()
        })
    }

    pub fn health(&self, node: usize) -> String {
        self.json(node, "/health").to_string()
    }

    pub fn term(&self, node: usize) -> Value {
        self.json(node, "/cluster/status")["term"].take()
    }

    /// Bytes of anonymous memory.
    pub fn resident(&self, node: usize) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.nodes[node].id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    /// Waits until all nodes are healthy and ready. Returns the primary.
    pub fn settle(&self) -> usize {
        let is_well = |node| {
            self.json(node, "/health")["status"] == "ok"
                && self.ask(node, "GET", "/readyz", b"", PATIENCE).is_some_and(|reply| reply.status == 200)
        };
        self.within(PATIENCE, "all nodes are healthy", || (0..3).all(is_well).then_some(()));
        self.writer(PATIENCE, "one takes writes", &[0, 1, 2])
    }

    /// Waits for a value, and fails if it comes too late.
    #[track_caller]
    pub fn within<T>(&self, limit: Duration, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            let found = attempt();
            let took = begun.elapsed();
            assert!(took <= limit, "not within {limit:?}: {what}\n{}\n{}", self.troubles(), self.said());
            if let Some(found) = found {
                println!("{what}: {took:.2?}");
                return found;
            }
            thread::sleep(POLL);
        }
    }

    /// The health checks of each node that do not pass, in one line.
    fn troubles(&self) -> String {
        let of = |node| {
            let ready = self.ask(node, "GET", "/readyz?verbose", b"", Duration::from_secs(5));
            let lines = ready.map_or("no answer".into(), |reply| String::from_utf8(reply.body).unwrap());
            format!(
                "node{node}: {:?}",
                lines.lines().filter(|line| !line.ends_with(" ok")).collect::<Vec<_>>()
            )
        };
        (0..3).map(of).collect::<Vec<_>>().join(" ")
    }

    pub fn said(&self) -> String {
        self.nodes.iter().map(Process::output).collect::<Vec<_>>().join("\n---\n")
    }

    /// Stops the clients, and checks their replies and the data of every node.
    pub fn finish(mut self) {
        self.settle();
        self.counter.stop();
        self.witness.stop();
        self.clients.drain(..).for_each(|client| client.join().unwrap());
        let (increments, reads) = self.counter.check();
        println!("{increments} increments and {reads} reads are linearizable");
        assert!(increments > 0 && reads > 0 && self.witness.check()[1] > 0);
        assert_eq!(self.counter.early.load(SeqCst) > 0, self.mode.contains(&"--min-write-level"));
        let has_all = |node| self.json(node, "/stats")["items"] == 128 * self.megabytes + 3;
        self.within(PATIENCE, "every node has all keys", || (0..3).all(has_all).then_some(()));
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.counter.stop();
        self.witness.stop();
    }
}

/// Asks this very node.
pub fn ask(node: SocketAddr, method: &str, target: &str, body: &[u8], within: Duration) -> Option<Reply> {
    Connection::open(node, within).ok()?.request(method, target, &[("emberkeep-no-forward", "1")], body).ok()
}

/// Bytes that do not compress.
pub fn noise(random: &mut Random, len: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len);
    (0..len / 8).for_each(|_| bytes.extend_from_slice(&random.within(0..u64::MAX).to_le_bytes()));
    bytes
}
