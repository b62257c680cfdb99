//! Whether this set has the memory and the disk space for the slots that it is to take.
//!
//! A move must not be what makes a set evict: its users would lose keys that the cluster has kept so far. So a set that has never
//! evicted takes no slots that do not fit. One that evicts anyway, or takes the keys of a set that leaves, only warns,
//! unless its policy is `noeviction`, or the autoscaler drains that set. A full disk refuses writes under every policy, so no
//! set takes slots that would nearly fill it.

use emberkeep_client::internal::SLOTS;
use futures_util::future::join_all;

use super::{handlers::Cluster, survey::state_of};
use crate::{
    error::{Code, Error, Result},
    node::{Eviction, set_state::Memory},
    placement::{Move, Placement, autoscale::CANCEL_FILL},
};

/// An entry takes at most this many times its length in a piece, because of the index. Only the last piece is estimated so.
const CHARGE: u64 = 2;

/// The name of a limit, its bytes, and the bytes that are needed.
type Demand = (&'static str, u64, u64);

fn exceeded<const N: usize>(limits: [Option<Demand>; N]) -> Option<Demand> {
    limits.into_iter().flatten().find(|(_, max, needed)| needed > max)
}

/// The disk space needed if the entries of a set grow by `more`. The entries cannot grow beyond its memory limit.
fn disk_demand(memory: &Memory, more: u64) -> Option<Demand> {
    let capacity = memory.bytes.saturating_add(memory.disk_room?);
    let is_limiting = more > 0 && memory.max_bytes.is_none_or(|max| capacity < max);
    is_limiting
        .then(|| ("disk space", (capacity as f64 * CANCEL_FILL) as u64, memory.bytes.saturating_add(more)))
}

impl Cluster {
    /// Checks that the other sets can hold the unevictable entries of a leaving set. A set that does not answer is no obstacle.
    ///
    /// # Errors
    /// `CacheFull`.
    pub(super) async fn check_removal(&self, leaving: u16) -> Result<()> {
        let placement = self.placement()?;
        let (map, own) = (&placement.map, placement.own);
        let sets = join_all(map.sets.iter().map(|(number, set)| async move {
            let nodes: Vec<_> = set.nodes.iter().map(|node| node.http.clone()).collect();
            let state = if *number == own {
                self.node.monitor().set_state()
            } else {
                state_of(&*self.transport, &nodes, Some((&map.cluster, *number))).await
            };
            (*number, if *number == leaving { 0 } else { u64::from(set.weight) }, state.memory)
        }));
        let (givers, takers): (Vec<_>, Vec<_>) =
            sets.await.into_iter().partition(|(_, weight, _)| *weight == 0);
        let weights: u64 = takers.iter().map(|(_, weight, _)| weight).sum();
        for (number, weight, memory) in takers {
            let kept: u64 = givers
                .iter()
                .map(|(.., giver)| if memory.never_evicts { giver.bytes } else { giver.unevictable_bytes })
                .sum();
            let needed = memory.unevictable_bytes + kept / weights * weight;
            let resident: u64 = givers.iter().filter_map(|(.., giver)| Some(giver.kept_resident?.0)).sum();
            let all: u64 = givers.iter().map(|(.., giver)| giver.bytes).sum();
            let limits = [
                disk_demand(&memory, all / weights * weight),
                memory.max_bytes.map(|max| ("memory limit", max, needed)),
                memory
                    .kept_resident
                    .map(|(own, max)| ("--max-resident", max, own + resident / weights * weight)),
            ];
            if let Some((limit, max, needed)) = exceeded(limits) {
                let what = format!(
                    "the keys of set {leaving} do not fit into set {number}, and must not be evicted: raise its {limit} first"
                );
                return Err(Error::new(
                    Code::CacheFull,
                    format!("{what}, limit_bytes={max} needed_bytes={needed}"),
                ));
            }
        }
        Ok(())
    }

    /// Checks the whole share of this set, by the size of the set that gives slots.
    ///
    /// # Errors
    /// `CacheFull`.
    pub(super) fn check_share(&self, placement: &Placement, listed: &Move) -> Result<()> {
        // The autoscaler has checked better figures: these include the keys that have already moved.
        if self.node.topology().scaling().has_drained(listed.from) {
            return Ok(());
        }
        let sets = &placement.map.sets;
        let (Some(own), Some(from)) = (sets.get(&listed.to), sets.get(&listed.from)) else { return Ok(()) };
        let is_of_giver = |url: &String| from.nodes.iter().any(|node| node.http.to_string() == *url);
        let bytes =
            self.hints().into_iter().filter(|hint| is_of_giver(&hint.node)).map(|hint| hint.bytes).max();
        let weights: u64 = sets.values().map(|set| u64::from(set.weight)).sum();
        let share = u64::from(SLOTS) * u64::from(own.weight) / weights.max(1);
        let missing = share.saturating_sub(own.slots.len() as u64).min(from.slots.len() as u64);
        self.check_room(
            placement,
            listed,
            bytes.unwrap_or(0).saturating_mul(missing) / from.slots.len().max(1) as u64,
            0,
        )
    }

    /// Checks the next piece of a move, of this length.
    ///
    /// # Errors
    /// `CacheFull`.
    pub(super) fn check_piece(&self, placement: &Placement, listed: &Move, len: usize) -> Result<()> {
        self.check_room(placement, listed, CHARGE * len as u64, CHARGE * len as u64)
    }

    /// Reports a lack of room that the checks have not foreseen.
    pub(super) fn note_if_full(&self, listed: &Move, error: &Error) {
        if matches!(error.code(), Code::CacheFull | Code::StorageFull) {
            self.node.topology().note_shortage(Some(&format!(
                "set {} takes no more slots: {}",
                listed.to,
                error.detail()
            )));
        }
    }

    /// Checks the room for `more` bytes. `unspillable` is the part of `more` that may have to stay in memory in spite of a tier.
    fn check_room(&self, placement: &Placement, listed: &Move, more: u64, unspillable: u64) -> Result<()> {
        let (stats, disk_room) = (self.node.storage().stats(), self.node.monitor().disk_room());
        let memory =
            Memory { max_bytes: stats.max_bytes, bytes: stats.bytes, disk_room, ..Memory::default() };
        if let Some((_, max, needed)) = exceeded([disk_demand(&memory, more)]) {
            let why = format!(
                "set {} has too little disk space for its share of the keys, so it takes no more slots: add space, or lower its \
                 weight with `cluster weight`, limit_bytes={max} needed_bytes={needed}",
                placement.own
            );
            self.node.topology().note_shortage(Some(&why));
            return Err(Error::new(Code::CacheFull, why));
        }
        let is_leaving = placement.map.sets.get(&listed.from).is_none_or(|from| from.weight == 0);
        let is_drained = is_leaving && self.node.topology().scaling().has_drained(listed.from);
        // Clients write meanwhile, and must not evict either.
        let usable = |max: u64| if is_drained { (max as f64 * CANCEL_FILL) as u64 } else { max };
        let limits = [
            stats.max_bytes.map(|max| ("memory limit", usable(max), stats.bytes.saturating_add(more))),
            self.node.storage().tier_stats().map(|tier| {
                ("--max-resident", usable(tier.unspillable_max), tier.unspillable_bytes + unspillable)
            }),
            stats.max_items.filter(|_| is_drained).map(|max| ("--max-items", usable(max), stats.items)),
        ];
        let Some((limit, max, needed)) = exceeded(limits) else {
            return Ok(());
        };
        if is_drained {
            let why = format!(
                "set {} is near its {limit}, so it takes no more slots of set {}",
                placement.own, listed.from
            );
            self.node.topology().note_shortage(Some(&why));
            return Err(Error::new(Code::CacheFull, why));
        }
        let refuses =
            stats.evictions == 0 && !is_leaving || self.node.storage().eviction() == Eviction::NoEviction;
        let why = format!(
            "set {} has too little memory for its share of the keys, so it {}: raise its {limit}, or lower its weight \
             with `cluster weight`, limit_bytes={max} needed_bytes={needed}",
            placement.own,
            if refuses { "takes no more slots" } else { "evicts keys" },
        );
        if self.node.topology().note_shortage(Some(&why)) && !refuses {
            tracing::warn!("{why}");
        }
        if refuses { Err(Error::new(Code::CacheFull, why)) } else { Ok(()) }
    }
}
