//! The interface to the disk: every byte that this crate reads or writes goes through [`Vfs`].
//!
//! [`os::OsVfs`] is the real file system and the only code that calls it; [`memory::MemoryVfs`] needs none. `sim::SimDisk`
//! records what was done and can build every image that a disk may legally hold after a crash.
//!
//! What an implementation promises: bytes are durable after [`File::sync_data`], a name in a
//! directory after [`Vfs::sync_dir`], and not before. An error from a write or a sync says
//! nothing about what reached the disk.

#[cfg(test)]
mod contract;
pub(crate) mod memory;
pub(crate) mod os;

use std::{
    fmt,
    io::{self, IoSlice},
    ops::{Deref, Range},
    path::Path,
    sync::Arc,
};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A new file, for reading and writing; an error if the name exists. Mode 0600.
    CreateNew,
}

/// One name in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// The last component of the path. Names that are not UTF-8 are shown with replacements.
    pub name: String,
    /// A directory, not a file.
    pub is_dir: bool,
    /// A regular file: no directory, link, pipe or device.
    pub is_file: bool,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
}

/// The bytes of a whole sealed file.
pub(crate) type Mapped = Box<dyn Deref<Target = [u8]> + Send + Sync>;

/// The alignment of offset, length and address that lets a write bypass the page cache.
pub(crate) const DIRECT_ALIGN: usize = 4096;

/// An exclusive lock on a file or a directory. Dropping it releases the lock.
pub trait DirLock: Send + Sync + fmt::Debug {}

/// A file system.
pub trait Vfs: Send + Sync + fmt::Debug {
    /// Opens or creates a file. A created name is durable only after `sync_dir` of its parent.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;
    /// Renames, replacing `to` if it exists. Atomic; durable after `sync_dir`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Reserves as much behind the end of a file as its directory needs to grow, if it can. [`File::set_len`] releases that room.
    /// The default does nothing.
    fn reserve_room_for_name(&self, _path: &Path) {}
    /// Exchanges two names of existing files. Atomic: whatever happens, each file has one of the two
    /// names; durable after `sync_dir`. `Unsupported` if the file system cannot do it, as the
    /// default here.
    fn exchange(&self, _one: &Path, _other: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Creates one directory (mode 0700); its parent must exist.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, in no order. `NotFound` if there is none.
    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Takes the exclusive lock on a file, creating it if need be. `None`: another process has it.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DirLock>>>;
    /// Takes the exclusive lock on an existing directory, which is independent of the locks on its
    /// files. `None`: another process has it. `Unsupported` if the file system cannot lock directories.
    fn lock_dir(&self, _dir: &Path) -> io::Result<Option<Box<dyn DirLock>>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Bytes that can still be written on the file system of `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// Whether two existing paths may be on one file system, and so share their free space.
    fn shares_space(&self, _one: &Path, _other: &Path) -> bool {
        true
    }
    /// Whether its files outlive the process.
    fn is_persistent(&self) -> bool {
        true
    }
}

/// The largest [`File::sync_step`].
const SYNC_STEP_MAX: u64 = 4 << 20;

/// An open file. All methods take an offset: there is no cursor.
pub trait File: Send + Sync + fmt::Debug {
    /// Reads up to `buf.len()` bytes; 0 at the end of the file. May be short.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes the buffers one behind the other; may be short. Extends the file if need be.
    fn write_at(&self, offset: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize>;
    /// As [`write_at`](Self::write_at), for bytes that will not be read soon. They bypass the page cache
    /// if the system can do that and offset, length and address are multiples of `DIRECT_ALIGN`. No
    /// other thread may use the file meanwhile.
    fn write_past_cache(&self, offset: u64, buf: &[u8]) -> io::Result<usize> {
        self.write_at(offset, &[IoSlice::new(buf)])
    }
    /// Lets all further reads and writes bypass the page cache, and returns whether the system can do that. Their offsets, lengths
    /// and addresses must then be multiples of `DIRECT_ALIGN`.
    fn bypass_cache(&self) -> bool {
        false
    }

    /// Makes all that was written, and the length, durable (fdatasync).
    fn sync_data(&self) -> io::Result<()>;
    /// How many bytes of a long file to write between two syncs. The log on the same disk waits for each of them.
    fn sync_step(&self) -> u64 {
        SYNC_STEP_MAX
    }
    /// Reserves blocks for the first `len` bytes and extends the file to it. False if this file system cannot reserve:
    /// then only the length has changed.
    fn allocate(&self, len: u64) -> io::Result<bool>;
    /// As [`allocate`](Self::allocate), for these bytes only. XFS and ZFS want free space for all bytes of a request, even for those
    /// that have blocks.
    fn allocate_range(&self, range: Range<u64>) -> io::Result<bool> {
        self.allocate(range.end)
    }
    /// Frees the blocks of these bytes, and keeps the length. `Unsupported` if the file system cannot do it, as the default here.
    fn punch_hole(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Cuts or extends (with zeros) the file to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// The whole file as one slice. Only for sealed files, which are never shortened: an unreadable
    /// page is an error here, but would end the process later.
    fn map(&self) -> io::Result<Mapped>;
    /// Asks the system to forget cached pages, so that the next read comes from the disk.
    fn drop_cache(&self) -> io::Result<()>;
    /// Length zero.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Removes a file that may be absent.
///
/// # Errors
/// The error of the file system.
pub fn remove_if_there(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// Replaces the content of `buf` with up to `len` bytes; fewer only at the end of the file.
///
/// # Errors
/// The error of the file system.
pub(crate) fn read_up_to(file: &dyn File, offset: u64, len: usize, buf: &mut Vec<u8>) -> io::Result<()> {
    buf.resize(len, 0);
    let filled = fill(file, offset, buf)?;
    buf.truncate(filled);
    Ok(())
}

/// Reads exactly `buf.len()` bytes.
///
/// # Errors
/// `UnexpectedEof` if the file ends before.
pub fn read_exact_at(file: &dyn File, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    if fill(file, offset, buf)? < buf.len() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

/// Reads until the buffer is full or the file ends, and returns the number of bytes.
fn fill(file: &dyn File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buf.len() {
        match file.read_at(offset + filled as u64, &mut buf[filled..]) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(filled)
}

/// Writes all of the buffers, one behind the other, continuing after short writes.
///
/// # Errors
/// The first error; what was written by then is unknown.
pub fn write_all_at(file: &dyn File, mut offset: u64, mut bufs: &mut [IoSlice<'_>]) -> io::Result<()> {
    // Linux takes at most 1,024 buffers in one call.
    const BUFFERS_MAX: usize = 1024;
    IoSlice::advance_slices(&mut bufs, 0);
    while !bufs.is_empty() {
        match file.write_at(offset, &bufs[..bufs.len().min(BUFFERS_MAX)]) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(n) => {
                IoSlice::advance_slices(&mut bufs, n);
                offset += n as u64;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
