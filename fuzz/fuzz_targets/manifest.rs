//! A MANIFEST. First byte even: as it is. Odd: as the body after a header with a valid checksum; the next bit selects its version.
#![no_main]

use emberkeep_storage::internal::format::{FORMAT_VERSION, checksum::crc32, early_v1, manifest::Manifest};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((mode, bytes)) = data.split_first() else { return };
    let bytes = if mode % 2 == 0 {
        bytes.to_vec()
    } else {
        behind_a_head(FORMAT_VERSION + u16::from(mode / 2 % 2), bytes)
    };
    if let Ok((generation, manifest)) = early_v1::decode_manifest(&bytes) {
        assert_eq!(Manifest::decode(&manifest.encode(generation)), Ok((generation, manifest)));
    }
    if let Ok((generation, manifest)) = Manifest::decode(&bytes) {
        let again = manifest.encode(generation);
        assert_eq!(again, bytes[..again.len()], "the encoding is canonical");
    }
});

fn behind_a_head(version: u16, body: &[u8]) -> Vec<u8> {
    let mut out = b"EMBRKMAN".to_vec();
    out.extend_from_slice(&version.to_le_bytes());
    out.extend_from_slice(&[0; 2]);
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&7u64.to_le_bytes());
    out.extend_from_slice(&crc32(&[&out, body]).to_le_bytes());
    out.extend_from_slice(body);
    out
}
