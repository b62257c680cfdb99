//! Lets a read without a consistency level see every acknowledged write, on any member of a replica set.
//!
//! A follower asks the primary for its commit position, and waits until it has applied that. All reads that arrive during one round
//! trip share the next one. `replica_set::read_index` sends the requests.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::{Lsn, internal::Role};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{
    ReplicatedLog,
    upstream::{ELECTION_MAX, ELECTION_POLL},
};

/// How long a read waits for one answer of the primary, and for the writes that this member lacks.
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_secs(1);

/// What a member does for a read without a consistency level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ReadLevel {
    /// The read sees every acknowledged write, or fails.
    #[default]
    Latest,
    /// The member tries to catch up, and serves its own copy if that fails.
    PreferLatest,
    /// The member serves its own copy at once.
    One,
}

#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    /// The value of `--default-read-level`.
    level: OnceLock<ReadLevel>,
    /// This member is in a zone without votes, where a round trip to the primary is slow.
    is_remote: AtomicBool,
    wanted: Notify,
    /// The number of the last round that has begun, and of the last one that a read needs.
    begun: AtomicU64,
    needed: AtomicU64,
    /// The last round that has ended, and the position if the primary has answered.
    ended: watch::Sender<(u64, Option<Lsn>)>,
}

impl ReadIndex {
    /// Sets the level of `--default-read-level`, once.
    pub(crate) fn set_level(&self, level: ReadLevel) {
        self.level.get_or_init(|| level);
    }

    pub(crate) fn set_remote(&self, is_remote: bool) {
        self.is_remote.store(is_remote, Ordering::Relaxed);
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.is_remote.load(Ordering::Relaxed)
    }

    /// The level of a read on this member. `accepts_stale`: its client prefers an old value to an error.
    pub(crate) fn level(&self, accepts_stale: bool) -> ReadLevel {
        match self.level.get().copied().unwrap_or_default() {
            ReadLevel::Latest if !accepts_stale => ReadLevel::Latest,
            ReadLevel::Latest | ReadLevel::PreferLatest if !self.is_remote() => ReadLevel::PreferLatest,
            _ => ReadLevel::One,
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.level(false) != ReadLevel::One
    }

    /// Calls `ask` whenever reads wait. Never returns.
    pub(crate) async fn serve<F: Future<Output = Option<Lsn>>>(&self, ask: impl Fn() -> F) {
        loop {
            while self.needed.load(Ordering::SeqCst) <= self.begun.load(Ordering::SeqCst) {
                self.wanted.notified().await;
            }
            let round = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            self.ended.send_replace((round, ask().await));
        }
    }

    /// The answer of a round that begins after this call. A running one may have missed a write.
    async fn position(&self) -> Option<Lsn> {
        let next = self.begun.load(Ordering::SeqCst) + 1;
        if self.needed.fetch_max(next, Ordering::SeqCst) < next {
            self.wanted.notify_one();
        }
        self.ended.subscribe().wait_for(|(round, _)| *round >= next).await.ok()?.1
    }
}

impl ReplicatedLog {
    /// Whether this node may lack an acknowledged write.
    pub(crate) fn may_be_stale(&self) -> bool {
        !self.has_lease() || self.role() == Role::Replica
    }

    /// Whether a read without a level must first [catch up](Self::catch_up).
    pub(crate) fn must_catch_up(&self) -> bool {
        self.is_member() && self.replication.read_index.is_on() && self.may_be_stale()
    }

    /// Waits until this member has every write that was acknowledged before the call. Waits for an election as long as a write does.
    /// False if no primary answers by then, or if this member lags.
    pub(crate) async fn catch_up(&self) -> bool {
        let position = async {
            loop {
                let (position, view) = (self.read_position().await, self.set_view());
                if position.is_some() || view.lacks_quorum || view.is_stalled && self.upstream().is_some() {
                    return position;
                }
                sleep(ELECTION_POLL).await;
            }
        };
        let Ok(Some(position)) = timeout(ELECTION_MAX, position).await else { return false };
        timeout(CATCH_UP_MAX, self.until_applied(position)).await == Ok(true)
    }

    /// As [`catch_up`](Self::catch_up), but asks only once, and gives up after [`CATCH_UP_MAX`].
    pub(crate) async fn try_catch_up(&self) -> bool {
        let caught_up = async {
            let Some(position) = self.read_position().await else { return false };
            self.until_applied(position).await
        };
        timeout(CATCH_UP_MAX, caught_up).await == Ok(true)
    }

    /// The LSN that this member must apply before a read, which is zero on a confirmed primary. `None` if it is not known.
    async fn read_position(&self) -> Option<Lsn> {
        if self.commit_position().await.is_some() {
            return Some(Lsn::ZERO);
        }
        // A member that is far behind would make every read wait in vain.
        let primary = self.upstream().filter(|_| !self.set_view().is_stalled)?.primary;
        tokio::select! {
            biased;
            position = self.replication.read_index.position() => position,
            () = self.until_replaced(&primary) => None,
        }
    }

    async fn until_applied(&self, position: Lsn) -> bool {
        self.replication.applied.subscribe().wait_for(|applied| *applied >= position).await.is_ok()
    }

    /// On the primary: an LSN that covers every write that any node has acknowledged before the call.
    pub(crate) async fn commit_position(&self) -> Option<Lsn> {
        let lease = self.replication.leader_lease();
        let step_downs = lease.ended();
        (self.role() == Role::Primary).then_some(())?;
        self.wait_for_lease().await;
        let stats = self.storage.engine.stats();
        let acknowledges_early = lease.allows_one() || self.storage.settings().allow_downgrade;
        (lease.ended() == step_downs).then_some(if acknowledges_early {
            stats.appended
        } else {
            stats.durable
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reads_share_a_round_trip_but_none_that_began_before_them() {
        let (index, asked) = (ReadIndex::default(), AtomicU64::new(0));
        let ask = || async {
            let round = asked.fetch_add(1, Ordering::SeqCst) + 1;
            sleep(Duration::from_millis(100)).await;
            Some(Lsn(round))
        };
        let read = async |at_ms| {
            sleep(Duration::from_millis(at_ms)).await;
            index.position().await.unwrap().0
        };
        tokio::select! {
            () = index.serve(ask) => unreachable!(),
            rounds = join_all([0, 10, 20, 90, 1000].map(read)) => assert_eq!(rounds, [1, 2, 2, 2, 3]),
        }
    }
}
