//! Rebuilds a stripe: first from the snapshot, then from the log.
//!
//! A snapshot is fuzzy, so a key may occur twice: the higher LSN wins. [`load`](Stripe::load) puts
//! entries in the table, but in no queue; [`finish_load`](Stripe::finish_load) then rebuilds the
//! order of eviction at once, coldest first. Frames are applied only after that.
//! [`set_policy`](Stripe::set_policy) rebuilds the order of a stripe that is in use.
//!
//! [`replay`](Stripe::replay) applies a frame if it is newer than the entry. So frames that the
//! snapshot already contains change nothing, and replay is idempotent. Removals leave no tombstones,
//! because the log that is read here is durable.
//!
//! Entries that are evicted during the load ([`evict_coldest`](Stripe::evict_coldest),
//! [`evict_before`](Stripe::evict_before)) are still in the log. The stripe remembers them, by a
//! tombstone each or by one LSN for many, until a later frame has removed or replaced the key, or
//! until `engine::recovery::start_eviction` has logged the eviction.
//!
//! `load` and `replay` process many entries per lock acquisition and update the shared budget once: updates for every
//! entry would cost more than the rest.

use std::cmp::Reverse;

use crate::{
    clock::UnixMillis,
    evict::{AnyPolicy, policy::Policy},
    format::op::Put,
    index::{
        apply::Change,
        blob::Blob,
        slab::{NIL, Slot},
        stripe::{Loaded, Lookup, Stripe},
    },
    lsn::Lsn,
};

/// An entry of a snapshot.
#[derive(Debug)]
pub(crate) struct Loading {
    pub(crate) hash: u64,
    pub(crate) blob: Blob,
    pub(crate) lsn: Lsn,
    pub(crate) deadline: Option<UnixMillis>,
    /// The hint of the policy.
    pub(crate) hint: u8,
    /// Its position in the order of eviction, 0 the coldest.
    pub(crate) rank: u16,
}

/// A change that a frame makes in one stripe.
#[derive(Debug)]
pub(crate) struct Record {
    pub(crate) lsn: Lsn,
    pub(crate) what: What,
}

/// A change of one key, or of many.
#[derive(Debug)]
pub(crate) enum What {
    /// The key of this hash has this value and this deadline.
    Put(u64, Blob, Option<UnixMillis>),
    /// Another change of a key. The blob has no value.
    Change(u64, Blob, Change),
    /// The keys of the namespace (all, if `None`) are absent from now on.
    Flush(Option<u16>),
    /// The keys that were last written before this are absent from now on.
    EvictBefore(Lsn),
}

impl Record {
    /// The memory that it takes while it waits.
    pub(crate) fn bytes(&self) -> usize {
        let blob = match &self.what {
            What::Put(_, blob, _) | What::Change(_, blob, _) => blob.charge_bytes(),
            What::Flush(_) | What::EvictBefore(_) => 0,
        };
        size_of::<Record>() + blob as usize
    }
}

impl Stripe {
    /// Adds entries of a snapshot.
    pub(crate) fn load(&mut self, entries: impl IntoIterator<Item = Loading>) {
        self.tracked(|stripe| entries.into_iter().for_each(|entry| stripe.load_one(entry)));
    }

    fn load_one(&mut self, entry: Loading) {
        let Loading { hash, blob, lsn, deadline, hint, rank } = entry;
        let slot = match self.find(hash, blob.key()) {
            Some(slot) if lsn <= self.view(slot).lsn => return,
            Some(slot) if self.view(slot).is_tombstone => {
                self.revive(slot, blob, lsn, deadline);
                slot
            }
            Some(slot) => {
                self.overwrite(slot, blob, lsn, deadline);
                return;
            }
            None if lsn < self.evicted_before => return,
            None => self.add(hash, blob, lsn, deadline),
        };
        self.loaded.push(Loaded { rank, hint, slot });
    }

    /// Puts the loaded entries in the order of eviction, coldest first.
    pub(crate) fn finish_load(&mut self) {
        let mut loaded = std::mem::take(&mut self.loaded);
        // Equal ranks are in the order of their slots, so the result does not depend on the sort algorithm.
        loaded.sort_unstable_by_key(|entry| (entry.rank, entry.slot));
        for Loaded { hint, slot, .. } in loaded {
            self.policy.restore(&mut self.slab, slot, hint);
        }
    }

    /// Evicts the coldest entries until `bytes` are free or the policy returns no victim. Returns their
    /// number. Each leaves a tombstone with its LSN.
    pub(crate) fn evict_coldest(&mut self, bytes: u64) -> u64 {
        if bytes == 0 {
            return 0;
        }
        // Sorted except for entries added since the last call, which a stable sort merges in linear time.
        self.loaded.sort_by_key(|entry| Reverse((entry.rank, entry.slot)));
        self.tracked(|stripe| {
            let (items, enough) = (stripe.len(), stripe.used().live_bytes().saturating_sub(bytes));
            while stripe.used().live_bytes() > enough
                && let Some(slot) = stripe.take_coldest()
            {
                // Keeps the version, but nothing that belongs to the value.
                let whole = stripe.slab[slot].blob().as_put(None);
                let bare =
                    Blob::new(&Put { type_tag: 0, encoding: None, content_type: &[], value: &[], ..whole });
                stripe.make_tombstone(slot, bare);
            }
            (items - stripe.len()) as u64
        })
    }

    /// Takes the coldest entry out of the order: that of the snapshot while one is loaded, else that of
    /// the policy. The entries of the snapshot must be sorted.
    fn take_coldest(&mut self) -> Option<Slot> {
        self.loaded.pop().map(|entry| entry.slot).or_else(|| self.dequeue_victim())
    }

    /// Adds to `out` the LSNs of up to `max` entries that are spread over the stripe.
    pub(crate) fn sample_lsns(&self, max: usize, out: &mut Vec<Lsn>) {
        let end = self.slab.end();
        let step = end.div_ceil(max).max(1);
        let in_use = |from: usize| {
            (from..end.min(from + step)).map(|slot| &self.slab[slot as Slot]).find(|entry| !entry.is_free())
        };
        out.extend((0..end).step_by(step).filter_map(in_use).map(|entry| entry.lsn));
    }

    /// Evicts the entries that were last written before `before`, and returns their number. Later,
    /// entries with an older LSN are not added.
    pub(crate) fn evict_before(&mut self, before: Lsn) -> u64 {
        let evicted = self.flush(None, before);
        let slab = &self.slab;
        self.loaded.retain(|entry| slab.is_live(entry.slot));
        self.evicted_before = before;
        evicted as u64
    }

    /// Entries older than this were evicted, and no applied frame contains that; zero if none.
    pub(crate) fn evicted_before(&self) -> Lsn {
        self.evicted_before
    }

    /// Hands the order of eviction over to another policy, coldest first. Takes some 0.1 us per entry,
    /// all under one lock.
    pub(crate) fn set_policy(&mut self, mut policy: AnyPolicy) {
        let mut order = Vec::with_capacity(self.len());
        self.policy.walk(&self.slab, None, self.len(), &mut order);
        // A custom policy may return anything. This leaves each live entry exactly once.
        let mut left: Vec<bool> = (0..self.slab.end()).map(|slot| self.slab.is_live(slot as Slot)).collect();
        order.retain(|&slot| left.get_mut(slot as usize).is_some_and(std::mem::take));
        order.extend((0..self.slab.end() as Slot).filter(|&slot| left[slot as usize]));
        for &slot in &order {
            self.policy.on_remove(&mut self.slab, slot, false);
        }
        for slot in order {
            policy.restore(&mut self.slab, slot, 0);
        }
        self.policy = policy;
    }

    /// Applies the frames of a start in their order, if they are newer than the entries. Empties
    /// `records`.
    pub(crate) fn replay(&mut self, records: &mut Vec<Record>) {
        assert!(self.loaded.is_empty(), "frames are applied after finish_load");
        self.warm_up(records);
        let mut records = records.drain(..);
        // A flush updates the budget itself, so it must not run inside `tracked`.
        while let Some((namespace, lsn)) = self.tracked(|stripe| records.find_map(|r| stripe.replay_one(r))) {
            self.flush(namespace, lsn);
        }
    }

    /// Touches the memory that the records will need. It is cold: here the cache misses overlap, later
    /// each would stall the thread.
    fn warm_up(&self, records: &[Record]) {
        let touch = |record: &Record| match &record.what {
            What::Put(hash, blob, _) | What::Change(hash, blob, _) => {
                self.find(*hash, blob.key()).unwrap_or(NIL)
            }
            What::Flush(_) | What::EvictBefore(_) => NIL,
        };
        std::hint::black_box(records.iter().map(touch).fold(0, |all, one| all ^ one));
    }

    /// Applies a record, or returns the flush that the caller must apply.
    fn replay_one(&mut self, Record { lsn, what }: Record) -> Option<(Option<u16>, Lsn)> {
        let (lookup, bare, change) = match what {
            What::Put(hash, blob, deadline) => {
                (self.look_up(hash, blob.key()), None, Change::Put(blob, deadline))
            }
            What::Change(hash, bare, change) => (self.look_up(hash, bare.key()), Some(bare), change),
            What::Flush(namespace) => return Some((namespace, lsn)),
            What::EvictBefore(before) => {
                if before >= self.evicted_before {
                    self.evicted_before = Lsn::ZERO;
                }
                return Some((None, before));
            }
        };
        match (lookup, bare, &change) {
            // The snapshot already contains the frame.
            (Lookup::Found(slot), ..) if lsn <= self.slab[slot].lsn => {}
            // This start evicted the entry. Its logged removal must have the latest version.
            (Lookup::Found(slot), _, Change::Touch(_)) if self.slab[slot].is_tombstone() => {
                self.advance(slot, lsn)
            }
            // This start evicted the entry by age.
            (Lookup::Missing { .. }, ..) if lsn < self.evicted_before => {}
            // The same, but this touch is too new for the eviction by age. So the key needs a tombstone.
            (Lookup::Missing { hash }, Some(bare), Change::Touch(_)) if self.evicted_before > Lsn::ZERO => {
                self.add_tombstone(hash, bare, lsn);
            }
            (Lookup::Missing { .. }, _, Change::Touch(_) | Change::Remove { .. }) => {}
            _ => drop(self.apply_one(lookup, lsn, change, false)),
        }
        None
    }
}
