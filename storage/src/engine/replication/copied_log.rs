//! The log that makes a copied snapshot usable: the frames from its begin to its end.
//!
//! The frames are written as sealed segments into the snapshot's directory, where recovery does not look. Once the MANIFEST names
//! that snapshot, the segments are moved into the log, which needs neither the source nor free space. After a crash in between,
//! the next startup moves the rest.

use std::{
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    engine::core::Core,
    error::{Error, ErrorKind, Result},
    format::{
        FORMAT_VERSION,
        file_name::{self, WAL_DIR},
        manifest::{Run, SnapshotMeta},
        payload::Payload,
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lsn::{LogPosition, Lsn},
    manifest::ManifestStore,
    snapshot,
    vfs::{File, OpenMode, Vfs, write_all_at},
    wal::{
        config::Tail,
        read::{Bad, Chain, Scan},
        reader::Position,
        run,
    },
};

/// The frames that have arrived behind a snapshot.
pub(super) struct CopiedLog {
    dir: PathBuf,
    /// The last segment. The earlier ones are synced.
    file: Option<Arc<dyn File>>,
    pub tail: Tail,
    pub runs: Vec<Run>,
    /// The format version that the frames need.
    pub format_version: u16,
}

impl CopiedLog {
    pub(super) fn new(dir: &Path, meta: &SnapshotMeta) -> CopiedLog {
        CopiedLog {
            dir: dir.to_owned(),
            file: None,
            tail: tail_behind(meta),
            runs: meta.runs.clone(),
            format_version: FORMAT_VERSION,
        }
    }

    /// Deletes the segments of an earlier attempt, whose end may be torn.
    pub(super) fn remove_files(&self, vfs: &dyn Vfs) -> io::Result<()> {
        let remove = |first| vfs.remove_file(&self.dir.join(file_name::segment(first)));
        segments_in(vfs, &self.dir)?.into_iter().try_for_each(remove)
    }

    pub(super) fn position(&self) -> Position {
        let run = self.runs.last().map_or([0; 16], |run| run.id);
        Position { lsn: Lsn(self.tail.lsn), crc: self.tail.crc, run }
    }

    /// Checks and writes the next frames. An error leaves the files in an unknown state, so it consumes the log.
    pub(super) fn append(mut self, core: &Core, frames: &[u8]) -> Result<CopiedLog> {
        let before = self.tail;
        let Some(first_lsn) = self.check(core, frames)? else { return Ok(self) };
        if self.file.is_none() || before.end.offset >= core.settings.segment_bytes {
            self.sync()?;
            self.begin_segment(core, before, first_lsn).map_err(|e| self.failed(e))?;
        }
        let (file, offset) = (self.file.as_deref().expect("a segment has begun"), self.tail.end.offset);
        write_all_at(file, offset, &mut [IoSlice::new(frames)]).map_err(|e| self.failed(e))?;
        if offset % file.sync_step() + frames.len() as u64 >= file.sync_step() {
            self.sync()?;
        }
        self.tail.end.offset += frames.len() as u64;
        Ok(self)
    }

    /// Advances the chain over the frames. Returns the LSN of the first one.
    fn check(&mut self, core: &Core, frames: &[u8]) -> Result<Option<u64>> {
        let Tail { lsn, crc, ts, end } = self.tail;
        let (mut scan, mut first) =
            (Scan::frames(frames, core.wal.config.salt, Chain { lsn, crc, ts }), None);
        while let Some(next) = scan.next() {
            let (frame, payload) = next.map_err(unusable)?;
            if !frame.header.kind.is_replicated() {
                return Err(unusable(Bad::Chain));
            }
            if let Payload::RunStart(start) = &payload {
                run::begin(&mut self.runs, start, frame.header.lsn);
            }
            self.format_version = self.format_version.max(payload.format_version());
            first.get_or_insert(frame.header.lsn);
        }
        let Chain { lsn, crc, ts } = scan.chain();
        self.tail = Tail { lsn, crc, ts, end };
        Ok(first)
    }

    fn begin_segment(&mut self, core: &Core, before: Tail, first_lsn: u64) -> io::Result<()> {
        let config = &core.wal.config;
        let header = SegmentHeader {
            dataset_id: config.dataset_id,
            salt: config.salt,
            run_id: config.run_id,
            first_lsn,
            prev_crc: before.crc,
            prev_lsn: before.lsn,
            prev_segment: before.end.segment,
            prev_end: before.end.offset,
            created: self.tail.ts,
            prepared_len: 0,
        };
        let file = core.vfs.open(&self.dir.join(file_name::segment(first_lsn)), OpenMode::CreateNew)?;
        write_all_at(&*file, 0, &mut [IoSlice::new(&header.encode())])?;
        self.file = Some(file);
        self.tail.end = LogPosition { segment: first_lsn, offset: SEGMENT_HEADER_LEN as u64 };
        Ok(())
    }

    pub(super) fn sync(&self) -> Result<()> {
        self.file.iter().try_for_each(|file| file.sync_data()).map_err(|e| self.failed(e))
    }

    fn failed(&self, error: io::Error) -> Error {
        Error::io(format!("cannot copy the log of a snapshot dir={}", self.dir.display()), error)
    }
}

/// The end of a log that has no frame behind this snapshot.
pub(super) fn tail_behind(meta: &SnapshotMeta) -> Tail {
    Tail { lsn: meta.begin, crc: meta.begin_crc, ..Tail::default() }
}

fn unusable(bad: Bad) -> Error {
    let kind = if matches!(bad, Bad::Unsupported(_)) { ErrorKind::Unsupported } else { ErrorKind::Corrupt };
    Error::new(kind, format!("the log behind the snapshot is not usable: {bad}"))
}

/// Moves the segments of the snapshot `begin` into the log. The MANIFEST must name it durably.
pub(super) fn move_into_log(vfs: &dyn Vfs, data_dir: &Path, begin: u64) -> Result<()> {
    let (from, to) = (snapshot::path(data_dir, begin), data_dir.join(WAL_DIR));
    let sync = || vfs.sync_dir(&to).and_then(|()| vfs.sync_dir(&from));
    let run = || {
        for name in segments_in(vfs, &from)?.into_iter().map(file_name::segment) {
            // A power cut must leave no gap, which the offline tools would report as damage.
            sync()?;
            vfs.rename(&from.join(&name), &to.join(&name))?;
        }
        sync()
    };
    run().map_err(|e| Error::io(format!("cannot move a copied log dir={}", from.display()), e))
}

/// At startup, completes a copy that was interrupted after the MANIFEST had named it.
pub(crate) fn finish_moving(vfs: &dyn Vfs, data_dir: &Path, store: &mut ManifestStore) -> Result<()> {
    let manifest = store.current().clone();
    // The MANIFEST lists segments only after the move.
    let is_new = |meta: &&SnapshotMeta| meta.begin == manifest.log_after && manifest.segments.is_empty();
    let Some(begin) = manifest.snapshot.as_ref().filter(is_new).map(|meta| meta.begin) else { return Ok(()) };
    let dir = snapshot::path(data_dir, begin);
    match segments_in(vfs, &dir) {
        // Loading the snapshot reports the missing directory.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(Error::io(format!("cannot read dir={}", dir.display()), e)),
        Ok(segments) if segments.is_empty() => {}
        // After a kill the MANIFEST may be only in the page cache.
        Ok(_) => store.commit(manifest)?,
    }
    move_into_log(vfs, data_dir, begin)
}

/// The first LSN of each segment, in order.
fn segments_in(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<u64>> {
    let mut segments =
        Vec::from_iter(vfs.list(dir)?.iter().filter_map(|e| file_name::parse_segment(&e.name)));
    segments.sort_unstable();
    Ok(segments)
}
