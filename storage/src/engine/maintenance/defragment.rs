//! Defragmentation: a page of the heap goes back to the system only when all values in it are gone, so the last ones are moved.
//!
//! One pass empties a part of all addresses. It frees the old copies only at its end, or the allocator would hand them out again at
//! once. No content changes, so nothing is logged.

use std::sync::Arc;

use crate::{
    allocator::{mapped_min, trim},
    engine::core::Engine,
    index::{Index, blob::Blob, slab::Slot},
};

/// The number of passes. Each pass copies an equal share of the data.
const PASSES: usize = 16;
/// The addresses of a pass are ranges of this length.
const RANGE_LEN: usize = 1 << 20;
/// Slots that are visited under one lock.
const CHUNK: usize = 256;

#[doc(hidden)]
impl Engine {
    /// Moves keys and values together, and returns the pages that they leave to the system. Blocks for seconds, while reads and writes
    /// continue. Calls `pause` between its steps.
    pub fn defragment(&self, mut pause: impl FnMut()) {
        let index = &self.core.index;
        (0..index.stripe_count()).for_each(|stripe| index.lock(stripe).shrink());
        for number in 0..PASSES {
            let mut pass = Pass { number, blobs: Vec::new(), leaves: Vec::new() };
            for stripe in 0..index.stripe_count() {
                pause();
                pass.stripe(index, stripe);
            }
            drop(pass);
            trim();
        }
    }
}

/// A pass, and the old copies of what it has moved.
struct Pass {
    number: usize,
    blobs: Vec<Blob>,
    leaves: Vec<Arc<[u8]>>,
}

impl Pass {
    fn covers(&self, address: *const u8) -> bool {
        address.addr() / RANGE_LEN % PASSES == self.number
    }

    fn stripe(&mut self, index: &Index, number: usize) {
        let mapped_min = mapped_min();
        let (slots, mut large) = (index.lock(number).slots() as Slot, Vec::new());
        for first in (0..slots).step_by(CHUNK) {
            let mut stripe = index.lock(number);
            for slot in (first..).take(CHUNK) {
                match stripe.blob_mut(slot) {
                    Some(blob) if blob.large().is_some() => large.push(slot),
                    Some(blob)
                        if self.covers(blob.address())
                            && (blob.is_cold() || blob.value().len() < mapped_min) =>
                    {
                        self.blobs.push(std::mem::replace(blob, blob.reallocated()))
                    }
                    _ => {}
                }
            }
        }
        let mut visit = |leaf: &mut Arc<[u8]>| {
            if self.covers(leaf.as_ptr()) && leaf.len() < mapped_min {
                self.leaves.push(std::mem::replace(leaf, leaf[..].into()));
            }
        };
        for slot in large {
            let mut next = Some(0);
            while let Some(rank) = next {
                next = index
                    .lock(number)
                    .blob_mut(slot)
                    .and_then(|blob| blob.large_mut()?.reallocate(rank, &mut visit));
                // The lock is not fair.
                std::thread::yield_now();
            }
        }
    }
}
