//! Rebuilds a stripe: first from the snapshot, then from the log.
//!
//! A snapshot is fuzzy, so a key may occur twice: the higher LSN wins. [`load`](Stripe::load) puts
//! entries in the table, but in no queue; [`finish_load`](Stripe::finish_load) then rebuilds the
//! order of eviction at once, coldest first. Frames are applied only after that.
//!
//! [`replay`](Stripe::replay) applies a frame if it is newer than the entry. So frames that the
//! snapshot already contains change nothing, and replay is idempotent. Removals leave no tombstones,
//! because the log that is read here is durable.
//!
//! Entries that are evicted during the load ([`evict_coldest`](Stripe::evict_coldest),
//! [`evict_before`](Stripe::evict_before)) are still in the log. The stripe remembers them, by a
//! tombstone each or by one LSN for many, until a later frame has removed or replaced the key, or
//! until `engine::recovery::start_eviction` has logged the eviction. Collections are never
//! evicted here: a later edit needs their content.
//!
//! `load` and `replay` process many entries per lock acquisition and update the shared budget once: updates for every
//! entry would cost more than the rest.

use std::cmp::Reverse;

use crate::{
    clock::UnixMillis,
    evict::policy::Policy,
    format::op::Put,
    index::{
        apply::Change,
        blob::Blob,
        prefixes::Prefixes,
        slab::{NIL, Slot},
        stripe::{Loaded, Lookup, Stripe},
    },
    lsn::Lsn,
    settings::Scope,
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
    /// Another change of a key. Only the key of the blob matters.
    Change(u64, Blob, Change),
    /// The key of the blob takes the value of another one.
    Rename(u64, Blob, Renamed),
    /// The keys of the namespace (all, if `None`) are absent from now on.
    Flush(Option<u16>),
    /// The strings that were last written before this are absent from now on.
    EvictBefore(Lsn),
}

/// What a rename has found under its old key.
#[derive(Debug)]
pub(crate) enum Renamed {
    /// The value under its new key, and its deadline.
    Value(Blob, Option<UnixMillis>),
    /// The edit that adds the elements of a move, and the deadline.
    Edit(Blob, Option<UnixMillis>),
    /// The snapshot is ahead of the rename.
    Superseded,
    /// This startup has evicted the value.
    Evicted,
    /// Another value than the rename was made for.
    Mismatch,
}

impl Record {
    /// The hash of its key, if it is about one.
    pub(crate) fn hash(&self) -> Option<u64> {
        match self.what {
            What::Put(hash, ..) | What::Change(hash, ..) | What::Rename(hash, ..) => Some(hash),
            What::Flush(_) | What::EvictBefore(_) => None,
        }
    }

    /// The memory that it takes while it waits.
    pub(crate) fn bytes(&self) -> usize {
        let blob = match &self.what {
            What::Put(_, blob, _) | What::Change(_, blob, _) | What::Rename(_, blob, _) => {
                blob.charge_bytes()
            }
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
            Some(slot) if self.is_evicted_by_age(&blob, lsn) => {
                self.remove(slot, false);
                self.loaded.retain(|entry| entry.slot != slot);
                return;
            }
            Some(slot) if self.view(slot).is_tombstone => {
                self.revive(slot, blob, lsn, deadline);
                slot
            }
            Some(slot) => {
                if self.slab[slot].is_protected() {
                    self.protect(slot, false);
                    self.loaded.push(Loaded { rank, hint, slot });
                }
                self.overwrite(slot, blob, lsn, deadline);
                return;
            }
            None if self.is_evicted_by_age(&blob, lsn) => return,
            None => self.add(hash, blob, lsn, deadline),
        };
        self.loaded.push(Loaded { rank, hint, slot });
    }

    /// Whether this start has evicted all strings that are as old as this value.
    fn is_evicted_by_age(&self, blob: &Blob, lsn: Lsn) -> bool {
        lsn < self.evicted_before && is_string(blob)
    }

    /// Puts the loaded entries in the order of eviction, coldest first.
    pub(crate) fn finish_load(&mut self) {
        let mut loaded = std::mem::take(&mut self.loaded);
        // Equal ranks are in the order of their slots, so the result does not depend on the sort algorithm.
        loaded.sort_unstable_by_key(|entry| (entry.rank, entry.slot));
        for Loaded { hint, slot, .. } in loaded {
            match self.may_evict(slot) {
                true => self.policy.restore(&mut self.slab, slot, hint),
                false => self.protect(slot, true),
            }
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
                let whole = stripe.slab[slot].blob().head();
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
        while let Some(Loaded { slot, .. }) = self.loaded.pop() {
            if self.may_evict(slot) {
                return Some(slot);
            }
            self.protect(slot, true);
        }
        self.dequeue_victim()
    }

    /// Adds to `out` the LSNs of up to `max` strings and tombstones that are spread over the stripe.
    pub(crate) fn sample_lsns(&self, max: usize, out: &mut Vec<Lsn>) {
        let end = self.slab.end();
        let step = end.div_ceil(max).max(1);
        let in_use = |from: usize| {
            (from..end.min(from + step))
                .map(|slot| &self.slab[slot as Slot])
                .find(|entry| !entry.is_free() && is_string(entry.blob()))
        };
        out.extend((0..end).step_by(step).filter_map(in_use).map(|entry| entry.lsn));
    }

    /// Evicts the strings that were last written before `before`, and returns their number. Later,
    /// strings with an older LSN are not added.
    pub(crate) fn evict_before(&mut self, before: Lsn) -> u64 {
        let evicted = self.remove_older(None, before, is_string);
        let slab = &self.slab;
        self.loaded.retain(|entry| slab.is_live(entry.slot));
        self.evicted_before = before;
        evicted as u64
    }

    /// Entries older than this were evicted, and no applied frame contains that; zero if none.
    pub(crate) fn evicted_before(&self) -> Lsn {
        self.evicted_before
    }

    /// Changes which entries are in the order of eviction. Those that join it count as new.
    pub(crate) fn set_scope(&mut self, scope: Scope, spares_collections: bool) {
        let before = std::mem::replace(&mut self.scope, scope);
        let changes = before != scope || self.protected() > 0 || spares_collections;
        self.spares_collections = spares_collections;
        if changes {
            self.requeue_all();
        }
    }

    /// Changes the protected prefixes, as [`set_scope`](Self::set_scope) changes the scope.
    pub(crate) fn set_never_evict(&mut self, prefixes: &Prefixes) {
        // Loaded entries are in no queue yet, and the end of the load sets the prefixes again.
        if self.never_evict != *prefixes && self.loaded.is_empty() {
            self.never_evict.clone_from(prefixes);
            self.requeue_all();
        }
    }

    fn requeue_all(&mut self) {
        for slot in 0..self.slab.end() as Slot {
            if self.slab[slot].is_live() {
                self.requeue(slot);
            }
        }
    }

    /// Applies the frames of a start in their order, if they are newer than the entries. Empties
    /// `records`.
    pub(crate) fn replay(&mut self, records: &mut Vec<Record>) {
        assert!(self.loaded.is_empty(), "frames are applied after finish_load");
        if records.len() > 1 {
            self.warm_up(records);
        }
        let mut records = records.drain(..);
        // A flush updates the budget itself, so it must not run inside `tracked`.
        while let Some(Record { lsn, what }) =
            self.tracked(|stripe| records.find_map(|r| stripe.replay_one(r)))
        {
            match what {
                What::Flush(namespace) => drop(self.flush(namespace, lsn)),
                What::EvictBefore(before) => {
                    if before >= self.evicted_before {
                        self.evicted_before = Lsn::ZERO;
                    }
                    self.remove_older(None, before, is_string);
                }
                What::Put(..) | What::Change(..) | What::Rename(..) => unreachable!("it was applied"),
            }
        }
    }

    /// Touches the memory that the records will need. It is cold: here the cache misses overlap, later
    /// each would stall the thread.
    fn warm_up(&self, records: &[Record]) {
        let touch = |record: &Record| match &record.what {
            What::Put(hash, blob, _) | What::Change(hash, blob, _) | What::Rename(hash, blob, _) => {
                self.find(*hash, blob.key()).unwrap_or(NIL)
            }
            What::Flush(_) | What::EvictBefore(_) => NIL,
        };
        std::hint::black_box(records.iter().map(touch).fold(0, |all, one| all ^ one));
    }

    fn replay_rename(&mut self, lsn: Lsn, hash: u64, named: Blob, renamed: Renamed) {
        if self.find(hash, named.key()).is_some_and(|slot| lsn <= self.slab[slot].lsn) {
            return;
        }
        match renamed {
            Renamed::Value(blob, deadline) => {
                self.replay_one(Record { lsn, what: What::Put(hash, blob, deadline) });
                self.note_rename(hash, named.key());
            }
            Renamed::Edit(edit, deadline) => {
                let what = What::Change(hash, edit.clone(), Change::Edit(edit, deadline));
                self.replay_one(Record { lsn, what });
                self.note_rename(hash, named.key());
            }
            Renamed::Superseded | Renamed::Evicted => {
                self.replay_one(Record {
                    lsn,
                    what: What::Change(hash, named.clone(), Change::Remove { evicted: false }),
                });
                // The eviction must be logged under the new key.
                if matches!(renamed, Renamed::Evicted) && lsn >= self.evicted_before {
                    self.add_tombstone(hash, named, lsn);
                }
            }
            Renamed::Mismatch => self.note_mismatch(lsn),
        }
    }

    /// Applies a record about one key. Returns any other one.
    fn replay_one(&mut self, Record { lsn, what }: Record) -> Option<Record> {
        let (lookup, named, change) = match what {
            What::Put(hash, blob, deadline) => {
                (self.look_up(hash, blob.key()), None, Change::Put(blob, deadline))
            }
            What::Change(hash, named, change) => (self.look_up(hash, named.key()), Some(named), change),
            What::Rename(hash, named, renamed) => {
                self.replay_rename(lsn, hash, named, renamed);
                return None;
            }
            What::Flush(_) | What::EvictBefore(_) => return Some(Record { lsn, what }),
        };
        match (lookup, named, &change) {
            #[cfg(test)]
            (Lookup::Found(slot), _, Change::Edit(..))
                if super::planted::PLANTED.get() == Some(super::planted::Bug::ReplayTwice) =>
            {
                drop(self.apply_one(lookup, lsn.max(self.slab[slot].lsn), change, false))
            }
            // The snapshot already contains the frame.
            (Lookup::Found(slot), ..) if lsn <= self.slab[slot].lsn => {}
            // This start evicted the entry. Its logged removal must have the latest version.
            (Lookup::Found(slot), _, Change::Touch(_) | Change::Edit(..))
                if self.slab[slot].is_tombstone() =>
            {
                self.advance(slot, lsn)
            }
            // This start evicted the value by age. It may replace a collection, which was spared.
            (_, _, Change::Put(blob, _)) if self.is_evicted_by_age(blob, lsn) => {
                if let Lookup::Found(slot) = lookup {
                    self.remove(slot, false);
                }
            }
            // This change of a string is too new for the eviction by age. So the key needs a tombstone.
            (Lookup::Missing { hash }, Some(named), Change::Touch(_) | Change::Edit(..))
                if self.evicted_before > Lsn::ZERO
                    && lsn >= self.evicted_before
                    && named.data_type().is_none() =>
            {
                self.add_tombstone(hash, Blob::bare(named.key()), lsn);
            }
            // A later frame removes the key, and the snapshot already knew that.
            (Lookup::Missing { .. }, _, Change::Touch(_) | Change::Edit(..) | Change::Remove { .. }) => {}
            _ => {
                self.tell_observer(lookup, lsn, &change, false);
                drop(self.apply_one(lookup, lsn, change, false));
            }
        }
        None
    }
}

/// Tombstones count as strings.
fn is_string(blob: &Blob) -> bool {
    blob.type_tag() == 0
}
