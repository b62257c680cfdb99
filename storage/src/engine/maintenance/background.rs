//! The threads of an engine. Each calls a step in a loop. The steps are defined elsewhere, and a
//! test can call them in one thread.
//!
//! A panic in one of them stops the log (`halt`): the others could wait for that thread forever.

use std::{sync::Arc, time::Duration};

use crate::{
    engine::{
        core::{Background, Core},
        maintenance::{
            expiry::Backlog,
            threads::{Kind, Stopping, Threads},
        },
    },
    error::{ErrorKind, Result},
    settings::Fsync,
    wal::staging::Space,
};

/// Pause between two rounds of expiry if no work remains.
const EXPIRE_EVERY: Duration = Duration::from_millis(100);
/// If work remains, the pause is this multiple of the last round's duration. A round holds one
/// lock after the other nearly all the time, so with 256 stripes one read in 256 x 2 finds its
/// stripe locked: less than the one in a hundred that a p99 is about.
const EXPIRE_PAUSE_RATIO: u32 = 1;
/// Minimum pause: a round that finds no room in the log ends at once.
const EXPIRE_PAUSE_MIN: Duration = Duration::from_millis(1);
/// Pause between two checks whether a segment must be prepared.
const PREPARE_EVERY: Duration = Duration::from_millis(20);
/// Added to pauses while the log is idle: then nothing grows, and only other programs change the free space.
const WHEN_IDLE: Duration = Duration::from_millis(500);
/// Pause after a segment could not be prepared. Writes resume this soon after there is space.
const PREPARE_AGAIN: Duration = Duration::from_millis(50);
/// Pause between two checks whether a snapshot is due. Writes may wait for it when space is short.
const CHECKPOINT_EVERY: Duration = Duration::from_millis(100);
/// The log of a member needs no timer, because its ledger is synced.
const MEMBER_SYNC_EVERY: Duration = Duration::from_secs(3600);
/// Longest pause between two checks whether a scrub or a repair is due. The engine's clock also advances while the
/// machine is suspended.
const SCRUB_EVERY: Duration = Duration::from_secs(1);
/// Pause after a snapshot that failed or was taken for lack of space, unless writes wait for the next one.
const CHECKPOINT_AGAIN: Duration = Duration::from_secs(10);

impl Core {
    /// Starts the threads once, except with [`Background::Manual`]. A replica needs them from its first frame on. Its
    /// expirer does nothing, because a replica writes no frame of its own.
    ///
    /// # Errors
    /// `Io` if the system cannot start a thread. The log is then halted: it would accept writes and never commit them.
    pub(crate) fn start_threads(self: &Arc<Self>, threads: &Threads) -> Result<()> {
        if self.background == Background::Manual || !threads.begin() {
            return Ok(());
        }
        self.start_all(threads).map_err(|e| self.wal.raise_halt(e))
    }

    /// Starts the thread that scrubs and repairs. A replica needs it before its first frame, because others read its files.
    ///
    /// # Errors
    /// `Io` if the system cannot start a thread.
    pub(crate) fn start_scrubber(self: &Arc<Self>, threads: &Threads) -> Result<()> {
        if self.background == Background::Manual
            || !self.has_log()
            || self.is_archive
            || !self.vfs.is_persistent()
        {
            return Ok(());
        }
        let (core, has_preparer) = (self.clone(), threads.has_begun());
        threads.spawn(Kind::Other, "scrubber", self.wal.clone(), move |stopping| {
            scrub(&core, stopping, has_preparer)
        })
    }

    fn start_all(self: &Arc<Self>, threads: &Threads) -> Result<()> {
        let spawn = |kind, name, run: fn(&Core, &Stopping)| {
            let core = self.clone();
            threads.spawn(kind, name, self.wal.clone(), move |stopping| run(&core, stopping))
        };
        spawn(Kind::Other, "expirer", expire)?;
        if !self.has_log() {
            return Ok(());
        }
        spawn(Kind::Committer, "committer", commit)?;
        spawn(Kind::Other, "preparer", prepare)?;
        spawn(Kind::Other, "checkpointer", checkpoint)?;
        if self.settings.fsync == Fsync::Interval || self.wal.is_member() {
            self.start_syncer(threads)?;
        }
        Ok(())
    }

    pub(crate) fn start_syncer(self: &Arc<Self>, threads: &Threads) -> Result<()> {
        if self.background == Background::Manual {
            return Ok(());
        }
        self.wal.wake_at_backlog(threads.waker());
        let core = self.clone();
        threads.spawn(Kind::Other, "syncer", self.wal.clone(), move |stopping| sync(&core, stopping))
    }
}

fn commit(core: &Core, _: &Stopping) {
    while matches!(core.wal.commit_turn(), Ok(true)) {}
}

fn prepare(core: &Core, stopping: &Stopping) {
    let mut pause = Duration::ZERO;
    let mut full = false;
    while stopping.sleep(pause) {
        let noted = core.wal.progress();
        if core.note_rotation().is_err() {
            return;
        }
        core.keep_room_for_snapshot();
        pause = match core.wal.prepare_step() {
            Ok(true) => {
                full = false;
                Duration::ZERO
            }
            Ok(false) => {
                if core.wal.space() == Space::Free {
                    core.wal.sleep_while_idle(noted, WHEN_IDLE);
                }
                PREPARE_EVERY
            }
            Err(e) => {
                if !std::mem::replace(&mut full, true) {
                    tracing::info!(error = %e, why = e.why(), "no log segment can be prepared; a snapshot may free space");
                }
                PREPARE_AGAIN
            }
        };
    }
}

fn expire(core: &Core, stopping: &Stopping) {
    let mut pause = EXPIRE_EVERY;
    while stopping.sleep(pause) {
        let begin = core.timeline.monotonic();
        pause = match core.expire_step() {
            Ok(Backlog::More) => {
                let took = core.timeline.monotonic().saturating_sub(begin);
                (took * EXPIRE_PAUSE_RATIO).clamp(EXPIRE_PAUSE_MIN, EXPIRE_EVERY)
            }
            Ok(Backlog::Empty) => {
                let noted = core.wal.progress();
                if core.has_log() && !core.needs_expiry() {
                    core.wal.sleep_while_idle(noted, WHEN_IDLE);
                }
                EXPIRE_EVERY
            }
            Err(_) => return,
        };
    }
}

fn sync(core: &Core, stopping: &Stopping) {
    loop {
        // A changed interval takes effect at once, even while this thread sleeps.
        let interval = core.wal.fsync_interval();
        let pause = if core.settings.fsync == Fsync::Interval { interval } else { MEMBER_SYNC_EVERY };
        let may_sleep = || core.wal.fsync_interval() == interval && !core.wal.has_backlog();
        if !stopping.sleep_while(pause, may_sleep) || core.wal.sync_step().is_err() {
            return;
        }
    }
}

fn scrub(core: &Core, stopping: &Stopping, has_preparer: impl Fn() -> bool) {
    let mut pause = SCRUB_EVERY;
    while stopping.sleep(pause) {
        if !has_preparer() {
            core.measure_read_replica();
        }
        pause = match core.scrub_step() {
            Ok(left) => left.min(SCRUB_EVERY),
            Err(e) if matches!(e.kind(), ErrorKind::Halted | ErrorKind::Closed) => return,
            Err(e) => {
                tracing::debug!(error = %e, "the scrub could not run");
                SCRUB_EVERY
            }
        };
    }
}

/// Reports to writes that wait for space whether a snapshot has freed any.
fn compacted(core: &Core, frees: bool) {
    if core.wal.compacted(frees) {
        tracing::warn!("the disk is full: writes are refused until there is space, deletes work");
    }
}

fn checkpoint(core: &Core, stopping: &Stopping) {
    // Rest of the pause after a snapshot that failed or was taken for lack of space.
    let mut rest = Duration::ZERO;
    // The last snapshot that `compacted` has reported. A newer one was requested by a user, and may have freed space.
    let mut reported = core.checkpointer.last();
    while stopping.sleep(CHECKPOINT_EVERY) {
        rest = rest.saturating_sub(CHECKPOINT_EVERY);
        let for_reserve = core.wal.reserve_awaits_snapshot();
        let (noted, space) = (core.wal.progress(), core.wal.space());
        // While it is short, writes wait for this snapshot.
        if !rest.is_zero() && space != Space::Short && !for_reserve {
            continue;
        }
        let for_space = space != Space::Free || core.disk_low();
        if !(for_reserve || core.checkpoint_due() || for_space && core.snapshot_would_free()) {
            if space == Space::Short {
                // Log readers may hold segments that no start needs.
                let has_pruned = core.prune_log() > 0;
                if has_pruned || !core.checkpointer.is_running() {
                    let before = std::mem::replace(&mut reported, core.checkpointer.last());
                    compacted(core, has_pruned || before != reported);
                }
            } else if !for_space {
                core.wal.sleep_while_idle(noted, WHEN_IDLE);
            }
            continue;
        }
        let bytes_before = core.restart().snapshot_bytes;
        let frees = match core.checkpoint() {
            Ok(r) => {
                let (begin, end, took) = (r.begin.0, r.end.0, r.took);
                let (entries, bytes, pruned_segments) = (r.entries, r.bytes, r.pruned_segments);
                tracing::info!(begin, end, entries, bytes, pruned_segments, ?took, "snapshot taken");
                rest = if for_space { CHECKPOINT_AGAIN } else { Duration::ZERO };
                pruned_segments > 0 || bytes + core.wal.segment_bytes() <= bytes_before
            }
            Err(e) if matches!(e.kind(), ErrorKind::Halted | ErrorKind::Closed) => return,
            // A snapshot that a user requested is running. It may free space as well.
            Err(e) if e.kind() == ErrorKind::Busy => continue,
            Err(e) => {
                tracing::warn!(error = %e, why = e.why(), "no snapshot: the old one and the log are kept");
                rest = CHECKPOINT_AGAIN;
                false
            }
        };
        reported = core.checkpointer.last();
        compacted(core, frees);
        if for_reserve {
            core.wal.tried_snapshot_for_reserve(noted.1);
        }
    }
}
