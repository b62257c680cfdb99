//! The staging directory of the new log, and the move from there into `wal/`. Every step can be repeated.
//!
//! Staging is inside `wal/`, so no rename crosses a file system if `wal/` or the data directory is a mount point. It has
//! a `wal/` of its own, so that the code of a startup can read it.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::{Error, Result},
    format::{
        file_name::{self, MIGRATION_DIR, WAL_DIR, segment_path},
        manifest::SegmentMeta,
        segment::SEGMENT_HEADER_LEN,
    },
    vfs::Vfs,
};

fn staging(data_dir: &Path) -> PathBuf {
    data_dir.join(WAL_DIR).join(MIGRATION_DIR)
}

/// Creates an empty, durable staging directory in place of an earlier one, and returns it.
pub(super) fn create_staging(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<PathBuf> {
    remove_staging(vfs, data_dir)?;
    let mut parent = data_dir.to_owned();
    for name in [WAL_DIR, MIGRATION_DIR, WAL_DIR] {
        ignore(io::ErrorKind::AlreadyExists, vfs.create_dir(&parent.join(name)))?;
        vfs.sync_dir(&parent)?;
        parent.push(name);
    }
    Ok(staging(data_dir))
}

/// Removes the staging directory, if there is one.
pub(super) fn remove_staging(vfs: &dyn Vfs, data_dir: &Path) -> io::Result<()> {
    let staging = staging(data_dir);
    for first_lsn in segments_in(vfs, &staging)?.into_keys() {
        vfs.remove_file(&segment_path(&staging, first_lsn))?;
    }
    ignore(io::ErrorKind::NotFound, vfs.remove_dir(&staging.join(WAL_DIR)))?;
    ignore(io::ErrorKind::NotFound, vfs.remove_dir(&staging))
}

/// Checks that every new segment is staged or in place, before an old one is deleted.
///
/// # Errors
/// `Corrupt` or `Io`.
pub(super) fn check(vfs: &dyn Vfs, data_dir: &Path, new: &[SegmentMeta]) -> Result<()> {
    let list = |dir: &Path| {
        segments_in(vfs, dir).map_err(|e| Error::io(format!("cannot list the log dir={}", dir.display()), e))
    };
    let staging = staging(data_dir);
    let mut lengths = list(data_dir)?;
    lengths.extend(list(&staging)?);
    let is_there = |s: &SegmentMeta| lengths.get(&s.first_lsn) == Some(&s.end.max(SEGMENT_HEADER_LEN as u64));
    let Some(missing) = new.iter().find(|segment| !is_there(segment)) else { return Ok(()) };
    let what = "a log segment of the interrupted migration from early version 1 is missing or incomplete: put it back, \
                or restore a copy of the directory";
    Err(Error::corrupt(segment_path(&staging, missing.first_lsn), 0, what))
}

/// Leaves only the new segments in `wal/`. Durable when it returns.
pub(super) fn replace_log(vfs: &dyn Vfs, data_dir: &Path, new: &[SegmentMeta]) -> io::Result<()> {
    let (staging, wal) = (staging(data_dir), data_dir.join(WAL_DIR));
    for first_lsn in segments_in(vfs, &staging)?.into_keys() {
        vfs.rename(&segment_path(&staging, first_lsn), &segment_path(data_dir, first_lsn))?;
    }
    vfs.sync_dir(&wal)?;
    ignore(io::ErrorKind::NotFound, vfs.sync_dir(&staging.join(WAL_DIR)))?;
    for first_lsn in segments_in(vfs, data_dir)?.into_keys() {
        if new.iter().all(|segment| segment.first_lsn != first_lsn) {
            vfs.remove_file(&segment_path(data_dir, first_lsn))?;
        }
    }
    remove_staging(vfs, data_dir)?;
    vfs.sync_dir(&wal)
}

/// The lengths of the segments in the `wal/` of a directory, by their first LSN.
fn segments_in(vfs: &dyn Vfs, dir: &Path) -> io::Result<BTreeMap<u64, u64>> {
    let entries = ignore(io::ErrorKind::NotFound, vfs.list(&dir.join(WAL_DIR)))?;
    Ok(entries.iter().filter_map(|entry| Some((file_name::parse_segment(&entry.name)?, entry.len))).collect())
}

fn ignore<T: Default>(kind: io::ErrorKind, outcome: io::Result<T>) -> io::Result<T> {
    outcome.or_else(|e| if e.kind() == kind { Ok(T::default()) } else { Err(e) })
}
