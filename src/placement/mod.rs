//! Which replica set has which keys, in a cluster of several sets. Pure functions: no clock, no network, no disk.
//!
//! A key belongs to a slot ([`emberkeep_client::internal::slot_of`]), and the [`Map`] names the set of each slot. The first set keeps the
//! map; all others have a copy in their own logs, as a [`Placement`].
//!
//! A slot changes its set by a [`Move`]:
//!
//! ```text
//! the map lists the move       the new set copies the entries, while the old one serves them
//! the old set freezes it       the old set stops serving these slots, and the new one copies the last changes
//! the map completes the move   the one moment at which the slots change their owner
//! ```
//!
//! The map may cancel the move instead: then the old set serves the slots again. A set acts on the copy of the map in its own
//! log, so it keeps its promises after a crash. No slot has two owners, because only the old set freezes a move, and only the map
//! decides what follows.

pub(crate) mod autoscale;
mod map;
mod ring;
mod served;
mod slots;
pub(crate) mod zone_policy;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::slots::Slots;
pub(crate) use self::{map::WEIGHT_MAX, served::ServedSince};
pub(crate) use self::{
    map::{Advertised, FIRST, Map, Move, Set},
    ring::target,
};

/// What a replica set knows about its place in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Placement {
    /// Its number.
    pub own: u16,
    /// The map as this set knows it. That of the first set is authoritative.
    pub map: Map,
    /// Moves from this set whose slots it no longer serves.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub frozen: BTreeSet<u64>,
}

/// Who serves a slot, as far as a set knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner<'a> {
    /// This set.
    Own,
    /// No set at the moment, because the slot is frozen or its owner is unknown. This is decided soon.
    Undecided,
    /// Another set.
    Other(u16, &'a Set),
}

impl Placement {
    /// The slots that this set serves.
    pub(crate) fn served(&self) -> Slots {
        let mut served = self.owned();
        self.frozen_moves().for_each(|frozen| served.remove(&frozen.slots));
        served
    }

    /// The slots of this set, also the frozen ones.
    pub(crate) fn owned(&self) -> Slots {
        self.map.sets.get(&self.own).map(|set| set.slots.clone()).unwrap_or_default()
    }

    fn frozen_moves(&self) -> impl Iterator<Item = &Move> {
        self.frozen.iter().filter_map(|id| self.map.moves.get(id))
    }

    /// Who serves a slot.
    pub(crate) fn owner(&self, slot: u16) -> Owner<'_> {
        // Most requests reach the right set, and should not pay for a search of all.
        let own = self.map.sets.get(&self.own).filter(|own| own.slots.has(slot));
        match own.map(|own| (self.own, own)).or_else(|| self.map.owner(slot)) {
            Some((number, _)) if number == self.own => {
                match self.frozen_moves().any(|frozen| frozen.slots.has(slot)) {
                    true => Owner::Undecided,
                    false => Owner::Own,
                }
            }
            Some((number, set)) => Owner::Other(number, set),
            None => Owner::Undecided,
        }
    }

    /// The placement of a set that waits to join a cluster. It has no number, and no slot has an owner.
    pub(crate) fn awaited() -> Placement {
        let (sets, moves) = Default::default();
        let map = Map { cluster: String::new(), epoch: 0, sets, last_number: 0, moves };
        Placement { own: 0, map, frozen: BTreeSet::new() }
    }

    /// The view of a detached copy at the address `at`: only its own set, so no request or client is sent to a live node.
    pub(crate) fn detached(mut self, at: Option<Advertised>) -> Placement {
        let slots = self.served();
        let own = self.map.sets.remove(&self.own);
        let own = own.map(|set| (self.own, Set { slots, nodes: at.into_iter().collect(), ..set }));
        self.map.sets = own.into_iter().collect();
        self.map.moves.clear();
        self.frozen.clear();
        self
    }

    /// Whether this set still waits to join a cluster.
    pub(crate) fn is_awaited(&self) -> bool {
        self.own == 0
    }

    /// Whether a slot is on its way to this set.
    pub(crate) fn is_migrating_in(&self, slot: u16) -> bool {
        self.coming().is_some_and(|(_, listed)| listed.slots.has(slot))
    }

    /// The move that brings slots to this set, with its number.
    pub(crate) fn coming(&self) -> Option<(u64, &Move)> {
        self.map.moves.iter().find(|(_, listed)| listed.to == self.own).map(|(id, listed)| (*id, listed))
    }

    /// Whether slots are on their way to or from this set.
    pub(crate) fn is_changing(&self) -> bool {
        self.map.moves.values().any(|listed| [listed.from, listed.to].contains(&self.own))
    }

    /// Whether a map is consistent, and belongs to this cluster.
    pub(crate) fn accepts(&self, map: &Map) -> bool {
        map.cluster == self.map.cluster && map.is_sound()
    }

    /// Takes a newer map.
    pub(crate) fn adopt(&mut self, map: Map) {
        self.frozen.retain(|id| map.moves.contains_key(id));
        self.map = map;
    }

    /// Stops serving the slots of a move. False if the move is not known, or not from this set.
    pub(crate) fn freeze(&mut self, id: u64) -> bool {
        let is_known = self.map.moves.get(&id).is_some_and(|listed| listed.from == self.own);
        if is_known {
            self.frozen.insert(id);
        }
        is_known
    }
}

#[cfg(test)]
mod tests;
