//! State of the last snapshot, and the lock that allows only one at a time.

use std::sync::Mutex;

use crate::{
    clock::UnixMillis,
    format::manifest::{Manifest, SnapshotMeta},
    lsn::Lsn,
    sync::{AtomicBool, AtomicU64, Ordering, RwLock},
};

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    running: AtomicBool,
    /// Bytes on the disk of the snapshot that is being taken.
    pub(crate) written: AtomicU64,
    /// Locked for writing while that snapshot deletes files, and for reading while the disk is measured. The deleted files return
    /// the reserve that `written` stands for, so a measurement would count it twice.
    pub(super) pruning: RwLock<()>,
    /// Blocks of snapshots that were written or verified.
    steps: AtomicU64,
    /// The LSN at which the last snapshot begins; 0 if there is none.
    pub(crate) last: AtomicU64,
    /// When that was, in milliseconds since 1970; without a snapshot, when the engine was opened.
    pub(crate) last_at: AtomicU64,
    pub(crate) log_bytes_then: AtomicU64,
    pub(crate) replayed_bytes: u64,
    pub(crate) snapshot_bytes: AtomicU64,
    /// The LSN of the last snapshot that was found damaged; 0 if none was.
    damaged: AtomicU64,
    /// The first LSN of the newest segment that was found damaged; 0 if none was.
    damaged_log: AtomicU64,
    /// The longest time between two snapshots of changed data, in milliseconds; 0 for no limit.
    pub(crate) interval_ms: AtomicU64,
    /// Why the last snapshot has failed, until one succeeds.
    failure: Mutex<Option<String>>,
    pub(crate) failures: AtomicU64,
}

impl Checkpointer {
    /// `at` is the time of the snapshot in the MANIFEST, or else the present; `replayed_bytes` the length of the log behind it.
    pub(crate) fn new(manifest: &Manifest, at: UnixMillis, replayed_bytes: u64) -> Checkpointer {
        let snapshot = manifest.snapshot.as_ref();
        Checkpointer {
            running: AtomicBool::new(false),
            written: AtomicU64::new(0),
            pruning: RwLock::new(()),
            steps: AtomicU64::new(0),
            last: AtomicU64::new(snapshot.map_or(0, |s| s.begin)),
            last_at: AtomicU64::new(at.0),
            log_bytes_then: AtomicU64::new(0),
            replayed_bytes,
            snapshot_bytes: AtomicU64::new(snapshot.map_or(0, SnapshotMeta::bytes)),
            damaged: AtomicU64::new(0),
            damaged_log: AtomicU64::new(0),
            interval_ms: AtomicU64::new(0),
            failure: Mutex::default(),
            failures: AtomicU64::new(0),
        }
    }

    /// The snapshot was copied from another node, when this run had appended `log_bytes`.
    pub(crate) fn copied(&self, meta: &SnapshotMeta, log_bytes: u64, at: UnixMillis) {
        self.last.store(meta.begin, Ordering::Relaxed);
        self.last_at.store(at.0, Ordering::Relaxed);
        self.snapshot_bytes.store(meta.bytes(), Ordering::Relaxed);
        self.log_bytes_then.store(self.replayed_bytes + log_bytes, Ordering::Relaxed);
        self.set_failure(None);
    }

    pub(crate) fn note_step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().expect("no panic with the lock").clone()
    }

    pub(crate) fn set_failure(&self, why: Option<String>) {
        *self.failure.lock().expect("no panic with the lock") = why;
    }

    /// A file of this snapshot is damaged: the next one replaces it, even if nothing was written since.
    pub(crate) fn set_damaged(&self, begin: Option<u64>) {
        self.damaged.store(begin.unwrap_or(0), Ordering::Relaxed);
    }

    pub(crate) fn is_damaged(&self, begin: Lsn) -> bool {
        self.damaged.load(Ordering::Relaxed) == begin.0
    }

    /// A segment is damaged: from now on the log up to it is not kept for readers.
    pub(crate) fn note_damaged_log(&self, first_lsn: u64) {
        self.damaged_log.fetch_max(first_lsn, Ordering::Relaxed);
    }

    pub(crate) fn damaged_log(&self) -> u64 {
        self.damaged_log.load(Ordering::Relaxed)
    }

    /// The right to take a snapshot; `None` while one is being taken.
    pub(crate) fn begin(&self) -> Option<Turn<'_>> {
        // Not `then_some`: dropping a `Turn` here would end the turn of the running snapshot.
        (!self.running.swap(true, Ordering::SeqCst)).then(|| Turn(self))
    }

    /// Whether a snapshot is being taken.
    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::SeqCst)
    }

    pub(crate) fn last(&self) -> Option<Lsn> {
        Some(Lsn(self.last.load(Ordering::Relaxed))).filter(|lsn| *lsn > Lsn::ZERO)
    }

    pub(crate) fn last_at(&self) -> Option<UnixMillis> {
        self.last().map(|_| UnixMillis(self.last_at.load(Ordering::Relaxed)))
    }
}

/// A snapshot is being taken while this lives.
pub(crate) struct Turn<'a>(&'a Checkpointer);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.written.store(0, Ordering::Relaxed);
        self.0.running.store(false, Ordering::SeqCst);
    }
}
