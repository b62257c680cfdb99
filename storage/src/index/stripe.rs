//! One lock partition of the index.
//!
//! A [`Stripe`] keeps five things consistent: a table from key to slot, the slab of entries, the
//! queues of the eviction policy, the timers, and the sums for the budget. [`check`](Stripe::check)
//! recounts them.
//!
//! A removed entry may leave a *tombstone*: its value is freed at once, its key stays with the LSN of
//! the removal until that LSN is durable. A read that finds the key absent waits for that LSN.
//! [`reap`](Stripe::reap) then frees the tombstone.
//!
//! Deterministic: no clock, no randomness. Not here: how entries change (`index::apply`), locking and
//! the choice of the stripe (`index`), starts and snapshots (`index::rebuild`, `index::walk`).

mod check;
mod freeze;
mod prefetch;
mod steps;
mod tier;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use hashbrown::HashTable;

use self::{freeze::Fate, prefetch::TableAddress};
use crate::{
    clock::UnixMillis,
    evict::{AnyPolicy, policy::Policy},
    format::{op::Key, payload::Reason},
    index::{
        blob::Blob,
        budget::{Budget, Usage},
        frozen::Frozen,
        hash::{kept, spread},
        idle::IdleTimes,
        observer::Observing,
        prefixes::Prefixes,
        residency::Residency,
        share::Share,
        slab::{self, Entry, Slab, Slot},
        watchers::Watchers,
        wheel::Wheel,
    },
    lsn::Lsn,
    settings::{Eviction, Scope},
};

/// Namespaces whose entries are counted: those that a client can select by number.
pub(crate) const NAMESPACES_COUNTED: usize = 16;

/// The entries of one stripe.
#[derive(Debug)]
pub(crate) struct Stripe {
    pub(super) slab: Slab,
    table: HashTable<Slot>,
    table_address: TableAddress,
    pub(super) policy: AnyPolicy,
    idle: Option<IdleTimes>,
    /// Which entries are in the queues of the policy.
    pub(super) scope: Scope,
    /// Keys that are protected whatever the scope.
    pub(super) never_evict: Prefixes,
    /// Collections are protected whatever the scope, while a start may evict: the log may still hold edits of them.
    pub(super) spares_collections: bool,
    /// Live entries that are protected, and their charge.
    protected: usize,
    protected_bytes: u64,
    /// With a tier: their unspillable bytes.
    protected_unspillable: u64,
    wheel: Wheel,
    /// Each hash whose fields have deadlines, by the earliest of them.
    field_timers: BTreeSet<(UnixMillis, Slot)>,
    pub(crate) watchers: Watchers,
    /// The slots that renames have written since a snapshot last reached this stripe (`index::rename`).
    pub(crate) renamed: BTreeSet<Slot>,
    /// The readers that need the entries of an earlier moment (`index::frozen`).
    frozen: Vec<Frozen>,
    pub(super) observer: Option<Observing>,
    /// Why entries are being removed, for the observer.
    pub(crate) removing: Option<Reason>,
    /// The first frame with an edit that did not fit its entry.
    pub(super) mismatch: Option<Lsn>,
    /// Tombstones in the order of their LSNs. One whose slot has changed since is skipped.
    tombstones: VecDeque<(Lsn, Slot)>,
    used: Usage,
    residency: Residency,
    /// The keys that must stay in memory, by the half of their hash that an entry keeps.
    pub(super) pins: BTreeMap<u32, tier::Pin>,
    /// Live entries of each of the first namespaces.
    counts: [u32; NAMESPACES_COUNTED],
    /// Live entries with a deadline of each of them.
    timed: [u32; NAMESPACES_COUNTED],
    budget: Arc<Budget>,
    pub(super) flushed_at: Lsn,
    /// Loaded entries that are in no queue yet.
    pub(super) loaded: Vec<Loaded>,
    /// Entries older than this were evicted during the load; zero if none. Meaningless after a start.
    pub(super) evicted_before: Lsn,
    /// Entries may be missing or old: reads must fail.
    pub(super) is_loading: bool,
    /// The keys that are served; `None` means all.
    pub(crate) share: Option<Arc<dyn Share>>,
}

/// An entry of a snapshot that is not in the order of eviction yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loaded {
    pub(super) rank: u16,
    pub(super) hint: u8,
    pub(super) slot: Slot,
}

/// Where a key is in its stripe. Valid until the lock is released or the key changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// In this slot, live or as a tombstone.
    Found(Slot),
    /// Not in this stripe.
    Missing {
        /// The hash of the key.
        hash: u64,
    },
}

/// The state of one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    /// Key and value; of a tombstone the key alone.
    pub(crate) blob: &'a Blob,
    /// The frame that wrote it last, or that removed it.
    pub(crate) lsn: Lsn,
    /// When it expires. It may have passed: only a frame removes an entry.
    pub(crate) deadline: Option<UnixMillis>,
    /// The key is absent, and that is not durable yet.
    pub(crate) is_tombstone: bool,
}

impl View<'_> {
    /// Whether readers do not see it at `now`: it is a tombstone, it has expired, or all its fields have.
    #[inline]
    pub(crate) fn is_hidden(&self, now: UnixMillis) -> bool {
        let has_no_field = || {
            let is_due = self.blob.field_deadline().is_some_and(|deadline| deadline <= now);
            is_due && self.blob.collection(now).is_some_and(|hash| hash.is_empty())
        };
        self.is_tombstone || self.deadline.is_some_and(|deadline| deadline <= now) || has_no_field()
    }
}

impl Stripe {
    pub(crate) fn new(policy: AnyPolicy, budget: Arc<Budget>) -> Stripe {
        Stripe {
            slab: Slab::new(),
            idle: IdleTimes::of(policy.eviction(), budget.seconds.load(Relaxed)),
            table: HashTable::new(),
            table_address: TableAddress::default(),
            policy,
            scope: Scope::default(),
            never_evict: Prefixes::default(),
            spares_collections: false,
            protected: 0,
            protected_bytes: 0,
            protected_unspillable: 0,
            wheel: Wheel::new(),
            field_timers: BTreeSet::new(),
            watchers: Watchers::default(),
            renamed: BTreeSet::new(),
            frozen: Vec::new(),
            observer: None,
            removing: None,
            mismatch: None,
            tombstones: VecDeque::new(),
            used: Usage::default(),
            residency: Residency::default(),
            pins: BTreeMap::new(),
            counts: [0; NAMESPACES_COUNTED],
            timed: [0; NAMESPACES_COUNTED],
            budget,
            flushed_at: Lsn::ZERO,
            loaded: Vec::new(),
            evicted_before: Lsn::ZERO,
            is_loading: false,
            share: None,
        }
    }

    /// Live entries.
    pub(crate) fn len(&self) -> usize {
        self.used.items as usize
    }

    /// Live entries of a namespace that is counted.
    pub(crate) fn count(&self, namespace: u16) -> u64 {
        u64::from(self.counts[usize::from(namespace)])
    }

    /// Live entries with a deadline of a namespace that is counted.
    pub(crate) fn count_timed(&self, namespace: u16) -> u64 {
        u64::from(self.timed[usize::from(namespace)])
    }

    /// The policy's hint for an entry, for display: mostly how often it was used recently.
    pub(crate) fn hint(&self, slot: Slot) -> u8 {
        if self.slab[slot].is_protected() { 0 } else { self.policy.hint(&self.slab, slot) }
    }

    /// Which entries may be evicted.
    pub(crate) fn scope(&self) -> Scope {
        self.scope
    }

    /// Whether any keys are protected by their prefix.
    pub(crate) fn protects_prefixes(&self) -> bool {
        !self.never_evict.is_empty()
    }

    /// Live entries that must not be evicted.
    pub(crate) fn protected(&self) -> usize {
        self.protected
    }

    /// Their charge.
    pub(crate) fn protected_bytes(&self) -> u64 {
        self.protected_bytes
    }

    /// The first frame with an edit that did not fit its entry. That is damage which no checksum shows.
    pub(crate) fn mismatch(&self) -> Option<Lsn> {
        self.mismatch
    }

    /// The usage of this stripe.
    pub(crate) fn used(&self) -> Usage {
        self.used
    }

    /// The LSN of the last flush of this stripe. The absence of a key may depend on it.
    pub(crate) fn flushed_at(&self) -> Lsn {
        self.flushed_at
    }

    /// Whether the index is being reloaded: entries may be missing or old.
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading
    }

    /// Whether the key is served here, and not by another data set.
    pub(crate) fn serves(&self, key: Key<'_>) -> bool {
        self.share.as_ref().is_none_or(|share| share.has(key.bytes))
    }

    /// See [`Share::is_importing`].
    #[inline]
    pub(crate) fn is_importing(&self) -> bool {
        self.share.as_ref().is_some_and(|share| share.is_importing())
    }

    /// The entry of `key`, live or tombstone.
    pub(crate) fn find(&self, hash: u64, key: Key<'_>) -> Option<Slot> {
        let hash = kept(hash);
        self.table.find(spread(hash), |&slot| is_of(&self.slab[slot], hash, key)).copied()
    }

    /// Notes that a rename has written this key.
    pub(crate) fn note_rename(&mut self, hash: u64, key: Key<'_>) {
        self.renamed.extend(self.find(hash, key));
    }

    /// A wanted entry whose hash has this lower half.
    pub(super) fn find_by_hash(&self, hash: u32, is_wanted: impl Fn(Slot) -> bool) -> Option<Slot> {
        self.table.find(spread(hash), |&slot| self.slab[slot].hash == hash && is_wanted(slot)).copied()
    }

    /// Looks `key` up, for [`apply`](Stripe::apply).
    #[inline]
    pub(crate) fn look_up(&self, hash: u64, key: Key<'_>) -> Lookup {
        self.find(hash, key).map_or(Lookup::Missing { hash }, Lookup::Found)
    }

    /// The state of the entry in `slot`, which was found in this stripe under the same lock.
    #[inline]
    pub(crate) fn view(&self, slot: Slot) -> View<'_> {
        let entry = &self.slab[slot];
        View {
            blob: entry.blob(),
            lsn: entry.lsn,
            deadline: if entry.timed { self.wheel.deadline(slot) } else { None },
            is_tombstone: entry.is_tombstone(),
        }
    }

    /// The charge of the entry in bytes.
    pub(crate) fn charge(&self, slot: Slot) -> u64 {
        self.slab.charge(slot)
    }

    /// Frees the tombstones whose LSN is durable. Returns how many.
    pub(crate) fn reap(&mut self, durable: Lsn) -> usize {
        if self.tombstones.is_empty() {
            return 0;
        }
        self.tracked(|stripe| {
            let mut reaped = 0;
            while let Some(&(lsn, slot)) = stripe.tombstones.front()
                && lsn <= durable
            {
                stripe.tombstones.pop_front();
                // The key may have been written again since, and even removed again.
                if stripe.slab[slot].is_tombstone() && stripe.slab[slot].lsn == lsn {
                    stripe.remove(slot, false);
                    reaped += 1;
                }
            }
            reaped
        })
    }

    /// Whether it has deadlines or tombstones, which a round of expiry looks after.
    pub(crate) fn needs_expiry(&self) -> bool {
        self.wheel.len() > 0 || !self.field_timers.is_empty() || !self.tombstones.is_empty()
    }

    /// Reports a use of a live entry to the policy.
    pub(crate) fn hit(&mut self, slot: Slot) {
        assert!(self.slab[slot].is_live(), "only a live entry is hit");
        self.note_use(slot);
        // A stub is marked when its value is read.
        if self.budget.tier.is_some() && !self.slab[slot].blob().is_cold() {
            self.slab[slot].set_referenced(true);
        }
        if !self.slab[slot].is_protected() {
            self.policy.on_hit(&mut self.slab, slot);
        }
    }

    #[inline]
    pub(super) fn note_use(&mut self, slot: Slot) {
        if let Some(idle) = &mut self.idle {
            idle.note_use(slot, self.budget.seconds.load(Relaxed));
        }
    }

    /// `None` if the policy keeps no times.
    pub(crate) fn idle_seconds(&self, slot: Slot) -> Option<u32> {
        Some(self.idle.as_ref()?.seconds(slot, self.budget.seconds.load(Relaxed)))
    }

    /// Begins or ends the measurement of idle times for a new policy.
    pub(super) fn adjust_idle_times(&mut self) {
        self.idle = IdleTimes::of(self.eviction(), self.budget.seconds.load(Relaxed))
            .map(|new| self.idle.take().unwrap_or(new));
    }

    /// Prepares an eviction by deadline. After a startup, a flush or a promotion, no round of expiry has sorted the timers yet.
    pub(crate) fn sort_deadlines(&mut self, now: UnixMillis) {
        if self.policy.prefers_deadlines() {
            self.wheel.advance(now);
        }
    }

    /// Takes the next victim out of the order of eviction and out of the sums, so that the next call
    /// returns another one. The removal must be applied under the same lock.
    pub(crate) fn take_victim(&mut self) -> Option<Slot> {
        let slot = self.dequeue_victim()?;
        self.keep_for_readers(slot, Fate::Removed);
        self.tracked(|stripe| {
            stripe.uncharge(slot);
            stripe.arm(slot, None);
            stripe.slab[slot].start_leaving();
        });
        Some(slot)
    }

    /// Takes the next victim out of the order of eviction only.
    pub(super) fn dequeue_victim(&mut self) -> Option<Slot> {
        let slot = self.victim()?;
        self.policy.on_remove(&mut self.slab, slot, true);
        Some(slot)
    }

    fn victim(&mut self) -> Option<Slot> {
        // Every armed timer is that of a live entry.
        let timed = if self.policy.prefers_deadlines() { self.wheel.earliest() } else { None };
        timed.filter(|&slot| !self.slab[slot].is_protected()).or_else(|| self.policy.victim(&mut self.slab))
    }

    /// The eviction policy.
    pub(crate) fn eviction(&self) -> Eviction {
        self.policy.eviction()
    }

    /// Whether nothing is ever evicted.
    pub(crate) fn never_evicts(&self) -> bool {
        self.policy.never_evicts() || self.is_importing()
    }

    /// Adds to `out` entries whose deadline has passed, in at most `budget` units of work; see
    /// [`Wheel::due`]. They stay until their removal is applied, and are found again if it is not.
    /// Returns whether work is left.
    pub(crate) fn due(&mut self, now: UnixMillis, budget: usize, out: &mut Vec<Slot>) -> bool {
        self.wheel.due(now, budget, out)
    }

    /// Lets [`due`](Self::due) skip an entry until the next tick.
    pub(crate) fn postpone(&mut self, slot: Slot) {
        self.arm(slot, self.wheel.deadline(slot));
    }

    /// The hashes with a field that has expired at `now`.
    pub(crate) fn due_fields(&self, now: UnixMillis) -> impl Iterator<Item = Slot> {
        self.field_timers.range(..=(now, Slot::MAX)).map(|(_, slot)| *slot)
    }

    /// Frees the room that its table and its queue of tombstones no longer need.
    pub(crate) fn shrink(&mut self) {
        let slab = &self.slab;
        self.table.shrink_to(2 * slab.len(), |&slot| spread(slab[slot].hash));
        self.tombstones.shrink_to_fit();
    }

    /// The value in a slot that is in use. Only its address may change.
    pub(crate) fn blob_mut(&mut self, slot: Slot) -> Option<&mut Blob> {
        self.slab.get(slot)?;
        self.slab[slot].blob.as_mut()
    }

    /// Reserves space for `additional` entries, so that loading them does not grow the table.
    pub(crate) fn reserve(&mut self, additional: usize) {
        self.slab.reserve(additional);
        let slab = &self.slab;
        self.table.reserve(additional, |&slot| spread(slab[slot].hash));
    }
}

/// The charge in bytes of an entry with this blob, to make room for it.
pub(crate) fn charge_of(blob: &Blob, has_timer: bool) -> u64 {
    slab::charge_of(blob, has_timer)
}

fn is_of(entry: &Entry, hash: u32, key: Key<'_>) -> bool {
    entry.hash == hash && entry.blob().key() == key
}

#[cfg(test)]
mod tests;
