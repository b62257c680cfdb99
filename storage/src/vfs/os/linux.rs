//! File operations that need system calls of Linux. Where a kernel or file system lacks one, `portable` takes over.

use std::{fs, io, ops::Range, os::unix::fs::FileExt, path::Path};

use memmap2::{Advice, Mmap, MmapOptions};
use rustix::{
    fs::{FallocateFlags, FsWord, OFlags, fcntl_getfl, fcntl_setfl},
    io::{Errno, retry_on_intr},
};

use super::portable;
use crate::vfs::{DIRECT_ALIGN, Mapped};

/// How much of a mapping is faulted in by one call. Larger gains nothing and holds the memory map
/// of the process for longer.
const POPULATE_WINDOW: usize = 8 << 20;
/// How `statfs` names XFS.
const XFS_MAGIC: FsWord = 0x5846_5342;
/// The free space that a startup needs.
const XFS_KEPT_FREE: u64 = 1 << 20;

pub(super) fn write_past_cache(file: &fs::File, offset: u64, buf: &[u8]) -> io::Result<usize> {
    let is_aligned = |n: usize| n.is_multiple_of(DIRECT_ALIGN);
    if is_aligned(offset as usize) && is_aligned(buf.len()) && is_aligned(buf.as_ptr().addr()) {
        let flags = fcntl_getfl(file)?;
        // Some file systems do not support the flag, and some need a larger alignment.
        let written = fcntl_setfl(file, flags | OFlags::DIRECT)
            .map_err(io::Error::from)
            .and_then(|()| file.write_at(buf, offset));
        fcntl_setfl(file, flags)?;
        if !written.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::InvalidInput) {
            return written;
        }
    }
    portable::write_past_cache(file, offset, buf)
}

pub(super) fn bypass_cache(file: &fs::File) -> bool {
    fcntl_getfl(file).and_then(|flags| fcntl_setfl(file, flags | OFlags::DIRECT)).is_ok()
}

pub(super) fn allocate(file: &fs::File, range: Range<u64>) -> io::Result<bool> {
    let len = range.end - range.start;
    match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), range.start, len)) {
        Ok(()) => Ok(true),
        // Such a file system (NFS, for one) cannot reserve: ENOSPC then comes from a write.
        Err(Errno::OPNOTSUPP) => portable::allocate(file, range),
        Err(e) => Err(e.into()),
    }
}

pub(super) fn reserve_room_for_name(path: &Path) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    let system = rustix::fs::fstatfs(&file)?;
    // XFS lets a directory grow only if there is room for the worst case.
    let is_xfs = system.f_type == XFS_MAGIC;
    let len = if is_xfs { 512 << 10 } else { 32 << 10 };
    // On a nearly full disk, this reservation would take the space that other files need for their names.
    if is_xfs && system.f_bavail.saturating_mul(system.f_bsize as u64) < len + XFS_KEPT_FREE {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let end = file.metadata()?.len();
    Ok(retry_on_intr(|| rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, end, len))?)
}

pub(super) fn punch_hole(file: &fs::File, range: Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(rustix::fs::fallocate(file, flags, range.start, range.end - range.start)?)
}

pub(super) fn map(file: &fs::File, len: usize) -> io::Result<Mapped> {
    match map_populated(file, len) {
        Ok(map) => Ok(Box::new(map)),
        // Before Linux 5.14 the kernel does not know the advice (EINVAL). For an unreadable page
        // it only reports a bad address (EFAULT); the read returns the real error of the disk.
        Err(_) => portable::map(file, len),
    }
}

pub(super) fn drop_cache(file: &fs::File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Maps the first `len` bytes and has the kernel read them all now, so that a page that cannot be
/// read is an error here and not a SIGBUS later.
fn map_populated(file: &fs::File, len: usize) -> io::Result<Mmap> {
    #[expect(unsafe_code, reason = "there is no safe way to map a file")]
    // SAFETY: the mapping is read-only. Callers map only sealed files in a directory whose lock we
    // hold, so the files are not written or shortened while they are mapped.
    let map = unsafe { MmapOptions::new().len(len).map(file) }?;
    for start in (0..len).step_by(POPULATE_WINDOW) {
        map.advise_range(Advice::PopulateRead, start, POPULATE_WINDOW.min(len - start))?;
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages behind the end of a file cannot be read: touching them would end the process.
    #[test]
    fn mapping_past_the_end_of_a_file_returns_an_error_instead_of_crashing() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4096).unwrap();
        assert!(map_populated(&file, 64 << 10).is_err());
        // The fallback then returns the reason.
        assert_eq!(map(&file, 64 << 10).err().unwrap().kind(), io::ErrorKind::UnexpectedEof);
    }
}
