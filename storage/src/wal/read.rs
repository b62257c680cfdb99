//! Reading the log: which segments there are, and the frames of one in order.
//!
//! A start, the offline tools and [`LogReader`](super::reader::LogReader) all read through this. `LogFiles` finds
//! and opens segments, and checks their headers. [`Scan`] checks that each frame verifies and continues the chain.
//! It reports where that fails and why; the caller decides what it means.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        checksum::Salt,
        file_name::{self, WAL_DIR},
        frame::{self, Frame, HEADER_LEN, Kind},
        layout::Layout,
        payload::{self, Mark, Payload},
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    lsn::{LogPosition, Lsn},
    vfs::{File, OpenMode, Vfs, read_exact_at},
};

/// The files of one log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogFiles<'a> {
    /// The file system.
    pub vfs: &'a dyn Vfs,
    /// The data directory; segments are in its `wal/`.
    pub data_dir: &'a Path,
    /// The data set that they must belong to.
    pub dataset_id: [u8; 16],
    /// Seed of the frame checksums.
    pub salt: Salt,
    /// How they are decoded.
    pub layout: Layout,
}

/// A segment whose header verified.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// Length of the file when it was opened.
    pub len: u64,
    pub header: SegmentHeader,
    pub layout: Layout,
}

impl LogFiles<'_> {
    /// First LSN, which is the name, and length of every segment, in order. Empty if there is no directory.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn list(self) -> Result<Vec<(u64, u64)>> {
        let dir = self.data_dir.join(WAL_DIR);
        let entries = match self.vfs.list(&dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => {
                listed.map_err(|e| Error::io(format!("cannot list the log dir={}", dir.display()), e))?
            }
        };
        let segment = |e: &crate::vfs::DirEntry| Some((file_name::parse_segment(&e.name)?, e.len));
        let mut segments: Vec<_> = entries.iter().filter_map(segment).collect();
        segments.sort_unstable();
        Ok(segments)
    }

    /// The segments from the one that holds the first frame behind `lsn`, in order, up to the one named `newest`.
    /// Older ones are not opened. If the log does not reach back that far, returns all of them.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub(crate) fn behind(self, lsn: Lsn, newest: u64) -> Result<Vec<Segment>> {
        let mut segments: Vec<Segment> = Vec::new();
        for (first_lsn, _) in self.list()?.into_iter().rev().skip_while(|(first_lsn, _)| *first_lsn > newest)
        {
            // Opened newest first: the header of each segment says where the previous one ends.
            let last = segments.last().map_or(u64::MAX, |next| next.header.prev_lsn.max(first_lsn));
            let segment = self.open(first_lsn).map_err(|e| e.with_lsns(first_lsn, last))?;
            let reaches_back = segment.header.prev_lsn <= lsn.0;
            segments.push(segment);
            if reaches_back {
                break;
            }
        }
        segments.reverse();
        Ok(segments)
    }

    /// Opens a segment and checks its header.
    ///
    /// # Errors
    /// `Corrupt` if the header is bad or belongs elsewhere, `Unsupported`, `Io`.
    pub(crate) fn open(self, first_lsn: u64) -> Result<Segment> {
        let path = file_name::segment_path(self.data_dir, first_lsn);
        let failed = |e| Error::io(format!("cannot read a log segment file={}", path.display()), e);
        let file = self.vfs.open(&path, OpenMode::Read).map_err(failed)?;
        let len = file.len().map_err(failed)?;
        let mut bytes = vec![0; len.min(SEGMENT_HEADER_LEN as u64) as usize];
        read_exact_at(&*file, 0, &mut bytes).map_err(failed)?;
        let corrupt = |what: String| Error::corrupt(&path, 0, what);
        // The header was durable before the segment got its name, so a bad one is never torn.
        let header = self.layout.segment_header(&bytes).map_err(|defect| match defect {
            // All but the version are found behind a valid checksum: a newer version wrote this header.
            Defect::Version(_) | Defect::Features(_) | Defect::Unknown | Defect::Reserved => {
                Error::new(ErrorKind::Unsupported, format!("log segment: {defect} file={}", path.display()))
            }
            defect => corrupt(format!("log segment header: {defect}")),
        })?;
        if header.dataset_id != self.dataset_id || header.salt != self.salt {
            return Err(corrupt("log segment of another data set".into()));
        }
        if header.first_lsn != first_lsn {
            let what = format!("log segment under a wrong name, first_lsn={}", header.first_lsn);
            return Err(corrupt(what));
        }
        Ok(Segment { path, file, len, header, layout: self.layout })
    }
}

/// The end of the chain: what the next frame must follow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// LSN of the last frame that is not a Mark, 0 for none.
    pub lsn: u64,
    /// Its header checksum.
    pub crc: u32,
    /// Its time.
    pub ts: UnixMillis,
}

impl Chain {
    /// The chain before a segment's first frame, as its header states it.
    pub fn before(header: &SegmentHeader) -> Chain {
        Chain { lsn: header.prev_lsn, crc: header.prev_crc, ts: UnixMillis(0) }
    }
}

/// Why the next frame of a log cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bad {
    /// The bytes do not verify.
    Defect(Defect),
    /// The frame verifies, but does not continue the chain.
    Chain,
    /// The frame verifies, but this version does not know its content: a newer version wrote it. It is never torn.
    Unsupported(Defect),
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Bad::Defect(defect) | Bad::Unsupported(defect) => defect.fmt(f),
            Bad::Chain => f.write_str("a frame that does not continue the chain"),
        }
    }
}

/// The frames of one segment.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    bytes: &'a [u8],
    header: SegmentHeader,
    at: usize,
    /// Where `bytes` begin in the file.
    begin: u64,
    chain: Chain,
    layout: Layout,
}

impl<'a> Scan<'a> {
    /// Starts behind the header; `chain` is where the segment before ended.
    pub fn new(bytes: &'a [u8], header: SegmentHeader, chain: Chain) -> Self {
        Scan { bytes, header, at: SEGMENT_HEADER_LEN.min(bytes.len()), begin: 0, chain, layout: Layout::V1 }
    }

    /// Decodes the frames in this layout.
    pub(crate) fn in_layout(self, layout: Layout) -> Self {
        Scan { layout, ..self }
    }

    /// Frames that are in no segment, one behind the other; they continue `chain`.
    pub(crate) fn frames(bytes: &'a [u8], salt: Salt, chain: Chain) -> Self {
        let header = SegmentHeader {
            dataset_id: [0; 16],
            salt,
            run_id: [0; 16],
            first_lsn: 0,
            prev_crc: 0,
            prev_lsn: 0,
            prev_segment: 0,
            prev_end: 0,
            created: UnixMillis(0),
            prepared_len: 0,
        };
        Scan::part(bytes, header, 0, chain)
    }

    /// Scans a part of a segment: `bytes` begin at the offset `begin`, with a frame.
    pub(crate) fn part(bytes: &'a [u8], header: SegmentHeader, begin: u64, chain: Chain) -> Self {
        Scan { bytes, header, at: 0, begin, chain, layout: Layout::V1 }
    }

    /// Where the next frame is expected.
    pub fn offset(&self) -> u64 {
        self.begin + self.at as u64
    }

    /// The chain up to here.
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// The next frame and its payload. `None` at the end of the bytes.
    ///
    /// # Errors
    /// Why the next frame cannot be read. The scan does not advance.
    #[expect(clippy::should_implement_trait, reason = "an iterator would continue after an error")]
    pub fn next(&mut self) -> Option<Result<(Frame<'a>, Payload<'a>), Bad>> {
        let rest = &self.bytes[self.at..];
        if rest.is_empty() {
            return None;
        }
        Some(self.check(rest))
    }

    fn check(&mut self, rest: &'a [u8]) -> Result<(Frame<'a>, Payload<'a>), Bad> {
        let frame = self.layout.frame(rest, self.header.salt).map_err(|defect| match defect {
            Defect::Unknown | Defect::Reserved => Bad::Unsupported(defect),
            defect => Bad::Defect(defect),
        })?;
        let payload = self.layout.payload(&frame).map_err(Bad::Unsupported)?;
        if !self.belongs(&frame, &payload) {
            return Err(Bad::Chain);
        }
        if frame.header.kind.is_replicated() {
            let h = frame.header;
            self.chain = Chain { lsn: h.lsn, crc: frame.header_crc, ts: h.ts };
        }
        self.at += frame.disk_len();
        Ok((frame, payload))
    }

    fn belongs(&self, frame: &Frame<'_>, payload: &Payload<'_>) -> bool {
        let (h, chain) = (frame.header, self.chain);
        let in_order = h.prev == chain.crc && h.ts >= chain.ts;
        let place = match payload {
            Payload::Mark(mark) => h.lsn == chain.lsn && mark.run_id == self.header.run_id,
            // Only a new run may leave a gap: no client has ever seen the numbers in it.
            Payload::RunStart(start) => {
                h.lsn > chain.lsn
                    && start.prev_lsn == chain.lsn
                    && start.prev_crc == chain.crc
                    && h.lsn >= self.header.first_lsn
                    // Behind the first frame, a later run may continue the segment.
                    && (h.lsn > self.header.first_lsn || start.run_id == self.header.run_id)
            }
            _ => Some(h.lsn) == chain.lsn.checked_add(1),
        };
        in_order && place
    }
}

/// The length on disk of a truncated frame whose header has verified. The length of a header if
/// that is truncated too.
pub(super) fn frame_len(part: &[u8]) -> usize {
    frame::peek_kind_and_len(part).map_or(HEADER_LEN, |(_, payload_len)| frame::disk_len(payload_len))
}

/// Searches behind the position `bad` for a Mark of this segment that names bytes beyond `bad` as
/// durable. It proves that the bytes at `bad` were once valid, so they are not a torn tail.
pub fn vouching_mark(bytes: &[u8], header: &SegmentHeader, bad: LogPosition) -> Option<Mark> {
    vouching_mark_in(Layout::V1, bytes, header, bad)
}

/// As [`vouching_mark`], in any layout.
pub(crate) fn vouching_mark_in(
    layout: Layout,
    bytes: &[u8],
    header: &SegmentHeader,
    bad: LogPosition,
) -> Option<Mark> {
    let begin = bad.offset as usize;
    (begin..bytes.len()).step_by(frame::ALIGN).find_map(|at| {
        // The cheap check first: few offsets hold a Mark.
        let looks_like_one =
            frame::peek_kind_and_len(&bytes[at..]) == Some((Kind::Mark as u8, payload::MARK_LEN));
        if !looks_like_one {
            return None;
        }
        let frame = layout.frame(&bytes[at..], header.salt).ok()?;
        match layout.payload(&frame) {
            Ok(Payload::Mark(mark)) if mark.run_id == header.run_id && mark.durable > bad => Some(mark),
            _ => None,
        }
    })
}
