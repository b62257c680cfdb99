//! Snapshots on disk: written beside, verified by reading back, published by a rename.
//!
//! A snapshot is a directory `snap/<begin>/` with one file per group of stripes. It is *fuzzy*: it
//! holds every frame up to `begin` and some of those up to `end`. Entries carry their LSN, so
//! snapshot + log yield the exact state at any LSN from `end` on. The caller waits until the log is
//! durable up to `end` before it publishes.
//!
//! After a crash: an unfinished snapshot has a name that ends in `.tmp` and is removed at the next
//! start. A snapshot counts only when the MANIFEST names it, which is written after [`publish`].
//!
//! Not here: what the entries are and when a snapshot is due (`engine`).

pub(crate) mod reader;
pub(crate) mod writer;

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::{Error, Result},
    format::file_name::{self, COPY, LOST_DIR, SNAP_DIR, TMP},
    vfs::Vfs,
};

/// The directory of a published snapshot.
pub fn path(data_dir: &Path, begin: u64) -> PathBuf {
    data_dir.join(SNAP_DIR).join(file_name::snapshot(begin))
}

/// The directory of an unfinished one.
pub(crate) fn unfinished_path(data_dir: &Path, begin: u64) -> PathBuf {
    data_dir.join(SNAP_DIR).join(file_name::snapshot(begin) + TMP)
}

/// The directory of one that is copied from another node.
pub(crate) fn copy_path(data_dir: &Path, begin: u64) -> PathBuf {
    data_dir.join(SNAP_DIR).join(file_name::snapshot(begin) + COPY)
}

/// Renames the finished snapshot in the directory `from` to its final name. Durable when it returns; a power cut
/// before leaves the old name or the new one, and the MANIFEST names neither yet.
///
/// # Errors
/// `Io`: the snapshot is not published.
pub(crate) fn publish(vfs: &dyn Vfs, data_dir: &Path, from: &Path, begin: u64) -> Result<()> {
    let to = path(data_dir, begin);
    let publish = || {
        vfs.sync_dir(from)?;
        vfs.rename(from, &to)?;
        vfs.sync_dir(&data_dir.join(SNAP_DIR))
    };
    publish().map_err(|e| Error::io(format!("cannot publish a snapshot dir={}", to.display()), e))
}

/// Moves a damaged snapshot to `lost/`, if it is there. Durable when it returns.
///
/// # Errors
/// `Io`: it is where it was.
pub(crate) fn set_aside(vfs: &dyn Vfs, data_dir: &Path, begin: u64) -> Result<()> {
    let from = path(data_dir, begin);
    let to = data_dir.join(LOST_DIR).join(file_name::snapshot(begin) + "-snapshot");
    let moved = match vfs.rename(&from, &to) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        outcome => outcome,
    };
    moved
        .and_then(|()| vfs.sync_dir(&data_dir.join(LOST_DIR)))
        .and_then(|()| vfs.sync_dir(&data_dir.join(SNAP_DIR)))
        .map_err(|e| Error::io(format!("cannot set a damaged snapshot aside dir={}", from.display()), e))
}

/// Removes a snapshot directory, if it is there.
///
/// # Errors
/// The error of the file system; some files may already be removed.
pub(crate) fn remove(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let entries = match vfs.list(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        outcome => outcome?,
    };
    for entry in entries {
        vfs.remove_file(&dir.join(entry.name))?;
    }
    vfs.remove_dir(dir)
}
