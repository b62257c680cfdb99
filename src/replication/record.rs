//! The replication protocol: a stream of records in each direction.
//!
//! ```text
//!  0 u32  length of the body
//!  4 u8   type
//!  5      body
//!  .. u32  CRC-32 of type and body; not after frames, which carry checksums of their own
//!
//! to the replica
//!  1 frames     frames of the log, whole and as they are on the disk
//!  2 position   u64 last durable LSN, u64 time of the primary (ms since 1970), u64 age of the data in ms, which is 0 on a
//!               primary; every 100 ms
//!  3 end        text: why the primary ends the connection
//!  4 released   empty: the primary accepts no more writes, and has sent its whole log
//!
//! to the primary
//! 16 applied    u64 LSN that is on the replica's disk and visible to its readers, u64 bytes of frames applied
//! 17 take over  empty: the replica is to become the primary
//! ```
//!
//! Numbers are little-endian.

use std::time::Duration;

use emberkeep_storage::{Lsn, UnixMillis, internal::limits::VALUE_LEN_MAX};

/// The protocol in `Upgrade`.
pub const PROTOCOL: &str = "emberkeep-log/1";

/// Length of the part before the body.
pub(crate) const HEAD_LEN: usize = 5;
const FRAMES: u8 = 1;
/// The longest value, and the rest of its frame.
const BODY_LEN_MAX: usize = VALUE_LEN_MAX + (1 << 20);

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// Frames of the log.
    Frames(&'a [u8]),
    /// What is durable on the sender, its time, and how old its data can be.
    Position(Lsn, UnixMillis, Duration),
    /// Why the primary ends the connection.
    End(&'a str),
    /// The primary accepts no more writes, and has sent its whole log.
    Released,
    /// The last LSN that the replica has, and the bytes of all frames that it applied on this connection.
    Applied(Lsn, u64),
    /// The replica is to become the primary.
    TakeOver,
}

/// Damaged, or a record that no version of this protocol sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl Record<'_> {
    /// Appends the record.
    pub fn encode(self, out: &mut Vec<u8>) {
        let numbers = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        let (kind, body) = match self {
            Record::Frames(frames) => return frame(FRAMES, frames, out),
            Record::Position(lsn, now, age) => (2, numbers(&[lsn.0, now.0, age.as_millis() as u64])),
            Record::End(why) => return frame(3, why.as_bytes(), out),
            Record::Released => (4, Vec::new()),
            Record::Applied(lsn, bytes) => (16, numbers(&[lsn.0, bytes])),
            Record::TakeOver => (17, Vec::new()),
        };
        frame(kind, &body, out);
    }
}

fn frame(kind: u8, body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&head(kind, body.len()));
    out.extend_from_slice(body);
    if kind != FRAMES {
        out.extend_from_slice(&checksum(kind, body));
    }
}

/// Without a checksum a damaged time would be used, and deadlines and the next term depend on it.
fn checksum(kind: u8, body: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&[kind]);
    crc.update(body);
    crc.finalize().to_le_bytes()
}

fn head(kind: u8, len: usize) -> [u8; HEAD_LEN] {
    let [a, b, c, d] = u32::try_from(len).expect("a record is shorter than 4 GiB").to_le_bytes();
    [a, b, c, d, kind]
}

/// The head of a record of frames, for a body that is sent without a copy.
pub(crate) fn head_of_frames(len: usize) -> [u8; HEAD_LEN] {
    head(FRAMES, len)
}

/// The record at the start of `bytes` and its length; `None` if it is not whole yet.
///
/// # Errors
/// `Malformed` as soon as the head cannot be right.
pub fn decode(bytes: &[u8]) -> Result<Option<(Record<'_>, usize)>, Malformed> {
    let Some([a, b, c, d, kind]) = bytes.first_chunk::<HEAD_LEN>().copied() else { return Ok(None) };
    let len = u32::from_le_bytes([a, b, c, d]) as usize;
    let len_max = match kind {
        FRAMES => BODY_LEN_MAX,
        2 => 24,
        16 => 16,
        3 => 4096,
        4 | 17 => 0,
        _ => return Err(Malformed),
    };
    if len > len_max {
        return Err(Malformed);
    }
    let end = HEAD_LEN + len + if kind == FRAMES { 0 } else { 4 };
    let Some((body, crc)) = bytes.get(HEAD_LEN..end).map(|rest| rest.split_at(len)) else { return Ok(None) };
    if kind != FRAMES && checksum(kind, body) != crc {
        return Err(Malformed);
    }
    let number = |at: usize| {
        let number = body.get(8 * at..8 * (at + 1))?;
        Some(u64::from_le_bytes(number.try_into().ok()?))
    };
    let is_whole = |count: usize| (body.len() == 8 * count).then_some(());
    let text = || std::str::from_utf8(body).ok();
    let record = match kind {
        FRAMES => Some(Record::Frames(body)),
        2 => is_whole(3).and_then(|()| {
            Some(Record::Position(Lsn(number(0)?), UnixMillis(number(1)?), Duration::from_millis(number(2)?)))
        }),
        3 => text().map(Record::End),
        4 => Some(Record::Released),
        16 => is_whole(2).and_then(|()| Some(Record::Applied(Lsn(number(0)?), number(1)?))),
        _ => Some(Record::TakeOver),
    };
    record.map(|record| Some((record, end))).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn records_are_read_back_and_a_part_of_one_is_not_enough() {
        let records = [
            Record::Frames(b"frames"),
            Record::Position(Lsn(7), UnixMillis(9), Duration::from_millis(3)),
            Record::End("stopping"),
            Record::Released,
            Record::Applied(Lsn(u64::MAX), 0),
            Record::TakeOver,
        ];
        for record in records {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            let len = bytes.len();
            (0..len).for_each(|part| assert_eq!(decode(&bytes[..part]), Ok(None), "{record:?}"));
            bytes.push(1);
            assert_eq!(decode(&bytes), Ok(Some((record, len))));
        }
    }

    /// Found by the simulation (seed 78): one flipped bit in the time of the primary moved the clock of the replica far into
    /// the future, also after a restart.
    #[test]
    fn a_damaged_position_is_refused() {
        let mut bytes = Vec::new();
        Record::Position(Lsn(7), UnixMillis(9), Duration::from_millis(3)).encode(&mut bytes);
        for bit in 8 * HEAD_LEN..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), Err(Malformed), "{bit}");
        }
    }

    proptest! {
        #[test]
        fn random_bytes_are_a_record_a_part_of_one_or_refused(bytes: Vec<u8>) {
            if let Ok(Some((record, len))) = decode(&bytes) {
                let mut again = Vec::new();
                record.encode(&mut again);
                prop_assert_eq!(&again[..], &bytes[..len]);
            }
        }
    }
}
