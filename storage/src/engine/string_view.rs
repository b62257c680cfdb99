//! Reads parts of a string.

use std::{borrow::Cow, ops::Range};

use crate::{engine::value::Value, format::collection::Step, index::blob::Blob};

/// A string at one moment. The default is empty.
#[derive(Debug, Default)]
pub struct StringView {
    base: Option<Value>,
    /// The patches of an open transaction.
    steps: Vec<u8>,
    len: usize,
}

impl StringView {
    pub(super) fn of(uncompressed: Blob) -> StringView {
        let len = uncompressed.raw_len();
        StringView::patched(Value::shared(uncompressed), Vec::new(), len)
    }

    pub(super) fn patched(base: Value, steps: Vec<u8>, len: usize) -> StringView {
        StringView { base: Some(base), steps, len }
    }

    /// The length of the string in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the string is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// These bytes, as far as they exist.
    pub fn slice(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        let (base, end) = (self.base.as_deref().unwrap_or_default(), range.end.min(self.len));
        let start = range.start.min(end);
        let mut bytes = Cow::Borrowed(&base[start.min(base.len())..end.min(base.len())]);
        if bytes.len() < end - start {
            bytes.to_mut().resize(end - start, 0);
        }
        for (at, patch) in Step::patches(&self.steps) {
            let (from, to) = (at.start.max(start), at.end.min(end));
            if from < to {
                bytes.to_mut()[from - start..to - start]
                    .copy_from_slice(&patch[from - at.start..to - at.start]);
            }
        }
        bytes
    }
}
