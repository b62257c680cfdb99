//! Sets data aside that is no longer wanted, instead of deleting it: moves it to a directory in `lost/`, which is a data
//! directory of its own. So the place is free for a copy.
//!
//! The MANIFEST moves first. If the power fails before that, the data is still in its place; if later, the next copy to this
//! place moves the rest.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    error::{Error, Result},
    format::file_name::{LOST_DIR, MANIFESTS, SNAP_DIR, WAL_DIR},
    lsn::Lsn,
    vfs::Vfs,
};

/// The end of the name of a directory in `lost/` that holds data which was set aside.
const DISCARDED: &str = "-discarded";

/// Moves all data of a directory that is locked and not open. `last` is its last frame, and names the new directory,
/// which is returned.
///
/// # Errors
/// `Io`: some of it may have moved.
pub(crate) fn set_aside(vfs: &dyn Vfs, data_dir: &Path, last: Lsn) -> Result<PathBuf> {
    let lost = data_dir.join(LOST_DIR);
    // Data with the same last frame may have been set aside before. It must not be overwritten.
    let holds_data = |dir: &PathBuf| {
        vfs.list(dir).is_ok_and(|there| there.iter().any(|entry| [SNAP_DIR, WAL_DIR].contains(&&*entry.name)))
    };
    let name = |n: u64| if n == 0 { String::new() } else { format!("-{n}") };
    let mut dirs = (0..).map(|n| lost.join(format!("{:020}{}{DISCARDED}", last.0, name(n))));
    let to = dirs.find(|dir| !holds_data(dir)).expect("numbers do not run out");
    let create = || match vfs.create_dir(&to) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => vfs.sync_dir(&lost),
    };
    create().and_then(|()| move_data(vfs, data_dir, &to)).map_err(|e| cannot_set_aside(&to, e))?;
    Ok(to)
}

/// Moves the data that exists to the directory `to`. Once the MANIFEST has moved, an interrupted move can be finished: see
/// [`finish_setting_aside`].
fn move_data(vfs: &dyn Vfs, data_dir: &Path, to: &Path) -> io::Result<()> {
    for names in [MANIFESTS, [SNAP_DIR, WAL_DIR]] {
        for name in names {
            match vfs.rename(&data_dir.join(name), &to.join(name)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        vfs.sync_dir(to)?;
        vfs.sync_dir(data_dir)?;
    }
    Ok(())
}

/// Finishes a [`set_aside`] that a power cut interrupted after the MANIFEST had moved. To be called before a directory
/// without a MANIFEST becomes a copy.
///
/// # Errors
/// `Io`.
pub(crate) fn finish_setting_aside(vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    let lost = data_dir.join(LOST_DIR);
    let names = |dir: &Path| match vfs.list(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.map(|entries| entries.into_iter().map(|entry| entry.name).collect::<Vec<_>>()),
    };
    let finish = |to: &Path| {
        let there = names(to)?;
        let has = |name: &str| there.iter().any(|there| there == name);
        let is_begun = MANIFESTS.into_iter().any(has) && ![SNAP_DIR, WAL_DIR].into_iter().all(has);
        if is_begun { move_data(vfs, data_dir, to) } else { Ok(()) }
    };
    for name in names(&lost).map_err(|e| cannot_set_aside(&lost, e))? {
        if name.ends_with(DISCARDED) {
            let to = lost.join(name);
            finish(&to).map_err(|e| cannot_set_aside(&to, e))?;
        }
    }
    Ok(())
}

fn cannot_set_aside(to: &Path, e: io::Error) -> Error {
    Error::io(format!("cannot set the data aside dir={}", to.display()), e)
}
