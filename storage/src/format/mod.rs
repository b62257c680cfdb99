//! Bytes in, values out. Every layout on a disk or a network is described here, above its `encode` and `decode`.
//! No disk, no clock, no locks; decoding never panics and never allocates more than its input justifies.
//!
//! All integers are little-endian. `varint` is LEB128, at most ten bytes, in its shortest form.
//! Files of each version are pinned byte by byte in `storage/tests/golden/`.

pub(crate) mod access;
pub(crate) mod checksum;
pub(crate) mod collection;
pub(crate) mod early_v1;
pub(crate) mod file_name;
pub(crate) mod frame;
pub(crate) mod layout;
pub(crate) mod ledger;
pub(crate) mod manifest;
pub(crate) mod op;
pub(crate) mod payload;
pub(crate) mod reader;
pub(crate) mod segment;
pub(crate) mod snapshot;
pub(crate) mod stream;
pub(crate) mod template;

use std::fmt;

/// The first version, which the headers of all segments and snapshots keep. Only the MANIFEST has the version of the data set.
pub const FORMAT_VERSION: u16 = 1;
/// The version that may hold what [`collection`] describes.
pub(crate) const FORMAT_VERSION_COLLECTIONS: u16 = 2;
/// The version whose log may hold renames.
pub(crate) const FORMAT_VERSION_RENAMES: u16 = 3;
/// The version whose log may name the elements that move from a list by their ranks.
pub(crate) const FORMAT_VERSION_MOVES: u16 = 4;
/// The version whose log may hold flushes and ops in one frame.
pub(crate) const FORMAT_VERSION_FLUSHES: u16 = 5;
/// The oldest version that an engine writes. It raises older data to this version when it opens it.
pub const FORMAT_VERSION_WRITTEN_MIN: u16 = 4;
/// The newest version that this release reads, and that of new data.
pub const FORMAT_VERSION_LATEST: u16 = 5;

/// Why bytes do not decode. The caller decides what that means: a torn tail and a damaged sector look the same here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The input ends too early.
    Truncated,
    /// All zeros where a header should be: space that was prepared and never written.
    Unwritten,
    /// A wrong magic number.
    Magic,
    /// Written by a newer format.
    Version(u16),
    /// The checksum of a header does not match.
    HeaderChecksum,
    /// The checksum of a payload or body does not match.
    PayloadChecksum,
    /// A length is above its limit, or a count is more than the input can hold.
    Length,
    /// Feature bits that this version does not know.
    Features(u32),
    /// A kind, flag or tag that this version does not know.
    Unknown,
    /// Bytes that must be zero are not.
    Reserved,
    /// An encoding that we never write: an overlong varint, trailing bytes, invalid text.
    Malformed,
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Defect::Truncated => f.write_str("ends too early"),
            Defect::Unwritten => f.write_str("never written"),
            Defect::Magic => f.write_str("wrong magic number"),
            Defect::Version(v) => {
                // Segments and snapshots keep version 1 in their headers, so there 2 is too new.
                write!(
                    f,
                    "format version {v} is newer than {}",
                    FORMAT_VERSION_LATEST.min(v.saturating_sub(1))
                )
            }
            Defect::Features(bits) => {
                write!(f, "feature bits {bits:#x} are not known to format version {FORMAT_VERSION_LATEST}")
            }
            Defect::HeaderChecksum => f.write_str("header checksum mismatch"),
            Defect::PayloadChecksum => f.write_str("payload checksum mismatch"),
            Defect::Length => f.write_str("impossible length"),
            Defect::Unknown => f.write_str("unknown kind or flag"),
            Defect::Reserved => f.write_str("reserved bytes are not zero"),
            Defect::Malformed => f.write_str("malformed encoding"),
        }
    }
}
