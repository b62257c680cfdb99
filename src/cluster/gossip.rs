//! Spreads [hints](super::hints) between the nodes of a cluster.
//!
//! The library foca implements SWIM (Das, Gupta, Motivala, 2002): each second a node pings one of the others. If that one is
//! silent, others ping it too. The pings carry the hints, so only their length grows with the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::{NonZeroU8, NonZeroU32, NonZeroUsize},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::Address;
use foca::{
    AccumulatingRuntime, BroadcastHandler, Config, Foca, Identity, Invalidates, PostcardCodec, Timer,
};
use rand::{SeedableRng, rngs::StdRng};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use super::{
    handlers::Cluster,
    hints::{Heard, Hint},
    message::GOSSIP,
};
use crate::sync::Mutex;

/// How often a node publishes its hint.
const PUBLISH_EVERY: Duration = Duration::from_secs(2);
/// Longer messages are refused.
const MESSAGE_MAX: usize = 64 << 10;
/// Timeout for the delivery of a message, which may need a new connection: five round trips.
const DELIVERY_MAX: Duration = Duration::from_secs(2);
/// The most nodes whose hints are kept.
const HINTS_MAX: usize = 1000;

/// One run of a node. A node that was declared dead by mistake comes back with a later `since`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    at: String,
    since: u64,
}

impl Identity for Member {
    type Addr = String;

    fn renew(&self) -> Option<Member> {
        Some(Member { since: self.since + 1, ..self.clone() })
    }

    fn addr(&self) -> String {
        self.at.clone()
    }

    fn win_addr_conflict(&self, other: &Member) -> bool {
        self.since > other.since
    }
}

/// Receives hints that other nodes pass on.
struct Listener(Arc<Mutex<Heard>>);

struct About {
    node: String,
    at: u64,
}

impl Invalidates for About {
    fn invalidates(&self, other: &About) -> bool {
        self.node == other.node && self.at >= other.at
    }
}

impl BroadcastHandler<Member> for Listener {
    type Key = About;
    type Error = serde_json::Error;

    fn receive_item(&mut self, data: &[u8], _: Option<&Member>) -> Result<Option<About>, serde_json::Error> {
        let hint: Hint = serde_json::from_slice(data)?;
        let mut heard = self.0.lock();
        let takes = match heard.hints.get(&hint.node) {
            Some((known, _)) => known.at < hint.at,
            None => heard.hints.len() < HINTS_MAX,
        };
        if !takes {
            return Ok(None);
        }
        let about = About { node: hint.node.clone(), at: hint.at };
        heard.hints.insert(hint.node.clone(), (hint, Instant::now()));
        Ok(Some(about))
    }
}

/// This node as a member of the gossip.
struct Gossip {
    foca: Foca<Member, PostcardCodec, StdRng, Listener>,
    out: AccumulatingRuntime<Member>,
    /// By their time, and in the order in which they were set.
    timers: BTreeMap<(Instant, u64), Timer<Member>>,
    count: u64,
    heard: Arc<Mutex<Heard>>,
}

impl Gossip {
    fn new(own: &Address, since: u64, heard: Arc<Mutex<Heard>>) -> Gossip {
        let config = Config {
            max_packet_size: NonZeroUsize::new(MESSAGE_MAX).expect("it is not zero"),
            // Pings carry the hints already.
            periodic_gossip: None,
            // With the default for ten nodes, some of 300 never hear of a death.
            max_transmissions: NonZeroU8::new(15).expect("it is not zero"),
            ..Config::new_lan(NonZeroU32::new(10).expect("it is not zero"))
        };
        let (own, listener) = (Member { at: own.to_string(), since }, Listener(heard.clone()));
        // Nodes that start together must not all ping the same one.
        let seed = own.at.bytes().fold(since, |seed, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
        let random = StdRng::seed_from_u64(seed);
        let foca = Foca::with_custom_broadcast(own, config, random, PostcardCodec, listener);
        Gossip { foca, out: AccumulatingRuntime::new(), timers: BTreeMap::new(), count: 0, heard }
    }

    fn receive(&mut self, message: &[u8]) {
        if let Err(why) = self.foca.handle_data(message, &mut self.out) {
            tracing::debug!("a gossip message was refused: {why}");
        }
    }

    /// Contacts the nodes that do not answer yet, and publishes the hint of this one.
    fn publish(&mut self, others: &[Address], hint: &Hint) {
        let up: BTreeSet<String> = self.foca.iter_members().map(|member| member.id().at.clone()).collect();
        for other in others.iter().map(Address::to_string).filter(|other| !up.contains(other)) {
            self.foca.announce(Member { at: other, since: 0 }, &mut self.out).ok();
        }
        let hint = serde_json::to_vec(hint).expect("names and numbers are valid JSON");
        self.foca.add_broadcast(&hint).ok();
        let mut heard = self.heard.lock();
        heard.knows_others |= !up.is_empty();
        heard.up = up;
        heard.up.insert(self.foca.identity().at.clone());
    }

    /// Does what is due.
    fn tick(&mut self) {
        let now = Instant::now();
        while let Some(first) = self.timers.first_entry().filter(|first| first.key().0 <= now) {
            let timer = first.remove();
            // An error only means that the timer came late.
            self.foca.handle_timer(timer, &mut self.out).ok();
            self.take_timers();
        }
        self.take_timers();
    }

    fn take_timers(&mut self) {
        while let Some((after, timer)) = self.out.to_schedule() {
            self.count += 1;
            self.timers.insert((Instant::now() + after, self.count), timer);
        }
        while self.out.to_notify().is_some() {}
    }
}

/// Takes part in gossip until the process ends.
pub(super) async fn gossip(cluster: Arc<Cluster>, mut messages: mpsc::Receiver<Bytes>) {
    let mut gossip: Option<(Address, Gossip)> = None;
    let (mut publish_at, mut reads) = (Instant::now(), 0);
    loop {
        let timer = gossip.as_ref().and_then(|(_, gossip)| gossip.timers.first_key_value());
        let next = timer.map_or(publish_at, |((at, _), _)| publish_at.min(*at));
        let message = timeout_at(next, messages.recv()).await;
        if let (Ok(Some(message)), Some((_, gossip))) = (message, &mut gossip) {
            gossip.receive(&message);
        }
        if publish_at <= Instant::now() {
            publish_at = Instant::now() + PUBLISH_EVERY;
            let Some((own, others)) = cluster.nodes() else { continue };
            let Some(own) = own else {
                // An empty message only finds out whether a node answers.
                (gossip, *cluster.hints.heard.lock()) = (None, Heard::default());
                others.into_iter().for_each(|other| cluster.send_gossip(other, Vec::new()));
                continue;
            };
            let stats = cluster.node.storage().stats();
            let before = std::mem::replace(&mut reads, stats.hits + stats.misses);
            let hint = Hint {
                node: own.to_string(),
                at: cluster.node.storage().now().0,
                epoch: cluster.node.topology().placement().map_or(0, |placement| placement.map.epoch),
                reads: (reads - before.min(reads)) / PUBLISH_EVERY.as_secs(),
                bytes: stats.bytes,
                spares: cluster.callers(),
            };
            // The set may have learnt the address of this node only now.
            if gossip.as_ref().is_none_or(|(known, _)| *known != own) {
                gossip = Some((own.clone(), Gossip::new(&own, hint.at, cluster.hints.heard.clone())));
            }
            if let Some((_, gossip)) = &mut gossip {
                gossip.publish(&others, &hint);
            }
            // Silent nodes get requests last.
            let silent = others.iter().filter(|other| cluster.hints.is_up(other) == Some(false));
            silent.for_each(|node| cluster.node.topology().avoid(node));
        }
        if let Some((_, gossip)) = &mut gossip {
            gossip.tick();
            while let Some((to, message)) = gossip.out.to_send() {
                if let Ok(to) = to.at.parse() {
                    cluster.send_gossip(to, message.to_vec());
                }
            }
        }
    }
}

impl Cluster {
    fn send_gossip(self: &Arc<Self>, to: Address, message: Vec<u8>) {
        let cluster = self.clone();
        tokio::spawn(async move {
            let sent = cluster.transport.call(&to, None, GOSSIP, message, DELIVERY_MAX).await;
            // The gossip reports only nodes as down that it has met.
            if sent.is_err() && cluster.hints.is_up(&to).is_none() {
                cluster.node.topology().avoid(&to);
            }
        });
    }

    /// The address of this node, and those of all others in the cluster. `None`: it is alone, or does not know them yet. A read
    /// replica has no address in the map. With that of its primary, it would get the primary declared dead.
    pub(super) fn nodes(&self) -> Option<(Option<Address>, Vec<Address>)> {
        let (set, placement) = (self.node.log().replica_set(), self.node.topology().placement());
        let sets = || placement.iter().flat_map(|placement| &placement.map.sets);
        let is_listed = set.members.contains_key(&set.own) || self.leads();
        let own = set.members.get(&set.own).map(|own| own.http.clone()).or_else(|| {
            let own = placement.as_ref()?.own;
            // A set of one node.
            sets().find(|(number, _)| **number == own)?.1.nodes.first().map(|own| own.http.clone())
        })?;
        let all = set.members.into_values().chain(sets().flat_map(|(_, set)| set.nodes.clone()));
        let others: BTreeMap<String, Address> =
            all.filter(|node| node.http != own).map(|node| (node.http.to_string(), node.http)).collect();
        (!others.is_empty()).then(|| (is_listed.then_some(own), others.into_values().collect()))
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::random::Random;

    use super::*;
    use crate::cluster::hints::HINT_MAX;

    const STEP: Duration = Duration::from_millis(100);

    /// Runs the first nodes for a second without delay or loss; the others are dead. Returns the bytes that each has sent.
    async fn run_second(nodes: &mut [Gossip], addresses: &[Address], second: u64) -> usize {
        let mut sent = 0;
        for step in 10 * second..10 * (second + 1) {
            tokio::time::advance(STEP).await;
            for at in 0..nodes.len() {
                if (step + at as u64).is_multiple_of(10 * PUBLISH_EVERY.as_secs()) {
                    let hint = Hint {
                        node: addresses[at].to_string(),
                        at: (1 << 40) + step,
                        reads: 50_000,
                        bytes: 1 << 30,
                        ..Hint::default()
                    };
                    nodes[at].publish(&[&addresses[..at], &addresses[at + 1..]].concat(), &hint);
                }
                nodes[at].tick();
                while let Some((to, message)) = nodes[at].out.to_send() {
                    sent += message.len();
                    let to = usize::from(to.at.parse::<Address>().unwrap().port() - addresses[0].port());
                    nodes.get_mut(to).into_iter().for_each(|node| node.receive(&message));
                }
            }
        }
        sent / nodes.len()
    }

    /// For a minute, nodes freeze for up to 15 s, and messages take up to 5 s or are lost. Returns how long after that a node is
    /// still shown as silent.
    async fn overload(count: usize, seed: u64) -> Duration {
        const OVERLOAD: Duration = Duration::from_secs(60);
        let addresses = Vec::from_iter((0..count).map(|at| Address::new("localhost", 8000 + at as u16)));
        let mut nodes = Vec::from_iter(addresses.iter().map(|own| Gossip::new(own, seed, Arc::default())));
        let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
        let (begun, mut inboxes) = (Instant::now(), vec![Vec::<(Instant, Bytes)>::new(); count]);
        let (mut wakes_at, mut publishes_at, mut blind_at) = (vec![begun; count], vec![begun; count], begun);
        while begun.elapsed() < 2 * OVERLOAD {
            tokio::time::advance(STEP).await;
            let (now, is_overloaded) = (Instant::now(), begun.elapsed() < OVERLOAD);
            for (at, node) in nodes.iter_mut().enumerate() {
                if wakes_at[at] > now {
                    continue;
                }
                node.tick();
                inboxes[at]
                    .extract_if(.., |(due, _)| *due <= now)
                    .for_each(|(_, message)| node.receive(&message));
                if publishes_at[at] <= now {
                    publishes_at[at] = now + PUBLISH_EVERY;
                    node.publish(&[&addresses[..at], &addresses[at + 1..]].concat(), &Hint::default());
                }
                node.tick();
                while let Some((to, message)) = node.out.to_send() {
                    let to = usize::from(to.at.parse::<Address>().unwrap().port() - addresses[0].port());
                    if !is_overloaded {
                        inboxes[to].push((now, message));
                    } else if random.below(2) == 0 {
                        inboxes[to].push((now + STEP * random.below(50) as u32, message));
                    }
                }
                if is_overloaded && random.below(100) == 0 {
                    wakes_at[at] = (now + STEP * random.below(150) as u32).min(begun + OVERLOAD);
                }
            }
            if nodes.iter().any(|node| node.heard.lock().up.len() < count) {
                blind_at = now;
            }
        }
        blind_at.saturating_duration_since(begun + OVERLOAD)
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_that_were_declared_dead_under_overload_are_soon_seen_again() {
        let mut longest = Duration::ZERO;
        for (count, seed) in [2, 3, 6].into_iter().flat_map(|count| (1..=5).map(move |seed| (count, seed))) {
            let took = overload(count, seed).await;
            assert!(took < HINT_MAX, "count={count} seed={seed} took={took:?}");
            longest = longest.max(took);
        }
        assert!(longest > Duration::ZERO, "no node was declared dead");
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "300 nodes: .ci/deep many_sets"]
    async fn a_hundred_sets_share_their_hints_and_notice_a_dead_node() {
        for count in [24, 300] {
            let addresses =
                Vec::from_iter((0..count).map(|at| {
                    Address::new("emberkeep-set-100.emberkeep-nodes.default.svc", 8000 + at as u16)
                }));
            let mut nodes = Vec::from_iter(addresses.iter().map(|own| Gossip::new(own, 1, Arc::default())));
            // They know each other, as in a cluster that has grown set by set.
            for Gossip { foca, out, .. } in &mut nodes {
                let all =
                    addresses.iter().map(|at| foca::Member::alive(Member { at: at.to_string(), since: 1 }));
                foca.apply_many(all, false, out).unwrap();
            }
            let mut sent = Vec::new();
            for second in 0..30 {
                sent.push(run_second(&mut nodes, &addresses, second).await);
            }
            let sees = |nodes: &[Gossip], count| nodes.iter().all(|node| node.heard.lock().up.len() == count);
            assert!(sees(&nodes, count));
            let ages =
                |node: &Gossip| Vec::from_iter(node.heard.lock().hints.values().map(|(_, at)| at.elapsed()));
            let ages = Vec::from_iter(nodes.iter().flat_map(ages));
            let oldest = *ages.iter().max().unwrap();
            println!("result: the oldest hint arrived {oldest:?} ago");
            assert!(ages.len() == count * count && oldest < HINT_MAX);
            let mut seconds = 0;
            while !sees(&nodes[..count - 1], count - 1) {
                run_second(&mut nodes[..count - 1], &addresses, 30 + seconds).await;
                seconds += 1;
                assert!(seconds < 30, "not all notice it");
            }
            println!(
                "result: each of {count} nodes sends {} bytes a second, and notices a death within {seconds} s",
                sent[20..].iter().sum::<usize>() / 10
            );
        }
    }
}
