//! Opening and closing an engine, its status, and settings that can change while it runs.

use std::time::Duration;

use crate::{
    clock::{Moment, UnixMillis},
    engine::{
        core::{Components, Core, Engine, Role},
        maintenance::{checkpoint::CheckpointReport, expiry::Backlog, restart::Restart, threads::Threads},
        ops::ack::{AckBarrier, Gate},
        options::OpenOptions,
        recovery::open,
        removal::OnRemoval,
        replication::copy::DataSet,
        report::{Progress, RecoveryReport},
        stats::Stats,
    },
    error::{Error, ErrorKind, Result},
    halt::Halted,
    index::observer::Observer,
    lsn::Lsn,
    settings::{Eviction, Fsync, Level, Scope, Settings},
    sync::{Ordering, thread},
    wal::reader::{LogReader, Position},
};

impl Engine {
    /// Opens the data directory, creating it if there is none, and recovers what is in it. A directory of the first
    /// release (early version 1) is migrated, which needs free space for a copy of its log.
    ///
    /// # Errors
    /// `Invalid` settings; `Locked` by another process; `Unsupported` if the directory is of a
    /// newer version or of another program; `Corrupt` if durable data is damaged; `Io` or `DiskFull`.
    /// Whatever the error, nothing that was in the directory is lost.
    pub fn open(settings: Settings, components: Components) -> Result<Engine> {
        OpenOptions::default()
            .primary(settings, Scope::default(), components, &|_| {}, &|_, _, _| Duration::ZERO)
    }

    /// Opens the data directory as a replica: it serves reads, and writes, expires and evicts nothing. After a
    /// clean stop the directory stays as it is, byte for byte, until it [follows](Self::follow) a primary, or is
    /// [promoted](Self::promote).
    ///
    /// A new directory becomes an empty copy of the data set `of`. `None` opens an existing directory.
    ///
    /// # Errors
    /// As [`open`](Self::open); `Conflict` if the directory holds another data set; `Invalid` also if the data clearly
    /// exceeds the memory limit, or without a log.
    pub fn open_replica(
        settings: Settings,
        components: Components,
        of: Option<DataSet>,
        progress: &dyn Fn(Progress),
    ) -> Result<Engine> {
        OpenOptions::default().replica(settings, components, of, progress)
    }

    /// What recovery found when the engine was opened.
    pub fn recovery(&self) -> &RecoveryReport {
        &self.core.report
    }

    /// The eviction policy in force: that of the settings, or the last that was switched to.
    pub fn eviction(&self) -> Eviction {
        self.core.eviction()
    }

    /// Switches to another eviction policy, until the engine is closed. No entry is lost. The order of
    /// eviction is carried over, other state of the old policy is not. Locks one stripe after the other,
    /// each for some 0.1 us per entry in it.
    ///
    /// # Errors
    /// `Invalid` for `Custom` if the components have no policy.
    pub fn set_eviction(&self, eviction: Eviction) -> Result<()> {
        open::check_policy(eviction, self.core.index.has_custom())?;
        let _switching = self.core.switching.lock().expect("no panic while the policy is switched");
        if self.core.eviction() != eviction {
            self.core.index.set_eviction(eviction);
            *self.core.eviction.lock().expect("no panic while it is copied") = eviction;
        }
        Ok(())
    }

    /// Sets the time by which [idle times](crate::Transaction::idle_time) are measured. Call it about once a second. Until then
    /// they take no memory.
    pub fn advance_idle_clock(&self, uptime: Duration) {
        self.core.index.budget().seconds.store(uptime.as_secs() as u32, Ordering::Relaxed);
    }

    /// Which entries the policy may evict.
    pub fn scope(&self) -> Scope {
        *self.core.scope.lock().expect("no panic while it is copied")
    }

    /// Changes that, until the engine is closed. Takes as long as [`set_eviction`](Self::set_eviction).
    pub fn set_scope(&self, scope: Scope) {
        self.core.set_scope(scope);
    }

    /// The time between syncs in force: that of the settings, or the last that was set.
    pub fn fsync_interval(&self) -> Duration {
        self.core.wal.fsync_interval()
    }

    /// Changes the time between syncs, until the engine is closed. From the next sync on, which begins at once, a power cut
    /// loses the writes of at most twice this time.
    ///
    /// # Errors
    /// `Invalid` if writes are not acknowledged by [`Fsync::Interval`], or for a time that the settings do not allow.
    pub fn set_fsync_interval(&self, interval: Duration) -> Result<()> {
        let core = &self.core;
        if core.settings.fsync != Fsync::Interval {
            return Err(Error::invalid(format!(
                "there is an interval between syncs only in the mode interval, fsync={}",
                core.settings.fsync.as_str()
            )));
        }
        Settings { fsync_interval: interval, ..core.settings.clone() }.validate()?;
        core.wal.set_fsync_interval(interval);
        self.running.threads.wake();
        Ok(())
    }

    /// Changes the limit of memory, until the engine is closed, and evicts down to it. Writes continue meanwhile. A replica
    /// evicts nothing. `u64::MAX` is no limit.
    ///
    /// # Errors
    /// `Invalid` below 64 KiB. Then nothing was changed. `CacheFull`: the
    /// limit applies from now on, but the policy evicts nothing. `Halted`; `Closed`.
    pub fn set_max_bytes(&self, max: u64) -> Result<()> {
        let core = &self.core;
        let settings = Settings { max_bytes: Some(max), ..core.settings.clone() };
        settings.validate()?;
        let switching = core.switching.lock().expect("no panic while the policy is switched");
        let had_limit = core.index.budget().max_bytes().is_some();
        core.index.budget().set_max_bytes(max);
        if had_limit != core.index.budget().max_bytes().is_some() {
            // Policies weigh entries by their bytes only under such a limit.
            core.index.set_eviction(core.eviction());
        }
        drop(switching);
        self.evict_down()
    }

    /// Changes the limit of entries, as [`set_max_bytes`](Self::set_max_bytes) changes that of memory.
    ///
    /// # Errors
    /// As there; `Invalid` for zero.
    pub fn set_max_items(&self, max: u64) -> Result<()> {
        Settings { max_items: Some(max), ..self.core.settings.clone() }.validate()?;
        self.core.index.budget().set_max_items(max);
        self.evict_down()
    }

    fn evict_down(&self) -> Result<()> {
        let core = &self.core;
        if core.role() == Role::Replica {
            return Ok(());
        }
        loop {
            match core.evict_excess() {
                // The removals are not durable yet.
                Err(e) if e.kind() == ErrorKind::Overloaded => {
                    core.wait(AckBarrier::new(core.wal.appended(), Level::Disk))?
                }
                done => return done,
            }
        }
    }

    /// Removes all entries that have expired, and frees their memory. A lower limit then evicts no live entry in their place.
    /// Blocks. Does nothing on a replica.
    ///
    /// # Errors
    /// `Halted`; `Closed`.
    pub fn remove_expired(&self) -> Result<()> {
        let core = &self.core;
        if core.role() == Role::Replica {
            return Ok(());
        }
        while core.expire_step()? == Backlog::More {}
        // The next round frees the tombstones that are durable.
        core.wait(AckBarrier::new(core.wal.appended(), Level::Disk))?;
        core.expire_step().map(drop)
    }

    /// The settings that it was opened with.
    pub fn settings(&self) -> &Settings {
        &self.core.settings
    }

    /// The engine's time, which deadlines are compared with: the wall clock at the start, or the last
    /// time in the log if that was later, advanced by the monotonic clock.
    pub fn now(&self) -> UnixMillis {
        self.core.timeline.now()
    }

    /// The engine's time and the system clock, to convert the instants that users send and receive.
    pub fn moment(&self) -> Moment {
        self.core.timeline.moment()
    }

    /// Reads the log behind `after`, also while it is written. The default is the position before the first frame.
    ///
    /// Only durable frames are read: in `interval` mode they come at each interval, in `never` mode when a log file
    /// is full. LSNs have gaps where a run begins.
    ///
    /// # Errors
    /// `Pruned` if the log does not reach back that far: begin with a snapshot. `Conflict` if another primary has
    /// written `after`. `Invalid` without a log, `Corrupt` or `Io`.
    pub fn read_log(&self, after: Position) -> Result<LogReader> {
        LogReader::open(&self.core.wal, after)
    }

    /// The position behind the last frame, once that is durable. To begin with a snapshot: take the position, then
    /// scan all entries, then read the log behind the position. Changes made during the scan come twice.
    pub fn position(&self) -> Gate<Position> {
        let position = self.core.wal.last_position();
        Gate::new(position, AckBarrier::new(position.lsn, Level::Disk), &self.core.wal)
    }

    /// Whether a frame is in the history of this node, as far as its runs reach back. If a client has seen an LSN that no
    /// node has, that write was lost.
    pub fn has_frame(&self, lsn: Lsn) -> bool {
        self.core.wal.has_frame(lsn)
    }

    /// The runs that have written the history of this node, oldest first: the id of each, and its last frame here.
    pub fn runs(&self) -> Vec<([u8; 16], Lsn)> {
        let runs = self.core.wal.runs_up_to(self.core.wal.appended());
        runs.iter().map(|run| (run.id, Lsn(run.last))).collect()
    }

    /// The last frame that can have changed anything, and its run. The first frame of a run changes nothing.
    pub fn last_change(&self) -> (Lsn, [u8; 16]) {
        self.core.wal.last_change()
    }

    /// Frames behind `lsn`. Not the difference of two LSNs: these have gaps where a run begins.
    pub fn frames_behind(&self, lsn: Lsn) -> u64 {
        let runs = self.core.wal.runs_up_to(self.core.wal.appended());
        runs.iter().map(|run| (run.last + 1).saturating_sub(run.first.max(lsn.0.saturating_add(1)))).sum()
    }

    /// The time of the last frame: the content of this node is that of the data set at that time, or later.
    pub fn last_frame_at(&self) -> UnixMillis {
        self.core.wal.last().ts
    }

    /// Takes a snapshot and prunes the log that it replaces. Blocks this thread, but no reader and no writer.
    ///
    /// # Errors
    /// `Busy` if one is being taken; `DiskFull`, `Io` or `Corrupt` (read-back failed): the
    /// snapshot is discarded, the old one and the log are kept. `Halted`, `Closed`.
    pub fn checkpoint(&self) -> Result<CheckpointReport> {
        self.core.checkpoint()
    }

    /// Makes a snapshot due this long after the last one, if anything has changed since. The default is `None`: only the size of
    /// the log counts.
    pub fn set_checkpoint_interval(&self, interval: Option<std::time::Duration>) {
        let ms =
            interval.map_or(0, |interval| u64::try_from(interval.as_millis()).unwrap_or(u64::MAX).max(1));
        self.core.checkpointer.interval_ms.store(ms, Ordering::Relaxed);
    }

    /// The interval that [`set_checkpoint_interval`](Self::set_checkpoint_interval) has set.
    pub fn checkpoint_interval(&self) -> Option<std::time::Duration> {
        let ms = self.core.checkpointer.interval_ms.load(Ordering::Relaxed);
        (ms > 0).then(|| std::time::Duration::from_millis(ms))
    }

    /// Why the last snapshot has failed. `None` if it has succeeded, or none was attempted since the start.
    pub fn checkpoint_failure(&self) -> Option<String> {
        self.core.checkpointer.failure()
    }

    /// The number of snapshots that have failed since the start.
    pub fn checkpoint_failures(&self) -> u64 {
        self.core.checkpointer.failures.load(Ordering::Relaxed)
    }

    /// The bytes that the running snapshot has written.
    pub fn checkpoint_progress(&self) -> u64 {
        self.core.checkpointer.written.load(Ordering::Relaxed)
    }

    /// As [`checkpoint`](Self::checkpoint), but only if one is due; else `None`. A thread of the engine
    /// checks this ten times a second; with [`Background::Manual`](crate::Background::Manual) the caller does.
    ///
    /// # Errors
    /// As [`checkpoint`](Self::checkpoint).
    pub fn checkpoint_if_due(&self) -> Result<Option<CheckpointReport>> {
        self.core.checkpoint_if_due()
    }

    /// Reads one file of the snapshot or of the log again if one is due, and repairs the damage that any read has found.
    /// Returns the time until the next call has something to do. A thread of the engine calls it; with
    /// [`Background::Manual`](crate::Background::Manual) the caller does. [`Stats::scrub`] has the results.
    ///
    /// # Errors
    /// `Halted`, `Closed`; `Io` if the files cannot be listed.
    pub fn scrub_step(&self) -> Result<Duration> {
        self.core.scrub_step()
    }

    /// Whether a snapshot is being taken, by a caller or by the engine itself.
    pub fn is_checkpointing(&self) -> bool {
        self.core.checkpointer.is_running()
    }

    /// What a restart would read if the process ended now, and about how long that would take.
    pub fn restart(&self) -> Restart {
        self.core.restart()
    }

    /// Resolves with the cause when the log stops for good: a write or a sync of it has failed, or a
    /// thread has panicked. From then on writes are refused, and durable data can still be read. To
    /// write again, open the directory again.
    pub fn halted(&self) -> Halted {
        self.core.wal.halt().raised()
    }

    /// The cause with which [`halted`](Self::halted) resolves, if the log has stopped. Takes no lock.
    pub fn halt_cause(&self) -> Option<&Error> {
        self.core.wal.halt().cause()
    }

    /// Stops the log because another file that writes depend on has failed, such as the [`Ledger`](crate::ledger::Ledger). An
    /// earlier cause stays: see [`halted`](Self::halted).
    pub fn halt(&self, cause: Error) {
        self.core.wal.raise_halt(cause);
    }

    /// Runs the loop of a thread that others wait for. If it panics the log stops, as it does for the
    /// engine's own threads: see [`halted`](Self::halted).
    pub fn run_thread(&self, run: impl FnOnce()) {
        self.core.wal.run_thread(run);
    }

    /// Sets the listener for entries that expire or are evicted. `None`, the default, removes it.
    pub fn on_removal(&self, listener: Option<OnRemoval>) {
        self.core.removals.set(listener);
    }

    /// Sets the listener for all changes. `None`, the default, removes it. Locks each stripe for a moment.
    pub fn observe(&self, observer: Option<&Observer>) {
        self.core.index.observe(observer);
    }

    /// Statistics of the engine. Each number is read separately.
    pub fn stats(&self) -> Stats {
        self.core.stats()
    }

    /// One round of background work in this thread: commits, prepares a segment, removes expired
    /// entries. With [`Background::Manual`](crate::Background::Manual) the caller must call it.
    ///
    /// # Errors
    /// `Halted`. A segment that cannot be prepared is not an error here: later writes report it.
    pub fn step(&self) -> Result<()> {
        // Later writes report a failed spill.
        self.spill().ok();
        if self.role() == Role::Replica {
            return Ok(());
        }
        self.core.wal.commit_step()?;
        self.core.keep_room_for_snapshot();
        if let Err(e) = self.core.wal.prepare_step() {
            tracing::debug!(error = %e, "no segment prepared");
        }
        self.core.expire_step()?;
        self.core.wal.commit_step()?;
        self.core.note_rotation()
    }

    /// Does what the engine does in a pause of writes: syncs everything, and appends a Mark that confirms it.
    ///
    /// # Errors
    /// `Halted`.
    pub fn idle(&self) -> Result<()> {
        if self.role() == Role::Replica {
            return Ok(());
        }
        self.core.wal.sync_step()?;
        self.core.wal.idle_step()?;
        self.core.note_rotation()
    }

    /// Ends the engine: repairs known damage, refuses writes, syncs the log, seals it, and marks the stop as clean (not
    /// on a full disk: there the rest of the last segment is kept for the next start).
    /// Afterwards the directory can be opened again. Does nothing the second time.
    ///
    /// # Errors
    /// `Halted` if the log stopped before: the stop is not clean, the next start recovers. `Corrupt` if damage remains.
    pub fn close(&self) -> Result<()> {
        self.core.close(&self.running.threads)
    }

    /// Asserts that the index is sound (I13): every entry in exactly one queue, every deadline with
    /// one timer, sums equal to a recount. Walks all entries, one stripe at a time.
    ///
    /// # Panics
    /// If it is not.
    pub fn check(&self) {
        for stripe in 0..self.core.index.stripe_count() {
            self.core.index.lock(stripe).check();
        }
    }
}

impl Core {
    pub(super) fn set_scope(&self, scope: Scope) {
        let _switching = self.switching.lock().expect("no panic while the policy is switched");
        if std::mem::replace(&mut *self.scope.lock().expect("no panic while it is copied"), scope) != scope {
            self.index.set_scope(scope, false);
        }
    }

    /// Ends the engine, once.
    pub(super) fn close(&self, threads: &Threads) -> Result<()> {
        let repaired = self.repair_before_close();
        if self.closed.swap(true, Ordering::SeqCst) {
            return Ok(());
        }
        self.index.tier().inspect(|(tier, _)| tier.close());
        // A running snapshot or reload soon notices that the engine is closed, and ends.
        while self.checkpointer.is_running() {
            thread::sleep(Duration::from_millis(1));
        }
        self.wal.close();
        threads.stop(&self.wal);
        let outcome = self.close_cleanly();
        self.wal.end();
        // Only now may another engine open the directory.
        self.lock.lock().expect("no panic with the lock").take();
        outcome.and(repaired)
    }

    fn close_cleanly(&self) -> Result<()> {
        self.wal.halt().check()?;
        if !self.has_log() {
            return Ok(());
        }
        // Held to the end: other users of the MANIFEST check under this lock whether the engine is closed.
        let mut store = self.lock_manifest()?;
        // A replica that received no frame has changed nothing, and one that has just copied a snapshot has no segment.
        if self.wal.log_bytes() == 0 || self.wal.active_segment() == 0 {
            return Ok(());
        }
        let Some(end) = self.wal.seal()? else { return Ok(()) };
        let mut manifest = store.current().clone();
        manifest.clock_floor_ms = self.timeline.floor().0;
        let known = manifest.segments.iter_mut().find(|s| s.first_lsn == end.segment);
        if let Some(active) = known {
            active.end = end.end;
        }
        manifest.clean = Some(end);
        store.commit(manifest)
    }
}
