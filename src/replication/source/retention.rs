//! Keeps snapshots and log for the copies and backups that read this node.
//!
//! A reader keeps them by its lease (`replication::lease`), or by fetching the snapshot. Both are released when the reader reports
//! that it has finished, or has done neither for [`UNDO_AFTER`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use emberkeep_storage::{
    Lsn,
    internal::{LogHold, SnapshotSource},
};
use tokio::time::{Instant, sleep};

use super::{REPLICAS_MAX, Source};
use crate::{
    error::{Code, Error, Result},
    node::operations::{Kind, Progress, UNDO_AFTER},
    replication::lease::Terms,
};

const EXPIRE_EVERY: Duration = Duration::from_millis(500);
/// A backup without progress for this long names the remedy, before the verdict calls it stalled.
const BACKUP_IDLE_MAX: Duration = Duration::from_secs(8);
/// The lease of a killed reader may overlap with that of its next run.
const LEASES_MAX: usize = 4 * REPLICAS_MAX;

#[derive(Debug, Default)]
pub(super) struct Retained {
    /// The kept snapshots, by the LSN at which they begin.
    snapshots: BTreeMap<Lsn, Kept>,
    /// The leases, by the id that the reader has chosen.
    leases: BTreeMap<String, Granted>,
    /// Whether a task is running that ends the expired snapshots and leases.
    is_watched: bool,
}

#[derive(Debug)]
struct Kept {
    snapshot: Arc<SnapshotSource>,
    /// The readers that got the snapshot's description, and have not released it.
    readers: usize,
    used_at: Instant,
}

#[derive(Debug)]
struct Granted {
    terms: Terms,
    _log: LogHold,
    backup: Option<Progress>,
    renewed_at: Instant,
}

impl Retained {
    fn release(&mut self, begin: Lsn) {
        let Some(kept) = self.snapshots.get_mut(&begin) else { return };
        kept.readers = kept.readers.saturating_sub(1);
        if kept.readers == 0 && self.leases.values().all(|lease| lease.terms.snapshot != Some(begin)) {
            self.snapshots.remove(&begin);
        }
    }

    fn count(&self) -> usize {
        self.snapshots.len() + self.leases.len()
    }

    /// Returns whether anything has expired, and whether anything is left.
    fn expire(&mut self) -> (bool, bool) {
        let before = self.count();
        let outlives_next_check = |since: Instant| since.elapsed() + EXPIRE_EVERY < UNDO_AFTER;
        self.snapshots.retain(|_, kept| outlives_next_check(kept.used_at));
        self.leases.retain(|_, lease| outlives_next_check(lease.renewed_at));
        let silent = self.leases.values().filter(|lease| lease.renewed_at.elapsed() > BACKUP_IDLE_MAX);
        for backup in silent.filter_map(|lease| lease.backup.as_ref()) {
            backup.block("the tool was killed or cut off, so the operation ends within seconds", None);
        }
        self.is_watched = self.count() > 0;
        (self.count() < before, self.is_watched)
    }
}

impl Source {
    /// Keeps a snapshot for one more reader. Returns its description.
    pub(super) fn keep(&self, snapshot: SnapshotSource) -> Vec<u8> {
        let (begin, description, used_at) = (snapshot.begin(), snapshot.description(), Instant::now());
        let snapshots = &mut self.retained.lock().snapshots;
        // A repair on a replica may have replaced the files.
        let kept = match snapshots.remove(&begin).filter(|kept| kept.snapshot.description() == description) {
            Some(kept) => Kept { readers: kept.readers + 1, used_at, ..kept },
            None => Kept { snapshot: Arc::new(snapshot), readers: 1, used_at },
        };
        if snapshots.len() == REPLICAS_MAX
            && let Some((&oldest, _)) = snapshots.iter().min_by_key(|(_, kept)| kept.used_at)
        {
            snapshots.remove(&oldest);
        }
        snapshots.insert(begin, kept);
        description
    }

    /// A snapshot that was described before, to read from.
    ///
    /// # Errors
    /// `TooOld` if it is not kept any more.
    pub(crate) fn fetch(&self, begin: Lsn) -> Result<Arc<SnapshotSource>> {
        let mut retained = self.retained.lock();
        let gone = || Error::new(Code::TooOld, format!("that snapshot is not kept any more, begin={begin}"));
        let kept = retained.snapshots.get_mut(&begin).ok_or_else(gone)?;
        kept.used_at = Instant::now();
        Ok(kept.snapshot.clone())
    }

    /// Releases a snapshot that cannot be read. Its readers ask for a description again, which verifies and replaces it.
    pub(crate) fn forget(&self, begin: Lsn) {
        self.retained.lock().snapshots.remove(&begin);
    }

    /// Begins, renews or ends a lease. Returns a number that grows while a snapshot is prepared. Blocks for the disk.
    ///
    /// # Errors
    /// `Overloaded` if there are too many; `InvalidArgument` without a log; `Io`.
    pub(crate) fn lease(&self, id: String, terms: Terms) -> Result<u64> {
        if terms.has_ended {
            self.retained.lock().leases.remove(&id);
            terms.snapshot.into_iter().for_each(|begin| self.retained.lock().release(begin));
            self.engine().prune_log();
        } else {
            self.renew(id, terms)?;
        }
        Ok(self.engine().snapshot_steps())
    }

    fn renew(&self, id: String, terms: Terms) -> Result<()> {
        let log = self.engine().hold_log(terms.after).map_err(Error::from_engine)?;
        let mut retained = self.retained.lock();
        let (before, backup) =
            retained.leases.remove(&id).map(|old| (old.terms, old.backup)).unwrap_or_default();
        if retained.leases.len() == LEASES_MAX {
            return Err(Error::new(Code::Overloaded, "too many copies and backups read this node"));
        }
        if let Some(begin) = before.snapshot.filter(|_| before.snapshot != terms.snapshot) {
            retained.release(begin);
        }
        if let Some(kept) = terms.snapshot.and_then(|begin| retained.snapshots.get_mut(&begin)) {
            kept.used_at = Instant::now();
        }
        let backup = terms.backup.map(|now| {
            let begin = || {
                self.node
                    .monitor()
                    .operations
                    .begin(Kind::Backup, format!("backing up node {}", self.node.log().name()))
            };
            let progress = backup.unwrap_or_else(begin);
            progress.set_bytes(now.done, now.left);
            if before.backup.is_some_and(|before| before.steps < now.steps) {
                progress.advance();
            }
            if progress.idle() < BACKUP_IDLE_MAX {
                progress.unblock();
            } else {
                let why =
                    "the tool runs but copies nothing: check its destination, or stop it to release the log";
                progress.block(why, None);
            }
            progress
        });
        retained.leases.insert(id, Granted { terms, _log: log, backup, renewed_at: Instant::now() });
        Ok(())
    }

    /// Releases the snapshots and the log of readers that have gone silent. Ends when none is left, or at once if another call does
    /// the work.
    pub(crate) async fn forget_snapshots(&self) {
        let mut is_needed = !std::mem::replace(&mut self.retained.lock().is_watched, true);
        while is_needed {
            sleep(EXPIRE_EVERY).await;
            let has_expired;
            (has_expired, is_needed) = self.retained.lock().expire();
            if has_expired {
                let engine = self.engine().clone();
                tokio::task::spawn_blocking(move || engine.prune_log());
            }
        }
    }
}
