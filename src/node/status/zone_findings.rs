//! Compares the zones of all sets.

use std::collections::{BTreeMap, BTreeSet};

use super::HealthMonitor;
use crate::{
    node::report::finding::{Finding, Severity::Warn},
    placement::{FIRST, zone_policy::ZoneState},
};

impl HealthMonitor {
    /// The zones of all sets by their numbers. Empty for a set that has not answered.
    pub(crate) fn zones_of_sets(&self) -> BTreeMap<u16, ZoneState> {
        let (placement, own) = (self.topology.placement(), self.set_state().zones);
        let (answers, numbers) = (
            self.topology.survey.answers(),
            placement.iter().flat_map(|placement| placement.map.sets.keys()),
        );
        let all = numbers.map(|number| {
            (*number, answers.get(&Some(*number)).map(|set| set.zones.clone()).unwrap_or_default())
        });
        all.chain([(placement.as_ref().map_or(FIRST, |placement| placement.own), own)]).collect()
    }

    /// Names the sets whose zones differ from those of the others.
    pub(in crate::node) fn zone_findings(&self) -> Vec<Finding> {
        let policy = &self.topology.stored_zones().policy;
        if self.topology.zone().is_none() && policy.revision == 0 {
            return vec![];
        }
        let sets = self.zones_of_sets();
        let all: BTreeSet<&str> = sets.values().flat_map(|set| set.by_zone().into_keys()).collect();
        let others = self.topology.other_sets();
        let late = others.iter().filter(|(_, set)| {
            set.as_ref().is_some_and(|set| set.is_primary && set.zones.policy.revision < policy.revision)
        });
        let late = late.map(|(number, _)| {
            Finding::new(Warn, format!("Safe, but replica set {number} does not have the zone setting yet."))
                .next("If this lasts, repeat `cluster zones`, which names the reason.")
        });
        // If each set has only one zone, the cluster is not meant to survive the loss of a zone.
        let spans_zones = sets.values().any(|set| set.by_zone().len() > 1);
        let narrow = sets.iter().filter(|_| spans_zones).filter_map(|(number, set)| {
            let sentence = format!("Replica set {number} has no member in zone {}.", set.lacking(&all)?);
            Some(
                Finding::new(Warn, sentence)
                    .next("Add one with `cluster add`, or that site cannot continue its keys."),
            )
        });
        late.chain(narrow).collect()
    }
}
