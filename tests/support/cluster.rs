//! The nodes of one or more sets. They are numbered in the order of their creation, and named `node0`, `node1` and so on.

use std::{
    ops::{Deref, DerefMut, Range},
    time::Duration,
};

use serde_json::Value;

use super::{
    Book, Node, Site,
    book::set_of,
    budget,
    wait::{wait_for, wait_up_to},
};

/// Moving half of the slots takes many rounds.
const REBALANCE_MAX: Duration = Duration::from_secs(90);

/// Dereferences to its nodes.
pub struct Cluster {
    nodes: Vec<Node>,
    /// The nodes of each set.
    sets: Vec<Vec<usize>>,
    /// The conditions of nodes that are added later.
    pub site: Site,
}

impl Deref for Cluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

impl Cluster {
    /// Starts one replica set of three, and waits for its [primary](Self::primary).
    #[track_caller]
    pub fn set(flags: &[&str]) -> Cluster {
        let set = Cluster::of(&[3], flags);
        set.primary();
        set
    }

    /// Starts sets of these sizes on a plain site.
    #[track_caller]
    pub fn of(sizes: &[usize], flags: &[&str]) -> Cluster {
        Cluster::plan(&Site::new(), sizes, flags).start()
    }

    /// Sets of these sizes, which do not run yet. A set of one is a single node.
    pub fn plan(site: &Site, sizes: &[usize], flags: &[&str]) -> Cluster {
        budget::reserve(sizes.iter().sum());
        let mut cluster = Cluster { nodes: vec![], sets: vec![], site: site.clone() };
        for size in sizes {
            cluster.plan_set(*size, flags);
        }
        cluster
    }

    /// Puts the members of each planned set into these zones, in order.
    pub fn in_zones(mut self, zones: &[&str]) -> Cluster {
        for (node, zone) in self.sets.iter().flat_map(|set| set.iter().zip(zones)) {
            self.nodes[*node].flags.push(format!("--zone={zone}"));
        }
        self
    }

    /// Starts the planned sets in order, and waits until they are ready and have equal shares of the slots.
    #[track_caller]
    pub fn start(mut self) -> Cluster {
        for set in self.sets.clone() {
            self.start_nodes(&set);
        }
        if self.sets.len() > 1 {
            self.wait_for_weights(&vec![1; self.sets.len()]);
        }
        self
    }

    /// Adds a set that will join the first one. Returns its nodes, which do not run yet.
    pub fn plan_set(&mut self, size: usize, flags: &[&str]) -> Range<usize> {
        let join = self.first().map(|first| format!("--join={}", first.url()));
        let (flags, new) = ([flags, join.as_deref().as_slice()].concat(), self.len()..self.len() + size);
        self.nodes.extend(new.clone().map(|node| self.site.node(format!("node{node}"), &flags)));
        if size == 1 && self.sets.iter().any(|set| set.len() > 1) {
            // A variable outlasts `set_flags`, and earlier releases ignore it.
            self.nodes[new.start].variables.push(("EMBERKEEP_ALLOW_UNREPLICATED".into(), "true".into()));
        }
        self.sets.push(new.clone().collect());
        self.update_peers(self.sets.len() - 1);
        new
    }

    /// Starts one more set, and waits until it is ready. Slots may still be moving.
    #[track_caller]
    pub fn join(&mut self, size: usize, flags: &[&str]) -> Range<usize> {
        let new = self.plan_set(size, flags);
        self.start_nodes(&Vec::from_iter(new.clone()));
        new
    }

    #[track_caller]
    fn start_nodes(&mut self, set: &[usize]) {
        set.iter().for_each(|node| self[*node].spawn());
        for node in set {
            self[*node].wait_serving();
            self[*node].wait_ready();
        }
    }

    /// Adds a node with the flags and peers of the first one. It does not run yet, and will wait until it is made a member.
    pub fn plan_spare(&mut self) -> usize {
        let spare = self.len();
        self.nodes.push(self.site.node(format!("node{spare}"), &[]));
        self.nodes[spare].flags = self[0].flags.clone();
        self.sets[0].push(spare);
        self.update_peers(0);
        spare
    }

    /// Gives the nodes of a set each other's current addresses for their next start.
    pub fn update_peers(&mut self, set: usize) {
        let peers = Vec::from_iter(self.sets[set].iter().map(|node| self[*node].url()));
        if peers.len() > 1 {
            self.sets[set].iter().for_each(|node| self.nodes[*node].peers = peers.clone());
        }
    }

    /// The nodes of a set, which is counted from 0.
    pub fn members(&self, set: usize) -> &[usize] {
        &self.sets[set]
    }

    pub fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.len()).filter(|node| self[*node].is_running())
    }

    /// The URLs of all nodes, as clients and `--peers` take them.
    pub fn urls(&self) -> String {
        Vec::from_iter(self.iter().map(|node| node.url())).join(",")
    }

    /// The [primary](Self::primary_of) of the first set.
    #[track_caller]
    pub fn primary(&self) -> usize {
        self.primary_of(self.members(0))
    }

    /// Waits until those of these members that are awake name the same primary among them, and it has written the key `probe`.
    #[track_caller]
    pub fn primary_of(&self, nodes: &[usize]) -> usize {
        let running = || nodes.iter().copied().filter(|node| self[*node].is_awake());
        wait_for("a primary", || {
            let named = Vec::from_iter(running().map(|node| self[node].status()["primary"].take()));
            let primary = running().find(|node| named.iter().all(|name| *name == self[*node].name));
            let primary = primary.ok_or_else(|| format!("the nodes name {named:?}"))?;
            self[primary].client().ok("PUT", "/v1/keys/probe", &[], b"").map(|_| primary)
        })
    }

    /// Waits until all running nodes are ready: a follower refuses reads until it has caught up once. Returns the primary.
    #[track_caller]
    pub fn settle(&self) -> usize {
        for node in self.running() {
            self[node].wait_ready();
        }
        self.primary()
    }

    /// Kills the primary of the first set, and returns it.
    #[track_caller]
    pub fn kill_primary(&mut self) -> usize {
        let primary = self.primary();
        self[primary].kill();
        primary
    }

    /// Makes a member the primary of its set.
    #[track_caller]
    pub fn transfer(&self, to: usize) {
        self[to].take_lead();
        assert_eq!(self.primary_of(self.sets.iter().find(|set| set.contains(&to)).unwrap()), to);
    }

    /// Waits until all running nodes know that the sets have exactly these numbers of slots, and that none moves.
    #[track_caller]
    pub fn wait_for_slots(&self, slots: &[u64]) {
        self.wait_for_map(|status| settled_slots(status).is_some_and(|found| found == slots));
    }

    /// As [`wait_for_slots`](Self::wait_for_slots), for the shares of these weights.
    #[track_caller]
    pub fn wait_for_weights(&self, weights: &[u64]) {
        self.wait_for_map(|status| is_balanced(status, weights));
    }

    #[track_caller]
    fn wait_for_map(&self, holds: impl Fn(&Value) -> bool) {
        let mut clients = Vec::from_iter(self.running().map(|node| self[node].client()));
        wait_up_to(REBALANCE_MAX, "the slots", || {
            let mut statuses = clients.iter_mut().map(|client| client.json("/cluster/status"));
            statuses.find(|status| !holds(status)).map_or(Ok(()), Err)
        });
    }

    /// Writes and returns a key of the set with this id, which is counted from 1, or of the only set.
    pub fn key_of_set(&self, id: usize) -> String {
        let is_there = |key: &String| {
            let reply = self[0].insist("PUT", &format!("/v1/keys/{key}"), b"");
            set_of(&reply).is_none_or(|set| set == id)
        };
        (0..1000).map(|n| format!("witness{n}")).find(is_there).unwrap()
    }

    /// Waits until every running node has these writes.
    #[track_caller]
    pub fn expect(&self, book: &Book) {
        for node in self.running() {
            book.wait_on(self[node].at);
        }
    }
}

/// The number of slots of each set in a status, unless a slot moves.
fn settled_slots(status: &Value) -> Option<Vec<u64>> {
    status["cluster"]["moves"].as_array().filter(|moves| moves.is_empty())?;
    status["cluster"]["sets"].as_array()?.iter().map(|set| set["slots"].as_u64()).collect()
}

/// Whether no slot moves, and each set has the share of its weight to within the 5 % at which the cluster stops moving.
pub fn is_balanced(status: &Value, weights: &[u64]) -> bool {
    let shares = weights.iter().map(|weight| 16_384 * weight / weights.iter().sum::<u64>());
    settled_slots(status).is_some_and(|slots| {
        slots.len() == weights.len()
            && shares.zip(slots).all(|(share, slots)| share.abs_diff(slots) <= share / 20 + 1)
    })
}
