//! The steps that write and sync the log. Background threads take them in a loop, and a waiting caller may take them inline.

use crate::{
    agreement::unconfirmed,
    error::Result,
    lsn::Lsn,
    settings::{Fsync, Level},
    sync::MutexGuard,
    wal::{
        Wal,
        committer::{Committer, Turn},
        staging::Work,
    },
};

impl Wal {
    /// Writes and syncs, in this thread, until `lsn` has reached `level`. For runs without
    /// threads, and for the end of a run.
    ///
    /// # Errors
    /// `Halted`, `Unconfirmed`.
    pub fn drive_until(&self, level: Level, lsn: Lsn) -> Result<()> {
        if self.reached(level) < lsn {
            self.staging.claim(lsn, level);
        }
        while self.reached(level) < lsn {
            // The frame was lost meanwhile. Only a member's log can lose appended frames.
            if self.is_member() && self.appended() < lsn {
                return Err(unconfirmed());
            }
            let progress = self.commit_step()?;
            assert!(progress || self.reached(level) >= lsn || !self.config.manual, "no progress, lsn={lsn}");
        }
        Ok(())
    }

    /// Writes what has gathered, in this thread, if that is a single write: no sync and no new segment is
    /// due, and no other thread commits. Otherwise does nothing, and the committer has to be asked.
    ///
    /// # Errors
    /// `Halted`.
    pub fn write_inline(&self, lsn: Lsn) -> Result<()> {
        if self.reached(Level::Os) < lsn
            && let Ok(mut committer) = self.committer.try_lock()
            && !committer.window_is_full()
            && !self.staging.is_more_than_a_write()
        {
            self.step(&mut committer)?;
        }
        Ok(())
    }

    /// One turn of the committer: takes the open group, writes it, and syncs if that was requested.
    /// False if there was nothing to do.
    ///
    /// # Errors
    /// `Halted`.
    pub fn commit_step(&self) -> Result<bool> {
        self.step(&mut self.lock_committer())
    }

    pub(super) fn lock_committer(&self) -> MutexGuard<'_, Committer> {
        self.committer.lock().unwrap_or_else(|poisoned| self.halt().take_poisoned(poisoned))
    }

    fn step(&self, committer: &mut Committer) -> Result<bool> {
        // Checked under the lock: the previous holder may have failed, and a failed log is not
        // written again.
        let runs = self.shared.halt.check();
        // Caught here, while the lock is held: the caller may be a thread that serves clients.
        let outcome = runs.and_then(|()| self.shared.contain(|| committer.step(&self.staging, &self.spares)));
        // Also wakes the waiters of a group that was taken and not written.
        match outcome.map_err(|e| self.raise_halt(e))? {
            Turn::Nothing => return Ok(false),
            Turn::Written => {}
            Turn::Lost(group) => self.forget(group),
        }
        Ok(true)
    }

    /// Waits for work, gathers a group and commits it. False once the log is stopped.
    ///
    /// # Errors
    /// `Halted`.
    pub(crate) fn commit_turn(&self) -> Result<bool> {
        if self.is_member() && !self.shared.pipeline().waiting.is_empty() {
            return self.commit_step().map(|_| true);
        }
        let gather = self.lock_committer().gather();
        match self.staging.wait_for_work(gather) {
            Work::Group => self.commit_step().map(|_| true),
            Work::Proposed => Ok(true),
            Work::Idle => self.idle_step().map(|_| true),
            Work::Stop => Ok(!self.shared.pipeline().waiting.is_empty()),
        }
    }

    /// Once everything is durable, appends a synced Mark that says so. Without it, later damage to
    /// the last group would look like a torn tail.
    ///
    /// # Errors
    /// `Halted`.
    pub fn idle_step(&self) -> Result<()> {
        match self.config.fsync {
            Fsync::Never | Fsync::Off => return Ok(()),
            // Some writes may have requested a lower level than `Disk`: sync them now.
            Fsync::Always => self.sync_step()?,
            // The syncer thread syncs on a timer.
            Fsync::Interval => {}
        }
        if self.reached(Level::Disk) < self.reached(Level::Os) {
            return Ok(());
        }
        if self.staging.append_mark() {
            self.commit_step()?;
        }
        Ok(())
    }

    /// Syncs what was written before this call. `interval` mode calls it on a timer.
    ///
    /// # Errors
    /// `Halted`.
    pub fn sync_step(&self) -> Result<()> {
        self.shared.halt.check()?;
        let begin = self.config.clock.monotonic();
        if self.shared.contain(|| self.shared.on_disk.sync(&self.shared))? {
            self.shared.sync_times.add_time(self.config.clock.monotonic().saturating_sub(begin));
        }
        Ok(())
    }
}
