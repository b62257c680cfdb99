//! Keeps the Raft log small. Its entries are in memory.

use std::io;

use openraft::async_runtime::watch::WatchReceiver;

use super::Consensus;
use crate::replica_set::timing::{SNAPSHOT_TIME_MAX, tick};

/// The ledger is purged when its entries use more memory than this.
const KEPT_BYTES_MAX: u64 = 16 << 20;
/// Kept by a purge, so that a follower that was away briefly does not need to copy the data.
const KEPT_BYTES_AFTER: u64 = 8 << 20;
/// The leader keeps up to this much for a follower that answers: two values of the default maximum, and some more.
const LAG_BYTES_MAX: u64 = 40 << 20;
/// Kept by a purge while a follower copies the data. The gap to the maximum makes purges rare, because each one syncs.
const LAG_BYTES_AFTER: u64 = 32 << 20;
/// A follower takes no entries while it holds this much, and could purge.
const BACKLOG_BYTES_MAX: u64 = 48 << 20;
/// The backlog limit while the data wait for room on a full disk. Deletes then commit in the reserved files of the ledger.
const BACKLOG_BYTES_WHEN_FULL: u64 = 80 << 20;

impl Consensus {
    /// Syncs the data and purges old entries, if the entries use too much memory.
    ///
    /// # Errors
    /// If this member has stopped.
    pub(crate) async fn purge_if_large(&self) -> io::Result<()> {
        if self.log.bytes() <= KEPT_BYTES_MAX {
            return Ok(());
        }
        let Some(upto) = self.log.index_before(KEPT_BYTES_AFTER) else { return Ok(()) };
        let (applied, covered) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            (now.last_applied, now.snapshot)
        };
        // Without a quorum nothing new is applied, and another sync would not help.
        let is_covered = covered >= applied || covered.is_some_and(|covered| covered.index >= upto);
        if !is_covered && self.checkpoint().await.is_err() {
            return Ok(());
        }
        let Some(covered) = self.raft.metrics().borrow_watched().snapshot else { return Ok(()) };
        let mut upto = upto.min(covered.index);
        // A follower that still receives two long values must not have to copy the data.
        let extra = (2 * self.log.longest_bytes()).saturating_sub(LAG_BYTES_AFTER);
        for member in self.progress().into_values().filter(|member| member.answers) {
            let needless = match member.behind {
                Some((_, lag)) if lag.bytes > LAG_BYTES_MAX + extra => continue,
                Some(_) => member.index,
                // A member that copies needs the entries written meanwhile, or it would have to copy again.
                None if self.log.bytes() <= LAG_BYTES_MAX + extra => None,
                None => self.log.index_before(LAG_BYTES_AFTER + extra),
            };
            let Some(needless) = needless else { return Ok(()) };
            upto = upto.min(needless);
        }
        self.log.give_up(upto);
        self.raft.trigger().purge_log(upto).await.map_err(io::Error::other)
    }

    /// Whether the data, or their sync, are so far behind that more entries would only fill the memory.
    pub(super) fn has_backlog(&self) -> bool {
        self.log.bytes() > BACKLOG_BYTES_MAX && (self.is_backlog_at_limit() || !self.data.awaits_room()) && {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            now.snapshot < now.local_committed
        }
    }

    /// Whether this member takes no more entries even for a full disk.
    pub(crate) fn is_backlog_at_limit(&self) -> bool {
        // One long entry may wait for room, and the one before it for its purge.
        self.log.bytes() > BACKLOG_BYTES_WHEN_FULL + 2 * self.log.longest_bytes()
    }

    /// Syncs the data, so that the entries up to here are not needed any more.
    pub(super) async fn checkpoint(&self) -> io::Result<()> {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        self.raft.trigger().snapshot().await.map_err(io::Error::other)?;
        let wait = self.raft.wait(Some(SNAPSHOT_TIME_MAX));
        wait.metrics(|now| now.snapshot >= applied, "a snapshot").await.map(drop).map_err(io::Error::other)
    }

    pub(super) async fn keep_small(self) {
        while self.is_running() {
            if let Err(error) = self.purge_if_large().await {
                tracing::debug!(%error, "the ledger is no longer purged");
            }
            // At 100 MB/s the log grows by 10 MB meanwhile.
            tick().await;
        }
    }
}
