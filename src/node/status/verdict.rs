//! The one verdict on the whole cluster, as this node sees it. `/health`, `cluster status`, the metrics, the log and the dashboard
//! render it. The overview also adds a member that has just refused its connection.
//!
//! The verdict combines the state of this node's own set (`set_state`), the states that the other sets report
//! (`cluster::survey`), and the health checks of this node.

use std::{fmt, sync::Arc, time::Duration};

use emberkeep_storage::internal::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HealthMonitor, health::Health};
use crate::{
    node::report::{
        Status,
        finding::{
            Finding,
            Severity::{self, Bad, Note, Warn},
        },
        operations::Operation,
        set_state::{Guarantee, SetState, nearly_fills},
    },
    placement::FIRST,
};

/// How often the verdict is checked for the log. A finding is logged when two checks in a row have it, so a failover is not.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Whether every key can be read and written, and how safe it is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("required" = []))]
pub(crate) struct Verdict {
    /// The level of the first finding.
    pub level: Severity,
    /// Every slot has a node that serves reads. While its set has no primary, only those that accept old values work.
    pub reads: bool,
    pub writes: bool,
    /// The weakest guarantee of all sets.
    pub guarantee: Guarantee,
    /// How many more nodes may fail, whichever they are, before some key cannot be written.
    #[schemars(with = "i32")]
    pub survives_failures: usize,
    /// The findings, worst first. Never empty.
    pub findings: Vec<Finding>,
}

/// The worst finding and the facts, in one line.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verdict { reads, writes, guarantee, survives_failures, findings, .. } = self;
        findings.iter().take(1).try_for_each(|worst| write!(f, "{worst} "))?;
        write!(
            f,
            "reads={reads} writes={writes} guarantee={} survives_failures={survives_failures}",
            guarantee.name()
        )
    }
}

impl HealthMonitor {
    pub(crate) fn verdict(&self) -> Verdict {
        self.verdict_with(&self.health())
    }

    /// The verdict, for a caller that has run the health checks.
    pub(crate) fn verdict_with(&self, health: &Health) -> Verdict {
        let SetState {
            mut reads,
            mut writes,
            mut guarantee,
            mut survives_failures,
            mut findings,
            memory,
            ..
        } = self.set_state();
        let (is_set_explained, mut weakest) = (findings.iter().any(|finding| finding.level >= Warn), None);
        let others = self.topology.other_sets();
        findings.extend(self.zone_findings());
        findings.extend(self.of_new_set());
        for (number, state) in &others {
            findings.extend(of_other_set(*number, state.as_ref()));

            let state = state.clone().unwrap_or_default();
            findings.extend(of_other_memory(*number, &state));
            findings.extend(self.of_lost_address(*number, &state));
            (reads, writes) = (reads && state.reads, writes && state.writes);
            survives_failures = survives_failures.min(state.survives_failures);
            if state.guarantee < guarantee {
                (guarantee, weakest) = (state.guarantee, Some(*number));
            }
        }
        findings.extend(self.all_operations().iter().filter_map(Operation::finding));
        let is_cluster_explained =
            others.iter().any(|(_, state)| state.as_ref().is_some_and(|state| !state.writes));
        let conflict = self.topology.conflict();
        let is_explained = |name: &str, text: &str| match name {
            "log" | "threads" | "scrub" | "zones" | "import" => true,
            "disk" | "writes" | "members" | "primary" => is_set_explained,
            "memory" => memory.is_full(),
            "cluster" => is_cluster_explained || !reads || conflict.as_deref() == Some(text),
            _ => false,
        };
        let failed = health
            .checks
            .iter()
            .filter(|(name, status, text)| *status != Status::Ok && !is_explained(name, text));
        findings.extend(failed.map(|(name, status, text)| of_check(name, *status, text)));
        if writes || findings.is_empty() {
            let has_copies = self.log.is_member()
                || others
                    .iter()
                    .any(|(_, state)| state.as_ref().is_some_and(|state| state.guarantee > guarantee));
            findings.extend(guarantee.risk(has_copies).map(|risk| match weakest {
                Some(number) => risk.because(format!("this applies to the keys of replica set {number}")),
                None => risk,
            }));
        }
        if findings.is_empty() {
            findings.push(self.all_is_well(guarantee, others.is_empty()));
        }
        if memory.has_evicted
            || others.iter().any(|(_, state)| state.as_ref().is_some_and(|state| state.memory.has_evicted))
        {
            findings.push(self.of_eviction());
        }
        findings.sort_by_key(|finding| finding.rank(writes));
        if !writes
            || findings[0].level == Bad
            || matches!(guarantee, Guarantee::Memory | Guarantee::QuorumMemory)
        {
            findings.iter_mut().for_each(Finding::withdraw_safety);
        }
        Verdict { level: findings[0].level, reads, writes, guarantee, survives_failures, findings }
    }

    /// A cache is meant to evict, so this finding leaves the level of the verdict as it is.
    fn of_eviction(&self) -> Finding {
        let next = match self.live.key_rules().never_evict.is_empty() {
            true => {
                "To keep sessions, locks or counters, name their prefixes in --never-evict, or use --eviction noeviction."
            }
            false => "Keys with a prefix of --never-evict are kept.",
        };
        Finding::new(Severity::Ok, "The cache has reached a limit, and has evicted keys.").next(next)
    }

    /// The finding of a first set that another set cannot find, or knows by other nodes, as after a promotion. Only the first set
    /// announces addresses, so this does not heal.
    fn of_lost_address(&self, number: u16, state: &SetState) -> Option<Finding> {
        let placement = self.topology.placement()?;
        let is_first = placement.own == FIRST && (self.log.is_member() || self.log.role() == Role::Primary);
        (is_first && state.misses(placement.map.nodes(FIRST))).then(|| {
            Finding::new(Warn, format!("Replica set {number} does not reach this set, so its clients miss some keys.")).next(
                "Check the network. If the first set was replaced or moved, restart the nodes of that set with --join and the address of the current one.",
            )
        })
    }

    /// The finding for a set that has no slots yet, and cannot take them.
    fn of_new_set(&self) -> Option<Finding> {
        let (placement, answers) = (self.topology.placement()?, self.topology.survey.answers());
        let mut new = placement.map.sets.iter().filter(|(_, set)| set.weight > 0 && set.slots.is_empty());
        new.find_map(|(number, _)| {
            let state = answers.get(&Some(*number)).filter(|state| state.reads && !state.writes)?;
            let why = state.worst_finding()?;
            Some(
                Finding::new(Warn, format!("Safe, but replica set {number} cannot take its slots."))
                    .because(why.cause(reporter(state))),
            )
        })
    }

    fn all_is_well(&self, guarantee: Guarantee, is_only_set: bool) -> Finding {
        let (disks, nodes) = self.log.replication.acks();
        let place = match guarantee {
            _ if self.log.role() == Role::Replica && !self.log.is_member() => {
                let sentence =
                    "Safe: this replica follows its primary, and has a copy of the data on its own disk.";
                return Finding::new(Severity::Ok, sentence);
            }
            Guarantee::Quorum if is_only_set => format!(" of {disks} of {nodes} nodes"),
            Guarantee::Quorum => " of most nodes of its replica set".to_owned(),
            _ => String::new(),
        };
        Finding::new(Severity::Ok, format!("Safe: every acknowledged write is on the disk{place}."))
    }

    /// The log has no table of nodes, so an outage is logged with the error of each member.
    fn log_finding(&self, finding: &Finding) {
        let view = self.log.set_view();
        let is_outage = view.state.worst_finding() == Some(finding);
        match view.trouble.as_ref().filter(|_| is_outage) {
            Some(trouble) => tracing::warn!("{} ({})", finding.sentence, trouble.why),
            None => tracing::warn!("{finding}"),
        }
    }

    /// Logs the first eviction, each warning of the verdict when it begins, and the end of the last one. Never returns.
    pub(crate) async fn log_verdicts(self: Arc<Self>) {
        let (mut before, mut logged, mut has_evicted) = (Vec::new(), Vec::new(), false);
        loop {
            tokio::time::sleep(LOG_EVERY).await;
            if !has_evicted && self.storage.engine.has_evicted() {
                has_evicted = true;
                let (Finding { sentence, next, .. }, policy) =
                    (self.of_eviction(), self.storage.policy().name());
                tracing::warn!(
                    policy,
                    "{sentence} {} Later evictions are not logged.",
                    next.unwrap_or_default()
                );
            }
            let Verdict { mut findings, level, .. } = self.verdict();
            if level < Warn && !logged.is_empty() {
                tracing::info!("the warnings have ended. {}", findings[0].sentence);
            }
            findings.retain(|finding| finding.level >= Warn);
            let lasting = findings.iter().filter(|finding| before.contains(&finding.sentence));
            lasting
                .clone()
                .filter(|finding| !logged.contains(&finding.sentence))
                .for_each(|finding| self.log_finding(finding));
            if findings.is_empty() || lasting.clone().next().is_some() {
                logged = lasting.map(|finding| finding.sentence.clone()).collect();
            }
            before = findings.into_iter().map(|finding| finding.sentence).collect();
        }
    }
}

/// The finding for another set. `state` is `None` if the set was not asked yet.
fn of_other_set(number: u16, state: Option<&SetState>) -> Option<Finding> {
    let Some(state) = state else {
        return Some(Finding::new(Warn, format!("The state of replica set {number} is not known yet.")));
    };
    let worst = state.worst_finding()?.about(reporter(state)).run_at(state.primary.as_ref());
    let sentence = match worst.level {
        _ if state.is_silent => format!("Some keys are unavailable: replica set {number} does not answer."),
        _ if !state.reads => format!("Some keys are unavailable: replica set {number} serves none."),
        _ if !state.writes => format!("Some keys cannot be written: replica set {number} takes no writes."),
        Bad | Warn => return Some(worst.relayed(reporter(state), &format!("replica set {number}"))),
        _ => return None,
    };
    Some(Finding { sentence, reason: Some(worst.cause(reporter(state))), ..worst })
}

/// The health check `memory` of another set, which warns before that set refuses writes.
fn of_other_memory(number: u16, state: &SetState) -> Option<Finding> {
    let (bytes, max) = (state.memory.unevictable_bytes, state.memory.max_bytes?);
    (state.writes && nearly_fills(bytes, max)).then(|| {
        let why = format!("nearly full of entries that cannot be evicted, bytes={bytes} max={max}");
        of_check("memory", Status::Warn, &why).relayed(reporter(state), &format!("replica set {number}"))
    })
}

/// Describes the node that has reported the state of another set.
fn reporter(state: &SetState) -> &'static str {
    if state.is_primary { "the primary" } else { "a replica" }
}

/// The finding for a failed health check that no other finding covers.
fn of_check(name: &str, status: Status, text: &str) -> Finding {
    match name {
        "serving" => Finding::new(Note, "The server is shutting down. It completes its writes first."),
        "snapshot" => Finding::new(Warn, "Safe, but snapshots fail or are late.")
            .because(text)
            .next("The log grows, and a restart takes longer than usual. Check the free disk space, and the messages of the server."),
        "memory" => Finding::new(Warn, "Safe, but the memory is nearly full.")
            .because(text)
            .next("Delete entries or raise the limit, before writes are refused."),
        _ if status == Status::Fail => Finding::new(Bad, format!("The check `{name}` of this server fails.")).because(text),
        _ => Finding::new(Warn, format!("The check `{name}` of this server warns.")).because(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::{Advertised, Map, Placement};

    fn relay(writes: bool, findings: Vec<Finding>) -> Finding {
        let state = SetState { reads: true, writes, is_primary: true, findings, ..SetState::default() };
        of_other_set(2, Some(&state)).unwrap()
    }

    #[test]
    fn a_finding_of_another_set_is_not_nested_and_not_about_this_node() {
        let found = relay(true, vec![Finding::new(Warn, "Safe, but this node is slow.").because("why")]);
        assert_eq!(found.to_string(), "Safe, but the primary is slow (replica set 2). (why)");
        assert_eq!(found.relayed("the primary", "replica set 2"), found);
    }

    #[test]
    fn the_first_set_warns_of_a_set_whose_map_lists_only_other_nodes_for_it() {
        let monitor = HealthMonitor::simulated();
        let own = Advertised { http: "own:1".parse().unwrap(), resp: None };
        let placement =
            Placement { own: FIRST, map: Map::of_one("data".into(), vec![own]), frozen: [].into() };
        drop(monitor.topology.change_placement(|stored| Ok(stored.replace(placement))).unwrap());
        let warns = |first_nodes: Vec<_>| {
            monitor.of_lost_address(2, &SetState { first_nodes, ..SetState::default() }).is_some()
        };
        let listed = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
        assert!(warns(listed(&["other:1"])));
        assert!(!warns(listed(&["other:1", "own:1"])) && !warns(listed(&[])));
        assert_eq!(monitor.set_state().first_nodes, listed(&["own:1"]));
    }

    #[test]
    fn the_reason_for_refused_writes_is_never_a_claim_of_safety() {
        let findings = ["Safe, but a zone is late.", "Writes wait: the nodes are electing."];
        let found = relay(false, findings.map(|sentence| Finding::new(Warn, sentence)).into());
        assert_eq!(found.reason.unwrap(), "the nodes are electing");
    }
}
