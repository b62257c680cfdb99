//! The binary export. All integers are little-endian.
//!
//! ```text
//! header                                   record                          trailer
//!  0 [8] magic "EMBKHFS\0"                  0 u32 crc of bytes 4..          0 u32 crc of bytes 4..24
//!  8 u32 version, 1 or 2                    4 u32 length of the body        4 u32 0xFFFF_FFFF
//! 12 u32 crc of bytes 0..12                 8 u64 deadline in ms, 0 = none  8 u64 number of records
//!                                          16 u32 length of the key        16 u32 crc of all before the trailer
//!                                          20 u16 length of content type   20 u32 zero
//!                                          22 u16 database
//!                                          24 key, content type, value
//! ```
//!
//! Only a file with a collection has version 2. There, a record with 0xFFFF as the length of its content type is a part of a
//! collection. Its key is followed by u8 type (1 list, 2 hash, 3 set, 4 sorted set), u8 1 if another part follows, u64 number of
//! elements in the parts before, and the [elements](super::elements).
//!
//! CRC-32/IEEE. The body of a record is everything from byte 8. A file without its trailer, or with bytes after it, is damaged,
//! so a truncated copy is always detected.

use std::{
    borrow::Cow,
    io::{self, Read, Write},
    path::Path,
};

use crc32fast::Hasher;
use emberkeep_storage::{DataType, UnixMillis};
use flate2::CrcWriter;

use super::{Elements, Item, Part, Record, Visit, damaged, failed, file::Source};
use crate::{
    error::{Code, Error, Result, VALUE_SETTING},
    name::EXPORT_MAGIC,
};

/// The version of a file, which decides whether it may hold collections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Strings = 1,
    Collections = 2,
}

/// Marks a part of a collection, in place of the length of a content type.
const PART: u16 = u16::MAX;
const TRAILER: u32 = u32::MAX;
/// The fixed bytes of a body: the deadline, the two lengths and the database.
const BODY_FIXED: usize = 16;

/// Writes the items that `entries` yields, and returns the number of keys.
///
/// # Errors
/// `NeedsUpgrade` if the version cannot hold an item.
pub(super) fn write(
    out: &mut impl Write,
    version: Version,
    entries: impl FnOnce(&mut Visit<'_>) -> Result<()>,
) -> Result<u64> {
    let mut out = CrcWriter::new(out);
    out.write_all(&header(version)).map_err(unwritten)?;
    let (mut count, mut keys) = (0u64, 0);
    entries(&mut |item| {
        count += 1;
        keys += u64::from(item.ends_key());
        match &item {
            Item::String(record) => write_string(&mut out, record).map_err(unwritten),
            Item::Part(part) if version == Version::Collections => {
                write_part(&mut out, part).map_err(unwritten)
            }
            Item::Part(_) => Err(Error::new(Code::NeedsUpgrade, "an export of version 1 holds only strings")),
        }
    })?;
    let whole = out.crc().sum();
    out.write_all(&trailer(count, whole)).map_err(unwritten)?;
    Ok(keys)
}

/// Passes every verified record to `visit`, and verifies the trailer at the end.
pub(super) fn read(source: &mut Source, len_max: u64, visit: &mut Visit<'_>) -> Result<()> {
    let mut whole = Hasher::new();
    let head: [u8; 16] = take(source)?;
    let version = check_header(&head)?;
    whole.update(&head);
    let (mut count, mut body) = (0u64, Vec::new());
    loop {
        let start: [u8; 8] = take(source)?;
        let (crc, len) = (u32_at(&start, 0), u32_at(&start, 4));
        if len == TRAILER {
            return check_trailer(source, crc, count, whole.finalize());
        }
        if u64::from(len) > source.limit() {
            return Err(damaged(format!(
                "a record extends beyond the end of the file, record={}",
                count + 1
            )));
        }
        if u64::from(len) > len_max {
            return Err(damaged(format!(
                "a record is too large, record={} len={len} max={len_max} {VALUE_SETTING}",
                count + 1
            )));
        }
        body.resize(len as usize, 0);
        source.read_exact(&mut body).map_err(unread)?;
        whole.update(&start);
        whole.update(&body);
        count += 1;
        if crc != crc_of(&[&start[4..], &body]) {
            return Err(damaged(format!("a checksum is wrong, record={count}")));
        }
        visit(
            parse(&body, version)
                .ok_or_else(|| damaged(format!("a record has impossible lengths, record={count}")))?,
        )?;
    }
}

fn header(version: Version) -> [u8; 16] {
    let mut head = [0; 16];
    head[..8].copy_from_slice(EXPORT_MAGIC);
    head[8..12].copy_from_slice(&(version as u32).to_le_bytes());
    let crc = crc_of(&[&head[..12]]);
    head[12..].copy_from_slice(&crc.to_le_bytes());
    head
}

fn check_header(head: &[u8; 16]) -> Result<Version> {
    if head[..8] != *EXPORT_MAGIC {
        return Err(damaged("this is not a binary export"));
    }
    if u32_at(head, 12) != crc_of(&[&head[..12]]) {
        return Err(damaged("the checksum of the header is wrong"));
    }
    match u32_at(head, 8) {
        1 => Ok(Version::Strings),
        2 => Ok(Version::Collections),
        version => Err(damaged(format!("this release does not know its version, version={version}"))),
    }
}

fn write_string(out: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    let content_type = record.content_type.as_deref().unwrap_or("").as_bytes();
    // At most 255 bytes, by the rules for content types.
    let head = (record.deadline, content_type.len() as u16, record.database);
    write_record(out, head, [&record.key, content_type, &record.value])
}

fn write_part(out: &mut impl Write, part: &Part) -> io::Result<()> {
    let about =
        [&[part.elements.data_type() as u8, part.has_more.into()][..], &part.offset.to_le_bytes()].concat();
    let head = (part.deadline, PART, u16::try_from(part.database).map_err(io::Error::other)?);
    write_record(out, head, [&part.key, &about, part.elements.bytes()])
}

fn write_record(
    out: &mut impl Write,
    (deadline, content_type_len, database): (Option<UnixMillis>, u16, u16),
    [key, about, value]: [&[u8]; 3],
) -> io::Result<()> {
    // Keys and values are bounded far below 4 GiB by the engine's own format.
    let len = u32::try_from(BODY_FIXED + key.len() + about.len() + value.len()).map_err(io::Error::other)?;
    let mut fixed = [0; 20];
    fixed[..4].copy_from_slice(&len.to_le_bytes());
    fixed[4..12].copy_from_slice(&deadline.map_or(0, |at| at.0).to_le_bytes());
    fixed[12..16].copy_from_slice(&(key.len() as u32).to_le_bytes());
    fixed[16..18].copy_from_slice(&content_type_len.to_le_bytes());
    fixed[18..].copy_from_slice(&database.to_le_bytes());
    let crc = crc_of(&[&fixed, key, about, value]);
    [&crc.to_le_bytes()[..], &fixed, key, about, value].into_iter().try_for_each(|bytes| out.write_all(bytes))
}

fn parse(body: &[u8], version: Version) -> Option<Item<'_>> {
    let (fixed, rest) = body.split_at_checked(BODY_FIXED)?;
    let deadline =
        Some(u64::from_le_bytes(fixed[..8].try_into().ok()?)).filter(|at| *at != 0).map(UnixMillis);
    let (key, rest) = rest.split_at_checked(u32_at(fixed, 8) as usize)?;
    let (content_type_len, database) = (u16_at(fixed, 12), u16_at(fixed, 14));
    if content_type_len == PART && version == Version::Collections {
        let (&[number, more @ (0 | 1), offset @ ..], elements) = rest.split_first_chunk::<10>()? else {
            return None;
        };
        let data_type = DataType::ALL.into_iter().find(|data_type| *data_type as u8 == number)?;
        return Some(Item::Part(Part {
            offset: u64::from_le_bytes(offset),
            elements: Elements::parse(data_type, elements.to_vec())?,
            has_more: more == 1,
            ..Part::first(database.into(), key, deadline, data_type)
        }));
    }
    let (content_type, value) = rest.split_at_checked(content_type_len.into())?;
    let content_type = std::str::from_utf8(content_type).ok()?;
    Some(Item::String(Record {
        database,
        key: Cow::Borrowed(key),
        value: Cow::Borrowed(value),
        content_type: (!content_type.is_empty()).then_some(Cow::Borrowed(content_type)),
        deadline,
    }))
}

fn trailer(count: u64, whole: u32) -> [u8; 24] {
    let mut bytes = [0; 24];
    bytes[4..8].copy_from_slice(&TRAILER.to_le_bytes());
    bytes[8..16].copy_from_slice(&count.to_le_bytes());
    bytes[16..20].copy_from_slice(&whole.to_le_bytes());
    let crc = crc_of(&[&bytes[4..]]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn check_trailer(source: &mut Source, crc: u32, count: u64, whole: u32) -> Result<()> {
    let rest: [u8; 16] = take(source)?;
    let expected = trailer(count, whole);
    if crc.to_le_bytes() != expected[..4] || rest != expected[8..] {
        return Err(damaged("the trailer does not match what comes before it"));
    }
    if source.limit() != 0 {
        return Err(damaged("there are bytes after the trailer"));
    }
    Ok(())
}

fn take<const N: usize>(source: &mut Source) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes).map_err(unread)?;
    Ok(bytes)
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn crc_of(parts: &[&[u8]]) -> u32 {
    let mut hasher = Hasher::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

fn unwritten(error: io::Error) -> Error {
    failed("write", Path::new(""), error)
}

fn unread(error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it ends too early"),
        _ => failed("read", Path::new(""), error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_version_1_never_change() {
        let mut out = Vec::new();
        let count = write(&mut out, Version::Strings, |each| {
            each(Item::String(Record {
                database: 0,
                key: Cow::Borrowed(b"k"),
                value: Cow::Borrowed(b"value"),
                content_type: Some(Cow::Borrowed("t/x")),
                deadline: Some(UnixMillis(258)),
            }))
        })
        .unwrap();
        assert_eq!(count, 1);
        assert_eq!(&out[..12], b"EMBKHFS\0\x01\0\0\0");
        assert_eq!(&out[20..49], b"\x19\0\0\0\x02\x01\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0kt/xvalue");
        assert_eq!(&out[53..65], b"\xff\xff\xff\xff\x01\0\0\0\0\0\0\0");
        let crcs = [12, 16, 49, 65].map(|at| u32_at(&out, at));
        assert_eq!((out.len(), crcs), (73, GOLDEN_CRCS));
    }

    /// The CRCs of the header, the record, the trailer, and all bytes before the trailer.
    const GOLDEN_CRCS: [u32; 4] = [0xe744_9c07, 0x9895_59b1, 0x3f07_659b, 0x8efe_ee61];
}
