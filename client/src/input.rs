//! Reads what people save or type: settings, secrets, certificates and JSON.
//!
//! A UTF-8 byte order mark in a file is ignored, every file has a limit, and a wrong kind of file is named as what it is.

use std::{env, ffi::OsString, fs::File, io::Read, path::Path};

/// The maximum size of a file with settings, a secret or certificates.
pub const FILE_LEN_MAX: u64 = 4 << 20;
/// The UTF-8 byte order mark, which some editors put at the start of a file.
pub(crate) const BOM: &[u8] = b"\xef\xbb\xbf";

/// The first bytes of files that are mistaken for text.
const KINDS: [(&[u8], &str); 8] = [
    (b"\x1f\x8b\x08", "compressed with gzip"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd"),
    (b"\xfd7zXZ\0", "compressed with xz"),
    (b"BZh91AY", "compressed with bzip2"),
    (b"PK\x03\x04", "a ZIP archive"),
    (b"REDIS00", "a dump file of Redis"),
    (b"VALKEY0", "a dump file of Valkey"),
    (b"EMBRKBAK", "a backup for `emberkeep restore`"),
];

/// The bytes without a byte order mark at their start.
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BOM).unwrap_or(bytes)
}

/// An environment variable, without the carriage return that a file has left in it. `None` if it is empty.
pub fn variable(name: &str) -> Option<OsString> {
    let value = env::var_os(name)?;
    let tidy = value.to_str().map(|text| text.trim_end_matches('\r').into());
    Some(tidy.unwrap_or(value)).filter(|value: &OsString| !value.is_empty())
}

/// Names the file type that these first bytes show, such as "compressed with gzip". `None` if they may be UTF-8 text.
pub fn kind_of(start: &[u8]) -> Option<&'static str> {
    // Random bytes, which make a good secret, hardly ever look like this.
    let is_utf16 = matches!(start, [0xff, 0xfe, _, 0, _, 0, ..] | [0xfe, 0xff, 0, _, 0, _, ..])
        || matches!(start, [1..=127, 0, 1..=127, 0, 1..=127, 0, 1..=127, 0, ..]);
    let known = KINDS.iter().find(|(magic, _)| start.starts_with(magic)).map(|(_, kind)| *kind);
    known.or(is_utf16.then_some("text in UTF-16, not in UTF-8"))
}

/// Reads a file or a pipe of at most [`FILE_LEN_MAX`] bytes, without its byte order mark.
///
/// # Errors
/// A message for people, without the path: it cannot be read, is too long, or is of [another kind](kind_of).
#[expect(clippy::disallowed_methods, reason = "a file of the operator, not of the engine")]
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes));
    let len = read.map_err(|e| e.to_string())?;
    if let Some(kind) = kind_of(&bytes) {
        return Err(format!("it is {kind}"));
    }
    if len as u64 > FILE_LEN_MAX {
        return Err(format!("it is longer than {} MiB", FILE_LEN_MAX >> 20));
    }
    Ok(without_bom(&bytes).to_vec())
}

/// Reads UTF-8 text from a file or a pipe of at most [`FILE_LEN_MAX`] bytes, without its byte order mark.
///
/// # Errors
/// As [`read_bytes`], and if it is not UTF-8.
pub fn read_text(path: &Path) -> Result<String, String> {
    String::from_utf8(read_bytes(path)?).map_err(|e| {
        let line = e.as_bytes()[..e.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("it is not text in UTF-8, line={line}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_16_and_gzip_are_detected_and_plain_text_is_not() {
        assert_eq!(kind_of(b"\xff\xfep\0o\0r\0t\0"), kind_of(b"p\0o\0r\0t\0"));
        assert!(kind_of(b"\xfe\xff\0p\0o").unwrap().contains("UTF-16"));
        assert!(kind_of(b"\x1f\x8b\x08\0").unwrap().contains("gzip"));
        for text in [&b""[..], b"port = 1", b"REDIS is no secret", b"\xff\xfe\x01\x02\x03\x04"] {
            assert_eq!(kind_of(text), None, "{text:?}");
        }
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert_eq!(read_bytes(Path::new("/dev/zero")).unwrap_err(), "it is longer than 4 MiB");
    }
}
