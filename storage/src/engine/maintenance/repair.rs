//! Repairs damaged files from memory, whichever read has found them.
//!
//! The index holds everything, so damage can be repaired until the process ends: a new snapshot replaces the old one and the
//! log before it. Damaged log that is only kept for readers is pruned, with all older log. A damaged active segment is left first.
//!
//! If the power fails before a repair is complete, the damaged file is still needed, and the next start finds the damage.
//!
//! Not here: reading files only to check them (`scrub`).

use std::time::Duration;

use crate::{
    engine::{
        core::{Background, Core, Role},
        maintenance::{
            checkpoint::first_needed,
            scrubber::{Damaged, Round},
        },
        ops::ack::AckBarrier,
    },
    error::{Error, ErrorKind, Result},
    lsn::Lsn,
    settings::Level,
    sync::thread,
    wal::staging::Space,
};

/// The first and the longest pause after a failed repair; the pause doubles. Each attempt may write a whole snapshot.
const RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(600));
/// Pause while a repair waits for another snapshot, or for a spare segment.
const BUSY_PAUSE: Duration = Duration::from_millis(100);
/// Attempts at a repair before a stop, without those that wait for another snapshot.
const ATTEMPTS_BEFORE_CLOSE: usize = 5;
/// Pauses for a spare segment before a stop. A slow disk needs seconds for one.
const PAUSES_BEFORE_CLOSE: usize = 300;

/// What still needs a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Use {
    /// The file was replaced or deleted.
    None,
    /// Only replicas and other readers of the log need the file.
    Readers,
    /// The next startup needs the file.
    Start,
}

impl Core {
    /// Whether a repair is due or running.
    pub(crate) fn has_damage(&self) -> bool {
        !self.wal.damage.is_empty() || !self.scrubber.found().unrepaired.is_empty()
    }

    /// Notes that a file of a snapshot cannot be read, unless a checkpoint has replaced it.
    pub(crate) fn note_damaged_snapshot(&self, begin: u64, error: &Error) {
        if self.checkpointer.last() == Some(Lsn(begin)) {
            self.checkpointer.set_damaged(Some(begin));
            self.note(Damaged::Snapshot(begin), error);
        }
    }

    /// Notes that a segment cannot be read, unless it was pruned.
    pub(super) fn note_damaged_segment(&self, first_lsn: u64, error: &Error) -> Result<()> {
        if self.use_of(Damaged::Segment(first_lsn))? != Use::None {
            self.checkpointer.note_damaged_log(first_lsn);
            self.wal.abandon_segment(first_lsn);
            self.note(Damaged::Segment(first_lsn), error);
        }
        Ok(())
    }

    fn note(&self, file: Damaged, error: &Error) {
        let mut found = self.scrubber.found();
        if !found.unrepaired.contains(&file) {
            found.unrepaired.push(file);
            found.stats.damaged += 1;
            found.stats.last_damage = Some(error.to_string());
            found.last = Some(error.clone());
            drop(found);
            tracing::error!(%error, why = error.why(), "damaged data on the disk: it is repaired from memory now");
        }
    }

    /// Attempts a repair if one is due. Returns the time until the next attempt.
    ///
    /// # Errors
    /// `Halted`, `Closed`.
    pub(super) fn repair_step(&self, round: &mut Round) -> Result<Duration> {
        let (due, backoff) = round.retry;
        if self.timeline.monotonic() < due {
            return Ok(due.saturating_sub(self.timeline.monotonic()));
        }
        match self.repair() {
            Ok(()) => {
                // The disk may have more damage. A round that finds none ends the warning.
                (round.due, round.retry) = Default::default();
                Ok(Duration::ZERO)
            }
            Err(e) if matches!(e.kind(), ErrorKind::Halted | ErrorKind::Closed) => Err(e),
            Err(e) if matches!(e.kind(), ErrorKind::Busy | ErrorKind::Loading | ErrorKind::Overloaded) => {
                Ok(BUSY_PAUSE)
            }
            Err(e) => {
                let again_in = (2 * backoff).clamp(RETRY.0, RETRY.1);
                tracing::warn!(error = %e, why = e.why(), ?again_in, "the damaged data could not be replaced, do not stop the server");
                round.retry = (self.timeline.monotonic() + again_in, again_in);
                Ok(again_in)
            }
        }
    }

    /// Repairs known damage while memory still has the data.
    ///
    /// # Errors
    /// The damage, which the next start will find.
    pub(crate) fn repair_before_close(&self) -> Result<()> {
        let (mut attempts, mut pauses) = (0, 0);
        while !self.is_archive && self.has_damage() && self.check_open().is_ok() {
            let Err(e) = self.repair() else { continue };
            match e.kind() {
                ErrorKind::Busy => {}
                ErrorKind::Overloaded => pauses += 1,
                _ => attempts += 1,
            }
            if attempts == ATTEMPTS_BEFORE_CLOSE || pauses == PAUSES_BEFORE_CLOSE {
                let context = format!("damage was not repaired before the stop ({e})");
                return Err(self
                    .scrubber
                    .found()
                    .last
                    .clone()
                    .map_or(e, |damage| damage.in_context(&context)));
            }
            thread::sleep(BUSY_PAUSE);
        }
        Ok(())
    }

    /// Replaces or deletes all files that are known to be damaged.
    fn repair(&self) -> Result<()> {
        while let Some((first_lsn, error)) = self.wal.damage.first() {
            self.note_damaged_segment(first_lsn, &error)?;
            self.wal.damage.remove(first_lsn);
        }
        let files = self.scrubber.found().unrepaired.clone();
        let need =
            || files.iter().try_fold(Use::None, |most, file| self.use_of(*file).map(|need| need.max(most)));
        match need()? {
            Use::Start => self.leave_damaged_segment().and_then(|()| self.checkpoint().map(drop))?,
            Use::Readers => drop(self.prune_log()),
            Use::None => {}
        }
        if need()? != Use::None {
            return Err(Error::new(ErrorKind::Io, "a damaged file is still in use, or cannot be deleted"));
        }
        let mut found = self.scrubber.found();
        let repaired = found.unrepaired.extract_if(.., |file| files.contains(file)).count();
        found.stats.repaired += repaired as u64;
        if self.settings.scrub_bytes_per_sec == 0 && found.unrepaired.is_empty() {
            found.stats.last_damage = None;
        }
        drop(found);
        if repaired > 0 {
            tracing::warn!("the damage is repaired and no data is lost; check the disk");
        }
        Ok(())
    }

    pub(super) fn is_active_segment_damaged(&self) -> bool {
        let active = self.wal.active_segment();
        active > 0 && active == self.checkpointer.damaged_log()
    }

    /// Lets a primary begin a new segment. A replica does so with its next frame, or else with its next snapshot.
    fn leave_damaged_segment(&self) -> Result<()> {
        if self.role() == Role::Replica || !self.is_active_segment_damaged() {
            return Ok(());
        }
        if self.wal.space() == Space::Full {
            return Err(Error::new(ErrorKind::DiskFull, "the disk has no room for a new log segment"));
        }
        if self.background == Background::Manual {
            self.wal.prepare_step()?;
        }
        self.append_nothing()?;
        self.wait(AckBarrier::new(self.wal.appended(), Level::Disk))?;
        match self.is_active_segment_damaged() {
            true => Err(Error::new(ErrorKind::Overloaded, "no spare log segment is ready")),
            false => Ok(()),
        }
    }

    /// Holds the lock of the MANIFEST, so that no file is replaced or deleted meanwhile.
    fn use_of(&self, file: Damaged) -> Result<Use> {
        let store = self.lock_manifest()?;
        let manifest = store.current();
        Ok(match file {
            Damaged::Snapshot(begin) => match &manifest.snapshot {
                Some(current) if current.begin == begin && self.checkpointer.is_damaged(Lsn(begin)) => {
                    Use::Start
                }
                _ => Use::None,
            },
            // The MANIFEST may not name the newest segments yet.
            Damaged::Segment(first_lsn) if first_lsn >= first_needed(manifest) => Use::Start,
            Damaged::Segment(first_lsn) => {
                let listed = self.wal.config.files().list();
                let is_there = listed.is_ok_and(|all| all.iter().any(|(there, _)| *there == first_lsn));
                if is_there { Use::Readers } else { Use::None }
            }
        })
    }
}
