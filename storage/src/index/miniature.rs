//! Miniature caches: the real eviction policy on a sample of the keys, at four sizes (Waldspurger and others, "Cache Modeling and
//! Optimization using Miniature Simulations", 2017).
//!
//! Each is a [`Stripe`] of placeholders, which have the charge of an entry and no value. Clients are taken to write a key after a miss:
//! a miniature that lacks a key which was read stores it, and one that has a key ignores the write that follows a real miss.
//!
//! Not here: the choice of the sample (`engine::prediction`).

use std::sync::Arc;

use super::{
    Index,
    apply::Change,
    blob::Blob,
    budget::Budget,
    hash::{kept, spread},
    slab::Slot,
    stripe::{Lookup, Stripe},
};
use crate::{
    clock::UnixMillis, evict::AnyPolicy, format::op::Key, limits::DEADLINE_MAX, lsn::Lsn, settings::Eviction,
};

/// The sizes for which hits are predicted, as multiples of the limits.
pub const MEMORY_FACTORS: [f64; 4] = [0.5, 1.0, 2.0, 4.0];
/// Recent misses that wait for their write.
const MISSES_KEPT: usize = 1024;
/// Units of work that an access spends on expired placeholders.
const EXPIRY_BUDGET: usize = 64;

/// A key's position in the sample, from 0 to 2³². It depends on the part of the hash that an entry keeps, and has other high bits,
/// by which policies choose their buckets.
#[inline]
pub(crate) fn rank(hash: u64) -> u64 {
    spread(kept(hash)) >> 32
}

/// Bytes and entries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub bytes: u64,
    pub items: u64,
}

/// A sampled entry of the real cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sampled {
    charge: u32,
    deadline: Option<UnixMillis>,
    is_protected: bool,
}

impl Stripe {
    /// The entry in a slot as a sample; `None` unless it is live.
    pub(crate) fn sampled(&self, slot: Slot) -> Option<Sampled> {
        let entry = self.slab.get(slot).filter(|entry| entry.is_live())?;
        let charge = entry.blob().charge_bytes().try_into().unwrap_or(u32::MAX);
        Some(Sampled { charge, deadline: self.view(slot).deadline, is_protected: entry.is_protected() })
    }

    /// The [`rank`] of a key that was looked up.
    #[inline]
    pub(crate) fn rank_of(&self, lookup: Lookup) -> u64 {
        rank(match lookup {
            Lookup::Found(slot) => self.slab.hash(slot).into(),
            Lookup::Missing { hash } => hash,
        })
    }

    /// The entries that may be evicted, and whose rank is below `threshold`.
    pub(crate) fn sample(&self, threshold: u64) -> impl Iterator<Item = Slot> {
        (0..self.slab.end() as Slot)
            .filter(move |slot| self.slab.is_live(*slot) && self.rank_of(Lookup::Found(*slot)) < threshold)
    }
}

#[derive(Debug)]
pub(crate) struct Miniatures {
    caches: [Miniature; 4],
    /// Larger entries would outweigh the rest of the sample. They count as they do in the real cache.
    charge_max: u64,
    missed: Box<[Option<u64>; MISSES_KEPT]>,
    reads: u64,
}

#[derive(Debug)]
struct Miniature {
    stripe: Stripe,
    capacity: Size,
    hits: u64,
}

impl Miniatures {
    pub(crate) fn new(index: &Index, eviction: Eviction) -> Miniatures {
        let cache = |_| {
            let policy = AnyPolicy::new(eviction, index.budget.max_bytes().is_some(), index.custom.as_ref());
            Miniature {
                stripe: Stripe::new(policy, Arc::new(Budget::new(None, None))),
                capacity: Size::default(),
                hits: 0,
            }
        };
        Miniatures {
            caches: MEMORY_FACTORS.map(cache),
            charge_max: 0,
            missed: Box::new([None; MISSES_KEPT]),
            reads: 0,
        }
    }

    pub(crate) fn resize(&mut self, capacities: [Size; 4], charge_max: u64) {
        self.caches.iter_mut().zip(capacities).for_each(|(cache, capacity)| cache.capacity = capacity);
        self.charge_max = charge_max;
    }

    /// The reads since the last call, and the hits of each size.
    pub(crate) fn take_counts(&mut self) -> (u64, [u64; 4]) {
        (std::mem::take(&mut self.reads), self.caches.each_mut().map(|cache| std::mem::take(&mut cache.hits)))
    }

    fn admits(&self, entry: &Sampled) -> bool {
        !entry.is_protected && u64::from(entry.charge) <= self.charge_max
    }

    /// Records a read. `found`: the entry in the real cache.
    pub(crate) fn read(&mut self, hash: u64, found: Option<Sampled>, now: UnixMillis) {
        self.reads += 1;
        match found {
            Some(entry) if !self.admits(&entry) => return,
            Some(_) => {}
            None => self.missed[hash as usize % MISSES_KEPT] = Some(hash),
        }
        // The largest comes first, because it is the most likely to know the whole TTL.
        let (mut known, mut blob) = (None, None);
        for cache in self.caches.iter_mut().rev() {
            match (cache.look_up(hash, now), found) {
                (Lookup::Found(slot), _) => {
                    cache.hits += 1;
                    cache.stripe.hit(slot);
                    known.get_or_insert((&cache.stripe, slot));
                }
                (missing, Some(entry)) => {
                    let blob = blob.get_or_insert_with(|| match known {
                        Some((stripe, slot)) => stripe.view(slot).blob.clone(),
                        None => placeholder(hash, entry, now),
                    });
                    cache.put(hash, missing, blob, now);
                }
                (_, None) => {}
            }
        }
    }

    /// Records a write. `entry`: the new entry; `None` for a delete.
    pub(crate) fn write(&mut self, hash: u64, entry: Option<Sampled>, now: UnixMillis) {
        let follows_miss =
            self.missed[hash as usize % MISSES_KEPT].take_if(|missed| *missed == hash).is_some();
        let blob = entry.filter(|entry| self.admits(entry)).map(|entry| placeholder(hash, entry, now));
        for cache in &mut self.caches {
            match (&blob, cache.look_up(hash, now)) {
                (Some(_), Lookup::Found(_)) if follows_miss => {}
                (Some(blob), lookup) => cache.put(hash, lookup, blob, now),
                (None, Lookup::Found(slot)) => cache.remove(slot, false),
                (None, Lookup::Missing { .. }) => {}
            }
        }
    }
}

/// Builds a placeholder whose key is the hash of the real key. A TTL of 0 means none.
fn placeholder(hash: u64, entry: Sampled, now: UnixMillis) -> Blob {
    let ttl_ms = entry.deadline.map_or(0, |deadline| deadline.0.saturating_sub(now.0).max(1));
    Blob::placeholder(Key { namespace: 0, bytes: &hash.to_le_bytes() }, entry.charge, ttl_ms)
}

impl Miniature {
    /// Removes the key if it has expired.
    fn look_up(&mut self, hash: u64, now: UnixMillis) -> Lookup {
        match self.stripe.look_up(hash, Key { namespace: 0, bytes: &hash.to_le_bytes() }) {
            Lookup::Found(slot) if self.stripe.view(slot).is_hidden(now) => {
                self.remove(slot, false);
                Lookup::Missing { hash }
            }
            lookup => lookup,
        }
    }

    /// Stores a placeholder. `lookup`: the result of looking up this key, which has not expired.
    fn put(&mut self, hash: u64, mut lookup: Lookup, blob: &Blob, now: UnixMillis) {
        let mut expired = Vec::new();
        self.stripe.due(now, EXPIRY_BUDGET, &mut expired);
        expired.into_iter().for_each(|slot| self.remove(slot, false));
        let deadline = Some(blob.placeholder_ttl_ms())
            .filter(|ms| *ms > 0)
            .map(|ms| UnixMillis(DEADLINE_MAX.min(now.0 + ms)));
        let charge = super::stripe::charge_of(blob, deadline.is_some());
        let need = match lookup {
            Lookup::Found(slot) => Size { bytes: charge.saturating_sub(self.stripe.charge(slot)), items: 0 },
            Lookup::Missing { .. } => Size { bytes: charge, items: 1 },
        };
        while self.stripe.used().bytes + need.bytes > self.capacity.bytes
            || self.stripe.used().items + need.items > self.capacity.items
        {
            let Some(victim) = self.stripe.take_victim() else { return };
            self.remove(victim, true);
            if matches!(lookup, Lookup::Found(slot) if slot == victim) {
                lookup = Lookup::Missing { hash };
            }
        }
        self.stripe.apply(lookup, Lsn::ZERO, Change::Put(blob.clone(), deadline), false);
    }

    fn remove(&mut self, slot: Slot, evicted: bool) {
        self.stripe.apply(Lookup::Found(slot), Lsn::ZERO, Change::Remove { evicted }, false);
    }
}
