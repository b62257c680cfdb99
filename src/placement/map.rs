//! The map of a cluster: its sets, the slots of each, and the moves under way.
//!
//! Each change increases the epoch. Only the first set makes changes, one at a time, and each one is in its log before it is
//! published. So one epoch for the whole map orders all changes, and slots need no epochs of their own.

use std::collections::BTreeMap;

use emberkeep_client::internal::{Address, SLOTS};
use serde::{Deserialize, Serialize};

use super::{Slots, target};

/// The number of the set that keeps the map.
pub(crate) const FIRST: u16 = 1;
/// The map has to fit into the configuration of a data set.
pub(super) const SETS_MAX: usize = 100;
/// Maps with a greater epoch are refused, because it could overflow. No real cluster gets there.
const EPOCH_MAX: u64 = 1 << 60;
/// The most nodes of a set.
const NODES_MAX: usize = 20;
/// The most slots of one move, so that little is repeated after an interruption. Not fewer: each move scans both indexes.
const MOVE_SLOTS_MAX: usize = 2048;
pub(crate) const WEIGHT_MAX: u32 = 100;

/// Which set has which slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Map {
    /// The data set of the first set, which identifies the cluster.
    pub cluster: String,
    /// Of two maps from one incarnation of the first set, the one with the higher epoch is newer.
    pub epoch: u64,
    /// By their numbers. A number is not used again.
    pub sets: BTreeMap<u16, Set>,
    /// The last number that was assigned.
    pub last_number: u16,
    /// By the epochs in which they began.
    pub moves: BTreeMap<u64, Move>,
}

/// A replica set, as others see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Set {
    /// Its data set.
    pub data_set: String,
    /// Its share of the slots, relative to the other weights. 0: it gives its slots away, and leaves when it has none.
    pub weight: u32,
    /// Its slots.
    pub slots: Slots,
    /// Its nodes, the primary first.
    pub nodes: Vec<Advertised>,
}

/// Where clients reach a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Advertised {
    /// Over HTTP.
    pub http: Address,
    /// Its Redis port, if it has one.
    pub resp: Option<Address>,
}

/// Slots on their way from one set to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Move {
    /// The set that has them until the move is completed.
    pub from: u16,
    /// The set that has them afterwards.
    pub to: u16,
    /// The slots.
    pub slots: Slots,
}

impl Map {
    /// The map of a cluster with one set, which has all slots.
    pub(crate) fn of_one(data_set: String, nodes: Vec<Advertised>) -> Map {
        let set = Set { data_set: data_set.clone(), weight: 1, slots: Slots::all(), nodes };
        let (sets, moves) = ([(FIRST, set)].into(), BTreeMap::new());
        Map { cluster: data_set, epoch: 1, sets, last_number: FIRST, moves }
    }

    /// Whether the map is consistent: it may come from the network.
    pub(crate) fn is_sound(&self) -> bool {
        let mut seen = Slots::default();
        let is_alone = |set: &Set| {
            let is_alone = seen.is_disjoint(&set.slots);
            seen.add(&set.slots);
            is_alone
        };
        let knows = |number: &u16| self.sets.contains_key(number);
        self.epoch < EPOCH_MAX
            && self.sets.len() <= SETS_MAX
            && self.sets.values().all(is_alone)
            && knows(&FIRST)
            && self
                .moves
                .iter()
                .all(|(id, listed)| *id <= self.epoch && knows(&listed.from) && knows(&listed.to))
    }

    /// The set that has a slot.
    pub(crate) fn owner(&self, slot: u16) -> Option<(u16, &Set)> {
        self.sets.iter().find(|(_, set)| set.slots.has(slot)).map(|(number, set)| (*number, set))
    }

    /// The nodes of a set, the primary first. Empty if there is no such set.
    pub(crate) fn nodes(&self, number: u16) -> &[Advertised] {
        self.sets.get(&number).map_or(&[], |set| &set.nodes)
    }

    /// Adds a set without slots. Returns its number; a set that is listed already keeps its own.
    ///
    /// # Errors
    /// An error text if a limit is exceeded.
    pub(crate) fn join(
        &mut self,
        data_set: &str,
        weight: u32,
        nodes: Vec<Advertised>,
    ) -> Result<u16, String> {
        if let Some((number, _)) = self.sets.iter().find(|(_, set)| set.data_set == data_set) {
            return Ok(*number);
        }
        if data_set.len() > 64 || nodes.len() > NODES_MAX {
            return Err(format!("a set has a short name and at most {NODES_MAX} nodes"));
        }
        if self.sets.len() == SETS_MAX {
            return Err(format!("a cluster has at most {SETS_MAX} replica sets"));
        }
        self.last_number += 1;
        let set = Set { data_set: data_set.to_owned(), weight, slots: Slots::default(), nodes };
        self.sets.insert(self.last_number, set);
        self.epoch += 1;
        Ok(self.last_number)
    }

    /// Changes the weight of a set. With 0 it gives all of its slots to the others, and then leaves.
    ///
    /// # Errors
    /// An error text if the set or the weight is invalid.
    pub(crate) fn weigh(&mut self, number: u16, weight: u32) -> Result<(), String> {
        if weight > WEIGHT_MAX {
            return Err(format!("a weight is at most {WEIGHT_MAX}, got={weight}"));
        }
        if number == FIRST && weight == 0 {
            return Err("the first replica set keeps the map of the cluster, so it cannot leave".to_owned());
        }
        let set = self.sets.get_mut(&number).ok_or_else(|| no_set(number))?;
        if set.weight != weight {
            set.weight = weight;
            self.epoch += 1;
        }
        Ok(())
    }

    /// Removes a set that is lost for good. The first set gets its slots, which have no entries any more.
    ///
    /// # Errors
    /// An error text if there is no such set, or it is the first one.
    pub(crate) fn forget(&mut self, number: u16) -> Result<(), String> {
        if number == FIRST {
            return Err("the first replica set keeps the map of the cluster: run `cluster recover` on one of its nodes".to_owned());
        }
        let lost = self.sets.remove(&number).ok_or_else(|| no_set(number))?;
        self.moves.retain(|_, listed| listed.from != number && listed.to != number);
        self.sets.get_mut(&FIRST).expect("the first set stays").slots.add(&lost.slots);
        self.epoch += 1;
        Ok(())
    }

    /// Updates the nodes of a set.
    pub(crate) fn report(&mut self, number: u16, nodes: Vec<Advertised>) {
        let known = self.sets.get_mut(&number).filter(|set| set.nodes != nodes && nodes.len() <= NODES_MAX);
        if let Some(set) = known {
            set.nodes = nodes;
            self.epoch += 1;
        }
    }

    /// Lists the nodes of a new incarnation of a set. Its moves are cancelled, because its directory may have missed a freeze.
    pub(crate) fn replace(&mut self, number: u16, nodes: Vec<Advertised>) {
        self.report(number, nodes);
        self.moves.retain(|_, listed| listed.from != number && listed.to != number);
        self.epoch += 1;
    }

    /// Begins moves towards the [`target`], at most one for each set. `able` judges the old and the new set of a move together.
    /// Also removes sets that were to leave and have no slots any more.
    pub(crate) fn plan(&mut self, able: impl Fn(u16, u16) -> bool) {
        let before = self.sets.len();
        let moves = &self.moves;
        let is_busy = |number: u16| moves.values().any(|listed| listed.from == number || listed.to == number);
        self.sets.retain(|number, set| set.weight > 0 || !set.slots.is_empty() || is_busy(*number));
        self.epoch += u64::from(self.sets.len() < before);
        for ((from, to), slots) in self.due() {
            let is_free = |set: u16| self.moves.values().all(|listed| listed.from != set && listed.to != set);
            if able(from, to) && is_free(from) && is_free(to) {
                self.epoch += 1;
                let slots = slots.into_iter().take(MOVE_SLOTS_MAX).collect();
                self.moves.insert(self.epoch, Move { from, to, slots });
            }
        }
    }

    pub(crate) fn weights(&self) -> BTreeMap<u16, u32> {
        self.sets.iter().map(|(number, set)| (*number, set.weight)).collect()
    }

    /// The slots that are not at their [`target`], by their old and their new set.
    pub(crate) fn due(&self) -> BTreeMap<(u16, u16), Vec<u16>> {
        let owner = |slot| self.owner(slot).map_or(FIRST, |(number, _)| number);
        let now: Vec<u16> = (0..SLOTS).map(owner).collect();
        let mut due: BTreeMap<(u16, u16), Vec<u16>> = BTreeMap::new();
        for (slot, (from, to)) in (0..SLOTS).zip(now.iter().zip(target(&self.weights(), &now))) {
            if *from != to {
                due.entry((*from, to)).or_default().push(slot);
            }
        }
        due
    }

    /// Completes a move: from now on the new set has the slots. False if the move is not under way.
    pub(crate) fn complete(&mut self, id: u64) -> bool {
        let Some(Move { from, to, slots }) = self.moves.remove(&id) else { return false };
        self.epoch += 1;
        self.sets.get_mut(&from).expect("a set with a move stays").slots.remove(&slots);
        self.sets.get_mut(&to).expect("a set with a move stays").slots.add(&slots);
        true
    }

    /// Gives a move a new number, so that an earlier attempt to carry it out cannot complete it any more.
    pub(crate) fn restart(&mut self, id: u64) {
        if let Some(listed) = self.moves.remove(&id) {
            self.epoch += 1;
            self.moves.insert(self.epoch, listed);
        }
    }

    /// Cancels a move: the old set keeps the slots. False if the move is not under way.
    pub(crate) fn end(&mut self, id: u64) -> bool {
        let is_ended = self.moves.remove(&id).is_some();
        self.epoch += u64::from(is_ended);
        is_ended
    }
}

fn no_set(number: u16) -> String {
    format!("there is no replica set with this number in the cluster, number={number}")
}
