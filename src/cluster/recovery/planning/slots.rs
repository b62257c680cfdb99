//! Finds the set that has the keys of each slot. The logs of the sets end at different times, so no single map says that.
//!
//! A set logs the keys of a move before the map that completes it, and deletes keys only after that map. So a log has the keys of
//! the slots that its own map gives it.

use std::collections::BTreeMap;

use crate::{
    node::recovery::Survivor,
    placement::{FIRST, Map, Slots},
};

/// The longest log of a set.
pub(super) struct Log<'a> {
    pub set: u16,
    pub founder: &'a Survivor,
    /// No move was completed before this log had its keys.
    pub is_awaited: bool,
}

impl Log<'_> {
    fn held(&self) -> Slots {
        let mut held = match &self.founder.common {
            Some(common) => common.map.sets.get(&self.set).map(|set| set.slots.clone()).unwrap_or_default(),
            None if self.set == FIRST => Slots::all(),
            None => Slots::default(),
        };
        held.remove(&self.founder.lacking);
        held
    }

    /// The slots whose keys this log has, although only a later map completes their move.
    fn received(&self, newest: &Map) -> Slots {
        let moves = self.founder.common.iter().flat_map(|common| common.map.moves.values());
        let mut received = Slots::default();
        moves
            .filter(|listed| self.is_awaited && listed.to == self.set)
            .for_each(|listed| received.add(&listed.slots));
        received.keep(&newest.sets[&self.set].slots);
        received
    }
}

/// Ranks a member's configuration, the later the higher. A map in the tail of the first set may never have been committed, so a
/// committed one counts first.
pub(super) fn recency(member: &Survivor) -> (u64, Option<(u64, u64)>) {
    let epochs = member.common.as_ref().map(|common| {
        let is_first = common.map.sets.get(&FIRST).is_some_and(|first| first.data_set == member.data_set);
        (member.committed_epoch.filter(|_| is_first).unwrap_or(common.map.epoch), common.map.epoch)
    });
    (member.policy.revision, epochs)
}

/// Gives each slot to the latest log that has its keys. The other slots stay where they are, and are returned by their sets.
pub(super) fn assign(map: &mut Map, mut logs: Vec<Log<'_>>) -> BTreeMap<u16, Slots> {
    logs.sort_by_key(|log| recency(log.founder));
    let received: Vec<_> = logs.iter().map(|log| (log.set, log.received(map))).collect();
    let mut missing: BTreeMap<_, _> =
        map.sets.iter().map(|(number, set)| (*number, set.slots.clone())).collect();
    for (holder, slots) in logs.iter().map(|log| (log.set, log.held())).chain(received) {
        missing.values_mut().for_each(|missing| missing.remove(&slots));
        map.sets.values_mut().for_each(|set| set.slots.remove(&slots));
        map.sets.entry(holder).and_modify(|set| set.slots.add(&slots));
    }
    missing.retain(|_, slots| !slots.is_empty());
    missing
}
