//! Early version 1: the files of the first release. They carry the version number 1 too, but differ in four places.
//! These files are only read, to be migrated (`engine::recovery::migrate`). Pinned in `storage/tests/golden/early-v1/`.
//!
//! ```text
//! MANIFEST         the same header; the body is bincode of `Body` below
//! segment header    64 u32 prev   68 u32 previous term   72 u64 previous LSN   80 u64 previous segment
//!                   88 u64 previous end   96 u64 created ms   104 .. zeros
//! frame header      24 u32 term
//! RunStart         [16] run id, [16] node id, u64 previous term, u64 previous LSN, u32 previous header_crc
//! ```
//!
//! A term counted the starts of the directory and was not part of the LSN, so the decoders drop it. Ops, all other
//! payloads and snapshot files are the same as in version 1.

use bincode::Decode;

use super::{
    Defect,
    checksum::Salt,
    frame::{self, Frame, Kind},
    manifest::{self, CleanStop, ConfigMeta, GroupMeta, Manifest, SegmentMeta, SnapshotMeta},
    payload::{self, Payload, RunStart},
    reader::Reader,
    segment::{self, SegmentHeader},
};
use crate::clock::UnixMillis;

#[derive(Decode)]
struct Body {
    dataset_id: [u8; 16],
    node_id: [u8; 16],
    salt: u64,
    features: u32,
    _term: u64,
    snapshot: Option<Snapshot>,
    segments: Vec<SegmentMeta>,
    clean: Option<CleanStop>,
    clock_floor_ms: u64,
}

#[derive(Decode)]
struct Snapshot {
    begin: u64,
    begin_crc: u32,
    end: u64,
    end_crc: u32,
    groups: Vec<GroupMeta>,
}

/// Checks and reads one generation of a MANIFEST: its number and its content. Fields that it lacks are empty.
///
/// # Errors
/// The [`Defect`]; `Malformed` for a MANIFEST of version 1.
pub fn decode_manifest(bytes: &[u8]) -> Result<(u64, Manifest), Defect> {
    let (generation, body) = manifest::decode_as::<Body>(bytes)?;
    let Body { dataset_id, node_id, salt, features, snapshot, segments, clean, clock_floor_ms, .. } = body;
    if features != 0 {
        return Err(Defect::Features(features));
    }
    let snapshot = snapshot.map(|Snapshot { begin, begin_crc, end, end_crc, groups }| SnapshotMeta {
        begin,
        begin_crc,
        end,
        end_crc,
        groups,
        end_ms: 0,
        runs: Vec::new(),
        seen: Vec::new(),
        config: ConfigMeta::default(),
    });
    let manifest = Manifest {
        dataset_id,
        node_id,
        salt,
        snapshot,
        segments,
        clean,
        clock_floor_ms,
        ..Manifest::default()
    };
    Ok((generation, manifest))
}

/// Checks and reads the header at the start of a segment.
///
/// # Errors
/// As [`SegmentHeader::decode`].
pub fn decode_segment_header(bytes: &[u8]) -> Result<SegmentHeader, Defect> {
    segment::decode_with(bytes, |r| {
        let (dataset_id, salt, run_id, first_lsn) = (r.array()?, Salt(r.u64()?), r.array()?, r.u64()?);
        let (prev_crc, _prev_term) = (r.u32()?, r.u32()?);
        Ok(SegmentHeader {
            dataset_id,
            salt,
            run_id,
            first_lsn,
            prev_crc,
            prev_lsn: r.u64()?,
            prev_segment: r.u64()?,
            prev_end: r.u64()?,
            created: UnixMillis(r.u64()?),
            prepared_len: 0,
        })
    })
}

/// Checks the frame at the start of `bytes`.
///
/// # Errors
/// As [`frame::decode`].
pub fn decode_frame(bytes: &[u8], salt: Salt) -> Result<Frame<'_>, Defect> {
    frame::decode_up_to_term(bytes, salt, u32::MAX)
}

/// Reads the payload of a frame that verified.
///
/// # Errors
/// As [`payload::decode`].
pub fn decode_payload<'a>(frame: &Frame<'a>) -> Result<Payload<'a>, Defect> {
    if frame.header.kind != Kind::RunStart {
        return payload::decode(frame);
    }
    let mut r = Reader::new(frame.payload);
    let (run_id, node_id, _prev_term) = (r.array()?, r.array()?, r.u64()?);
    let start = RunStart { run_id, node_id, prev_lsn: r.u64()?, prev_crc: r.u32()? };
    r.finish().map(|()| Payload::RunStart(start))
}
