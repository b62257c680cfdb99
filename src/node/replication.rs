//! The replicas of this node, and its own primary, as replies, reports and `WAIT` need them.
//!
//! `crate::replication`, which transfers the frames, updates this state.

mod ack;
pub(crate) mod leader_lease;
pub(crate) mod read_index;
mod replicas;
mod upstream;
pub(crate) mod view;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{Lsn, internal::Role};
use tokio::sync::watch;

pub(crate) use self::upstream::NOT_TRIED;
use self::{leader_lease::LeaderLease, replicas::Replicas, view::SetView};
pub(crate) use self::{
    replicas::Replica,
    upstream::{AGE_UNKNOWN, HandOver, Link, Order, Upstream},
};
use super::storage::Storage;
pub(crate) use crate::placement::Advertised;
use crate::{
    error::{Code, Error, Result},
    sync::{Mutex, RwLock},
};

/// The replicas of this node, and its primary if it is a replica.
#[derive(Debug)]
pub(crate) struct Replication {
    replicas: Mutex<Replicas>,
    /// Changes whenever a replica has confirmed frames or is gone.
    confirmed: watch::Sender<()>,
    /// A client has begun to wait for replicas.
    pub(crate) awaited: tokio::sync::Notify,
    upstream: Mutex<Option<Upstream>>,
    order: watch::Sender<Order>,
    /// The last LSN that this node has applied as a replica.
    applied: watch::Sender<Lsn>,
    /// The result of a hand-over, once it is known.
    released: watch::Sender<Option<HandOver>>,
    set: RwLock<ReplicaSet>,
    view: RwLock<Arc<SetView>>,
    leader_lease: Arc<LeaderLease>,
    pub(crate) read_index: read_index::ReadIndex,
    name: OnceLock<String>,
    /// Counts the reads from the node that this one follows.
    received: AtomicU64,
    /// The current copy has reached the live log of its source.
    is_live: AtomicBool,
    /// The last write that was forwarded, and confirmed before this node had it.
    owed: AtomicU64,
    /// The node that this replica has met last is in a replica set.
    follows_a_set: AtomicBool,
    /// The chain of this replica leads back to it, so no node of the chain takes writes.
    follows_itself: AtomicBool,
    /// The last primary of this node's replica set, and when it was last seen as that.
    last_primary: Mutex<Option<(u64, Duration)>>,
    /// A new member of a replica set has not copied everything yet.
    is_incomplete: AtomicBool,
    /// Changes when this member has another primary, or has stopped being it.
    pub(crate) failovers: watch::Sender<()>,
}

impl Default for Replication {
    fn default() -> Self {
        let (replicas, upstream, set) = Default::default();
        let order = watch::Sender::new(Order::Idle);
        let (applied, released) = (watch::Sender::new(Lsn::ZERO), watch::Sender::new(None));
        Replication {
            replicas,
            confirmed: watch::Sender::new(()),
            awaited: Default::default(),
            upstream,
            order,
            applied,
            released,
            set,
            view: RwLock::default(),
            leader_lease: Arc::default(),
            read_index: Default::default(),
            name: OnceLock::new(),
            received: AtomicU64::new(0),
            is_live: AtomicBool::new(false),
            owed: AtomicU64::new(0),
            follows_a_set: AtomicBool::new(false),
            follows_itself: AtomicBool::new(false),
            last_primary: Mutex::default(),
            is_incomplete: AtomicBool::new(false),
            failovers: watch::Sender::new(()),
        }
    }
}

/// The replica set of a node, as its clients see it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicaSet {
    /// The number of members that vote. Zero: the node is in no set, or does not know the members yet.
    pub voters: usize,
    /// The members by their ids.
    pub members: BTreeMap<u64, Advertised>,
    /// The other members, as the primary sees them. Empty on other nodes.
    pub replicas: Vec<Replica>,
    /// The id of this node.
    pub own: u64,
    /// The members that do not answer this node.
    pub silent: BTreeSet<u64>,
    /// This node was removed from the set.
    pub is_removed: bool,
    /// The id of the member that takes writes. `None`: no primary is known at the moment.
    pub primary: Option<u64>,
    /// The member that took writes last: the primary, if there is one.
    pub last_primary: Option<u64>,
}

impl ReplicaSet {
    /// Whether clients should avoid a member: it is silent, broken or still copying.
    pub(crate) fn is_down(&self, id: u64, view: &view::SetView) -> bool {
        self.silent.contains(&id) || view.broken.contains(&id) || view.copying.contains(&id)
    }

    /// Whether clients should avoid the last primary: it is gone, or it cannot commit.
    pub(crate) fn is_primary_down(&self, view: &SetView) -> bool {
        self.primary.is_none()
            || view.trouble.as_ref().is_some_and(|trouble| trouble.cause == view::Cause::Outage)
    }

    /// The members, the primary first.
    pub(crate) fn nodes(&self) -> Vec<&Advertised> {
        let mut nodes: Vec<_> = self.members.iter().collect();
        nodes.sort_by_key(|(id, _)| Some(**id) != self.primary);
        nodes.into_iter().map(|(_, node)| node).collect()
    }

    /// The Redis ports of the members. A member without one is left out.
    pub(crate) fn ports(&self) -> BTreeMap<u64, &Address> {
        self.members.iter().filter_map(|(id, member)| Some((*id, member.resp.as_ref()?))).collect()
    }
}

/// The addresses that this node announces to others: `host:port`, or `:port` for the host from which its connections come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The address of the HTTP port.
    pub http: String,
    /// The address of the Redis port, if there is one.
    pub resp: Option<String>,
}

/// An id in hexadecimal.
pub(crate) fn show_id(id: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}

/// Reported by a removed member of a replica set.
pub(crate) const REMOVED: &str =
    "this node was removed from its replica set: stop it, or run `cluster add` for it on a member";

impl Replication {
    /// Sets the members of this node's replica set. [`elected`](Self::elected) sets their primary.
    pub(crate) fn set_members(&self, set: ReplicaSet) {
        *self.set.write() = set;
        self.confirmed.send_replace(());
    }

    /// When [`ReplicatedLog::replica_set`] last found a primary. The Redis port calls that every second.
    pub(crate) fn had_primary_at(&self) -> Option<Duration> {
        self.last_primary.lock().map(|(_, at)| at)
    }

    pub(crate) fn set_removed(&self, is_removed: bool) {
        self.set.write().is_removed = is_removed;
    }

    pub(crate) fn leader_lease(&self) -> &Arc<LeaderLease> {
        &self.leader_lease
    }

    /// Notes that something has arrived from the node that this one follows.
    pub(crate) fn note_received(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// A number that changes whenever something arrives from the node that this one follows.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Sets whether the current copy has reached the live log of its source.
    pub(crate) fn set_live(&self, is_live: bool) {
        self.is_live.store(is_live, Ordering::Relaxed);
    }

    pub(crate) fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Relaxed)
    }

    /// Sets whether this member of a replica set has completed its first copy of the data.
    pub(crate) fn set_complete(&self, is_complete: bool) {
        self.is_incomplete.store(!is_complete, Ordering::Relaxed);
    }

    /// How many nodes have a write on their disks when it is confirmed, and how many there are.
    pub(crate) fn acks(&self) -> (usize, usize) {
        match self.set.read().voters {
            0 => (1, 1),
            voters => (voters / 2 + 1, voters),
        }
    }
}

/// The log as other nodes share it: the role of this node, its replicas or its primary, and the waits for commits.
pub(crate) struct ReplicatedLog {
    pub(super) storage: Arc<Storage>,
    pub(super) replication: Replication,
    names: OnceLock<Names>,
}

impl ReplicatedLog {
    pub(super) fn new(storage: &Arc<Storage>) -> Arc<ReplicatedLog> {
        Arc::new(ReplicatedLog {
            storage: storage.clone(),
            replication: Default::default(),
            names: Default::default(),
        })
    }

    /// The state of replication.
    pub(crate) fn replication(&self) -> &Replication {
        &self.replication
    }

    /// The addresses at which others reach this node.
    pub(crate) fn names(&self) -> &Names {
        self.names.get_or_init(Names::default)
    }

    /// Sets the addresses at which others reach this node, once.
    pub(crate) fn set_names(&self, names: Names) {
        if self.names.set(names).is_err() {
            tracing::warn!("the addresses of this node were already set");
        }
    }

    /// The name of this node: in its replica set, else that of `--node-id`, else `local`.
    pub(crate) fn name(&self) -> String {
        let in_set = Some(self.set_view().name.clone()).filter(|name| !name.is_empty());
        in_set.or_else(|| self.replication.name.get().cloned()).unwrap_or_else(|| "local".to_owned())
    }

    /// Sets the name of `--node-id`, once.
    pub(crate) fn set_name(&self, name: &str) {
        self.replication.name.get_or_init(|| name.to_owned());
    }

    /// Whether this node takes writes or follows another node.
    pub(crate) fn role(&self) -> Role {
        if self.replication.leader_lease.is_over() { Role::Replica } else { self.storage.engine.role() }
    }

    /// Whether this node is in a replica set.
    pub(crate) fn is_member(&self) -> bool {
        self.storage.engine.is_member()
    }

    /// Waits until this node is in a replica set. A single node may found one.
    pub(crate) async fn until_member(&self) {
        // The sender lives in the node.
        self.replication.failovers.subscribe().wait_for(|()| self.is_member()).await.ok();
    }

    /// The replica set that this node is in, with the primary of this moment.
    pub(crate) fn replica_set(&self) -> ReplicaSet {
        let set = self.replication.set.read().clone();
        let primary = match self.role() {
            Role::Primary => set.members.contains_key(&set.own).then_some(set.own),
            Role::Replica => self.upstream().and_then(|upstream| {
                let is_primary = |(_, member): &(_, &Advertised)| member.http == upstream.primary;
                set.members.iter().find(is_primary).map(|(id, _)| *id)
            }),
        };
        let mut last = self.replication.last_primary.lock();
        *last = primary.map(|id| (id, self.storage.monotonic())).or(*last);
        ReplicaSet {
            primary,
            last_primary: last.map(|(id, _)| id).filter(|id| set.members.contains_key(id)),
            ..set
        }
    }

    /// Whether this node was removed from its replica set.
    pub(crate) fn was_removed(&self) -> bool {
        self.replication.set.read().is_removed
    }

    /// # Errors
    /// `Behind` on a removed member, which learns of no revocation and so serves no data.
    pub(crate) fn refuse_if_removed(&self) -> Result<()> {
        if self.was_removed() { Err(Error::new(Code::Behind, REMOVED)) } else { Ok(()) }
    }

    /// Whether this is a replica that may lack recent writes of its primary.
    pub(super) fn is_behind(&self) -> bool {
        const LAG_MAX: Duration = Duration::from_secs(1);
        let current_at = self.upstream().and_then(|upstream| upstream.current_at);
        let is_behind = self.replication.is_incomplete.load(Ordering::Relaxed)
            || current_at.is_none_or(|at| self.storage.uptime_since(at) > LAG_MAX);
        self.role() == Role::Replica && is_behind
    }

    /// Whether this member of a replica set still has to copy the data of the others.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.role() == Role::Replica
            && (self.replication.is_incomplete.load(Ordering::Relaxed)
                || self.was_removed()
                || self.lacks_forwarded())
    }

    /// Whether it can also expect that data. None will arrive at a removed member.
    pub(crate) fn awaits_data(&self) -> bool {
        self.is_incomplete() && !self.was_removed()
    }
}
