//! The value of a stream: read in all versions, and written in that of Redis 7.2 or 7.0.
//!
//! ```text
//! type 15, 19, 21, 26, 27: version 1 to 5
//!
//! length { string id of the node, listpack }
//! length entries, id last;  from 2 on: id first, id highest deleted, length entries ever added
//! length groups { string name, id last delivered;  from 2 on: length entries read
//!                 length pending { raw id, i64 delivered, length deliveries }
//!                 length consumers { string name, i64 seen;  from 3 on: i64 active;  length { raw id } }
//!                 from 5 on: length { raw id that was given back } }
//! from 4 on: the ids of idempotent producers
//!
//! listpack   entries, deleted entries, fields of the node, their names, 0, then for each entry:
//!            flags, two differences to the id of the node, values or (fields, names and values), its number of words
//! ```
//!
//! An id is two lengths, a raw id 16 bytes.

mod decode;
mod encode;

pub(super) use self::{decode::Decoder, encode::Encoder};

/// The type that is written.
pub(super) const KIND: u8 = 21;
/// The type of Redis 7.0, which lacks the time when a consumer was last active.
pub(super) const OLD_KIND: u8 = 19;

// The flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;

/// The version of a type; `None` if it is no stream.
pub(super) fn version(kind: u8) -> Option<u8> {
    (1..).zip([15, OLD_KIND, KIND, 26, 27]).find(|(_, of)| *of == kind).map(|(version, _)| version)
}
