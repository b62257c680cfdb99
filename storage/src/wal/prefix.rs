//! The longest valid prefix of the log, for `wal repair`.
//!
//! [`recover`](super::recover::recover) decides whether a log may be used. This module decides
//! nothing. After `recover` has reported corruption, it finds how far every frame verifies and
//! continues the one before. A repair can keep that part. It reads headers and frames with the same
//! code as a start.
//!
//! Not here: the handling of the rest (`offline::repair`). Changes nothing on the disk.

use std::path::PathBuf;

use crate::{
    clock::UnixMillis,
    error::{ErrorKind, Result},
    format::{
        file_name,
        frame::Frame,
        manifest::SnapshotMeta,
        payload::Payload,
        segment::{SEGMENT_HEADER_LEN, SegmentHeader},
    },
    wal::{
        read::{Chain, Segment},
        recover::{SegmentReader, Source},
    },
};

/// A segment with at least one frame in the valid prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    /// Its first LSN, which is its name.
    pub first_lsn: u64,
    /// Its frames verify up to here.
    pub end: u64,
    /// The length of the file.
    pub len: u64,
}

/// Where the next segment would have to continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Joint {
    /// First LSN of the segment before, 0 for none.
    pub segment: u64,
    /// Its exact length once cut.
    pub end: u64,
}

/// The longest valid prefix of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prefix {
    /// Its segments, in order. Only the last one may extend beyond the prefix.
    pub kept: Vec<Kept>,
    /// Where a segment behind it would have to continue.
    pub joint: Joint,
    /// The chain at its end.
    pub chain: Chain,
    /// The latest time in it.
    pub clock: UnixMillis,
    /// The files of the log behind it, in order.
    pub behind: Vec<u64>,
}

/// Reads the log from the snapshot on, as far as it verifies.
///
/// # Errors
/// `Unsupported` if something in it is from a newer version, `Corrupt` if log and snapshot have
/// different histories, `Io`.
pub(crate) fn valid_prefix(source: Source<'_>) -> Result<Prefix> {
    let snapshot = source.manifest.snapshot.as_ref();
    let begin = snapshot.map_or(0, |s| s.begin);
    let mut segments = all_segments(source)?;
    let reaches_back = |s: &Option<Segment>| s.as_ref().is_some_and(|s| s.header.prev_lsn <= begin);
    let Some(first) = segments.iter().rposition(|(_, s)| reaches_back(s)) else {
        return Ok(nothing_of(segments, snapshot));
    };
    // Segments older than the snapshot are not needed, even if they are damaged.
    let needed = segments.split_off(first);
    let prefix = follow(source, &needed)?;
    // This snapshot needs no log, so a log that ends before it is not kept.
    match snapshot {
        Some(s) if s.begin == s.end && prefix.chain.lsn < s.end => Ok(nothing_of(needed, snapshot)),
        _ => Ok(prefix),
    }
}

/// Every file with the name of a segment, in order; `None` where the header does not verify.
fn all_segments(source: Source<'_>) -> Result<Vec<(u64, Option<Segment>)>> {
    let open = |(first_lsn, _)| match source.log().open(first_lsn) {
        Ok(segment) => Ok((first_lsn, Some(segment))),
        Err(e) if e.kind() == ErrorKind::Corrupt => Ok((first_lsn, None)),
        Err(e) => Err(e),
    };
    source.log().list()?.into_iter().map(open).collect()
}

/// No frame can be kept: the log begins again behind the snapshot, or from the first frame.
fn nothing_of(segments: Vec<(u64, Option<Segment>)>, snapshot: Option<&SnapshotMeta>) -> Prefix {
    let chain = match snapshot.filter(|s| s.begin == s.end) {
        Some(s) => Chain { lsn: s.end, crc: s.end_crc, ..Chain::default() },
        None => Chain::default(),
    };
    let behind = segments.into_iter().map(|(first_lsn, _)| first_lsn).collect();
    Prefix { chain, behind, ..Prefix::default() }
}

fn follow(source: Source<'_>, needed: &[(u64, Option<Segment>)]) -> Result<Prefix> {
    let mut ignore = |_: &Frame<'_>, _: &Payload<'_>| {};
    let first = needed[0].1.as_ref().expect("the first one verifies");
    let mut reader = SegmentReader::behind(source.manifest, first, &mut ignore)?;
    let mut joint = Joint { segment: first.header.prev_segment, end: first.header.prev_end };
    let mut kept = Vec::new();
    let mut in_it = 0;
    for (_, segment) in needed {
        let Some(segment) = segment.as_ref().filter(|s| continues(&s.header, joint, reader.chain)) else {
            break;
        };
        let (_, end, bad) = reader.last(segment)?;
        let whole = end == segment.len && bad.is_none();
        if end == SEGMENT_HEADER_LEN as u64 && !whole {
            break;
        }
        let first_lsn = segment.header.first_lsn;
        kept.push(Kept { first_lsn, end, len: segment.len });
        joint = Joint { segment: first_lsn, end };
        in_it += 1;
        if !whole {
            break;
        }
    }
    let behind = needed[in_it..].iter().map(|(first_lsn, _)| *first_lsn).collect();
    Ok(Prefix { kept, joint, chain: reader.chain, clock: reader.clock, behind })
}

fn continues(header: &SegmentHeader, joint: Joint, chain: Chain) -> bool {
    (header.prev_segment, header.prev_end) == (joint.segment, joint.end)
        && (header.prev_lsn, header.prev_crc) == (chain.lsn, chain.crc)
}

impl Prefix {
    /// The last kept segment, if a part of it does not belong to the prefix.
    pub(crate) fn cut(&self) -> Option<&Kept> {
        self.kept.last().filter(|kept| kept.end < kept.len)
    }

    /// The paths of the files behind it.
    pub(crate) fn paths_behind(&self, data_dir: &std::path::Path) -> Vec<PathBuf> {
        self.behind.iter().map(|first_lsn| file_name::segment_path(data_dir, *first_lsn)).collect()
    }
}
