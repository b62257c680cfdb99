//! Reserves room in the log before a frame is appended.
//!
//! Not here: how much room there is (`staging::admission`).

use crate::{
    error::{ErrorKind, Result},
    wal::{
        Wal,
        staging::{Permit, Urgency},
    },
};

impl Wal {
    /// Reserves room for one frame, and makes room in this thread if there is none. For frames that the log needs
    /// while no thread of the engine runs.
    ///
    /// # Errors
    /// `DiskFull`, `Overloaded`, `Halted`, `Closed`.
    pub(crate) fn admit_inline(&self, frame: u64, urgency: Urgency) -> Result<Permit<'_>> {
        // With nothing to do here, another thread may just have made the room: in the buffer, by longer segments, or by a spare.
        const IDLE_ROUNDS_MAX: u32 = 3;
        let (mut was_full, mut idle_rounds) = (false, 0);
        loop {
            match self.staging.admit(frame, 0, urgency) {
                Err(e) if e.kind() == ErrorKind::Overloaded => {
                    if idle_rounds == IDLE_ROUNDS_MAX {
                        return Err(e);
                    }
                    let has_written = self.commit_step()?;
                    idle_rounds = if self.prepare_step()? || has_written { 0 } else { idle_rounds + 1 };
                }
                // The disk may have space again that no thread has noticed yet.
                Err(e) if e.kind() == ErrorKind::DiskFull && !was_full => {
                    was_full = true;
                    self.prepare_step()?;
                }
                outcome => return outcome,
            }
        }
    }

    /// As [`admit`](Self::admit), but makes room in this thread, which may hold no stripe. A member does not, because its commits
    /// wait for a majority, whose answers may need this thread.
    pub(crate) fn admit_blocking(&self, frame: u64, urgency: Urgency) -> Result<Permit<'_>> {
        match self.admit(frame, 0, urgency) {
            Err(e) if e.kind() == ErrorKind::Overloaded && !self.is_member() => {
                // `admit` decides whether a full disk is final: a snapshot may still free space.
                let permit = self.admit_inline(frame, urgency).or_else(|_| self.admit(frame, 0, urgency))?;
                self.check_run().map(|()| permit)
            }
            outcome => outcome,
        }
    }

    /// Reserves room for one frame of up to `frame` bytes and for small ones of up to `extra` bytes
    /// in all. Call it before locking a stripe, so that nothing blocks or fails under a lock.
    ///
    /// # Errors
    /// `Overloaded` if the staging buffer or the prepared segments are full at the moment;
    /// `DiskFull` if the disk has no room; `Halted`; `Closed`.
    #[inline(always)]
    pub fn admit(&self, frame: u64, extra: u64, urgency: Urgency) -> Result<Permit<'_>> {
        self.shared.halt.check()?;
        self.check_run()?;
        if self.discards() {
            return Ok(self.staging.no_room());
        }
        if self.config.manual {
            return self.admit_manually(frame, extra, urgency);
        }
        let permit = self.staging.admit(frame, extra, urgency)?;
        // The run may have ended since the first check. Its end waits for the permits granted before.
        self.check_run().map(|()| permit)
    }

    /// No background thread makes room, so this one does: first in the buffer, then by preparing a segment.
    #[cold]
    fn admit_manually(&self, frame: u64, extra: u64, urgency: Urgency) -> Result<Permit<'_>> {
        let mut outcome = self.staging.admit(frame, extra, urgency);
        for _ in 0..2 {
            match &outcome {
                Err(e) if matches!(e.kind(), ErrorKind::Overloaded | ErrorKind::DiskFull) => {}
                _ => break,
            }
            self.commit_step()?;
            while self.prepare_step().unwrap_or(false) {}
            outcome = self.staging.admit(frame, extra, urgency);
        }
        let permit = outcome?;
        self.check_run().map(|()| permit)
    }

    /// As [`admit`](Self::admit), but never does I/O, so the caller may hold stripes.
    pub(crate) fn try_admit(&self, frame: u64, extra: u64, urgency: Urgency) -> Result<Permit<'_>> {
        if !self.config.manual || self.discards() {
            return self.admit(frame, extra, urgency);
        }
        self.shared.halt.check()?;
        let permit = self.staging.admit(frame, extra, urgency)?;
        self.check_run().map(|()| permit)
    }
}
