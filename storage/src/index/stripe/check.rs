//! Recounts a stripe.

use std::collections::{BTreeSet, HashSet};

use super::{NAMESPACES_COUNTED, Stripe};
use crate::{
    evict::policy::Policy,
    index::{budget::Usage, hash::spread, residency::Residency, slab::Slot},
};

impl Stripe {
    /// Asserts I13: each live entry is in exactly one queue, each deadline has one timer, sums and
    /// counts equal a recount, and table, slab and free list agree.
    pub(crate) fn check(&self) {
        self.slab.check();
        self.wheel.check();
        let waiting: HashSet<_> = self.tombstones.iter().collect();
        let (mut used, mut timers, mut protected, mut field_timers) =
            (Usage::default(), 0, 0, BTreeSet::new());
        let (mut protected_bytes, mut protected_unspillable, mut residency) = (0, 0, Residency::default());
        let (mut counts, mut timed) = ([0; NAMESPACES_COUNTED], [0; NAMESPACES_COUNTED]);
        for slot in 0..self.slab.end() as Slot {
            let entry = &self.slab[slot];
            if entry.is_free() {
                continue;
            }
            let found = self.table.find(spread(entry.hash), |&other| other == slot);
            assert!(found.is_some(), "slot {slot} is in the table");
            assert_eq!(
                entry.timed,
                self.wheel.deadline(slot).is_some(),
                "slot {slot} says whether it has a timer"
            );
            timers += usize::from(entry.timed);
            protected += usize::from(entry.is_protected());
            protected_bytes += if entry.is_protected() { self.slab.charge(slot) } else { 0 };
            field_timers.extend(entry.blob().field_deadline().map(|deadline| (deadline, slot)));
            entry.blob().large().into_iter().for_each(|large| large.check());
            assert!(
                !entry.is_live() || !self.loaded.is_empty() || entry.is_protected() != self.may_evict(slot),
                "slot {slot} is protected as the scope says"
            );
            used.items += u64::from(entry.is_live());
            if entry.is_live() {
                let own = self.budget.residency_of(entry.blob());
                residency = residency + own;
                protected_unspillable += if entry.is_protected() { own.unspillable } else { 0 };
            }
            if let Some(count) = counts.get_mut(usize::from(entry.blob().key().namespace)) {
                *count += u32::from(entry.is_live());
            }
            if let Some(count) = timed.get_mut(usize::from(entry.blob().key().namespace)) {
                *count += u32::from(entry.timed);
            }
            used.bytes += self.slab.charge(slot);
            used.tombstone_bytes += if entry.is_tombstone() { self.slab.charge(slot) } else { 0 };
            assert!(
                entry.is_live() || waiting.contains(&(entry.lsn, slot)),
                "tombstone {slot} will be reaped"
            );
        }
        assert_eq!((used, residency), (self.used, self.residency), "sums equal a recount");
        assert_eq!(counts, self.counts, "counts of namespaces equal a recount");
        assert_eq!(timed, self.timed, "counts of deadlines equal a recount");
        assert_eq!(timers, self.wheel.len(), "each timer is that of an entry");
        assert_eq!(self.table.len(), self.slab.len(), "the table names each slot in use once");
        let queued = self.policy.check(&self.slab) + self.loaded.len();
        assert_eq!(queued + protected, self.len(), "each live entry is in exactly one queue, or protected");
        assert_eq!(
            (protected, protected_bytes, protected_unspillable),
            (self.protected, self.protected_bytes, self.protected_unspillable),
            "protected entries equal a recount"
        );
        assert_eq!(field_timers, self.field_timers, "each hash with deadlines has one timer");
    }
}
