//! The restore code that directories and buckets share.

use std::path::{Path, PathBuf};

use emberkeep_storage::{
    Components, UnixMillis,
    internal::{Archive, DataSet, PointInTime, Position, SnapshotCopy},
};

use super::{catalog::Catalog, progress::Progress};
use crate::{
    error::{Code, Error, Result},
    placement::Map,
};

/// The end of the log, the time of the state, and the map if a cluster was restored.
pub(super) type Written = (Position, UnixMillis, Option<Map>);

/// A backup from which any set can be restored by itself.
pub(super) trait Shelf {
    fn catalog(&self) -> &Catalog;

    /// Restores one set. The times in the arguments and in the result are log times.
    fn restore(
        &mut self,
        set: u16,
        at: PointInTime,
        to: &Path,
        progress: &Progress<'_>,
    ) -> Result<(Position, UnixMillis)>;
}

pub(super) fn no_cluster() -> Error {
    Error::invalid("this is the backup of one server or set: leave out --set")
}

pub(super) fn set_dir(dir: &Path, set: u16) -> PathBuf {
    dir.join(format!("set-{set}"))
}

/// Writes a data directory from a snapshot and the frames behind it, and checks both.
pub(super) struct Writer<'a> {
    archive: Archive,
    copy: Option<SnapshotCopy>,
    progress: &'a Progress<'a>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(to: &Path, of: DataSet, progress: &'a Progress<'a>) -> Result<Writer<'a>> {
        let archive = Components::os().and_then(|components| Archive::open(to, components, Some(of)));
        Ok(Writer { archive: archive.map_err(Error::from_engine)?, copy: None, progress })
    }

    pub(super) fn format(&self, version: u16) -> Result<()> {
        self.archive.upgrade_format_to(version).map_err(Error::from_engine)
    }

    pub(super) fn snapshot(&mut self, description: &[u8]) -> Result<()> {
        self.copy = Some(self.archive.copy_snapshot(description).map_err(Error::from_engine)?);
        Ok(())
    }

    /// Appends the next bytes of the snapshot's files.
    pub(super) fn piece(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.progress.add(bytes.len() as u64);
        while !bytes.is_empty() {
            let too_long = || damaged("its snapshot is too long");
            let copy = self.copy.as_mut().ok_or_else(too_long)?;
            let (.., left) = copy.missing().ok_or_else(too_long)?;
            let (now, rest) = bytes.split_at(bytes.len().min(usize::try_from(left).unwrap_or(usize::MAX)));
            copy.write(now).map_err(Error::from_engine)?;
            bytes = rest;
        }
        Ok(())
    }

    /// Appends frames up to `at`. Returns false if they go beyond it.
    pub(super) fn frames(&mut self, frames: &[u8], at: PointInTime) -> Result<bool> {
        self.end_snapshot()?;
        self.progress.add(frames.len() as u64);
        self.archive.follow_until(frames, at).map_err(Error::from_engine)
    }

    fn end_snapshot(&mut self) -> Result<()> {
        match self.copy.take() {
            Some(copy) if copy.missing().is_some() => Err(damaged("its snapshot is incomplete")),
            Some(copy) => copy.finish(&|_| {}).map(drop).map_err(Error::from_engine),
            None => Ok(()),
        }
    }

    /// Returns the position of the last frame, and its time.
    pub(super) fn finish(mut self) -> Result<(Position, UnixMillis)> {
        self.end_snapshot()?;
        let position = self.archive.position().map_err(Error::from_engine)?;
        if self
            .archive
            .snapshots()
            .map_err(Error::from_engine)?
            .iter()
            .any(|snapshot| snapshot.end > position.lsn)
        {
            return Err(damaged("its log ends before its snapshot does"));
        }
        let last_at = self.archive.last_frame_at();
        self.archive.close().map(|()| (position, last_at)).map_err(Error::from_engine)
    }
}

fn damaged(why: &str) -> Error {
    Error::new(Code::CorruptRecord, format!("the backup is damaged: {why}"))
}
