//! Makes data directories from a backup: one for a server or a replica set, and `set-N` for each set of a cluster.

#![expect(clippy::disallowed_methods, reason = "directories of the operator, not of the engine")]

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use emberkeep_storage::{Lsn, PointInTime, Position, UnixMillis, offline::LOST_AND_FOUND, vfs::os::OsVfs};

use super::{
    bucket,
    directory::Directory,
    file,
    place::Place,
    progress::Progress,
    writer::{Shelf, Written, no_cluster, set_dir},
};
use crate::{
    node::{
        error::{Code, Error, Result},
        role::{origin::Origin, restored},
    },
    placement::FIRST,
    tool::dir_of,
};

/// Where a restore works inside an existing directory. A server refuses a directory with this entry and no MANIFEST.
pub(crate) const UNFINISHED: &str = "restore.unfinished";

/// What a restore has made.
#[derive(Debug)]
pub(crate) struct Restored {
    /// The end of the log, of a cluster that of the first set.
    pub position: Position,
    /// The time of the state. Zero if nothing was ever written.
    pub at: UnixMillis,
    /// The directories of a cluster, the first set first. Empty: the target itself is the data directory.
    pub sets: Vec<PathBuf>,
}

/// Restores a backup into `to`, which must be missing or empty. `set`: only that set of a cluster, as a detached copy.
pub(crate) fn restore_from(
    from: &Place,
    to: &Path,
    at: PointInTime,
    set: Option<u16>,
    progress: &Progress<'_>,
) -> Result<Restored> {
    let failed = |e: io::Error| Error::new(Code::Io, format!("cannot write dir={}: {e}", to.display()));
    let exists = to.is_dir();
    if exists && names_in(to).map_err(failed)?.iter().any(|name| name != LOST_AND_FOUND && name != UNFINISHED)
    {
        return Err(Error::invalid(format!(
            "the target of a restore must be a new or empty directory, dir={}",
            to.display()
        )));
    }
    // The directory gets its name when it is complete: a start would accept a partial log.
    let mut sibling = to.components().as_path().as_os_str().to_owned();
    sibling.push(".unfinished");
    // An existing directory may be a mount point, which no rename can replace or cross.
    let unfinished = if exists { to.join(UNFINISHED) } else { PathBuf::from(sibling) };
    let remove = || match fs::remove_dir_all(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed(e)),
        _ => Ok(()),
    };
    remove()?;
    fs::create_dir_all(&unfinished).map_err(failed)?;
    let written = write(from, &unfinished, at, set, progress).map_err(|error| match error.code() {
        Code::StorageFull => {
            Error::new(Code::Io, format!("{} has no room for the backup: {}", to.display(), error.detail()))
        }
        _ => error,
    });
    let (position, at, map) = match written {
        Ok(written) => written,
        Err(error) => return remove().and(Err(error)),
    };
    let publish = || {
        if exists {
            return move_up(&unfinished, to);
        }
        fs::rename(&unfinished, to)?;
        fs::File::open(dir_of(to))?.sync_all()
    };
    publish().map_err(failed)?;
    Ok(Restored {
        position,
        at,
        sets: map.iter().flat_map(|map| map.sets.keys()).map(|set| set_dir(to, *set)).collect(),
    })
}

fn write(
    from: &Place,
    to: &Path,
    at: PointInTime,
    set: Option<u16>,
    progress: &Progress<'_>,
) -> Result<Written> {
    let written = match from {
        Place::Path(path) if path.is_file() && at != PointInTime::Last => {
            return Err(Error::invalid("a backup in one file has only one moment: leave out --at"));
        }
        Place::Path(path) if path.is_file() => file::unpack(path, to, set, progress)?,
        Place::Path(path) => {
            let mut directory = Directory::read(path)?;
            let written = take(&mut directory, to, at, set, progress);
            let closed = directory.close();
            written.and_then(|written| closed.map(|()| written))?
        }
        Place::Bucket(url) => take(&mut bucket::Reading::open(url)?, to, at, set, progress)?,
    };
    let Some(map) = &written.2 else { return Origin::restored().save(&OsVfs, to, None).map(|()| written) };
    let map = restored::new_cluster(map);
    for set in map.sets.keys() {
        Origin::restored().save(&OsVfs, &set_dir(to, *set), None)?;
        restored::save(&OsVfs, &set_dir(to, *set), *set, &map)?;
    }
    Ok(written)
}

fn take(
    shelf: &mut impl Shelf,
    to: &Path,
    at: PointInTime,
    set: Option<u16>,
    progress: &Progress<'_>,
) -> Result<Written> {
    let catalog = shelf.catalog();
    if set.is_some() && catalog.alone_until.is_none() {
        return Err(no_cluster());
    }
    if catalog.is_stored
        && catalog.current_at == 0
        && catalog.alone_until.is_none()
        && at == PointInTime::Last
    {
        return Err(Error::new(
            Code::TooOld,
            "no backup was completed there: run it again, or restore an earlier moment with --at",
        ));
    }
    let point = if set.is_none() { catalog.point(at)? } else { None };
    let Some((point, map)) = point.map(|(point, map)| (point.clone(), map.clone())) else {
        let (position, at) = shelf.restore(set.unwrap_or(FIRST), at, to, progress)?;
        return Ok((position, at, None));
    };
    let mut ends = Vec::new();
    for (set, end) in &point.ends {
        ends.push(shelf.restore(*set, PointInTime::Frame(Lsn(*end)), &set_dir(to, *set), progress)?.0);
    }
    Ok((ends[0], UnixMillis(point.at), Some(map)))
}

/// Moves a complete data directory into its parent. The MANIFEST is a file and the data is in folders, so folders go first: after a
/// power cut there is all data, or no MANIFEST.
fn move_up(from: &Path, to: &Path) -> io::Result<()> {
    let (folders, files): (Vec<_>, Vec<_>) =
        names_in(from)?.into_iter().partition(|name| from.join(name).is_dir());
    for names in [folders, files] {
        names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
        fs::File::open(to)?.sync_all()?;
    }
    fs::remove_dir(from)
}

fn names_in(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}
