//! The load of this set, and the size that its cluster should have. `cluster::autoscale` measures and decides on the primary.

use std::time::Duration;

use emberkeep_storage::{Eviction, internal::MEMORY_FACTORS};

use super::Topology;
use crate::{
    error::{Error, Result},
    node::{configuration::document::refuse_if_fenced, report::sizing::Sizing},
    placement::{
        FIRST, Map,
        autoscale::{Scaling, Step},
    },
};

/// Older figures come from a primary that has gone.
const FRESH_FOR: Duration = Duration::from_secs(10);

impl Topology {
    pub(crate) fn set_sizing(&self, sizing: Sizing) {
        *self.sizing.lock() = Some((self.storage.monotonic(), sizing));
    }

    /// The last report of this set's primary, unless it is too old.
    pub(crate) fn sizing(&self) -> Option<Sizing> {
        self.sizing
            .lock()
            .as_ref()
            .filter(|(at, _)| self.storage.uptime_since(*at) < FRESH_FOR)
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
            None if self.storage.eviction() == Eviction::NoEviction
                || matches!(load.fills, [None, _, None]) =>
            {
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

    /// The number of wanted nodes by this node's map: never fewer than the map lists.
    pub(crate) fn nodes_for(&self, sizing: &Sizing) -> usize {
        let advised = sizing.advice.as_ref().filter(|_| !sizing.is_automatic).map_or(1, |advice| advice.sets);
        let sets = advised.max(self.scaling().wanted);
        match self.placement() {
            Some(placement) => placement.map.nodes_for(sets, sizing.set_size),
            None => Map::of_one(String::new(), self.log.replica_set().members.into_values().collect())
                .nodes_for(sets, sizing.set_size),
        }
    }

    pub(crate) fn scaling(&self) -> Scaling {
        self.config.cached_document().scaling.clone()
    }

    /// Takes a step of the autoscaler on the first set, unless the map is no longer that of `epoch`.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) async fn scale(&self, step: Step, epoch: Option<u64>) -> Result<()> {
        let ((), barrier) = self.config.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.distrusts_map())?;
            let mut map = document.placement.as_mut().map(|placement| &mut placement.map);
            if map.as_ref().map(|map| map.epoch) != epoch {
                return Ok(());
            }
            map.iter_mut().for_each(|map| map.epoch += 1);
            document.scaling.apply(step, map).map_err(Error::invalid)
        })?;
        self.log.wait_for(barrier).await
    }
}
