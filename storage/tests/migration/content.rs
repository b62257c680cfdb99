//! What a migrated directory holds, and that it works like any other.

use std::{path::Path, sync::Arc};

use emberkeep_storage::{
    Codec, Eviction, UnixMillis,
    internal::{
        format::{
            Defect,
            checksum::Salt,
            early_v1,
            frame::Kind,
            manifest::Manifest,
            payload::{Payload, RunStart},
            segment::SEGMENT_HEADER_LEN,
            snapshot::{Block, BlockDecoder, SNAPSHOT_EDGE_LEN, SnapshotHeader},
        },
        offline::Directory,
        sim::disk::SimDisk,
    },
};

use super::{
    MANIFESTS, SERVED, early, entries, first_release_opens, golden, lab_on, next_of, next_version, text,
};
use crate::{
    follow::ship,
    lab::{DIR, values},
};

#[test]
fn everything_that_the_first_release_served_is_served_and_no_version_is_reused() {
    for fixture in SERVED {
        let lab = early(fixture);
        for start in 0..3 {
            let engine = lab.open().unwrap();
            let report = engine.recovery();
            let is_reported = report.warnings.iter().any(|w| w.contains("migrated from early version 1"));
            assert_eq!(is_reported, start == 0, "{fixture}: {report:?}");
            assert_eq!(report.clean, start > 0 || ["clean", "snapshot-only"].contains(&fixture), "{fixture}");
            assert_eq!(entries(&engine), text(fixture, "ENTRIES"), "{fixture}");
            assert_eq!(engine.get("one/packed").wait().unwrap().unwrap().codec(), Some(Codec::Zstd));
            assert!(next_version(&engine) >= next_of(fixture), "{fixture}");
            assert!(!first_release_opens(&lab.disk));
            if start == 1 {
                engine.checkpoint().unwrap();
            }
        }
    }
}

#[test]
fn the_golden_directory_opens_and_its_torn_tail_is_kept() {
    let lab = early("data-dir");
    let engine = lab.open().unwrap();
    let report = engine.recovery();
    assert_eq!((report.clean, report.snapshot_entries, report.torn_bytes), (false, 39, 512));
    assert_eq!(lab.disk.read_file(report.lost_copy.as_ref().unwrap()).unwrap().len(), 512);
    let old = (1..40).filter(|i| *i != 2).map(|i| (format!("old/{i:02}"), vec![i; 200]));
    let new = (0..60).map(|i| (format!("new/{i:02}"), vec![i; 200]));
    let others = [("typed", "hello"), ("counter", "42"), ("batch/a", "1"), ("batch/b", "2")];
    let others = others.map(|(key, value)| (key.to_owned(), value.into()));
    assert_eq!(values(&engine), old.chain(new).chain(others).collect());
    let touched = engine.get("old/01").wait().unwrap().unwrap();
    assert_eq!(touched.deadline(), Some(UnixMillis(1_700_001_000_000)));
    assert_eq!(engine.now(), UnixMillis(1_700_000_002_000), "time does not go back");
}

#[test]
fn a_directory_without_a_frame_opens() {
    let lab = lab_on(SimDisk::new());
    lab.disk.write_file(MANIFESTS[1], &golden("MANIFEST.fresh"));
    assert_eq!(next_version(&lab.open().unwrap()), 2);
}

#[test]
fn the_migration_itself_evicts_nothing_under_a_lower_limit() {
    let mut lab = early("killed");
    (lab.settings.max_items, lab.settings.max_value_bytes) = (Some(3), 100);
    lab.settings.eviction = Eviction::NoEviction;
    lab.open().unwrap().close().unwrap();
    assert_eq!(entries(&lab_on(lab.disk).open().unwrap()), text("killed", "ENTRIES"));
}

#[test]
fn a_snapshot_taken_under_load_gets_its_time_and_the_frames_that_replay_skips() {
    let lab = early("killed");
    let engine = lab.open_replica().unwrap();
    let directory = Directory::open(Arc::new(lab.disk.clone()), Path::new(DIR)).unwrap();
    let meta = directory.manifest().snapshot.as_ref().unwrap();
    assert_eq!((meta.seen.len(), meta.seen[0]), (8, meta.begin));
    assert!((meta.begin + 1..=meta.end).contains(&meta.seen[7]), "{meta:?}");
    assert!((1..60_000).contains(&(engine.now().0 - meta.end_ms)), "{meta:?}");
}

#[test]
fn a_new_replica_and_a_migrated_copy_follow_a_migrated_primary() {
    for fixture in SERVED {
        let primary = early(fixture).open().unwrap();
        next_version(&primary);
        let labs = [lab_on(SimDisk::new()), early(fixture)];
        let replicas = labs.each_ref().map(|lab| lab.open_copy(primary.data_set().unwrap(), 9).unwrap());
        if let Some(source) = primary.snapshot_source().unwrap() {
            let (mut copy, mut bytes) =
                (replicas[0].copy_snapshot(&source.description()).unwrap(), Vec::new());
            while let Some((file, offset, _)) = copy.missing() {
                source.read(file, offset, 10_000, &mut bytes).unwrap();
                copy.write(&bytes).unwrap();
            }
            copy.finish(&|_| {}).unwrap();
        }
        for (lab, replica) in labs.iter().zip(replicas) {
            ship(&mut primary.read_log(replica.position().wait().unwrap()).unwrap(), &replica, 3000);
            replica.close().unwrap();
            let replica = lab.open_replica().unwrap();
            assert_eq!(replica.position().wait().unwrap(), primary.position().wait().unwrap(), "{fixture}");
            assert_eq!(entries(&replica), text(fixture, "ENTRIES"), "{fixture}");
        }
    }
}

#[test]
fn the_golden_manifest_decodes_and_neither_layout_passes_for_the_other() {
    let (generation, manifest) = early_v1::decode_manifest(&golden("MANIFEST")).unwrap();
    assert_eq!((generation, &manifest.node_id), (12, b"golden node 0001"));
    let snapshot = manifest.snapshot.unwrap();
    assert_eq!((snapshot.begin, snapshot.end_crc, snapshot.bytes()), (1044, 0x600d_cafe, 448));
    assert_eq!((manifest.segments[0].end, manifest.clean.unwrap().last_lsn), (8192, 1053));
    assert_eq!(manifest.clock_floor_ms, 1_700_000_000_000);
    for name in ["MANIFEST", "MANIFEST.fresh"] {
        assert_eq!(Manifest::decode(&golden(name)), Err(Defect::Malformed));
        assert_eq!(early_v1::decode_manifest(&golden(&format!("../v1/{name}"))), Err(Defect::Malformed));
    }
}

#[test]
fn the_golden_segment_decodes() {
    let bytes = golden("segment.wal");
    let h = early_v1::decode_segment_header(&bytes).unwrap();
    assert_eq!((h.first_lsn, h.prev_lsn, h.prev_segment, h.prev_end), (1042, 41, 7, 8192));
    assert_eq!((h.prev_crc, h.created.0), (0xfeed_beef, 1_700_000_000_000));
    let (mut rest, mut payloads) = (&bytes[SEGMENT_HEADER_LEN..], Vec::new());
    while !rest.is_empty() {
        let frame = early_v1::decode_frame(rest, h.salt).unwrap();
        payloads.push((frame.header.kind, early_v1::decode_payload(&frame).unwrap()));
        rest = &rest[frame.disk_len()..];
    }
    let start =
        RunStart { run_id: h.run_id, node_id: *b"golden node 0001", prev_lsn: 41, prev_crc: h.prev_crc };
    assert_eq!((payloads.len(), payloads[1]), (15, (Kind::RunStart, Payload::RunStart(start))));
}

/// The migration leaves snapshot files as they are.
#[test]
fn the_golden_snapshot_is_one_of_version_1() {
    let (bytes, salt) = (golden("snapshot.snap"), Salt(0x0123_4567_89ab_cdef));
    assert_eq!(SnapshotHeader::decode(&bytes, salt).unwrap().begin, 1044);
    let (mut decoder, mut at, mut all) = (BlockDecoder::default(), SNAPSHOT_EDGE_LEN, Vec::new());
    while let Block::Entries(raw, _, len) = decoder.decode(&bytes[at..], salt).unwrap() {
        all.extend_from_slice(raw);
        at += len;
    }
    assert_eq!(all, golden("snapshot.block.raw"));
    for name in ["snapshot.block.raw", "snapshot.block.as-is"] {
        assert_eq!(golden(name), golden(&format!("../v1/{name}")), "{name}");
    }
}
