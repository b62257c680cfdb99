//! The index: every key and value in memory, in stripes.
//!
//! A key belongs to one stripe, chosen by the upper bits of its hash. Each stripe has one lock, under
//! which its entries, order of eviction, timers and sums are consistent. The hash is keyed with a
//! secret of the data set, because keys come from the network.
//!
//! The limits apply to all stripes together, see `Budget`. A thread that needs two stripes locks the
//! lower number first. No I/O and no waiting under a lock.
//!
//! Not here: the log and snapshots. The index never decides to remove an entry. The caller does, and
//! passes the LSN of the frame that removes it.

pub(crate) mod apply;
pub(crate) mod blob;
pub(crate) mod budget;
pub(crate) mod frozen;
mod hash;
mod idle;
mod locked_keys;
mod lookahead;
pub(crate) mod miniature;
pub(crate) mod observer;
mod order;
pub(crate) mod parts;
pub(crate) mod pins;
#[cfg(test)]
pub(crate) mod planted;
pub(crate) mod prefixes;
pub(crate) mod rebuild;
mod rename;
pub(crate) mod residency;
pub(crate) mod share;
pub(crate) mod slab;
mod spill;
pub(crate) mod stripe;
pub(crate) mod walk;
pub(crate) mod watchers;

mod thin;
mod wheel;

use std::{
    hash::Hasher,
    sync::{Arc, PoisonError, TryLockError},
};

use siphasher::sip::SipHasher13;

use crate::{
    evict::{AnyPolicy, PolicyFactory},
    format::op::Key,
    halt::Halt,
    index::{budget::Budget, prefixes::Prefixes, residency::TierBudget, share::Share, stripe::Stripe},
    lsn::Lsn,
    prefetch::prefetch_bytes,
    settings::{Eviction, Scope, Settings},
    sync::{AtomicU64, Mutex, MutexGuard, Ordering},
    tier::Tier,
};

/// Below this many entries per stripe the hit ratio suffers from the partition.
const ITEMS_PER_STRIPE_MIN: u64 = 256;
/// A stripe that holds one entry takes some 14 KiB: a chunk of slots, one of timers, the heads of the
/// wheel. That is less than 2 % of this many bytes.
const BYTES_PER_STRIPE_MIN: u64 = 1 << 20;
/// Bounds the pauses, whatever the number of cores: a stripe is locked while its table grows. With ten
/// million entries each stripe holds 40,000, and growing takes a millisecond.
const STRIPES_MIN: usize = 256;
const STRIPES_PER_CORE: usize = 8;
/// Keys whose entries are prefetched together: a core can wait for some ten cache misses in parallel.
pub(crate) const PREFETCH_AT_ONCE: usize = 16;

/// All entries.
#[derive(Debug)]
pub(crate) struct Index {
    stripes: Box<[Padded]>,
    hasher: SipHasher13,
    budget: Arc<Budget>,
    custom: Option<PolicyFactory>,
    halt: Halt,
    resets: AtomicU64,
    tier: Option<Tier>,
    /// The stripe and the slot that the sweep of the tier visits next.
    hand: Mutex<(usize, slab::Slot)>,
}

/// Stripes share no cache lines. Aligned to two lines, because processors fetch them in pairs.
#[derive(Debug)]
#[repr(align(128))]
struct Padded(
    Mutex<Stripe>,
    /// Its protected bytes when they were last read.
    AtomicU64,
);

impl Index {
    /// An empty index. `hash_key` is random and secret; `cores` decides the number of stripes if the
    /// settings do not. `custom` creates the policy `Custom`, and is required if the settings name that.
    pub(crate) fn new(
        settings: &Settings,
        hash_key: &[u8; 16],
        cores: usize,
        custom: Option<PolicyFactory>,
    ) -> Index {
        Index::with_tier(settings, hash_key, cores, custom, Halt::default(), None)
    }

    /// As [`new`](Self::new), with a tier that shares its `halt`.
    pub(crate) fn with_tier(
        settings: &Settings,
        hash_key: &[u8; 16],
        cores: usize,
        custom: Option<PolicyFactory>,
        halt: Halt,
        tier: Option<Tier>,
    ) -> Index {
        let mut budget = Budget::new(settings.max_items, settings.max_bytes);
        budget.tier = tier.as_ref().map(|tier| TierBudget::new(tier.settings.spilled_len_min()));
        let budget = Arc::new(budget);
        let policy = || AnyPolicy::new(settings.eviction, settings.max_bytes.is_some(), custom.as_ref());
        let stripe = || Padded(Mutex::new(Stripe::new(policy(), budget.clone())), AtomicU64::new(0));
        let count = stripe_count(settings, cores);
        let stripes = std::iter::repeat_with(stripe).take(count).collect();
        Index {
            stripes,
            hasher: SipHasher13::new_with_key(hash_key),
            budget,
            custom,
            halt,
            resets: AtomicU64::new(0),
            tier,
            hand: Mutex::default(),
        }
    }

    /// The hash of a key, as all other methods expect it. Part of the format: see `SnapshotMeta::seen`.
    pub(crate) fn hash(&self, key: Key<'_>) -> u64 {
        let mut hasher = self.hasher;
        let Some(start) = key.bytes.first_chunk() else {
            hasher.write(&key.namespace.to_le_bytes());
            return hasher.hash(key.bytes);
        };
        // The namespace and six bytes of the key fill one word, after which the hasher buffers nothing.
        let word = u64::from(key.namespace) | u64::from_le_bytes(*start) << 16;
        hasher.write_u64(word.to_le());
        hasher.hash(&key.bytes[6..])
    }

    /// The stripe of a hash: its upper bits. Entries keep the lower 32.
    pub(crate) fn stripe_of(&self, hash: u64) -> usize {
        let bits = self.stripes.len().trailing_zeros();
        // Without this the shift would be by all 64 bits.
        if bits == 0 { 0 } else { (hash >> (u64::BITS - bits)) as usize }
    }

    /// The number of stripes, a power of two.
    pub(crate) fn stripe_count(&self) -> usize {
        self.stripes.len()
    }

    /// Locks a stripe.
    pub(crate) fn lock(&self, stripe: usize) -> MutexGuard<'_, Stripe> {
        self.stripes[stripe].0.lock().unwrap_or_else(|poisoned| self.give_up(poisoned))
    }

    /// Locks a stripe, unless that would have to wait.
    pub(crate) fn try_lock(&self, stripe: usize) -> Option<MutexGuard<'_, Stripe>> {
        match self.stripes[stripe].0.try_lock() {
            Ok(stripe) => Some(stripe),
            Err(TryLockError::Poisoned(poisoned)) => Some(self.give_up(poisoned)),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// The protected bytes of all stripes, without waiting: one that is locked counts as it did the last time.
    pub(crate) fn protected_bytes_seen(&self) -> u64 {
        let seen = |(number, Padded(_, seen)): (usize, &Padded)| {
            if let Some(stripe) = self.try_lock(number) {
                seen.store(stripe.protected_bytes(), Ordering::Relaxed);
            }
            seen.load(Ordering::Relaxed)
        };
        self.stripes.iter().enumerate().map(seen).sum()
    }

    /// Replaces the content of a stripe whose holder panicked. The log has stopped by then. Every
    /// answer from this stripe depends on an LSN that is never reached, so it becomes an error.
    #[cold]
    fn give_up<'a>(&self, poisoned: PoisonError<MutexGuard<'a, Stripe>>) -> MutexGuard<'a, Stripe> {
        const NEVER: Lsn = Lsn(u64::MAX);
        let mut stripe = self.halt.take_poisoned(poisoned);
        if stripe.flushed_at() < NEVER {
            // Leaked: it may be half changed, and dropping it could panic again.
            std::mem::forget(std::mem::replace(&mut *stripe, self.empty_stripe(Eviction::NoEviction)));
            stripe.flush(None, NEVER);
        }
        stripe
    }

    /// Stopped when a thread panics while it changes a stripe. The log shares it.
    pub(crate) fn halt(&self) -> &Halt {
        &self.halt
    }

    /// Prefetches the memory for operations on keys with these hashes, so that their cache misses
    /// overlap.
    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        for hashes in hashes.chunks(PREFETCH_AT_ONCE) {
            for &hash in hashes {
                prefetch_bytes((&raw const self.stripes[self.stripe_of(hash)]).cast(), size_of::<Padded>());
            }
            lookahead::prefetch_entries(hashes.iter().map(|&hash| (self.lock(self.stripe_of(hash)), hash)));
        }
    }

    /// An empty stripe, to replace one in a flush.
    pub(crate) fn empty_stripe(&self, eviction: Eviction) -> Stripe {
        let policy = AnyPolicy::new(eviction, self.budget.max_bytes().is_some(), self.custom.as_ref());
        Stripe::new(policy, self.budget.clone())
    }

    /// Marks the begin or the end of a reload. Meanwhile all reads fail.
    pub(crate) fn set_loading(&self, is_loading: bool) {
        for stripe in 0..self.stripes.len() {
            self.lock(stripe).is_loading = is_loading;
        }
    }

    /// Replaces the observer of all stripes.
    pub(crate) fn observe(&self, observer: Option<&observer::Observer>) {
        for stripe in 0..self.stripes.len() {
            self.lock(stripe).observer = observer.cloned().map(observer::Observing);
        }
    }

    /// Locks all stripes, so that no key changes.
    pub(crate) fn lock_all(&self) -> Vec<MutexGuard<'_, Stripe>> {
        (0..self.stripes.len()).map(|stripe| self.lock(stripe)).collect()
    }

    /// Sets which keys are served from now on; `None` means all.
    pub(crate) fn set_share(&self, share: Option<&Arc<dyn Share>>) {
        self.lock_all().iter_mut().for_each(|stripe| stripe.share = share.cloned());
    }

    /// Drops all entries, before the index is filled from the disk.
    pub(crate) fn reset(&self, eviction: Eviction) {
        self.resets.fetch_add(1, Ordering::SeqCst);
        for stripe in 0..self.stripes.len() {
            let dropped = self.lock(stripe).flush_all(self.empty_stripe(eviction), Lsn::ZERO);
            drop(dropped);
        }
    }

    /// The number of calls of [`reset`](Self::reset).
    pub(crate) fn resets(&self) -> u64 {
        self.resets.load(Ordering::SeqCst)
    }

    /// Switches to another policy, one stripe after the other; the order of eviction is carried over.
    /// `Custom` needs the factory.
    pub(crate) fn set_eviction(&self, eviction: Eviction) {
        for stripe in 0..self.stripes.len() {
            let policy = AnyPolicy::new(eviction, self.budget.max_bytes().is_some(), self.custom.as_ref());
            self.lock(stripe).set_policy(policy);
        }
    }

    /// Changes which entries may be evicted, one stripe after the other.
    pub(crate) fn set_scope(&self, scope: Scope, spares_collections: bool) {
        for stripe in 0..self.stripes.len() {
            self.lock(stripe).set_scope(scope, spares_collections);
        }
    }

    /// Changes which keys are never evicted, one stripe after the other.
    pub(crate) fn set_never_evict(&self, prefixes: &Prefixes) {
        for stripe in 0..self.stripes.len() {
            self.lock(stripe).set_never_evict(prefixes);
        }
    }

    /// The first frame with an edit that did not fit its entry.
    pub(crate) fn mismatch(&self) -> Option<Lsn> {
        (0..self.stripes.len()).filter_map(|stripe| self.lock(stripe).mismatch()).min()
    }

    /// Whether the program provides a custom policy.
    pub(crate) fn has_custom(&self) -> bool {
        self.custom.is_some()
    }

    /// The sums over all stripes, and the limits.
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }
}

/// The number of stripes: that of the settings, else enough for rare lock contention and short pauses,
/// but none that is too small.
pub(crate) fn stripe_count(settings: &Settings, cores: usize) -> usize {
    if let Some(count) = settings.stripes {
        return count;
    }
    let enough_for_each = |count: usize| {
        let holds = |max: Option<u64>, min| max.is_none_or(|max| max / count as u64 >= min);
        holds(settings.max_items, ITEMS_PER_STRIPE_MIN) && holds(settings.max_bytes, BYTES_PER_STRIPE_MIN)
    };
    let mut count = STRIPES_MIN.max(STRIPES_PER_CORE * cores).next_power_of_two().min(1 << 16);
    while count > 1 && !enough_for_each(count) {
        count /= 2;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_namespace_and_key_at_every_length() {
        let (secret, bytes) = ([7; 16], Vec::from_iter(200..240));
        let index = Index::new(&Settings::new("unused"), &secret, 1, None);
        for len in 0..=bytes.len() {
            let whole = SipHasher13::new_with_key(&secret).hash(&[&[0x01, 0xf2], &bytes[..len]].concat());
            assert_eq!(index.hash(Key { namespace: 0xf201, bytes: &bytes[..len] }), whole, "{len}");
        }
    }

    #[test]
    fn a_small_cache_has_few_stripes() {
        let count = |max_items, max_bytes, cores| {
            stripe_count(&Settings { max_items, max_bytes, ..Settings::new("unused") }, cores)
        };
        assert_eq!(count(None, None, 2), 256);
        assert_eq!(count(None, Some(1 << 30), 2), 256);
        assert_eq!(count(None, None, 33), 512);
        assert_eq!(count(Some(1000), None, 2), 2);
        assert_eq!(count(Some(10), None, 64), 1);
        assert_eq!(count(None, Some(100 << 20), 2), 64);
        assert_eq!(count(Some(1000), Some(64 << 10), 2), 1);
        let set = Settings { stripes: Some(8), max_items: Some(10), ..Settings::new("unused") };
        assert_eq!(stripe_count(&set, 2), 8);
    }

    #[test]
    fn keys_spread_over_all_stripes_and_namespaces_differ() {
        let index = Index::new(&Settings::new("unused"), &[7; 16], 2, None);
        let mut seen = vec![0; index.stripe_count()];
        for i in 0..25_600u32 {
            let hash = index.hash(Key { namespace: 0, bytes: &i.to_le_bytes() });
            seen[index.stripe_of(hash)] += 1;
        }
        assert!(seen.iter().all(|&n| n > 40), "{seen:?}");
        let [a, b] = [0, 1].map(|namespace| index.hash(Key { namespace, bytes: b"k" }));
        assert_ne!(a, b);
    }

    /// A MANIFEST records for each part of the hashes which frames a snapshot contains. With another hash
    /// function a start would skip frames that it needs, so that is a new version of the format.
    #[test]
    fn the_hash_of_a_key_is_part_of_the_format() {
        let index = Index::new(&Settings::new("unused"), &[7; 16], 2, None);
        assert_eq!(index.hash(Key { namespace: 3, bytes: b"key" }), 0x81f9_8a98_f7e2_c26d);
    }

    #[test]
    fn one_stripe_takes_every_hash() {
        let settings = Settings { stripes: Some(1), ..Settings::new("unused") };
        let index = Index::new(&settings, &[7; 16], 2, None);
        assert_eq!(index.stripe_of(u64::MAX), 0);
        index.lock(0).check();
        assert_eq!(index.budget().used(), Default::default());
    }
}
