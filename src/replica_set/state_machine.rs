//! The engine of this node as the state machine of its replica set.
//!
//! Applies committed groups, and changes the role of the engine. The engine itself writes the groups that it has proposed; all
//! others are appended here. On a full disk it waits for room. Any other error while a group is applied stops this member,
//! because its data would lack the group.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{Error, ErrorKind, Lsn, UnixMillis};
use tokio::{sync::watch, time::Instant};

use super::{
    apply_lag::ApplyLag,
    health::disk::{Disk, Meter, excess_ms},
    proposer::Proposer,
    raft::{Data, Group, Time},
    timing::{ABANDON_REPLIES_AFTER, COPY_STALLED_AFTER, ENGINE_POLL, STEP_DOWN_POLL, tick},
};
use crate::{
    node::{Node, Role, replication::Order, role::Member, run_blocking},
    sync::Mutex,
};

/// Up to this many groups of up to this length are applied together.
const JOINED_MAX: usize = 64;
const JOINED_LEN_MAX: usize = 8 << 10;
/// The source of a copy sends something every 100 ms. After this silence, a member that has enough returns to Raft.
const SOURCE_SILENCE_MAX: Duration = Duration::from_secs(1);

/// The data of this node.
pub(crate) struct EngineData {
    node: Arc<Node>,
    proposer: Arc<Proposer>,
    pub(super) apply_lag: ApplyLag,
    /// Held while the role of the engine changes.
    changing: Mutex<()>,
    /// The engine has received the time of a primary.
    knows_time: AtomicBool,
    /// Times the groups of other members.
    applying: Meter,
    /// The log of the primary has no room for a write.
    lacks_room: AtomicBool,
    /// Since when the log of the primary has been waiting for its disk, and where it ended then.
    stalled: Mutex<Option<(Instant, Lsn)>>,
    is_copying: AtomicBool,
    is_resigning: AtomicBool,
    is_stopping: AtomicBool,
    /// A planted bug, which `replica_set::tests::simulation` must find: lost writes stay in the index.
    #[cfg(test)]
    pub(super) keeps_index: AtomicBool,
}

impl EngineData {
    pub(super) fn new(node: Arc<Node>, proposer: Arc<Proposer>) -> EngineData {
        EngineData {
            apply_lag: ApplyLag::new(node.engine().clone()),
            // A primary that founds a set has the time of its data.
            knows_time: AtomicBool::new(node.log().role() == Role::Primary),
            node,
            proposer,
            changing: Mutex::default(),
            applying: Meter::default(),
            lacks_room: AtomicBool::new(false),
            stalled: Mutex::default(),
            is_resigning: AtomicBool::new(false),
            is_copying: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            #[cfg(test)]
            keeps_index: Default::default(),
        }
    }

    pub(super) fn zone(&self) -> Option<&String> {
        self.node.topology().zone()
    }

    /// The state of the disk under the engine's log. While the ledger `takes_entries`, a group that waits for room blocks no commit.
    pub(super) fn disk(&self, takes_entries: bool) -> Disk {
        let stats = self.node.storage().stats();
        let is_blocked = self.proposer.leads().is_some()
            && (stats.durable < self.proposer.last_agreed()
                || self.lacks_room.load(Ordering::Relaxed)
                    && self.proposer.waiting().is_none()
                    && !self.apply_lag.holds_producers());
        let mut stalled = self.stalled.lock();
        // A hung write stays hung after this member has stepped down.
        stalled.take_if(|(_, at)| *at != stats.durable || !is_blocked && *at >= self.proposer.last_agreed());
        if is_blocked {
            stalled.get_or_insert((Instant::now(), stats.durable));
        }
        let pending_ms = stalled.map_or(0, |(since, _)| excess_ms(since.elapsed(), self.proposer.last_len()));
        // A primary whose tier hangs or takes no values gives way, as with the disk of its log.
        let tier = self.node.storage().tier_stats();
        let pending_ms = pending_ms.max(tier.as_ref().map_or(0, |tier| tier.hung_for.as_millis() as u64));
        let is_of_tier = !stats.disk_full && tier.as_ref().is_some_and(|tier| tier.problem.is_some());
        let is_full = stats.disk_full || is_of_tier && tier.is_some_and(|tier| tier.hung_for.is_zero());
        let applying = match self.applying.read() {
            disk if disk.awaits_room && takes_entries => Disk { is_full: true, ..Disk::default() },
            disk => disk,
        };
        applying.and(Disk { pending_ms, is_full, is_of_tier, ..Disk::default() })
    }

    /// Notices when the log has no room: then no write reaches the disk that could be timed.
    pub(super) async fn watch_room(self: Arc<Self>) {
        loop {
            tick().await;
            if self.proposer.leads().is_some() {
                self.lacks_room.store(true, Ordering::Relaxed);
                // An error is reported elsewhere.
                self.node.engine().ready(0).await.ok();
                self.lacks_room.store(false, Ordering::Relaxed);
            }
        }
    }

    /// As [`Proposer::waiting`].
    pub(super) fn waiting(&self) -> Option<(Duration, usize)> {
        self.proposer.waiting()
    }

    /// As [`Proposer::since_leading`].
    pub(super) fn since_leading(&self) -> Option<Duration> {
        self.proposer.since_leading()
    }

    /// Whether this member copies the data of another one.
    pub(super) fn is_copying(&self) -> bool {
        self.is_copying.load(Ordering::Relaxed)
    }

    /// From now on a full disk is an error, so that the member can stop.
    pub(super) fn stop_waiting(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Begins to lead in this term of Raft. The term of new LSNs is this one plus `base`. Blocks until a majority has the first
    /// frame.
    ///
    /// # Errors
    /// `Unconfirmed` if another member takes over. After any other error the engine cannot lead.
    pub(super) fn lead(&self, term: u64, base: u64) -> Result<(), Error> {
        let _changing = self.changing.lock();
        // The new primary must not evict by a limit or a policy that the set has replaced.
        self.node.live().apply_settings().ok();
        self.proposer.take(term);
        if !self.node.log().is_member() {
            return self.node.engine().found(self.proposer.clone()).inspect_err(|_| self.proposer.leave());
        }
        self.node
            .engine()
            .lead(base.max(self.node.topology().term_base()) + term)
            .inspect_err(|_| self.proposer.leave())
    }

    /// Makes the LSNs of all later writes greater than `lsn`, which is of another data set; `term` and `base` as for
    /// [`lead`](Self::lead).
    pub(super) async fn number_above(&self, term: u64, base: u64, lsn: Lsn) -> crate::error::Result<()> {
        let node = &self.node;
        if node.storage().stats().appended > lsn {
            return Ok(());
        }
        let base = base.max(node.topology().term_base()).max((lsn.term() + 1).saturating_sub(term));
        // A majority has the base on disk before an LSN of that term is used, so no later primary uses the same term.
        node.log().wait_for(node.topology().raise_term_base(base)?).await?;
        let engine = node.engine().clone();
        let above = move || engine.number_above(lsn, base + term).map_err(crate::error::Error::from_engine);
        run_blocking(above).await?.await.map(drop).map_err(crate::error::Error::from_commit)
    }

    /// The term of Raft in which the engine leads.
    pub(super) fn leads(&self) -> Option<u64> {
        self.proposer.leads()
    }

    /// The time of the whole set, if this member is the primary.
    pub(super) fn time_of_primary(&self) -> Option<u64> {
        self.proposer.leads().map(|_| self.node.engine().now().0)
    }

    /// Stops the engine from waiting for a majority.
    pub(super) fn leave(&self) {
        self.proposer.leave();
    }

    /// Fails the replies that still wait for the disk of a former primary, so that their clients try the new one.
    pub(super) async fn abandon_stuck_replies(self: Arc<Self>) {
        loop {
            tick().await;
            if self.leads().is_none()
                && self.since_leading().is_some_and(|since| since >= ABANDON_REPLIES_AFTER)
            {
                self.node.engine().abandon_waits();
            }
        }
    }

    /// Steps down when a majority has every accepted write on disk.
    pub(super) fn end_in_order(&self) -> Result<(), String> {
        let _changing = self.changing.lock();
        let ended = self.node.engine().resign(&|_| {}).map_err(|error| error.to_string());
        self.proposer.leave();
        ended
    }

    /// Steps down at once. Discards writes that a majority may not have.
    pub(super) fn resign(&self) -> Result<(), String> {
        // `lead` may hold the lock while its engine waits for a majority: `leave` ends that wait.
        let _changing = loop {
            self.proposer.leave();
            match self.changing.try_lock() {
                Some(changing) => break changing,
                None => thread::sleep(STEP_DOWN_POLL),
            }
        };
        // A primary that founds a set goes on writing until its election.
        if !self.node.log().is_member() {
            return Ok(());
        }
        #[cfg(test)]
        if self.keeps_index.load(Ordering::Relaxed) {
            self.node.engine().demote().ok();
            return Ok(());
        }
        self.is_resigning.store(true, Ordering::Relaxed);
        let resigned = self.node.engine().resign(&|_| {});
        self.is_resigning.store(false, Ordering::Relaxed);
        resigned.map_err(|error| error.to_string())
    }

    /// Whether [`resign`](Self::resign) is running.
    pub(super) fn is_resigning(&self) -> bool {
        self.is_resigning.load(Ordering::Relaxed)
    }
}

impl Data for EngineData {
    fn writes_itself(&self, term: u64, group: &Group) -> bool {
        // This comes first, because the next long write is admitted once this group is agreed.
        self.node.engine().spend_quorum_reserve(group.frames.len());
        let is_own = self.proposer.agreed(term, Lsn(group.last));
        if is_own {
            self.apply_lag.note_committed(Lsn(group.last), group.frames.len());
        }
        is_own
    }

    fn awaits_room(&self) -> bool {
        self.applying.read().awaits_room
    }

    fn apply(&self, groups: &[Group]) -> Result<(), String> {
        // Another member leads. This one may not have noticed.
        self.resign()?;
        // Short groups share one write. The engine skips a repeated group only at the beginning of a call.
        let is_short = |group: &Group| group.frames.len() <= JOINED_LEN_MAX;
        let runs = groups.chunk_by(|one, next| is_short(one) && is_short(next) && one.last < next.last);
        for run in runs.flat_map(|run| run.chunks(JOINED_MAX)) {
            let frames = match run {
                [one] => one.frames.clone(),
                _ => run.iter().map(|group| &*group.frames).collect::<Vec<_>>().concat().into(),
            };
            let follow = || self.node.engine().follow(&frames).map(drop);
            self.applying
                .write(frames.len(), &self.is_stopping, follow)
                .map_err(|error| error.to_string())?;
            self.node.log().replication().applied(Lsn(run[run.len() - 1].last));
        }
        Ok(())
    }

    fn synced(&self, term: u64, last: u64) {
        self.proposer.synced(term, Lsn(last));
    }

    fn quorum_waits(&self) -> watch::Receiver<usize> {
        self.node.log().replication().leader_lease().quorum_waits()
    }

    fn time(&self) -> Time {
        // Reads the flag first: a time that is read before the flag is set must not count as agreed.
        let (is_agreed, engine) = (self.knows_time.load(Ordering::Acquire), self.node.engine());
        if is_agreed {
            return Time { now: engine.now().0, is_agreed };
        }
        // The system clock may have been corrected since startup.
        let now = self.node.config().clock_lag().to_log(engine.moment().now());
        Time { now: now.max(engine.time_floor()).0, is_agreed }
    }

    /// Deadlines are compared with this time, also after this member becomes the primary: a wrong clock would expire everything.
    fn set_time(&self, reported: u64, age_max: Duration) {
        let engine = self.node.engine();
        let (reported, age_max) = match self.knows_time.load(Ordering::Acquire) {
            true => (UnixMillis(reported), age_max),
            // The first report replaces the system clock, which may be hours fast. Only the log is a lower bound: earlier
            // releases stored that clock in the MANIFEST.
            false => (UnixMillis(reported).max(engine.last_frame_at()), Duration::ZERO),
        };
        // A primary keeps its own time: another one that still sends its time was replaced.
        if engine.set_time(reported, age_max).is_ok() {
            self.knows_time.store(true, Ordering::Release);
        }
    }

    fn last(&self) -> u64 {
        self.node.storage().stats().durable.0
    }

    fn sync(&self) -> Result<u64, String> {
        // The engine of a leader writes a group only after it is committed, so it may still be writing.
        while self.node.storage().stats().durable < self.proposer.last_agreed() {
            self.node.engine().sync_log().map_err(|error| error.to_string())?;
            thread::sleep(ENGINE_POLL);
        }
        self.node.engine().sync_log().map(|last| last.0).map_err(|error| error.to_string())
    }

    fn catch_up(&self, from: &Member, upto: u64) -> Result<(), String> {
        self.resign()?;
        if self.reaches(upto)? {
            return Ok(());
        }
        let (replication, primary): (_, Address) = (self.node.log().replication(), from.http.parse()?);
        tracing::info!("this member is far behind, and copies the data of {primary}");
        self.is_copying.store(true, Ordering::Relaxed);
        replication.set_live(false);
        // The thread in `replication::link` copies.
        replication.order(Order::Follow(primary.clone()));
        let copied = self.wait_for_copy(&primary, upto);
        replication.order(Order::Idle);
        self.is_copying.store(false, Ordering::Relaxed);
        copied.inspect(|()| tracing::info!("this member has caught up with {primary}"))
    }
}

impl EngineData {
    /// Copies beyond `upto`, until this member follows the live log. The leader keeps few entries, so a member that stopped earlier
    /// would need another copy, and fall further behind between the two.
    fn wait_for_copy(&self, primary: &Address, upto: u64) -> Result<(), String> {
        let progress = || (self.last(), self.node.log().replication().received());
        let (mut seen, mut seen_at) = (progress(), self.node.storage().monotonic());
        loop {
            if progress() != seen {
                (seen, seen_at) = (progress(), self.node.storage().monotonic());
            }
            let silence = self.node.storage().uptime_since(seen_at);
            if self.reaches(upto)?
                && (self.node.log().replication().is_live() || silence > SOURCE_SILENCE_MAX)
            {
                return Ok(());
            }
            if silence > COPY_STALLED_AFTER || self.is_stopping.load(Ordering::Relaxed) {
                return Err(format!("{primary} does not send the missing data"));
            }
            thread::sleep(ENGINE_POLL);
        }
    }

    /// Whether this member has everything up to this frame, and can serve it: a copied snapshot is complete only with the log
    /// after it.
    fn reaches(&self, last: u64) -> Result<bool, String> {
        match self.node.engine().count(0) {
            Err(error) if error.kind() == ErrorKind::Loading => Ok(false),
            counted => counted.map(|_| self.last() >= last).map_err(|error| error.to_string()),
        }
    }
}
