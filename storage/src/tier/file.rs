//! Writes and reads the value file, in aligned blocks that bypass the page cache.
//!
//! A failed write leaves its values in memory. A failed read halts the log: only a restart can get the value back, from the snapshot
//! and the log. No error here is `Corrupt` or has a source, because callers would take it for damage to durable data.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{
    TierSettings,
    extent::{Extent, Location, Space},
    lock,
};
use crate::{
    allocator::reserve_resident,
    clock::Clock,
    error::{Error, ErrorKind, Result},
    halt::Halt,
    sync,
    vfs::{DIRECT_ALIGN, File, OpenMode, Vfs, read_exact_at, remove_if_there, write_all_at},
};

/// The disk hangs if one call takes this long.
const HUNG_AFTER: Duration = Duration::from_secs(3);
/// The file grows by an eighth, but by at most this many bytes. It keeps two such steps of free pages.
const STEP_MAX: u64 = 64 << 20;
/// Even on a low disk the file keeps this many free pages, which are enough for two batches.
const FREE_PAGES_MIN: u64 = 32;
/// The longest write and the longest read. Many threads read, and each keeps its buffer.
const WRITE_LEN_MAX: usize = 1 << 20;
const READ_LEN_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct ValueFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    file: Arc<dyn File>,
    pub(super) clock: Arc<dyn Clock>,
    halt: Halt,
    pub space: Arc<Space>,
    pub written_bytes: AtomicU64,
    /// The free bytes that the file must leave on its disk for the next snapshot.
    pub reserved_bytes: AtomicU64,
    /// The log on the same disk is running out of space, so the file takes no more than its values need.
    pub is_disk_low: AtomicBool,
    /// Held while the file gains or loses blocks.
    resizing: sync::Mutex<()>,
    /// When each running call began, the oldest first.
    running: Mutex<Vec<Duration>>,
}

pub(super) fn failure(what: &str, path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::new(
            ErrorKind::DiskFull,
            format!(
                "the disk of the tier is full: free some space on it or raise the resident limit, path={}",
                path.display()
            ),
        ),
        _ => Error::new(ErrorKind::Io, format!("{what}: {error}, path={}", path.display())),
    }
}

/// Runs `work` with this thread's buffer, at an address that direct I/O accepts.
fn with_buffer<T>(len: usize, work: impl FnOnce(&mut [u8]) -> T) -> T {
    thread_local!(static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
    let mut buffer = BUFFER.take();
    buffer.resize(buffer.len().max(len + DIRECT_ALIGN), 0);
    let start = buffer.as_ptr().align_offset(DIRECT_ALIGN);
    let result = work(&mut buffer[start..start + len]);
    BUFFER.set(buffer);
    result
}

/// Turns on direct I/O for an empty file, and tries it: a disk with larger sectors accepts the flag, and then refuses each write.
fn bypasses_cache(file: &dyn File) -> bool {
    let probe = || with_buffer(DIRECT_ALIGN, |block| write_all_at(file, 0, &mut [IoSlice::new(block)]));
    file.bypass_cache() && !probe().is_err_and(|error| error.kind() == io::ErrorKind::InvalidInput)
}

impl ValueFile {
    pub(super) fn create(
        settings: &TierSettings,
        vfs: Arc<dyn Vfs>,
        clock: Arc<dyn Clock>,
        halt: Halt,
    ) -> io::Result<ValueFile> {
        let path = settings.own_dir().join("values");
        remove_if_there(&*vfs, &path)?;
        let mut file = vfs.open(&path, OpenMode::CreateNew)?;
        if !settings.spills_all && !bypasses_cache(&*file) {
            file = vfs.open(&path, OpenMode::ReadWrite)?;
            tracing::info!(file = %path.display(), "the disk of the tier takes no direct writes of 4 KiB, so the tier uses the page cache");
        }
        let (written_bytes, reserved_bytes, is_disk_low, resizing, running) = Default::default();
        Ok(ValueFile {
            vfs,
            path,
            file,
            clock,
            halt,
            space: Arc::new(Space::new(settings.page_len())),
            written_bytes,
            reserved_bytes,
            is_disk_low,
            resizing,
            running,
        })
    }

    pub(super) fn remove(&self) {
        if let Err(error) = self.vfs.remove_file(&self.path) {
            tracing::debug!(%error, "the file of the tier stays until the next startup");
        }
    }

    fn timed<T>(&self, call: impl FnOnce() -> T) -> T {
        let begun = self.clock.monotonic();
        lock(&self.running).push(begun);
        let result = call();
        let mut running = lock(&self.running);
        let own = running.iter().position(|other| *other == begun).expect("it was added above");
        running.remove(own);
        result
    }

    /// The number of calls that hang.
    pub(super) fn hung_calls(&self) -> usize {
        let now = self.clock.monotonic();
        lock(&self.running).iter().take_while(|begun| now >= **begun + HUNG_AFTER).count()
    }

    /// The duration of the oldest call, if that hangs; else zero.
    pub(crate) fn hung_for(&self) -> Duration {
        let oldest = lock(&self.running).first().map(|begun| self.clock.monotonic().saturating_sub(*begun));
        oldest.filter(|took| *took >= HUNG_AFTER).unwrap_or_default()
    }

    /// An error if a call hangs.
    pub(super) fn hang(&self) -> Option<Error> {
        (self.hung_calls() > 0).then(|| self.timeout())
    }

    pub(crate) fn timeout(&self) -> Error {
        Error::new(
            ErrorKind::TierUnavailable,
            format!("the disk of the tier does not answer in time, path={}", self.path.display()),
        )
    }

    /// Writes values, none of them empty, as one extent. `hashes`: those of their keys. `is_urgent`: it may take the reserved bytes.
    ///
    /// # Errors
    /// `DiskFull`, `Io`.
    pub(crate) fn write(&self, values: &[&[u8]], hashes: &[u64], is_urgent: bool) -> Result<Arc<Extent>> {
        let len = values.iter().map(|value| value.len()).sum::<usize>().next_multiple_of(DIRECT_ALIGN);
        let failed = |e| failure("cannot write to the tier", &self.path, &e);
        let extent = self.allocate(len, hashes, is_urgent).map_err(failed)?;
        let (mut at, mut values, mut rest) = (0, values.iter(), &[][..]);
        while at < len {
            let (offset, run) = extent.run_at(at);
            with_buffer(run.min(len - at).min(WRITE_LEN_MAX), |buffer| {
                let mut filled = 0;
                while filled < buffer.len() {
                    if rest.is_empty() {
                        rest = values.next().copied().unwrap_or(&[0; DIRECT_ALIGN]);
                    }
                    let piece;
                    (piece, rest) = rest.split_at(rest.len().min(buffer.len() - filled));
                    buffer[filled..][..piece.len()].copy_from_slice(piece);
                    filled += piece.len();
                }
                at += filled;
                self.timed(|| write_all_at(&*self.file, offset, &mut [IoSlice::new(buffer)]))
            })
            .map_err(failed)?;
        }
        self.written_bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(extent)
    }

    fn allocate(&self, len: usize, hashes: &[u64], is_urgent: bool) -> io::Result<Arc<Extent>> {
        let _resizing = self.resizing.lock().expect("nothing panics under this lock");
        loop {
            if let Some(extent) = self.space.take(len, hashes) {
                return Ok(extent);
            }
            self.grow(len as u64, is_urgent)?;
        }
    }

    /// The free bytes of its file system; unlimited if that does not report them.
    pub(crate) fn free_space(&self) -> u64 {
        self.timed(|| self.vfs.free_space(&self.path)).unwrap_or(u64::MAX)
    }

    /// The bytes that the file allocates ahead of need.
    fn step(&self) -> u64 {
        if self.is_disk_low.load(Ordering::Relaxed) { 0 } else { (self.space.file_bytes() / 8).min(STEP_MAX) }
    }

    /// Allocates a run of pages for an extent of this length.
    fn grow(&self, len: u64, is_urgent: bool) -> io::Result<()> {
        let reserved = if is_urgent { 0 } else { self.reserved_bytes.load(Ordering::Relaxed) };
        let room = self.free_space().saturating_sub(reserved);
        // A failed allocation may keep the blocks that it got, so allocations stay well below the available room.
        if room / 2 < len {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let count = self.step().min(room / 8).max(len).div_ceil(self.space.page_len as u64);
        let pages = self.space.next_unallocated(count as u32);
        self.timed(|| self.file.allocate_range(self.space.bytes_of(&pages))).map(|_| self.space.add(pages))
    }

    /// Returns a run of free pages to the file system, if it has too many. Returns whether it did.
    pub(crate) fn shrink(&self) -> bool {
        let _resizing = self.resizing.lock().expect("nothing panics under this lock");
        let surplus = self.space.free_bytes().saturating_sub(2 * self.step()).min(STEP_MAX);
        let count = (surplus / self.space.page_len as u64).saturating_sub(FREE_PAGES_MIN);
        let Some((pages, is_end)) = self.space.give_up(count as usize) else { return false };
        let bytes = self.space.bytes_of(&pages);
        let freed =
            self.timed(|| if is_end { self.file.set_len(bytes.start) } else { self.file.punch_hole(bytes) });
        // A file system without holes keeps these pages for later values.
        freed.inspect_err(|_| self.space.add(pages)).is_ok()
    }

    /// Reads a value.
    ///
    /// # Errors
    /// `Io`, and the log has halted.
    pub(super) fn read(&self, location: &Location) -> Result<Vec<u8>> {
        let value = self.read_unchecked(&location.extent, location.range.clone())?;
        self.check(location, &value).map(|()| value)
    }

    /// Reads bytes of an extent. Each value in them needs a [`check`](Self::check).
    pub(crate) fn read_unchecked(&self, extent: &Extent, range: Range<usize>) -> Result<Vec<u8>> {
        let (mut bytes, mut at) = (Vec::new(), range.start / DIRECT_ALIGN * DIRECT_ALIGN);
        reserve_resident(&mut bytes, range.len());
        while at < range.end {
            let (offset, run) = extent.run_at(at);
            let len = run.min(range.end - at).min(READ_LEN_MAX);
            with_buffer(len.next_multiple_of(DIRECT_ALIGN), |buffer| {
                self.timed(|| read_exact_at(&*self.file, offset, buffer))
                    .map(|()| bytes.extend_from_slice(&buffer[range.start.saturating_sub(at)..len]))
            })
            .map_err(|error| self.unreadable(offset, &error.to_string()))?;
            at += len;
        }
        Ok(bytes)
    }

    /// Halts the log unless these are the bytes that were written.
    pub(crate) fn check(&self, location: &Location, value: &[u8]) -> Result<()> {
        match crc32fast::hash(value) == location.crc {
            true => Ok(()),
            false => {
                Err(self.unreadable(location.extent.run_at(location.range.start).0, "its checksum is wrong"))
            }
        }
    }

    fn unreadable(&self, offset: u64, why: &str) -> Error {
        let what = "a value in the tier cannot be read, and a restart rebuilds the tier";
        let error =
            Error::new(ErrorKind::Io, format!("{what}: {why}, file={} offset={offset}", self.path.display()));
        self.halt.raise(error.clone());
        error
    }
}
