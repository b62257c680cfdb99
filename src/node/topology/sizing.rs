//! The load of this set, and the size that its cluster should have. `cluster::autoscale` measures and decides on the primary.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use emberkeep_client::slot_of;
use emberkeep_storage::{Cursor, Key, MEMORY_FACTORS, Prediction};
use serde::{Deserialize, Serialize};

use crate::{
    node::{
        Eviction, Node,
        configuration::document::refuse_if_fenced,
        error::{Error, Result},
        finding::{Finding, Severity},
    },
    placement::{
        FIRST, Map,
        autoscale::{Advice, Curve, Fill, Load, Scaling, Step},
    },
    sync::{Mutex, MutexGuard},
};

/// Older figures are those of a primary that has gone.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// With fewer sampled reads, a prediction is wrong by more than a point.
const SAMPLES_MIN: u64 = 2000;
/// A prediction looks back at most this far for them.
const HISTORY_MAX: Duration = Duration::from_hours(1);
/// The size of the largest slot is estimated from this many keys.
const SLOT_SAMPLE: usize = 4096;

/// The load and the advice that a primary reports to its followers and to the other sets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sizing {
    pub load: Load,
    /// Only the first set has the rest.
    pub advice: Option<Advice>,
    pub is_automatic: bool,
    /// The wanted nodes by the map of this epoch.
    pub wanted_nodes: usize,
    pub epoch: u64,
    pub set_size: usize,
    /// Why `--autoscale` has no effect.
    pub problem: Option<String>,
}

impl Sizing {
    pub(in crate::node) fn finding(&self) -> Option<Finding> {
        Some(
            Finding::new(Severity::Warn, "Safe, but autoscaling does not work.")
                .because(self.problem.as_ref()?),
        )
    }
}

/// The last [`Sizing`], and when it was made or received.
#[derive(Debug, Default)]
pub(in crate::node) struct Known(Mutex<Option<(Duration, Sizing)>>);

impl Known {
    fn lock(&self) -> MutexGuard<'_, Option<(Duration, Sizing)>> {
        self.0.lock()
    }
}

/// The recent predictions of a primary.
#[derive(Debug, Default)]
pub(crate) struct LoadHistory {
    /// The slots, the limit and the policy that they hold for.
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

impl Node {
    /// Measures this primary, about once a second. Blocks. `settled_slots` is `None` while keys move.
    pub(crate) fn measure_load(
        &self,
        history: &mut LoadHistory,
        settled_slots: Option<usize>,
        window: Duration,
    ) -> Load {
        let (stats, now) = (self.stats(), self.monotonic());
        let of = settled_slots.map(|slots| (slots, stats.max_bytes, self.eviction()));
        if history.of != of {
            self.engine.end_prediction();
            *history = LoadHistory { of, ..LoadHistory::default() };
        }
        history
            .predictions
            .extend(of.and_then(|_| self.engine.predict()).map(|prediction| (now, prediction)));
        history.predictions.drain(..history.predictions.partition_point(|(at, _)| now - *at > HISTORY_MAX));
        let (largest, memory) = (self.engine.largest_entry_bytes(), self.set_state().memory);
        let resident = self.tier_stats().zip(memory.kept_resident);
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
                unevictable: if memory.never_evicts { stats.items } else { self.engine.protected_items() },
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
        let page = self.engine.scan(Cursor::START, Key::from(b""), SLOT_SAMPLE).wait().ok()?;
        let sizes =
            page.entries.iter().map(|it| (it.key().bytes.len() + it.value_len(), slot_of(it.key().bytes)));
        let (mut sizes, mut slots) = (Vec::from_iter(sizes), HashMap::<u16, usize>::new());
        sizes.sort_unstable();
        let (_, of_largest_key) = sizes.pop()?;
        sizes.into_iter().for_each(|(bytes, slot)| *slots.entry(slot).or_default() += bytes);
        // The sample has only the first database.
        let expected = SLOT_SAMPLE.min(self.stats().items as usize);
        let (slot, bytes) = slots.iter().max_by_key(|(_, bytes)| **bytes)?;
        let share = *bytes as f64 / slots.values().sum::<usize>() as f64;
        (2 * page.entries.len() >= expected).then_some((share, *slot == of_largest_key))
    }

    pub(crate) fn set_sizing(&self, sizing: Sizing) {
        *self.sizing.lock() = Some((self.monotonic(), sizing));
    }

    /// The last report of this set's primary, unless it is too old.
    pub(crate) fn sizing(&self) -> Option<Sizing> {
        self.sizing
            .lock()
            .as_ref()
            .filter(|(at, _)| self.uptime_since(*at) < FRESH_FOR)
            .map(|(_, sizing)| sizing.clone())
    }

    /// The last report of the first set's primary.
    pub(crate) fn cluster_sizing(&self) -> Option<Sizing> {
        match self.placement().is_none_or(|placement| placement.own == FIRST) {
            true => self.sizing(),
            false => self.survey.answers().get(&Some(FIRST))?.sizing.clone(),
        }
    }

    /// Each memory factor with its hit ratio, or why there is none.
    pub(crate) fn predicted_hit_ratios(&self) -> Result<impl Iterator<Item = (f64, f64)>, &'static str> {
        let load = self.sizing().ok_or("This node has no prediction from a primary.")?.load;
        match load.curve {
            Some(curve) => Ok(MEMORY_FACTORS.into_iter().zip(curve.ratios())),
            None if self.eviction() == Eviction::NoEviction || matches!(load.fills, [None, _, None]) => {
                Err("Nothing is evicted, so the hit ratio does not depend on the memory.")
            }
            None if load.settled_slots.is_none() => Err("There is no prediction while keys move."),
            None => Err("There is too little traffic for a prediction."),
        }
    }

    /// The nodes that the platform should run. `None` without news of the first set: this node's map may be old.
    pub(crate) fn wanted_nodes(&self) -> Option<usize> {
        let sizing = self.cluster_sizing().filter(|sizing| sizing.advice.is_some())?;
        let is_ahead = self.placement().is_some_and(|placement| placement.map.epoch > sizing.epoch);
        Some(if is_ahead { self.nodes_for(&sizing) } else { sizing.wanted_nodes })
    }

    /// The wanted nodes by the map of this node: never fewer than that lists.
    pub(crate) fn nodes_for(&self, sizing: &Sizing) -> usize {
        let advised = sizing.advice.as_ref().filter(|_| !sizing.is_automatic).map_or(1, |advice| advice.sets);
        let sets = advised.max(self.scaling().wanted);
        match self.placement() {
            Some(placement) => placement.map.nodes_for(sets, sizing.set_size),
            None => Map::of_one(String::new(), self.replica_set().members.into_values().collect())
                .nodes_for(sets, sizing.set_size),
        }
    }

    pub(crate) fn scaling(&self) -> Scaling {
        self.cached_document().scaling.clone()
    }

    /// Takes a step of the autoscaler on the first set, unless the map is no longer that of `epoch`.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) async fn scale(&self, step: Step, epoch: Option<u64>) -> Result<()> {
        let ((), barrier) = self.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.distrusts_map())?;
            let mut map = document.placement.as_mut().map(|placement| &mut placement.map);
            if map.as_ref().map(|map| map.epoch) != epoch {
                return Ok(());
            }
            map.iter_mut().for_each(|map| map.epoch += 1);
            document.scaling.apply(step, map).map_err(Error::invalid)
        })?;
        self.wait_for(barrier).await
    }
}
