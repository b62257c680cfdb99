//! A large collection as several ops, for snapshots and for other data sets: no buffer has to hold all of it.

use crate::{
    collection::{Draft, Large},
    format::{
        collection::{Items, Packed, Part, Tag},
        op::Put,
    },
    index::blob::Blob,
};

/// A part has about this many bytes, or one longer item.
const PART_LEN: usize = if cfg!(test) { 512 } else { 256 << 10 };

/// Splits the value of a blob into ops.
#[derive(Debug, Default)]
pub(crate) struct Splitter {
    /// Items that were returned; a value that is not split counts as one.
    offset: usize,
    items: Vec<u8>,
    value: Vec<u8>,
}

impl Splitter {
    /// The next op of the blob, without a deadline. After the last one it returns `None`, and is ready for another blob.
    #[inline]
    pub(crate) fn next<'a>(&'a mut self, blob: &'a Blob) -> Option<Put<'a>> {
        let total = blob.large().map_or(1, Large::len);
        if self.offset == total {
            self.offset = 0;
            return None;
        }
        let (Some(large), Some(data_type)) = (blob.large(), blob.data_type()) else {
            self.offset = 1;
            return Some(blob.as_put(None));
        };
        for buffer in [&mut self.items, &mut self.value] {
            buffer.clear();
            // Releases the memory that one huge element needed.
            buffer.shrink_to(2 * PART_LEN);
        }
        let count = large.pack(self.offset, PART_LEN, &mut self.items);
        let part =
            Part { total, offset: self.offset, packed: Packed::new(data_type, count, Items(&self.items)) };
        self.offset = part.end();
        let tag = if count == total { Tag::Whole(data_type) } else { Tag::Part(data_type) };
        if count == total {
            part.packed.encode(&mut self.value)
        } else {
            part.encode(&mut self.value)
        }
        Some(Put { type_tag: tag.byte(), value: &self.value, ..blob.as_put(None) })
    }
}

/// Joins the entries of a snapshot file. A key that lacks a part is dropped.
#[derive(Debug, Default)]
pub(crate) struct Joiner {
    /// The key, the LSN, the items so far, and their number.
    begun: Option<(Blob, u64, Large, usize)>,
}

impl Joiner {
    /// The blob that this op completes.
    #[inline]
    pub(crate) fn take(&mut self, put: &Put<'_>, lsn: u64) -> Option<Blob> {
        let Tag::Part(data_type) = Tag::of_put(put) else { return Some(Blob::of_put(put)) };
        let part = Part::of(put.value);
        let (key, _, mut large, _) = match self.begun.take() {
            _ if part.offset == 0 => (Blob::bare(put.key), lsn, Large::new(data_type), 0),
            Some(begun)
                if (begun.0.key(), begun.1, begun.2.data_type(), begun.3)
                    == (put.key, lsn, data_type, part.offset) =>
            {
                begun
            }
            _ => return None,
        };
        large.extend(part.packed);
        if part.end() == part.total {
            return Some(Blob::of_draft(put.key, put.version, Draft::Large(large)));
        }
        self.begun = Some((key, lsn, large, part.end()));
        None
    }
}
