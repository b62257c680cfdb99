//! The zone of each member, and what follows from the policy.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    node::Topology,
    placement::zone_policy::ZonePolicy,
    replica_set::{
        health::report::Reports,
        raft::{Consensus, Suffrage},
    },
};

#[derive(Clone, Debug, Default)]
pub(crate) struct Layout {
    pub policy: ZonePolicy,
    /// The zone that each member has reported, or else its stored one.
    pub zones: BTreeMap<u64, String>,
    /// The members that should not vote.
    pub remote: BTreeSet<u64>,
}

impl Layout {
    pub(crate) fn of(topology: &Topology, consensus: &Consensus, reports: &Reports) -> Layout {
        let stored = topology.stored_zones();
        let zone_of = |id: u64| {
            let reported =
                if id == consensus.id() { topology.zone().cloned() } else { reports.zone(id).flatten() };
            (id, reported.or_else(|| stored.members.get(&id).cloned()))
        };
        let zones = consensus.members().into_keys().map(zone_of).collect();
        Layout {
            policy: stored.policy.clone(),
            remote: stored.policy.remote(&zones, &consensus.voters()),
            zones: zones.into_iter().filter_map(|(id, zone)| Some((id, zone?))).collect(),
        }
    }

    /// Whether the lead may stay with this member.
    pub(crate) fn lets_lead(&self, id: u64) -> bool {
        self.policy.lets_lead(self.zones.get(&id))
    }

    /// Lower for a better primary.
    pub(crate) fn rank(&self, id: u64) -> (bool, bool) {
        (self.remote.contains(&id), !self.lets_lead(id))
    }

    pub(crate) fn suffrage(&self, id: u64, reports: &Reports) -> Suffrage {
        if self.policy.revision == 0 {
            Suffrage::Universal
        } else if !self.remote.contains(&id) {
            Suffrage::Voter
        } else if self.zones.contains_key(&id) || reports.zone(id).is_some() {
            Suffrage::Remote
        } else {
            Suffrage::Unknown
        }
    }
}
