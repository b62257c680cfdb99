//! The SSD tier: a scratch file for values that do not fit into memory.
//!
//! Snapshots and the log keep every value, so this file is never synced, has no format, and is created anew at each startup. It holds
//! only the bytes of values. Their positions and checksums are in memory.
//!
//! | file | holds |
//! |---|---|
//! | `settings` | what an operator chooses |
//! | `extent` | the pages of the file, and which values use them |
//! | `file` | writes and checked reads |
//! | `readers` | the threads that read |
//! | `pressure` | the limit of resident bytes, and the writers that wait for it |
//!
//! Not here: which values spill (`index::spill`), and how they come back (`index::pins`).

pub(crate) mod extent;
mod file;
pub(crate) mod pressure;
pub(crate) mod readers;
mod settings;

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

pub use self::settings::TierSettings;
use self::{file::ValueFile, pressure::Pressure, readers::Readers};
use crate::{
    clock::Clock,
    error::{Error, ErrorKind, Result},
    halt::Halt,
    vfs::{DirLock, Vfs},
};

/// An open tier.
#[derive(Debug)]
pub(crate) struct Tier {
    pub settings: TierSettings,
    pub file: Arc<ValueFile>,
    pub readers: Readers,
    pub pressure: Pressure,
    limits: Mutex<Limits>,
    /// `None` once it is closed.
    dir_lock: Mutex<Option<Box<dyn DirLock>>>,
}

/// The resident limits that operators have set. The one in force may be lower.
#[derive(Debug)]
pub(crate) struct Limits {
    pub own: u64,
    /// The limit of the next startup.
    pub startup: u64,
    /// The lowest limit of the other members.
    pub peers: u64,
}

impl Tier {
    /// Locks its directory, and replaces the file of an earlier run. Without `has_threads`, callers read by themselves.
    ///
    /// # Errors
    /// `Invalid` settings; `Locked`; `Io` or `DiskFull`.
    pub(crate) fn open(
        settings: TierSettings,
        vfs: &Arc<dyn Vfs>,
        clock: &Arc<dyn Clock>,
        halt: &Halt,
        has_threads: bool,
    ) -> Result<Tier> {
        settings.validate()?;
        let dir = settings.own_dir();
        let failed = |e| file::failure("cannot create the tier", &dir, &e);
        create_dirs(&**vfs, &dir).map_err(failed)?;
        let dir_lock =
            vfs.lock(&dir.join(crate::format::file_name::LOCK)).map_err(failed)?.ok_or_else(|| {
                Error::new(
                    ErrorKind::Locked,
                    format!(
                        "another process is using the tier: give each node a directory of its own, dir={}",
                        dir.display()
                    ),
                )
            })?;
        let file =
            Arc::new(ValueFile::create(&settings, vfs.clone(), clock.clone(), halt.clone()).map_err(failed)?);
        let readers = Readers::start(file.clone(), has_threads).map_err(failed)?;
        Ok(Tier {
            pressure: Pressure::new(settings.max_resident),
            limits: Mutex::new(Limits {
                own: settings.max_resident,
                startup: settings.max_resident,
                peers: u64::MAX,
            }),
            settings,
            file,
            readers,
            dir_lock: Mutex::new(Some(dir_lock)),
        })
    }

    pub(crate) fn limits(&self) -> MutexGuard<'_, Limits> {
        lock(&self.limits)
    }

    /// Why values cannot be read or spilled at the moment.
    pub(crate) fn problem(&self) -> Option<Error> {
        self.file.hang().or_else(|| self.pressure.failure())
    }

    /// Wakes the threads that wait for the tier, and deletes its file unless that would hang.
    pub(crate) fn close(&self) {
        self.readers.stop();
        self.pressure.wake_spiller();
        self.pressure.wake_writers();
        let dir_lock = lock(&self.dir_lock).take();
        if dir_lock.is_some() && self.file.hang().is_none() {
            self.file.remove();
        }
    }
}

impl Drop for Tier {
    fn drop(&mut self) {
        self.close();
    }
}

fn create_dirs(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    match (vfs.create_dir(dir), dir.parent()) {
        (Err(e), Some(parent)) if e.kind() == io::ErrorKind::NotFound => {
            create_dirs(vfs, parent).and_then(|()| vfs.create_dir(dir))
        }
        (Err(e), _) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        (created, _) => created,
    }
}

/// These locks are leaves and cover no I/O, so the concurrency tests have nothing to explore in them.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}
