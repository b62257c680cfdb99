//! The network between the members: function calls that are late, slow, lost, or cut in one direction or both.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::Address;
use emberkeep_storage::internal::random::Random;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::{
    runtime::Handle,
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    Bug, Violation,
    member::{Life, Running},
};
use crate::{
    replica_set::{
        membership::bootstrap::Hello,
        raft::{
            message::{Answer, Request},
            types::{AppendReply, Types},
        },
        transport::{
            body::Body,
            kinds::{MESSAGE, MESSAGE_WITH_TIME},
            link::LinkError,
            links,
            links::{Called, Lane},
        },
    },
    replication::limits::Limits,
};

/// The step of a slow transfer.
const TICK: Duration = Duration::from_millis(10);

pub(super) struct Network {
    pub bug: Option<Bug>,
    /// All members have `--min-write-level one`.
    pub allows_one: bool,
    /// The `--zone` of each member.
    pub zones: &'static [&'static str],
    /// Delivers messages, also if the sender has died since.
    pub courier: Handle,
    /// Wakes all clients for a burst of operations.
    pub bursts: Notify,
    wires: Mutex<Wires>,
}

pub(super) struct Wires {
    random: Random,
    /// The members that run, by number.
    pub running: BTreeMap<usize, Arc<Running>>,
    /// Messages from the first member to the second are lost.
    pub cut: BTreeSet<(usize, usize)>,
    /// A cut link refuses connections, as the port of a dead process does.
    pub rejects: bool,
    /// The percentage of messages that are lost. The same percentage is late.
    pub faulty: u64,
    /// Every message takes this much longer.
    pub latency: Duration,
    /// The speed of each transfer. `None`: no limit.
    pub bytes_per_tick: Option<usize>,
    /// Requests of this member with entries are lost, as long packets are on a link with a wrong MTU.
    pub loses_entries: Option<usize>,
    /// By member, how many of its next queries for the time are lost.
    pub time_queries_to_lose: BTreeMap<usize, usize>,
    /// The leader of each term.
    leaders: BTreeMap<u64, usize>,
    /// By the id of a member, the highest term in which it has accepted a leader or granted a vote.
    terms: BTreeMap<u64, u64>,
    /// The first promise that was broken.
    pub broken: Option<String>,
}

impl Network {
    pub(super) fn new(random: Random, courier: Handle, bug: Option<Bug>) -> Network {
        let (running, cut, faulty, latency, bytes_per_tick, loses_entries, leaders, broken) =
            Default::default();
        let wires = Wires {
            random,
            running,
            cut,
            rejects: false,
            faulty,
            latency,
            bytes_per_tick,
            loses_entries,
            time_queries_to_lose: BTreeMap::new(),
            leaders,
            terms: BTreeMap::new(),
            broken,
        };
        Network {
            bug,
            allows_one: false,
            zones: &[],
            courier,
            bursts: Notify::new(),
            wires: Mutex::new(wires),
        }
    }

    pub(super) fn wires(&self) -> MutexGuard<'_, Wires> {
        self.wires.lock().unwrap()
    }

    /// The members that believe that they lead.
    pub(super) fn leaders(&self) -> Vec<Arc<Running>> {
        let leads = |member: &&Arc<Running>| member.handlers.leads().is_some();
        self.wires().running.values().filter(leads).cloned().collect()
    }

    /// The member that listens at this address.
    fn at(&self, http: &str) -> Option<usize> {
        self.wires()
            .running
            .iter()
            .find(|(_, member)| member.node.log().names().http == http)
            .map(|(at, _)| *at)
    }

    async fn travel(&self, from: usize, to: usize) -> Option<()> {
        sleep(self.delay(from, to)?).await;
        Some(())
    }

    /// How long a message takes, or `None` if it is lost.
    fn delay(&self, from: usize, to: usize) -> Option<Duration> {
        let mut wires = self.wires();
        if wires.cut.contains(&(from, to)) {
            return None;
        }
        let (fate, faulty) = (wires.random.below(100), wires.faulty);
        let is_late = (faulty..2 * faulty).contains(&fate);
        let delay = wires.random.below(if is_late { 600_000 } else { 400 });
        (fate >= faulty).then_some(wires.latency + Duration::from_micros(delay))
    }

    fn loses_time_query(&self, from: usize) -> bool {
        let mut wires = self.wires();
        let left = wires.time_queries_to_lose.entry(from).or_default();
        std::mem::replace(left, left.saturating_sub(1)) > 0
    }

    /// Checks the sender of entries or a heartbeat: a term has one leader, and the leases of earlier ones are over.
    fn check_leader(&self, from: usize, request: &Request) {
        let Request::Append(append) = request else { return };
        let term = append.vote.leader_id.term;
        let known = self.wires().leaders.insert(term, from);
        if known.is_none() {
            self.bursts.notify_waiters();
        }
        let has_old_lease = |member: &Arc<Running>| {
            member.node.log().has_lease() && member.handlers.leads().is_some_and(|own| own < term)
        };
        let broken = match known {
            Some(other) if other != from => {
                Violation::TwoLeaders.because(format!("{other} and {from} lead in term {term}"))
            }
            None if self.leaders().iter().any(has_old_lease) => {
                Violation::LeaseOverlap.because(format!("{from} leads in term {term}"))
            }
            _ => return,
        };
        self.wires().broken.get_or_insert(broken);
    }

    /// Notes the term of a request that a member has accepted.
    fn note_term(&self, id: u64, request: &Request, answer: &[u8]) {
        let term = match request {
            Request::Append(request) => request.vote.leader_id.term,
            Request::Vote(request) => request.vote.leader_id.term,
            _ => return,
        };
        let mut wires = self.wires();
        if wires.terms.get(&id) < Some(&term)
            && let Ok(
                Answer::Append(AppendReply::Success) | Answer::Vote(VoteResponse { vote_granted: true, .. }),
            ) = Answer::decode(answer)
        {
            wires.terms.insert(id, term);
        }
    }

    /// A recovery founds another Raft group, whose terms begin anew.
    pub(super) fn forget_terms(&self) {
        let mut wires = self.wires();
        (wires.leaders, wires.terms) = Default::default();
    }

    /// Checks that a restarted member remembers the terms that it has confirmed.
    pub(super) fn check_term(&self, id: u64, term: u64) -> Result<(), String> {
        match self.wires().terms.get(&id) {
            Some(confirmed) if term < *confirmed => {
                Err(Violation::TermWentBack.because(format!("id={id} confirmed={confirmed} now={term}")))
            }
            _ => Ok(()),
        }
    }
}

/// The connections of one member.
pub(super) struct Wire {
    pub from: usize,
    pub life: Arc<Life>,
    pub network: Arc<Network>,
}

impl Wire {
    /// Checks a message of Raft, and plants the bugs. Returns it as it is sent, and decoded.
    fn inspect(&self, kind: u8, bytes: Vec<u8>) -> Option<(u8, Vec<u8>, Option<Request>)> {
        emberkeep_lockstep::record(&bytes);
        let (time, message) = match kind {
            MESSAGE => bytes.split_at(0),
            MESSAGE_WITH_TIME => bytes.split_at(8),
            _ => return Some((kind, bytes, None)),
        };
        let mut request = Request::decode(message.to_vec()).unwrap();
        self.network.check_leader(self.from, &request);
        let (kind, bytes) = match self.network.bug {
            _ if matches!(request, Request::Time) && self.network.loses_time_query(self.from) => return None,
            Some(Bug::OwnClock) => (MESSAGE, message.to_vec()),
            Some(Bug::GroupsOvertake) if swap_groups(&mut request) => {
                (kind, [time, &request.encode().to_vec()].concat())
            }
            _ => (kind, bytes),
        };
        Some((kind, bytes, Some(request)))
    }
}

impl links::Network for Wire {
    fn has_sockets(&self) -> bool {
        false
    }

    fn call(
        &self,
        (id, http): (u64, &str),
        lane: Lane,
        kind: u8,
        request: Body,
        within: Duration,
    ) -> Called<Bytes> {
        let (from, to, network) = (self.from, self.network.at(http), self.network.clone());
        let sent =
            self.life.is_alive.load(Ordering::SeqCst).then(|| self.inspect(kind, request.to_vec())).flatten();
        if lane == Lane::Entries && network.wires().loses_entries == Some(from) {
            return Box::pin(std::future::pending());
        }
        let is_rejected = |to| {
            let wires = network.wires();
            wires.rejects && wires.cut.contains(&(from, to))
        };
        if to.is_none_or(is_rejected) {
            return Box::pin(async { Err(LinkError::NotSent("connection refused".to_owned())) });
        }
        let answer = self.network.courier.spawn(async move {
            let (to, (kind, bytes, decoded)) = (to?, sent?);
            network.travel(from, to).await?;
            let receiver = network.wires().running.get(&to).cloned()?;
            // As `/v1/set/link` does: a new member may have the address of the old one.
            let receiver = Some(receiver).filter(|receiver| receiver.handlers.id() == id)?;
            let rate = network.wires().bytes_per_tick;
            for _ in 0..rate.map_or(0, |rate| bytes.len() / rate) {
                receiver.handlers.receiving(kind);
                sleep(TICK).await;
            }
            let receiver = match (network.bug, &decoded) {
                // The sender answers its own query.
                (Some(Bug::OwnClock), Some(Request::Time)) => network.wires().running.get(&from).cloned()?,
                _ => receiver,
            };
            let own = receiver.handlers.clone();
            let answer = receiver
                .driver
                .runtime()
                .spawn(async move { own.answer(kind, bytes.into()).await })
                .await
                .ok()?;
            if let (Some(request), Ok(answer), true) = (&decoded, &answer, receiver.is_alive()) {
                network.note_term(id, request, answer);
            }
            network.travel(to, from).await?;
            let planted = decoded.as_ref().filter(|_| network.bug == Some(Bug::TwoLeaders)).and_then(grant);
            let answer = planted.map_or(answer, Ok);
            // The disk of a dead member may lack what it has confirmed.
            receiver.is_alive().then_some(answer)
        });
        Box::pin(async move {
            match timeout(within, answer).await {
                Ok(Ok(Some(answer))) => answer.map(Bytes::from).map_err(LinkError::Refused),
                _ => Err(LinkError::Lost("no answer".to_owned())),
            }
        })
    }

    fn format_max(&self, _: &Address, _: &str) -> Called<u16> {
        Box::pin(async { Ok(crate::node::upgrade::FORMAT_MAX) })
    }

    fn hello(&self, at: &Address, own: &str, _: bool) -> Called<Hello> {
        let (from, to, network) = (self.from, self.network.at(&at.to_string()), self.network.clone());
        // `cluster add` names only its port.
        let own: Option<Address> = own.parse().ok();
        let hello = async move {
            network.travel(from, to?).await?;
            let receiver = network.wires().running.get(&to?).cloned()?;
            own.into_iter().for_each(|own| receiver.node.topology().greeting().searchers().note(own));
            network.travel(to?, from).await?;
            let (name, limits) = (to?.to_string(), Limits::of(receiver.node.storage().settings()));
            let sees = (network.wires().running.values())
                .map(|member| (member.handlers.id(), member.node.log().names().http.parse().unwrap()))
                .collect();
            Some(Hello { id: receiver.handlers.id(), name, limits, sees, ..Hello::default() })
        };
        Box::pin(async move { hello.await.ok_or_else(|| LinkError::NotSent("no answer".to_owned())) })
    }
}

/// The id of a member with this number.
pub(super) fn id(number: usize) -> u64 {
    1 + number as u64
}

/// A planted bug: the last two groups of a message change places.
fn swap_groups(request: &mut Request) -> bool {
    let Request::Append(append) = request else { return false };
    match &mut append.entries[..] {
        [.., one, other] => {
            std::mem::swap(&mut one.payload, &mut other.payload);
            true
        }
        _ => false,
    }
}

/// A planted bug: a member grants every vote, even one that it has refused.
fn grant(request: &Request) -> Option<Vec<u8>> {
    let granted = |asked: &VoteRequest<Types>| VoteResponse::new(asked.vote, asked.last_log_id, true);
    match request {
        Request::Vote(asked) => Some(Answer::Vote(granted(asked)).encode()),
        Request::PreVote(asked) => Some(Answer::PreVote(granted(asked)).encode()),
        _ => None,
    }
}
