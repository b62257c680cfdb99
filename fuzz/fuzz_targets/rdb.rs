//! Dump files of Redis: the reader allocates nothing for announced bytes that do not arrive, it finds the same entries whether it
//! reads collections or skips them, and strings survive being written and read again.
//!
//! First byte: whether the rest is a whole file, or the items of one, with the header and the checksum to be added; and
//! whether that header is Valkey's.
#![no_main]

use emberkeep::internal::rdb::{Entry, Reader, Value, Writer, checksum::crc64};
use emberkeep_fuzz::MEMORY;
use libfuzzer_sys::fuzz_target;

/// Allocated bytes for each received byte, at most: LZF makes 264 bytes of three, in a buffer that doubles as it grows.
const COST_MAX: usize = 1000;
/// Allocated bytes for a string that does not arrive, and for a message.
const COST_FIXED: usize = 16 << 10;

fuzz_target!(|data: &[u8]| {
    let Some((&how, rest)) = data.split_first() else { return };
    let file = if how & 1 == 0 { rest.to_vec() } else { whole(rest, how & 2 != 0) };
    let before = MEMORY.total_allocated();
    let (entries, strictly) = (read(&file), read_with_elements(&file));
    let cost = MEMORY.total_allocated() - before;
    assert!(cost / 2 <= COST_FIXED + COST_MAX * file.len(), "{cost} for {} bytes", file.len());
    assert!(entries.starts_with(&strictly));
    let texts: Vec<Entry> =
        entries.into_iter().filter(|entry| matches!(entry.value, Value::Text(_))).collect();
    assert_eq!(read(&written(&texts)), texts);
});

/// The entries before the end or the first error.
fn read(file: &[u8]) -> Vec<Entry> {
    let Ok(mut reader) = Reader::new(file) else { return Vec::new() };
    std::iter::from_fn(|| reader.next_entry().ok().flatten()).collect()
}

/// Reads the entries of a dump, with all their elements decoded.
fn read_with_elements(file: &[u8]) -> Vec<Entry> {
    let Ok(mut reader) = Reader::new(file) else { return Vec::new() };
    reader.read_collections();
    let next = || {
        let entry = reader.next_entry().ok()??;
        while let Some(element) = reader.next_element().ok()? {
            assert!(!element.score.is_nan());
        }
        Some(entry)
    };
    std::iter::from_fn(next).collect()
}

fn whole(items: &[u8], is_valkey: bool) -> Vec<u8> {
    let mut file = [if is_valkey { b"VALKEY080" } else { b"REDIS0011" }, items, &[0xff]].concat();
    file.extend(crc64(0, &file).to_le_bytes());
    file
}

fn written(entries: &[Entry]) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new()).expect("memory takes every byte");
    for Entry { db, key, value, expires } in entries {
        let Value::Text(value) = value else { continue };
        writer.database(*db, 1, 0).expect("memory takes every byte");
        writer.entry(key, value, *expires).expect("memory takes every byte");
    }
    writer.finish().expect("memory takes every byte")
}
