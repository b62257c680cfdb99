//! Moves the files of a damaged member of a replica set to `lost/`, so that its directory can take a new copy of the data.
//!
//! Not here: the proof that the other members have everything, which the caller must have.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::{Error, Result},
    format::file_name::{LOST_AND_FOUND, LOST_DIR, MANIFESTS, SET_DIR, SNAP_DIR, WAL_DIR},
    lock::{self, Purpose},
    vfs::{DirEntry, DirLock, Vfs, remove_if_there},
};

/// Locks a data directory without opening it.
///
/// # Errors
/// `Locked`, `Io`.
pub fn lock_directory(vfs: &dyn Vfs, data_dir: &Path) -> Result<Box<dyn DirLock>> {
    lock::lock(vfs, data_dir, Purpose::Write)
}

/// A directory in `lost/` for the data and the ledger of one member.
#[derive(Debug)]
pub struct Quarantine<'a> {
    vfs: &'a dyn Vfs,
    data_dir: &'a Path,
    dir: PathBuf,
}

impl<'a> Quarantine<'a> {
    /// The directory for the member with this id. It need not exist.
    pub fn of(vfs: &'a dyn Vfs, data_dir: &'a Path, id: u64) -> Self {
        Quarantine { vfs, data_dir, dir: data_dir.join(LOST_DIR).join(format!("{id:016x}-damaged")) }
    }

    /// Creates the directory, and `lost/` if that is missing.
    ///
    /// # Errors
    /// `Io`, `DiskFull`.
    pub fn prepare(&self) -> Result<()> {
        self.create(&self.data_dir.join(LOST_DIR))
            .and_then(|()| self.create(&self.dir))
            .map_err(|e| self.failed(e))
    }

    /// Locks the data directory, and moves the MANIFEST, the snapshots, the log and the ledger here. Files on another file system
    /// are deleted instead. Durable when it returns; repeat it after a crash.
    ///
    /// # Errors
    /// `Locked`; `Io`: some may have moved.
    pub fn fill(&self) -> Result<()> {
        let _lock = lock_directory(self.vfs, self.data_dir)?;
        self.prepare()?;
        let mut entries = self.vfs.list(self.data_dir).map_err(|e| self.failed(e))?;
        entries.retain(|entry| {
            MANIFESTS.iter().chain(&[SNAP_DIR, WAL_DIR, SET_DIR]).any(|name| entry.name == *name)
        });
        self.move_all(&entries, self.data_dir, &self.dir).map_err(|e| self.failed(e))
    }

    /// Deletes all files but `kept`, whose path is relative to the data directory.
    ///
    /// # Errors
    /// `Io`.
    pub fn trim(&self, kept: &Path) -> Result<()> {
        match self.remove_below(&self.dir, &self.dir.join(kept)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                Err(Error::io(format!("cannot delete replaced data dir={}", self.dir.display()), e))
            }
            _ => Ok(()),
        }
    }

    fn failed(&self, error: io::Error) -> Error {
        Error::io(format!("cannot set the damaged data aside dir={}", self.dir.display()), error)
    }

    fn move_all(&self, entries: &[DirEntry], from: &Path, to: &Path) -> io::Result<()> {
        // The folders at the top stay, because they may be mount points or links.
        let is_top = from == self.data_dir;
        for entry in entries.iter().filter(|entry| entry.name != LOST_AND_FOUND) {
            let (source, target) = (from.join(&entry.name), to.join(&entry.name));
            if entry.is_dir || is_top && !entry.is_file {
                self.create(&target)?;
                self.move_all(&self.vfs.list(&source)?, &source, &target)?;
                if !is_top {
                    self.vfs.remove_dir(&source)?;
                }
                continue;
            }
            // After a power cut both names may lead to the file, and then a rename does nothing.
            remove_if_there(self.vfs, &target)?;
            match self.vfs.rename(&source, &target) {
                Err(e) if e.kind() == io::ErrorKind::CrossesDevices => self.vfs.remove_file(&source)?,
                moved => moved?,
            }
        }
        self.vfs.sync_dir(to).and_then(|()| self.vfs.sync_dir(from))
    }

    fn create(&self, dir: &Path) -> io::Result<()> {
        match self.vfs.create_dir(dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            _ => self.vfs.sync_dir(dir.parent().expect("it is in the data directory")),
        }
    }

    fn remove_below(&self, dir: &Path, kept: &Path) -> io::Result<()> {
        for entry in self.vfs.list(dir)? {
            match dir.join(&entry.name) {
                path if entry.is_dir => self.remove_below(&path, kept)?,
                path if path == kept => {}
                path => self.vfs.remove_file(&path)?,
            }
        }
        if self.vfs.list(dir)?.is_empty() { self.vfs.remove_dir(dir) } else { Ok(()) }
    }
}
