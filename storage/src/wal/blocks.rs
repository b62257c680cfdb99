//! Writes a log in whole blocks, so that no write waits for a read.
//!
//! A write that covers only a part of a block makes the system read the rest from the disk first,
//! unless the page cache has it. A spare is prepared long before its use, so the cache has usually
//! dropped it. The read then queues behind all other I/O: tens of milliseconds while a snapshot is
//! written. So each write repeats the bytes that its first block already holds, and fills its last
//! block with the zeros that are there too.
//!
//! If the power fails during a write, the repeated bytes are unchanged: both versions of each
//! sector hold the same ones.

use std::io::{self, IoSlice};

use crate::{
    vfs::{DIRECT_ALIGN, File, write_all_at},
    wal::segment::write_past_cache,
};

/// Blocks of file systems, and pages, mostly have this size.
const BLOCK_LEN: u64 = 4096;
const ZEROS: [u8; BLOCK_LEN as usize] = [0; BLOCK_LEN as usize];
/// The longest write that bypasses the page cache, and so the size of the buffer for that.
const DIRECT_LEN_MAX: usize = 1 << 20;

/// Appends to one segment.
#[derive(Debug)]
pub(crate) struct Blocks {
    /// Nothing is written behind this length of the file.
    capacity: u64,
    /// The content of the last block up to the end of the log. Empty if the log ends between two
    /// blocks, or if another run wrote it.
    tail: Vec<u8>,
    /// The buffer for direct I/O, which needs an aligned address. `None`: writes go through the page cache.
    direct: Option<Vec<u8>>,
}

impl Blocks {
    pub(crate) fn new(capacity: u64) -> Blocks {
        Blocks { capacity, tail: Vec::new(), direct: None }
    }

    /// For a file of one thread that syncs each write and reads none. Direct I/O halves the CPU time of such a write.
    pub(crate) fn direct(capacity: u64) -> Blocks {
        Blocks { direct: Some(Vec::new()), ..Blocks::new(capacity) }
    }

    /// Writes `bytes` at `offset`, where the log ends, and zeros up to the end of the block.
    pub(crate) fn append(&mut self, file: &dyn File, offset: u64, bytes: &[IoSlice<'_>]) -> io::Result<()> {
        let mut before = std::mem::take(&mut self.tail);
        if before.len() as u64 != offset % BLOCK_LEN {
            before.clear();
        }
        let begin = offset - before.len() as u64;
        let end = offset + bytes.iter().map(|b| b.len() as u64).sum::<u64>();
        let padded = end.next_multiple_of(BLOCK_LEN).min(self.capacity.max(end));

        let mut slices = Vec::with_capacity(bytes.len() + 2);
        slices.push(IoSlice::new(&before));
        slices.extend_from_slice(bytes);
        let tail_len = end % BLOCK_LEN;
        if tail_len <= end - begin {
            self.tail = last(&slices, tail_len as usize);
        }
        slices.push(IoSlice::new(&ZEROS[..(padded - end) as usize]));
        match (&mut self.direct, (padded - begin) as usize) {
            (Some(buffer), len @ ..=DIRECT_LEN_MAX) => {
                write_past_cache(file, begin, aligned(buffer, &slices, len))
            }
            _ => write_all_at(file, begin, &mut slices),
        }
    }
}

/// Concatenates slices of `len` bytes in all, at an aligned address in `buffer`.
fn aligned<'b>(buffer: &'b mut Vec<u8>, slices: &[IoSlice<'_>], len: usize) -> &'b [u8] {
    buffer.clear();
    buffer.reserve(DIRECT_ALIGN + len);
    let skipped = buffer.as_ptr().align_offset(DIRECT_ALIGN);
    buffer.resize(skipped, 0);
    slices.iter().for_each(|slice| buffer.extend_from_slice(slice));
    &buffer[skipped..]
}

/// The last `len` bytes of the concatenated slices.
fn last(slices: &[IoSlice<'_>], len: usize) -> Vec<u8> {
    let mut left = len;
    let mut pieces = Vec::new();
    for slice in slices.iter().rev() {
        let piece = &slice[slice.len() - left.min(slice.len())..];
        left -= piece.len();
        pieces.push(piece);
    }
    pieces.into_iter().rev().collect::<Vec<_>>().concat()
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::*;
    use crate::{
        random::Random,
        sim::{
            around::{Around, wrap},
            disk::SimDisk,
        },
        sync::Mutex,
        vfs::{OpenMode, Vfs, os::OsVfs, read_exact_at},
    };

    /// Notes where writes begin and end.
    #[derive(Debug, Default)]
    struct Writes(Arc<Mutex<Vec<(u64, u64)>>>);

    impl Around for Writes {
        fn write_at(&self, _: &Path, inner: &dyn File, at: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
            let len: usize = bufs.iter().map(|b| b.len()).sum();
            self.0.lock().unwrap().push((at, at + len as u64));
            inner.write_at(at, bufs)
        }
    }

    /// Appends pieces of random lengths from `begin` on to a file of `capacity` bytes of zeros, and
    /// compares. Returns the writes.
    fn fill(capacity: u64, begin: u64, seed: u8) -> Vec<(u64, u64)> {
        let writes = Arc::default();
        let vfs = wrap(Arc::new(SimDisk::new()), Writes(Arc::clone(&writes)));
        let file = vfs.open(Path::new("/file"), OpenMode::CreateNew).unwrap();
        file.set_len(capacity).unwrap();
        let mut expected = vec![0; capacity as usize];
        let mut random = Random::from_seed([seed; 32]);
        let mut blocks = Blocks::new(capacity);
        let mut offset = begin as usize;
        loop {
            let lens = [random.next_u64() % 9000, random.next_u64() % 50, 0].map(|len| len as usize);
            let len: usize = lens.iter().sum();
            if offset + len > expected.len() {
                break;
            }
            let pieces = lens.map(|len| (0..len).map(|_| random.next_u64() as u8 | 1).collect::<Vec<u8>>());
            expected[offset..offset + len].copy_from_slice(&pieces.concat());
            let slices: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
            blocks.append(&*file, offset as u64, &slices).unwrap();
            offset += len;
            let mut found = vec![0; expected.len()];
            read_exact_at(&*file, 0, &mut found).unwrap();
            assert!(found == expected, "seed={seed} offset={offset}");
        }
        assert_eq!(file.len().unwrap(), capacity);
        writes.lock().unwrap().clone()
    }

    #[test]
    fn what_is_appended_is_there_and_nothing_else_is_changed() {
        for seed in 0..20 {
            fill(100_000, 0, seed);
            fill(100_000, 5000, seed);
        }
    }

    /// Long writes and the end of the file go through the page cache, and each read fills it: no stale page may win.
    #[test]
    fn direct_and_cached_writes_mix_on_a_real_disk() {
        let dir = tempfile::tempdir().unwrap();
        let file = OsVfs.open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
        let lens = [100, 5000, 3092, DIRECT_LEN_MAX, 7, DIRECT_LEN_MAX + 1, 9000, 24];
        let mut expected = vec![0; lens.iter().sum()];
        file.set_len(expected.len() as u64).unwrap();
        let (mut blocks, mut offset) = (Blocks::direct(expected.len() as u64), 0);
        for (byte, len) in (1..).zip(lens) {
            let piece = &mut expected[offset..offset + len];
            piece.fill(byte);
            blocks.append(&*file, offset as u64, &[IoSlice::new(piece)]).unwrap();
            file.sync_data().unwrap();
            offset += len;
            let mut found = vec![0; expected.len()];
            read_exact_at(&*file, 0, &mut found).unwrap();
            assert!(found == expected, "offset={offset}");
        }
        file.drop_cache().unwrap();
        assert!(**file.map().unwrap() == expected[..]);
    }

    #[test]
    fn the_bytes_of_a_direct_write_are_aligned() {
        let mut buffer = Vec::new();
        for len in [1, 100_000, 4096] {
            let piece = vec![7; len];
            let bytes = aligned(&mut buffer, &[IoSlice::new(b"a"), IoSlice::new(&piece)], 1 + len);
            assert!(
                bytes.as_ptr().addr().is_multiple_of(DIRECT_ALIGN) && bytes[0] == b'a' && bytes[1..] == piece
            );
        }
    }

    #[test]
    fn every_write_covers_whole_blocks_once_a_block_was_begun_and_none_goes_behind_the_end() {
        let capacity = 100 * BLOCK_LEN + 24;
        for seed in 0..20 {
            let writes = fill(capacity, 0, seed);
            let whole = |at: u64| at.is_multiple_of(BLOCK_LEN) || at == capacity;
            assert!(writes.iter().all(|&(begin, end)| whole(begin) && whole(end)), "{writes:?}");
            // The content of the block where another run ended is unknown.
            let writes = fill(capacity, 5000, seed);
            assert_eq!(writes[0].0, 5000);
            let after = writes.iter().skip_while(|w| w.1 <= 2 * BLOCK_LEN).skip(1);
            assert!(after.into_iter().all(|&(begin, end)| whole(begin) && whole(end)), "{writes:?}");
        }
    }
}
