//! Lets a read without a consistency level see every acknowledged write, on any member of a replica set.
//!
//! A follower asks the primary for its commit position, and waits until it has applied that. All reads that arrive during one round
//! trip share the next one. `replica_set::read_index` sends the requests.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use emberkeep_storage::{Lsn, Role};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

use super::ReplicatedLog;

/// After this time a read falls back to the member's own copy.
pub(crate) const CATCH_UP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct ReadIndex {
    /// Set by `--default-read-level one`.
    is_off: AtomicBool,
    /// This member is in a zone without votes, where a round trip to the primary would be slow.
    is_remote: AtomicBool,
    wanted: Notify,
    /// The number of the last round that has begun, and of the last one that a read needs.
    begun: AtomicU64,
    needed: AtomicU64,
    /// The last round that has ended, and the position if the primary has answered.
    ended: watch::Sender<(u64, Option<Lsn>)>,
}

impl ReadIndex {
    pub fn switch_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    pub fn set_remote(&self, is_remote: bool) {
        self.is_remote.store(is_remote, Ordering::Relaxed);
    }

    pub fn is_remote(&self) -> bool {
        self.is_remote.load(Ordering::Relaxed)
    }

    pub fn is_on(&self) -> bool {
        !self.is_off.load(Ordering::Relaxed) && !self.is_remote()
    }

    /// Calls `ask` whenever reads wait. Never returns.
    pub async fn serve<F: Future<Output = Option<Lsn>>>(&self, ask: impl Fn() -> F) {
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
    pub fn may_be_stale(&self) -> bool {
        !self.has_lease() || self.role() == Role::Replica
    }

    /// Whether a read without a level must first [catch up](Self::catch_up).
    pub fn must_catch_up(&self) -> bool {
        self.is_member() && self.replication.read_index.is_on() && self.may_be_stale()
    }

    /// Waits until this member has every write that was acknowledged before the call. False if that is not known in time.
    pub async fn catch_up(&self) -> bool {
        let caught_up = async {
            if self.commit_position().await.is_some() {
                return Some(());
            }
            // A member that is far behind would make every read wait in vain.
            let primary = self.upstream().filter(|_| !self.set_view().is_stalled)?.primary;
            let position = tokio::select! {
                biased;
                position = self.replication.read_index.position() => position?,
                () = self.until_replaced(&primary) => return None,
            };
            self.replication.applied.subscribe().wait_for(|applied| *applied >= position).await.ok().map(drop)
        };
        timeout(CATCH_UP_MAX, caught_up).await == Ok(Some(()))
    }

    /// On the primary: an LSN that covers every write that any node has acknowledged before the call.
    pub async fn commit_position(&self) -> Option<Lsn> {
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
    use tokio::time::sleep;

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
