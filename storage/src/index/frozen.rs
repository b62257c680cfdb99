//! Keeps the entries of one moment for a reader, while writes continue (copy on write).
//!
//! Each stripe has one bit per slot and reader. The bit is set when the reader takes the entry, or just before the slot first
//! changes. In the second case the stripe *keeps* a clone of the old entry for the reader. So the reader gets each entry of its
//! moment exactly once, and no later one.
//!
//! A flush of all keys and a reload replace the stripe, and its bits with it. The reader notices that, and fails.
//!
//! Not here: when a stripe keeps an entry (`stripe::freeze`), and the order in which the reader takes the entries (`engine::frozen_view`).

use std::sync::Arc;

use crate::{
    clock::UnixMillis,
    index::{blob::Blob, slab::Slot},
    lsn::Lsn,
    sync::{Mutex, MutexGuard},
};

/// The state of an entry at the moment of a reader.
#[derive(Debug)]
pub(crate) struct OldEntry {
    pub(super) blob: Blob,
    pub(super) lsn: Lsn,
    pub(super) deadline: Option<UnixMillis>,
    pub(super) is_tombstone: bool,
    /// The memory that keeping it costs.
    pub(super) bytes: u64,
}

/// The entries that have changed before one reader took them. Its lock is a leaf.
#[derive(Debug)]
pub(crate) struct Kept {
    pub(crate) bytes_max: u64,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    entries: Vec<OldEntry>,
    bytes: u64,
    /// The largest entry does not count against the limit, or one long value would fail every reader.
    largest: u64,
    has_overflowed: bool,
}

impl Kept {
    pub(crate) fn new(bytes_max: u64) -> Kept {
        Kept { bytes_max, queue: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no panic with kept entries")
    }

    pub(super) fn push(&self, old: OldEntry) {
        let mut queue = self.lock();
        (queue.bytes, queue.largest) = (queue.bytes + old.bytes, queue.largest.max(old.bytes));
        queue.has_overflowed |= queue.bytes - queue.largest > self.bytes_max;
        if !queue.has_overflowed {
            queue.entries.push(old);
        }
    }

    /// Takes up to `max` entries, of one namespace or of any. Returns `None` if an entry was lost to the limit.
    pub(crate) fn take(&self, namespace: Option<u16>, max: usize) -> Option<Vec<OldEntry>> {
        let mut queue = self.lock();
        if queue.has_overflowed {
            return None;
        }
        let taken: Vec<_> = match namespace {
            Some(of) => {
                queue.entries.extract_if(.., |old| old.blob.key().namespace == of).take(max).collect()
            }
            None => std::iter::from_fn(|| queue.entries.pop()).take(max).collect(),
        };
        queue.bytes -= taken.iter().map(|old| old.bytes).sum::<u64>();
        queue.largest = queue.largest.min(queue.bytes);
        Some(taken)
    }
}

/// What one reader still needs of one stripe.
#[derive(Debug)]
pub(crate) struct Frozen {
    pub(super) kept: Arc<Kept>,
    /// One bit per slot, which is set when the reader no longer needs the slot.
    done: Vec<u64>,
}

impl Frozen {
    pub(super) fn new(kept: Arc<Kept>, slots: usize) -> Frozen {
        Frozen { kept, done: vec![0; slots.div_ceil(64)] }
    }

    /// Sets the bit of a slot. Returns whether the reader still needed the slot.
    pub(super) fn claim(&mut self, slot: Slot) -> bool {
        let bit = 1 << (slot % 64);
        self.done.get_mut(slot as usize / 64).is_some_and(|word| {
            let is_needed = *word & bit == 0;
            *word |= bit;
            is_needed
        })
    }
}
