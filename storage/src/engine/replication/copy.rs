//! Copying a data set to another node: its identity and its last snapshot.
//!
//! A replica follows the log of its primary. If it cannot, because its directory is new or the primary has
//! pruned the log behind its position, it begins with the primary's snapshot: [`SnapshotSource`] reads the files on
//! one side, [`SnapshotCopy`] writes the same bytes on the other.
//!
//! A snapshot may hold changes that were made while it was taken, up to its *end*. So the replica refuses reads
//! (`Loading`) until it has followed the log up to there, also after a restart.
//!
//! If the power fails before the MANIFEST names the copy, the replica has what it had before. The files of an
//! unfinished copy stay, and the next attempt continues them.
//!
//! Not here: how the bytes travel.

use std::{
    fmt,
    io::IoSlice,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine, Following, Role},
        report::Progress,
    },
    error::{Error, ErrorKind, Result},
    format::{
        FORMAT_VERSION, FORMAT_VERSION_COLLECTIONS,
        checksum::Salt,
        file_name::{self, COPY, SNAP_DIR},
        frame,
        manifest::{Manifest, SnapshotMeta},
        payload::{self, Payload},
        snapshot::SnapshotEntry,
    },
    lsn::Lsn,
    manifest::ManifestStore,
    random::Random,
    snapshot,
    vfs::{File, OpenMode, read_exact_at, remove_if_there, write_all_at},
    wal::{config::Tail, hold::Hold, reader::Position},
};

/// Maximum number of files in a snapshot of another node. Ours have at most 8.
const FILES_MAX: usize = 1024;
/// With this limit, sums of lengths do not overflow.
const FILE_LEN_MAX: u64 = 1 << 50;

/// The identity of a data set, the same in every copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DataSet {
    /// Random; never changes.
    pub id: [u8; 16],
    /// Seed of all checksums. Secret: with it a client could write values that look like frames of the log.
    pub salt: u64,
}

/// A snapshot of an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedSnapshot {
    /// The LSN at which it begins, which names it.
    pub begin: Lsn,
    /// The earliest frame to which the data can be restored with it.
    pub end: Lsn,
    /// The time of that frame.
    pub end_at: UnixMillis,
    /// Bytes of its files.
    pub bytes: u64,
}

impl ArchivedSnapshot {
    pub(crate) fn of(meta: &SnapshotMeta) -> ArchivedSnapshot {
        ArchivedSnapshot {
            begin: Lsn(meta.begin),
            end: Lsn(meta.end),
            end_at: UnixMillis(meta.end_ms),
            bytes: meta.bytes(),
        }
    }
}

impl DataSet {
    pub(crate) fn new(random: &mut Random) -> DataSet {
        DataSet { id: random.next_id(), salt: random.next_u64() }
    }

    /// Checks that these are whole frames of this data set, one behind the other. Returns the LSN of the last one.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn check(&self, frames: &[u8]) -> Result<Lsn> {
        let (mut at, mut last) = (0, Lsn::ZERO);
        while at < frames.len() {
            let frame = frame::decode(&frames[at..], Salt(self.salt));
            let damaged =
                |defect| Error::new(ErrorKind::Corrupt, format!("a frame has arrived damaged: {defect}"));
            let frame = frame.map_err(damaged)?;
            last = Lsn(frame.header.lsn);
            at += frame.disk_len();
        }
        Ok(last)
    }

    /// Checks the frames up to `until`, which must continue at `after`. Returns their length in bytes, the position behind them, and
    /// the time of the last one.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn advance(
        &self,
        mut after: Position,
        frames: &[u8],
        until: Lsn,
    ) -> Result<(usize, Position, UnixMillis)> {
        let damaged = |why: &dyn fmt::Display| {
            Error::new(ErrorKind::Corrupt, format!("a frame has arrived damaged: {why}"))
        };
        let (mut len, mut time) = (0, UnixMillis::default());
        while len < frames.len() {
            let frame = frame::decode(&frames[len..], Salt(self.salt)).map_err(|defect| damaged(&defect))?;
            if frame.header.lsn > until.0 {
                break;
            }
            if frame.header.prev != after.crc || frame.header.lsn <= after.lsn.0 {
                return Err(damaged(&format_args!("it does not continue the log, lsn={}", frame.header.lsn)));
            }
            if let Payload::RunStart(start) = payload::decode(&frame).map_err(|defect| damaged(&defect))? {
                after.run = start.run_id;
            }
            (after.lsn, after.crc, time) = (Lsn(frame.header.lsn), frame.header_crc, frame.header.ts);
            len += frame.disk_len();
        }
        Ok((len, after, time))
    }
}

/// Without the secret.
impl fmt::Debug for DataSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DataSet").field(&format_args!("{:032x}", u128::from_be_bytes(self.id))).finish()
    }
}

/// The last snapshot of this node, for a copy. While it lives, the snapshot can be read and the log behind it is
/// kept.
pub struct SnapshotSource {
    meta: SnapshotMeta,
    files: Vec<Arc<dyn File>>,
    _log: Hold,
}

impl fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotSource").field("begin", &self.meta.begin).finish_non_exhaustive()
    }
}

impl SnapshotSource {
    /// The LSN at which it begins, which names it.
    pub fn begin(&self) -> Lsn {
        Lsn(self.meta.begin)
    }

    /// What [`Engine::copy_snapshot`] needs to know about it.
    pub fn description(&self) -> Vec<u8> {
        self.meta.encode()
    }

    /// Length of a file in bytes; `None` if there is no such file.
    pub fn file_len(&self, file: usize) -> Option<u64> {
        self.meta.groups.get(file).map(|group| group.len)
    }

    /// Replaces the content of `buffer` with `len` bytes of a file from `offset` on, or fewer at its end.
    ///
    /// # Errors
    /// `Invalid` if there is no such file; `Io`.
    pub fn read(&self, file: usize, offset: u64, len: usize, buffer: &mut Vec<u8>) -> Result<()> {
        let (Some(source), Some(group)) = (self.files.get(file), self.meta.groups.get(file)) else {
            return Err(Error::invalid(format!("the snapshot has no such file, file={file}")));
        };
        buffer.resize(group.len.saturating_sub(offset).min(len as u64) as usize, 0);
        read_exact_at(&**source, offset, buffer).map_err(|e| {
            Error::io(format!("cannot read the snapshot begin={} file={file}", self.meta.begin), e)
        })
    }
}

/// A partial copy of the primary's snapshot in the directory of a replica. [`missing`](Self::missing) returns which
/// bytes come next, [`write`](Self::write) stores them, [`finish`](Self::finish) replaces the content of the replica.
pub struct SnapshotCopy {
    core: Arc<Core>,
    meta: SnapshotMeta,
    dir: PathBuf,
    /// The file that is being written, and its length so far.
    file: usize,
    len: u64,
    open: Option<Arc<dyn File>>,
}

impl fmt::Debug for SnapshotCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotCopy").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Engine {
    /// The identity of the data set, for a new replica: see [`open_replica`](Self::open_replica).
    ///
    /// # Errors
    /// `Invalid` without a log.
    pub fn data_set(&self) -> Result<DataSet> {
        if !self.core.has_log() {
            return Err(Error::invalid("this engine keeps nothing on a disk: there is no log to follow"));
        }
        let config = &self.core.wal.config;
        Ok(DataSet { id: config.dataset_id, salt: config.salt.0 })
    }

    /// The last snapshot, for a replica that cannot begin with the log. `None` if none was taken yet: then the log
    /// holds everything.
    ///
    /// # Errors
    /// `Invalid` without a log; `Loading` on a replica that is not complete itself; `Io`; `Halted`; `Closed`.
    pub fn snapshot_source(&self) -> Result<Option<SnapshotSource>> {
        self.data_set()?;
        self.core.check_loaded()?;
        // Held before the snapshot is chosen, or the log behind it could be pruned meanwhile.
        let log = self.core.wal.holds.all();
        let store = self.core.lock_manifest()?;
        let Some(meta) = store.current().snapshot.clone() else { return Ok(None) };
        if let Some(first) = store.current().segments.first() {
            log.advance(first.first_lsn);
        }
        let begin = meta.begin;
        self.core.open_snapshot(meta, log).map(Some).inspect_err(|e| self.core.note_unreadable(begin, e))
    }

    /// Reads the files of that snapshot, and checks every byte. Damage starts a repair: the next checkpoint replaces the snapshot,
    /// even if nothing was written since.
    ///
    /// # Errors
    /// `Corrupt`; `Io`, also if it was pruned meanwhile; `Halted`; `Closed`.
    pub fn verify_snapshot(&self, source: &SnapshotSource) -> Result<()> {
        let (core, meta) = (&self.core, &source.meta);
        let dir = snapshot::path(&core.settings.data_dir, meta.begin);
        (0..meta.groups.len())
            .try_for_each(|group| core.verify_group(&dir, meta, group, &mut |_| core.check_open()))
            .inspect_err(|e| core.note_unreadable(meta.begin, e))
    }

    /// Begins to copy a snapshot of the primary, or continues a copy of the same one. Until
    /// [`SnapshotCopy::finish`] the replica keeps what it has, and serves it.
    ///
    /// # Errors
    /// `Conflict` if this replica has frames that are not in the history of the snapshot: they are kept.
    /// `Invalid` on a primary, or if the snapshot is not newer than the log of this node. `Corrupt` if the
    /// description is damaged. `Io`.
    pub fn copy_snapshot(&self, description: &[u8]) -> Result<SnapshotCopy> {
        let core = &self.core;
        core.check_open()?;
        let meta = described(description)?;
        if !core.is_archive {
            core.check_continues(&meta)?;
        }
        let data_dir = &core.settings.data_dir;
        let dir = snapshot::copy_path(data_dir, meta.begin);
        let prepare = || {
            let snapshots = data_dir.join(SNAP_DIR);
            for entry in core.vfs.list(&snapshots)? {
                let path = snapshots.join(&entry.name);
                if entry.name.ends_with(COPY) && path != dir {
                    snapshot::remove(&*core.vfs, &path)?;
                }
            }
            match core.vfs.create_dir(&dir) {
                Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => Err(e),
                _ => core.vfs.list(&dir),
            }
        };
        let there =
            prepare().map_err(|e| Error::io(format!("cannot copy a snapshot dir={}", dir.display()), e))?;
        let len_of = |file| {
            let name = file_name::snapshot_group(file);
            there.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len)
        };
        let whole = |file: &usize| len_of(*file) == meta.groups[*file].len;
        let file = (0..meta.groups.len()).take_while(whole).count();
        let len = len_of(file);
        let mut copy = SnapshotCopy { core: core.clone(), meta, dir, file, len, open: None };
        if copy.missing().is_some_and(|(.., left)| left == 0) {
            // A file is too long, so it belongs to another snapshot.
            copy.discard()?;
            (copy.file, copy.len) = (0, 0);
        }
        Ok(copy)
    }
}

fn described(description: &[u8]) -> Result<SnapshotMeta> {
    let damaged = |what: &str| Error::new(ErrorKind::Corrupt, format!("the snapshot is not usable: {what}"));
    let meta = SnapshotMeta::decode(description).map_err(|defect| damaged(&defect.to_string()))?;
    let is_too_long =
        meta.groups.iter().any(|group| group.len > FILE_LEN_MAX || group.entries > FILE_LEN_MAX);
    if meta.groups.is_empty() || meta.groups.len() > FILES_MAX || is_too_long || meta.end < meta.begin {
        return Err(damaged("its description contradicts itself"));
    }
    Ok(meta)
}

/// The position at which a snapshot begins.
pub(crate) fn position_of(meta: &SnapshotMeta) -> Position {
    let run = meta.runs.last().map_or([0; 16], |run| run.id);
    Position { lsn: Lsn(meta.begin), crc: meta.begin_crc, run }
}

impl SnapshotCopy {
    /// The position at which a described snapshot begins, and the number of its files.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn begin_and_files(description: &[u8]) -> Result<(Position, usize)> {
        let meta = described(description)?;
        Ok((position_of(&meta), meta.groups.len()))
    }

    /// What a description says about its snapshot, and the length of each of its files.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn describe(description: &[u8]) -> Result<(ArchivedSnapshot, Vec<u64>)> {
        let meta = described(description)?;
        Ok((ArchivedSnapshot::of(&meta), meta.groups.iter().map(|group| group.len).collect()))
    }

    /// The LSN at which the snapshot begins.
    pub fn begin(&self) -> Lsn {
        Lsn(self.meta.begin)
    }

    /// Bytes copied so far, and bytes in total.
    pub fn progress(&self) -> (u64, u64) {
        let whole: u64 = self.meta.groups[..self.file].iter().map(|group| group.len).sum();
        (whole + self.len, self.meta.bytes())
    }

    /// The file to write next, the offset, and the number of bytes that are missing in it. `None` when the copy is
    /// complete.
    pub fn missing(&self) -> Option<(usize, u64, u64)> {
        let group = self.meta.groups.get(self.file)?;
        Some((self.file, self.len, group.len.saturating_sub(self.len)))
    }

    /// Writes the next bytes of the file that [`missing`](Self::missing) returns.
    ///
    /// # Errors
    /// `Invalid` for more bytes than are missing; `DiskFull` or `Io`: the same bytes are still missing.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let Some((file, offset, left)) = self.missing().filter(|(.., left)| bytes.len() as u64 <= *left)
        else {
            return Err(Error::invalid("more bytes than the file of the snapshot has"));
        };
        let path = self.dir.join(file_name::snapshot_group(file));
        let vfs = &*self.core.vfs;
        let mut write = || {
            let open = match self.open.take() {
                Some(open) => open,
                None if offset == 0 => {
                    remove_if_there(vfs, &path)?;
                    vfs.open(&path, OpenMode::CreateNew)?
                }
                None => vfs.open(&path, OpenMode::ReadWrite)?,
            };
            write_all_at(&*open, offset, &mut [IoSlice::new(bytes)])?;
            let is_complete = bytes.len() as u64 == left;
            let step = open.sync_step();
            if is_complete || offset % step + bytes.len() as u64 >= step {
                open.sync_data()?;
            }
            self.open = Some(open).filter(|_| !is_complete);
            Ok(())
        };
        write().map_err(|e| Error::io(format!("cannot copy a snapshot file={}", path.display()), e))?;
        self.len += bytes.len() as u64;
        if bytes.len() as u64 == left {
            (self.file, self.len) = (file + 1, 0);
        }
        Ok(())
    }

    /// Checks the copy and replaces the content of the replica with it. From then on the log of the primary
    /// continues behind the begin of the snapshot: see [`Engine::position`]. Returns that position.
    ///
    /// # Errors
    /// `Corrupt` if the copy does not verify: it is deleted, and the replica keeps what it had. `Conflict` as
    /// [`Engine::copy_snapshot`]; `Busy` while a snapshot is taken. `Invalid` if the data exceeds the memory limit:
    /// then all reads fail until a start with a higher limit. `Io`; `Halted`; `Closed`.
    pub fn finish(self, progress: &dyn Fn(Progress)) -> Result<Position> {
        assert!(self.missing().is_none(), "finished before the copy was complete");
        match self.verify() {
            Ok(version) => self.core.upgrade_format_to(version)?,
            Err(e) => return self.discard().and(Err(e)),
        }
        if self.core.is_archive {
            self.core.archive_copy(&self.meta, &self.dir)?;
        } else {
            self.core.adopt_copy(&self.meta, &self.dir, progress)?;
        }
        Ok(self.core.wal.last_position())
    }

    /// Returns the format version that it needs.
    fn verify(&self) -> Result<u16> {
        let mut has_collections = false;
        for group in 0..self.meta.groups.len() {
            let mut each = |entry: SnapshotEntry<'_>| has_collections |= entry.put.type_tag != 0;
            self.core.read_group(&self.dir, &self.meta, group, &mut each, &mut |_| self.core.check_open())?;
        }
        let of_entries = if has_collections { FORMAT_VERSION_COLLECTIONS } else { FORMAT_VERSION };
        Ok(of_entries.max(payload::version_of_config(&self.meta.config.bytes)))
    }

    fn discard(&self) -> Result<()> {
        let (vfs, dir) = (&*self.core.vfs, &self.dir);
        let removed = snapshot::remove(vfs, dir).and_then(|()| vfs.create_dir(dir));
        removed.map_err(|e| Error::io(format!("cannot delete a damaged copy dir={}", dir.display()), e))
    }
}

impl Core {
    fn note_unreadable(&self, snapshot: u64, error: &Error) {
        if error.is_damage() {
            self.note_damaged_snapshot(snapshot, error);
        }
    }

    pub(crate) fn open_snapshot(&self, meta: SnapshotMeta, log: Hold) -> Result<SnapshotSource> {
        let dir = snapshot::path(&self.settings.data_dir, meta.begin);
        // An open file remains readable after its snapshot is pruned.
        let open = |file| {
            let path = dir.join(file_name::snapshot_group(file));
            let opened = self.vfs.open(&path, OpenMode::Read);
            opened.map_err(|e| Error::io(format!("cannot read the snapshot file={}", path.display()), e))
        };
        let files = (0..meta.groups.len()).map(open).collect::<Result<_>>()?;
        Ok(SnapshotSource { meta, files, _log: log })
    }

    /// Refuses a snapshot that would undo frames of this node.
    fn check_continues(&self, meta: &SnapshotMeta) -> Result<()> {
        if self.role() == Role::Primary {
            return Err(Error::invalid("this node is a primary: it cannot copy another node"));
        }
        let lsn = self.wal.appended();
        if lsn >= Lsn(meta.begin) {
            let what = "the snapshot is not newer than the log of this node";
            return Err(Error::invalid(format!("{what}, lsn={lsn} snapshot={}", meta.begin)));
        }
        let (lsn, run) = self.wal.last_change();
        if lsn > Lsn::ZERO && !meta.runs.iter().any(|r| r.id == run && (r.first..=r.last).contains(&lsn.0)) {
            let what = "the histories have diverged: this node has frames that the snapshot does not contain";
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("{what}, lsn={lsn} snapshot={}", meta.begin),
            ));
        }
        Ok(())
    }

    /// Replaces the content of this replica with a copied snapshot.
    fn adopt_copy(&self, meta: &SnapshotMeta, dir: &Path, progress: &dyn Fn(Progress)) -> Result<()> {
        let turn = self.begin_turn()?;
        let mut store = self.lock_manifest()?;
        let following = self.lock_following();
        self.check_continues(meta)?;
        // If the power failed right after `publish` in an earlier attempt, there is a snapshot that nothing refers to.
        let unused = snapshot::path(&self.settings.data_dir, meta.begin);
        snapshot::remove(&*self.vfs, &unused).map_err(|e| {
            Error::io(format!("cannot delete an unused snapshot dir={}", unused.display()), e)
        })?;
        snapshot::publish(&*self.vfs, &self.settings.data_dir, dir, meta.begin)?;
        self.replace_log(&mut store, meta)?;
        drop(following);
        self.checkpointer.copied(meta, self.wal.log_bytes(), self.timeline.now());
        let loaded = self.load_again(&store, progress);
        drop(store);
        self.prune(&turn);
        loaded
    }

    /// Restarts the log behind a snapshot that is already published.
    pub(crate) fn replace_log(&self, store: &mut ManifestStore, meta: &SnapshotMeta) -> Result<()> {
        let copied = Manifest {
            snapshot: Some(meta.clone()),
            segments: Vec::new(),
            log_after: meta.begin,
            is_copy: true,
            clean: None,
            clock_floor_ms: self.timeline.floor().0,
            ..store.current().clone()
        };
        // If the power fails before this is durable, a start finds the old content, afterwards the new one.
        store.commit(copied).map_err(|e| self.wal.raise_halt(e))?;
        let tail = Tail { lsn: meta.begin, crc: meta.begin_crc, ..Tail::default() };
        self.wal.restart_behind(tail, meta.runs.clone())
    }

    /// Allows reads if the log has reached the end of the snapshot. Otherwise [`Core::follow`] does so later.
    pub(crate) fn note_complete(&self, following: &mut Following, store: &ManifestStore) {
        let end = store.current().snapshot.as_ref().map_or(Lsn::ZERO, |snapshot| Lsn(snapshot.end));
        // An archive is never read.
        let end = if self.is_archive { Lsn(u64::MAX) } else { end };
        let is_complete = self.wal.appended() >= end;
        following.complete_at = if is_complete { Lsn::ZERO } else { end };
        self.index.set_loading(!is_complete);
    }
}
