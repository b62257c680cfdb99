//! Reports a switch and a recovery as operations, and ends the wait for a recovery that does not continue.

use crate::{
    node::operations::{Kind, Progress, UNDO_AFTER},
    replica_set::{handlers::PeerHandlers, health::view::Facts},
};

/// The command that finishes an interrupted recovery.
pub(crate) fn recover_again(zone: &str) -> String {
    format!("cluster recover --zone {zone} --accept-data-loss --url THIS-NODE")
}

#[derive(Debug)]
pub(super) struct Reporter {
    /// The last revision of the policy under which the lead was in its zone. A later failover is no switch.
    reached: u64,
    recovery: Option<Progress>,
    switch: Option<Switch>,
}

#[derive(Debug)]
struct Switch {
    progress: Progress,
    revision: u64,
    /// The number of voters, which each step changes.
    voters: usize,
    /// The smallest lag of the new zone since the last step.
    lag_bytes: u64,
}

impl Reporter {
    pub(super) fn new(revision: u64) -> Reporter {
        Reporter { reached: revision, recovery: None, switch: None }
    }

    pub(super) fn follow_recovery(&mut self, handlers: &PeerHandlers) {
        let node = &handlers.node;
        let problem = if handlers.is_stopped_for_recovery() {
            "it has stopped, and waits for the next step"
        } else if node.topology().pending_recovery(handlers.consensus.id()).is_some()
            && !handlers.data.is_copying()
        {
            "its new set has no primary; if the old site is back, empty this node and add it there instead"
        } else {
            self.recovery = None;
            return;
        };
        let zone = handlers.layout().zones.remove(&handlers.consensus.id());
        let zone = zone.or_else(|| node.topology().zone().cloned()).unwrap_or_default();
        let begin = || {
            node.monitor()
                .operations
                .begin(Kind::Recovery, format!("recovering {} in zone {zone}", node.log().name()))
        };
        self.recovery.get_or_insert_with(begin).block(problem, Some(recover_again(&zone)));
        // The startup finds out whether the recovery has taken place.
        if node.topology().since_recovery_step().is_some_and(|idle| idle > UNDO_AFTER)
            && !node.topology().is_restart_requested()
        {
            tracing::warn!("the recovery does not continue, so this member restarts");
            node.topology().request_restart();
        }
    }

    pub(super) fn follow_switch(&mut self, handlers: &PeerHandlers, facts: &Facts) {
        let (layout, voters) = (&facts.layout, facts.voters.len());
        let (policy, revision) = (&layout.policy, layout.policy.revision);
        if facts.primary.is_some_and(|primary| layout.lets_lead(primary)) {
            self.reached = revision;
        }
        let is_commanded = self.reached != revision;
        let leaving = layout.remote.intersection(&facts.voters).next().or(is_commanded.then_some(&facts.own));
        let Some(leaving) = leaving.filter(|_| facts.primary == Some(facts.own)) else {
            self.switch = None;
            return;
        };
        self.switch.take_if(|switch| switch.revision != revision);
        let switch = self.switch.get_or_insert_with(|| {
            let description = format!("switching the zones ({policy})");
            Switch {
                progress: handlers.node.monitor().operations.begin(Kind::ZoneSwitch, description),
                revision,
                voters,
                lag_bytes: u64::MAX,
            }
        });
        let members = facts.zone_state(&facts.assessment()).members;
        let coming = members.iter().filter(|member| policy.lets_lead(member.zone.as_ref()));
        let lag_bytes = coming.filter_map(|member| Some(member.lag?.1)).max().unwrap_or_default();
        switch.progress.set_bytes(0, Some(lag_bytes));
        if switch.voters != voters || lag_bytes < switch.lag_bytes {
            (switch.voters, switch.lag_bytes) = (voters, lag_bytes);
            switch.progress.advance();
            switch.progress.unblock();
        }
        let back = layout.zones.get(leaving).map(|zone| format!("cluster switch {zone} --url THIS-NODE"));
        if let Some(problem) = policy.refusal(&members).or_else(|| policy.pending(&members)) {
            switch.progress.block(problem, back);
        }
    }
}
