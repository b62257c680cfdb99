//! Reads one file of a snapshot and checks every byte of it.

use std::{io, path::Path, sync::Arc};

use crate::{
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        checksum::Salt,
        manifest::{GroupMeta, SnapshotMeta},
        snapshot::{
            BLOCK_HEADER_LEN, BLOCK_TARGET_LEN, Block, BlockDecoder, SNAPSHOT_EDGE_LEN, SnapshotEntry,
            SnapshotFooter, SnapshotHeader, block_len_claimed, decode_entries,
        },
    },
    vfs::{File, OpenMode, Vfs, read_exact_at},
};

/// What a file must be to belong to the snapshot that the MANIFEST names.
#[derive(Clone, Copy, Debug)]
pub struct Expected<'a> {
    /// The snapshot.
    pub snapshot: &'a SnapshotMeta,
    /// Which of its files.
    pub group: usize,
    /// Which data set.
    pub dataset_id: [u8; 16],
    /// Seed of the checksums.
    pub salt: Salt,
}

impl Expected<'_> {
    /// The header that the file must have.
    pub fn header(&self) -> SnapshotHeader {
        SnapshotHeader {
            group: self.group as u16,
            dataset_id: self.dataset_id,
            begin: self.snapshot.begin,
            begin_crc: self.snapshot.begin_crc,
        }
    }
}

/// Calls `each` for every entry of the file. An error may come after some entries.
///
/// # Errors
/// `Corrupt` with file and offset; `Unsupported` for a newer format; `Io`.
pub fn read_group(
    vfs: &dyn Vfs,
    path: &Path,
    expected: Expected<'_>,
    each: &mut dyn FnMut(SnapshotEntry<'_>),
) -> Result<()> {
    read_paced(vfs, path, expected, each, &mut |_| Ok(()))
}

/// Checks the file at the caller's pace: calls `pace` after each block with its length.
///
/// # Errors
/// As [`read_group`], and what `pace` returns.
pub(crate) fn verify_group(
    vfs: &dyn Vfs,
    path: &Path,
    expected: Expected<'_>,
    pace: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    read_paced(vfs, path, expected, &mut |_| {}, pace)
}

/// Does the work of [`read_group`] and [`verify_group`] in one pass.
///
/// # Errors
/// As [`verify_group`].
pub(crate) fn read_paced(
    vfs: &dyn Vfs,
    path: &Path,
    expected: Expected<'_>,
    each: &mut dyn FnMut(SnapshotEntry<'_>),
    pace: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<()> {
    let opened = Source::open(vfs, path).map_err(Failed::Io);
    let outcome = opened.and_then(|mut source| check(&mut source, expected, each, pace));
    outcome.map_err(|failed| failed.told(path, expected))
}

/// Passes the entries of every valid block to `each`, even if the rest of the file is damaged. Returns
/// their number. Reads nothing if neither header nor footer proves that the file belongs to this snapshot:
/// a file of an earlier one may hold entries that were deleted since.
///
/// A block whose length is damaged hides the blocks behind it.
///
/// # Errors
/// `Io`. A missing file has no entries.
pub(crate) fn salvage_group(
    vfs: &dyn Vfs,
    path: &Path,
    expected: Expected<'_>,
    each: &mut dyn FnMut(SnapshotEntry<'_>) -> Result<()>,
) -> Result<u64> {
    let failed = |e| Error::io(format!("cannot read a snapshot file={}", path.display()), e);
    let mut source = match Source::open(vfs, path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        source => source.map_err(failed)?,
    };
    if !belongs(&mut source, expected).map_err(failed)? {
        return Ok(0);
    }
    let (mut offset, mut entries) = (SNAPSHOT_EDGE_LEN, 0);
    let mut decoder = BlockDecoder::default();
    while offset < source.len {
        let bytes = source.block(offset).map_err(failed)?;
        match decoder.decode(bytes, expected.salt) {
            Ok(Block::Footer(_)) => break,
            Ok(Block::Entries(raw, count, len)) => {
                // Decode the whole block first: no part of an invalid one is used.
                let mut found = Vec::new();
                if decode_entries(raw, count, |entry| found.push(entry)).is_ok() {
                    found.into_iter().try_for_each(&mut *each)?;
                    entries += u64::from(count);
                }
                offset += len;
            }
            Err(_) => offset += bytes.first_chunk().map_or(bytes.len(), block_len_claimed),
        }
    }
    Ok(entries)
}

/// Whether the header is that of this file or, if it is damaged, the footer is that of this snapshot.
fn belongs(source: &mut Source, expected: Expected<'_>) -> io::Result<bool> {
    let Expected { snapshot, salt, .. } = expected;
    if let Ok(header) = SnapshotHeader::decode(source.header()?, salt) {
        return Ok(header == expected.header());
    }
    let Some(at) = source.len.checked_sub(BLOCK_HEADER_LEN + SNAPSHOT_EDGE_LEN) else {
        return Ok(false);
    };
    let mut decoder = BlockDecoder::default();
    let Ok(Block::Footer(footer)) = decoder.decode(source.block(at)?, salt) else { return Ok(false) };
    Ok((footer.end, footer.end_crc) == (snapshot.end, snapshot.end_crc))
}

/// A file that is read block by block into one buffer. It is not mapped: memory would then grow with the
/// length of the file.
struct Source {
    file: Arc<dyn File>,
    len: usize,
    buffer: Vec<u8>,
}

impl Source {
    fn open(vfs: &dyn Vfs, path: &Path) -> io::Result<Source> {
        let file = vfs.open(path, OpenMode::Read)?;
        let len = usize::try_from(file.len()?).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        Ok(Source { file, len, buffer: Vec::new() })
    }

    /// The first bytes of the file, fewer if it is shorter.
    fn header(&mut self) -> io::Result<&[u8]> {
        self.buffer.clear();
        read_more(&*self.file, 0, SNAPSHOT_EDGE_LEN.min(self.len), &mut self.buffer)?;
        Ok(&self.buffer)
    }

    /// The block that begins at `offset`, or the part of it that exists.
    fn block(&mut self, offset: usize) -> io::Result<&[u8]> {
        let rest = self.len - offset;
        self.buffer.clear();
        // Release the memory that one huge value needed.
        self.buffer.shrink_to(2 * BLOCK_TARGET_LEN);
        read_more(&*self.file, offset, BLOCK_HEADER_LEN.min(rest), &mut self.buffer)?;
        if let Some(head) = self.buffer.first_chunk() {
            let claimed = block_len_claimed(head).min(rest);
            read_more(&*self.file, offset, claimed, &mut self.buffer)?;
        }
        Ok(&self.buffer)
    }
}

/// Extends the buffer to the `len` bytes from `offset` on.
fn read_more(file: &dyn File, offset: usize, len: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
    let had = buffer.len();
    buffer.resize(len, 0);
    read_exact_at(file, (offset + had) as u64, &mut buffer[had..])
}

enum Failed {
    Io(io::Error),
    Defect(usize, Defect),
    /// `pace` returned this error.
    Ended(Error),
}

impl Failed {
    fn told(self, path: &Path, expected: Expected<'_>) -> Error {
        let corrupt = |offset: usize, what: String| {
            Error::corrupt(path, offset as u64, what).with_lsns(0, expected.snapshot.end)
        };
        match self {
            Failed::Ended(error) => error,
            Failed::Io(e) if e.kind() == io::ErrorKind::NotFound => {
                corrupt(0, "snapshot file is missing".into())
            }
            Failed::Io(e) => Error::io(format!("cannot read a snapshot file={}", path.display()), e),
            // All but the version are found behind a valid checksum: a newer version wrote this file.
            Failed::Defect(
                _,
                defect @ (Defect::Version(_) | Defect::Features(_) | Defect::Unknown | Defect::Reserved),
            ) => Error::new(ErrorKind::Unsupported, format!("snapshot: {defect} file={}", path.display())),
            Failed::Defect(offset, defect) => corrupt(offset, format!("snapshot: {defect}")),
        }
    }
}

fn check(
    source: &mut Source,
    expected: Expected<'_>,
    each: &mut dyn FnMut(SnapshotEntry<'_>),
    pace: &mut dyn FnMut(u64) -> Result<()>,
) -> Result<(), Failed> {
    let Expected { snapshot, group, salt, .. } = expected;
    let meta: &GroupMeta = snapshot.groups.get(group).ok_or(Failed::Defect(0, Defect::Length))?;
    let file_len = source.len as u64;
    if file_len != meta.len {
        return Err(Failed::Defect(file_len.min(meta.len) as usize, Defect::Length));
    }
    let header = source.header().map_err(Failed::Io)?;
    let header = SnapshotHeader::decode(header, salt).map_err(|d| Failed::Defect(0, d))?;
    if header != expected.header() {
        return Err(Failed::Defect(0, Defect::Malformed));
    }
    let mut offset = SNAPSHOT_EDGE_LEN;
    let (mut entries, mut blocks) = (0, 0);
    let mut decoder = BlockDecoder::default();
    let footer = loop {
        let bytes = source.block(offset).map_err(Failed::Io)?;
        match decoder.decode(bytes, salt).map_err(|d| Failed::Defect(offset, d))? {
            Block::Footer(footer) => break footer,
            Block::Entries(raw, count, len) => {
                let counted = |entry: SnapshotEntry<'_>| {
                    entries += entry.count();
                    each(entry);
                };
                decode_entries(raw, count, counted).map_err(|d| Failed::Defect(offset, d))?;
                blocks += 1;
                offset += len;
                pace(len as u64).map_err(Failed::Ended)?;
            }
        }
    };
    let right = SnapshotFooter { end: snapshot.end, end_crc: snapshot.end_crc, entries, blocks, file_len };
    if footer != right || entries != meta.entries {
        return Err(Failed::Defect(offset, Defect::Malformed));
    }
    Ok(())
}
