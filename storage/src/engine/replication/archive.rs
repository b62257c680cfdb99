//! An archive: a data directory that is not served, and keeps older snapshots and the log between them.
//!
//! It follows a primary like a replica, but only the files matter: nothing is loaded, so it takes no memory for the data.
//! With a snapshot and the log behind it, the data set can be restored as it was after any frame. A normal start accepts
//! the directory, and begins a new term in it.
//!
//! A *span* is a part of the history without a gap. A gap appears when the primary has pruned log that was not copied
//! yet; then the archive continues with a newer snapshot.
//!
//! If the power fails, the archive ends at an earlier frame, and the next copy continues there.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Components, Core, Engine, Role},
        options::OpenOptions,
        recovery::{open::Purpose, set_aside::set_aside},
        replication::copy::{ArchivedSnapshot, DataSet, SnapshotCopy, SnapshotSource, position_of},
    },
    error::{Error, ErrorKind, Result},
    format::{
        FORMAT_VERSION,
        checksum::crc32,
        file_name::{self, SNAP_DIR, SNAPSHOT_META, WAL_DIR},
        manifest::SnapshotMeta,
    },
    lsn::Lsn,
    settings::Settings,
    snapshot,
    vfs::{DirLock, OpenMode, read_exact_at, write_all_at},
    wal::{
        read::{Chain, Scan, Segment},
        reader::{LogReader, Position},
    },
};

/// Shorter log files than those of a server, because three are preallocated while an archive is open.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The longest description of a snapshot.
const META_LEN_MAX: u64 = 1 << 20;

/// A copy of a data set with its history.
#[derive(Debug)]
pub struct Archive(Engine);

/// A part of the history that can be restored, to any frame in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first frame.
    pub first: Lsn,
    /// Its time.
    pub from: UnixMillis,
    /// The last frame.
    pub last: Lsn,
    /// Its time.
    pub to: UnixMillis,
}

impl Archive {
    /// Opens an archive, or creates one of the data set `of` in a new directory.
    ///
    /// # Errors
    /// As [`Engine::open_replica`]; `Invalid` if the directory is new and `of` is missing.
    pub fn open(data_dir: &Path, components: Components, of: Option<DataSet>) -> Result<Archive> {
        if of.is_none() && !crate::manifest::holds_data(&*components.vfs, data_dir)? {
            return Err(Error::invalid(format!("there is no archive dir={}", data_dir.display())));
        }
        let settings = Settings {
            segment_bytes: SEGMENT_BYTES,
            checkpoint_bytes: u64::MAX,
            max_replay_bytes: u64::MAX,
            scrub_bytes_per_sec: 0,
            ..Settings::new(data_dir)
        };
        let purpose = Purpose {
            role: Role::Replica,
            of,
            is_archive: true,
            is_member: false,
            new_format: FORMAT_VERSION,
        };
        OpenOptions::default().copy(settings, components, purpose, &|_| {}).map(Archive)
    }

    /// The data set that it copies.
    ///
    /// # Errors
    /// None: an archive has a log.
    pub fn data_set(&self) -> Result<DataSet> {
        self.0.data_set()
    }

    /// The position behind its last frame, where it continues.
    ///
    /// # Errors
    /// `Halted`; `Closed`.
    pub fn position(&self) -> Result<Position> {
        self.0.position().wait()
    }

    /// Raises its format version: see [`Engine::upgrade_format_to`].
    ///
    /// # Errors
    /// As that.
    pub fn upgrade_format_to(&self, version: u16) -> Result<()> {
        self.0.upgrade_format_to(version)
    }

    /// The time of its last frame.
    pub fn last_frame_at(&self) -> UnixMillis {
        self.0.last_frame_at()
    }

    /// Bytes of its last snapshot, and of the log behind that: a newer snapshot makes a restore faster.
    pub fn restore_bytes(&self) -> (u64, u64) {
        let restart = self.0.restart();
        (restart.snapshot_bytes, restart.log_bytes)
    }

    /// Appends the next frames: see [`Engine::follow`].
    ///
    /// # Errors
    /// As [`Engine::follow`].
    pub fn follow(&self, frames: &[u8]) -> Result<Position> {
        self.0.follow(frames)
    }

    /// Begins to copy a snapshot, or continues: see [`Engine::copy_snapshot`]. If the log of the archive holds the
    /// begin of the snapshot, it must also hold its end before [`SnapshotCopy::finish`]. Otherwise the log continues behind
    /// the snapshot, after a gap.
    ///
    /// # Errors
    /// As [`Engine::copy_snapshot`], but for `Conflict`.
    pub fn copy_snapshot(&self, description: &[u8]) -> Result<SnapshotCopy> {
        self.0.copy_snapshot(description)
    }

    /// Reads the log: see [`Engine::read_log`]. At a gap the reader fails with `Pruned`.
    ///
    /// # Errors
    /// As [`Engine::read_log`].
    pub fn read_log(&self, after: Position) -> Result<LogReader> {
        self.0.read_log(after)
    }

    /// One of its snapshots, to copy it, and the position of its begin.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    pub fn snapshot_source(&self, begin: Lsn) -> Result<(SnapshotSource, Position)> {
        let core = &self.0.core;
        let meta = core.archived_meta(begin.0)?;
        let position = position_of(&meta);
        Ok((core.open_snapshot(meta, core.wal.holds.all())?, position))
    }

    /// Its snapshots, oldest first.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    pub fn snapshots(&self) -> Result<Vec<ArchivedSnapshot>> {
        Ok(self.0.core.archived()?.iter().map(ArchivedSnapshot::of).collect())
    }

    /// What can be restored: the parts of the history without a gap, oldest first.
    ///
    /// # Errors
    /// `Corrupt` or `Io`.
    pub fn spans(&self) -> Result<Vec<Span>> {
        let core = &self.0.core;
        let files = core.wal.config.files();
        let mut spans: Vec<Span> = Vec::new();
        let snapshots = self.snapshots()?;
        let mut first: Option<(u64, UnixMillis)> = None;
        let segments: Vec<Segment> =
            files.list()?.iter().map(|(first, _)| files.open(*first)).collect::<Result<_>>()?;
        for (at, segment) in segments.iter().enumerate() {
            let header = &segment.header;
            if first.is_none() {
                // From the first snapshot behind the gap on; a log from its very beginning needs none.
                first = match header.prev_lsn {
                    0 => Some((header.first_lsn, header.created)),
                    _ => snapshots.iter().find(|s| s.begin.0 >= header.prev_lsn).map(|s| (s.end.0, s.end_at)),
                };
            }
            let next = segments.get(at + 1);
            if next.is_some_and(|next| next.header.prev_segment == header.first_lsn) {
                continue;
            }
            if let (Some((first, from)), Some(last)) = (first.take(), last_frame(segment)?)
                && last.lsn >= first
            {
                spans.push(Span { first: Lsn(first), from, last: Lsn(last.lsn), to: last.ts });
            }
        }
        // A snapshot during which nothing was written needs no log.
        for snapshot in snapshots.iter().filter(|snapshot| snapshot.begin == snapshot.end) {
            let (lsn, at) = (snapshot.end, snapshot.end_at);
            if !spans.iter().any(|span| (span.first..=span.last).contains(&lsn)) {
                spans.push(Span { first: lsn, from: at, last: lsn, to: at });
            }
        }
        spans.sort_by_key(|span| span.first);
        // No frame was written between the last one and the last copy, so the span lasts until then.
        let copied_at = UnixMillis(core.lock_manifest()?.current().clock_floor_ms);
        if let Some(last) = spans.last_mut().filter(|span| span.last == core.wal.appended()) {
            last.to = last.to.max(copied_at);
        }
        Ok(spans)
    }

    /// Prunes what is not needed to restore any moment from `at` on. Returns the number of pruned snapshots.
    ///
    /// # Errors
    /// `Corrupt` or `Io`: some of it may be pruned.
    pub fn forget_before(&self, at: UnixMillis) -> Result<usize> {
        let core = &self.0.core;
        let snapshots = self.snapshots()?;
        let Some(needed) = snapshots.iter().rposition(|snapshot| snapshot.end_at <= at) else { return Ok(0) };
        let _store = core.lock_manifest()?;
        let (vfs, data_dir) = (&*core.vfs, &core.settings.data_dir);
        let failed = |e| Error::io("cannot delete an old part of the archive", e);
        // The log first. If this is interrupted, [`Archive::spans`] ignores snapshots whose log is gone.
        let segments = core.wal.config.files().list()?;
        for pair in segments.windows(2) {
            if pair[1].0 <= snapshots[needed].begin.0 + 1 {
                vfs.remove_file(&file_name::segment_path(data_dir, pair[0].0)).map_err(failed)?;
            }
        }
        for snapshot in &snapshots[..needed] {
            snapshot::remove(vfs, &snapshot::path(data_dir, snapshot.begin.0)).map_err(failed)?;
        }
        Ok(needed)
    }

    /// Records that the archive is complete up to this time of the log. A server that starts on the archive begins no earlier.
    ///
    /// # Errors
    /// `Halted`; `Closed`.
    pub fn note_time_at(&self, at: UnixMillis) -> Result<()> {
        let core = &self.0.core;
        core.timeline.set(at.max(core.timeline.floor()), Duration::ZERO);
        core.record(&mut *core.lock_manifest()?, |_| {})
    }

    /// The runs that have written its history: see [`Engine::runs`].
    pub fn runs(&self) -> Vec<([u8; 16], Lsn)> {
        self.0.runs()
    }

    /// Closes it and moves all data to a directory in `lost/`, which is a data directory of its own. So the place is free
    /// for a new copy, and nothing is deleted. Returns where the data is.
    ///
    /// If the power fails in the middle, the data is still in its place, or the next copy to this place moves the rest.
    ///
    /// # Errors
    /// `Io`, and as [`close`](Self::close).
    pub fn set_aside(self) -> Result<PathBuf> {
        let (vfs, data_dir) = (self.0.core.vfs.clone(), self.0.core.settings.data_dir.clone());
        let last = self.0.core.wal.appended();
        let _lock = self.close_locked()?;
        set_aside(&*vfs, &data_dir, last)
    }

    /// Closes it and deletes the preallocated log files, so the directory holds only data.
    ///
    /// # Errors
    /// As [`Engine::close`]; `Io`.
    pub fn close(self) -> Result<()> {
        self.close_locked().map(drop)
    }

    /// Returns the lock of the directory: until it is dropped, no other process can open the directory.
    fn close_locked(self) -> Result<Option<Box<dyn DirLock>>> {
        let core = &self.0.core;
        let lock = core.lock.lock().expect("no panic with the lock").take();
        self.0.close()?;
        let dir = core.settings.data_dir.join(WAL_DIR);
        let clean = || {
            for entry in core.vfs.list(&dir)? {
                if file_name::is_spare(&entry.name) || file_name::is_used(&entry.name) {
                    core.vfs.remove_file(&dir.join(&entry.name))?;
                }
            }
            Ok(())
        };
        clean().map_err(|e| Error::io(format!("cannot delete unused log files dir={}", dir.display()), e))?;
        Ok(lock)
    }
}

/// The last frame of a segment.
fn last_frame(segment: &Segment) -> Result<Option<Chain>> {
    let failed = |e| Error::io(format!("cannot read a log segment file={}", segment.path.display()), e);
    let mut bytes = vec![0; segment.file.len().map_err(failed)? as usize];
    read_exact_at(&*segment.file, 0, &mut bytes).map_err(failed)?;
    let mut scan = Scan::new(&bytes, segment.header, Chain::before(&segment.header));
    while let Some(Ok(_)) = scan.next() {}
    Ok(Some(scan.chain()).filter(|chain| chain.lsn > segment.header.prev_lsn))
}

impl Core {
    /// Adds a copied snapshot to an archive. Older ones and the log before it stay.
    pub(crate) fn archive_copy(&self, meta: &SnapshotMeta, dir: &Path) -> Result<()> {
        let _turn = self.begin_turn()?;
        // Also checks that the snapshot and the log have the same history.
        let continues = match LogReader::open(&self.wal, position_of(meta)) {
            Ok(_) => true,
            Err(e) if matches!(e.kind(), ErrorKind::Conflict | ErrorKind::Invalid | ErrorKind::Pruned) => {
                false
            }
            Err(e) => return Err(e),
        };
        let mut store = self.lock_manifest()?;
        let _following = self.lock_following();
        let last = self.wal.appended().0;
        if continues && last < meta.end {
            let what = "the archive needs the log up to the end of the snapshot first";
            return Err(Error::invalid(format!("{what}, lsn={last} end={}", meta.end)));
        }
        if !continues && last >= meta.begin {
            let what = "the snapshot is of another history than the archive: use an empty directory for it";
            return Err(Error::new(
                ErrorKind::Conflict,
                format!("{what}, lsn={last} snapshot={}", meta.begin),
            ));
        }
        let path = dir.join(SNAPSHOT_META);
        let publish = || {
            crate::vfs::remove_if_there(&*self.vfs, &path)?;
            let file = self.vfs.open(&path, OpenMode::CreateNew)?;
            let mut bytes = meta.encode();
            bytes.extend_from_slice(&crc32(&[&bytes]).to_le_bytes());
            write_all_at(&*file, 0, &mut [io::IoSlice::new(&bytes)])?;
            file.sync_data()?;
            snapshot::remove(&*self.vfs, &snapshot::path(&self.settings.data_dir, meta.begin))
        };
        publish().map_err(|e| Error::io(format!("cannot keep a snapshot dir={}", dir.display()), e))?;
        snapshot::publish(&*self.vfs, &self.settings.data_dir, dir, meta.begin)?;
        if continues {
            return self.record(&mut store, |manifest| manifest.snapshot = Some(meta.clone()));
        }
        self.replace_log(&mut store, meta)
    }

    /// The descriptions of all snapshots, oldest first.
    fn archived(&self) -> Result<Vec<SnapshotMeta>> {
        let dir = self.settings.data_dir.join(SNAP_DIR);
        let entries = self.vfs.list(&dir);
        let entries =
            entries.map_err(|e| Error::io(format!("cannot list the snapshots dir={}", dir.display()), e))?;
        let mut begins: Vec<u64> =
            entries.iter().filter_map(|entry| file_name::parse_snapshot(&entry.name)).collect();
        begins.sort_unstable();
        begins.into_iter().map(|begin| self.archived_meta(begin)).collect()
    }

    fn archived_meta(&self, begin: u64) -> Result<SnapshotMeta> {
        let path = snapshot::path(&self.settings.data_dir, begin).join(SNAPSHOT_META);
        let read = || {
            let file = self.vfs.open(&path, OpenMode::Read)?;
            let mut bytes = vec![0; file.len()?.min(META_LEN_MAX) as usize];
            read_exact_at(&*file, 0, &mut bytes).map(|()| bytes)
        };
        let bytes = match read() {
            // The directory was served before it became an archive: only the MANIFEST describes this snapshot.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let store = self.lock_manifest()?;
                let named = store.current().snapshot.clone().filter(|meta| meta.begin == begin);
                return named
                    .ok_or_else(|| Error::corrupt(&path, 0, "the description of a snapshot is missing"));
            }
            read => read.map_err(|e| Error::io(format!("cannot read file={}", path.display()), e))?,
        };
        let damaged = || Error::corrupt(&path, 0, "the description of a snapshot is damaged");
        let (meta, crc) = bytes.split_last_chunk::<4>().ok_or_else(damaged)?;
        if crc32(&[meta]).to_le_bytes() != *crc {
            return Err(damaged());
        }
        SnapshotMeta::decode(meta).map_err(|_| damaged())
    }
}
