//! Moves slots, one move after another, until the shares match the weights. Runs on the first set.
//!
//! A move that has failed is not listed during its backoff, so it keeps no other move, sweep or flush waiting. Nothing here is
//! stored: a new primary derives the remaining moves from the map, and tries them at once.

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_client::internal::SLOTS;

use super::{
    handlers::Cluster,
    setbacks::{BACKOFF_MAX, Pair, Setbacks},
};
use crate::{
    error::Result,
    node::{
        operations::{Kind, Progress, UNDO_AFTER},
        replication::Advertised,
    },
    placement::{FIRST, Map, Set, WEIGHT_MAX},
    sync::MutexGuard,
};

/// The state of a rebalance on the first set, between two rounds.
#[derive(Default)]
pub(super) struct Rebalance {
    planned_for: Option<Inputs>,
    weights: BTreeMap<u16, u32>,
    /// The number of slots that still have to move.
    due: BTreeMap<Pair, usize>,
    reported: Option<Reported>,
}

/// The inputs of planning. Planning takes milliseconds, so it is repeated only when one of these changes.
#[derive(PartialEq)]
struct Inputs {
    epoch: u64,
    silent: Vec<u16>,
    resting: Vec<u16>,
    in_backoff: Vec<Pair>,
    own_nodes: Option<Vec<Advertised>>,
    is_importing: bool,
}

struct Reported {
    progress: Progress,
    bytes_done: u64,
    bytes_left: u64,
    slots_left: u64,
}

impl Cluster {
    pub(super) fn setbacks(&self) -> MutexGuard<'_, Setbacks> {
        self.setbacks.lock()
    }

    /// Begins the moves that are due. Cancels those whose sets are silent, or that the weights no longer ask for.
    pub(super) async fn rebalance(self: &Arc<Self>, state: &mut Rebalance) -> Result<()> {
        let known = &self.placement()?.map;
        let is_reweighed = state.weights != known.weights();
        if is_reweighed {
            self.setbacks().failures.clear();
            state.reported = None;
        }
        let inputs = self.inputs(known);
        if state.planned_for.as_ref() != Some(&inputs) {
            let mut map = known.clone();
            state.due = known.due().into_iter().map(|(pair, slots)| (pair, slots.len())).collect();
            self.setbacks().failures.retain(|pair, _| state.due.contains_key(pair));
            for (id, listed) in &known.moves {
                let is_unwanted = is_reweighed && !state.due.contains_key(&(listed.from, listed.to));
                if is_unwanted || inputs.silent.contains(&listed.from) || inputs.silent.contains(&listed.to) {
                    map.end(*id);
                }
            }
            if let Some(nodes) = inputs.own_nodes.clone() {
                map.report(FIRST, nodes);
            }
            if inputs.is_importing {
                state.due.clear();
            } else {
                let is_able = |set| !inputs.silent.contains(&set) && !inputs.resting.contains(&set);
                map.plan(|from, to| is_able(from) && is_able(to) && !inputs.in_backoff.contains(&(from, to)));
            }
            self.publish(known.epoch, map).await?;
            (state.planned_for, state.weights) = (Some(inputs), known.weights());
        }
        self.report_rebalance(state, known);
        let is_idle = state.reported.as_ref().is_some_and(|it| it.progress.idle() >= UNDO_AFTER);
        self.setbacks().is_idle = is_idle;
        Ok(())
    }

    fn inputs(&self, map: &Map) -> Inputs {
        let (own_nodes, is_importing) = (self.own_nodes(), self.node.import_mode().is_importing());
        let (setbacks, sets) = (self.setbacks(), || map.sets.keys().copied());
        Inputs {
            epoch: map.epoch,
            silent: sets().filter(|set| !self.is_heard(*set)).collect(),
            resting: sets().filter(|set| setbacks.is_resting(*set)).collect(),
            in_backoff: setbacks.in_backoff(),
            own_nodes,
            is_importing,
        }
    }

    /// Replaces the map of this epoch. If that has changed meanwhile, the next round plans again.
    async fn publish(self: &Arc<Self>, epoch: u64, map: Map) -> Result<()> {
        if map.epoch > epoch {
            self.decide(|now| {
                if now.map.epoch == epoch {
                    now.map = map;
                }
            })
            .await?;
            let cluster = self.clone();
            tokio::spawn(async move { cluster.tell_all().await });
        }
        Ok(())
    }

    fn report_rebalance(&self, Rebalance { due, reported, .. }: &mut Rebalance, map: &Map) {
        if due.is_empty() {
            *reported = None;
            return;
        }
        let report = reported.get_or_insert_with(|| {
            let (kind, description) = describe(map, due);
            Reported {
                progress: self.node.monitor().operations.begin(kind, description),
                bytes_done: 0,
                bytes_left: 0,
                slots_left: 0,
            }
        });
        let slots_left = due.values().sum::<usize>() as u64;
        let moved = std::mem::replace(&mut report.slots_left, slots_left).saturating_sub(slots_left);
        report.bytes_done += report.bytes_left * moved / (slots_left + moved);
        let bytes = |((from, _), slots): (&Pair, &usize)| {
            self.bytes_of(*from) * *slots as u64 / map.sets[from].slots.len().max(1) as u64
        };
        report.bytes_left = due.iter().map(bytes).sum();
        // The size of a silent set is not known.
        let is_known = due.keys().all(|(from, _)| self.is_heard(*from));
        report.progress.set_bytes(report.bytes_done, is_known.then_some(report.bytes_left));
        // A listed move reports its own progress, and is cancelled if it has none.
        if !map.moves.is_empty() {
            report.progress.advance();
        }
        match due.keys().find_map(|pair| self.obstacle(map, *pair)) {
            Some((problem, remedy)) => {
                report.progress.block(problem, Some(format!("{remedy} --url THIS-NODE")))
            }
            None => report.progress.unblock(),
        }
    }

    fn bytes_of(&self, set: u16) -> u64 {
        match set {
            FIRST => self.node.storage().stats().bytes,
            _ => self.node.topology().survey.answers().get(&Some(set)).map_or(0, |state| state.memory.bytes),
        }
    }

    /// Why slots do not move between two sets, and the command that makes it unnecessary.
    fn obstacle(&self, map: &Map, (from, to): Pair) -> Option<(String, String)> {
        if let Some(set) = [from, to].into_iter().find(|set| !self.is_heard(*set)) {
            let slots = map.sets[&set].slots.len();
            return Some((
                format!(
                    "set {set} does not answer: start it, and the moves continue; forget it only if it is lost for good, \
                     with the keys of its {slots} slots"
                ),
                format!("cluster forget {set} --accept-data-loss"),
            ));
        }
        let setbacks = self.setbacks();
        // One failure is usual after a failover.
        let (_, failed_at) = setbacks.failures.get(&(from, to)).filter(|(count, _)| *count > 1)?;
        // An attempt without progress would have been undone by now.
        let is_running = map.moves.values().any(|listed| (listed.from, listed.to) == (from, to));
        if is_running && failed_at.elapsed() > BACKOFF_MAX + 2 * UNDO_AFTER {
            return None;
        }
        let why = setbacks
            .reason(to)
            .unwrap_or_else(|| format!("moves from set {from} to set {to} were cancelled"));
        let (set, weight) = weight_that_ends(map, (from, to));
        Some((why, format!("cluster weight {set} {weight}")))
    }
}

fn describe(map: &Map, due: &BTreeMap<Pair, usize>) -> (Kind, String) {
    let is_new =
        |set: u16| map.sets[&set].slots.is_empty() || set == map.last_number && map.sets[&set].weight == 1;
    if let Some((from, _)) = due.keys().find(|(from, _)| map.sets[from].weight == 0) {
        (Kind::Shrink, format!("draining set {from}"))
    } else if let Some((_, to)) = due.keys().find(|(_, to)| is_new(*to)) {
        (Kind::Growth, format!("giving set {to} its share of the slots"))
    } else {
        (Kind::SlotMove, "rebalancing the slots".to_owned())
    }
}

/// Returns a set and a weight for it that end the moves: the new set then wants no more slots, or the old one keeps all of its own.
fn weight_that_ends(map: &Map, (from, to): Pair) -> (u16, u32) {
    let total: u32 = map.weights().values().sum();
    let matching = |Set { slots, weight, .. }: &Set| {
        f64::from(total - weight) * slots.len() as f64 / (usize::from(SLOTS) - slots.len()) as f64
    };
    // A share may be off by a few slots.
    let (lower, higher) =
        ((matching(&map.sets[&to]) * 1.01) as u32, (matching(&map.sets[&from]) * 0.99).ceil() as u32);
    // The old set may be too full to take all slots back. Among more sets, its weight would not stop the other moves.
    let must_stay = to == FIRST || map.sets.len() == 2 && !map.sets[&to].slots.is_empty();
    match map.sets[&from].weight == 0 || must_stay && lower == 0 {
        true => (from, higher.clamp(1, WEIGHT_MAX)),
        false => (to, lower.min(map.sets[&to].weight.saturating_sub(1))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_set_is_advised_to_keep_the_slots_that_it_has() {
        let mut map = Map::of_one("1".to_owned(), vec![]);
        map.join("2", 1, vec![]).unwrap();
        assert_eq!(weight_that_ends(&map, (1, 2)), (2, 0));
        map.plan(|_, _| true);
        map.complete(map.epoch);
        let (set, weight) = weight_that_ends(&map, (1, 2));
        map.weigh(set, weight).unwrap();
        assert!(map.due().is_empty());
    }

    #[test]
    fn the_advised_weight_ends_a_rebalance_after_any_of_its_moves() {
        let mut map = Map::of_one("1".to_owned(), vec![]);
        ["2", "3"].into_iter().for_each(|set| drop(map.join(set, 1, vec![])));
        for (set, weight) in [(2, 1), (2, 4), (2, 1), (1, 3), (3, 0)] {
            map.weigh(set, weight).unwrap();
            map.plan(|_, _| true);
            while let Some((id, listed)) = map.moves.clone().pop_first() {
                let (pair, mut advised) = ((listed.from, listed.to), map.clone());
                let (set, weight) = weight_that_ends(&map, pair);
                advised.weigh(set, weight).unwrap();
                assert!(!advised.due().contains_key(&pair), "{pair:?} {:?}", advised.weights());
                map.complete(id);
                map.plan(|_, _| true);
            }
        }
    }
}
