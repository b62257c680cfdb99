//! A backup in a directory: an [`Archive`], and the catalog. In a cluster each set has an archive `set-N` in it. Only the archive
//! of a server that has become the first set stays where it was.

#![expect(clippy::disallowed_methods, reason = "a directory of the operator, not of the engine")]

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use emberkeep_storage::{
    Components, ErrorKind, Lsn, UnixMillis,
    internal::{
        Archive, PointInTime, Position, SnapshotCopy, Span, holds_data,
        vfs::{DirLock, Vfs as _, os::OsVfs},
    },
};

use super::{
    catalog::{self, Catalog, Point, covers, uncovered},
    copy::{Destination, Outcome, SNAPSHOT_AFTER},
    progress::Progress,
    source::Source,
    writer::{Shelf, set_dir},
};
use crate::{
    error::{Code, Error, Result},
    export::NewFile,
    node::replication::show_id,
    placement::{FIRST, Map},
    tool::{create_dir, create_parents},
};

const LOCK: &str = "BACKUP.lock";
/// The bytes of log between two syncs. A server on the same disk waits for each sync.
const SYNC_LEN: usize = 512 << 10;

pub(super) struct Directory {
    dir: PathBuf,
    catalog: Catalog,
    /// The archive of [`FIRST`] is the directory itself.
    first_is_root: bool,
    archives: BTreeMap<u16, Archive>,
    has_gap: bool,
    _lock: Option<Box<dyn DirLock>>,
}

impl Directory {
    /// Opens a backup to read it.
    pub(super) fn read(dir: &Path) -> Result<Directory> {
        let catalog = read_catalog(dir)?;
        let first_is_root = holds_data(&OsVfs, dir).map_err(Error::from_engine)? || catalog.of.is_none();
        Ok(Directory {
            dir: dir.to_owned(),
            catalog,
            first_is_root,
            archives: BTreeMap::new(),
            has_gap: false,
            _lock: None,
        })
    }

    /// Opens or creates the backup of one server or set.
    pub(super) fn for_one(dir: &Path) -> Result<Directory> {
        create_parents(dir).map_err(|e| unwritable(dir, &e))?;
        let directory = Directory::read(dir)?;
        if directory.catalog.of.is_some() {
            return Err(Error::new(
                Code::Fork,
                format!("{} holds the backup of a whole cluster: use another place", dir.display()),
            ));
        }
        Ok(directory)
    }

    /// Opens or creates the backup of a cluster. `None`: it holds one set, which is not the first one, and can take only that.
    pub(super) fn for_cluster(dir: &Path, cluster: &str) -> Result<Option<Directory>> {
        create_dir(dir).map_err(|e| unwritable(dir, &e))?;
        let mut directory = Directory::read(dir)?;
        directory.first_is_root = holds_data(&OsVfs, dir).map_err(Error::from_engine)?;
        // The catalog is read again under the lock, which is that of the archive if there is one.
        if directory.first_is_root {
            let root = directory.archive(FIRST, None)?.data_set().map_err(Error::from_engine)?;
            if show_id(root.id) != cluster && directory.catalog.of.is_none() {
                return directory.close().map(|()| None);
            }
        } else {
            let is_foreign = |entry: fs::DirEntry| {
                !["lost+found", LOCK, "BACKUP.tmp"].iter().any(|name| entry.file_name() == *name)
            };
            if directory.catalog.of.is_none()
                && fs::read_dir(dir).map_err(|e| unwritable(dir, &e))?.flatten().any(is_foreign)
            {
                return Err(Error::invalid(format!("{} is neither empty nor a backup", dir.display())));
            }
            let lock = OsVfs.lock(&dir.join(LOCK)).map_err(|e| unwritable(dir, &e))?;
            let is_running =
                || Error::new(Code::Behind, format!("another backup is writing to {}", dir.display()));
            directory._lock = Some(lock.ok_or_else(is_running)?);
        }
        directory.catalog = read_catalog(dir)?;
        directory.catalog.claim(cluster, true, &dir.display().to_string())?;
        directory.save().map(|()| Some(directory))
    }

    pub(super) fn close(self) -> Result<()> {
        self.archives.into_values().try_for_each(Archive::close).map_err(Error::from_engine)
    }

    fn path(&self, set: u16) -> PathBuf {
        if set == FIRST && self.first_is_root { self.dir.clone() } else { set_dir(&self.dir, set) }
    }

    /// Opens the archive of a set. With a `source`, creates it if it is missing.
    fn archive(&mut self, set: u16, source: Option<&Source>) -> Result<&Archive> {
        let dir = self.path(set);
        let place = match self.archives.entry(set) {
            Entry::Occupied(open) => return Ok(open.into_mut()),
            Entry::Vacant(place) => place,
        };
        let (of, components) =
            (source.map(Source::data_set).transpose()?, Components::os().map_err(Error::from_engine)?);
        let archive = Archive::open(&dir, components, of).map_err(|error| match (error.kind(), source) {
            (ErrorKind::Conflict, Some(source)) => {
                let what = "this backup is of another data set than that of the server, whose disk was lost or replaced. \
                            Keep the backup, and use another directory for this server";
                Error::new(Code::Fork, format!("{what}, dir={} server={}", dir.display(), source.address()))
            }
            _ => Error::from_engine(error),
        })?;
        Ok(place.insert(archive))
    }

    fn save(&self) -> Result<()> {
        let bytes = self.catalog.encode()?;
        let save = || {
            let mut file = NewFile::create(&OsVfs, &self.dir, catalog::NAME, "BACKUP.tmp")?;
            file.write_all(&bytes)?;
            file.publish()
        };
        save().map(drop).map_err(|e| unwritable(&self.dir, &e))
    }

    /// The restorable spans of a set. The archive assumes that its history extends to its last copy, but the node may have
    /// been behind by then.
    fn spans(&mut self, set: u16) -> Result<Vec<Span>> {
        let current_at = self.catalog.current_in_log(set);
        let is_known = self.catalog.current_at > 0 || self.catalog.of.is_some();
        let archive = self.archive(set, None)?;
        let mut spans = archive.spans().map_err(Error::from_engine)?;
        if let Some(last) = spans.last_mut().filter(|_| is_known) {
            last.to = last.to.min(current_at.max(archive.last_frame_at())).max(last.from);
        }
        Ok(spans)
    }
}

/// Finds missing files, without reading all data.
fn check_restorable(archive: &Archive, dir: &Path) -> Result<()> {
    let check = || {
        if let Some(snapshot) = archive.snapshots()?.last() {
            archive.snapshot_source(snapshot.begin)?;
        }
        Ok(archive.spans()?.last().map(|span| span.last) == Some(archive.position()?.lsn))
    };
    let why = match check() {
        Ok(true) => return Ok(()),
        Ok(false) => "a snapshot or a part of the log is missing".to_owned(),
        Err(error) => Error::from_engine(error).to_string(),
    };
    Err(Error::new(
        Code::CorruptRecord,
        format!("the backup in {} cannot be restored, use a new directory: {why}", dir.display()),
    ))
}

fn read_catalog(dir: &Path) -> Result<Catalog> {
    let mut bytes = Vec::new();
    match fs::File::open(dir.join(catalog::NAME))
        .and_then(|file| file.take(catalog::LEN_MAX).read_to_end(&mut bytes))
    {
        Ok(_) => Catalog::decode(&bytes, &dir.display().to_string()),
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(Catalog::default())
        }
        Err(e) => Err(unwritable(dir, &e)),
    }
}

fn unwritable(dir: &Path, error: &io::Error) -> Error {
    let code =
        if error.kind() == io::ErrorKind::StorageFull { Code::StorageFull } else { Code::InvalidArgument };
    Error::new(code, format!("cannot use the directory of the backup dir={}: {error}", dir.display()))
}

/// Copies the log up to `until` into the archive. Returns false if the node has pruned the next frames.
async fn follow(source: &Source, archive: &Archive, until: Lsn, progress: &Progress<'_>) -> Result<bool> {
    let position = archive.position().map_err(Error::from_engine)?;
    if position.lsn >= until {
        return Ok(true);
    }
    let Some(mut log) = source.log(position).await? else { return Ok(false) };
    progress.stage(&format!("copying the log of {}", source.address()), None);
    while let Some(frames) = log.next(until, SYNC_LEN, progress).await? {
        archive.follow(frames.bytes).map_err(Error::from_engine)?;
        progress.add(frames.bytes.len() as u64);
    }
    // The log must be durable before the catalog refers to it.
    archive.position().map(|_| true).map_err(Error::from_engine)
}

impl Destination for Directory {
    const CAN_RESUME: bool = true;

    async fn catch_up(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<()> {
        let before = self.archive(set, Some(source))?.position().map_err(Error::from_engine)?;
        // Tells a restore that the first backup has not ended.
        if before.lsn == Lsn::ZERO && !self.catalog.is_stored {
            self.save()?;
        }
        source.check_history(before, &self.archive(set, Some(source))?.runs())?;
        self.catalog.note_clock_lag(set, source.clock_lag);
        self.catalog.note_format(set, source.more.format_version, source.until);
        let archive = self.archive(set, Some(source))?;
        let follows = follow(source, archive, source.until, progress).await?;
        // A restore replays the log after the last snapshot.
        let (snapshot, log) = archive.restore_bytes();
        let known = archive.snapshots().map_err(Error::from_engine)?;
        // An interrupted backup may have left a snapshot without the log that it needs.
        let needed = known.last().map_or(Lsn::ZERO, |last| last.end);
        if follows && log <= snapshot.max(SNAPSHOT_AFTER) && source.until >= needed {
            return Ok(());
        }
        let after = if follows { known.last().map_or(Lsn::ZERO, |last| last.begin) } else { before.lsn };
        let Some((description, until)) = source.snapshot(after, progress).await? else {
            return if follows { Ok(()) } else { Err(source.too_late()) };
        };
        let (described, _) = SnapshotCopy::describe(&description).map_err(Error::from_engine)?;
        if known.iter().any(|snapshot| snapshot.begin == described.begin) {
            return if follows { Ok(()) } else { Err(source.too_late()) };
        }
        let mut copy = archive.copy_snapshot(&description).map_err(Error::from_engine)?;
        progress.stage(&format!("copying a snapshot of {}", source.address()), Some(described.bytes));
        while let Some((file, from, _)) = copy.missing() {
            let mut parts = source.file(copy.begin(), file, from).await?;
            while let Some(bytes) = parts.next().await? {
                copy.write(&bytes).map_err(Error::from_engine)?;
                progress.add(bytes.len() as u64);
            }
        }
        // If the node still has the next frames, the log continues without a gap. Otherwise it continues at the snapshot.
        let continues = follow(source, archive, until, progress).await?;
        let leases = &progress.leases;
        copy.finish_with(&|_| {}, &|| leases.step()).map_err(Error::from_engine)?;
        let is_complete = continues || follow(source, archive, until, progress).await?;
        self.has_gap |= !continues && before.lsn > Lsn::ZERO;
        if is_complete { Ok(()) } else { Err(source.too_late()) }
    }

    async fn follow(&mut self, set: u16, source: &Source, progress: &Progress<'_>) -> Result<bool> {
        let archive = self.archive(set, Some(source))?;
        source.check_history(archive.position().map_err(Error::from_engine)?, &archive.runs())?;
        follow(source, archive, source.until, progress).await
    }

    async fn commit(
        &mut self,
        at: UnixMillis,
        point: Option<(Point, Map)>,
        forget_before: UnixMillis,
    ) -> Result<Outcome> {
        let is_cluster = point.is_some();
        self.archives.iter().try_for_each(|(set, archive)| check_restorable(archive, &self.path(*set)))?;
        for (set, archive) in &self.archives {
            archive.note_time_at(self.catalog.clock_lag(*set).to_log(at)).map_err(Error::from_engine)?;
        }
        let before: Vec<u16> =
            self.catalog.points.iter().flat_map(|point| point.ends.keys().copied()).collect();
        self.catalog.add(at, point, forget_before);
        self.save()?;
        for (set, archive) in &self.archives {
            let snapshots = archive.snapshots().map_err(Error::from_engine)?;
            let forget_before = self.catalog.clock_lag(*set).to_log(forget_before);
            let is_too_new = |end| self.catalog.needs(*set).is_some_and(|needed| end > needed);
            let limit = snapshots
                .iter()
                .find(|snapshot| is_too_new(snapshot.end))
                .map(|snapshot| snapshot.end_at.0.saturating_sub(1));
            archive
                .forget_before(forget_before.min(UnixMillis(limit.unwrap_or(u64::MAX))))
                .map_err(Error::from_engine)?;
        }
        // Drop the sets that have left the cluster.
        for set in before.into_iter().filter(|set| *set != FIRST && self.catalog.needs(*set).is_none()) {
            fs::remove_dir_all(set_dir(&self.dir, set)).ok();
        }
        let spans = if is_cluster { vec![] } else { self.spans(FIRST)? };
        let spans = self.catalog.by_system_clock(FIRST, &spans);
        Ok(Outcome { spans, points: self.catalog.times(), has_gap: self.has_gap, ..Outcome::default() })
    }
}

impl Shelf for Directory {
    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn restore(
        &mut self,
        set: u16,
        at: PointInTime,
        to: &Path,
        progress: &Progress<'_>,
    ) -> Result<(Position, UnixMillis)> {
        let spans = self.spans(set)?;
        if !spans.iter().any(|span| covers(span, at)) {
            return Err(uncovered(&self.catalog.by_system_clock(set, &spans)));
        }
        progress.stage(&format!("restoring {}", self.path(set).display()), None);
        let (before, components) = (progress.bytes(), Components::os().map_err(Error::from_engine)?);
        let written = |bytes| progress.add(before + bytes - progress.bytes());
        self.archive(set, None)?.restore(at, to, components, &written).map_err(Error::from_engine)
    }
}
