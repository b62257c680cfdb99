//! The files that become the next segments of a ledger.
//!
//! The ledger allocates its disk space in advance, and reuses purged segments. So a member still stores entries after other files have
//! filled its disk. No entry depends on these files, so a crash may leave them in any state.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    error::{Error, ErrorKind, Result},
    format::file_name,
    vfs::{DirEntry, File, OpenMode, Vfs},
    wal::segment::{Spare, create_spare, write_zeros},
};

/// On a nearly full disk a segment has one part in this many of its usual length. Without one a restarted member could not even delete.
const SHORT_PART: u64 = 16;
/// With this much free space, nearly empty segments do not reduce the reserve.
const AMPLE_BYTES: u64 = 1 << 30;
/// Number of files that are kept for later segments.
pub(super) const SPARES_MAX: usize = 2;

/// Whether the disk has room for more files than the disk budget of the engine counts with.
pub(super) fn is_ample(vfs: &dyn Vfs, dir: &Path) -> bool {
    vfs.free_space(dir).is_ok_and(|free| free >= AMPLE_BYTES)
}

/// The unused files of a ledger. In its methods, `segments` is the number of files that are in use.
#[derive(Debug)]
pub(super) struct Spares {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    segment_bytes: u64,
    /// Files of the length of a segment whose bytes mean nothing.
    ready: Vec<PathBuf>,
    /// Further files of that length. Their blocks are allocated, and perhaps not written yet.
    reserve: Vec<PathBuf>,
    /// A file for one record that is longer than a segment. It is used only on a full disk.
    long: Option<Spare>,
    /// The number of files that the ledger keeps at least: segments, spares and the reserve.
    pub files_min: usize,
}

impl Spares {
    pub(super) fn new(vfs: Arc<dyn Vfs>, dir: PathBuf, segment_bytes: u64) -> Spares {
        Spares { vfs, dir, segment_bytes, ready: Vec::new(), reserve: Vec::new(), long: None, files_min: 0 }
    }

    /// Takes over the unneeded files that a startup has found, and prepares the next segment.
    pub(super) fn adopt(&mut self, unneeded: Vec<DirEntry>, segments: usize) -> Result<()> {
        for file in unneeded {
            let is_reserve =
                file_name::is_spare(&file.name) && file.name != file_name::spare(self.segment_bytes);
            match self.dir.join(&file.name) {
                path if is_reserve && file.len == self.segment_bytes => {
                    self.vfs.reserve_room_for_name(&path);
                    self.reserve.push(path);
                }
                path => self.retire(path, file.len, segments)?,
            }
        }
        // If the disk is full, the append that needs the segment reports it.
        if self.ready.is_empty()
            && let Ok(spare) = self.take(self.segment_bytes)
        {
            self.ready.push(spare.path);
        }
        Ok(())
    }

    fn len(&self) -> usize {
        self.ready.len() + self.reserve.len()
    }

    /// Allocates files until the ledger has `extra` more than its minimum. A failure is left to the append that needs the file.
    pub(super) fn fill_reserve(&mut self, segments: usize, extra: usize) {
        for number in 0..self.files_min + extra {
            if segments + self.len() >= self.files_min + extra {
                return;
            }
            let path = self.dir.join(file_name::spare(number as u64));
            if !self.ready.contains(&path) && !self.reserve.contains(&path) {
                let Ok(spare) = create_spare(&*self.vfs, path, self.segment_bytes, false, None) else {
                    return;
                };
                self.reserve.push(spare.path);
            }
        }
    }

    /// Allocates files until [`SPARES_MAX`] are unused, if the disk has ample room. A backlog of nearly empty segments must not use
    /// up the reserve before the disk is full.
    pub(super) fn replenish(&mut self, segments: usize) {
        if self.files_min > 0 && self.len() < SPARES_MAX && is_ample(&*self.vfs, &self.dir) {
            self.fill_reserve(segments, (segments + SPARES_MAX).saturating_sub(self.files_min));
        }
    }

    /// Replaces the file for a long record.
    pub(super) fn reserve_long(&mut self, len: u64) -> Result<()> {
        // No record has an odd length, so `create` never chooses this name.
        let spare = create_spare(&*self.vfs, self.dir.join(file_name::spare(len | 1)), len, false, None)?;
        self.long.replace(spare).map_or(Ok(()), |shorter| self.remove(&shorter.path))
    }

    pub(super) fn long_len(&self) -> u64 {
        self.long.as_ref().map_or(0, |spare| spare.capacity)
    }

    /// Keeps an unneeded file as a spare, or removes it.
    pub(super) fn retire(&mut self, path: PathBuf, len: u64, segments: usize) -> Result<()> {
        let kept = match len == self.segment_bytes {
            true if self.ready.len() < SPARES_MAX => &mut self.ready,
            true if segments + self.len() < self.files_min => &mut self.reserve,
            _ => return self.remove(&path),
        };
        self.vfs.reserve_room_for_name(&path);
        kept.push(path);
        Ok(())
    }

    fn remove(&self, path: &Path) -> Result<()> {
        let removed = self.vfs.remove_file(path);
        removed.map_err(|e| Error::io(format!("cannot remove a used segment file={}", path.display()), e))
    }

    /// A file with room for `len` bytes.
    pub(super) fn take(&mut self, len: u64) -> Result<Spare> {
        if len > self.segment_bytes {
            return self.create_long(len);
        }
        let capacity = self.segment_bytes;
        if self.ready.is_empty()
            && let Some(path) = self.reserve.last()
        {
            // Syncs are faster on blocks that were written before.
            let file = self.open(path)?;
            write_zeros(&*file, 0..capacity, None).and_then(|()| file.sync_data()).map_err(|e| {
                Error::io(format!("cannot prepare a spare segment file={}", path.display()), e)
            })?;
            self.ready.extend(self.reserve.pop());
        }
        let Some(path) = self.ready.pop() else {
            let short = capacity / SHORT_PART;
            // The long file comes last, because its record may be next.
            return match self.create(capacity) {
                Err(e) if e.kind() == ErrorKind::DiskFull => self.create_or_take_long(len.max(short)),
                created => created,
            };
        };
        Ok(Spare { file: self.open(&path)?, path, capacity })
    }

    /// A file for a record that is longer than a segment. On a full disk it takes the long file, or the space of unused ones.
    fn create_long(&mut self, len: u64) -> Result<Spare> {
        let needed = len.div_ceil(self.segment_bytes) as usize;
        match self.create_or_take_long(len) {
            Err(e) if e.kind() == ErrorKind::DiskFull && needed <= self.len() => {
                let unused = std::iter::from_fn(|| self.reserve.pop().or_else(|| self.ready.pop()));
                let unused: Vec<_> = unused.take(needed).collect();
                unused.iter().try_for_each(|path| self.remove(path))?;
                // Some file systems free the blocks only when the removal is durable.
                self.vfs.sync_dir(&self.dir).map_err(|e| {
                    Error::io(format!("cannot sync the ledger dir={}", self.dir.display()), e)
                })?;
                self.create(len)
            }
            created => created,
        }
    }

    /// A new file of `len` bytes, or the long file if the disk is full.
    fn create_or_take_long(&mut self, len: u64) -> Result<Spare> {
        match self.create(len) {
            Err(e) if e.kind() == ErrorKind::DiskFull && len <= self.long_len() => self.long.take().ok_or(e),
            created => created,
        }
    }

    /// Creates a file that is named after its length, which no other spare has. Zeros would double the cost of a long record.
    fn create(&self, len: u64) -> Result<Spare> {
        create_spare(&*self.vfs, self.dir.join(file_name::spare(len)), len, len <= self.segment_bytes, None)
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn File>> {
        let opened = self.vfs.open(path, OpenMode::ReadWrite);
        opened.map_err(|e| Error::io(format!("cannot open a spare segment file={}", path.display()), e))
    }
}
