//! Keeps segments prepared, so that a group never waits for one and never meets a full disk.
//!
//! Not here: how many there are, and which writes may use them (`wal::staging::admission`).

use std::{collections::VecDeque, path::PathBuf};

use crate::{
    error::{Error, ErrorKind, Result},
    format::file_name::{self, WAL_DIR},
    sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering},
    vfs::{DirEntry, OpenMode},
    wal::{
        config::Config,
        rewrite_tail::Active,
        segment::{Haste, Spare, create_spare, renew},
        staging::{Admission, SPARES, SPARES_SET_ASIDE, Space, Staging, Wanted},
    },
};

/// Zeros save each sync a write of metadata. With groups of this length they cost more than that.
const LONG_GROUP_BYTES: u64 = 32 << 10;

/// The prepared segments.
#[derive(Debug, Default)]
pub(crate) struct Spares {
    ready: Mutex<VecDeque<Spare>>,
    /// Used files that will become spares again.
    used: Mutex<Vec<PathBuf>>,
    next_number: AtomicU64,
    /// Bytes of the disk that new files may take; the rest is kept for the next snapshot.
    spendable: AtomicU64,
    /// Small syncs are rare: new files are reserved, and not filled with zeros.
    pub(crate) skips_zeros: AtomicBool,
    /// Moving average of the length of a group.
    group_bytes: AtomicU64,
}

impl Spares {
    /// Adopts the spares that an earlier run left, removes those whose length is not in use, and
    /// returns the length in use.
    ///
    /// Exception: a used file that is too short is kept while fewer than two others are set aside.
    /// The next start can write the last segment into it and gets a full-length file in exchange. On
    /// a full disk its blocks could not be allocated again.
    pub(crate) fn adopt(config: &Config, active: Option<&Active>) -> Result<(Spares, u64)> {
        let dir = config.data_dir.join(WAL_DIR);
        let failed = |what: &str, e| Error::io(format!("cannot {what} dir={}", dir.display()), e);
        let (mut ready, mut used) = (VecDeque::new(), Vec::new());
        let mut next_number = 0;
        let mut entries = config.vfs.list(&dir).map_err(|e| failed("list the log", e))?;
        entries.retain(|e| file_name::is_spare(&e.name) || file_name::is_used(&e.name));
        // Spares that are ready come before used files.
        entries.sort_by_key(|e| file_name::is_used(&e.name));
        let segment_bytes = length_in_use(config, active.map_or(0, |active| active.capacity), &entries);
        for entry in entries {
            let path = dir.join(&entry.name);
            let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|n| n.parse::<u64>().ok());
            next_number = next_number.max(number.map_or(0, |n| n.saturating_add(1)));
            let few = ready.len() + used.len() < SPARES_SET_ASIDE;
            if few && file_name::is_used(&entry.name) && entry.len < segment_bytes {
                continue;
            }
            if entry.len != segment_bytes || ready.len() + used.len() == SPARES {
                config.vfs.remove_file(&path).map_err(|e| failed("remove a spare segment", e))?;
            } else if file_name::is_used(&entry.name) {
                used.push(path);
            } else {
                let file = config.vfs.open(&path, OpenMode::ReadWrite);
                let file = file.map_err(|e| failed("open a spare segment", e))?;
                config.vfs.reserve_room_for_name(&path);
                ready.push_back(Spare { path, file, capacity: entry.len });
            }
        }
        let next_number = AtomicU64::new(next_number);
        let spendable = AtomicU64::new(u64::MAX);
        let (ready, used) = (Mutex::new(ready), Mutex::new(used));
        let spares = Spares { ready, used, next_number, spendable, ..Spares::default() };
        Ok((spares, segment_bytes))
    }

    /// How many spares are ready.
    pub(crate) fn ready(&self) -> usize {
        self.ready.lock().expect("no panic with spares").len()
    }

    pub(crate) fn set_spendable(&self, bytes: u64) {
        self.spendable.store(bytes, Ordering::Relaxed);
    }

    /// Notes the length of a group that was written.
    pub(crate) fn note_group(&self, bytes: u64) {
        // One large value must not decide for a whole segment.
        let average = (15 * self.group_bytes.load(Ordering::Relaxed) + bytes.min(4 * LONG_GROUP_BYTES)) / 16;
        self.group_bytes.store(average, Ordering::Relaxed);
    }

    /// Zeros double what the disk has to write, so they pay only for short syncs.
    fn wants_zeros(&self) -> bool {
        !self.skips_zeros.load(Ordering::Relaxed)
            && self.group_bytes.load(Ordering::Relaxed) < LONG_GROUP_BYTES
    }

    /// Takes a spare of this capacity, which staging has planned to use: the newest, which was prepared for the present load.
    pub(crate) fn take(&self, capacity: u64) -> Spare {
        let mut ready = self.ready.lock().expect("no panic with spares");
        let at = ready.iter().rposition(|s| s.capacity == capacity);
        // Staging counts the spares, so a rotation without one is a bug.
        at.and_then(|at| ready.remove(at)).expect("staging rotates only to a spare that is ready")
    }

    fn discard(&self, config: &Config, (capacity, count): (u64, usize)) {
        let spares: Vec<Spare> = (0..count).map(|_| self.take(capacity)).collect();
        // The names of their replacements must be durable first: a start on a full disk needs one or the other.
        let mut names =
            if spares.is_empty() { Ok(()) } else { config.vfs.sync_dir(&config.data_dir.join(WAL_DIR)) };
        for spare in spares {
            names = names.and_then(|()| config.vfs.remove_file(&spare.path));
        }
        if let Err(e) = names {
            tracing::warn!(error = %e, "unneeded log segments stay behind until the next start");
        }
    }

    /// Prepares a used file if there is one, else a new file.
    fn prepare(&self, config: &Config, staging: &Staging, wanted: Wanted) -> Result<Spare> {
        let Wanted { capacity, free_bytes, .. } = wanted;
        let vfs = &*config.vfs;
        let is_pressing = || staging.is_pressing();
        let in_haste: Haste<'_> = if config.manual { None } else { Some(&is_pressing) };
        // Used files exist only while spares of their length are missing, and those are prepared first.
        let used = self.lock_used().pop();
        let Some(used) = used else {
            let spendable = self.spendable.load(Ordering::Relaxed);
            if spendable < free_bytes {
                let what = "the remaining disk space is reserved for the next snapshot";
                return Err(Error::new(ErrorKind::DiskFull, what));
            }
            // The disk is not measured while a snapshot deletes files.
            self.set_spendable(spendable.saturating_sub(capacity));
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let path = config.data_dir.join(WAL_DIR).join(file_name::spare(number));
            return create_spare(vfs, path, capacity, self.wants_zeros(), in_haste);
        };
        renew(vfs, &used, capacity, in_haste).inspect_err(|e| {
            // Overwriting can need space on some file systems: retry later. After other
            // errors, delete the file.
            if e.kind() == ErrorKind::DiskFull {
                self.lock_used().push(used);
            } else if let Err(e) = vfs.remove_file(&used) {
                tracing::warn!(file = %used.display(), error = %e, "an unneeded log segment stays behind");
            }
        })
    }

    fn lock_used(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.used.lock().expect("no panic with used files")
    }

    /// Prepares one segment if one is missing; true if it did.
    pub(crate) fn step(&self, config: &Config, staging: &Staging) -> Result<bool> {
        while let Some(unneeded) = staging.admission(Admission::take_surplus) {
            self.discard(config, (unneeded, 1));
        }
        let Some(wanted) = staging.admission(|room| room.wanted()) else { return Ok(false) };
        let (unneeded, outcome) = match self.prepare(config, staging, wanted) {
            Ok(spare) => {
                self.ready.lock().expect("no panic with spares").push_back(spare);
                (staging.admission(|room| room.spare_ready(wanted.capacity)), Ok(true))
            }
            Err(e) => {
                let unneeded = staging.admission(|room| room.spare_failed(wanted));
                // Otherwise only growth failed, which can wait.
                let is_short = staging.admission(|room| room.space) != Space::Free;
                (unneeded, if is_short { Err(e) } else { Ok(true) })
            }
        };
        staging.wake_for_room();
        self.discard(config, unneeded);
        outcome
    }
}

/// The length of the next segments: the largest of which all spares exist. It is at least that of the active
/// segment, because the next start may write that segment to a spare.
fn length_in_use(config: &Config, active: u64, files: &[DirEntry]) -> u64 {
    let lengths = config.first_segment_bytes..=config.segment_bytes;
    let least = if lengths.contains(&active) { active } else { config.first_segment_bytes };
    let is_complete = |len| len == active || files.iter().filter(|file| file.len == len).count() >= SPARES;
    let there = files.iter().map(|file| file.len);
    there
        .filter(|len| *len >= least && (*len <= config.segment_bytes || *len == active))
        .max_by_key(|len| (is_complete(*len), *len))
        .unwrap_or(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_left_out_only_while_groups_are_long() {
        let spares = Spares::default();
        let wants_after = |(groups, bytes)| {
            (0..groups).for_each(|_| spares.note_group(bytes));
            spares.wants_zeros()
        };
        assert_eq!([(1, 16 << 20), (50, 64 << 10), (50, 200)].map(wants_after), [true, false, true]);
    }
}
