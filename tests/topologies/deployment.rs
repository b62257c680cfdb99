//! The nodes of a topology, and the slots that move there while a tool runs.

use std::{
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::contents::{self, Contents};
use crate::support::{
    Cluster, Endpoint, Load, Node, Site, budget,
    endpoint::Http,
    wait::{eventually, wait_for},
};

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
    pub nodes: Cluster,
    pub topology: Topology,
    /// How long the nodes took to join. They agreed on the time meanwhile, so this bounds the delay of those messages.
    pub delay: Duration,
}

impl Deployment {
    pub fn start(site: &Site, topology: Topology) -> Deployment {
        // Includes a tool and its target.
        budget::reserve(match topology {
            Topology::Node => 3,
            Topology::Replica => 4,
            Topology::Set => 5,
            Topology::TwoSets => 8,
        });
        let begun = Instant::now();
        let mut nodes = Cluster::plan(site, &[if topology == Topology::Set { 3 } else { 1 }], &[]).start();
        match topology {
            Topology::Node | Topology::Set => {}
            Topology::Replica => {
                let (primary, replica) = (nodes[0].url(), nodes.plan_set(1, &[]).start);
                nodes[replica].set_flags(&["--replica-of", &primary]).serve();
                nodes[replica].wait_ready();
            }
            Topology::TwoSets => {
                nodes.join(3, &[]);
            }
        }
        let delay = if topology == Topology::Node { Duration::ZERO } else { begun.elapsed() };
        let deployment = Deployment { nodes, topology, delay };
        deployment.settle();
        deployment
    }

    /// Starts each set of a restored backup as one node at new addresses.
    pub fn restored(site: &Site, dir: &str) -> Deployment {
        let (topology, dirs) = match site.path(dir).join("set-2").exists() {
            true => (Topology::TwoSets, vec![format!("{dir}/set-1"), format!("{dir}/set-2")]),
            false => (Topology::Node, vec![dir.to_owned()]),
        };
        let mut nodes = Cluster::plan(site, &vec![1; dirs.len()], &[]);
        nodes.iter_mut().zip(dirs).for_each(|(node, dir)| node.data_dir = site.path(&dir));
        start_together(&mut nodes);
        let restored = Deployment { nodes, topology, delay: Duration::ZERO };
        restored.settle();
        restored
    }

    /// The weight of the second set. The first one has weight 1.
    fn weight(&self) -> u64 {
        let mut first = self.nodes[0].client();
        wait_for("a map", || map(&mut first)["sets"][1]["weight"].as_u64().ok_or("none"))
    }

    /// Waits as long as slots are moving. With much data, only the time between two moves has a bound.
    pub fn settle(&self) {
        if self.topology != Topology::TwoSets {
            return;
        }
        let (weight, mut first) = (self.weight(), self.nodes[0].client());
        let mut clients = Vec::from_iter(self.nodes.iter().map(|node| node.client()));
        let mut all_settled = || clients.iter_mut().all(|client| is_settled(&map(client), weight));
        while !all_settled() {
            let before = map(&mut first)["epoch"].take();
            eventually(|| all_settled() || map(&mut first)["epoch"] != before);
        }
    }

    /// The node whose address the tools get: one that takes no writes itself, if there is one.
    pub fn entry(&self) -> Endpoint {
        self.nodes.iter().find(|node| !is_primary(node)).unwrap_or(&self.nodes[0]).at
    }

    /// The keys of the running primaries.
    pub fn contents(&self) -> Contents {
        let primaries = self.nodes.iter().filter(|node| node.is_running() && is_primary(node));
        contents::read(primaries.map(|node| node.connect()))
    }

    /// Runs `work`. In a cluster, slots move back and forth meanwhile, with this `rest` at each end.
    pub fn moving<T>(&self, rest: Duration, work: impl FnOnce() -> T) -> T {
        if self.topology != Topology::TwoSets {
            return work();
        }
        let (first, mut weight) = (self.nodes[0].at, self.weight());
        let (mut mover, mut client) = (Load::new(Duration::from_millis(100)), first.client());
        let epoch = map(&mut client)["epoch"].as_u64().unwrap();
        mover.spawn(move |_, _| {
            is_settled(&map(&mut client), weight).then(|| {
                thread::sleep(rest);
                weight = 3 - weight;
                first.insist("POST", &format!("/cluster/sets/2?weight={weight}"), b"");
            })
        });
        // The new weight takes one epoch.
        first.wait_status("the first move", |status| status["cluster"]["epoch"].as_u64() > Some(epoch + 1));
        let result = work();
        mover.finish();
        self.settle();
        result
    }
}

/// Starts restored nodes, and waits until they are ready. The restored sets may have unequal weights, unlike those of
/// [`Cluster::start`].
pub fn start_together(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::spawn);
    nodes.iter_mut().for_each(Node::wait_serving);
    nodes.iter().for_each(|node| node.wait_ready());
}

/// Unlike [`Cluster::primary`], this writes no key.
pub fn is_primary(node: &Node) -> bool {
    node.say("ROLE").contains("master")
}

fn map(client: &mut Http) -> Value {
    client.json("/cluster/status")["cluster"].take()
}

/// Whether the second set has about the share of this weight, and no slot moves.
fn is_settled(map: &Value, weight: u64) -> bool {
    map["sets"][1]["slots"].as_u64().is_some_and(|slots| slots.abs_diff(16_384 * weight / (1 + weight)) < 200)
        && map["moves"].as_array().is_some_and(Vec::is_empty)
}
