//! Makes data directories from a backup: one for a server or a replica set, and `set-N` for each set of a cluster.

#![expect(clippy::disallowed_methods, reason = "directories of the operator, not of the engine")]

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use emberkeep_storage::{
    Components, Lsn, UnixMillis,
    internal::{
        Archive, PointInTime, Position, format::file_name::MANIFESTS, offline::LOST_AND_FOUND, vfs::os::OsVfs,
    },
};

use super::{
    bucket,
    directory::Directory,
    file,
    location::Location,
    progress::Progress,
    writer::{Shelf, Written, no_cluster, set_dir},
};
use crate::{
    error::{Code, Error, Result},
    node::role::{origin::Origin, restored},
    placement::FIRST,
    tool::{create_dir, dir_of},
};

/// The working directory of a restore, inside its target.
const UNFINISHED: &str = "restore.unfinished";

/// Refuses a data directory that an interrupted restore has not completed, also as `set-N` of a cluster.
pub(crate) fn check_restored(dir: &Path) -> Result<()> {
    let is_complete = MANIFESTS.iter().any(|name| dir.join(name).exists());
    let is_of_cluster = dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"set-"));
    let target = if is_of_cluster && !dir.exists() { dir_of(dir) } else { dir };
    if is_complete || !target.join(UNFINISHED).exists() {
        return Ok(());
    }
    let what = "a restore into this directory was interrupted: run it again";
    Err(Error::new(Code::Unsupported, format!("{what}, dir={}", target.display())))
}

/// The result of a restore.
#[derive(Debug)]
pub(crate) struct Restored {
    /// The end of the log. For a cluster, the end of the first set's log.
    pub position: Position,
    /// The time of the state. Zero if nothing was ever written.
    pub at: UnixMillis,
    /// The directories of a cluster, the first set first. Empty: the target itself is the data directory.
    pub sets: Vec<PathBuf>,
}

/// Restores a backup into `to`, which must be missing or empty. `set`: only that set of a cluster, as a detached copy.
pub(crate) fn restore_from(
    from: &Location,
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
    // Not in `to` itself, where a server would accept a partial log. Not beside it: `to` may be a mount point, and a server would
    // start empty there after an interruption.
    let unfinished = to.join(UNFINISHED);
    let remove = || match fs::remove_dir_all(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(failed(e)),
        _ => Ok(()),
    };
    remove()?;
    create_dir(to).and_then(|()| create_dir(&unfinished)).map_err(failed)?;
    let written = write(from, &unfinished, at, set, progress).map_err(|error| match error.code() {
        Code::StorageFull => {
            Error::new(Code::Io, format!("{} has no room for the backup: {}", to.display(), error.detail()))
        }
        _ => error,
    });
    let (position, at, map) = match written {
        Ok(written) => written,
        Err(error) => {
            remove()?;
            if !exists {
                fs::remove_dir(to).map_err(failed)?;
            }
            return Err(error);
        }
    };
    move_up(&unfinished, to).and_then(|()| fs::File::open(dir_of(to))?.sync_all()).map_err(failed)?;
    Ok(Restored {
        position,
        at,
        sets: map.iter().flat_map(|map| map.sets.keys()).map(|set| set_dir(to, *set)).collect(),
    })
}

fn write(
    from: &Location,
    to: &Path,
    at: PointInTime,
    set: Option<u16>,
    progress: &Progress<'_>,
) -> Result<Written> {
    let written = match from {
        Location::Path(path) if path.is_file() && at != PointInTime::Last => {
            return Err(Error::invalid("a backup in one file has only one moment: leave out --at"));
        }
        Location::Path(path) if path.is_file() => file::unpack(path, to, set, progress)?,
        Location::Path(path) => {
            let mut directory = Directory::read(path)?;
            let written = take(&mut directory, to, at, set, progress);
            let closed = directory.close();
            written.and_then(|written| closed.map(|()| written))?
        }
        Location::Bucket(url) => take(&mut bucket::Reading::open(url)?, to, at, set, progress)?,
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
        let set = set.unwrap_or(FIRST);
        let lag = catalog.clock_lag(set);
        let at = if let PointInTime::Time(time) = at { PointInTime::Time(lag.to_log(time)) } else { at };
        let (position, at) = restore_set(shelf, set, at, to, progress)?;
        return Ok((position, lag.to_system(at), None));
    };
    let mut ends = Vec::new();
    for (set, end) in &point.ends {
        ends.push(restore_set(shelf, *set, PointInTime::Frame(Lsn(*end)), &set_dir(to, *set), progress)?.0);
    }
    Ok((ends[0], UnixMillis(point.at), Some(map)))
}

/// Restores one data directory, with the format version that its source had at that moment.
fn restore_set(
    shelf: &mut impl Shelf,
    set: u16,
    at: PointInTime,
    to: &Path,
    progress: &Progress<'_>,
) -> Result<(Position, UnixMillis)> {
    let (position, at) = shelf.restore(set, at, to, progress)?;
    if let Some(version) = shelf.catalog().format(set, position.lsn) {
        let upgrade = || {
            let data = Archive::open(to, Components::os()?, None)?;
            data.upgrade_format_to(version).and_then(|()| data.close())
        };
        upgrade().map_err(Error::from_engine)?;
    }
    Ok((position, at))
}

/// Moves a complete data directory into its parent. The MANIFEST goes last: after a power cut there is all data, or no MANIFEST.
fn move_up(from: &Path, to: &Path) -> io::Result<()> {
    let (manifests, others): (Vec<_>, Vec<_>) =
        names_in(from)?.into_iter().partition(|name| MANIFESTS.iter().any(|manifest| name == manifest));
    for names in [others, manifests] {
        names.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name)))?;
        fs::File::open(to)?.sync_all()?;
    }
    fs::remove_dir(from)
}

fn names_in(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}
