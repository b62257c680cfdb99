//! With a tier: how much of the data is in memory, and how much must stay there.
//!
//! Keys, stubs, short values and large collections are *unspillable*. They have a limit of their own, at which a write evicts or is
//! refused as at the limit of all data. Only a write that adds such bytes is affected, so no change of a limit evicts.

use std::ops::{Add, Sub};

use crate::{
    index::{blob::Blob, slab::RESIDENT_OVERHEAD},
    sync::{AtomicU64, Ordering},
};

/// The part of the resident limit that unspillable bytes may take. Consumers may use the rest.
const UNSPILLABLE_PERCENT: u64 = 90;

/// The memory of an entry, of a stripe or of the cache. Tombstones do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Residency {
    pub resident: u64,
    /// The part of `resident` that would stay if all values spilled that can.
    pub unspillable: u64,
}

impl Residency {
    /// The growth by an edit that adds this many bytes to a long string, or to a large collection.
    pub(crate) fn of_edit(edit: &Blob, bytes: u64) -> Residency {
        Residency { resident: bytes, unspillable: edit.data_type().map_or(0, |_| bytes) }
    }
}

impl Add for Residency {
    type Output = Residency;

    fn add(self, other: Residency) -> Residency {
        Residency {
            resident: self.resident + other.resident,
            unspillable: self.unspillable + other.unspillable,
        }
    }
}

/// The growth from `other` to `self`, which is zero where it has shrunk.
impl Sub for Residency {
    type Output = Residency;

    fn sub(self, other: Residency) -> Residency {
        Residency {
            resident: self.resident.saturating_sub(other.resident),
            unspillable: self.unspillable.saturating_sub(other.unspillable),
        }
    }
}

/// The sums of all stripes, and the limit of unspillable bytes.
#[derive(Debug)]
pub(crate) struct TierBudget {
    pub spilled_len_min: usize,
    resident: AtomicU64,
    unspillable: AtomicU64,
    /// The unspillable bytes of the entries that must not be evicted.
    pub(super) protected: AtomicU64,
    /// The lowest resident limit of the nodes that hold this data.
    lowest_limit: AtomicU64,
    unspillable_max: AtomicU64,
}

impl TierBudget {
    pub(crate) fn new(spilled_len_min: usize) -> TierBudget {
        let [resident, unspillable, protected, lowest_limit, unspillable_max] = [0; 5].map(AtomicU64::new);
        TierBudget { spilled_len_min, resident, unspillable, protected, lowest_limit, unspillable_max }
    }

    pub(crate) fn of(&self, blob: &Blob) -> Residency {
        let (resident, unspillable) = match blob.is_cold() {
            true => (blob.stub_bytes(), blob.stub_bytes()),
            false if blob.can_spill(self.spilled_len_min) => (blob.charge_bytes(), blob.stub_bytes()),
            false => (blob.charge_bytes(), blob.charge_bytes()),
        };
        Residency { resident: resident + RESIDENT_OVERHEAD, unspillable: unspillable + RESIDENT_OVERHEAD }
    }

    pub(crate) fn used(&self) -> Residency {
        Residency {
            resident: self.resident.load(Ordering::Relaxed),
            unspillable: self.unspillable.load(Ordering::Relaxed),
        }
    }

    pub(super) fn change(&self, before: Residency, after: Residency) {
        shift(&self.resident, before.resident, after.resident);
        shift(&self.unspillable, before.unspillable, after.unspillable);
    }

    /// Derives the limit of unspillable bytes from the lowest resident limit.
    pub(crate) fn set_limit(&self, lowest: u64) {
        if self.lowest_limit.swap(lowest, Ordering::Relaxed) != lowest {
            self.keep_present_data();
        }
    }

    /// Raises the limit of unspillable bytes to the present ones, so that later writes evict no more than they add.
    pub(crate) fn keep_present_data(&self) {
        let usual = self.lowest_limit.load(Ordering::Relaxed) / 100 * UNSPILLABLE_PERCENT;
        self.unspillable_max.store(usual.max(self.used().unspillable), Ordering::Relaxed);
    }

    pub(crate) fn unspillable_max(&self) -> u64 {
        self.unspillable_max.load(Ordering::Relaxed)
    }

    /// The resident limit under which the present data leaves the usual room.
    pub(crate) fn needed_limit(&self) -> u64 {
        self.used().unspillable.div_ceil(UNSPILLABLE_PERCENT) * 100
    }

    /// Whether a write of this many unspillable bytes would exceed their limit.
    pub(super) fn over(&self, extra: u64) -> bool {
        extra > 0 && self.used().unspillable + extra > self.unspillable_max()
    }

    /// The unspillable bytes that the scope of eviction keeps.
    pub(crate) fn protected(&self) -> u64 {
        self.protected.load(Ordering::Relaxed)
    }

    /// Whether a write of this many unspillable bytes would exceed their limit even after every allowed eviction.
    pub(crate) fn is_hopeless(&self, extra: u64) -> bool {
        extra > 0 && self.protected() + extra > self.unspillable_max()
    }

    /// The unspillable bytes that consumers may still add. With more, the next startup would refuse its limit.
    pub(crate) fn consumer_room(&self) -> u64 {
        self.lowest_limit
            .load(Ordering::Relaxed)
            .max(self.unspillable_max())
            .saturating_sub(self.used().unspillable)
    }
}

/// Relaxed: the sums guide eviction and order nothing. Each stripe subtracts only what it added
/// before, so a sum never wraps.
pub(super) fn shift(sum: &AtomicU64, before: u64, after: u64) {
    if after > before {
        sum.fetch_add(after - before, Ordering::Relaxed);
    } else if before > after {
        sum.fetch_sub(before - after, Ordering::Relaxed);
    }
}
