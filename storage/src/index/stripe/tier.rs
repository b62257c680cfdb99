//! Exchanges values and their stubs. No content changes, so nothing is logged, and versions and the order of eviction stay.
//!
//! I/O happens without the lock, so each exchange first checks that the entry still has the blob that it was prepared for. The caller
//! holds a clone of that blob, so it is neither edited in place nor is its address reused.

use std::{collections::btree_map, sync::Arc};

use smallvec::SmallVec;

use super::Stripe;
use crate::{
    index::{
        blob::Blob,
        hash::kept,
        residency::{Residency, shift},
        slab::Slot,
    },
    tier::extent::Extent,
};

/// Keeps a key from spilling.
#[derive(Debug, Default)]
pub(in crate::index) struct Pin {
    holders: usize,
    /// More than one only if the hashes of keys collide.
    loans: SmallVec<Loan, 1>,
}

/// A value that has replaced its stub while its key is pinned.
#[derive(Debug)]
struct Loan {
    stub: Blob,
    value: Blob,
    /// The value was read before, since the sweep last passed it.
    is_hot: bool,
}

impl Stripe {
    fn exchange(&mut self, slot: Slot, blob: Blob, is_referenced: bool) -> bool {
        self.tracked(|stripe| stripe.recharged(slot, |stripe| stripe.slab[slot].blob = Some(blob)));
        self.slab[slot].set_referenced(is_referenced)
    }

    fn slot_of_value(&self, hash: u64, value: &Blob) -> Option<Slot> {
        self.find_by_hash(kept(hash), |slot| self.slab[slot].blob().address() == value.address())
    }

    /// Finds a stub by its location, because a change of its deadline or defragmentation may have copied it.
    fn slot_of_stub(&self, hash: u64, stub: &Blob) -> Option<Slot> {
        self.find_by_hash(kept(hash), |slot| self.slab[slot].blob().location() == stub.location())
    }

    /// The memory that a write frees if it replaces this live entry. A value that is only loaded for a request counts as its stub.
    #[inline]
    pub(crate) fn residency(&self, slot: Slot) -> Residency {
        let Some(tier) = &self.budget.tier else { return Residency::default() };
        let entry = &self.slab[slot];
        let loan = self
            .pins
            .get(&entry.hash)
            .and_then(|pin| pin.loans.iter().find(|loan| loan.value.address() == entry.blob().address()));
        tier.of(loan.map_or(entry.blob(), |loan| &loan.stub))
    }

    /// Adds an entry to the sums of protected unspillable bytes, or takes it out, if it is protected.
    #[inline]
    pub(super) fn count_protected(&mut self, slot: Slot, adds: bool) {
        if let Some(tier) = &self.budget.tier
            && self.slab[slot].is_protected()
        {
            let (sum, bytes) = (self.protected_unspillable, tier.of(self.slab[slot].blob()).unspillable);
            self.set_protected_unspillable(if adds { sum + bytes } else { sum - bytes });
        }
    }

    pub(in crate::index) fn set_protected_unspillable(&mut self, bytes: u64) {
        if let Some(tier) = &self.budget.tier {
            shift(&tier.protected, std::mem::replace(&mut self.protected_unspillable, bytes), bytes);
        }
    }

    /// The value in this slot, if it may spill now.
    pub(in crate::index) fn spillable(&self, slot: Slot) -> Option<&Blob> {
        let (entry, len_min) = (&self.slab[slot], self.budget.tier.as_ref()?.spilled_len_min);
        (entry.is_live() && entry.blob().can_spill(len_min) && !self.pins.contains_key(&entry.hash))
            .then(|| entry.blob())
    }

    /// Whether any of its values could spill.
    pub(in crate::index) fn has_spillable(&self) -> bool {
        self.residency.resident > self.residency.unspillable
    }

    /// Clears the mark of a slot. Returns whether it was used since the last call.
    pub(in crate::index) fn take_referenced(&mut self, slot: Slot) -> bool {
        self.slab[slot].is_live() && self.slab[slot].set_referenced(false)
    }

    /// Replaces a value by its stub, unless its key has changed or was pinned meanwhile.
    pub(in crate::index) fn spill(&mut self, hash: u64, value: &Blob, stub: Blob) {
        if let Some(slot) = self.slot_of_value(hash, value)
            && !self.pins.contains_key(&kept(hash))
        {
            self.exchange(slot, stub, false);
        }
    }

    /// The stub of a key with this hash whose value is in this extent.
    pub(in crate::index) fn stub_in(&self, hash: u64, extent: &Arc<Extent>) -> Option<Blob> {
        let is_in = |slot: Slot| {
            self.slab[slot].blob().location().is_some_and(|location| Arc::ptr_eq(&location.extent, extent))
        };
        self.find_by_hash(kept(hash), is_in).map(|slot| self.slab[slot].blob().clone())
    }

    /// Replaces a stub by its value, unless its key has changed meanwhile. Returns what undoes that.
    fn load_value(&mut self, hash: u64, stub: &Blob, mut value: Blob, is_referenced: bool) -> Option<Loan> {
        let slot = self.slot_of_stub(hash, stub)?;
        let stub = self.slab[slot].blob().clone();
        // A change of the deadline has dropped the explicit version.
        if stub.explicit_version().is_none() {
            value = value.without_version().unwrap_or(value);
        }
        Some(Loan { is_hot: self.exchange(slot, value.clone(), is_referenced), stub, value })
    }

    /// Brings a value back into memory as an unused one, which the next sweep spills again.
    pub(in crate::index) fn restore(&mut self, hash: u64, stub: &Blob, value: Blob) {
        self.load_value(hash, stub, value, false);
    }

    /// Notes a read of a cold value. The second one within a sweep keeps it in memory, if it `may_stay`.
    pub(in crate::index) fn note_cold_read(&mut self, hash: u64, stub: &Blob, value: &Blob, may_stay: bool) {
        if self.slot_of_stub(hash, stub).is_some_and(|slot| self.slab[slot].set_referenced(true)) && may_stay
        {
            self.load_value(hash, stub, value.clone(), true);
        }
    }

    pub(in crate::index) fn pin(&mut self, hash: u64) {
        self.pins.entry(kept(hash)).or_default().holders += 1;
    }

    /// Replaces the stub of a pinned key by its value until it is unpinned. Returns the bytes that this has added.
    pub(in crate::index) fn lend(&mut self, hash: u64, stub: &Blob, value: Blob) -> u64 {
        let Some(loan) = self.load_value(hash, stub, value, true) else { return 0 };
        self.pins.get_mut(&kept(hash)).expect("it is pinned").loans.push(loan);
        stub.stored_len() as u64
    }

    /// The last holder puts the stub back, unless the value has changed, or is hot and `may_stay`. Returns the bytes that
    /// [`lend`](Self::lend) has returned for it.
    pub(in crate::index) fn unpin(&mut self, hash: u64, may_stay: bool) -> u64 {
        // A stripe whose holder has panicked was replaced, with its pins.
        let btree_map::Entry::Occupied(mut pin) = self.pins.entry(kept(hash)) else { return 0 };
        pin.get_mut().holders -= 1;
        if pin.get().holders > 0 {
            return 0;
        }
        let mut bytes = 0;
        for Loan { stub, value, is_hot } in pin.remove().loans {
            bytes += stub.stored_len() as u64;
            if !(is_hot && may_stay)
                && let Some(slot) = self.slot_of_value(hash, &value)
            {
                self.exchange(slot, stub, true);
            }
        }
        bytes
    }
}
