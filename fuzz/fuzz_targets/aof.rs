//! The append-only file of Redis and its manifest: a transaction yields the same writes whether it is held in memory or read twice,
//! a cut only removes writes from the end, and a manifest names no file twice or in another directory.
//!
//! The first byte is the number of bytes to cut off. The manifest follows, then a null byte, and then the file.
#![no_main]

use std::collections::HashSet;

use emberkeep::internal::cli::read_append_only;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&cut, rest)) = data.split_first() else { return };
    let mut parts = rest.splitn(2, |byte| *byte == 0);
    let (manifest, file) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let (names, writes) = read_append_only(&String::from_utf8_lossy(manifest), file, usize::MAX);
    let mut known = HashSet::new();
    assert!(names.iter().flatten().all(|name| !name.contains('/') && known.insert(name)), "{names:?}");

    let held_max = usize::from(cut % 4);
    assert_eq!(read_append_only("", file, held_max).1, writes);
    let Some(writes) = writes else { return };
    match read_append_only("", &file[..file.len().saturating_sub(cut.into())], held_max).1 {
        Some(fewer) => assert!(writes.starts_with(&fewer)),
        None => assert!(matches!(file[0], b'R' | b'V'), "only a dump must be whole"),
    }
});
