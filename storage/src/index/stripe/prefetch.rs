//! The cache lines that a lookup will probably read, step by step. Each step reads those of the step before.
//!
//! The addresses are only prefetched, so a wrong or stale one costs only time.

use hashbrown::hash_table::OccupiedEntry;

use super::Stripe;
use crate::{
    index::{
        hash::{kept, spread},
        slab::{Entry, Slot},
    },
    prefetch::LINE_LEN,
};

/// hashbrown reads this many control bytes at once.
const GROUP_LEN: usize = 16;

/// Where a table was at its last insertion. hashbrown has its control bytes from this address upwards, and its buckets downwards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TableAddress(usize);

impl TableAddress {
    pub(super) fn of(bucket: &OccupiedEntry<'_, Slot>) -> TableAddress {
        TableAddress(
            std::ptr::from_ref(bucket.get()).addr() + (bucket.bucket_index() + 1) * size_of::<Slot>(),
        )
    }
}

impl Stripe {
    /// The first bucket for this hash, its control bytes, and the list of chunks.
    #[inline]
    pub(crate) fn table_lines(&self, hash: u64) -> [usize; 4] {
        let bucket = spread(kept(hash)) as usize & (self.table.num_buckets() - 1);
        let TableAddress(table) = self.table_address;
        [
            table.wrapping_sub((bucket + 1) * size_of::<Slot>()),
            table + bucket,
            table + bucket + GROUP_LEN - 1,
            self.slab.address(),
        ]
    }

    /// The lines at both ends of the entry, because a chunk need not be aligned to a cache line.
    #[inline]
    pub(crate) fn entry_lines(&self, hash: u64) -> Option<[usize; 2]> {
        let entry = (&raw const self.slab[self.candidate(hash)?]).addr();
        Some([entry, entry + size_of::<Entry>() - 1])
    }

    /// The key and a short value. After an overwrite the allocator gives them to the next write.
    #[inline]
    pub(crate) fn blob_lines(&self, hash: u64) -> Option<[usize; 3]> {
        // The header of the allocation comes first.
        let header = self.slab[self.candidate(hash)?].blob().address().addr() - size_of::<usize>();
        Some([header, header + LINE_LEN, header + 2 * LINE_LEN])
    }

    /// The first slot that the table finds, without a check of the entry.
    fn candidate(&self, hash: u64) -> Option<Slot> {
        self.table.find(spread(kept(hash)), |_| true).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        format::op::Key,
        index::{Index, apply::Change, blob::Blob, stripe::Lookup},
        lsn::Lsn,
        settings::Settings,
    };

    /// Fails if hashbrown changes its layout.
    #[test]
    fn the_bucket_is_where_it_is_expected_while_the_table_grows() {
        let index = Index::new(&Settings::new("unused"), &[0; 16], 1, None);
        let mut stripe = index.lock(0);
        // Consecutive hashes never collide.
        for hash in 0..100u64 {
            let put = Change::Put(Blob::bare(Key::from(&*hash.to_string())), None);
            stripe.apply(Lookup::Missing { hash }, Lsn(1), put, false);
            for hash in 0..=hash {
                let bucket =
                    stripe.table.find(spread(kept(hash)), |&slot| stripe.slab[slot].hash == kept(hash));
                assert_eq!(stripe.table_lines(hash)[0], std::ptr::from_ref(bucket.unwrap()).addr());
            }
        }
    }
}
