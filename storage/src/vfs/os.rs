//! The real disk: `std::fs` and system calls, nothing on top. Calls that only Linux has are in `linux`, and their
//! replacements in `portable`.
//!
//! Errors of the kernel are returned unchanged. Only interrupted calls are retried. A failed sync is never
//! repeated here, because the second one may report success for pages that the first one has thrown away.
//!
//! Files are private to the user (0600, directories 0700) and closed in child processes. The lock
//! is a `flock`: it belongs to the open file, so it ends with the process however that ends.
//!
//! Not here: what is synced when (`wal`, `snapshot`, `manifest`), and any retry policy.

#![expect(clippy::disallowed_methods, reason = "the only caller of the file system")]

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
mod portable;

use std::{
    fs::{self, DirBuilder, OpenOptions},
    io::{self, IoSlice},
    ops::Range,
    os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use rustix::{
    fs::{CWD, RenameFlags},
    io::Errno,
};

#[cfg(all(target_os = "linux", not(feature = "portable")))]
use self::linux as platform;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use self::portable as platform;
use super::{DirEntry, DirLock, File, Mapped, OpenMode, Vfs};

/// How kernels and file systems refuse a call that they lack. Outside Linux the last two differ.
const UNSUPPORTED: [Errno; 4] = [Errno::INVAL, Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOTSUP];

/// The file system of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsVfs;

impl Vfs for OsVfs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        match mode {
            OpenMode::Read => options.read(true),
            OpenMode::ReadWrite => options.read(true).write(true),
            OpenMode::CreateNew => options.read(true).write(true).create_new(true).mode(0o600),
        };
        // The standard library opens everything with O_CLOEXEC.
        Ok(Arc::new(OsFile(options.open(path)?, AtomicU64::new(SYNC_STEP_MIN))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn reserve_room_for_name(&self, path: &Path) {
        if let Err(e) = linux::reserve_room_for_name(path) {
            tracing::debug!(file = %path.display(), error = %e, "no room is reserved for the next name of this file");
        }
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        match rustix::fs::renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
            Err(e) if UNSUPPORTED.contains(&e) => Err(io::ErrorKind::Unsupported.into()),
            outcome => Ok(outcome?),
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(or_here(dir))? {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Ok(metadata) => metadata,
                // It was removed after its name was read.
                Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                Err(e) => return Err(e),
            };
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: metadata.is_dir(),
                is_file: metadata.is_file(),
                len: if metadata.is_dir() { 0 } else { metadata.len() },
            });
        }
        Ok(entries)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(or_here(dir))?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirLock>>> {
        let mut options = OpenOptions::new();
        flock(options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Option<Box<dyn DirLock>>> {
        match flock(fs::File::open(or_here(dir))?) {
            // NFS turns it into a lock on a range of bytes, which needs a file open for writing.
            Err(e)
                if Errno::from_io_error(&e).is_some_and(|e| e == Errno::BADF || UNSUPPORTED.contains(&e)) =>
            {
                Err(io::ErrorKind::Unsupported.into())
            }
            outcome => outcome,
        }
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        let stats = rustix::fs::statvfs(or_here(path))?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    fn shares_space(&self, one: &Path, other: &Path) -> bool {
        let device = |path| fs::metadata(or_here(path)).ok().map(|metadata| metadata.dev());
        // Subvolumes of btrfs and datasets of ZFS have devices of their own, but report the free space of their pool.
        let is_one_pool = |_| matches!([one, other].map(|path| self.free_space(path)), [Ok(one @ 1..), Ok(other)] if one == other);
        // A write between the two readings hides that, so they are repeated.
        device(one).zip(device(other)).is_none_or(|(one, other)| one == other) || (0..3).any(is_one_pool)
    }
}

/// The parent of a relative name is the empty path, which the kernel rejects.
fn or_here(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}

fn flock(file: fs::File) -> io::Result<Option<Box<dyn DirLock>>> {
    match file.try_lock() {
        Ok(()) => Ok(Some(Box::new(OsLock(file)))),
        Err(fs::TryLockError::WouldBlock) => Ok(None),
        Err(fs::TryLockError::Error(e)) => Err(e),
    }
}

/// A locked descriptor.
#[derive(Debug)]
struct OsLock(fs::File);

impl DirLock for OsLock {}

impl Drop for OsLock {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread is spawning shares the descriptor until its exec.
        self.0.unlock().ok();
    }
}

/// A file, and its [`File::sync_step`].
#[derive(Debug)]
struct OsFile(fs::File, AtomicU64);

const SYNC_STEP_MIN: u64 = 256 << 10;

/// Small steps on a fast disk. Where each sync is slow, larger ones that still allow 64 MB/s.
fn step_after(sync: Duration) -> u64 {
    (sync.as_micros() as u64).saturating_mul(64).clamp(SYNC_STEP_MIN, super::SYNC_STEP_MAX)
}

impl File for OsFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buf, offset)
    }

    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        match bufs {
            [] => Ok(0),
            [buf] => self.0.write_at(buf, offset),
            bufs => Ok(rustix::io::pwritev(&self.0, bufs, offset)?),
        }
    }

    fn write_past_cache(&self, offset: u64, buf: &[u8]) -> io::Result<usize> {
        platform::write_past_cache(&self.0, offset, buf)
    }

    fn bypass_cache(&self) -> bool {
        platform::bypass_cache(&self.0)
    }

    fn sync_data(&self) -> io::Result<()> {
        let begun = Instant::now();
        self.0.sync_data().map(|()| self.1.store(step_after(begun.elapsed()), Ordering::Relaxed))
    }

    fn sync_step(&self) -> u64 {
        self.1.load(Ordering::Relaxed)
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        self.allocate_range(0..len)
    }

    fn allocate_range(&self, range: Range<u64>) -> io::Result<bool> {
        if range.is_empty() {
            return Ok(true); // The kernel calls this invalid.
        }
        platform::allocate(&self.0, range)
    }

    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn punch_hole(&self, range: Range<u64>) -> io::Result<()> {
        linux::punch_hole(&self.0, range)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn map(&self) -> io::Result<Mapped> {
        let len = usize::try_from(self.len()?).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        if len == 0 {
            return Ok(Box::new(Vec::new())); // An empty mapping does not exist.
        }
        platform::map(&self.0, len)
    }

    fn drop_cache(&self) -> io::Result<()> {
        // Dirty pages stay in the cache, so they are written first.
        self.0.sync_data()?;
        platform::drop_cache(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sync_step_grows_with_the_time_of_a_sync() {
        let steps = [0, 4, 10, 1000].map(|ms| step_after(Duration::from_millis(ms)));
        assert_eq!(steps, [256 << 10, 256 << 10, 640_000, 4 << 20]);
    }

    #[test]
    fn a_lock_ends_although_its_descriptor_was_inherited() {
        let file = tempfile::NamedTempFile::new().unwrap();
        drop(flock(file.as_file().try_clone().unwrap()).unwrap().unwrap());
        assert!(flock(file.reopen().unwrap()).unwrap().is_some());
    }
}
