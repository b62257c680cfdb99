//! Estimates the cost of a restart, and decides when a snapshot is due to keep it low.
//!
//! A restart reads the last snapshot and the log behind it. A snapshot is due after
//! `checkpoint_bytes` of log, or after the size of the last snapshot if that is larger. So snapshots
//! write no more than the log does, unless the data grows: a write amplification of at most two. A
//! snapshot is due after `max_replay_bytes` in any case. If that is less than the size of the last
//! snapshot, the bounded restart costs more writing.

use std::time::Duration;

use crate::{
    engine::{core::Core, maintenance::checkpoint::CheckpointReport, report::RecoveryReport},
    error::Result,
    format::file_name::WAL_DIR,
    settings::Settings,
    sync::Ordering,
    vfs::Vfs,
    wal::staging::SPARES,
};

/// Assumed bytes per second if nothing was measured: a slow core with a slow disk.
const RATE_DEFAULT: f64 = (100 << 20) as f64;
/// With fewer bytes than this, fixed start-up costs dominate the measured rate.
const MEASURED_MIN: u64 = 1 << 20;

/// What a restart would read if the process ended now, and how long that would take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restart {
    /// Bytes of the snapshot that it would start from.
    pub snapshot_bytes: u64,
    /// Bytes of log behind that.
    pub log_bytes: u64,
    /// Bytes of log at which the next snapshot is due.
    pub due_at_log_bytes: u64,
    /// The estimated duration.
    pub took: Duration,
    /// Whether the estimate uses only rates that were measured at the start of this process. If too
    /// little was read then, it also uses the default of 100 MiB/s.
    pub measured: bool,
}

impl Restart {
    /// Bytes in total.
    pub fn bytes(&self) -> u64 {
        self.snapshot_bytes + self.log_bytes
    }

    /// Whether a snapshot is long overdue, so something prevents it.
    pub fn snapshot_overdue(&self) -> bool {
        self.log_bytes >= self.due_at_log_bytes.saturating_mul(2)
    }
}

impl Core {
    pub(crate) fn restart(&self) -> Restart {
        let snapshot_bytes = self.checkpointer.snapshot_bytes.load(Ordering::Relaxed);
        let log_bytes = self.log_bytes_behind();
        let settings = &self.settings;
        let due_at_log_bytes = settings.checkpoint_bytes.max(snapshot_bytes).min(settings.max_replay_bytes);
        let (took, measured) = estimate(&self.report, snapshot_bytes, log_bytes);
        Restart { snapshot_bytes, log_bytes, due_at_log_bytes, took, measured }
    }

    /// Whether a snapshot is due: replaying the log would take long, the interval is over, the last one has failed, or this
    /// start had to evict. In the last case the next start without a snapshot would read and evict the same entries again.
    pub(crate) fn checkpoint_due(&self) -> bool {
        if self.is_archive {
            return false;
        }
        let restart = self.restart();
        let has_evicted = self.report.evicted > 0 && self.counters.checkpoints.load(Ordering::Relaxed) == 0;
        let has_failed = self.checkpointer.failure().is_some();
        restart.log_bytes >= restart.due_at_log_bytes || has_evicted || has_failed || self.is_interval_over()
    }

    fn is_interval_over(&self) -> bool {
        let c = &self.checkpointer;
        let (interval, last_at) = (c.interval_ms.load(Ordering::Relaxed), c.last_at.load(Ordering::Relaxed));
        interval > 0
            && self.has_log()
            && self.timeline.now().0.saturating_sub(last_at) >= interval
            && self.wal.last_change().0.0 > c.last.load(Ordering::Relaxed)
    }

    /// Whether a snapshot would free space: it replaces a log segment, or a snapshot that is much larger.
    pub(crate) fn snapshot_would_free(&self) -> bool {
        if self.is_archive {
            return false;
        }
        let last = self.checkpointer.snapshot_bytes.load(Ordering::Relaxed);
        last > self.next_snapshot_bytes() + self.wal.segment_bytes()
            || self.lock_manifest().is_ok_and(|manifest| manifest.current().segments.len() > 1)
    }

    pub(crate) fn checkpoint_if_due(&self) -> Result<Option<CheckpointReport>> {
        if self.checkpoint_due() { self.checkpoint().map(Some) } else { Ok(None) }
    }

    /// Bytes of log behind the begin of the last snapshot.
    fn log_bytes_behind(&self) -> u64 {
        let c = &self.checkpointer;
        (c.replayed_bytes + self.wal.log_bytes()).saturating_sub(c.log_bytes_then.load(Ordering::Relaxed))
    }
}

/// A warning if a full cache will not fit on the disk: it needs space for two snapshots and the log.
pub(crate) fn small_disk(vfs: &dyn Vfs, settings: &Settings, snapshot_bytes: u64) -> Option<String> {
    let wanted =
        settings.max_bytes?.saturating_mul(2).saturating_add((SPARES as u64 + 1) * settings.segment_bytes);
    let log = vfs.list(&settings.data_dir.join(WAL_DIR)).ok()?;
    let used = snapshot_bytes + log.iter().map(|file| file.len).sum::<u64>();
    let there = vfs.free_space(&settings.data_dir).ok()?.saturating_add(used);
    (there < wanted).then(|| {
        format!(
            "the disk is too small for a full cache, which needs up to {} MiB for two snapshots and the log: \
             writes may be refused before that, available_mib={}",
            wanted >> 20,
            there >> 20
        )
    })
}

/// Time to read this many bytes at the rates of the last start.
fn estimate(start: &RecoveryReport, snapshot_bytes: u64, log_bytes: u64) -> (Duration, bool) {
    let rate = |bytes: u64, took: Duration| {
        let is_measured = bytes >= MEASURED_MIN && !took.is_zero();
        is_measured.then(|| bytes as f64 / took.as_secs_f64())
    };
    let snapshot_rate = rate(start.snapshot_bytes, start.snapshot_took);
    let log_rate = rate(start.replayed_bytes, start.replay_took);
    let seconds = snapshot_bytes as f64 / snapshot_rate.unwrap_or(RATE_DEFAULT)
        + log_bytes as f64 / log_rate.unwrap_or(RATE_DEFAULT);
    let measured = (snapshot_bytes == 0 || snapshot_rate.is_some()) && log_rate.is_some();
    (Duration::from_secs_f64(seconds), measured)
}
