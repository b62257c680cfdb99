//! Rewrites the last segment after an unclean stop, so that everything that is served is durable.
//!
//! After an unclean stop the page cache may show bytes that the disk never got. So the valid part
//! of the last segment is written to another file, synced, and only then given the segment's name.
//! The log continues in that file. The file is a spare that was set aside. It exchanges names with
//! the old one in one step, so the number of spares does not change: repeated starts on a full disk
//! need no free space.
//!
//! A crash at any point leaves a whole segment under the segment's name: the old file or the new
//! one. The name of the other file marks its bytes as meaningless. The next start repeats the work.
//!
//! If no spare is long enough, a new file of exact length is written and the log continues in a new
//! segment: that needs free space. If the file system cannot exchange names, the new file replaces
//! the old one, and one spare less is left.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    error::{Error, Result},
    format::{
        file_name::{self, LOST_DIR, TMP, WAL_DIR},
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lsn::LogPosition,
    vfs::{File, OpenMode, Vfs, read_exact_at, remove_if_there, write_all_at},
    wal::{
        recover::Found,
        segment::{Spare, rename_spare, write_zeros},
    },
};

/// `lost/` keeps at most this much of a torn tail.
const LOST_LEN_MAX: usize = 16 << 20;
/// Bytes that are read back at once.
const READ_BACK_LEN: usize = 1 << 20;

/// The last segment, rewritten. Durable zeros follow its last frame.
#[derive(Clone, Debug)]
pub struct Active {
    /// The file that has its name now.
    pub(crate) file: Arc<dyn File>,
    /// Length of the file.
    pub(crate) capacity: u64,
    /// The run that began the segment: its Marks carry this id to the end.
    pub(crate) run_id: [u8; 16],
}

impl Found {
    /// After an unclean stop: keeps a copy of the torn tail, and rewrites the valid part of the
    /// last segment. When this returns, the whole log is durable. Returns the segment if the log
    /// can continue in it.
    ///
    /// # Errors
    /// `Io` or `DiskFull`: the segment under its name is whole, old or new.
    pub fn rewrite_tail(&mut self, vfs: &dyn Vfs, data_dir: &Path) -> Result<Option<Active>> {
        self.keep_torn_tail(vfs, data_dir);
        let Some(mut last) = self.last.take() else { return Ok(None) };
        let end = self.tail.end.offset as usize;
        let rewritten =
            rewrite(vfs, &data_dir.join(WAL_DIR), &last.path, last.header, &mut last.bytes[..end]).map_err(
                |e| Error::io(format!("cannot rewrite the last log segment file={}", last.path.display()), e),
            )?;
        Ok(rewritten.map(|(file, capacity)| Active { file, capacity, run_id: last.header.run_id }))
    }

    /// Copies the torn tail, if there is one, to `lost/`. A failure is only logged.
    pub(crate) fn keep_torn_tail(&mut self, vfs: &dyn Vfs, data_dir: &Path) {
        let (Some(last), Some(torn)) = (&self.last, &mut self.torn) else { return };
        let rest = &last.bytes[torn.at.offset as usize..][..torn.bytes as usize];
        match keep_lost(vfs, data_dir, torn.at, rest) {
            Ok(path) => torn.copy = Some(path),
            Err(e) => tracing::warn!(error = %e, "cannot keep a copy of the torn tail"),
        }
    }
}

fn keep_lost(vfs: &dyn Vfs, data_dir: &Path, at: LogPosition, bytes: &[u8]) -> io::Result<PathBuf> {
    let bytes = &bytes[..bytes.len().min(LOST_LEN_MAX)];
    let path = data_dir.join(LOST_DIR).join(format!("{:020}-{}.bin", at.segment, at.offset));
    remove_if_there(vfs, &path)?;
    let file = vfs.open(&path, OpenMode::CreateNew)?;
    let written = write_all_at(&*file, 0, &mut [IoSlice::new(bytes)]).and_then(|()| file.sync_data());
    if let Err(e) = written {
        // A partial copy would look complete, and would occupy the last free space.
        remove_if_there(vfs, &path)?;
        return Err(e);
    }
    vfs.sync_dir(&data_dir.join(LOST_DIR))?;
    Ok(path)
}

/// Returns the file that now has the segment's name, and its length, if the log can continue in it.
fn rewrite(
    vfs: &dyn Vfs,
    dir: &Path,
    path: &Path,
    header: SegmentHeader,
    bytes: &mut [u8],
) -> io::Result<Option<(Arc<dyn File>, u64)>> {
    let Some(Spare { path: from, file, capacity }) = take_set_aside(vfs, dir, bytes.len() as u64)? else {
        write_new(vfs, path, bytes)?;
        vfs.sync_dir(dir)?;
        return Ok(None);
    };
    // This file may have been prepared with another length than the old one.
    let header = SegmentHeader { prepared_len: capacity, ..header }.encode();
    bytes[..SEGMENT_HEADER_LEN].copy_from_slice(&header);
    write_checked(&*file, bytes)?;
    match vfs.exchange(&from, path) {
        Err(e) if e.kind() == io::ErrorKind::Unsupported => vfs.rename(&from, path)?,
        outcome => outcome?,
    }
    vfs.sync_dir(dir)?;
    Ok(Some((file, capacity)))
}

fn write_new(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let from = path.with_extension(format!("wal{TMP}"));
    // A start that was interrupted here has left one behind.
    remove_if_there(vfs, &from)?;
    let file = vfs.open(&from, OpenMode::CreateNew)?;
    write_checked(&*file, bytes)?;
    vfs.rename(&from, path)
}

/// Writes, syncs and reads back: this file is about to replace the only other copy.
fn write_checked(file: &dyn File, bytes: &[u8]) -> io::Result<()> {
    write_all_at(file, 0, &mut [IoSlice::new(bytes)])?;
    file.sync_data()?;
    file.drop_cache()?;
    let mut found = vec![0; READ_BACK_LEN.min(bytes.len())];
    for (n, written) in bytes.chunks(READ_BACK_LEN).enumerate() {
        let found = &mut found[..written.len()];
        read_exact_at(file, (n * READ_BACK_LEN) as u64, found)?;
        if found != written {
            return Err(io::Error::other("the data read back differs from the data written"));
        }
    }
    Ok(())
}

/// Takes a spare or used file of at least `len` bytes, and renames it to `.used`. It is all zeros
/// behind `len`.
///
/// Takes the shortest, so that the active segment is never longer than all spares: while segments grow, there
/// may be a single spare of the next length.
fn take_set_aside(vfs: &dyn Vfs, dir: &Path, len: u64) -> io::Result<Option<Spare>> {
    let mut entries = vfs.list(dir)?;
    entries.retain(|e| e.len >= len && (file_name::is_spare(&e.name) || file_name::is_used(&e.name)));
    let Some(entry) = entries.iter().min_by_key(|e| (e.len, file_name::is_used(&e.name))) else {
        return Ok(None);
    };
    let from = dir.join(&entry.name);
    let used = file_name::used(&from);
    if used != from {
        // A file named as a spare must be all zeros, even if the power fails during the next steps.
        rename_spare(vfs, &from, &used)?;
        vfs.sync_dir(dir)?;
    }
    let file = vfs.open(&used, OpenMode::ReadWrite)?;
    if used == from {
        // An earlier run stopped before it had zeroed this file.
        write_zeros(&*file, len..entry.len, None)?;
    }
    Ok(Some(Spare { path: used, file, capacity: entry.len }))
}
