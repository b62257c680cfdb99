//! The steps that change an entry. They update the sums of the stripe; [`tracked`](Stripe::tracked) around them updates the budget.

use super::{Stripe, TableAddress, freeze::Fate};
use crate::{
    clock::UnixMillis,
    evict::policy::Policy,
    format::collection::Edit,
    index::{
        blob::Blob,
        budget::Usage,
        hash::{kept, spread},
        slab::Slot,
    },
    lsn::Lsn,
    settings::Scope,
};

impl Stripe {
    /// Runs `change` and then updates the budget once. Must not be nested.
    pub(in crate::index) fn tracked<R>(&mut self, change: impl FnOnce(&mut Stripe) -> R) -> R {
        let (before, residency) = (self.used, self.residency);
        let result = change(self);
        self.budget.change(before, self.used);
        if let Some(tier) = &self.budget.tier {
            tier.change(residency, self.residency);
        }
        result
    }

    /// Whether the scope and the protected prefixes let the policy choose a live entry.
    #[inline]
    pub(in crate::index) fn may_evict(&self, slot: Slot) -> bool {
        let entry = &self.slab[slot];
        match (self.scope, entry.blob().type_tag() != 0) {
            _ if self.protects_prefixes() && self.never_evict.covers(entry.blob().key().bytes) => false,
            (_, true) if self.spares_collections => false,
            (Scope::All, _) | (Scope::Standard, false) => true,
            (Scope::Volatile, _) | (Scope::Standard, true) => entry.timed,
        }
    }

    /// Changes the mark of a live entry that is in no queue.
    pub(in crate::index) fn protect(&mut self, slot: Slot, is_protected: bool) {
        match (self.slab[slot].is_protected(), is_protected) {
            (false, true) => {
                (self.protected, self.protected_bytes) =
                    (self.protected + 1, self.protected_bytes + self.charge(slot))
            }
            (true, false) => {
                (self.protected, self.protected_bytes) =
                    (self.protected - 1, self.protected_bytes - self.charge(slot))
            }
            _ => {}
        }
        self.count_protected(slot, false);
        self.slab[slot].set_protected(is_protected);
        self.count_protected(slot, true);
    }

    /// Moves a live entry into the order of eviction or out of it, if the scope says so.
    #[inline]
    pub(in crate::index) fn requeue(&mut self, slot: Slot) {
        match (self.slab[slot].is_protected(), self.may_evict(slot)) {
            (true, true) => {
                self.protect(slot, false);
                self.policy.on_insert(&mut self.slab, slot);
            }
            (false, false) => {
                self.policy.on_remove(&mut self.slab, slot, false);
                self.protect(slot, true);
            }
            _ => {}
        }
    }

    /// Takes an entry that is removed out of its queue, if it is in one.
    fn dequeue(&mut self, slot: Slot, evicted: bool) {
        if self.slab[slot].is_protected() {
            self.protect(slot, false);
        // While a snapshot is loaded, the policy has no entries.
        } else if self.slab[slot].is_live() && self.loaded.is_empty() {
            self.policy.on_remove(&mut self.slab, slot, evicted);
        }
    }

    /// Takes a slot for a new key, in no queue yet.
    pub(in crate::index) fn add(
        &mut self,
        hash: u64,
        blob: Blob,
        lsn: Lsn,
        deadline: Option<UnixMillis>,
    ) -> Slot {
        let hash = kept(hash);
        let slot = self.slab.take(hash, blob, lsn);
        self.keep_for_readers(slot, Fate::Added);
        let slab = &self.slab;
        let bucket = self.table.insert_unique(spread(hash), slot, |&slot| spread(slab[slot].hash));
        self.table_address = TableAddress::of(&bucket);
        self.arm(slot, deadline);
        self.charge_new(slot);
        slot
    }

    /// Takes a slot for the tombstone of a key that is not here.
    pub(in crate::index) fn add_tombstone(&mut self, hash: u64, bare: Blob, lsn: Lsn) -> Slot {
        let slot = self.add(hash, bare.clone(), lsn, None);
        self.make_tombstone(slot, bare);
        slot
    }

    /// Makes an entry that is in no queue a tombstone, and returns its old blob.
    pub(in crate::index) fn make_tombstone(&mut self, slot: Slot, bare: Blob) -> Blob {
        self.uncharge(slot);
        self.arm(slot, None);
        let old = self.slab[slot].make_tombstone(bare);
        self.charge_new(slot);
        old
    }

    /// Makes a tombstone a live entry again, in no queue yet.
    pub(in crate::index) fn revive(
        &mut self,
        slot: Slot,
        blob: Blob,
        lsn: Lsn,
        deadline: Option<UnixMillis>,
    ) -> Slot {
        assert!(self.slab[slot].is_tombstone(), "an entry that is live is overwritten");
        self.advance(slot, lsn);
        self.uncharge(slot);
        self.slab[slot].make_live(blob);
        self.arm(slot, deadline);
        self.charge_new(slot);
        slot
    }

    pub(in crate::index) fn overwrite(
        &mut self,
        slot: Slot,
        blob: Blob,
        lsn: Lsn,
        deadline: Option<UnixMillis>,
    ) -> Blob {
        assert!(blob.key() == self.slab[slot].blob().key(), "a slot changes its owner only by a removal");
        // The new value shares nothing with the old one.
        self.keep_for_readers(slot, Fate::Removed);
        self.advance(slot, lsn);
        self.recharged(slot, |stripe| {
            stripe.arm(slot, deadline);
            stripe.slab[slot].blob.replace(blob).expect("a live entry has a blob")
        })
    }

    pub(in crate::index) fn redate(&mut self, slot: Slot, deadline: Option<UnixMillis>, lsn: Lsn) {
        self.advance(slot, lsn);
        self.recharged(slot, |stripe| {
            stripe.arm(slot, deadline);
            // From now on the version is the LSN of this change.
            let blob = &mut stripe.slab[slot].blob;
            if let Some(unversioned) = blob.as_ref().and_then(Blob::without_version) {
                *blob = Some(unversioned);
            }
        });
    }

    /// Applies the op in `edit`, if it fits the entry.
    pub(in crate::index) fn edit(&mut self, slot: Slot, edit: &Blob, lsn: Lsn, deadline: Option<UnixMillis>) {
        let (entry, data_type) = (&self.slab[slot], edit.data_type());
        let Edit { base, steps, .. } = Edit::of(data_type, edit.value());
        let fits = entry.blob().explicit_version().unwrap_or(entry.lsn.0) == base
            && entry.blob().data_type() == data_type;
        self.advance(slot, lsn);
        let is_applied = fits
            && self.recharged(slot, |stripe| {
                stripe.arm(slot, deadline);
                let blob = stripe.slab[slot].blob.as_mut().expect("a live entry has a blob");
                blob.edit(steps, edit.explicit_version()).is_ok()
            });
        if !is_applied {
            self.note_mismatch(lsn);
        }
    }

    /// Notes that the frame `lsn` does not fit its entry. The stripe must not be read until the caller has reported that.
    pub(in crate::index) fn note_mismatch(&mut self, lsn: Lsn) {
        self.mismatch.get_or_insert(lsn);
        self.is_loading = true;
    }

    pub(in crate::index) fn remove(&mut self, slot: Slot, evicted: bool) -> Blob {
        self.keep_for_readers(slot, Fate::Removed);
        self.dequeue(slot, evicted);
        self.uncharge(slot);
        self.arm(slot, None);
        let found = self.table.find_entry(spread(self.slab[slot].hash), |&other| other == slot);
        found.expect("a slot in use is in the table").remove();
        let blob = self.slab.release(slot);
        if self.slab.get(slot).is_none() {
            self.wheel.free_chunk_of(slot);
        }
        blob
    }

    /// Removes an entry and keeps its key as a tombstone until `lsn` is durable. Returns the old blob.
    pub(in crate::index) fn remove_with_tombstone(&mut self, slot: Slot, lsn: Lsn, evicted: bool) -> Blob {
        self.keep_for_readers(slot, Fate::Removed);
        self.dequeue(slot, evicted);
        self.advance(slot, lsn);
        let bare = Blob::bare(self.slab[slot].blob().key());
        let old = self.make_tombstone(slot, bare);
        self.await_durable(slot, lsn);
        old
    }

    /// Queues a tombstone until `lsn` is durable.
    fn await_durable(&mut self, slot: Slot, lsn: Lsn) {
        assert!(self.tombstones.back().is_none_or(|&(last, _)| last <= lsn), "a stripe sees LSNs in order");
        self.tombstones.push_back((lsn, slot));
    }

    pub(super) fn arm(&mut self, slot: Slot, deadline: Option<UnixMillis>) {
        let entry = &mut self.slab[slot];
        if deadline.is_some() != entry.timed
            && let Some(count) = self.timed.get_mut(usize::from(entry.blob().key().namespace))
        {
            *count = if entry.timed { *count - 1 } else { *count + 1 };
        }
        match deadline {
            Some(deadline) => self.wheel.set(slot, deadline),
            None if entry.timed => self.wheel.clear(slot),
            None => {}
        }
        entry.timed = deadline.is_some();
    }

    /// Changes a live entry, and updates the sums and its queue, if it is in one yet.
    pub(super) fn recharged<R>(&mut self, slot: Slot, change: impl FnOnce(&mut Stripe) -> R) -> R {
        assert!(self.slab[slot].is_live(), "only a live entry changes");
        let old = self.uncharge(slot);
        self.count_protected(slot, false);
        let result = change(self);
        self.count_protected(slot, true);
        let new = self.charge_new(slot);
        if self.slab[slot].is_protected() {
            self.protected_bytes = self.protected_bytes + new - old;
        }
        // While a snapshot is loaded, the policy has no entries.
        if self.loaded.is_empty() {
            if new != old && !self.slab[slot].is_protected() {
                self.policy.on_update(&mut self.slab, slot, old, new);
            }
            self.requeue(slot);
        }
        result
    }

    /// Begins every change of an entry that keeps its slot.
    pub(in crate::index) fn advance(&mut self, slot: Slot, lsn: Lsn) {
        self.keep_for_readers(slot, Fate::Changed);
        let entry = &mut self.slab[slot];
        assert!(lsn >= entry.lsn, "the LSN of an entry never goes back");
        entry.lsn = lsn;
    }

    /// Adds an entry to the sums of the stripe. Returns its charge.
    #[inline]
    fn charge_new(&mut self, slot: Slot) -> u64 {
        if let Some(deadline) = self.slab[slot].blob().field_deadline() {
            self.field_timers.insert((deadline, slot));
        }
        let part = self.part(slot);
        if let Some(tier) = &self.budget.tier
            && part.items > 0
        {
            self.residency = self.residency + tier.of(self.slab[slot].blob());
        }
        self.used.items += part.items;
        self.used.bytes += part.bytes;
        self.used.tombstone_bytes += part.tombstone_bytes;
        if let Some(count) = self.count_of(slot) {
            *count += part.items as u32;
        }
        part.bytes
    }

    /// Removes an entry from the sums of the stripe. Returns its charge.
    #[inline]
    pub(super) fn uncharge(&mut self, slot: Slot) -> u64 {
        if !self.field_timers.is_empty()
            && let Some(deadline) = self.slab[slot].blob().field_deadline()
        {
            self.field_timers.remove(&(deadline, slot));
        }
        let part = self.part(slot);
        if let Some(tier) = &self.budget.tier
            && part.items > 0
        {
            self.residency = self.residency - tier.of(self.slab[slot].blob());
        }
        self.used.items -= part.items;
        self.used.bytes -= part.bytes;
        self.used.tombstone_bytes -= part.tombstone_bytes;
        if let Some(count) = self.count_of(slot) {
            *count -= part.items as u32;
        }
        part.bytes
    }

    fn count_of(&mut self, slot: Slot) -> Option<&mut u32> {
        self.counts.get_mut(usize::from(self.slab[slot].blob().key().namespace))
    }

    fn part(&self, slot: Slot) -> Usage {
        let entry = &self.slab[slot];
        if entry.is_leaving() {
            return Usage::default();
        }
        let bytes = self.slab.charge(slot);
        let tombstone_bytes = if entry.is_tombstone() { bytes } else { 0 };
        Usage { items: u64::from(entry.is_live()), bytes, tombstone_bytes }
    }
}
