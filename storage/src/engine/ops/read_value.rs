//! Reads the string of an entry through the cache of decompressed values.

use crate::{
    engine::{
        core::Engine,
        inflated::BYTES_MAX,
        value::{Entry, Value},
    },
    error::Result,
};

/// Whole reads fill the cache to at most this part of the memory limit, so that a small server stays small.
const LIMIT_PART: u64 = 8;

#[doc(hidden)]
impl Engine {
    /// As [`Entry::value`], but caches the decompressed form of a value that is read often. Locks no key.
    ///
    /// # Errors
    /// As [`Entry::value`].
    #[inline]
    pub fn value_of(&self, entry: &Entry) -> Result<Value> {
        match entry.encoding() {
            Some(encoding) if !entry.is_cold() => {
                self.core.inflated.whole(entry, encoding, || self.inflated_limit())
            }
            _ => entry.value(),
        }
    }

    /// Whether [`value_of`](Self::value_of) would decompress this entry now. Counts as a use of its cached copy.
    pub fn must_inflate(&self, entry: &Entry) -> bool {
        entry.encoding().is_some() && !entry.is_cold() && self.core.inflated.get(entry.blob()).is_none()
    }

    /// The memory of the decompressed values that are kept for further reads.
    pub fn inflated_bytes(&self) -> u64 {
        self.core.inflated.bytes()
    }

    fn inflated_limit(&self) -> u64 {
        let index = &self.core.index;
        let limits =
            index.budget().max_bytes().into_iter().chain(index.tier().map(|(tier, _)| tier.pressure.max()));
        limits.map(|max| max / LIMIT_PART).fold(BYTES_MAX, u64::min)
    }
}
