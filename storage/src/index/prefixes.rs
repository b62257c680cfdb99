//! The prefixes of the keys that no policy may evict.

use std::sync::Arc;

/// A short list, which all stripes share. It applies in every namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefixes(Arc<[Vec<u8>]>);

impl Prefixes {
    pub(crate) fn new(mut prefixes: Vec<Vec<u8>>) -> Prefixes {
        // Lists that protect the same keys must be equal, because a change visits every entry.
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        Prefixes(prefixes.into())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        // No prefix begins with another, so only the last one that does not sort after the key can match.
        let before = &self.0[..self.0.partition_point(|prefix| prefix.as_slice() <= key)];
        before.last().is_some_and(|prefix| key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prop_assert_eq, proptest};

    use super::*;

    proptest! {
        #[test]
        fn a_key_is_covered_if_any_prefix_begins_it(list in vec(vec(0..3u8, 1..4), 0..6), key in vec(0..3u8, 0..5)) {
            let is_covered = list.iter().any(|prefix| key.starts_with(prefix));
            prop_assert_eq!(Prefixes::new(list).covers(&key), is_covered);
        }
    }
}
