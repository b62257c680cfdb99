//! Whether this member of a replica set is the primary, and how long it may assume so without asking the others.
//!
//! A frozen or cut-off primary does not know that it was replaced. So it runs a request of the Redis port only if its lease was
//! valid when the request had arrived. Then it has every write that was confirmed before the request was sent.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::Lsn;
use tokio::sync::watch;

use super::ReplicatedLog;

/// Whether this member is the primary, and until when no other can be elected.
#[derive(Debug)]
pub(crate) struct LeaderLease {
    /// Counts the starts and ends of leadership, so it is odd on a primary.
    changes: AtomicU64,
    /// The end of the lease, in nanoseconds of the node's monotonic clock.
    lease_end: AtomicU64,
    changed: watch::Sender<()>,
    /// The last frame that may be acknowledged at the level ONE.
    stored: watch::Sender<Lsn>,
    /// The number of waits for a quorum. Unset if every write needs one, in which case they are not counted.
    quorum_waits: OnceLock<watch::Sender<usize>>,
}

/// A wait for a quorum, counted until this is dropped.
pub(crate) struct QuorumWait<'a>(&'a watch::Sender<usize>);

impl Drop for QuorumWait<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waits| *waits -= 1);
    }
}

impl Default for LeaderLease {
    fn default() -> LeaderLease {
        LeaderLease {
            changes: AtomicU64::new(0),
            lease_end: AtomicU64::new(0),
            changed: watch::Sender::new(()),
            stored: watch::Sender::default(),
            quorum_waits: OnceLock::new(),
        }
    }
}

impl LeaderLease {
    /// Marks this member as the primary. Call it before the engine leads.
    pub(crate) fn begin(&self) {
        self.lease_end.store(0, Ordering::SeqCst);
        self.changes.fetch_or(1, Ordering::SeqCst);
    }

    /// Ends the leadership. Call it before another member may be elected. The engine may take long to step down, if its disk hangs.
    pub(crate) fn end(&self) {
        let next = |changes: u64| (changes % 2 == 1).then_some(changes + 1);
        if self.changes.try_update(Ordering::SeqCst, Ordering::SeqCst, next).is_ok() {
            self.changed.send_replace(());
        }
    }

    /// Extends the lease: no other member is elected before `until`.
    pub(crate) fn renew(&self, until: Duration) {
        self.lease_end.fetch_max(until.as_nanos() as u64, Ordering::SeqCst);
        self.changed.send_replace(());
    }

    /// Records that the frames of this primary up to `last` are on the disk of this member, or on those of a quorum.
    pub(crate) fn note_stored(&self, last: Lsn) {
        self.stored.send_if_modified(|stored| std::mem::replace(stored, last.max(*stored)) < last);
    }

    /// Subscribes to the LSN of [`note_stored`](Self::note_stored).
    pub(crate) fn stored(&self) -> watch::Receiver<Lsn> {
        self.stored.subscribe()
    }

    /// Lets writes that ask for the level ONE be acknowledged without a quorum. Call it before the member starts.
    pub(crate) fn allow_one(&self) {
        self.quorum_waits.get_or_init(watch::Sender::default);
    }

    pub(crate) fn allows_one(&self) -> bool {
        self.quorum_waits.get().is_some()
    }

    /// Counts a wait for a quorum until the caller drops the result. Meanwhile the leader delays no entry that the quorum needs.
    pub(crate) fn await_quorum(&self) -> Option<QuorumWait<'_>> {
        self.quorum_waits.get().inspect(|waits| waits.send_modify(|waits| *waits += 1)).map(QuorumWait)
    }

    /// Subscribes to the count of [`await_quorum`](Self::await_quorum). Never zero if every write needs a quorum.
    pub(crate) fn quorum_waits(&self) -> watch::Receiver<usize> {
        self.quorum_waits.get().map_or_else(|| watch::Sender::new(1).subscribe(), watch::Sender::subscribe)
    }

    /// Whether this node was the primary of a replica set, and is not any more.
    pub(crate) fn is_over(&self) -> bool {
        let changes = self.changes.load(Ordering::SeqCst);
        changes > 0 && changes.is_multiple_of(2)
    }

    /// How often this member has stepped down.
    pub(crate) fn ended(&self) -> u64 {
        self.changes.load(Ordering::SeqCst) / 2
    }

    /// Whether this node is the primary of a replica set, or is about to become it.
    pub(crate) fn is_running(&self) -> bool {
        self.changes.load(Ordering::SeqCst) % 2 == 1
    }

    fn covers(&self, at: Duration) -> bool {
        (at.as_nanos() as u64) < self.lease_end.load(Ordering::SeqCst)
    }
}

impl ReplicatedLog {
    /// Whether requests that have arrived may run: this node has a valid lease, or does not answer as the primary of a set.
    pub(crate) fn has_lease(&self) -> bool {
        let leader_lease = self.replication.leader_lease();
        !leader_lease.is_running() || leader_lease.covers(self.storage.monotonic())
    }

    /// Waits until the requests that have arrived may run: a quorum has confirmed this primary, or it has stepped down.
    pub(crate) async fn wait_for_lease(&self) {
        let (leader_lease, arrived) = (self.replication.leader_lease(), self.storage.monotonic());
        // The sender lives in the node.
        leader_lease
            .changed
            .subscribe()
            .wait_for(|()| !leader_lease.is_running() || leader_lease.covers(arrived))
            .await
            .ok();
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::Role;
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_primary_waits_for_a_lease_of_its_own_term_or_for_its_end() {
        let log = ReplicatedLog::simulated();
        let (leader_lease, later) =
            (log.replication.leader_lease(), log.storage.monotonic() + Duration::from_secs(1));
        assert!(log.has_lease(), "it is in no set");
        for ends in [false, true] {
            leader_lease.begin();
            let mut waiting = Box::pin(log.wait_for_lease());
            leader_lease.renew(log.storage.monotonic());
            assert!(!log.has_lease() && (&mut waiting).now_or_never().is_none());
            if ends {
                leader_lease.end()
            } else {
                leader_lease.renew(later)
            }
            assert!(log.has_lease() && waiting.now_or_never().is_some());
            assert_eq!(log.role(), if ends { Role::Replica } else { Role::Primary });
            leader_lease.end();
        }
        assert_eq!(leader_lease.ended(), 2);
    }
}
