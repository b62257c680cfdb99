//! Reads the log at start, and decides what is a torn tail and what is corruption.
//!
//! | where the first bad place is | what else is there | decision |
//! | --- | --- | --- |
//! | in a sealed segment | | corruption |
//! | in the last segment, at P | a Mark of this segment that names bytes beyond P as durable | corruption |
//! | in the last segment, at P | P is before the clean end, or the sealed end in the MANIFEST | corruption |
//! | in the last segment, at P | a published snapshot holds frames beyond P, and was taken here | corruption |
//! | in the last segment, at P | the file is shorter than it was prepared | corruption |
//! | in the last segment, at P | none of these | torn: the log ends at P |
//! | nowhere | zeros up to the length that was prepared, or the end of the file, behind the last frame | the log ends there |
//! | nowhere | zeros behind the last frame, and the file is shorter than it was prepared | corruption |
//! | nowhere | the last stop was clean, and the log does not end exactly there | corruption |
//! | a frame verifies, but its content is unknown | | unsupported, written by a newer version |
//! | a segment is missing, has a wrong header, or does not continue the chain | | corruption |
//!
//! Corruption is never skipped: nothing is changed, and the error names file, offset and LSNs. This
//! module writes nothing. [`rewrite_tail`](super::rewrite_tail) truncates the torn tail and rewrites
//! the last segment.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{
        checksum::Salt,
        file_name,
        frame::{Frame, HEADER_LEN},
        layout::Layout,
        manifest::{Manifest, Run, SnapshotMeta},
        payload::Payload,
        segment::SegmentHeader,
    },
    limits::{SEGMENT_LEN_MAX, STAGING_LEN_MAX},
    lsn::{LogPosition, Lsn},
    vfs::{File, Vfs, read_exact_at},
    wal::{
        config::Tail,
        read::{Bad, Chain, LogFiles, Scan, Segment, vouching_mark_in},
        run,
    },
};

/// Bytes of the last segment that are read at once.
const CHUNK_LEN: usize = 256 << 10;

/// What the log holds.
#[derive(Debug)]
pub struct Found {
    /// How many segments were read.
    pub segments: u64,
    /// Where the log ends.
    pub tail: Tail,
    /// Upper bound of the LSNs that were assigned behind the end and lost; 0 after a clean stop.
    pub lost_max: u64,
    /// The highest LSN known to be used: that of the last frame, or the name of a segment without
    /// frames.
    pub last_known: Lsn,
    /// The runs that have written the log, as far as it and the snapshot reach back.
    pub runs: Vec<Run>,
    /// The last stop was clean.
    pub clean: bool,
    /// Frames behind the snapshot.
    pub frames: u64,
    /// Bytes of segments that were read.
    pub bytes: u64,
    /// The latest time that the log has seen.
    pub clock: UnixMillis,
    /// The time of the last frame that the snapshot surely holds, else of the first behind it.
    pub snapshot_at: Option<UnixMillis>,
    /// The torn tail, if there is one.
    pub torn: Option<Torn>,
    /// The segment to rewrite.
    pub(super) last: Option<LastSegment>,
}

/// A torn tail: bytes behind the end of the log after an unclean stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    /// Where the log ends.
    pub at: LogPosition,
    /// From there to the last byte that is not zero.
    pub bytes: u64,
    /// Where a copy was left.
    pub copy: Option<PathBuf>,
}

#[derive(Debug)]
pub(super) struct LastSegment {
    pub path: PathBuf,
    pub bytes: Vec<u8>,
    pub header: SegmentHeader,
}

/// Where the log is.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// The file system.
    pub vfs: &'a dyn Vfs,
    /// The data directory.
    pub data_dir: &'a Path,
    /// What it must contain.
    pub manifest: &'a Manifest,
}

impl<'a> Source<'a> {
    pub(crate) fn log(self) -> LogFiles<'a> {
        let Source { vfs, data_dir, manifest } = self;
        LogFiles {
            vfs,
            data_dir,
            dataset_id: manifest.dataset_id,
            salt: Salt(manifest.salt),
            layout: Layout::V1,
        }
    }
}

/// Reads the log behind the snapshot that the MANIFEST names, and passes every frame to `apply` in
/// order. Changes nothing on the disk.
///
/// # Errors
/// `Corrupt`, `Unsupported` or `Io`, by the table above.
pub fn recover(
    source: Source<'_>,
    apply: &mut dyn FnMut(Lsn, &Payload<'_>),
    progress: &dyn Fn(u64, u64),
) -> Result<Found> {
    recover_frames(Layout::V1, source, &mut |frame, payload| apply(Lsn(frame.header.lsn), payload), progress)
}

/// As [`recover`], in any layout, and passes on whole frames.
pub(crate) fn recover_frames(
    layout: Layout,
    source: Source<'_>,
    apply: &mut dyn FnMut(&Frame<'_>, &Payload<'_>),
    progress: &dyn Fn(u64, u64),
) -> Result<Found> {
    let segments = needed_segments(layout, source)?;
    let Some(first) = segments.first() else { return Ok(empty(source.manifest)) };
    let total = segments.iter().map(|s| s.len).sum();
    let mut reader = SegmentReader::behind(source.manifest, first, apply)?;
    let mut bytes = 0;
    reader.all_sealed(&segments, &mut |len| {
        bytes += len;
        progress(bytes, total);
    })?;
    let last = segments.last().expect("there is a first one");
    let (Content { bytes: content, zeros_from }, end, bad) = reader.last(last)?;
    // Memory behind this was never touched, and need not be.
    let touched = &content[..zeros_from.max(end as usize)];
    progress(total, total);
    let SegmentReader { chain, frames, clock, snapshot_at, mut runs, .. } = reader;
    if let Some(run) = runs.last_mut() {
        run.last = chain.lsn;
    }

    let end_at = LogPosition { segment: last.header.first_lsn, offset: end };
    let clean = judge_end(source, last, touched, end_at, chain, bad)?;
    let rest = &touched[end as usize..];
    let torn_len = rest.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1);
    // Upper bound of the log that was appended behind the end, for all settings of that run. The
    // file may be shorter than it was then: an interrupted start may have rewritten it.
    let lost_bytes_max = SEGMENT_LEN_MAX.max(content.len() as u64) + STAGING_LEN_MAX;
    Ok(Found {
        segments: segments.len() as u64,
        tail: Tail { lsn: chain.lsn, crc: chain.crc, ts: chain.ts, end: end_at },
        lost_max: if clean { 0 } else { lost_bytes_max / HEADER_LEN as u64 + 1 },
        last_known: Lsn(if clean { chain.lsn } else { chain.lsn.max(last.header.first_lsn) }),
        runs,
        clean,
        frames,
        bytes: bytes + end,
        clock,
        snapshot_at,
        torn: (torn_len > 0).then_some(Torn { at: end_at, bytes: torn_len as u64, copy: None }),
        last: (!clean).then(|| LastSegment { path: last.path.clone(), bytes: content, header: last.header }),
    })
}

/// Returns the MANIFEST without its snapshot if the log alone holds everything: it verifies from the
/// first frame on, at least up to the last frame that the snapshot may hold. Otherwise `None`: a start
/// needs the snapshot.
///
/// # Errors
/// `Unsupported` or `Io`.
pub(crate) fn without_snapshot(source: Source<'_>) -> Result<Option<Manifest>> {
    without_snapshot_in(Layout::V1, source)
}

/// As [`without_snapshot`], in any layout.
pub(crate) fn without_snapshot_in(layout: Layout, source: Source<'_>) -> Result<Option<Manifest>> {
    let mut manifest = source.manifest.clone();
    let Some(snapshot) = &mut manifest.snapshot else { return Ok(None) };
    // As if the snapshot began before the first frame. The log must still reach its end.
    (snapshot.begin, snapshot.begin_crc) = (0, 0);
    match recover_frames(layout, Source { manifest: &manifest, ..source }, &mut |_, _| {}, &|_, _| {}) {
        Ok(found) if found.segments == 0 => Ok(None),
        Ok(_) => {
            manifest.snapshot = None;
            Ok(Some(manifest))
        }
        Err(e) if e.kind() == ErrorKind::Corrupt => Ok(None),
        Err(e) => Err(e),
    }
}

/// Checks everything that a start would check, except the frames of the last segment: a server may
/// be writing them. Returns the number of segments, of frames behind the snapshot, and of bytes.
///
/// # Errors
/// As [`recover`].
pub(crate) fn check_sealed(source: Source<'_>, progress: &dyn Fn(u64, u64)) -> Result<(u64, u64, u64)> {
    let segments = needed_segments(Layout::V1, source)?;
    let Some(first) = segments.first() else { return Ok((0, 0, 0)) };
    let total = segments.iter().rev().skip(1).map(|s| s.len).sum();
    let mut ignore = |_: &Frame<'_>, _: &Payload<'_>| {};
    let mut reader = SegmentReader::behind(source.manifest, first, &mut ignore)?;
    let mut bytes = 0;
    reader.all_sealed(&segments, &mut |len| {
        bytes += len;
        progress(bytes, total);
    })?;
    Ok((segments.len() as u64 - 1, reader.frames, total))
}

/// No frame yet: a new directory, or one that holds only a copied snapshot.
fn empty(manifest: &Manifest) -> Found {
    let copied = manifest.snapshot.as_ref();
    let (lsn, crc) = copied.map(|s| (s.begin, s.begin_crc)).unwrap_or_default();
    Found {
        segments: 0,
        tail: Tail { lsn, crc, ..Tail::default() },
        lost_max: 0,
        last_known: Lsn(lsn),
        runs: copied.map_or_else(Vec::new, |s| s.runs.clone()),
        clean: true,
        frames: 0,
        bytes: 0,
        clock: UnixMillis(0),
        snapshot_at: None,
        torn: None,
        last: None,
    }
}

/// The segments from the one that holds the first frame behind the snapshot, in order.
fn needed_segments(layout: Layout, source: Source<'_>) -> Result<Vec<Segment>> {
    let begin = source.manifest.snapshot.as_ref().map_or(0, |s| s.begin);
    let log = LogFiles { layout, ..source.log() };
    // A copied snapshot has replaced older segments, so they are ignored.
    let begins = log.list()?.last().is_some_and(|(newest, _)| *newest > source.manifest.log_after);
    let needed = if begins { log.behind(Lsn(begin), u64::MAX)? } else { Vec::new() };
    check_against_manifest(source, &needed, begin)?;
    Ok(needed)
}

fn check_against_manifest(source: Source<'_>, needed: &[Segment], begin: u64) -> Result<()> {
    let missing = |first_lsn: u64| {
        let path = file_name::segment_path(source.data_dir, first_lsn);
        Error::corrupt(path, 0, "log segment is missing").with_lsns(begin + 1, u64::MAX)
    };
    let known = &source.manifest.segments;
    let Some(first) = needed.first() else {
        return known.first().map_or(Ok(()), |meta| Err(missing(meta.first_lsn)));
    };
    if first.header.prev_lsn > begin {
        return Err(missing(first.header.prev_segment).with_lsns(begin + 1, first.header.prev_lsn));
    }
    for meta in known.iter().filter(|meta| meta.first_lsn >= first.header.first_lsn) {
        let Some(segment) = needed.iter().find(|s| s.header.first_lsn == meta.first_lsn) else {
            return Err(missing(meta.first_lsn));
        };
        if segment.len < meta.end {
            let what = format!("log segment is too short, sealed_end={}", meta.end);
            let next = needed.iter().find(|s| s.header.prev_segment == meta.first_lsn);
            let last = next.map_or(u64::MAX, |next| next.header.prev_lsn.max(meta.first_lsn));
            return Err(Error::corrupt(&segment.path, segment.len, what).with_lsns(meta.first_lsn, last));
        }
    }
    Ok(())
}

/// Follows the chain through the segments.
pub(super) struct SegmentReader<'f> {
    begin: (u64, u32),
    pub(super) chain: Chain,
    frames: u64,
    pub(super) clock: UnixMillis,
    snapshot_at: Option<UnixMillis>,
    runs: Vec<Run>,
    apply: &'f mut dyn FnMut(&Frame<'_>, &Payload<'_>),
}

impl<'f> SegmentReader<'f> {
    /// Begins at the first frame of `first`.
    pub(super) fn behind(
        manifest: &Manifest,
        first: &Segment,
        apply: &'f mut dyn FnMut(&Frame<'_>, &Payload<'_>),
    ) -> Result<Self> {
        let begin = manifest.snapshot.as_ref().map(|s| (s.begin, s.begin_crc)).unwrap_or_default();
        let chain = Chain::before(&first.header);
        let runs = manifest.snapshot.as_ref().map_or_else(Vec::new, |s| s.runs.clone());
        let reader =
            SegmentReader { begin, chain, frames: 0, clock: UnixMillis(0), snapshot_at: None, runs, apply };
        reader.check_begin(first, 0)?;
        Ok(reader)
    }

    /// All segments but the last.
    fn all_sealed(&mut self, segments: &[Segment], read: &mut dyn FnMut(u64)) -> Result<()> {
        for pair in segments.windows(2) {
            self.sealed(&pair[0], &pair[1].header)?;
            read(pair[0].len);
        }
        Ok(())
    }

    /// A sealed segment: every byte up to the end that the next one names must verify.
    fn sealed(&mut self, segment: &Segment, next: &SegmentHeader) -> Result<()> {
        let at_risk = |chain: Chain| (chain.lsn + 1, next.prev_lsn.max(chain.lsn + 1));
        let corrupt = |offset: u64, chain: Chain, what: String| {
            let (first, last) = at_risk(chain);
            Error::corrupt(&segment.path, offset, what).with_lsns(first, last)
        };
        if next.prev_segment != segment.header.first_lsn {
            let path = segment.path.with_file_name(file_name::segment(next.prev_segment));
            return Err(Error::corrupt(path, 0, "log segment is missing")
                .with_lsns(self.chain.lsn + 1, next.prev_lsn));
        }
        if segment.len != next.prev_end {
            let what = format!(
                "sealed log segment has a wrong length, len={} sealed_end={}",
                segment.len, next.prev_end
            );
            return Err(corrupt(segment.len.min(next.prev_end), self.chain, what));
        }
        let bytes = segment.file.map().map_err(|e| {
            Error::io(format!("cannot read a log segment file={}", segment.path.display()), e)
        })?;
        let (end, bad) = self.frames(segment, &bytes)?;
        if let Some(bad) = bad {
            return Err(corrupt(end, self.chain, format!("sealed log segment: {bad}")));
        }
        if (self.chain.lsn, self.chain.crc) != (next.prev_lsn, next.prev_crc) {
            return Err(corrupt(end, self.chain, "the next log segment does not continue this one".into()));
        }
        Ok(())
    }

    /// Reads a segment that need not be sealed: its bytes, where the valid frames end, and why they
    /// end before the file does.
    pub(super) fn last(&mut self, segment: &Segment) -> Result<(Content, u64, Option<Bad>)> {
        let content = read_sparse(&*segment.file, segment.len).map_err(|e| {
            Error::io(format!("cannot read a log segment file={}", segment.path.display()), e)
        })?;
        // These bytes may be written back (`rewrite_tail`), so the header must verify in this read too.
        if segment.layout.segment_header(&content.bytes) != Ok(segment.header) {
            let what = "log segment header: a second read returned other bytes";
            let first = segment.header.first_lsn;
            return Err(Error::corrupt(&segment.path, 0, what).with_lsns(first, u64::MAX));
        }
        let (end, bad) = self.frames(segment, &content.bytes)?;
        Ok((content, end, bad))
    }

    fn frames(&mut self, segment: &Segment, bytes: &[u8]) -> Result<(u64, Option<Bad>)> {
        let mut scan = Scan::new(bytes, segment.header, self.chain).in_layout(segment.layout);
        let mut first = true;
        // The end is where the first bad frame begins, even if it verifies by itself.
        let (end, bad) = loop {
            let offset = scan.offset();
            match scan.next() {
                None => break (offset, None),
                Some(Err(Bad::Unsupported(defect))) => {
                    let what = format!(
                        "log frame of a newer version: {defect} file={} offset={offset}",
                        segment.path.display()
                    );
                    return Err(Error::new(ErrorKind::Unsupported, what));
                }
                Some(Err(bad)) => break (offset, Some(bad)),
                Some(Ok((frame, payload))) => {
                    if frame.header.kind.is_replicated() {
                        // A segment that a crash left without frames may begin behind a gap.
                        let begins = frame.header.lsn == segment.header.first_lsn
                            || matches!(payload, Payload::RunStart(_));
                        if std::mem::take(&mut first) && !begins {
                            break (offset, Some(Bad::Chain));
                        }
                        self.clock = self.clock.max(frame.header.ts);
                        if frame.header.lsn <= self.begin.0 || self.snapshot_at.is_none() {
                            self.snapshot_at = Some(frame.header.ts);
                        }
                        self.chain = scan.chain();
                        self.check_begin(segment, offset)?;
                        if frame.header.lsn > self.begin.0 {
                            self.frames += 1;
                            if let Payload::RunStart(start) = &payload {
                                run::begin(&mut self.runs, start, frame.header.lsn);
                            }
                            (self.apply)(&frame, &payload);
                        }
                    } else if let Payload::Mark(mark) = payload {
                        self.clock = self.clock.max(mark.wall);
                    }
                }
            }
        };
        Ok((end, bad))
    }

    /// Checks that snapshot and log have the same history.
    fn check_begin(&self, segment: &Segment, offset: u64) -> Result<()> {
        let (begin, begin_crc) = self.begin;
        if self.chain.lsn == begin && self.chain.crc != begin_crc {
            let what = format!("the snapshot does not belong to this log, begin={begin}");
            return Err(Error::corrupt(&segment.path, offset, what).with_lsns(begin, u64::MAX));
        }
        Ok(())
    }
}

/// What was read of a segment.
pub(super) struct Content {
    /// As long as the file.
    bytes: Vec<u8>,
    /// From here on all of them are zero.
    zeros_from: usize,
}

/// Reads the first `len` bytes. Most of an active segment is zeros. New memory holds them already,
/// and costs nothing until it is touched.
fn read_sparse(file: &dyn File, len: u64) -> io::Result<Content> {
    let zeros = vec![0; CHUNK_LEN.min(len as usize)];
    let mut chunk = zeros.clone();
    let mut content = Content { bytes: vec![0; len as usize], zeros_from: 0 };
    for (n, place) in content.bytes.chunks_mut(CHUNK_LEN).enumerate() {
        let (chunk, begin) = (&mut chunk[..place.len()], n * CHUNK_LEN);
        read_exact_at(file, begin as u64, chunk)?;
        if *chunk != zeros[..chunk.len()] {
            place.copy_from_slice(chunk);
            content.zeros_from = begin + chunk.len();
        }
    }
    Ok(content)
}

/// Torn or corrupt: see the table. True if the last stop was clean.
fn judge_end(
    source: Source<'_>,
    last: &Segment,
    touched: &[u8],
    end: LogPosition,
    chain: Chain,
    bad: Option<Bad>,
) -> Result<bool> {
    let manifest = source.manifest;
    let clean = manifest.clean.as_ref();
    if let Some(clean) = clean.filter(|clean| clean.segment > end.segment) {
        let path = file_name::segment_path(source.data_dir, clean.segment);
        let what = "log segment is missing, the last stop was clean and ended in it";
        return Err(Error::corrupt(path, 0, what).with_lsns(chain.lsn + 1, clean.last_lsn));
    }
    // The last LSN at risk. It is known only after a clean stop.
    let known_last =
        clean.filter(|clean| clean.segment == end.segment).map_or(u64::MAX, |clean| clean.last_lsn);
    let corrupt = |what: String| {
        let reason = bad.map_or("the log ends too early".into(), |bad| bad.to_string());
        let first = chain.lsn.saturating_add(1);
        Err(Error::corrupt(&last.path, end.offset, format!("{reason}: {what}"))
            .with_lsns(first, known_last.max(first)))
    };
    if let Some(mark) = bad.and_then(|_| vouching_mark_in(last.layout, touched, &last.header, end)) {
        return corrupt(format!("these bytes were durable, durable_to={}", mark.durable));
    }
    if let Some(meta) = manifest.segments.iter().find(|m| m.first_lsn == end.segment && m.end > end.offset) {
        return corrupt(format!("this segment was sealed, end={}", meta.end));
    }
    // The log up to the end of a copied snapshot may not have arrived yet.
    let is_copied = |s: &SnapshotMeta| s.begin > 0 && s.begin == manifest.log_after;
    let ends_later = |s: &&SnapshotMeta| s.end > chain.lsn && !is_copied(s);
    if let Some(snapshot) = manifest.snapshot.as_ref().filter(ends_later) {
        return corrupt(format!("a snapshot holds frames up to lsn={}", snapshot.end));
    }
    let Some(clean) = clean.filter(|clean| clean.segment == end.segment) else {
        // A file has its full length until it is sealed, and then it ends with its last frame.
        let prepared = last.header.prepared_len;
        if last.len < prepared && last.len != end.offset {
            let len = last.len;
            return corrupt(format!(
                "the file was cut short or was sealed, len={len} prepared_len={prepared}"
            ));
        }
        return Ok(false);
    };
    let clean_end = LogPosition { segment: clean.segment, offset: clean.end };
    if end < clean_end {
        return corrupt(format!("the last stop was clean and ended at {clean_end}"));
    }
    let exact = end == clean_end && last.len == clean.end;
    if exact && (chain.lsn, chain.crc) == (clean.last_lsn, clean.last_crc) {
        return Ok(true);
    }
    corrupt(format!("the log was changed after a clean stop at {clean_end}"))
}
