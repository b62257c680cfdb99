//! Predicts the hits that other limits would give, from [miniature caches](crate::index::miniature).
//!
//! The miniatures only say how many hits each size gains or loses against today's. That difference is added to the real hits, so it does
//! not matter whether the sample has the hottest keys. While everything would fit into half the limits, nothing is sampled.

use std::sync::atomic::Ordering::Relaxed;

use crate::{
    engine::{
        core::{Core, Engine},
        predictor::State,
    },
    format::op::Key,
    index::{
        apply::Change,
        blob::Blob,
        miniature::{MEMORY_FACTORS, Miniatures, Sampled, Size, rank},
        stripe::{Lookup, Stripe},
    },
    settings::Eviction,
};

/// The most entries to sample for the miniature of the current size. It holds up to twice as many: then all four need 11 MiB.
const ENTRIES_MAX: f64 = 6000.0;
/// The share of keys to sample, low because a sampled access costs as much as two others. Raised to reach [`ENTRIES_MIN`].
const RATE: f64 = 0.01;
const ENTRIES_MIN: f64 = 1500.0;
/// The sample is drawn again if its rate is wrong by this factor.
const DRIFT_MAX: f64 = 1.8;
/// Sampling begins above this share of a limit, and ends below [`FILL_OFF`].
const FILL_ON: f64 = 0.45;
const FILL_OFF: f64 = 0.25;
/// A sampled entry takes at most the capacity of the miniature of the current size divided by this.
const CHARGE_PART: u64 = 16;
const RANKS: f64 = (1u64 << 32) as f64;

/// The reads between two calls of [`Engine::predict`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Prediction {
    /// All reads.
    pub reads: u64,
    /// The reads on which the prediction rests.
    pub samples: u64,
    /// The hits at each of the [`MEMORY_FACTORS`]. With few samples they may be negative, or more than the reads.
    pub hits: [f64; 4],
}

impl std::ops::AddAssign for Prediction {
    fn add_assign(&mut self, other: Prediction) {
        self.reads += other.reads;
        self.samples += other.samples;
        self.hits.iter_mut().zip(other.hits).for_each(|(own, hits)| *own += hits);
    }
}

#[doc(hidden)]
impl Engine {
    /// The hits that the reads since the last call would have had under other limits. Call it about once a second on a primary: it
    /// also starts and adjusts the sampling, and may visit every entry for that. `None` without a limit, or if the policy never evicts.
    pub fn predict(&self) -> Option<Prediction> {
        let core = &self.core;
        let (max_bytes, max_items) = (core.index.budget().max_bytes(), core.index.budget().max_items());
        if max_bytes.or(max_items).is_none() || core.eviction() == Eviction::NoEviction {
            self.end_prediction();
            return None;
        }
        let limit = Size { bytes: max_bytes.unwrap_or(u64::MAX), items: max_items.unwrap_or(u64::MAX) };
        let used = core.index.budget().used();
        let fill = f64::max(used.bytes as f64 / limit.bytes as f64, used.items as f64 / limit.items as f64);
        let prediction = core.take_prediction(fill);
        if fill > if core.predictor.is_on() { FILL_OFF } else { FILL_ON } {
            core.adjust_sample(limit);
        } else {
            core.predictor.stop();
        }
        Some(prediction)
    }

    /// Forgets the sample, and takes none until the next [`predict`](Self::predict).
    pub fn end_prediction(&self) {
        self.core.predictor.stop();
        *self.core.predictor.state() = State::default();
    }

    /// The number of entries that must not be evicted.
    pub fn protected_items(&self) -> u64 {
        self.core.evictable_and_protected()[1].items
    }

    /// About the charge of the largest entry, if that outweighs the rest of its stripe.
    pub fn largest_entry_bytes(&self) -> u64 {
        let index = &self.core.index;
        let mut sizes: Vec<u64> =
            (0..index.stripe_count()).map(|stripe| index.lock(stripe).used().bytes).collect();
        sizes.sort_unstable();
        sizes[sizes.len() - 1] - sizes[(sizes.len() - 1) / 2]
    }
}

impl Core {
    fn take_prediction(&self, fill: f64) -> Prediction {
        let mut state = self.predictor.state();
        let rate = self.predictor.threshold.load(Relaxed) as f64 / RANKS;
        state.miniatures.take_if(|_| rate == 0.0);
        let now = [&self.counters.hits, &self.counters.misses].map(|count| count.load(Relaxed));
        let before = state.counted.replace(now).unwrap_or(now);
        let [hits, misses] = [0, 1].map(|at| now[at] - before[at]);
        let reads = hits + misses;
        match state.miniatures.as_mut().map(|(_, miniatures)| miniatures.take_counts()) {
            Some((samples, sampled)) => Prediction {
                reads,
                samples,
                hits: sampled.map(|own| hits as f64 + (own as f64 - sampled[1] as f64) / rate),
            },
            None if fill <= MEMORY_FACTORS[0] => Prediction { reads, samples: reads, hits: [hits as f64; 4] },
            None => Prediction::default(),
        }
    }

    /// The entries that may be evicted, and the others.
    fn evictable_and_protected(&self) -> [Size; 2] {
        let [mut evictable, mut protected] = [Size::default(); 2];
        for stripe in (0..self.index.stripe_count()).map(|stripe| self.index.lock(stripe)) {
            protected.bytes += stripe.protected_bytes();
            protected.items += stripe.protected() as u64;
            evictable.bytes += stripe.used().live_bytes() - stripe.protected_bytes();
            evictable.items += (stripe.len() - stripe.protected()) as u64;
        }
        [evictable, protected]
    }

    fn adjust_sample(&self, limit: Size) {
        let ([evictable, protected], eviction) = (self.evictable_and_protected(), self.eviction());
        // The mean of a few small entries beside many protected ones would change all the time.
        let typical = if evictable.bytes.saturating_mul(CHARGE_PART) < protected.bytes
            && evictable.items < protected.items
        {
            protected
        } else {
            evictable
        };
        let mean = (typical.bytes / typical.items.max(1)).max(1);
        let fitting = limit.items.min(limit.bytes / mean) as f64;
        let wanted = RATE.clamp(ENTRIES_MIN / fitting, ENTRIES_MAX / fitting).min(1.0);
        let mut state = self.predictor.state();
        let mut rate = self.predictor.threshold.load(Relaxed) as f64 / RANKS;
        state
            .miniatures
            .take_if(|(of, _)| *of != eviction || f64::max(rate / wanted, wanted / rate) > DRIFT_MAX);
        let is_new = state.miniatures.is_none();
        if is_new {
            rate = wanted;
            self.predictor.threshold.store((rate * RANKS).ceil() as u64, Relaxed);
        }
        let capacities = MEMORY_FACTORS.map(|factor| {
            let scaled =
                |limit: u64, protected: u64| ((limit as f64 * factor - protected as f64) * rate) as u64;
            Size {
                bytes: scaled(limit.bytes, protected.bytes),
                items: scaled(limit.items, protected.items).min((2.0 * ENTRIES_MAX * factor) as u64),
            }
        });
        let charge_max = if rate < 1.0 { (limit.bytes as f64 * rate) as u64 / CHARGE_PART } else { u64::MAX };
        let (_, miniatures) =
            state.miniatures.get_or_insert_with(|| (eviction, Miniatures::new(&self.index, eviction)));
        miniatures.resize(capacities, charge_max);
        drop(state);
        if is_new {
            self.fill_miniatures();
        }
    }

    /// Empty miniatures would all have the same hits until they are full.
    fn fill_miniatures(&self) {
        for stripe in (0..self.index.stripe_count()).map(|stripe| self.index.lock(stripe)) {
            for slot in stripe.sample(self.predictor.threshold.load(Relaxed)) {
                self.sample_write(self.index.hash(stripe.view(slot).blob.key()), stripe.sampled(slot));
            }
        }
    }

    /// Reports a read that counts as a hit or a miss.
    #[inline]
    pub(super) fn sample_read(&self, hash: u64, found: impl FnOnce() -> Option<Sampled>) {
        if self.predictor.samples(rank(hash)) {
            self.predictor.with_miniatures(|miniatures| miniatures.read(hash, found(), self.timeline.now()));
        }
    }

    /// Reports a delete, also of an absent key: a larger cache may still have it.
    #[inline]
    pub(super) fn sample_delete(&self, key: Key<'_>) {
        if self.predictor.is_on() {
            self.sample_write(self.index.hash(key), None);
        }
    }

    pub(super) fn sample_write(&self, hash: u64, entry: Option<Sampled>) {
        if self.predictor.samples(rank(hash)) {
            self.predictor.with_miniatures(|miniatures| miniatures.write(hash, entry, self.timeline.now()));
        }
    }

    /// Whether a change must go through [`apply_sampled`](Self::apply_sampled). Each miniature expires and evicts by itself.
    #[inline]
    pub(super) fn samples_change(&self, stripe: &Stripe, lookup: Lookup) -> bool {
        self.predictor.is_on() && self.predictor.samples(stripe.rank_of(lookup)) && stripe.removing.is_none()
    }

    #[cold]
    pub(super) fn apply_sampled(
        &self,
        stripe: &mut Stripe,
        lookup: Lookup,
        change: Change,
        apply: impl FnOnce(&mut Stripe, Change) -> Option<Blob>,
    ) -> Option<Blob> {
        let named = Blob::bare(match (lookup, &change) {
            (Lookup::Found(slot), _) => stripe.view(slot).blob.key(),
            (_, Change::Put(blob, _)) => blob.key(),
            _ => unreachable!("only a put creates a key"),
        });
        let (old, hash) = (apply(stripe, change), self.index.hash(named.key()));
        self.sample_write(hash, stripe.find(hash, named.key()).and_then(|slot| stripe.sampled(slot)));
        old
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
