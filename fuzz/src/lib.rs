//! Shared by the fuzz targets: valid checksums, so that inputs reach the parsers behind them, and checks that what was decoded
//! encodes to the same bytes.

pub mod collections;
pub mod history;
#[cfg(feature = "server")]
pub mod replies;
#[cfg(feature = "server")]
pub mod server;

use std::alloc::System;

use cap::Cap;
use emberkeep_storage::{
    UnixMillis,
    internal::format::{
        checksum::{Salt, crc32},
        frame::{ALIGN, Frame, HEADER_LEN, Header, Kind},
        payload::{Payload, encode_evict_before, encode_flush, encode_remove, encode_txn},
        segment::SegmentHeader,
    },
};

/// Counts what is allocated.
#[global_allocator]
pub static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

/// The salt of all generated data.
pub const SALT: Salt = Salt(0x5eed);
/// The run that wrote the segment.
pub const RUN: [u8; 16] = [3; 16];
/// The data set of the segment.
pub const DATASET: [u8; 16] = [1; 16];

/// The length that this segment was prepared with: longer than some inputs, shorter than others.
pub const PREPARED_LEN: u64 = 4096 + 512;

/// The header of the segment that frames are put into.
pub fn segment_header() -> SegmentHeader {
    SegmentHeader {
        dataset_id: DATASET,
        salt: SALT,
        run_id: RUN,
        first_lsn: 1,
        prev_crc: 0,
        prev_lsn: 0,
        prev_segment: 0,
        prev_end: 0,
        created: UnixMillis(1),
        prepared_len: PREPARED_LEN,
    }
}

/// Corrects both checksums of the frame at the start of `bytes`, if its payload is complete.
pub fn fix_checksums(bytes: &mut [u8]) {
    if bytes.len() < HEADER_LEN {
        return;
    }
    let len = u32::from_le_bytes(bytes[8..12].try_into().expect("four bytes")) as usize;
    if let Some(payload) = bytes[HEADER_LEN..].get(..len) {
        let crc = crc32(&[payload]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    }
    let crc = SALT.crc32(&[&bytes[4..HEADER_LEN]]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Encodes a frame with these header fields, kind and payload, and with valid checksums.
pub fn frame(header: Header, kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut out = header.encode(payload.len(), crc32(&[payload]), SALT).to_vec();
    out[12] = kind;
    out.extend_from_slice(payload);
    out.resize(out.len().next_multiple_of(ALIGN), 0);
    fix_checksums(&mut out);
    out
}

/// Asserts that the frame encodes to the bytes from which it was decoded.
pub fn assert_canonical(bytes: &[u8], frame: &Frame<'_>) {
    let again = frame.header.encode(frame.payload.len(), crc32(&[frame.payload]), SALT);
    assert_eq!(again, bytes[..HEADER_LEN]);
    assert_eq!(frame.payload, &bytes[HEADER_LEN..HEADER_LEN + frame.payload.len()]);
    assert!(bytes[HEADER_LEN + frame.payload.len()..frame.disk_len()].iter().all(|b| *b == 0));
}

/// Asserts that the payload encodes to the bytes from which it was decoded.
pub fn assert_canonical_payload(frame: &Frame<'_>, payload: &Payload<'_>) {
    let mut out = Vec::new();
    let kind = match payload {
        Payload::Op(op) => {
            op.encode(&mut out);
            emberkeep_storage::internal::format::payload::op_kind(op)
        }
        Payload::Txn(ops) => {
            let (flushes, ops) = (Vec::from_iter(ops.flushes()), Vec::from_iter(ops.iter()));
            assert!(!flushes.is_empty() || !ops.is_empty());
            emberkeep_storage::internal::format::payload::encode_txn_head(
                &flushes,
                ops.len() as u64,
                &mut out,
            );
            ops.iter().for_each(|op| op.encode(&mut out));
            Kind::Txn
        }
        Payload::Move(ops) => {
            encode_txn(&ops.iter().collect::<Vec<_>>(), &mut out);
            Kind::Move
        }
        Payload::Remove(reason, entries) => {
            let entries: Vec<_> = entries.iter().collect();
            assert!(!entries.is_empty());
            encode_remove(*reason, entries.into_iter(), &mut out);
            Kind::Remove
        }
        Payload::EvictBefore(lsn) => {
            encode_evict_before(*lsn, &mut out);
            Kind::Remove
        }
        Payload::Flush(namespace) => {
            encode_flush(*namespace, &mut out);
            Kind::Flush
        }
        Payload::RunStart(start) => {
            start.encode(&mut out);
            Kind::RunStart
        }
        Payload::Config(bytes) => {
            out.extend_from_slice(bytes);
            Kind::Config
        }
        Payload::Mark(mark) => {
            out.extend_from_slice(&mark.encode());
            Kind::Mark
        }
    };
    assert_eq!((frame.header.kind, frame.payload), (kind, &out[..]));
}
