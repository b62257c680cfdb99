//! The primary that this node follows, and how far this node is behind it.

use std::{sync::atomic::Ordering, time::Duration};

use emberkeep_client::internal::Address;
use emberkeep_storage::{Lsn, UnixMillis, internal::Role};
use tokio::{sync::watch, time::timeout};

use super::{Advertised, REMOVED, ReplicatedLog, Replication};
use crate::{
    error::{Code, Error, Result},
    node::report::{Check, Status},
};

/// How long a request waits for a new primary of the replica set: usually there is one within two seconds.
pub(super) const ELECTION_MAX: Duration = Duration::from_secs(5);
/// Polling interval of the wait for an election.
pub(super) const ELECTION_POLL: Duration = Duration::from_millis(10);
/// Polling interval for the replacement of a primary that has not answered.
const REPLACED_POLL: Duration = Duration::from_millis(100);
/// How long a reply to a forwarded write waits until this node has the write.
const FORWARDED_WAIT: Duration = Duration::from_secs(2);
/// Why a replica is not connected, before its first attempt.
pub(crate) const NOT_TRIED: &str = "not tried yet";
/// More than 100 years: the data of a node can be of any age.
pub(crate) const AGE_UNKNOWN: Duration = Duration::from_secs(u32::MAX as u64);

/// The primary of this node, as far as it is known.
#[derive(Clone, Debug)]
pub(crate) struct Upstream {
    /// The address of the primary.
    pub primary: Address,
    /// The primary's Redis port, once that is known.
    pub resp: Option<Address>,
    /// The first node of the chain, if the primary is a replica itself.
    pub follows: Option<Address>,
    /// The state of the connection to the primary.
    pub link: Link,
    /// When the primary was last heard, by the monotonic clock.
    pub heard_at: Option<Duration>,
    /// When this node last had everything that the primary had announced.
    pub current_at: Option<Duration>,
}

impl Upstream {
    /// The node that takes the writes: of a chain of replicas, the first one.
    pub(crate) fn takes_writes(&self) -> &Address {
        self.follows.as_ref().unwrap_or(&self.primary)
    }
}

/// The connection of a replica to its primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// The primary does not answer, for this reason.
    Connecting(String),
    /// The primary's snapshot is being copied: bytes copied, and bytes in total.
    Copying(u64, u64),
    /// The primary's frames are arriving.
    Following,
    /// This node does not follow the primary, for this reason, but keeps and serves its own data.
    Refused(String),
    /// This node does not follow the primary, which has another data set. Nothing is forwarded to it.
    OtherData(String),
}

/// The result of a hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandOver {
    /// The primary takes no more writes, and this node has everything.
    Done,
    /// The primary still takes writes, and this node cannot follow it.
    Refused,
    /// The primary could not be reached.
    NoAnswer,
}

/// The order for the thread that follows a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// There is no primary to follow.
    Idle,
    /// Follow this primary.
    Follow(Address),
    /// Ask this primary to hand over.
    TakeOver(Address),
}

impl Replication {
    /// Gives the thread that follows a primary a new order.
    pub(crate) fn order(&self, order: Order) {
        let upstream = match &order {
            Order::Idle => None,
            // This node continues to follow until the hand-over.
            Order::TakeOver(_) => return drop(self.order.send_replace(order)),
            // After a refused promotion: the known state of the primary is still valid.
            Order::Follow(primary)
                if self.upstream.lock().as_ref().is_some_and(|up| up.primary == *primary) =>
            {
                return drop(self.order.send_replace(order));
            }
            Order::Follow(primary) => Some(Upstream {
                primary: primary.clone(),
                resp: None,
                follows: None,
                link: Link::Connecting(NOT_TRIED.to_owned()),
                heard_at: None,
                current_at: None,
            }),
        };
        *self.upstream.lock() = upstream;
        self.order.send_replace(order);
    }

    /// Asks the primary to hand over, and returns the result.
    ///
    /// There is no deadline: a primary that hands over takes no more writes, and frames that it has not sent yet would be lost.
    /// The thread that follows it notices a silent primary within seconds.
    pub(in crate::node) async fn take_over(&self, primary: Address) -> HandOver {
        let mut released = self.released.subscribe();
        self.released.send_replace(None);
        self.order(Order::TakeOver(primary));
        released
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|released| *released)
            .unwrap_or(HandOver::NoAnswer)
    }

    /// Records the answer to [`Order::TakeOver`].
    pub(crate) fn released(&self, answer: HandOver) {
        // The first answer counts.
        self.released.send_if_modified(|released| {
            let is_first = released.is_none();
            released.get_or_insert(answer);
            is_first
        });
    }

    /// Records whether the node that this replica has met is in a replica set.
    pub(crate) fn set_follows_a_set(&self, is_in_set: bool) {
        self.follows_a_set.store(is_in_set, Ordering::SeqCst);
    }

    /// Whether the node that this replica follows is in a replica set.
    pub(crate) fn follows_a_set(&self) -> bool {
        self.follows_a_set.load(Ordering::SeqCst)
    }

    /// Records whether the chain of this replica leads back to it.
    pub(crate) fn set_follows_itself(&self, is_ring: bool) {
        self.follows_itself.store(is_ring, Ordering::SeqCst);
    }

    /// Whether the chain of this replica leads back to it.
    pub(crate) fn follows_itself(&self) -> bool {
        self.follows_itself.load(Ordering::SeqCst)
    }

    /// Records the primary that this node's replica set has elected. `None`: there is none yet, or it is this node. The primary
    /// sends its frames without being asked.
    pub(crate) fn elected(&self, primary: Option<Advertised>) {
        *self.upstream.lock() = primary.map(|Advertised { http, resp }| Upstream {
            primary: http,
            resp,
            follows: None,
            link: Link::Following,
            heard_at: None,
            current_at: None,
        });
    }

    /// The current and all later orders for the thread that follows a primary.
    pub(crate) fn orders(&self) -> watch::Receiver<Order> {
        self.order.subscribe()
    }

    /// Records that readers of this node see everything up to `lsn`.
    pub(crate) fn applied(&self, lsn: Lsn) {
        self.applied.send_replace(lsn);
    }

    /// Changes the known state of the primary, unless another one was chosen meanwhile.
    pub(crate) fn report(&self, primary: &Address, change: impl FnOnce(&mut Upstream)) {
        if let Some(upstream) = self.upstream.lock().as_mut().filter(|upstream| upstream.primary == *primary)
        {
            change(upstream);
        }
    }
}

impl ReplicatedLog {
    /// The health check of a replica: whether it follows its primary.
    pub(in crate::node) fn following(&self) -> Option<Check> {
        if self.was_removed() {
            return Some(("primary", Status::Warn, REMOVED.to_owned()));
        }
        let Some(upstream) = self.upstream() else {
            let has_none = self.is_member() && self.role() == Role::Replica;
            return has_none
                .then(|| ("primary", Status::Warn, "there is no primary at the moment".to_owned()));
        };
        let primary = &upstream.primary;
        let (condition, text) = match upstream.link {
            Link::Following => (Status::Ok, format!("follows {primary}")),
            Link::Copying(done, total) => (Status::Ok, format!("copies {primary}, bytes={done} of={total}")),
            Link::Connecting(why) if why == NOT_TRIED => (Status::Warn, format!("connects to {primary}")),
            Link::Connecting(why) => (Status::Warn, format!("cannot reach {primary}: {why}")),
            Link::Refused(why) | Link::OtherData(why) => {
                (Status::Warn, format!("does not follow {primary}: {why}"))
            }
        };
        Some(("primary", condition, text))
    }

    /// Waits while this node's replica set elects a primary, so that a failover only delays requests.
    pub(crate) async fn wait_for_election(&self) {
        let is_over = || !self.is_member() || self.role() == Role::Primary || self.upstream().is_some();
        let deadline = self.storage.clock.monotonic() + ELECTION_MAX;
        while !is_over() && !self.set_view().lacks_quorum && self.storage.clock.monotonic() < deadline {
            tokio::time::sleep(ELECTION_POLL).await;
        }
    }

    /// Waits until a node other than `primary` takes the writes.
    pub(crate) async fn until_replaced(&self, primary: &Address) {
        let is_other = |upstream: Upstream| upstream.takes_writes() != primary;
        while self.role() == Role::Replica && !self.upstream().is_some_and(is_other) {
            tokio::time::sleep(REPLACED_POLL).await;
        }
    }

    /// Whether this member of a replica set follows a primary, but has not caught up with it since the start.
    pub(in crate::node) fn is_catching_up(&self) -> bool {
        self.is_member() && self.upstream().is_some_and(|upstream| upstream.current_at.is_none())
    }

    /// The primary that this node follows.
    pub(crate) fn upstream(&self) -> Option<Upstream> {
        self.replication.upstream.lock().clone()
    }

    /// How old the data of this node can be: the time since it was last up to date with its primary.
    pub(crate) fn staleness(&self) -> Option<Duration> {
        if self.role() == Role::Primary {
            return None;
        }
        let upstream = self.replication.upstream.lock();
        let (last, link) =
            (self.storage.engine.last_frame_at(), upstream.as_ref().map(|upstream| &upstream.link));
        Some(match upstream.as_ref().and_then(|upstream| upstream.current_at) {
            _ if matches!(link, Some(Link::Refused(_) | Link::OtherData(_))) => AGE_UNKNOWN,
            Some(at) => self.storage.clock.monotonic().saturating_sub(at),
            None if last == UnixMillis(0) => AGE_UNKNOWN,
            None => self.storage.engine.now().since(last),
        })
    }

    /// Waits until this member has a write that it has forwarded, so that its client reads it here. If that takes too long, this
    /// node serves no reads until it has it.
    pub(crate) async fn wait_for_forwarded(&self, lsn: Lsn) {
        let mut applied = self.replication.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= lsn || self.role() == Role::Primary);
        if self.lacks_forwarded() || timeout(FORWARDED_WAIT, reached).await.is_err() {
            self.replication.owed.fetch_max(lsn.0, Ordering::SeqCst);
        }
    }

    pub(super) fn lacks_forwarded(&self) -> bool {
        let owed = Lsn(self.replication.owed.load(Ordering::SeqCst));
        owed > Lsn::ZERO && *self.replication.applied.borrow() < owed
    }

    /// Waits until this node has the frame `seq`, which a client has seen on another node, so that it reads its own write.
    pub(crate) async fn wait_for_seq(&self, seq: u64, within: Duration) -> Result<()> {
        let lsn = Lsn(seq);
        if lsn == Lsn::ZERO {
            return Ok(());
        }
        // A primary has all frames. On a replica, a frame is in the log before readers see it.
        if self.role() == Role::Replica {
            let mut applied = self.replication.applied.subscribe();
            let reached = applied.wait_for(|applied| *applied >= lsn);
            if timeout(within, reached).await.is_err() {
                let what = "this node does not have that write yet: ask its primary, or repeat the request";
                return Err(Error::new(Code::Behind, format!("{what}, min_seq={seq}")));
            }
        }
        if self.storage.engine.has_frame(lsn) {
            return Ok(());
        }
        let what = "that write is not in the history of this data: it was lost in a promotion, or the data was restored or replaced";
        Err(Error::new(Code::LostWrite, format!("{what}, min_seq={seq}")))
    }
}
