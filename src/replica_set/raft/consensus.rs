//! A running member of a replica set.
//!
//! A proposed group is applied to the data only after a majority has it on disk. A proposal names its term, and is refused once
//! that term is over. A new leader first commits a barrier, an entry of its own term: then it knows what was committed before,
//! and may change the members.

mod early;
mod intake;
mod membership;
mod purge;
mod time;
mod timers;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use emberkeep_storage::internal::histogram::Histogram;
use futures_util::FutureExt;
use openraft::{
    Instant as _, Raft, ReadPolicy, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, ForwardReason},
    impls::ProgressResponder,
    metrics::{RaftMetrics, RaftServerMetrics},
    raft::ClientWriteResult,
    type_config::alias::{InstantOf, StoredMembershipOf, WatchReceiverOf},
};
use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, sleep},
};

pub(crate) use self::{
    membership::{Progress, Suffrage, uid},
    timers::Ballot,
};
use super::{
    codec,
    ledger::{Found, Ledger, Place},
    log::Log,
    machine::{Data, Machine, Shared},
    pacing::Demand,
    peer::{Peers, Transport},
    types::{Appended, Group, LogId, Member, Types, Vote, config},
};
use crate::replica_set::{
    health::disk::Disk,
    timing::{PROPOSAL_RETRY_PAUSE, Timing},
};

/// A member of a replica set. Clones share it.
#[derive(Clone)]
pub(crate) struct Consensus {
    pub(super) raft: Raft<Types, Machine>,
    log: Log,
    data: Shared,
    transport: Arc<dyn Transport>,
    timing: Timing,
    started: Instant,
    /// It has taken part before this start.
    has_history: bool,
    ballot: Arc<crate::sync::Mutex<Ballot>>,
    /// Held while a group is proposed, so that groups are appended in the order of their LSNs.
    proposing: Arc<Mutex<()>>,
    heard: Arc<crate::sync::Mutex<Heard>>,
    /// The last term that was seen, and when it was first seen.
    led: Arc<crate::sync::Mutex<(u64, Instant)>>,
    /// Held while data are copied from another member.
    copying: Arc<Mutex<()>>,
    /// Held while the members change.
    changing: Arc<Mutex<()>>,
    /// The members that have asked to give up their votes.
    retiring: Arc<crate::sync::Mutex<BTreeSet<u64>>>,
    suffrage: Arc<OnceLock<membership::SuffrageOf>>,
    /// Keeps a message of the leader from renewing the vote holdoff, between the check that it has ended and the vote.
    holdoff: Arc<Mutex<()>>,
    leader_gone: Arc<Notify>,
    /// See [`Demand::followers`].
    awaited: watch::Sender<Option<Instant>>,
}

/// What a follower has heard from its leader.
#[derive(Default)]
struct Heard {
    /// When it last heard anything.
    at: Option<Instant>,
    /// A commit position of the leader and when it arrived, until it is applied here.
    committed: Option<(Instant, Option<LogId>)>,
    /// When this member last had everything that was committed.
    current_at: Option<Instant>,
    /// When entries, or a part of them, last arrived or waited for room.
    entries_at: Option<Instant>,
    /// Since the last message of a leader: when this member first campaigned, and first granted a pre-vote.
    campaigned_at: Option<Instant>,
    deferred_at: Option<Instant>,
    /// The vote of the leader, if its process was found gone since its last message.
    gone: Option<Vote>,
}

/// When a leader sent the last message that a quorum has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease(InstantOf<Types>);

impl Lease {
    /// The time since then.
    pub(crate) fn age(self) -> Duration {
        self.0.elapsed()
    }
}

/// The role of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is the leader of this term, and may propose.
    Leader {
        /// The Raft term.
        term: u64,
    },
    /// It follows a leader, or waits for an election.
    Follower {
        /// The id and the addresses of the leader, if one is known.
        leader: Option<(u64, Member)>,
    },
    /// It has stopped after an error, until a restart.
    Stopped {
        /// The cause.
        cause: String,
    },
}

/// Follows the role of a member.
pub(crate) struct Roles {
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    /// Changes with the role, and on a leader not with each entry.
    server: WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    /// openraft has ended, perhaps by a panic, and reports nothing any more.
    is_over: bool,
}

/// The term of a proposal is over, or the engine has given it up. The group was not proposed and never will be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotProposed;

impl Consensus {
    /// Starts a member on its open ledger. It takes part at once, if it belongs to a set.
    ///
    /// `id` identifies the data directory. A directory that was emptied needs a new one: it has forgotten its
    /// votes.
    ///
    /// # Errors
    /// `InvalidData` if ledger and data do not fit together.
    pub(crate) async fn start(
        (id, me): (u64, Member),
        timing: Timing,
        (ledger, found): (impl Ledger, Found),
        data: Arc<dyn Data>,
        transport: Arc<dyn Transport>,
    ) -> io::Result<Consensus> {
        let has_history = !found.state.is_empty();
        let log = Log::new(ledger, found)?;
        let told = data.clone();
        log.activity()
            .on_sync
            .get_or_init(|| Box::new(move |Appended { term, last }| told.synced(term, last)));
        let (awaited, quorum_waits) = (watch::Sender::new(None), data.quorum_waits());
        let data = Shared::new(data);
        let machine = Machine::new(data.clone(), log.clone(), me)?;
        let demand =
            Demand { followers: awaited.subscribe(), quorum_waits, applied: machine.applied_index() };
        let peers = Peers { transport: transport.clone(), log: log.clone(), demand };
        let raft =
            Raft::new(id, config(timing), peers, log.clone(), machine).await.map_err(io::Error::other)?;
        let member = Consensus {
            raft,
            log,
            data,
            transport,
            timing,
            started: Instant::now(),
            has_history,
            ballot: Arc::default(),
            proposing: Arc::default(),
            heard: Arc::default(),
            led: Arc::new(crate::sync::Mutex::new((0, Instant::now()))),
            copying: Arc::default(),
            changing: Arc::default(),
            retiring: Arc::default(),
            suffrage: Arc::default(),
            holdoff: Arc::default(),
            leader_gone: Arc::default(),
            awaited,
        };
        tokio::spawn(member.clone().keep_small().boxed());
        tokio::spawn(member.clone().send_heartbeats().boxed());
        tokio::spawn(member.clone().campaign_when_due().boxed());
        tokio::spawn(member.clone().campaign_early().boxed());
        Ok(member)
    }

    /// Forms a new set of these members. Only one of them calls this, once.
    ///
    /// # Errors
    /// If this member has stopped. Does nothing if it belongs to a set already.
    pub(crate) async fn form(&self, members: BTreeMap<u64, Member>) -> io::Result<()> {
        // A founder that crashed may have formed the set already.
        if self.raft.is_initialized().await.map_err(io::Error::other)? {
            return Ok(());
        }
        self.raft.initialize(members).await.map_err(io::Error::other)
    }

    /// Follows the role of this member.
    pub(crate) fn roles(&self) -> Roles {
        Roles { metrics: self.raft.metrics(), server: self.raft.server_metrics(), is_over: false }
    }

    /// Proposes the next group of this term. Returns when it is appended, after the groups that were
    /// proposed before. [`Data::apply`] gets it when it is committed.
    ///
    /// openraft refuses a proposal while the lease of the leader has expired, and may accept the next one in
    /// the same term. That would leave a gap between the groups. So a refused group is retried until the term
    /// ends, or `is_wanted` says that the engine has given it up.
    ///
    /// # Errors
    /// If this member does not lead in this term, or the group is not wanted.
    pub(crate) async fn propose(
        &self,
        term: u64,
        group: Group,
        is_wanted: impl Fn() -> bool,
    ) -> Result<(), NotProposed> {
        let _turn = self.proposing.lock().await;
        let mut appended = self.log.appended();
        let position = Appended { term, last: group.last };
        // Checked under the lock: a group that the engine has given up must not follow the barrier of its next attempt to lead.
        while is_wanted() {
            let (responder, _committed, mut complete) = ProgressResponder::new();
            self.raft
                .write(group.clone())
                .with_leader(term)
                .responder(responder)
                .await
                .map_err(|_| NotProposed)?;
            let refused: ClientWriteResult<Types> = tokio::select! {
                biased;
                // The sender lives in `self.log`.
                _ = appended.wait_for(|last| *last >= position) => return Ok(()),
                result = &mut complete => result.map_err(|_| NotProposed)?,
            };
            match refused {
                Err(ClientWriteError::ForwardToLeader(why)) if why.reason != ForwardReason::NotLeader => {
                    sleep(PROPOSAL_RETRY_PAUSE).await;
                }
                Err(ClientWriteError::ForwardToLeader(_)) => return Err(NotProposed),
                // It was appended, and is committed or discarded already.
                _ => return Ok(()),
            }
        }
        Err(NotProposed)
    }

    /// Tells the followers at once what is committed: a client waits until they have applied it.
    pub(crate) fn announce_commit(&self) {
        self.awaited.send_replace(Some(Instant::now()));
    }

    /// Asks a quorum whether this member still leads in this term (ReadIndex). If so, an answer that was
    /// computed from committed data before the call is linearizable, whatever the clocks do.
    pub(crate) async fn confirm(&self, term: u64) -> bool {
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.is_ok();
        confirmed && self.roles().now() == Role::Leader { term }
    }

    /// The lease of this member, if it leads in this term.
    pub(crate) fn lease(&self, term: u64) -> Option<Lease> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        if now.state != ServerState::Leader || now.current_term != term {
            return None;
        }
        let is_alone = |config: &StoredMembershipOf<Types>| config.voter_ids().eq([now.id]);
        match is_alone(&now.membership_config) && is_alone(&now.committed_membership_config) {
            true => Some(Lease(InstantOf::<Types>::now())),
            false => now.last_quorum_acked.map(|at| Lease(at.into_inner())),
        }
    }

    /// The time since a quorum answered this leader. `None` if it does not lead, or is the only one that votes.
    ///
    /// openraft does not step down when it loses its quorum. The server must refuse requests after a while.
    pub(crate) fn since_quorum(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        // A single voter needs no answers, so openraft records no time.
        let is_one_of_many = now.membership_config.voter_ids().nth(1).is_some();
        now.last_quorum_acked.as_ref().filter(|_| is_one_of_many).map(|at| at.elapsed())
    }

    /// Hands the leadership to another voter. [`roles`](Self::roles) shows when it has it.
    ///
    /// # Errors
    /// If this member has stopped.
    pub(crate) async fn hand_over(&self, to: u64) -> io::Result<()> {
        tokio::spawn(self.clone().campaign_if_not_replaced(self.term()).boxed());
        self.raft.trigger().transfer_leader(to).await.map_err(io::Error::other)
    }

    /// The time since a leader sent something. `None`: none has since the start.
    pub(crate) fn since_leader(&self) -> Option<Duration> {
        self.heard.lock().at.map(|at| at.elapsed())
    }

    /// The time since this follower last had everything that was committed. `None`: never since the start.
    pub(crate) fn since_current(&self) -> Option<Duration> {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let mut heard = self.heard.lock();
        if let Some((at, _)) = heard.committed.take_if(|(_, committed)| *committed <= applied) {
            heard.current_at = Some(at);
        }
        heard.current_at.map(|at| at.elapsed())
    }

    /// What is added to a term to get the term of an LSN: the same for all members.
    pub(crate) fn base(&self) -> u64 {
        let now = self.raft.metrics().borrow_watched().membership_config.clone();
        now.nodes().map(|(_, member)| member.base).max().unwrap_or_default()
    }

    /// The id of this member.
    pub(crate) fn id(&self) -> u64 {
        *self.raft.node_id()
    }

    /// Whether a leader is known that answers, or this member leads and a majority answers it.
    pub(crate) fn has_leader(&self) -> bool {
        let now = self.raft.metrics().borrow_watched().clone();
        match now.state {
            ServerState::Leader => self.since_quorum().is_none_or(|silence| silence < self.timing.election),
            _ => {
                now.current_leader.is_some()
                    && self.since_leader().is_some_and(|silence| silence < self.timing.election)
            }
        }
    }

    /// Whether this member has taken part before this start.
    pub(crate) fn has_history(&self) -> bool {
        self.has_history
    }

    /// The current term.
    pub(crate) fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// The election timeout, and what follows from it.
    pub(crate) fn timing(&self) -> Timing {
        self.timing
    }

    /// Adds the duration of each append to the ledger to this histogram.
    pub(crate) fn time_syncs(&self, times: Arc<Histogram>) {
        self.log.activity().sync_times.get_or_init(|| times);
    }

    /// The state of the disk under the ledger.
    pub(crate) fn disk(&self) -> Disk {
        self.log.activity().disk()
    }

    /// The error of the ledger, if that has stopped this member.
    pub(crate) fn ledger_failure(&self) -> Option<emberkeep_storage::Error> {
        self.log.activity().failure.get().cloned()
    }

    /// Asks the ledger to reserve disk space for a write of this many bytes.
    pub(crate) fn reserve(&self, bytes: u64) {
        // Requests are repeated, and would pile up behind a hung write.
        if bytes > self.reserved() && !self.disk().is_blocked(self.timing) {
            self.log.reserve(bytes);
        }
    }

    /// The longest write for which the ledger has reserved disk space.
    pub(crate) fn reserved(&self) -> u64 {
        self.log.activity().reserved()
    }

    /// The index of the last entry that may have used such a reserve.
    pub(crate) fn last_long(&self) -> u64 {
        self.log.last_long()
    }

    /// A lower bound of the last entry that is committed and on this disk. It decreases only if the disk is restored from a copy.
    pub(crate) fn durable_entry(&self) -> Place {
        let flushed = self.raft.watch_log_progress().get().and_then(|flushed| flushed.last_log_id);
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let (flushed, applied) = (place(flushed), place(applied));
        Place { term: flushed.term.min(applied.term), index: flushed.index.min(applied.index) }
    }

    fn is_running(&self) -> bool {
        self.raft.metrics().borrow_watched().running_state.is_ok()
    }

    /// The last entry of this member's log.
    pub(crate) fn last_entry(&self) -> Place {
        // After a copy, the ledger is behind the data until it is purged.
        let applied = self.raft.metrics().borrow_watched().last_applied;
        place(self.log.last().max(applied))
    }

    /// The index of the last entry, as openraft last reported it.
    pub(crate) fn last_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().last_log_index.unwrap_or_default()
    }

    /// Waits until the data of this member contain the entries up to this index.
    ///
    /// # Errors
    /// If that takes too long, or this member has stopped.
    pub(crate) async fn wait_for(&self, index: u64, within: Duration) -> Result<(), String> {
        let wait = self.raft.wait(Some(within));
        wait.applied_index_at_least(Some(index), "an entry").await.map(drop).map_err(|e| e.to_string())
    }

    /// The groups of the ledger that end after this frame, whether they are committed or not.
    pub(crate) fn groups_after(&self, lsn: emberkeep_storage::Lsn) -> Vec<Group> {
        self.log.groups_after(lsn)
    }

    /// Whether the data have all that this member knows to be committed.
    pub(crate) fn has_applied_all(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.last_applied >= now.local_committed
    }

    /// Stops taking part and closes the ledger.
    ///
    /// # Errors
    /// If openraft has panicked, or the ledger is closed already.
    pub(crate) async fn stop(&self) -> io::Result<()> {
        self.log.activity().stop_waiting();
        self.raft.shutdown().await?;
        self.log.close().await
    }
}

fn place(entry: Option<LogId>) -> Place {
    entry.as_ref().map(codec::place).unwrap_or_default()
}

impl Roles {
    /// The role now.
    pub(crate) fn now(&self) -> Role {
        if self.is_over {
            return Role::Stopped { cause: "consensus has failed on this node".into() };
        }
        let now = self.metrics.borrow_watched();
        match &now.running_state {
            Err(cause) => Role::Stopped { cause: cause.to_string() },
            Ok(()) if now.state == ServerState::Leader => Role::Leader { term: now.current_term },
            Ok(()) => {
                let node = |id| Some((id, now.membership_config.membership().get_node(&id)?.clone()));
                Role::Follower { leader: now.current_leader.and_then(node) }
            }
        }
    }

    /// Waits for a role that is not this one.
    pub(crate) async fn after(&mut self, old: &Role) -> Role {
        let mut is_announced = true;
        loop {
            drop(self.metrics.borrow_and_update());
            let now = self.now();
            if now != *old {
                return now;
            }
            // openraft updates `server` just before `metrics`.
            if std::mem::take(&mut is_announced) {
                self.news().await;
            } else {
                self.server.changed().await.ok();
                is_announced = true;
            }
        }
    }

    /// Waits until anything changes in Raft.
    pub(crate) async fn news(&mut self) {
        self.is_over = self.metrics.changed().await.is_err();
    }
}
