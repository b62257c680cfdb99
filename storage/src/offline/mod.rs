//! Tools for a data directory that is not served: they list, verify and repair it.
//!
//! Most of them change nothing and do not hold the lock of the directory, so a start never waits
//! for a tool. Only [`repair`] holds the lock. Each reader checks afterwards that it saw one state
//! of the directory: every start, rotation and snapshot writes the MANIFEST, so nothing has changed
//! if the MANIFEST is the same and no process holds the lock.
//!
//! `wal::recover` alone decides whether a log is sound, as at a start.
//!
//! Not here: how it is shown, and exit codes.

pub(crate) mod content;
pub(crate) mod inspect;
pub(crate) mod repair;
pub(crate) mod salvage;
pub(crate) mod segments;
pub(crate) mod snapshots;
pub(crate) mod statistics;
pub(crate) mod verify;
pub(crate) mod walk;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use crate::format::{
    file_name::LOST_AND_FOUND,
    frame::Kind,
    op::{Encoding, Op},
    payload::Payload,
};
use crate::{
    error::{Error, ErrorKind, Result},
    format::{
        file_name::{self, MANIFESTS, SNAP_DIR, WAL_DIR},
        manifest::Manifest,
    },
    lock::{Purpose, try_lock},
    manifest::{ManifestStore, Stage},
    vfs::Vfs,
    wal::recover::Source,
};

/// Receives the progress: bytes done, and bytes in all.
pub(crate) type Progress<'p> = &'p dyn Fn(u64, u64);

/// A data directory that is inspected.
#[derive(Debug)]
pub struct Directory {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    manifest: Manifest,
    warning: Option<String>,
    in_use: bool,
}

impl Directory {
    /// Reads the MANIFEST, and finds out whether another process has the directory open. Creates nothing.
    ///
    /// To find out, it takes the lock for a moment. A server that starts in this moment is refused.
    ///
    /// # Errors
    /// `Unsupported` if this is not a data directory, is of a newer version or [`needs_migration`], `Corrupt` if
    /// its MANIFEST is damaged or missing, `Io`.
    pub fn open(vfs: Arc<dyn Vfs>, path: &Path) -> Result<Directory> {
        let (manifest, warning) = load(&vfs, path)?;
        let in_use = try_lock(&*vfs, path, Purpose::Look)?.is_none();
        Ok(Directory { vfs, path: path.to_owned(), manifest, warning, in_use })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// What it must contain.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// What was wrong with one generation of the MANIFEST while the other one is whole.
    pub fn warning(&self) -> Option<&str> {
        self.warning.as_deref()
    }

    /// Another process has it open, most likely a server: files come and go, and the last segment grows.
    pub fn in_use(&self) -> bool {
        self.in_use
    }

    pub(crate) fn vfs(&self) -> &dyn Vfs {
        &*self.vfs
    }

    pub(crate) fn source(&self) -> Source<'_> {
        Source { vfs: &*self.vfs, data_dir: &self.path, manifest: &self.manifest }
    }

    /// Whether the directory is unchanged since it was opened. A server that holds it may still
    /// have written to the last segment.
    pub(crate) fn unchanged(&self) -> Result<bool> {
        let now = Directory::open(self.vfs.clone(), &self.path)?;
        Ok(now.manifest == self.manifest && now.in_use == self.in_use)
    }
}

/// Whether a directory has the format of the first release (early version 1), or its migration is unfinished. The
/// tools refuse it until an engine has opened it. False if its MANIFEST cannot be read.
pub fn needs_migration(vfs: &Arc<dyn Vfs>, path: &Path) -> bool {
    matches!(ManifestStore::load_any(vfs, path), Ok(Some((store, _))) if store.stage() != Stage::Current)
}

fn load(vfs: &Arc<dyn Vfs>, path: &Path) -> Result<(Manifest, Option<String>)> {
    vfs.list(path)
        .map_err(|e| Error::io(format!("cannot read the data directory dir={}", path.display()), e))?;
    if let Some((store, warning)) = ManifestStore::load(vfs, path)? {
        return Ok((store.current().clone(), warning));
    }
    for (dir, is_data) in [
        (WAL_DIR, (|name| file_name::parse_segment(name).is_some()) as fn(&str) -> bool),
        (SNAP_DIR, |name| file_name::parse_snapshot(name).is_some()),
    ] {
        let names = match vfs.list(&path.join(dir)) {
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => continue,
            names => {
                names.map_err(|e| Error::io(format!("cannot read dir={}", path.join(dir).display()), e))?
            }
        };
        if let Some(entry) = names.iter().find(|e| is_data(&e.name)) {
            let what = format!("the MANIFEST is missing and there is data holds={dir}/{}", entry.name);
            return Err(Error::corrupt(path.join(MANIFESTS[0]), 0, what));
        }
    }
    let what = format!("this is not a data directory: it has no MANIFEST dir={}", path.display());
    Err(Error::new(ErrorKind::Unsupported, what))
}
