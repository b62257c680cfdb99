//! The connections to the other members: which request takes which one, where each member is, and when a connection is stuck.

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use emberkeep_client::internal::{Address, PeerKey};
use tokio::time::{Instant, sleep};

use super::{
    body::Body,
    copy_turns::CopyTurns,
    kinds::{MESSAGE, MESSAGE_WITH_TIME},
    link::{Link, LinkError, route_to},
};
use crate::{
    node::role::Member,
    replica_set::{
        health::report::Reports,
        membership::bootstrap::Hello,
        raft::{MessageClass, Reply, Transport, Window},
        state_machine::EngineData,
        timing::{HEARTBEAT, MEMBER_BACK_POLL, Timing, UNTIL_ANSWERED},
    },
    replication::peer::Peer,
    sync::Mutex,
};

pub(crate) const FENCED: &str = "this member takes no part in its set";
/// Only shorter messages carry the time of the primary.
const SHORT: usize = 16 << 10;

/// The requests of one connection are answered in order. So each kind has its own, and none waits for a slower kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Heartbeats and votes.
    Signals,
    Entries,
    /// The order to copy the data.
    Copy,
    /// Reports, which never wait for a disk.
    Reports,
    /// Requests that are not urgent.
    Questions,
    /// Requests that wait for a commit.
    Waits,
    /// The commit position, which reads wait for.
    Reads,
    /// The eviction order, which is long and can wait.
    Hints,
}

/// A future with an answer.
pub(crate) type Called<T> = Pin<Box<dyn Future<Output = Result<T, LinkError>> + Send>>;

/// The network: sockets, or a simulation. A member is named by its id and its address.
pub(crate) trait Network: Send + Sync + 'static {
    /// As [`Link::call`].
    fn call(&self, to: (u64, &str), lane: Lane, kind: u8, request: Body, within: Duration) -> Called<Bytes>;

    /// Whether the runtime of the member must poll sockets.
    fn has_sockets(&self) -> bool {
        true
    }

    /// Connects ahead of need.
    fn connect(&self, _to: (u64, &str), _lane: Lane) {}

    /// Closes a connection. Its calls fail, and the next one connects again.
    fn reset(&self, _id: u64, _lane: Lane) {}

    /// As [`reset`](Self::reset), for all connections to a member.
    fn reset_all(&self, _id: u64) {}

    /// Asks who has this address. `own` is that of the caller, and `searches` says that it looks for members.
    fn hello(&self, at: &Address, own: &str, searches: bool) -> Called<Hello>;

    /// Asks a node that is no member yet for the newest format that it reads.
    fn format_max(&self, at: &Address, own: &str) -> Called<u16>;

    /// As [`Peer::refusal`].
    fn refusal(&self, _at: &Address) -> Called<Option<String>> {
        Box::pin(async { Ok(None) })
    }
}

/// The real network.
pub(crate) struct Sockets {
    key: Option<PeerKey>,
    links: Mutex<BTreeMap<(u64, Lane), (String, Link)>>,
}

impl Sockets {
    pub(crate) fn new(key: Option<PeerKey>) -> Sockets {
        Sockets { key, links: Mutex::default() }
    }

    fn link(&self, (id, http): (u64, &str), lane: Lane) -> Result<Link, LinkError> {
        let mut links = self.links.lock();
        if let Some((_, link)) = links.get(&(id, lane)).filter(|(known, _)| known == http) {
            return Ok(link.clone());
        }
        let link = Link::new(http.parse().map_err(LinkError::NotSent)?, route_to(id), self.key.clone());
        if let Some((_, old)) = links.insert((id, lane), (http.to_owned(), link.clone())) {
            old.reset();
        }
        Ok(link)
    }
}

impl Network for Sockets {
    fn call(&self, to: (u64, &str), lane: Lane, kind: u8, request: Body, within: Duration) -> Called<Bytes> {
        let link = self.link(to, lane);
        Box::pin(async move { link?.call_with(kind, request, within).await })
    }

    fn connect(&self, to: (u64, &str), lane: Lane) {
        self.link(to, lane).iter().for_each(Link::connect);
    }

    fn reset(&self, id: u64, lane: Lane) {
        self.links.lock().get(&(id, lane)).iter().for_each(|(_, link)| link.reset());
    }

    fn reset_all(&self, id: u64) {
        self.links.lock().iter().filter(|((to, _), _)| *to == id).for_each(|(_, (_, link))| link.reset());
    }

    fn hello(&self, at: &Address, own: &str, searches: bool) -> Called<Hello> {
        let (peer, own) = (Peer::new(at.clone(), self.key.clone()), own.to_owned());
        Box::pin(async move {
            peer.greet(&own, searches).await.map_err(|why| LinkError::NotSent(why.to_string()))
        })
    }

    fn refusal(&self, at: &Address) -> Called<Option<String>> {
        let peer = Peer::new(at.clone(), self.key.clone());
        Box::pin(async move { Ok(peer.refusal().await) })
    }

    fn format_max(&self, at: &Address, own: &str) -> Called<u16> {
        let (peer, own) = (Peer::new(at.clone(), self.key.clone()), own.to_owned());
        Box::pin(
            async move { peer.format_max(&own).await.map_err(|why| LinkError::NotSent(why.to_string())) },
        )
    }
}

/// Reaches the other members.
pub(crate) struct Links {
    pub network: Arc<dyn Network>,
    pub reports: Arc<Reports>,
    data: Arc<EngineData>,
    timing: Timing,
    /// Where members were found that did not answer at their address in the membership.
    found: Mutex<BTreeMap<u64, String>>,
    is_fenced: AtomicBool,
    copy_turns: CopyTurns,
}

impl Links {
    pub(crate) fn new(network: Arc<dyn Network>, data: Arc<EngineData>, timing: Timing) -> Links {
        let (found, is_fenced, copy_turns) = Default::default();
        Links { network, reports: Arc::new(Reports::new(timing)), data, timing, found, is_fenced, copy_turns }
    }

    /// Ends all messages of Raft from and to this process.
    pub(crate) fn fence(&self) {
        self.is_fenced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced.load(Ordering::Relaxed)
    }

    /// The address at which a member is called.
    pub(crate) fn address(&self, id: u64, member: &Member) -> String {
        self.found.lock().get(&id).unwrap_or(&member.http).clone()
    }

    /// Calls a member at this address from now on.
    pub(crate) fn found(&self, id: u64, at: &Address) {
        self.found.lock().insert(id, at.to_string());
    }

    /// Sends a request. After a timeout the connection is replaced: TCP waits ever longer before it sends lost data again, and
    /// would still be waiting when the network is back.
    pub(crate) fn call(
        &self,
        (id, to): (u64, &Member),
        lane: Lane,
        kind: u8,
        request: impl Into<Body>,
        within: Duration,
    ) -> Called<Bytes> {
        let (network, begun) = (self.network.clone(), Instant::now());
        let answer = network.call(
            (id, &self.address(id, to)),
            lane,
            kind,
            self.for_member(id, request.into()),
            within,
        );
        let is_patient = lane != Lane::Waits && within > self.timing.election / 2;
        Box::pin(async move {
            let answer = answer.await;
            if matches!(answer, Err(LinkError::Lost(_))) && is_patient && begun.elapsed() >= within {
                network.reset(id, lane);
            }
            answer
        })
    }

    /// Marks a request for compression if the member is in another zone.
    fn for_member(&self, id: u64, request: Body) -> Body {
        Body {
            is_compressible: self.data.zone().is_some_and(|own| self.reports.is_outside(id, own)),
            ..request
        }
    }

    fn order_copy(&self, to @ (id, _): (u64, &Member), kind: u8, request: Body) -> Called<Bytes> {
        let (copy, reports) =
            (self.call(to, Lane::Copy, kind, request, UNTIL_ANSWERED), self.reports.clone());
        let Some(zone) = reports.zone(id).flatten().filter(|zone| self.data.zone() != Some(zone)) else {
            return copy;
        };
        let copy = self.copy_turns.take(zone, copy, move || reports.error(id).is_some());
        Box::pin(async {
            copy.await.ok_or_else(|| LinkError::Lost("the member does not answer".to_owned()))?
        })
    }

    /// Sends entries. Fails only if the member reports that it has received and stored nothing for a while.
    fn send_entries(&self, (id, to): (u64, &Member), kind: u8, request: Body) -> Called<Bytes> {
        let (network, reports, mut http) = (self.network.clone(), self.reports.clone(), self.address(id, to));
        let (patience, request) = (self.timing.patience(), self.for_member(id, request));
        Box::pin(async move {
            // A member that cannot answer may still receive. Entries would keep it from replacing this leader.
            while reports.error(id).is_some() {
                sleep(MEMBER_BACK_POLL).await;
                http = reports.all().remove(&id).map_or(http, |answered| answered.http);
            }
            let (answer, begun) =
                (network.call((id, &http), Lane::Entries, kind, request, UNTIL_ANSWERED), Instant::now());
            let stuck = async {
                while !reports.is_idle(id, begun, patience) {
                    sleep(HEARTBEAT).await;
                }
                network.reset(id, Lane::Entries);
            };
            tokio::select! {
                biased;
                answer = answer => answer,
                () = stuck => Err(LinkError::Lost("the member answers, but the entries do not reach it".to_owned())),
            }
        })
    }
}

impl Transport for Links {
    fn send(&self, to: (u64, &Member), mut request: Body, class: MessageClass) -> Reply {
        if self.is_fenced() {
            return Box::pin(std::future::ready(Err(io::Error::other(FENCED))));
        }
        // Heartbeats are short, so the followers get the time often enough.
        let kind = match self.data.time_of_primary().filter(|_| request.len() <= SHORT) {
            Some(now) => {
                request.head.splice(..0, now.to_le_bytes());
                MESSAGE_WITH_TIME
            }
            None => MESSAGE,
        };
        let answer = match class {
            MessageClass::Signal(within) => self.call(to, Lane::Signals, kind, request, within),
            MessageClass::Entries => self.send_entries(to, kind, request),
            MessageClass::Copy => self.order_copy(to, kind, request),
        };
        Box::pin(async move { answer.await.map(|bytes| bytes.to_vec()).map_err(io::Error::other) })
    }

    fn window(&self, id: u64) -> Window {
        self.reports.delays(id).map_or(Window::ONE, |(round_trip, sync)| Window::of(round_trip, sync))
    }

    fn locate(&self, (id, member): (u64, &Member)) -> Member {
        Member { http: self.address(id, member), ..member.clone() }
    }
}
