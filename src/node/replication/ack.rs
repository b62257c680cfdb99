//! Waits for the log before prepared replies are sent.
//!
//! An operation that takes or returns an [`AckBarrier`] is complete when the call returns, but its reply must not be sent before
//! the barrier is reached. For pipelined requests a protocol combines the barriers and waits once, so that they share a sync.

use emberkeep_storage::{AckBarrier, Level, MaySync};

use super::ReplicatedLog;
use crate::node::error::{Code, Error, Result};

impl ReplicatedLog {
    /// Waits until the barrier is reached.
    pub async fn wait_for(&self, barrier: AckBarrier) -> Result<()> {
        let leader_lease = self.replication.leader_lease();
        let _counted =
            (leader_lease.allows_one() && !self.is_reached(barrier)).then(|| leader_lease.await_quorum());
        self.storage.engine.wait_for(barrier).await.map_err(Error::from_commit)
    }

    /// As `ReplicatedLog::wait_for` on the primary of a replica set, but its own disk is enough while the quorum is not far behind.
    pub async fn wait_for_own_disk(&self, barrier: AckBarrier) -> Result<()> {
        let (mut stored, mut committed) =
            (self.replication.leader_lease().stored(), self.storage.engine.wait_for(barrier));
        loop {
            let last = *stored.borrow_and_update();
            // Checked second: a later term may have stored frames behind a lost one.
            if self.is_reached(barrier) {
                return committed.await.map_err(Error::from_commit);
            }
            if last >= barrier.last_on_disk() {
                return Ok(());
            }
            self.storage.engine.propose_ahead(last).map_err(Error::from_commit)?;
            tokio::select! {
                biased;
                done = &mut committed => return done.map_err(Error::from_commit),
                _ = stored.changed() => {}
            }
        }
    }

    /// Whether `ReplicatedLog::wait_for` would return at once, with an error or without.
    pub fn is_reached(&self, barrier: AckBarrier) -> bool {
        self.storage.engine.is_reached(barrier)
    }

    /// As `ReplicatedLog::wait_for`, but blocks this thread, as far as `may_sync` permits.
    pub fn wait_inline(&self, barrier: AckBarrier, may_sync: MaySync) -> Result<bool> {
        self.storage.engine.wait_inline(barrier, may_sync).map_err(Error::from_commit)
    }

    /// Requests the commit without waiting: no reply depends on it.
    pub fn request(&self, barrier: AckBarrier) {
        drop(self.storage.engine.wait_for(barrier));
    }

    /// Starts the commit for waiting replies. The primary of a replica set proposes their writes in this thread.
    pub(in crate::node) fn begin_commit(&self, barrier: AckBarrier) {
        if !self.is_reached(barrier) {
            // The waiting replies learn of a halted log.
            self.storage.engine.propose_inline(None).ok();
            self.request(barrier);
        }
    }

    /// A barrier that requires all writes so far to be on the disk.
    pub fn barrier_now(&self) -> AckBarrier {
        self.storage.engine.barrier_now()
    }

    /// The barrier of a reply that any write so far may have changed.
    pub fn barrier_of_counts(&self) -> AckBarrier {
        if self.storage.commit_level() == Level::Disk { self.barrier_now() } else { AckBarrier::default() }
    }

    /// As [`room`](Self::room), but leaves it to the retry to report a full disk, because a delete or a consumer has a reserve there.
    pub async fn room_for_retry(&self, bytes: usize) -> Result<()> {
        match self.room(bytes).await {
            Err(error) if error.code() == Code::StorageFull => {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await
            }
            room => room?,
        }
        Ok(())
    }

    /// Waits for room for a write of this many bytes, after one was refused as overloaded.
    pub async fn room(&self, bytes: usize) -> Result<()> {
        loop {
            match tokio::time::timeout(crate::node::READY_WAIT, self.storage.engine.ready(bytes)).await {
                Ok(room) => break room.map_err(Error::from_engine)?,
                Err(_) if let Some(problem) = self.storage.tier_stats().and_then(|tier| tier.problem) => {
                    return Err(Error::from_engine(problem));
                }
                Err(_) if self.is_replicating() => {}
                Err(_) => return Err(Error::new(Code::Overloaded, "the log is still full, try again")),
            }
        }
        // The write may lack room in the cache, which the next sync frees: let it run.
        tokio::task::yield_now().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use crate::node::{Condition, Key, Node};

    #[test]
    fn a_wait_for_a_quorum_is_counted_until_it_ends() {
        let node = Node::simulated();
        node.replication().leader_lease().allow_one();
        let (waits, mut tx) = (node.replication().leader_lease().quorum_waits(), node.tx());
        tx.put_only(Key::from("key"), b"v", None, Condition::Always).unwrap();
        let mut waiting = Box::pin(node.wait_for(tx.abandon()));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(*waits.borrow(), 1);
        drop(waiting);
        assert_eq!(*waits.borrow(), 0);
    }
}
