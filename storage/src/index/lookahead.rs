//! Prefetches the entries of several keys, so that their cache misses overlap.

use std::ops::Deref;

use super::{PREFETCH_AT_ONCE, stripe::Stripe};
use crate::prefetch::prefetch;

/// Takes the stripe and the hash of up to [`PREFETCH_AT_ONCE`] keys. Each pass reads what the one before has fetched.
#[inline]
pub(super) fn prefetch_entries(keys: impl Iterator<Item = (impl Deref<Target = Stripe>, u64)> + Clone) {
    pass(keys.clone().map(|(stripe, hash)| Some(stripe.table_lines(hash))));
    pass(keys.clone().map(|(stripe, hash)| stripe.entry_lines(hash)));
    pass(keys.map(|(stripe, hash)| stripe.blob_lines(hash)));
}

/// Collects all addresses first. A lock waits for the page walks of earlier prefetches, so these would not overlap.
fn pass<const N: usize>(lines_of_keys: impl Iterator<Item = Option<[usize; N]>>) {
    let mut all = [None; PREFETCH_AT_ONCE];
    all.iter_mut().zip(lines_of_keys).for_each(|(kept, lines)| *kept = lines);
    all.iter().flatten().flatten().for_each(|&line| prefetch(std::ptr::without_provenance::<u8>(line)));
}
