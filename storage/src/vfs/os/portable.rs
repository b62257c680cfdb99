//! File operations with POSIX calls only: for macOS, and where Linux refuses the faster call.

use std::{fs, io, ops::Range, os::unix::fs::FileExt};

use crate::vfs::Mapped;

/// An ordinary write: bypassing the page cache is only an optimisation.
pub(super) fn write_past_cache(file: &fs::File, offset: u64, buf: &[u8]) -> io::Result<usize> {
    file.write_at(buf, offset)
}

/// POSIX has no direct I/O.
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
pub(super) fn bypass_cache(_: &fs::File) -> bool {
    false
}

/// Extends the file and reports that nothing is reserved, so the caller writes the blocks.
///
/// Not rustix's `fallocate`: on macOS it truncates a longer file.
pub(super) fn allocate(file: &fs::File, range: Range<u64>) -> io::Result<bool> {
    if file.metadata()?.len() < range.end {
        file.set_len(range.end)?;
    }
    Ok(false)
}

/// Reads the file into memory. In a plain mapping an unreadable page would be a SIGBUS instead of an error.
pub(super) fn map(file: &fs::File, len: usize) -> io::Result<Mapped> {
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len).map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
    bytes.resize(len, 0);
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Box::new(bytes))
}

/// Invalidates the cached pages through a mapping, because macOS has no `posix_fadvise`.
#[cfg(any(test, not(target_os = "linux"), feature = "portable"))]
pub(super) fn drop_cache(file: &fs::File) -> io::Result<()> {
    use rustix::mm::{MsyncFlags, msync};

    if file.metadata()?.len() == 0 {
        return Ok(());
    }
    let map = memmap2::MmapOptions::new().map_raw_read_only(file)?;
    #[expect(unsafe_code, reason = "msync has no safe wrapper that takes this flag")]
    // SAFETY: the range is exactly a live mapping, and no reference into it exists.
    unsafe { msync(map.as_mut_ptr().cast(), map.len(), MsyncFlags::SYNC | MsyncFlags::INVALIDATE) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocate_extends_never_truncates_and_reserves_nothing() {
        let file = tempfile::tempfile().unwrap();
        assert_eq!(write_past_cache(&file, 1, b"abc").unwrap(), 3);
        assert!(!allocate(&file, 0..6).unwrap());
        assert!(!allocate(&file, 0..2).unwrap());
        assert_eq!(&map(&file, 6).unwrap()[..], b"\0abc\0\0");
    }

    #[test]
    fn drop_cache_keeps_the_contents_of_empty_and_read_only_files() {
        let named = tempfile::NamedTempFile::new().unwrap();
        drop_cache(named.as_file()).unwrap();
        named.as_file().write_all_at(&[7; 5000], 0).unwrap();
        let read_only = fs::File::open(named.path()).unwrap();
        drop_cache(&read_only).unwrap();
        assert_eq!(&map(&read_only, 5000).unwrap()[..], [7; 5000]);
    }
}
