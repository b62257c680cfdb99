//! The ledger. First byte even: the rest is the content of its only segment after the header, and also a generation of its
//! state. Odd: the rest generates records with valid checksums, most of them in order.
#![no_main]

use std::{path::Path, sync::Arc};

use arbitrary::Unstructured;
use emberkeep_fuzz::SALT;
use emberkeep_storage::{
    ErrorKind,
    internal::{
        format::ledger::{LEDGER_HEADER_LEN, LedgerHeader, State, encode_record},
        ledger::{Entry, Ledger, Place},
        lsn::LogPosition,
        sim::disk::SimDisk,
    },
};
use libfuzzer_sys::fuzz_target;

const SEGMENT_BYTES: usize = 8192;

fuzz_target!(|data: &[u8]| {
    let [mode, rest @ ..] = data else { return };
    let mut segment = LedgerHeader { number: 1, len: SEGMENT_BYTES as u64 }.encode(SALT);
    if mode % 2 == 0 {
        segment.extend_from_slice(rest);
        if let Ok((generation, state)) = State::decode(rest) {
            let again = state.encode(generation);
            assert_eq!(again, rest[..again.len()], "the encoding is canonical");
        }
    } else {
        // Records generated before the input ran out are used.
        let _ = records(&mut Unstructured::new(rest), &mut segment);
    }
    segment.resize(SEGMENT_BYTES, 0);
    let purged = (mode & 2 != 0).then_some(Place { term: 1, index: 3 });
    open(&segment, purged);
});

fn records(input: &mut Unstructured<'_>, segment: &mut Vec<u8>) -> arbitrary::Result<()> {
    let (mut prev, mut first) = (0, 1u64);
    while !input.is_empty() {
        let at = LogPosition { segment: 1, offset: segment.len() as u64 };
        // One in eight is out of order.
        match input.int_in_range(0..=15)? {
            0 => prev ^= 1,
            1 => first = input.arbitrary()?,
            2..=5 => first = input.int_in_range(0..=first)?,
            _ => {}
        }
        let entries: Vec<Entry> = (first..first.saturating_add(input.int_in_range(0..=3)?))
            .map(|index| {
                Ok(Entry {
                    place: Place { term: input.arbitrary::<u8>()?.into(), index },
                    bytes: input.arbitrary::<&[u8]>()?.into(),
                })
            })
            .collect::<arbitrary::Result<_>>()?;
        let (record, crc) = encode_record(at, SALT, prev, first, &entries);
        segment.extend(record);
        entries.iter().for_each(|entry| segment.extend_from_slice(&entry.bytes));
        segment.resize(segment.len().next_multiple_of(8), 0);
        (prev, first) = (crc, first.saturating_add(entries.len() as u64));
    }
    Ok(())
}

/// A start refuses damage, or finds entries without gaps. Then the ledger takes a new entry, and the next start finds them all.
fn open(segment: &[u8], purged: Option<Place>) {
    let disk = SimDisk::new();
    let state =
        State { salt: SALT, first_segment: 1, end: LogPosition::default(), purged, content: Vec::new() };
    disk.write_file("/data/set/STATE-0", &state.encode(1));
    disk.write_file("/data/set/00000000000000000001.wal", segment);
    let open = || Ledger::open_with(Arc::new(disk.clone()), Path::new("/data"), SEGMENT_BYTES as u64, 0);
    let (mut ledger, mut found) = match open() {
        Ok(opened) => opened,
        Err(e) => return assert!(matches!(e.kind(), ErrorKind::Corrupt | ErrorKind::Unsupported), "{e}"),
    };
    assert!(segment.len() >= LEDGER_HEADER_LEN && found.purged == purged);
    let begin = found.entries.first().map_or(1, |entry| entry.place.index);
    let begin = purged.map_or(begin, |purged| purged.index + 1);
    assert!(begin <= 1 || purged.is_some());
    assert!(found.entries.iter().zip(begin..).all(|(entry, index)| entry.place.index == index));
    let place = Place { term: 9, index: begin + found.entries.len() as u64 };
    let entry = Entry { place, bytes: b"next"[..].into() };
    ledger.append(std::slice::from_ref(&entry)).expect("it continues");
    found.entries.push(entry);
    assert_eq!(open().expect("it was whole before").1, found);
}
