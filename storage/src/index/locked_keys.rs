//! The stripes of several keys, locked together.

use super::{Index, PREFETCH_AT_ONCE, Padded, lookahead, stripe::Stripe};
use crate::{format::op::Key, prefetch::prefetch_bytes, sync::MutexGuard};

pub(crate) struct LockedKeys<'a> {
    stripes: Vec<MutexGuard<'a, Stripe>>,
    /// For each key: its hash, and its position in `stripes`.
    keys: Vec<(u64, usize)>,
}

impl Index {
    /// Locks the stripes of these keys in ascending order.
    pub(crate) fn lock_keys(&self, keys: &[Key<'_>]) -> LockedKeys<'_> {
        let mut order = Vec::with_capacity(keys.len());
        let hash = |(at, key): (usize, &Key<'_>)| {
            let hash = self.hash(*key);
            let stripe = self.stripe_of(hash);
            prefetch_bytes((&raw const self.stripes[stripe]).cast(), size_of::<Padded>());
            // One number sorts faster than a pair.
            order.push((stripe as u64) << 32 | at as u64);
            (hash, 0)
        };
        let mut keys: Vec<_> = keys.iter().enumerate().map(hash).collect();
        order.sort_unstable();
        let mut stripes = Vec::with_capacity(keys.len().min(self.stripe_count()));
        for of_stripe in order.chunk_by(|one, next| one >> 32 == next >> 32) {
            of_stripe.iter().for_each(|at| keys[*at as u32 as usize].1 = stripes.len());
            stripes.push(self.lock((of_stripe[0] >> 32) as usize));
        }
        LockedKeys { stripes, keys }
    }
}

impl LockedKeys<'_> {
    /// The stripe and the hash of key number `at`. Prefetches the next keys, for a caller that takes them in order.
    #[inline]
    pub(crate) fn fetch(&mut self, at: usize) -> (&mut Stripe, u64) {
        if at.is_multiple_of(PREFETCH_AT_ONCE) {
            lookahead::prefetch_entries(
                self.keys[at..].iter().map(|&(hash, stripe)| (&*self.stripes[stripe], hash)),
            );
        }
        let (hash, stripe) = self.keys[at];
        (&mut self.stripes[stripe], hash)
    }
}
