//! A replica set of three hosts with disks of their own, and what an operator sees of it.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::ALL;
use crate::support::{
    Cluster, Endpoint, Node, ReplyExt, Site, book::noise, client::Reply, endpoint::NO_FORWARD,
    node::DEFAULT_ELECTION_TIMEOUT, size::number, wait::wait_up_to,
};

/// The timeout for anything that has no promised time.
pub const PATIENCE: Duration = Duration::from_secs(180);
const ATTEMPT_EVERY: Duration = Duration::from_millis(150);

/// Dereferences to its nodes.
pub struct Hosts {
    cluster: Cluster,
    /// The data with which the set begins.
    pub megabytes: u64,
    /// The memory limit of the flags.
    pub limit: u64,
    /// Where the clients find the nodes.
    addresses: Arc<Mutex<[Endpoint; 3]>>,
}

impl Deref for Hosts {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.cluster
    }
}

impl DerefMut for Hosts {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.cluster
    }
}

impl Hosts {
    /// Starts the set. `mode` has further flags of every node.
    pub fn start(mode: &[&str]) -> Hosts {
        let megabytes = number("EMBERKEEP_NEMESIS_MEGABYTES").unwrap_or(0);
        let limit = (128 + megabytes * 5 / 4) << 20;
        let mut site = Site::new().on_lan().with_disks(400 + 6 * megabytes);
        site.flags = vec![format!("--max-memory={limit}"), DEFAULT_ELECTION_TIMEOUT.into()];
        if !mode.contains(&"--memory-only") {
            // With long segments a full disk would show only after much more data.
            site.flags.push(format!("--segment-size={}MiB", if megabytes == 0 { 1 } else { 64 }));
        }
        let cluster = Cluster::plan(&site, &[3], mode).start();
        let addresses = Arc::new(Mutex::new(ALL.map(|node| cluster[node].at)));
        let set = Hosts { cluster, megabytes, limit, addresses };
        set.fill();
        set
    }

    fn fill(&self) {
        let primary = &self[self.settle()];
        let mut client = primary.open(primary.resp, PATIENCE).unwrap();
        for megabyte in 0..self.megabytes {
            let pairs = (0..128).flat_map(|n| {
                [format!("data:{megabyte}:{n}").into_bytes(), noise(128 * megabyte + n, 8 << 10)]
            });
            let request: Vec<_> = std::iter::once(b"MSET".to_vec()).chain(pairs).collect();
            assert_eq!(client.command(&request).unwrap().to_string(), "+OK");
        }
    }

    /// Returns a function that finds the current address of a node.
    pub fn locator(&self, node: usize) -> impl Fn() -> Endpoint + Clone + use<> {
        let addresses = self.addresses.clone();
        move || addresses.lock().unwrap()[node]
    }

    /// Gives the stopped nodes other addresses.
    pub fn renumber(&mut self) {
        self.iter_mut().for_each(Node::renumber);
        self.cluster.update_peers(0);
        *self.addresses.lock().unwrap() = ALL.map(|node| self[node].at);
    }

    pub fn json(&self, node: usize, target: &str) -> Value {
        let reply = ask(self[node].at, "GET", target, b"", Duration::from_secs(5));
        reply.and_then(|reply| serde_json::from_slice(&reply.body).ok()).unwrap_or_default()
    }

    /// Whether this very node commits the value.
    pub fn put(&self, node: usize, value: &[u8], within: Duration) -> bool {
        ask(self[node].at, "PUT", "/v1/keys/probe", value, within).is_some_and(|reply| reply.status < 300)
    }

    /// The first of these nodes that commits a write. The attempts overlap, so that one that hangs delays no other.
    #[track_caller]
    pub fn writer(&self, limit: Duration, what: &str, nodes: &[usize]) -> usize {
        let (committed, first) = mpsc::channel();
        self.within(limit, what, || {
            for &node in nodes {
                let (address, committed) = (self[node].at, committed.clone());
                thread::spawn(move || {
                    let reply = ask(address, "PUT", "/v1/keys/probe", b"", Duration::from_secs(2));
                    reply.filter(|reply| reply.status < 300).and_then(|_| committed.send(node).ok())
                });
            }
            first.recv_timeout(ATTEMPT_EVERY).ok()
        })
    }

    pub fn health(&self, node: usize) -> String {
        self.json(node, "/health").to_string()
    }

    pub fn term(&self, node: usize) -> Value {
        self.json(node, "/cluster/status")["term"].take()
    }

    /// Waits until all nodes are healthy and ready. Returns the primary.
    pub fn settle(&self) -> usize {
        let is_well = |node: usize| {
            self.json(node, "/health")["status"] == "ok"
                && ask(self[node].at, "GET", "/readyz", b"", PATIENCE)
                    .is_some_and(|reply| reply.status == 200)
        };
        self.within(PATIENCE, "all nodes are healthy", || (0..3).all(is_well).then_some(()));
        self.writer(PATIENCE, "one takes writes", &ALL)
    }

    /// Waits for a value, and fails if it comes too late.
    #[track_caller]
    pub fn within<T>(&self, limit: Duration, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
        let begun = Instant::now();
        wait_up_to(limit, what, || {
            let (found, took) = (attempt(), begun.elapsed());
            assert!(took <= limit, "not within {limit:?}: {what}\n{}", self.troubles());
            found.inspect(|_| println!("{what}: {took:.2?}")).ok_or("it has not happened")
        })
    }

    /// The health checks of each node that do not pass, in one line.
    fn troubles(&self) -> String {
        let of = |node: usize| {
            let ready = ask(self[node].at, "GET", "/readyz?verbose", b"", Duration::from_secs(5));
            let lines = ready.map_or("no answer".into(), |reply| reply.text());
            format!(
                "node{node}: {:?}",
                lines.lines().filter(|line| !line.ends_with(" ok")).collect::<Vec<_>>()
            )
        };
        (0..3).map(of).collect::<Vec<_>>().join(" ")
    }
}

/// Asks this very node.
pub fn ask(at: Endpoint, method: &str, target: &str, body: &[u8], within: Duration) -> Option<Reply> {
    at.client().with_timeout(within).ask(method, target, &[NO_FORWARD], body).ok()
}
