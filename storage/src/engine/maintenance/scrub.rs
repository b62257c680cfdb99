//! Scrubbing: the snapshot and the sealed log segments are read again while the engine runs, so that damage on the
//! disk is found before a start or a replica needs them.
//!
//! A round reads every file once, past the page cache, at `scrub_bytes_per_sec`. The first round begins an hour after
//! the start, which has itself read the files that it needed. Each later round begins a day after the end of the last one.
//!
//! No lock that a writer needs is held, and no file is mapped or read whole. A file that a checkpoint has deleted
//! meanwhile is not damage.
//!
//! Not here: how a file is verified (`wal::verify`, `snapshot::reader`), and repaired (`repair`).

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    engine::{
        core::Core,
        maintenance::{
            pace::Pace,
            scrubber::{File, Round},
        },
    },
    error::{ErrorKind, Result},
    format::file_name,
    snapshot,
    vfs::OpenMode,
    wal::verify::verify_sealed,
};

/// From the end of a round to the next one.
const REST: Duration = Duration::from_secs(24 * 3600);

impl Core {
    /// Repairs damage, or else reads the next file if one is due. Returns the time until there is more to do.
    ///
    /// # Errors
    /// `Halted`, `Closed`; `Io` if the files cannot be listed.
    pub(crate) fn scrub_step(&self) -> Result<Duration> {
        let round = self.scrubber.round.lock();
        let mut round = round.unwrap_or_else(|poisoned| self.wal.halt().take_poisoned(poisoned));
        if self.has_damage() {
            return self.repair_step(&mut round);
        }
        if self.settings.scrub_bytes_per_sec == 0 || !self.has_log() {
            return Ok(REST);
        }
        let now = self.timeline.monotonic();
        if now >= round.due {
            self.check_open()?;
            round.due = now + self.read_next(&mut round)?;
        }
        Ok(round.due.saturating_sub(self.timeline.monotonic()))
    }

    /// Returns the time that its bytes take at the configured rate. With threads, that time has already passed.
    fn read_next(&self, round: &mut Round) -> Result<Duration> {
        let left = match &mut round.left {
            Some(left) => left,
            None => {
                round.damaged_before = self.scrubber.found().stats.damaged;
                round.left.insert(self.files_at_rest()?)
            }
        };
        let Some(file) = left.pop() else {
            round.left = None;
            let stats = &mut self.scrubber.found().stats;
            stats.finished_at = Some(self.timeline.now());
            if stats.damaged == round.damaged_before && !stats.is_damaged() {
                stats.last_damage = None;
            }
            return Ok(REST);
        };
        let (mut pace, mut bytes) = (Pace::of_scrub(self), 0);
        let outcome = self.verify_again(file, &mut |read| {
            bytes += read;
            pace.spent(read)
        });
        self.scrubber.found().stats.bytes += bytes;
        match outcome {
            Err(e) if matches!(e.kind(), ErrorKind::Halted | ErrorKind::Closed) => return Err(e),
            // Old log, from before a downgrade. This start did not need it.
            Err(e) if e.kind() == ErrorKind::Unsupported => tracing::debug!(error = %e, "not verified"),
            Err(e) => match file {
                File::Snapshot { begin, .. } => self.note_damaged_snapshot(begin, &e),
                // The header of the next segment is read too.
                File::Segment { first_lsn, .. } if e.is_damage() => self.wal.damage.note(&e, Some(first_lsn)),
                File::Segment { first_lsn, .. } => self.note_damaged_segment(first_lsn, &e)?,
            },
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
}
