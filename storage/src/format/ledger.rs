//! The files of the ledger: its segments and its state.
//!
//! A segment begins with this header:
//!
//! ```text
//!  0 [8] magic "EMBRKLED"
//!  8 u16 format version   10 [6] zero
//! 16 u64 number           1, 2, 3, …; the file name
//! 24 u64 length           of the file in bytes
//! 32 u32 zero
//! 36 u32 CRC-32 of bytes 0..36, seeded with the salt
//! ```
//!
//! Records follow, one for each append, at multiples of 8 bytes:
//!
//! ```text
//!  0 u32 CRC-32 of bytes 4..32, seeded with the salt, the number of the segment and the offset
//!  4 u32 previous         that checksum of the record before, 0 for none
//!  8 u64 first            the entries of the ledger from this index on are those of this record
//! 16 u64 body length
//! 24 u32 entries          0 if the record only removes
//! 28 u32 CRC-32 of the body
//! 32     body: u64 term and u32 length of each entry, then the content of each entry
//! ```
//!
//! A used file becomes a segment again without being cleared. Its old records do not verify, because their
//! checksums include the old number. The salt is secret: no entry can contain bytes that pass as a record.
//!
//! The state has two generations with the same content, as the MANIFEST has:
//!
//! ```text
//!  0 [8] magic "EMBRKSET"
//!  8 u16 format version   10 u16 zero   12 u32 content length
//! 16 u64 generation       of two valid ones the higher one counts
//! 24 u64 salt
//! 32 u64 first segment    segments with a lower number are not needed any more
//! 40 u64 end: segment     48 u64 end: offset     the ledger was durable up to here, 0 for nothing
//! 56 u64 purged: term     64 u64 purged: index   zeros if nothing was purged
//! 72 u32 1 if something was purged, else 0
//! 76 u32 CRC-32 of bytes 0..76 and the content
//! 80     content
//! ```

use std::sync::Arc;

use super::{
    Defect, FORMAT_VERSION,
    checksum::{Salt, crc32},
    reader::Reader,
};
use crate::{
    limits::{STAGING_LEN_DEFAULT, staged_before_long_frame},
    lsn::LogPosition,
};

/// Length of the header of a segment: the first record starts here.
pub const LEDGER_HEADER_LEN: usize = 40;
/// Records begin at multiples of this.
pub(crate) const RECORD_ALIGN: usize = 8;
/// The longest entry.
pub(crate) const ENTRY_LEN_MAX: usize = 1 << 30;
/// Length of a segment. A longer record gets a segment of its own.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;
/// A longer write may not fit into a segment, so members reserve a file for it.
pub const LONG_WRITE_BYTES: u64 = SEGMENT_BYTES - RECORD_SLACK_BYTES;
/// The bytes of other writes that may share a record with a long one.
pub(crate) const RECORD_SLACK_BYTES: u64 = staged_before_long_frame(STAGING_LEN_DEFAULT);
/// The longest content of the state.
pub(crate) const STATE_LEN_MAX: usize = 1 << 20;

const SEGMENT_MAGIC: [u8; 8] = *b"EMBRKLED";
const STATE_MAGIC: [u8; 8] = *b"EMBRKSET";
const RECORD_HEADER_LEN: usize = 32;
const ENTRY_HEAD_LEN: usize = 12;
const STATE_HEADER_LEN: usize = 80;

/// Where an entry is in the order that the members agree on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// The term in which it was proposed.
    pub term: u64,
    /// Its number, without gaps.
    pub index: u64,
}

/// One entry. The ledger does not interpret it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Where it is.
    pub place: Place,
    /// Its content, at most 1 GiB.
    pub bytes: Arc<[u8]>,
}

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedgerHeader {
    /// Its number.
    pub number: u64,
    /// The length of the file in bytes.
    pub len: u64,
}

impl LedgerHeader {
    /// The 40 bytes.
    pub fn encode(&self, salt: Salt) -> Vec<u8> {
        let mut out = Vec::with_capacity(LEDGER_HEADER_LEN);
        out.extend_from_slice(&SEGMENT_MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 6]);
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.len.to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&salt.crc32(&[&out]).to_le_bytes());
        out
    }

    /// Checks and reads the header at the start of `bytes`.
    ///
    /// # Errors
    /// The [`Defect`]; `Magic` and `Version` are reported before the checksum.
    pub fn decode(bytes: &[u8], salt: Salt) -> Result<LedgerHeader, Defect> {
        let mut r = Reader::new(bytes);
        check_version(&mut r, SEGMENT_MAGIC)?;
        let zeros: [u8; 6] = r.array()?;
        let header = LedgerHeader { number: r.u64()?, len: r.u64()? };
        let (zero, crc) = (r.u32()?, r.u32()?);
        if crc != salt.crc32(&[&bytes[..LEDGER_HEADER_LEN - 4]]) {
            return Err(Defect::HeaderChecksum);
        }
        if zeros != [0; 6] || zero != 0 { Err(Defect::Reserved) } else { Ok(header) }
    }
}

/// The header of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    /// Its checksum, which the next record repeats.
    pub crc: u32,
    /// The checksum of the record before it.
    pub prev: u32,
    /// The index of its first entry. All earlier entries from here on are replaced.
    pub first: u64,
    body_len: u64,
    entries: u32,
    body_crc: u32,
}

impl RecordHeader {
    /// Checks and reads the header at `at`, where `bytes` begin. The rest of the record may be torn.
    ///
    /// # Errors
    /// The [`Defect`].
    pub(crate) fn decode(bytes: &[u8], at: LogPosition, salt: Salt) -> Result<RecordHeader, Defect> {
        let mut r = Reader::new(bytes);
        let header = RecordHeader {
            crc: r.u32()?,
            prev: r.u32()?,
            first: r.u64()?,
            body_len: r.u64()?,
            entries: r.u32()?,
            body_crc: r.u32()?,
        };
        // Checked before the checksum, because a search for records calls this at every offset of a file.
        if header.body_len > r.remaining() as u64 {
            return Err(Defect::Length);
        }
        if header.crc != record_crc(&bytes[4..RECORD_HEADER_LEN], at, salt) {
            return Err(Defect::HeaderChecksum);
        }
        Ok(header)
    }

    /// The length of the record on the disk.
    pub(crate) fn disk_len(&self) -> u64 {
        (RECORD_HEADER_LEN as u64 + self.body_len).next_multiple_of(RECORD_ALIGN as u64)
    }
}

/// An [`Entry`] whose content is borrowed, in two parts that follow each other.
#[derive(Clone, Copy, Debug)]
pub struct EntryRef<'a> {
    /// Its position.
    pub place: Place,
    /// Its content.
    pub parts: [&'a [u8]; 2],
}

impl EntryRef<'_> {
    pub(crate) fn all(entries: &[Entry]) -> Vec<EntryRef<'_>> {
        entries.iter().map(|entry| EntryRef { place: entry.place, parts: [&entry.bytes, &[]] }).collect()
    }

    /// The length of its content.
    pub fn content_len(&self) -> usize {
        self.parts.iter().map(|part| part.len()).sum()
    }
}

impl From<&EntryRef<'_>> for Entry {
    fn from(entry: &EntryRef<'_>) -> Entry {
        Entry { place: entry.place, bytes: entry.parts.concat().into() }
    }
}

/// The length of a record with these entries on the disk.
pub(crate) fn record_len(entries: &[EntryRef<'_>]) -> u64 {
    let contents: usize = entries.iter().map(|entry| ENTRY_HEAD_LEN + entry.content_len()).sum();
    (RECORD_HEADER_LEN + contents).next_multiple_of(RECORD_ALIGN) as u64
}

/// The length of the file that is reserved for a long write. It is rounded up, so that a value that grows does not wait each time.
pub(crate) fn reserve_len(write_bytes: u64) -> u64 {
    write_bytes.min(ENTRY_LEN_MAX as u64).next_multiple_of(RECORD_SLACK_BYTES) + RECORD_SLACK_BYTES
}

/// The longest write whose [`reserve_len`] is at most this.
pub(crate) fn longest_write_in(disk_bytes: u64) -> u64 {
    (disk_bytes / RECORD_SLACK_BYTES).saturating_sub(1) * RECORD_SLACK_BYTES
}

/// Returns the beginning of a record, and its checksum. The contents of the entries follow it on the disk.
pub fn encode_record(
    at: LogPosition,
    salt: Salt,
    prev: u32,
    first: u64,
    entries: &[Entry],
) -> (Vec<u8>, u32) {
    encode_borrowed_record(at, salt, prev, first, &EntryRef::all(entries))
}

pub(crate) fn encode_borrowed_record(
    at: LogPosition,
    salt: Salt,
    prev: u32,
    first: u64,
    entries: &[EntryRef<'_>],
) -> (Vec<u8>, u32) {
    let mut heads = Vec::with_capacity(entries.len() * ENTRY_HEAD_LEN);
    for entry in entries {
        heads.extend_from_slice(&entry.place.term.to_le_bytes());
        heads.extend_from_slice(&(entry.content_len() as u32).to_le_bytes());
    }
    let mut body = vec![&heads[..]];
    body.extend(entries.iter().flat_map(|entry| entry.parts));
    let body_len: usize = body.iter().map(|part| part.len()).sum();
    let mut out = vec![0; 4];
    out.extend_from_slice(&prev.to_le_bytes());
    out.extend_from_slice(&first.to_le_bytes());
    out.extend_from_slice(&(body_len as u64).to_le_bytes());
    out.extend_from_slice(&(entries.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32(&body).to_le_bytes());
    let crc = record_crc(&out[4..], at, salt);
    out[..4].copy_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&heads);
    (out, crc)
}

/// Checks and reads the record at `at`, where `bytes` begin.
///
/// # Errors
/// The [`Defect`].
pub(crate) fn decode_record(
    bytes: &[u8],
    at: LogPosition,
    salt: Salt,
) -> Result<(RecordHeader, Vec<Entry>), Defect> {
    let header = RecordHeader::decode(bytes, at, salt)?;
    let body = Reader::new(&bytes[RECORD_HEADER_LEN..]).bytes(header.body_len as usize)?;
    if header.body_crc != crc32(&[body]) {
        return Err(Defect::PayloadChecksum);
    }
    let count = header.entries as usize;
    let (heads, contents) = body.split_at_checked(count * ENTRY_HEAD_LEN).ok_or(Defect::Length)?;
    header.first.checked_add(count as u64).ok_or(Defect::Malformed)?;
    let (mut heads, mut contents) = (Reader::new(heads), Reader::new(contents));
    let mut entries = Vec::with_capacity(count);
    for index in (header.first..).take(count) {
        let place = Place { term: heads.u64()?, index };
        let len = heads.u32()? as usize;
        entries.push(Entry { place, bytes: contents.bytes(len)?.into() });
    }
    contents.finish()?;
    Ok((header, entries))
}

fn record_crc(header: &[u8], at: LogPosition, salt: Salt) -> u32 {
    salt.crc32(&[&at.segment.to_le_bytes(), &at.offset.to_le_bytes(), header])
}

/// The state of the ledger besides its entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    /// Seed of the checksums of headers.
    pub salt: Salt,
    /// The number of the oldest segment that is needed.
    pub first_segment: u64,
    /// The ledger was durable up to here when this was written.
    pub end: LogPosition,
    /// Entries up to here are not needed any more.
    pub purged: Option<Place>,
    /// Opaque content of the caller.
    pub content: Vec<u8>,
}

impl State {
    /// The bytes of one generation.
    pub fn encode(&self, generation: u64) -> Vec<u8> {
        assert!(self.content.len() <= STATE_LEN_MAX, "content_len={}", self.content.len());
        let purged = self.purged.unwrap_or_default();
        let mut out = Vec::with_capacity(STATE_HEADER_LEN + self.content.len());
        out.extend_from_slice(&STATE_MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&(self.content.len() as u32).to_le_bytes());
        let (LogPosition { segment, offset }, Place { term, index }) = (self.end, purged);
        for field in [generation, self.salt.0, self.first_segment, segment, offset, term, index] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(&u32::from(self.purged.is_some()).to_le_bytes());
        out.extend_from_slice(&crc32(&[&out, &self.content]).to_le_bytes());
        out.extend_from_slice(&self.content);
        out
    }

    /// Checks and reads one generation: its number and its content. Bytes behind the content are ignored.
    ///
    /// # Errors
    /// The [`Defect`]; `Magic` and `Version` are reported before the checksum.
    pub fn decode(bytes: &[u8]) -> Result<(u64, State), Defect> {
        let mut r = Reader::new(bytes);
        check_version(&mut r, STATE_MAGIC)?;
        let (zero, content_len, generation) = (r.u16()?, r.u32()? as usize, r.u64()?);
        let (salt, first_segment) = (Salt(r.u64()?), r.u64()?);
        let end = LogPosition { segment: r.u64()?, offset: r.u64()? };
        let purged = Place { term: r.u64()?, index: r.u64()? };
        let (is_purged, crc) = (r.u32()?, r.u32()?);
        if content_len > STATE_LEN_MAX {
            return Err(Defect::Length);
        }
        let content = r.bytes(content_len)?;
        if crc != crc32(&[&bytes[..STATE_HEADER_LEN - 4], content]) {
            return Err(Defect::PayloadChecksum);
        }
        let purged = match (is_purged, purged) {
            _ if zero != 0 => return Err(Defect::Reserved),
            (1, purged) => Some(purged),
            (0, Place { term: 0, index: 0 }) => None,
            _ => return Err(Defect::Malformed),
        };
        Ok((generation, State { salt, first_segment, end, purged, content: content.to_vec() }))
    }
}

fn check_version(r: &mut Reader<'_>, magic: [u8; 8]) -> Result<(), Defect> {
    if r.array()? != magic {
        return Err(Defect::Magic);
    }
    match r.u16()? {
        // Version 0 never existed.
        0 => Err(Defect::Malformed),
        version if version > FORMAT_VERSION => Err(Defect::Version(version)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SALT: Salt = Salt(3);
    const AT: LogPosition = LogPosition { segment: 2, offset: 40 };

    fn sample() -> (Vec<u8>, Vec<Entry>) {
        let entry = |index, bytes: &[u8]| Entry { place: Place { term: 7, index }, bytes: bytes.into() };
        let entries = vec![entry(5, b"one"), entry(6, b""), entry(7, b"three")];
        (whole_record(&entries), entries)
    }

    fn whole_record(entries: &[Entry]) -> Vec<u8> {
        let (mut bytes, _) = encode_record(AT, SALT, 9, 5, entries);
        entries.iter().for_each(|entry| bytes.extend_from_slice(&entry.bytes));
        bytes
    }

    fn state() -> State {
        let purged = Some(Place { term: 1, index: 2 });
        State { salt: SALT, first_segment: 4, end: AT, purged, content: b"vote".to_vec() }
    }

    #[test]
    fn a_record_survives_the_round_trip_and_verifies_at_its_place_only() {
        let (bytes, entries) = sample();
        let (header, found) = decode_record(&bytes, AT, SALT).unwrap();
        assert_eq!((header.prev, header.first, &found), (9, 5, &entries));
        assert_eq!(header.disk_len(), record_len(&EntryRef::all(&entries)));
        assert_eq!(decode_record(&whole_record(&[]), AT, SALT).unwrap().1, []);
        let elsewhere = [LogPosition { segment: 3, ..AT }, LogPosition { offset: 48, ..AT }];
        for (at, salt) in [(elsewhere[0], SALT), (elsewhere[1], SALT), (AT, Salt(4))] {
            assert_eq!(decode_record(&bytes, at, salt), Err(Defect::HeaderChecksum));
        }
        assert_eq!(decode_record(&[0; 64], AT, SALT), Err(Defect::HeaderChecksum));
    }

    #[test]
    fn the_headers_survive_the_round_trip() {
        let header = LedgerHeader { number: 1, len: 2 };
        let bytes = header.encode(SALT);
        assert_eq!((bytes.len(), LedgerHeader::decode(&bytes, SALT)), (LEDGER_HEADER_LEN, Ok(header)));
        let fresh = State { purged: None, content: Vec::new(), ..state() };
        for state in [state(), fresh] {
            let mut bytes = state.encode(8);
            bytes.extend_from_slice(&[0xaa; 9]);
            assert_eq!(State::decode(&bytes), Ok((8, state)));
        }
    }

    #[test]
    fn every_single_bit_flip_is_detected() {
        type IsRefused = fn(&[u8]) -> bool;
        let cases: [(Vec<u8>, IsRefused); 3] = [
            (sample().0, |bytes| decode_record(bytes, AT, SALT).is_err()),
            (LedgerHeader { number: 1, len: 2 }.encode(SALT), |bytes| {
                LedgerHeader::decode(bytes, SALT).is_err()
            }),
            (state().encode(8), |bytes| State::decode(bytes).is_err()),
        ];
        for (case, (bytes, is_refused)) in cases.into_iter().enumerate() {
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert!(is_refused(&damaged), "case={case} bit={bit}");
            }
        }
    }

    proptest! {
        #[test]
        fn hostile_bodies_with_right_checksums_never_panic(
            first: u64, count: u32, body in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut bytes = vec![0; 8];
            bytes.extend_from_slice(&first.to_le_bytes());
            bytes.extend_from_slice(&(body.len() as u64).to_le_bytes());
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend_from_slice(&crc32(&[&body]).to_le_bytes());
            let crc = record_crc(&bytes[4..], AT, SALT);
            bytes[..4].copy_from_slice(&crc.to_le_bytes());
            bytes.extend_from_slice(&body);
            if let Ok((header, entries)) = decode_record(&bytes, AT, SALT) {
                prop_assert_eq!((header.first, entries.len()), (first, count as usize));
            }
        }
    }
}
