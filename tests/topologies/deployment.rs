//! The nodes of a topology, and what goes on there while a tool runs: a client writes, and slots move.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    contents::{self, Contents, live_key},
    site::{At, Node, Site},
};
use crate::support::wait::{eventually, wait_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Node,
    /// A primary and its replica.
    Replica,
    /// Three members.
    Set,
    /// A set of one node, and a set of three.
    TwoSets,
}

pub struct Deployment {
    pub nodes: Vec<Node>,
    pub topology: Topology,
    /// How long its nodes took to join. They agreed on the time meanwhile, so this bounds the delay of those messages.
    pub delay: Duration,
}

impl Deployment {
    pub fn start(site: &Site, topology: Topology) -> Deployment {
        let begun = Instant::now();
        let mut nodes =
            if topology == Topology::Set { site.start_set("a", &[]) } else { vec![site.start("a", &[])] };
        let first = nodes[0].at.url();
        match topology {
            Topology::Node | Topology::Set => {}
            Topology::Replica => nodes.push(site.start("b", &["--replica-of", &first])),
            Topology::TwoSets => nodes.extend(site.start_set("b", &["--join", &first])),
        }
        let delay = if topology == Topology::Node { Duration::ZERO } else { begun.elapsed() };
        let deployment = Deployment { nodes, topology, delay };
        deployment.settle([1, 1]);
        deployment
    }

    /// Restores a backup, and starts each of its sets as one node at new addresses.
    pub fn restored(site: &Site, dir: &str) -> Deployment {
        if !site.path(dir).join("set-2").exists() {
            return Deployment {
                nodes: vec![site.start(dir, &[])],
                topology: Topology::Node,
                delay: Duration::ZERO,
            };
        }
        let first = site.begin(site.reserve(), &format!("{dir}/set-1"), &[]);
        let second = site.start(&format!("{dir}/set-2"), &["--join", &first.at.url()]);
        first.wait_ready();
        let restored =
            Deployment { nodes: vec![first, second], topology: Topology::TwoSets, delay: Duration::ZERO };
        restored.settle([1, restored.weight()]);
        restored
    }

    /// The weight of the second set.
    fn weight(&self) -> u64 {
        wait_for("a map", || self.nodes[0].at.status()["cluster"]["sets"][1]["weight"].as_u64().ok_or("none"))
    }

    /// Waits as long as slots are moving.
    pub fn settle(&self, weights: [u64; 2]) {
        let epoch = || self.nodes[0].at.status()["cluster"]["epoch"].clone();
        let is_settled = || self.nodes.iter().all(|node| node.at.is_settled(weights));
        while self.topology == Topology::TwoSets && !is_settled() {
            let before = epoch();
            eventually(|| is_settled() || epoch() != before);
        }
    }

    /// The node that tools are told: one that takes no writes itself, if there is one.
    pub fn entry(&self) -> At {
        self.nodes.iter().map(|node| node.at).find(|at| !at.is_primary()).unwrap_or(self.nodes[0].at)
    }

    pub fn contents(&self) -> Contents {
        contents::read(self.nodes.iter().filter(|node| node.at.is_primary()).map(|node| node.at.redis()))
    }

    /// Runs `work` while a client writes, and slots move back and forth.
    pub fn busy<T>(&self, load: &Load, work: impl FnOnce() -> T) -> T {
        self.beside(Some(load), Duration::ZERO, work)
    }

    /// Runs `work` while slots move back and forth, with this `rest` at each end.
    pub fn moving<T>(&self, rest: Duration, work: impl FnOnce() -> T) -> T {
        self.beside(None, rest, work)
    }

    fn beside<T>(&self, load: Option<&Load>, rest: Duration, work: impl FnOnce() -> T) -> T {
        /// Also ends the threads if `work` panics.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, SeqCst);
            }
        }
        let (is_over, first) = (AtomicBool::new(false), self.nodes[0].at);
        let weight = (self.topology == Topology::TwoSets).then(|| self.weight());
        let result = thread::scope(|scope| {
            let _stop = Stop(&is_over);
            let is_over = &is_over;
            if let Some(load) = load {
                scope.spawn(move || load.write(first, is_over));
            }
            if let Some(weight) = weight {
                let epoch = first.status()["cluster"]["epoch"].as_u64().unwrap();
                scope.spawn(move || move_slots(first, weight, rest, is_over));
                // The new weight, and the first move.
                eventually(|| first.status()["cluster"]["epoch"].as_u64() > Some(epoch + 1));
            }
            work()
        });
        if weight.is_some() {
            self.settle([1, self.weight()]);
        }
        result
    }
}

fn move_slots(first: At, mut weight: u64, rest: Duration, is_over: &AtomicBool) {
    while !is_over.load(SeqCst) {
        if first.is_settled([1, weight]) {
            // Part of the load, not a wait for an event: it sets how long the slots stay.
            thread::sleep(rest);
            weight = 3 - weight;
            wait_for("a weight", || first.http()("POST", &format!("/cluster/sets/2?weight={weight}"), b""));
        }
        thread::sleep(Duration::from_millis(100));
    }
}

/// One client that writes a new key every few milliseconds.
#[derive(Default)]
pub struct Load {
    acknowledged: AtomicUsize,
    latencies: Mutex<Vec<Duration>>,
}

impl Load {
    fn write(&self, to: At, is_over: &AtomicBool) {
        let mut http = to.http();
        while !is_over.load(SeqCst) {
            let (key, begun) = (live_key(self.acknowledged.load(SeqCst)), Instant::now());
            wait_for("a write", || http("PUT", &format!("/v1/keys/{key}"), key.as_bytes()));
            self.latencies.lock().unwrap().push(begun.elapsed());
            self.acknowledged.fetch_add(1, SeqCst);
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// The number of writes that a copy of this node must have from now on.
    pub fn visible_on(&self, node: At) -> usize {
        eventually(|| self.acknowledged.load(SeqCst) > 0);
        let count = self.acknowledged.load(SeqCst);
        wait_for("replication", || node.get(&format!("/v1/keys/{}", live_key(count - 1))));
        count
    }

    /// The 99th percentile of the writes since the last call.
    pub fn take_p99(&self) -> Duration {
        let mut latencies = std::mem::take(&mut *self.latencies.lock().unwrap());
        latencies.sort();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default()
    }
}
