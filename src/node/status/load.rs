//! Measures the load of a primary, for the autoscaler.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use emberkeep_client::internal::slot_of;
use emberkeep_storage::{Cursor, Eviction, Key, internal::Prediction};

use super::HealthMonitor;
use crate::placement::autoscale::{Curve, Fill, Load};

/// With fewer sampled reads, a prediction is wrong by more than a point.
const SAMPLES_MIN: u64 = 2000;
/// A prediction looks back at most this far for samples.
const HISTORY_MAX: Duration = Duration::from_hours(1);
/// The size of the largest slot is estimated from this many keys.
const SLOT_SAMPLE: usize = 4096;

/// The recent predictions of a primary.
#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    /// The slots, the limit and the policy that the predictions are valid for.
    of: Option<(usize, Option<u64>, Eviction)>,
    predictions: VecDeque<(Duration, Prediction)>,
}

impl LoadHistory {
    /// Covers at least `window`, and more if that has too few samples.
    fn curve(&self, window: Duration, now: Duration) -> Option<Curve> {
        let (mut sum, mut span) = (Prediction::default(), Duration::ZERO);
        for (at, prediction) in self.predictions.iter().rev() {
            span = now - *at;
            // Old reads say nothing about a cache that is idle now.
            if span > window && (sum.samples >= SAMPLES_MIN || sum.reads == 0) {
                break;
            }
            sum += *prediction;
        }
        (sum.samples >= SAMPLES_MIN).then(|| Curve {
            reads_per_minute: sum.reads * 60 / span.as_secs().max(1),
            hits_per_million: sum.hits.map(|hits| ((hits / sum.reads as f64).clamp(0.0, 1.0) * 1e6) as u32),
        })
    }
}

impl HealthMonitor {
    /// Measures this primary, about once a second. Blocks. `settled_slots` is `None` while keys move.
    pub(crate) fn measure_load(
        &self,
        history: &mut LoadHistory,
        settled_slots: Option<usize>,
        window: Duration,
    ) -> Load {
        let (stats, now) = (self.storage.stats(), self.storage.monotonic());
        let of = settled_slots.map(|slots| (slots, stats.max_bytes, self.storage.eviction()));
        if history.of != of {
            self.storage.engine.end_prediction();
            *history = LoadHistory { of, ..LoadHistory::default() };
        }
        history
            .predictions
            .extend(of.and_then(|_| self.storage.engine.predict()).map(|prediction| (now, prediction)));
        history.predictions.drain(..history.predictions.partition_point(|(at, _)| now - *at > HISTORY_MAX));
        let (largest, memory) = (self.storage.engine.largest_entry_bytes(), self.set_state().memory);
        let resident = self.storage.tier_stats().zip(memory.kept_resident);
        let mut fills = [
            stats.max_bytes.map(|max| Fill {
                max,
                used: stats.bytes,
                unevictable: memory.unevictable_bytes,
                largest,
            }),
            resident.map(|(tier, (unevictable, max))| Fill {
                max,
                used: tier.unspillable_bytes,
                unevictable,
                largest,
            }),
            stats.max_items.map(|max| Fill {
                max,
                used: stats.items,
                unevictable: if memory.never_evicts {
                    stats.items
                } else {
                    self.storage.engine.protected_items()
                },
                largest: 1,
            }),
        ];
        let mut disk = memory.disk_room.map(|room| {
            let max = stats.bytes.saturating_add(room);
            // A full disk evicts nothing, but the memory limit may come first.
            let is_limiting = stats.max_bytes.is_none_or(|limit| max < limit);
            Fill { max, used: stats.bytes, unevictable: if is_limiting { stats.bytes } else { 0 }, largest }
        });
        let mut sample = None;
        for fill in fills.iter_mut().flatten().chain(&mut disk).filter(|fill| fill.is_under_pressure()) {
            if let Some((share, has_largest)) = *sample.get_or_insert_with(|| self.sample_largest_slot()) {
                let slot = (fill.unevictable.saturating_sub(fill.largest) as f64 * share) as u64;
                fill.largest = if has_largest { fill.largest + slot } else { fill.largest.max(slot) };
            }
        }
        Load { fills, disk, curve: history.curve(window, now), settled_slots }
    }

    /// Estimates the share that the largest slot has of all keys but the largest, which would dominate the sample. Also returns
    /// whether that key is in this slot.
    fn sample_largest_slot(&self) -> Option<(f64, bool)> {
        let page = self.storage.engine.scan(Cursor::START, Key::from(b""), SLOT_SAMPLE).wait().ok()?;
        let sizes =
            page.entries.iter().map(|it| (it.key().bytes.len() + it.value_len(), slot_of(it.key().bytes)));
        let (mut sizes, mut slots) = (Vec::from_iter(sizes), HashMap::<u16, usize>::new());
        sizes.sort_unstable();
        let (_, of_largest_key) = sizes.pop()?;
        sizes.into_iter().for_each(|(bytes, slot)| *slots.entry(slot).or_default() += bytes);
        // The sample has only the first database.
        let expected = SLOT_SAMPLE.min(self.storage.stats().items as usize);
        let (slot, bytes) = slots.iter().max_by_key(|(_, bytes)| **bytes)?;
        let share = *bytes as f64 / slots.values().sum::<usize>() as f64;
        (2 * page.entries.len() >= expected).then_some((share, *slot == of_largest_key))
    }
}
