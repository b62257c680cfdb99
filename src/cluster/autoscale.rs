//! Measures the load on each primary, and runs the [autoscaler](crate::placement::autoscale) on the primary of the first set.

use std::{sync::Arc, time::Duration};

use emberkeep_client::internal::SLOTS;
use tokio::time::{Instant, sleep};

use super::handlers::Cluster;
use crate::{
    node::{LoadHistory, run_blocking, sizing::Sizing},
    placement::{
        FIRST, Placement,
        autoscale::{Autoscale, Autoscaler, Load, Observed, SILENT},
    },
};

const EVERY: Duration = Duration::from_secs(1);
/// A prediction covers `grow_after` divided by this, so that a short burst does not outlast that time.
const WINDOW_PART: u32 = 5;
/// From this fraction of a limit on, a lack of room explains refused writes.
const FULL: f64 = 0.99;
/// Health warns if a wanted set has not joined within this time.
const PLATFORM_MAX: Duration = Duration::from_mins(10);

/// The timers that the primary keeps between two rounds.
#[derive(Default)]
struct Memory {
    autoscaler: Autoscaler,
    /// Since when the cluster has waited for the platform to start a set.
    waiting_since: Option<Instant>,
}

impl Cluster {
    /// Starts to measure and to decide, until the process ends.
    pub(crate) fn start_autoscaler(self: &Arc<Self>, settings: Autoscale) {
        let cluster = self.clone();
        self.runtime.spawn(async move {
            loop {
                cluster.size_while_leading(&settings).await;
                cluster.node.engine().end_prediction();
                sleep(EVERY).await;
            }
        });
    }

    async fn size_while_leading(&self, settings: &Autoscale) {
        let (mut memory, mut history) = (Memory::default(), LoadHistory::default());
        while self.leads() {
            let (node, placement) = (self.node.clone(), self.node.topology().placement());
            let slots = match placement {
                Some(_) => *self.settled_slots.lock(),
                None => Some(SLOTS.into()),
            };
            let window = EVERY.max(settings.grow_after / WINDOW_PART);
            let measured =
                run_blocking(move || Ok((node.monitor().measure_load(&mut history, slots, window), history)));
            let Ok((load, rest)) = measured.await else { return };
            history = rest;
            let sizing = match placement.as_deref() {
                Some(placement) if placement.own != FIRST || self.node.topology().is_fenced() => {
                    Sizing { load, ..Sizing::default() }
                }
                placement => self.decide_size(&mut memory, settings, placement, load).await,
            };
            self.node.topology().set_sizing(sizing);
            sleep(EVERY).await;
        }
    }

    async fn decide_size(
        &self,
        memory: &mut Memory,
        settings: &Autoscale,
        placement: Option<&Placement>,
        load: Load,
    ) -> Sizing {
        let (node, scaling) = (&self.node, self.node.topology().scaling());
        let sets = self.observe(placement, load);
        let (mut advice, step) =
            memory.autoscaler.decide(settings, &scaling, &sets, node.storage().monotonic());
        let is_automatic = settings.sets.is_some();
        memory.waiting_since =
            (scaling.wanted > sets.len()).then(|| memory.waiting_since.unwrap_or_else(Instant::now));
        let problem = if let Some(step) = step {
            tracing::info!("autoscaling: {}", advice.reason);
            let stored = node.topology().scale(step, placement.map(|placement| placement.map.epoch)).await;
            self.news.notify_one();
            stored.err().map(|error| error.detail().to_owned())
        } else {
            let is_late = memory.waiting_since.is_some_and(|since| since.elapsed() > PLATFORM_MAX);
            is_late.then(|| "the platform has not started the nodes of emberkeep_cluster_wanted_nodes, or they cannot join".to_owned())
        };
        if let Some(problem) = &problem {
            advice.reason = format!("The size stays, because {problem}.");
        }
        let epoch = placement.map_or(0, |placement| placement.map.epoch);
        let sizing = Sizing {
            load,
            advice: Some(advice),
            is_automatic,
            problem,
            epoch,
            wanted_nodes: 0,
            set_size: settings.set_size,
        };
        Sizing { wanted_nodes: node.topology().nodes_for(&sizing), ..sizing }
    }

    /// All sets, in the order of their addresses. `own`: the load of this set.
    fn observe(&self, placement: Option<&Placement>, own: Load) -> Vec<Observed> {
        let node = &self.node;
        let listed = match placement {
            Some(placement) => placement
                .map
                .by_address()
                .iter()
                .map(|(number, set)| (*number, set.weight, set.slots.len(), set.nodes.len()))
                .collect(),
            None => vec![(FIRST, 1, SLOTS.into(), self.own_names().len())],
        };
        let lacks_room = |set| {
            node.topology().has_shortage((set != FIRST).then_some(set)) && self.setbacks().has_failed_to(set)
        };
        // Moves that are only retried in vain must not keep the cluster from growing.
        let waits_for_room = placement.is_some_and(|Placement { map, .. }| {
            map.sets.keys().copied().any(lacks_room) && map.moves.values().all(|listed| lacks_room(listed.to))
        });
        let is_stuck = self.setbacks().is_stuck();
        let observe = |(number, weight, slots, nodes)| {
            let other = (number != FIRST).then_some(number);
            let state = if other.is_some() {
                node.topology().survey.answers().get(&other).cloned().unwrap_or_default()
            } else {
                node.monitor().set_state()
            };
            let load =
                if other.is_some() { state.sizing.as_ref().map(|sizing| sizing.load) } else { Some(own) };
            let is_moving = placement
                .is_some_and(|placement| placement.map.moves.values().any(|listed| listed.to == number));
            let is_healthy = state.writes && (state.survives_failures > 0 || nodes == 1);
            let is_settled = |load: Load| !is_moving && slots > 0 && load.settled_slots == Some(slots);
            let obstacle = match load.filter(|_| state.is_primary) {
                None => Some(SILENT),
                Some(load) if weight == 0 || !is_settled(load) && !waits_for_room => Some("is moving keys"),
                // A set that is full refuses writes, and another set is the remedy.
                Some(load) if !state.writes && load.fullest(|fill| fill.unevictable) > FULL => None,
                Some(_) => (!is_healthy).then_some("is not healthy"),
            };
            Observed {
                number,
                weight,
                load: load.unwrap_or_default(),
                obstacle,
                lacks_room: lacks_room(number),
                is_stuck,
            }
        };
        listed.into_iter().map(observe).collect()
    }
}
