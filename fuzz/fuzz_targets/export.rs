//! The files of `/save`: no input panics, and a line that is read as a string comes back when it is written.
//!
//! First byte: whether the rest is a line of JSON, the body of a binary record with its checksums to be added, or a whole file.
#![no_main]

use std::path::Path;

use emberkeep::internal::export::{check, read_line, write_line};
use emberkeep_storage::internal::{format::checksum::crc32, sim::disk::SimDisk};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&how, rest)) = data.split_first() else { return };
    let file = match how % 3 {
        0 => [b"[", rest, b"]"].concat(),
        1 => binary(rest),
        _ => rest.to_vec(),
    };
    let (disk, path) = (SimDisk::new(), Path::new("/export.json"));
    disk.write_file(path, &file);
    if let (1, Ok(Some((_, keys)))) = (how % 3, check(&disk, path)) {
        assert_eq!(keys, 1, "the only record is a whole key");
    }
    if let Ok(record) = read_line(rest) {
        let mut line = Vec::new();
        write_line(&mut line, &record).expect("memory takes every byte");
        assert_eq!(format!("{:?}", read_line(&line).expect("it was written")), format!("{record:?}"));
    }
});

/// A file of version 2 with one record.
fn binary(body: &[u8]) -> Vec<u8> {
    let behind_crc = |bytes: Vec<u8>| [&crc32(&[&bytes]).to_le_bytes()[..], &bytes].concat();
    let mut file = b"EMBKHFS\0\x02\0\0\0".to_vec();
    file.extend(crc32(&[&file]).to_le_bytes());
    file.extend(behind_crc([&(body.len() as u32).to_le_bytes()[..], body].concat()));
    let whole = crc32(&[&file]).to_le_bytes();
    file.extend(behind_crc([&[0xff; 4][..], &1u64.to_le_bytes(), &whole, &[0; 4]].concat()));
    file
}
