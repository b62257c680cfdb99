//! The encoding of entries and votes in the ledger.
//!
//! An entry in the ledger is a version byte, a kind byte and a body:
//!
//! ```text
//! blank        1 0
//! group        1 1  u64 LSN of the last frame, little-endian  frames
//! membership   1 2  JSON
//! ```

use std::{collections::BTreeMap, io};

use openraft::EntryPayload;

use super::{
    format, ledger,
    types::{Entry, Group, LogId, State, from_json, invalid},
};
use crate::node::role::Member;

const VERSION: u8 = 1;
const BLANK: u8 = 0;
const GROUP: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// An entry as the ledger stores it. The frames are not copied.
pub(super) struct Encoded<'a> {
    place: ledger::Place,
    head: Vec<u8>,
    frames: &'a [u8],
}

impl Encoded<'_> {
    pub(super) fn borrowed(&self) -> ledger::EntryRef<'_> {
        ledger::EntryRef { place: self.place, parts: [&self.head, self.frames] }
    }
}

/// Encodes an entry for the ledger.
pub(super) fn encode_entry(entry: &Entry) -> Encoded<'_> {
    let head = |kind, body: &[u8]| [&[VERSION, kind], body].concat();
    let (head, frames): (_, &[u8]) = match &entry.payload {
        EntryPayload::Blank => (head(BLANK, &[]), &[]),
        EntryPayload::Normal(group) => (head(GROUP, &group.last.to_le_bytes()), &group.frames),
        EntryPayload::Membership(membership) => {
            let json = serde_json::to_vec(&format::Membership::from(membership));
            (head(MEMBERSHIP, &json.expect("writing to memory cannot fail")), &[])
        }
    };
    Encoded { place: place(&entry.log_id), head, frames }
}

/// Decodes an entry of the ledger.
///
/// # Errors
/// `InvalidData` if a newer version wrote it, or if it is damaged.
pub(super) fn decode_entry(entry: &ledger::Entry) -> io::Result<Entry> {
    let unknown = || invalid(format!("unknown entry in the ledger index={}", entry.place.index));
    let payload = match &*entry.bytes {
        [VERSION, BLANK] => EntryPayload::Blank,
        [VERSION, GROUP, body @ ..] => {
            let (last, frames) = body.split_first_chunk().ok_or_else(unknown)?;
            EntryPayload::Normal(Group { last: u64::from_le_bytes(*last), frames: frames.to_vec().into() })
        }
        [VERSION, MEMBERSHIP, body @ ..] => {
            EntryPayload::Membership(from_json::<format::Membership>(body)?.try_into()?)
        }
        _ => return Err(unknown()),
    };
    Ok(Entry { log_id: log_id(entry.place), payload })
}

/// The groups among the entries of a ledger, in order.
///
/// # Errors
/// As [`decode_entry`].
pub(crate) fn groups(entries: &[ledger::Entry]) -> io::Result<Vec<Group>> {
    let group = |entry| match decode_entry(entry)?.payload {
        EntryPayload::Normal(group) => Ok(Some(group)),
        _ => Ok(None),
    };
    entries.iter().filter_map(|entry| group(entry).transpose()).collect()
}

/// The latest members in a ledger, whether that change is committed or not.
///
/// # Errors
/// As [`decode_entry`].
pub(crate) fn members(found: &ledger::Found) -> io::Result<BTreeMap<u64, Member>> {
    let covered = State::decode(&found.state)?.covered;
    let mut latest = covered.map(|covered| covered.meta.last_membership.membership().clone());
    for entry in &found.entries {
        if let EntryPayload::Membership(membership) = decode_entry(entry)?.payload {
            latest = Some(membership);
        }
    }
    Ok(latest.iter().flat_map(|latest| latest.nodes()).map(|(id, member)| (*id, member.clone())).collect())
}

impl State {
    /// A version byte and JSON.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        serde_json::to_writer(&mut bytes, &format::State::from(self)).expect("writing to memory cannot fail");
        bytes
    }

    /// Decodes what [`encode`](Self::encode) wrote. A new ledger has no state: zero bytes.
    ///
    /// # Errors
    /// `InvalidData` if a newer version wrote it, or if it is damaged.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<State> {
        match bytes {
            [] => Ok(State::default()),
            [VERSION, body @ ..] => from_json::<format::State>(body)?.try_into(),
            [version, ..] => Err(invalid(format!("unknown state in the ledger version={version}"))),
        }
    }
}

/// The position as the ledger has it.
pub(super) fn place(id: &LogId) -> ledger::Place {
    ledger::Place { term: id.leader_id.term, index: id.index }
}

/// The position as openraft has it.
pub(super) fn log_id(place: ledger::Place) -> LogId {
    LogId::new(place.term.into(), place.index)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn entries_are_read_as_they_were_written() {
        let members = openraft::Membership::new_with_defaults(vec![BTreeSet::from([1, 2])], [3]);
        let group = Group { last: 0x0102, frames: "frames".into() };
        let encoded = [
            (EntryPayload::Blank, &b"\x01\x00"[..]),
            (EntryPayload::Normal(group), b"\x01\x01\x02\x01\0\0\0\0\0\0frames"),
            (EntryPayload::Membership(members), b"\x01\x02{\"configs\":[[1,2]],\"nodes\":{"),
        ];
        for (payload, bytes) in encoded {
            let entry = Entry { log_id: LogId::new(3.into(), 4), payload };
            let written = ledger::Entry::from(&encode_entry(&entry).borrowed());
            assert!(written.bytes.starts_with(bytes), "{:?}", written.bytes);
            assert_eq!(decode_entry(&written).unwrap(), entry);
        }
    }

    #[test]
    fn what_a_newer_version_wrote_is_refused() {
        assert!(State::decode(&[2, b'{', b'}']).is_err());
        let newer = ledger::Entry { place: ledger::Place { term: 1, index: 1 }, bytes: [2, 0].into() };
        assert!(decode_entry(&newer).is_err());
    }
}
