//! Scrubbing: the snapshot and the sealed log segments are read again while the engine runs, so that damage on the
//! disk is found before a start or a replica needs them.
//!
//! A round reads every file once, past the page cache, at `scrub_bytes_per_sec`. The first round begins an hour after
//! the start, which has itself read the files that it needed. Each later round begins a day after the end of the last one.
//!
//! The index holds everything, so damage can be repaired until the process ends: a new snapshot replaces the old one
//! and the log before it. Damaged log that is only kept for readers is pruned, with all older log.
//!
//! No lock that a writer needs is held, and no file is mapped or read whole. A file that a checkpoint has deleted
//! meanwhile is not damage.
//!
//! If the power fails before a repair is complete, the damaged file is still needed, and the start is refused as
//! without scrubbing.
//!
//! Not here: how a file is verified (`wal::verify`, `snapshot::reader`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    engine::{
        core::Core,
        maintenance::{
            checkpoint::first_needed,
            pace::Pace,
            scrubber::{File, Round},
        },
    },
    error::{Error, ErrorKind, Result},
    format::file_name,
    snapshot,
    vfs::OpenMode,
    wal::verify::verify_sealed,
};

/// From the end of a round to the next one.
const REST: Duration = Duration::from_secs(24 * 3600);
/// Pause after a repair that failed. Each attempt may write a whole snapshot.
const REPAIR_AGAIN: Duration = Duration::from_secs(600);
/// Pause while another snapshot is being taken.
const BUSY_AGAIN: Duration = Duration::from_secs(1);

/// Who needs a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    /// The next start.
    Start,
    /// Only replicas and other readers of the log.
    Readers,
    /// It was replaced or deleted.
    None,
}

impl Core {
    /// Reads the next file if one is due, and repairs damage. Returns the time until there is more to do.
    ///
    /// # Errors
    /// `Halted`, `Closed`; `Io` if the files cannot be listed.
    pub(crate) fn scrub_step(&self) -> Result<Duration> {
        if self.settings.scrub_bytes_per_sec == 0 || !self.has_log() {
            return Ok(REST);
        }
        let round = self.scrubber.round.lock();
        let mut round = round.unwrap_or_else(|poisoned| self.wal.halt().take_poisoned(poisoned));
        let now = self.timeline.monotonic();
        if now >= round.due {
            self.check_open()?;
            let pause = match round.damaged {
                Some(file) => self.repair(&mut round, file)?,
                None => self.read_next(&mut round)?,
            };
            round.due = now + pause;
        }
        Ok(round.due.saturating_sub(self.timeline.monotonic()))
    }

    /// Returns the time that its bytes take at the configured rate. With threads, that time has already passed.
    fn read_next(&self, round: &mut Round) -> Result<Duration> {
        let left = match &mut round.left {
            Some(left) => left,
            None => {
                round.has_found = false;
                round.left.insert(self.files_at_rest()?)
            }
        };
        let Some(file) = left.pop() else {
            round.left = None;
            let mut stats = self.scrubber.stats();
            stats.finished_at = Some(self.timeline.now());
            if !round.has_found {
                stats.last_damage = None;
            }
            return Ok(REST);
        };
        let (mut pace, mut bytes) = (Pace::of_scrub(self), 0);
        let outcome = self.verify_again(file, &mut |read| {
            bytes += read;
            pace.spent(read)
        });
        self.scrubber.stats().bytes += bytes;
        match outcome {
            Err(e) if is_end(&e) => return Err(e),
            // Old log, from before a downgrade. This start did not need it.
            Err(e) if e.kind() == ErrorKind::Unsupported => tracing::debug!(error = %e, "not verified"),
            Err(e) => self.judge(round, file, &e)?,
            Ok(()) => {}
        }
        Ok(Duration::from_secs_f64(bytes as f64 / self.settings.scrub_bytes_per_sec as f64))
    }

    /// The files of the snapshot and the sealed segments, including files that are missing.
    fn files_at_rest(&self) -> Result<Vec<File>> {
        let manifest = self.lock_manifest()?.current().clone();
        let there = self.wal.config.files().list()?;
        let active = self.wal.active_segment();
        let named = manifest.segments.iter().map(|segment| segment.first_lsn);
        let mut segments: BTreeSet<u64> =
            named.chain(there.iter().map(|(first_lsn, _)| *first_lsn)).collect();
        // A copied snapshot has replaced the older ones.
        segments.retain(|first_lsn| (manifest.log_after + 1..=active).contains(first_lsn));
        let next = segments.iter().skip(1);
        let sealed = segments.iter().zip(next).map(|(&first_lsn, &next)| File::Segment { first_lsn, next });
        let snapshot = manifest.snapshot.iter().flat_map(|snapshot| {
            (0..snapshot.groups.len()).map(|group| File::Snapshot { begin: snapshot.begin, group })
        });
        Ok(sealed.chain(snapshot).collect())
    }

    /// Reads a file from the disk and checks every byte. Does nothing if a checkpoint has replaced it.
    fn verify_again(&self, file: File, pace: &mut dyn FnMut(u64) -> Result<()>) -> Result<()> {
        let path = self.path_of(file);
        self.drop_cache(&path);
        let outcome = match file {
            File::Segment { first_lsn, next } => {
                verify_sealed(self.wal.config.files(), first_lsn, next, pace)
            }
            File::Snapshot { begin, group } => {
                let current = self.lock_manifest()?.current().snapshot.clone();
                let Some(meta) = current.filter(|snapshot| snapshot.begin == begin) else { return Ok(()) };
                let dir = snapshot::path(&self.settings.data_dir, begin);
                self.verify_group(&dir, &meta, group, pace)
            }
        };
        // The pages are not read again before the next round.
        self.drop_cache(&path);
        outcome
    }

    fn path_of(&self, file: File) -> PathBuf {
        let data_dir = &self.settings.data_dir;
        match file {
            File::Segment { first_lsn, .. } => file_name::segment_path(data_dir, first_lsn),
            File::Snapshot { begin, group } => {
                snapshot::path(data_dir, begin).join(file_name::snapshot_group(group))
            }
        }
    }

    /// Makes the next reads come from the disk. An error matters only if they fail too.
    fn drop_cache(&self, path: &Path) {
        let dropped = self.vfs.open(path, OpenMode::Read).and_then(|file| file.drop_cache());
        if let Err(e) = dropped {
            tracing::debug!(file = %path.display(), error = %e, "the page cache was not dropped");
        }
    }

    /// Decides whether an error means damage, and reports it. The next step repairs it.
    fn judge(&self, round: &mut Round, file: File, error: &Error) -> Result<()> {
        let next = match self.use_of(file)? {
            Use::None => return Ok(()),
            Use::Start => "everything is in memory, so a new snapshot replaces it now",
            Use::Readers => "only replicas need this part of the log, so it is deleted",
        };
        tracing::error!(%error, why = error.why(), "damaged data on the disk: {next}");
        match file {
            File::Snapshot { begin, .. } => self.checkpointer.note_damaged(begin),
            File::Segment { first_lsn, .. } => self.checkpointer.note_damaged_log(first_lsn),
        }
        (round.has_found, round.damaged) = (true, Some(file));
        let mut stats = self.scrubber.stats();
        stats.damaged += 1;
        stats.last_damage = Some(error.to_string());
        Ok(())
    }

    /// Replaces a damaged file, or deletes it. Returns the pause before the next step.
    fn repair(&self, round: &mut Round, file: File) -> Result<Duration> {
        let outcome = match self.use_of(file)? {
            Use::Start => self.checkpoint().map(drop),
            Use::Readers => {
                self.prune_log();
                Ok(())
            }
            // A snapshot that was taken meanwhile has replaced it.
            Use::None => Ok(()),
        };
        match outcome {
            Err(e) if is_end(&e) => return Err(e),
            // The snapshot that is being taken may replace the file.
            Err(e) if e.kind() == ErrorKind::Busy => return Ok(BUSY_AGAIN),
            Err(e) => {
                tracing::warn!(
                    error = %e, why = e.why(), again_in = ?REPAIR_AGAIN,
                    "the damaged data could not be replaced, do not stop the server"
                );
                return Ok(REPAIR_AGAIN);
            }
            Ok(()) if self.use_of(file)? != Use::None => return Ok(REPAIR_AGAIN),
            Ok(()) => {}
        }
        round.damaged = None;
        self.scrubber.stats().repaired += 1;
        let file = self.path_of(file);
        tracing::warn!(file = %file.display(), "the damage is repaired and no data is lost; check the disk");
        Ok(Duration::ZERO)
    }

    /// Holds the lock of the MANIFEST, so that no file is replaced or deleted meanwhile.
    fn use_of(&self, file: File) -> Result<Use> {
        let store = self.lock_manifest()?;
        let manifest = store.current();
        Ok(match file {
            File::Snapshot { begin, .. } => match &manifest.snapshot {
                Some(current) if current.begin == begin => Use::Start,
                _ => Use::None,
            },
            // The MANIFEST may not name the newest segments yet.
            File::Segment { first_lsn, .. } if first_lsn >= first_needed(manifest) => Use::Start,
            File::Segment { first_lsn, .. } => {
                let listed = self.wal.config.files().list();
                let is_there = listed.is_ok_and(|all| all.iter().any(|(there, _)| *there == first_lsn));
                if is_there { Use::Readers } else { Use::None }
            }
        })
    }
}

/// Whether the engine has halted or was closed.
fn is_end(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Halted | ErrorKind::Closed)
}
