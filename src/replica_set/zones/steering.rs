//! Stores the zones of the members, and moves the lead to the zone in which it belongs.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use super::progress::Reporter;
use crate::{
    node::run_blocking,
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        handlers::PeerHandlers,
        health::view::Facts,
        timing::{REPORT_EVERY, ZONE_HANDOVER_LAG_MAX, ticks},
    },
};

/// Runs on every member, because a new primary must know for how long the others have been healthy.
pub(crate) async fn steer(handlers: Arc<PeerHandlers>) {
    let mut steering =
        Steering { followed: handlers.node.topology().stored_zones().policy.revision, ..Steering::default() };
    let mut reporter = Reporter::new(steering.followed);
    // The length of the log in the last two rounds, which is how old a report can be.
    let mut log_bytes = [handlers.node.storage().stats().log_bytes; 2];
    loop {
        reporter.follow_recovery(&handlers);
        ticks(REPORT_EVERY).await;
        let (zones, stored) = (handlers.layout().zones, handlers.node.topology().stored_zones());
        let has_zones = !zones.is_empty() || !stored.is_empty();
        if handlers.is_primary() && zones != stored.members {
            let node = handlers.node.clone();
            if let Err(error) = run_blocking(move || {
                node.topology().store_member_zones(zones).map(|stored| node.log().request(stored))
            })
            .await
            {
                tracing::debug!("the zones of the members are not stored yet: {error}");
            }
        }
        // The stats precede the facts, so the lag may count a concurrent write twice, but never misses it.
        let (stats, reported_at) = (handlers.node.storage().stats(), log_bytes[0]);
        log_bytes = [log_bytes[1], stats.log_bytes];
        if !has_zones {
            continue;
        }
        let facts = handlers.facts();
        handlers.last_lags.note(&facts.measured_lags(stats.log_bytes.saturating_sub(reported_at)), &stats);
        if handlers.is_primary() && handlers.consensus.has_history() {
            handlers.last_lags.assume_worst(facts.unmeasured(), handlers.node.uptime(), &stats);
        }
        steering.observe(&facts);
        reporter.follow_switch(&handlers, &facts);
        if handlers.is_primary()
            && let Some(successor) = steering.successor(&facts)
        {
            let name = facts.name(successor);
            tracing::info!(
                "this primary hands over to {name}, because of the zones ({})",
                facts.layout.policy
            );
            if let Err(error) = handlers.hand_over_to(successor).await {
                tracing::warn!("{name} has not taken over, so the members elect a primary: {error}");
            }
            // If the handover has failed, the next attempt waits, so that writes do not pause again and again.
            steering = Steering { followed: facts.layout.policy.revision, ..Steering::default() };
        }
    }
}

#[derive(Debug, Default)]
struct Steering {
    /// The process of each healthy follower, and since when it has been healthy.
    healthy: BTreeMap<u64, (u64, Instant)>,
    /// The last revision of the policy that was carried out. A later one is an operator's command, which does not wait.
    followed: u64,
}

impl Steering {
    fn observe(&mut self, facts: &Facts) {
        // A primary's healthy time is reset, so the lead does not return to a member that has just handed over in order to stop.
        let followers = facts
            .reports
            .iter()
            .filter(|(id, _)| facts.primary != Some(**id) && facts.problem(**id).is_none());
        let healthy = followers.filter_map(|(id, report)| {
            let report = report.as_ref().filter(|report| !report.is_ineligible && !report.is_resigning)?;
            let known = self.healthy.get(id).filter(|(run, _)| *run == report.run);
            Some((*id, known.copied().unwrap_or((report.run, Instant::now()))))
        });
        self.healthy = healthy.collect();
        if facts.primary.is_some_and(|primary| facts.layout.lets_lead(primary)) {
            self.followed = facts.layout.policy.revision;
        }
    }

    /// A member in a better zone than this primary, which can take over without a long pause.
    fn successor(&self, facts: &Facts) -> Option<u64> {
        let layout = &facts.layout;
        // The promotions come first, so that the handover interrupts none.
        if facts.voters.difference(&layout.remote).count() < VOTERS_MIN {
            return None;
        }
        let is_commanded = self.followed != layout.policy.revision;
        // Until a switch is complete, every write needs the link.
        let is_switching = layout.remote.contains(&facts.own);
        let probation = if is_switching { facts.timing.patience() } else { facts.timing.probation() };
        let is_stable = |id: &u64| {
            self.healthy.get(id).is_some_and(|(_, since)| is_commanded || since.elapsed() >= probation)
        };
        let is_near = |id: &u64| facts.progress[id].lags_less_than(ZONE_HANDOVER_LAG_MAX);
        facts
            .successors()
            .into_iter()
            .find(|id| layout.rank(*id) < layout.rank(facts.own) && is_stable(id) && is_near(id))
    }
}
