//! Writes the frames of an early log as a log of version 1, and verifies it.
//!
//! Every header checksum changes. The new chain begins right behind the snapshot's `begin`, with the old checksum of
//! that frame, so the snapshot belongs to the new log as it is.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::Arc,
};

use super::early::{Early, digest};
use crate::{
    clock::UnixMillis,
    engine::report::Progress,
    error::{Error, Result},
    format::{
        checksum::{Salt, crc32},
        file_name::{self, WAL_DIR},
        frame::{self, Frame, Header},
        layout::Layout,
        manifest::{CleanStop, Manifest, SegmentMeta},
        payload::{Payload, RunStart},
        segment::SegmentHeader,
    },
    vfs::{File, OpenMode, write_all_at},
    wal::{
        read::Chain,
        recover::{Found, Source, recover_frames},
    },
};

/// Bytes that are written at once.
const BUFFER_LEN: usize = 1 << 20;
/// Segments are made longer than the setting if there would be many more: a startup opens them all.
const SEGMENTS_MAX: u64 = 128;

/// Writes the new log to `wal/` in `staging`, and returns its MANIFEST. It is durable and was read back.
///
/// # Errors
/// `DiskFull` or `Io`; `Corrupt` if it does not read back as the old log.
pub(super) fn convert(
    early: &Early<'_>,
    staging: &Path,
    segment_bytes: u64,
    progress: &dyn Fn(Progress),
) -> Result<Manifest> {
    let progress = |done, total| progress(Progress::Log { done, total });
    let target = Source { data_dir: staging, ..early.source() };
    let mut writer = Writer::new(target, segment_bytes.max(early.found.bytes / SEGMENTS_MAX));
    let mut written = Ok(());
    let mut append = |frame: &Frame<'_>, payload: &Payload<'_>| {
        if written.is_ok() {
            written = writer.append(frame, payload);
        }
    };
    recover_frames(Layout::EarlyV1, early.source(), &mut append, &progress)?;
    let manifest = written
        .and_then(|()| writer.finish(&early.found))
        .map_err(|e| Error::io(format!("cannot write the new log dir={}", staging.display()), e))?;
    verify(Source { manifest: &manifest, ..target }, early, &progress)?;
    Ok(manifest)
}

/// Reads the new log as a startup does, and compares it with the old one.
fn verify(source: Source<'_>, early: &Early<'_>, progress: &dyn Fn(u64, u64)) -> Result<()> {
    let mut hasher = crc32fast::Hasher::new();
    let new = recover_frames(
        Layout::V1,
        source,
        &mut |frame, payload| digest(&mut hasher, frame, payload),
        progress,
    )?;
    let summary = |found: &Found| (found.frames, found.tail.lsn, found.clean);
    if hasher.finalize() != early.digest || summary(&new) != summary(&early.found) {
        return Err(Error::corrupt(source.data_dir, 0, "the new log differs from the old one"));
    }
    Ok(())
}

/// Writes sealed segments, one after the other. They need no Marks: the MANIFEST has their lengths.
struct Writer<'a> {
    target: Source<'a>,
    segment_bytes: u64,
    chain: Chain,
    run_id: [u8; 16],
    sealed: Vec<SegmentMeta>,
    active: Option<NewSegment>,
}

impl<'a> Writer<'a> {
    fn new(target: Source<'a>, segment_bytes: u64) -> Self {
        let snapshot = target.manifest.snapshot.as_ref();
        let (lsn, crc) = snapshot.map(|meta| (meta.begin, meta.begin_crc)).unwrap_or_default();
        let run_id = snapshot.and_then(|meta| meta.runs.last()).map_or([0; 16], |run| run.id);
        let chain = Chain { lsn, crc, ..Chain::default() };
        Writer { target, segment_bytes, chain, run_id, sealed: Vec::new(), active: None }
    }

    fn append(&mut self, old: &Frame<'_>, payload: &Payload<'_>) -> io::Result<()> {
        let mut run_start = Vec::new();
        let payload = match payload {
            Payload::RunStart(start) => {
                self.run_id = start.run_id;
                RunStart { prev_crc: self.chain.crc, ..*start }.encode(&mut run_start);
                &run_start
            }
            _ => old.payload,
        };
        let header = Header { prev: self.chain.crc, ..old.header };
        let len = frame::disk_len(payload.len()) as u64;
        if self.active.as_ref().is_none_or(|active| active.len() + len > self.segment_bytes) {
            self.rotate(header.lsn, header.ts)?;
        }
        let head = header.encode(payload.len(), crc32(&[payload]), Salt(self.target.manifest.salt));
        let crc = u32::from_le_bytes(*head.first_chunk().expect("a header begins with its checksum"));
        self.chain = Chain { lsn: header.lsn, crc, ts: header.ts };
        self.active.as_mut().expect("a segment was begun").push(&head, payload)
    }

    fn rotate(&mut self, first_lsn: u64, created: UnixMillis) -> io::Result<()> {
        self.seal()?;
        let Source { vfs, data_dir, manifest } = self.target;
        let (prev_segment, prev_end) = self.sealed.last().map(|s| (s.first_lsn, s.end)).unwrap_or_default();
        let header = SegmentHeader {
            dataset_id: manifest.dataset_id,
            salt: Salt(manifest.salt),
            run_id: self.run_id,
            first_lsn,
            prev_crc: self.chain.crc,
            prev_lsn: self.chain.lsn,
            prev_segment,
            prev_end,
            created,
            prepared_len: 0,
        };
        let file = vfs.open(&file_name::segment_path(data_dir, first_lsn), OpenMode::CreateNew)?;
        self.active = Some(NewSegment { first_lsn, file, written: 0, buffer: header.encode() });
        Ok(())
    }

    fn seal(&mut self) -> io::Result<()> {
        let Some(mut segment) = self.active.take() else { return Ok(()) };
        segment.flush()?;
        segment.file.sync_data()?;
        // The verification must read the disk.
        segment.file.drop_cache()?;
        self.sealed.push(SegmentMeta { first_lsn: segment.first_lsn, end: segment.written });
        Ok(())
    }

    /// Ends the log as the old one ended. An unclean stop stays unclean, so that the next run skips the LSNs that may
    /// have been lost. It counts them from the name of an empty last segment.
    fn finish(mut self, old: &Found) -> io::Result<Manifest> {
        let Source { vfs, data_dir, manifest } = self.target;
        let Chain { lsn: last_lsn, crc: last_crc, .. } = self.chain;
        if !old.clean {
            self.rotate(old.last_known.0.max(last_lsn + 1), UnixMillis(manifest.clock_floor_ms))?;
        }
        self.seal()?;
        vfs.sync_dir(&data_dir.join(WAL_DIR))?;
        let clean = match self.sealed.last_mut() {
            Some(last) if old.clean => {
                Some(CleanStop { segment: last.first_lsn, end: last.end, last_lsn, last_crc })
            }
            Some(last) => {
                // The log may continue in the last segment.
                last.end = 0;
                None
            }
            None => None,
        };
        Ok(Manifest { segments: self.sealed, clean, ..manifest.clone() })
    }
}

/// The segment that is being written.
struct NewSegment {
    first_lsn: u64,
    file: Arc<dyn File>,
    written: u64,
    buffer: Vec<u8>,
}

impl NewSegment {
    fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn push(&mut self, head: &[u8], payload: &[u8]) -> io::Result<()> {
        let padding = &[0; frame::ALIGN][..frame::disk_len(payload.len()) - head.len() - payload.len()];
        for piece in [head, payload, padding].into_iter().flat_map(|part| part.chunks(BUFFER_LEN)) {
            if self.buffer.len() + piece.len() > BUFFER_LEN {
                self.flush()?;
            }
            self.buffer.extend_from_slice(piece);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        write_all_at(&*self.file, self.written, &mut [IoSlice::new(&self.buffer)])?;
        self.written = self.len();
        self.buffer.clear();
        Ok(())
    }
}
