//! Decides how many replica sets a cluster needs. The platform starts and stops their processes.
//!
//! The cluster grows by one set if the entries that cannot be evicted fill the memory or the disks of a set, if a set has no room
//! for its share, or if more memory would raise the hit ratio. The cluster shrinks by one only if all entries fit easily into the
//! rest, so a full cache never does. Only a step is stored: a new primary restarts the timers.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

use emberkeep_client::internal::Address;
use serde::{Deserialize, Serialize};

use super::{FIRST, Map, Set, map::SETS_MAX};

/// The cluster grows if unevictable entries take more than `PRESSURE` of a set's limit, and more than `DIVISIBLE_PRESSURE`
/// without the largest slot.
const PRESSURE: f64 = 0.75;
const DIVISIBLE_PRESSURE: f64 = 0.25;
/// Memory pressure ends in refused writes, so its delay is this many times shorter than that of a low hit ratio.
const URGENCY: u32 = 10;
/// The least gain in hit ratio for which the cluster adds a set.
const GAIN_MIN: f64 = 0.02;
/// The cluster shrinks if each remaining set would stay below `SHRINK_FILL` of its limits, and cancels above `CANCEL_FILL`.
const SHRINK_FILL: f64 = 0.6;
pub(crate) const CANCEL_FILL: f64 = 0.85;

/// Each drain that is undone doubles the wait for the next, up to this many times.
const DOUBLINGS_MAX: u32 = 4;

/// The obstacle of a set without a primary.
pub(crate) const SILENT: &str = "does not report its load";

/// The operator's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Autoscale {
    /// The allowed number of sets. `None`: the autoscaler only advises.
    pub sets: Option<RangeInclusive<usize>>,
    /// The hit ratio that is good enough.
    pub hit_percent: u8,
    pub grow_after: Duration,
    pub shrink_after: Duration,
    /// The value of `--set-size`, or 1.
    pub set_size: usize,
}

impl Default for Autoscale {
    fn default() -> Autoscale {
        Autoscale {
            sets: None,
            hit_percent: 95,
            set_size: 1,
            grow_after: Duration::from_mins(5),
            shrink_after: Duration::from_mins(30),
        }
    }
}

/// Reads `MIN..MAX`.
pub(crate) fn parse_sets(text: &str) -> Result<RangeInclusive<usize>, String> {
    match text.split_once("..").map(|(min, max)| (min.trim().parse(), max.trim().parse())) {
        Some((Ok(min @ 1..), Ok(max @ ..=SETS_MAX))) if min <= max => Ok(min..=max),
        _ => Err(format!("name the least and the most replica sets, from 1 to {SETS_MAX}, such as 1..3")),
    }
}

/// The steps that the first set has taken, which travel with the map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scaling {
    /// The number of sets that the platform was asked for.
    pub wanted: usize,
    /// The sets that the autoscaler has drained, in that order. The last may still be in the map.
    pub drained: Vec<Drained>,
}

/// A set as it was before its drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Drained {
    number: u16,
    weight: u32,
    data_set: String,
    node: Option<Address>,
}

impl Drained {
    /// Whether the drained set has returned as this set, with its directories or with new ones.
    fn is_now(&self, set: &Set) -> bool {
        set.data_set == self.data_set || set.nodes.iter().any(|node| Some(&node.http) == self.node.as_ref())
    }
}

impl Scaling {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Scaling::default()
    }

    pub(crate) fn has_drained(&self, set: u16) -> bool {
        self.drained.iter().any(|drained| drained.number == set)
    }

    /// Whether this drained set is the one to join again. The platform keeps the nodes that were drained last.
    pub(crate) fn recalls(&self, set: u16, map: &Map) -> bool {
        self.wanted > map.sets.len() && self.drained.last().is_some_and(|drained| drained.number == set)
    }

    /// Follows a change of the map. A set that is forgotten in the middle of its drain must keep its keys.
    pub(crate) fn follow(&mut self, before: &Map, after: &Map) {
        self.drained.retain(|drained| {
            let had_slots = before.sets.get(&drained.number).is_some_and(|set| !set.slots.is_empty());
            after.sets.contains_key(&drained.number)
                || !had_slots && !after.sets.values().any(|set| drained.is_now(set))
        });
    }

    /// Takes a step. Without a map there is one set, which can only want more.
    pub(crate) fn apply(&mut self, step: Step, map: Option<&mut Map>) -> Result<(), String> {
        match (step, map) {
            (Step::Want(sets), _) => self.wanted = sets,
            (Step::Drain(number), Some(map)) => {
                let Set { weight, data_set, nodes, .. } =
                    map.sets.get(&number).ok_or("that set has left")?.clone();
                map.weigh(number, 0)?;
                // Some platforms never use an address again.
                self.drained.drain(..self.drained.len().saturating_sub(SETS_MAX));
                self.drained.push(Drained {
                    number,
                    weight,
                    data_set,
                    node: nodes.first().map(|node| node.http.clone()),
                });
                self.wanted = map.sets.len() - 1;
            }
            (Step::Keep(number, weight), Some(map)) => {
                map.weigh(number, weight)?;
                self.drained.retain(|drained| drained.number != number);
                self.wanted = map.sets.len();
            }
            (_, None) => return Err("the only set cannot leave".to_owned()),
        }
        Ok(())
    }
}

impl Map {
    /// The sets in the order in which a platform starts their nodes: `cache-9` before `cache-10`, then by port.
    pub(crate) fn by_address(&self) -> Vec<(u16, &Set)> {
        let mut sets: Vec<_> = self.sets.iter().map(|(number, set)| (*number, set)).collect();
        sets.sort_by_key(|(_, set)| {
            set.nodes.iter().map(|node| (node.http.host().len(), node.http.host(), node.http.port())).max()
        });
        sets
    }

    /// The number of nodes for this many sets, and never fewer than are listed. A new set is like the last one. A set with fewer
    /// than `size_min` has lost a member, whose place on the platform stays.
    pub(crate) fn nodes_for(&self, sets: usize, size_min: usize) -> usize {
        // A member that heals is listed twice.
        let size = |(_, set): (u16, &Set)| {
            BTreeSet::from_iter(set.nodes.iter().map(|node| node.http.authority())).len().max(size_min)
        };
        let sizes: Vec<usize> = self.by_address().into_iter().map(size).collect();
        sizes.iter().sum::<usize>() + sets.saturating_sub(sizes.len()) * sizes.last().unwrap_or(&0)
    }
}

/// The use of one limit of a set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fill {
    pub max: u64,
    pub used: u64,
    pub unevictable: u64,
    /// The part of the largest key or slot, which no slot move divides.
    pub largest: u64,
}

impl Fill {
    fn share(&self, part: u64) -> f64 {
        part as f64 / self.max.max(1) as f64
    }

    pub(crate) fn is_under_pressure(&self) -> bool {
        self.share(self.unevictable) > PRESSURE
    }

    fn is_divisible(&self) -> bool {
        self.share(self.unevictable.saturating_sub(self.largest)) > DIVISIBLE_PRESSURE
    }
}

/// The reads of a minute, and their hits per million at half, once, twice and four times the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Curve {
    pub reads_per_minute: u64,
    pub hits_per_million: [u32; 4],
}

impl Curve {
    pub(crate) fn ratios(self) -> [f64; 4] {
        self.hits_per_million.map(|hits| f64::from(hits) / 1e6)
    }
}

/// The use of the limits and the predicted hit ratios of one set, as its primary measures them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Load {
    /// The use of the set's memory, its resident memory and its entries, where it has such a limit.
    pub fills: [Option<Fill>; 3],
    /// The use of the disk capacity for entries.
    pub disk: Option<Fill>,
    pub curve: Option<Curve>,
    /// The number of the set's slots, once it has removed the keys of all others.
    pub settled_slots: Option<usize>,
}

impl Load {
    /// The largest share that this part has of a limit.
    pub(crate) fn fullest(&self, part: impl Fn(&Fill) -> u64) -> f64 {
        self.limits().map(|fill| fill.share(part(fill))).fold(0.0, f64::max)
    }

    fn limits(&self) -> impl Iterator<Item = &Fill> {
        self.fills.iter().flatten().chain(&self.disk)
    }
}

/// A set, as the first one sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub number: u16,
    pub weight: u32,
    pub load: Load,
    /// Why nothing may change now.
    pub obstacle: Option<&'static str>,
    /// The set has refused slots for lack of memory or disk space.
    pub lacks_room: bool,
    /// The set's drain does not advance.
    pub is_stuck: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Asks the platform for this many sets.
    Want(usize),
    Drain(u16),
    /// Ends a drain, and gives the set this weight.
    Keep(u16, u32),
}

/// The number of sets that the cluster should have, and why, in one sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Advice {
    pub sets: usize,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    Memory,
    Hits,
    Less,
}

#[derive(Debug, Default)]
pub(crate) struct Autoscaler {
    /// The current need of the cluster, and since when it has lasted without a break.
    since: Option<(Need, Duration)>,
    /// The drains that were undone at this number of sets.
    undone: (usize, u32),
}

impl Autoscaler {
    /// `sets` are in the order of [`Map::by_address`], and `now` is monotonic.
    pub(crate) fn decide(
        &mut self,
        settings: &Autoscale,
        scaling: &Scaling,
        sets: &[Observed],
        now: Duration,
    ) -> (Advice, Option<Step>) {
        let (count, since) = (sets.len(), self.since.take());
        if self.undone.0 != count {
            self.undone = (count, 0);
        }
        if let Some(decided) = continue_step(settings, scaling, sets) {
            self.undone.1 += u32::from(matches!(decided.1, Some(Step::Keep(..))));
            return decided;
        }
        let stay =
            |why: &str| (Advice { sets: count, reason: format!("The size stays, because {why}.") }, None);
        if let Some((number, obstacle)) = sets.iter().find_map(|set| Some((set.number, set.obstacle?))) {
            return stay(&format!("set {number} {obstacle}"));
        }
        let range = settings.sets.clone().unwrap_or(1..=SETS_MAX);
        let (need, why) = match need_of(settings, sets, &range) {
            (Some(Need::Memory | Need::Hits), why) if count >= *range.end() => {
                return stay(&format!("the maximum is reached, although {why}"));
            }
            (Some(need), why) => (need, why),
            (None, why) => return stay(&why),
        };
        let begun = since.filter(|(before, _)| *before == need).map_or(now, |(_, begun)| begun);
        self.since = Some((need, begun));
        let (after, wanted, step, change) = match need {
            Need::Memory => {
                (settings.grow_after / URGENCY, count + 1, Step::Want(count + 1), "One more set is needed")
            }
            Need::Hits => (settings.grow_after, count + 1, Step::Want(count + 1), "One more set is needed"),
            Need::Less => {
                let after = settings.shrink_after.saturating_mul(1 << self.undone.1.min(DOUBLINGS_MAX));
                (after, count - 1, Step::Drain(sets[count - 1].number), "One set can go")
            }
        };
        match after.saturating_sub(now - begun).as_millis().div_ceil(1000) {
            0 => (
                Advice { sets: wanted, reason: format!("{change}, because {why}.") },
                settings.sets.is_some().then_some(step),
            ),
            left => (
                Advice { sets: count, reason: format!("{change} if this lasts for {left} s more: {why}.") },
                None,
            ),
        }
    }
}

/// Finishes or cancels the last step, and keeps to the range.
fn continue_step(
    settings: &Autoscale,
    scaling: &Scaling,
    sets: &[Observed],
) -> Option<(Advice, Option<Step>)> {
    let count = sets.len();
    let advise = |sets, reason| Advice { sets, reason };
    if let Some(&Drained { number, weight, .. }) = scaling.drained.last()
        && let Some(leaving) = sets.iter().find(|set| set.number == number)
    {
        let keep = |weight, why| {
            (advise(count, format!("Set {number} stays, because {why}.")), Some(Step::Keep(number, weight)))
        };
        let is_full = |set: &Observed| {
            set.number != number && (set.lacks_room || set.load.fullest(|fill| fill.used) > CANCEL_FILL)
        };
        return Some(match leaving.weight {
            0 if leaving.is_stuck => keep(weight, "its keys do not move"),
            0 if leaving.obstacle == Some(SILENT) => {
                (advise(count - 1, format!("The drain waits, because set {number} {SILENT}.")), None)
            }
            0 if sets.iter().any(is_full) => keep(weight, "its keys no longer fit into the others"),
            0 => (
                advise(
                    count - 1,
                    format!("Set {number} gives its keys to the others, which have room for them."),
                ),
                None,
            ),
            weight => keep(weight, "an operator has given it a weight"),
        });
    }
    // Follows sets that have joined by hand: if one of them leaves, the platform must not stop another.
    let wanted = settings
        .sets
        .as_ref()
        .map_or(0, |range| scaling.wanted.clamp(*range.start(), *range.end()).max(count));
    let step = (wanted != scaling.wanted).then_some(Step::Want(wanted));
    if wanted > count {
        return Some((
            advise(
                wanted,
                format!(
                    "The cluster has {count} of {wanted} sets, and waits for the rest to start and join."
                ),
            ),
            step,
        ));
    }
    step.map(|step| {
        (advise(count, "The autoscaler adopts its range and the present size.".to_owned()), Some(step))
    })
}

fn need_of(settings: &Autoscale, sets: &[Observed], range: &RangeInclusive<usize>) -> (Option<Need>, String) {
    // Checked before the pressure, which sets that are too small would not relieve.
    if let Some(set) = sets.iter().find(|set| set.lacks_room) {
        return match fits_among(*range.end(), set, sets) {
            true => (Some(Need::Memory), format!("set {} has no room for its share", set.number)),
            false => (None, format!("set {} has no room for its share at any allowed size", set.number)),
        };
    }
    let pressed = || {
        sets.iter().flat_map(|set| {
            set.load.limits().filter(|fill| fill.is_under_pressure()).map(|fill| (set.number, fill))
        })
    };
    if let Some((number, fill)) = pressed().find(|(_, fill)| fill.is_divisible()) {
        let pressure = percent(fill.share(fill.unevictable));
        return (
            Some(Need::Memory),
            format!("entries that cannot be evicted take {pressure} of a limit of set {number}"),
        );
    }
    if sets.iter().any(|set| set.load.fills.iter().all(Option::is_none)) {
        return (None, "a set has no limit".to_owned());
    }
    let may_shrink = sets.len() > *range.start();
    if let Some(fill) = fill_without_last(sets).filter(|fill| may_shrink && *fill < SHRINK_FILL) {
        return (Some(Need::Less), format!("the other sets would be at most {} full", percent(fill)));
    }
    let is_low = |ratio| ratio * 100.0 < f64::from(settings.hit_percent);
    let full = percent(share_of(sets, |fill| fill.used));
    match hit_ratios(sets) {
        Some((now, then)) if is_low(now) && then - now >= GAIN_MIN => (
            Some(Need::Hits),
            format!("another set would raise the hit ratio from {} to {}", percent(now), percent(then)),
        ),
        _ if pressed().next().is_some() => {
            (None, "a single key or hash tag fills a set, and more sets cannot divide it".to_owned())
        }
        Some((now, _)) if is_low(now) => {
            (None, format!("another set would add little to the hit ratio of {}", percent(now)))
        }
        Some((now, _)) => {
            (None, format!("the cache is {full} full, and has a hit ratio of {}", percent(now)))
        }
        None => (None, format!("the cache is {full} full")),
    }
}

/// Whether a set could hold an equal share among this many, and the largest slot.
fn fits_among(count: usize, set: &Observed, sets: &[Observed]) -> bool {
    let fits = |limit: &dyn Fn(&Load) -> Option<Fill>| {
        let all = || sets.iter().filter_map(|set| limit(&set.load));
        let share = all().map(|fill| fill.used).sum::<u64>() / count as u64;
        limit(&set.load).is_none_or(|own| all().all(|fill| share.max(fill.largest) < own.max))
    };
    fits(&|load| load.disk) && (0..set.load.fills.len()).all(|limit| fits(&|load| load.fills[limit]))
}

/// The largest share that this part has of a limit of the whole cluster.
fn share_of(sets: &[Observed], part: impl Fn(Fill) -> u64) -> f64 {
    let share = |limit: usize| {
        let fills = || sets.iter().filter_map(|set| set.load.fills[limit]);
        fills().map(|fill| part(fill) as f64).sum::<f64>()
            / fills().map(|fill| fill.max as f64).sum::<f64>().max(1.0)
    };
    (0..sets[0].load.fills.len()).map(share).fold(0.0, f64::max)
}

/// How full the fullest set could be after the last has left. `None` if that cannot leave, or has other kinds of limits.
fn fill_without_last(sets: &[Observed]) -> Option<f64> {
    let (last, others) = sets.split_last().filter(|(last, _)| last.number != FIRST)?;
    let (weights, mut fullest) = (f64::from(others.iter().map(|set| set.weight).sum::<u32>()), 0.0);
    for set in others {
        let disks = set.load.disk.zip(last.load.disk).map(|(own, given)| (own, Some(given)));
        let fills =
            set.load.fills.iter().zip(last.load.fills).filter_map(|(own, given)| Some(((*own)?, given)));
        for (own, given) in fills.chain(disks) {
            let Fill { used, largest, .. } = given?;
            let share = used.saturating_sub(largest) as f64 * f64::from(set.weight) / weights;
            fullest =
                f64::max(fullest, (own.used as f64 + share + largest.min(used) as f64) / own.max as f64);
        }
    }
    Some(fullest)
}

/// The hit ratio now and with one more set, which lies between once and twice the memory.
fn hit_ratios(sets: &[Observed]) -> Option<(f64, f64)> {
    let curves = || sets.iter().filter_map(|set| set.load.curve);
    let reads: f64 = curves().map(|curve| curve.reads_per_minute as f64).sum();
    let [now, doubled] = [1, 2].map(|at| {
        curves().map(|curve| curve.ratios()[at] * curve.reads_per_minute as f64).sum::<f64>() / reads
    });
    (reads > 0.0).then(|| (now, now + (doubled - now) / sets.len() as f64))
}

fn percent(ratio: f64) -> String {
    format!("{:.0} %", ratio * 100.0)
}
