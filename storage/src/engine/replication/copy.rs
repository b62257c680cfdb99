//! Copying a data set to another node: its identity and its last snapshot.
//!
//! A replica follows the log of its primary. If it cannot, because its directory is new or the primary has
//! pruned the log behind its position, it begins with the primary's snapshot: [`SnapshotSource`] reads the files on
//! one side, [`SnapshotCopy`] writes the same bytes on the other.
//!
//! A snapshot may hold changes that were made while it was taken, up to its *end*. So it is usable only with the log
//! up to there, which the copy takes too (`copied_log`). A replica that finishes a copy without that log refuses reads (`Loading`)
//! until it has followed it, also after a restart.
//!
//! If the power fails before the MANIFEST names the copy, the replica has what it had before. The files of an
//! unfinished copy stay, and the next attempt continues them.
//!
//! Not here: how the bytes travel, and the replacement itself (`adopt`).

use std::{fmt, io::IoSlice, path::PathBuf, sync::Arc};

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        replication::copied_log::CopiedLog,
        report::Progress,
    },
    error::{Error, ErrorKind, Result},
    format::{
        FORMAT_VERSION, FORMAT_VERSION_COLLECTIONS,
        checksum::Salt,
        file_name::{self, COPY, SNAP_DIR},
        frame,
        manifest::SnapshotMeta,
        payload::{self, Payload},
        snapshot::SnapshotEntry,
    },
    lsn::Lsn,
    random::Random,
    snapshot,
    vfs::{File, OpenMode, read_exact_at, remove_if_there, write_all_at},
    wal::{hold::Hold, reader::Position},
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

/// Keeps a part of the log from being pruned, unless the disk runs short. Ends when dropped.
#[derive(Debug)]
pub struct LogHold {
    _hold: Hold,
}

/// A partial copy of the primary's snapshot in the directory of a replica. [`missing`](Self::missing) returns which
/// bytes come next, [`write`](Self::write) stores them. [`missing_log`](Self::missing_log) and
/// [`write_log`](Self::write_log) do the same for its log. [`finish`](Self::finish) replaces the content of the replica.
pub struct SnapshotCopy {
    core: Arc<Core>,
    meta: SnapshotMeta,
    dir: PathBuf,
    /// The file that is being written, and its length so far.
    file: usize,
    len: u64,
    open: Option<Arc<dyn File>>,
    /// `None` after an error.
    log: Option<CopiedLog>,
}

impl fmt::Debug for SnapshotCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotCopy").field("dir", &self.dir).finish_non_exhaustive()
    }
}

#[doc(hidden)]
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

    /// Keeps the log behind this frame, as far as it still exists.
    ///
    /// # Errors
    /// `Invalid` without a log; `Io`.
    pub fn hold_log(&self, after: Lsn) -> Result<LogHold> {
        self.data_set()?;
        let hold = self.core.wal.holds.all();
        let segments = self.core.wal.config.files().list()?;
        hold.advance(segments.iter().map(|(first, _)| *first).rfind(|first| *first <= after.0).unwrap_or(0));
        Ok(LogHold { _hold: hold })
    }

    /// Prunes the log that readers have released. Otherwise the next snapshot does. Blocks for the disk.
    pub fn prune_log(&self) {
        if self.core.has_log() {
            self.core.prune_log();
        }
    }

    /// A number that grows while a snapshot is written or verified.
    pub fn snapshot_steps(&self) -> u64 {
        self.core.checkpointer.steps()
    }

    /// Reads the files of that snapshot, and checks every byte. Damage starts a repair: the next checkpoint replaces the snapshot,
    /// even if nothing was written since.
    ///
    /// # Errors
    /// `Corrupt`; `Io`, also if it was pruned meanwhile; `Halted`; `Closed`.
    pub fn verify_snapshot(&self, source: &SnapshotSource) -> Result<()> {
        let (core, meta) = (&self.core, &source.meta);
        let dir = snapshot::path(&core.settings.data_dir, meta.begin);
        let mut step = |_| {
            core.checkpointer.note_step();
            core.check_open()
        };
        (0..meta.groups.len())
            .try_for_each(|group| core.verify_group(&dir, meta, group, &mut step))
            .inspect_err(|e| core.note_unreadable(meta.begin, e))
    }

    /// Begins to copy a snapshot of the primary, or continues a copy of the same one. Until
    /// [`SnapshotCopy::finish`] the replica keeps what it has, and serves it.
    ///
    /// # Errors
    /// `Conflict` if this replica has frames that are not in the history of the snapshot: they are kept.
    /// `Invalid` on a primary, or if the snapshot is not newer than the log of this node. `Corrupt` if the
    /// description is damaged. `DiskFull` if the snapshot does not fit beside the present data; `Io`.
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
        let mut copy = SnapshotCopy { core: core.clone(), meta, dir, file, len, open: None, log: None };
        if copy.missing().is_some_and(|(.., left)| left == 0) {
            // A file is too long, so it belongs to another snapshot.
            copy.discard()?;
            (copy.file, copy.len) = (0, 0);
        }
        copy.log = Some(copy.take_log()?);
        let (done, total) = copy.progress();
        core.make_room_for_copy(total - done)?;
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
        self.core.make_room_for_copy(bytes.len() as u64)?;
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
            self.open = (!is_complete).then_some(open);
            Ok(())
        };
        write().map_err(|e| Error::io(format!("cannot copy a snapshot file={}", path.display()), e))?;
        self.len += bytes.len() as u64;
        if bytes.len() as u64 == left {
            (self.file, self.len) = (file + 1, 0);
        }
        Ok(())
    }

    /// The position behind which the copy needs frames. `None` when they reach the end of the snapshot, and in an archive, which
    /// follows the log itself.
    pub fn missing_log(&self) -> Option<Position> {
        let position = self.log.as_ref().map_or_else(|| position_of(&self.meta), CopiedLog::position);
        (position.lsn.0 < self.meta.end && !self.core.is_archive).then_some(position)
    }

    /// Stores the frames behind [`missing_log`](Self::missing_log), beside the log of the replica. They may go beyond the end of the
    /// snapshot.
    ///
    /// # Errors
    /// `Invalid` if none are missing. `Corrupt`, `Unsupported`, `DiskFull` or `Io`: ask `missing_log` where to continue.
    pub fn write_log(&mut self, frames: &[u8]) -> Result<()> {
        if self.missing_log().is_none() {
            return Err(Error::invalid("the copy needs no more frames"));
        }
        self.core.make_room_for_copy(frames.len() as u64)?;
        self.log = Some(self.take_log()?.append(&self.core, frames)?);
        Ok(())
    }

    /// Takes the log so far, or begins an empty one.
    fn take_log(&mut self) -> Result<CopiedLog> {
        if let Some(log) = self.log.take() {
            return Ok(log);
        }
        let log = CopiedLog::new(&self.dir, &self.meta);
        log.remove_files(&*self.core.vfs)
            .map_err(|e| Error::io(format!("cannot delete a copied log dir={}", self.dir.display()), e))?;
        Ok(log)
    }

    /// Checks the copy and replaces the content of the replica with it. From then on the log of the primary
    /// continues behind the copied frames: see [`Engine::position`]. Returns that position.
    ///
    /// # Errors
    /// `Corrupt` if the copy does not verify: it is deleted, and the replica keeps what it had. `Conflict` as
    /// [`Engine::copy_snapshot`]; `Busy` while a snapshot is taken. `Invalid` if the data exceeds the memory limit:
    /// then all reads fail until a start with a higher limit. `Io`; `Halted`; `Closed`.
    pub fn finish(self, progress: &dyn Fn(Progress)) -> Result<Position> {
        self.finish_with(progress, &|| {})
    }

    /// As [`finish`](Self::finish), and calls `on_step` for each block or segment that it has checked or loaded.
    ///
    /// # Errors
    /// As there.
    pub fn finish_with(
        mut self,
        progress: &dyn Fn(Progress),
        on_step: &(dyn Fn() + Sync),
    ) -> Result<Position> {
        assert!(self.missing().is_none(), "finished before the copy was complete");
        let log = self.take_log()?;
        log.sync()?;
        match self.verify(on_step) {
            Ok(version) => self.core.upgrade_format_to(version.max(log.format_version))?,
            Err(e) => return self.discard().and(Err(e)),
        }
        if self.core.is_archive {
            self.core.archive_copy(&self.meta, &self.dir)?;
        } else {
            self.core.adopt_copy(&self.meta, &self.dir, log, progress, on_step)?;
        }
        Ok(self.core.wal.last_position())
    }

    /// Returns the format version that it needs.
    fn verify(&self, on_step: &dyn Fn()) -> Result<u16> {
        let mut step = |_| {
            on_step();
            self.core.check_open()
        };
        let mut has_collections = false;
        for group in 0..self.meta.groups.len() {
            let mut each = |entry: SnapshotEntry<'_>| has_collections |= entry.put.type_tag != 0;
            self.core.read_group(&self.dir, &self.meta, group, &mut each, &mut step)?;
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
}
