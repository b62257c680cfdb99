//! Applies committed groups to the data, and decides what the ledger may purge: openraft's
//! `RaftStateMachine`.
//!
//! **The last applied position after a start** is the position that was saved as [`Covered`]: the data were
//! synced up to there before it was saved. This is a lower bound. Usually the data contain more. openraft
//! applies the entries after that position again, and the data skip the frames that they already have.
//!
//! The LSN of the data cannot raise that bound. Assume that this member has an uncommitted entry of a deposed
//! leader. It then copies the data of another member, whose LSN is higher, and crashes before the entry is
//! replaced. The data have passed the LSN of that entry without containing it. If it counted as applied,
//! openraft would treat it as committed, and this member would contradict the others.
//!
//! If the data end before the bound, they have lost frames that the ledger has purged. The member then
//! refuses to start.
//!
//! **A snapshot** contains no data. Building one syncs the data and saves the position, after which the
//! ledger may purge the entries up to there. A member that needs purged entries receives the address of a
//! member that has the data, and copies them from it.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::Stream;
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::{SmSnapshotOf, StoredMembershipOf},
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{
    applier::Applier,
    log::Log,
    types::{Covered, Group, LogId, Member, SnapshotMeta, Source, Types, invalid},
};

/// The time, as a member knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Time {
    /// Milliseconds since 1970.
    pub now: u64,
    /// It comes from a primary, not from the clock of this machine.
    pub is_agreed: bool,
}

/// The replicated data. Calls may block unless stated otherwise.
pub(crate) trait Data: Send + Sync + 'static {
    /// Applies committed groups that the engine does not write itself. Skips frames that are already there:
    /// after a start the last groups are applied again.
    ///
    /// # Errors
    /// The cause. It stops this member until a restart.
    fn apply(&self, groups: &[Group]) -> Result<(), String>;

    /// Whether the engine of this member has proposed this committed group, and writes it itself. If so, lets it continue.
    /// Does not block.
    fn writes_itself(&self, term: u64, group: &Group) -> bool;
    /// Whether `apply` waits for room on a full disk. Does not block.
    fn awaits_room(&self) -> bool {
        false
    }
    /// The ledger of this member has synced the group of this term that ends with the frame `last`. Does not block.
    fn synced(&self, _term: u64, _last: u64) {}

    /// How many clients wait for a quorum. Never zero, unless some may wait for less.
    fn quorum_waits(&self) -> watch::Receiver<usize> {
        watch::Sender::new(1).subscribe()
    }

    /// The time that deadlines are compared with. Does not block.
    fn time(&self) -> Time;
    /// Takes the time of the set: clamps the time to `reported..=reported + age_max`. The first report sets it, but not
    /// behind the log. Does not block.
    fn set_time(&self, reported: u64, age_max: Duration);
    /// The last frame that is applied and in the engine's log.
    fn last(&self) -> u64;
    /// Makes everything that is applied durable. Returns the last frame.
    ///
    /// # Errors
    /// The cause. It stops this member until a restart.
    fn sync(&self) -> Result<u64, String>;
    /// Copies from another member, by its log or its snapshot, until the data contain at least this frame.
    /// Returns at once if they do already. Never runs at the same time as `apply`.
    ///
    /// # Errors
    /// The cause. The leader retries.
    fn catch_up(&self, from: &Member, upto: u64) -> Result<(), String>;
}

/// The data, and the lock that separates `apply` from `catch_up`.
#[derive(Clone)]
pub(crate) struct Shared {
    data: Arc<dyn Data>,
    turn: Arc<Mutex<()>>,
}

impl Shared {
    /// Shares the data.
    pub(crate) fn new(data: Arc<dyn Data>) -> Shared {
        Shared { data, turn: Arc::default() }
    }

    /// See [`Data::catch_up`].
    ///
    /// # Errors
    /// The cause.
    pub(crate) async fn catch_up(&self, source: Source) -> io::Result<()> {
        self.run(move |shared| {
            let _turn = shared.turn.lock().map_err(|_| "an earlier call has panicked")?;
            shared.data.catch_up(&source.member, source.last)
        })
        .await
    }

    /// See [`Data::awaits_room`].
    pub(super) fn awaits_room(&self) -> bool {
        self.data.awaits_room()
    }

    /// See [`Data::time`].
    pub(crate) fn time(&self) -> Time {
        self.data.time()
    }

    /// See [`Data::set_time`].
    pub(crate) fn set_time(&self, reported: u64, age_max: Duration) {
        self.data.set_time(reported, age_max);
    }

    fn apply(&self, groups: &[Group]) -> Result<(), String> {
        let _turn = self.turn.lock().map_err(|_| "an earlier call has panicked")?;
        self.data.apply(groups)
    }

    async fn sync(&self) -> io::Result<u64> {
        self.run(|shared| shared.data.sync()).await
    }

    /// Runs blocking work outside of the async threads.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Shared) -> Result<T, String> + Send + 'static,
    ) -> io::Result<T> {
        let shared = self.clone();
        tokio::task::spawn_blocking(move || work(shared)).await?.map_err(io::Error::other)
    }
}

/// The state machine of openraft.
pub(crate) struct Machine {
    applier: Applier,
    data: Shared,
    log: Log,
    me: Member,
    applied: Option<LogId>,
    applied_index: Arc<AtomicU64>,
    membership: StoredMembershipOf<Types>,
}

impl Machine {
    /// Connects the data with the log of this member.
    ///
    /// # Errors
    /// `InvalidData` if the data lack frames that the ledger has purged.
    pub(crate) fn new(data: Shared, log: Log, me: Member) -> io::Result<Machine> {
        let covered = log.covered();
        let (need, last) = (covered.as_ref().map_or(0, |covered| covered.last), data.data.last());
        if last < need {
            return Err(invalid(format!("the data end before the ledger begins last={last} needed={need}")));
        }
        let SnapshotMeta { last_log_id: applied, last_membership: membership } =
            covered.map(|covered| covered.meta).unwrap_or_default();
        Ok(Machine {
            applier: Applier::start()?,
            data,
            log,
            me,
            applied,
            applied_index: Arc::default(),
            membership,
        })
    }

    /// Follows the index of the last entry that was applied since the start.
    pub(super) fn applied_index(&self) -> Arc<AtomicU64> {
        self.applied_index.clone()
    }

    fn builder(&self) -> Builder {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        Builder { data: self.data.clone(), log: self.log.clone(), me: self.me.clone(), meta }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Source;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut groups, mut waiting) = (Vec::new(), Vec::new());
        while let Some(next) = poll_fn(|context| Pin::new(&mut entries).poll_next(context)).await {
            let (entry, responder) = next?;
            match entry.payload {
                EntryPayload::Blank => {}
                // Clients wait for this, so it avoids a context switch.
                EntryPayload::Normal(group)
                    if groups.is_empty()
                        && self.data.data.writes_itself(entry.log_id.leader_id.term, &group) => {}
                EntryPayload::Normal(group) => groups.push(group),
                EntryPayload::Membership(members) => {
                    self.membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
            }
            self.applied = Some(entry.log_id);
            self.applied_index.store(entry.log_id.index, Ordering::Relaxed);
            waiting.extend(responder);
        }
        // After an error openraft stops this member, so `applied` is never read before the data have the
        // groups.
        if !groups.is_empty() {
            let data = self.data.clone();
            self.applier.run(move || data.apply(&groups)).await?;
        }
        waiting.into_iter().for_each(|responder| responder.send(()));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, source: Source) -> io::Result<()> {
        // Usually returns at once: `Consensus::answer` copies the data before it calls openraft.
        self.data.catch_up(source).await?;
        (self.applied, self.membership) = (meta.last_log_id, meta.last_membership.clone());
        self.builder().build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SmSnapshotOf<Types, Machine>>> {
        Ok(self.log.covered().map(|covered| snapshot(covered, &self.me)))
    }
}

/// Syncs the data and saves the position.
pub(crate) struct Builder {
    data: Shared,
    log: Log,
    me: Member,
    /// The last applied position when the builder was made. The sync covers at least that.
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Source;

    async fn build_snapshot(&mut self) -> io::Result<SmSnapshotOf<Types, Machine>> {
        let covered = Covered { last: self.data.sync().await?, meta: self.meta.clone() };
        self.log.save_covered(covered.clone()).await?;
        Ok(snapshot(covered, &self.me))
    }
}

fn snapshot(covered: Covered, me: &Member) -> SmSnapshotOf<Types, Machine> {
    Snapshot { meta: covered.meta, snapshot: Source { last: covered.last, member: me.clone() } }
}
