//! Exports and restores the eviction order that reads have built. Reads are not logged, so a restart and a replica lack it.

use crate::{
    engine::core::Engine,
    format::{access::Chunk, op::Key},
    lsn::Lsn,
};

/// A chunk ends with the stripe in which it reaches this many entries.
const CHUNK_ENTRIES: usize = 20_000;

#[doc(hidden)]
impl Engine {
    /// The eviction order in independent chunks, at five bytes for each entry that can be evicted. It has no keys or values. Each
    /// chunk is read when it is asked for, and locks a stripe only briefly.
    pub fn access_state(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let (engine, stripe_count) = (self.clone(), self.core.index.stripe_count() as u32);
        let mut numbers = 0..stripe_count;
        std::iter::from_fn(move || {
            let (lsn, mut stripes, mut entries) = (engine.core.wal.appended().0, Vec::new(), 0);
            while entries < CHUNK_ENTRIES
                && let Some(number) = numbers.next()
            {
                let order = engine.core.index.order(number as usize);
                entries += order.len();
                stripes.push((number, order));
            }
            (entries > 0).then(|| Chunk { owner: engine.access_owner(), lsn, stripe_count, stripes }.encode())
        })
    }

    /// Applies a chunk of [`access_state`](Self::access_state), from an earlier run or from another copy of the data set. It
    /// changes only the order of eviction.
    ///
    /// Returns false, and does nothing, if the chunk is damaged, older than the snapshot that was loaded, or of another data set,
    /// another policy or an index with more stripes.
    pub fn restore_access_state(&self, chunk: &[u8]) -> bool {
        let (index, Ok(chunk)) = (&self.core.index, Chunk::decode(chunk)) else { return false };
        let parts = index.stripe_count().checked_div(chunk.stripe_count as usize).unwrap_or(0);
        if parts == 0
            || chunk.owner != self.access_owner()
            || Some(Lsn(chunk.lsn)) < self.core.report.snapshot
        {
            return false;
        }
        for (number, order) in &chunk.stripes {
            for part in 0..parts {
                let mut stripe = index.lock(*number as usize * parts + part);
                if !stripe.is_loading() {
                    stripe.reorder(order, Lsn(chunk.lsn));
                }
            }
        }
        true
    }

    /// Hashes belong to one data set, and hints to one policy.
    fn access_owner(&self) -> u64 {
        self.core
            .index
            .hash(Key { namespace: u16::MAX, bytes: format!("{:?}", self.core.eviction()).as_bytes() })
    }
}
