//! Stubs: blobs whose values are in the tier. A stub keeps the key, the metadata and the charge, and has these fields for a value:
//!
//! ```text
//! u8   elements of its collection
//! u32  charge, checksum, offset in the extent, length
//! ```

use std::sync::Arc;

use super::{Blob, Head, STUB, allocated_bytes, array};
use crate::{
    format::{
        collection::{DataType, Packed, Tag},
        op::{Key, Put},
    },
    index::thin::{Form, Owned, Thin},
    tier::extent::{Extent, Location},
};

/// About the bytes of a stub besides its key and content type, including its hash in the extent.
const OVERHEAD: usize = 48;
/// The bytes of a small collection besides its key and its value, at most.
const HEAD_LEN: usize = 19;
/// Later namespaces hold records of the server, which it reads without waiting.
const NAMESPACES_SPILLED: u16 = 16;
/// The longest counter: `-9223372036854775808`.
pub(crate) const COUNTER_LEN_MAX: usize = 20;

#[derive(Clone, Copy)]
enum Field {
    Charge,
    Checksum,
    Offset,
    Len,
}

/// The stubs of values that were written to an extent in this order.
pub(crate) fn stubs_of<'a>(extent: Arc<Extent>, blobs: impl Iterator<Item = &'a Blob>) -> Vec<Blob> {
    let (extent, mut end) = (Arc::new(Owned::Extent(extent)), 0);
    blobs
        .map(|blob| {
            let (put, count) =
                (blob.as_put(None), blob.data_type().map_or(0, |_| Packed::of(blob.value()).count));
            let (head, len) = (Head::of(&put), put.value.len() as u32);
            let fields =
                [blob.charge_bytes() as u32, crc32fast::hash(put.value), end, len].map(u32::to_le_bytes);
            let count = u8::try_from(count).expect("a small collection has few elements");
            end += len;
            Blob(Thin::sharing(
                head.flags | STUB,
                &[head.as_bytes(), put.key.bytes, put.content_type, &[count], fields.as_flattened()],
                &extent,
            ))
        })
        .collect()
}

impl Blob {
    /// A stub without a value anywhere, which stands for an entry in a miniature cache. Its TTL follows its charge.
    pub(crate) fn placeholder(key: Key<'_>, charge: u32, ttl_ms: u64) -> Blob {
        let head = Head::of(&Put::plain(key, Tag::String, &[]));
        Blob(Thin::tagged(
            head.flags | STUB,
            &[head.as_bytes(), key.bytes, &[0], &charge.to_le_bytes(), &ttl_ms.to_le_bytes()],
        ))
    }

    /// The TTL of a [`placeholder`](Self::placeholder).
    pub(crate) fn placeholder_ttl_ms(&self) -> u64 {
        u64::from_le_bytes(array(self.stub_fields(), 5))
    }

    /// Whether this blob is a stub, which has no [`value`](Self::value).
    #[inline]
    pub(crate) fn is_cold(&self) -> bool {
        matches!(self.0.form(), Form::Tagged(STUB..))
    }

    fn stub_fields(&self) -> &[u8] {
        self.tagged().expect("it is a stub").value()
    }

    fn field(&self, field: Field) -> u32 {
        u32::from_le_bytes(array(self.stub_fields(), 1 + 4 * field as usize))
    }

    pub(super) fn charge_before_spill(&self) -> u64 {
        self.field(Field::Charge).into()
    }

    /// The length of its [`value`](Self::value), also if that is cold.
    #[inline]
    pub(crate) fn stored_len(&self) -> usize {
        if self.is_cold() { self.field(Field::Len) as usize } else { self.value().len() }
    }

    /// The number of elements of a cold collection.
    pub(crate) fn cold_count(&self) -> Option<usize> {
        (self.is_cold() && self.type_tag() != 0).then(|| self.stub_fields()[0].into())
    }

    /// Where its value is, if it is cold.
    pub(crate) fn location(&self) -> Option<Location> {
        let Owned::Extent(extent) = self.0.owned()? else { return None };
        let start = self.field(Field::Offset) as usize;
        Some(Location {
            extent: extent.clone(),
            range: start..start + self.stored_len(),
            crc: self.field(Field::Checksum),
        })
    }

    /// The blob of a stub, with the bytes that were read for it.
    pub(crate) fn loaded(&self, value: Vec<u8>) -> Blob {
        match self.type_tag() {
            0 => Blob::of_string(&self.head(), value),
            _ => Blob::new(&Put { value: &value, ..self.head() }),
        }
    }

    /// Whether its value is in memory, and of a kind that the index never reads by itself. A string needs `len_min` bytes.
    pub(crate) fn can_spill(&self, len_min: usize) -> bool {
        // A removal of elements is never refused, so it must not leave more unspillable bytes than a stub has.
        let len_min = if self.type_tag() == 0 { len_min } else { len_min.min(OVERHEAD - HEAD_LEN) };
        !self.is_cold()
            && self.value().len() >= len_min
            && self.key().namespace < NAMESPACES_SPILLED
            && match self.data_type() {
                // An increment reads a counter under its lock.
                None => {
                    self.value().len() > COUNTER_LEN_MAX
                        || !self.value().last().is_some_and(u8::is_ascii_digit)
                }
                // Waiters look at the entries of a stream, and timers at the fields of a hash.
                Some(data_type) => data_type != DataType::Stream && !Packed::of(self.value()).has_deadlines,
            }
    }

    /// The memory of its stub, the same before and after it spills. Always below its charge.
    pub(crate) fn stub_bytes(&self) -> u64 {
        allocated_bytes((OVERHEAD + self.key().bytes.len() + self.content_type().len()) as u64)
            .min(self.charge_bytes() - 1)
    }
}
