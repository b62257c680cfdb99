//! Whether one replica set works. A node without a set counts as a set of one.

use std::sync::atomic::Ordering;

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Eviction, Fsync, Stats,
    internal::{Role, ScrubStats},
};

use super::HealthMonitor;
use crate::{
    node::{
        import_mode::ATTEMPT,
        replication::{Link, Upstream},
        report::{
            Status,
            finding::{
                Finding,
                Severity::{Bad, Note, Warn},
            },
            operations::Operation,
            set_state::{Guarantee, MemberState, Memory, SetState},
            sizing::Sizing,
        },
        topology::role::origin::REPLACED,
    },
    placement::FIRST,
};

impl HealthMonitor {
    /// As [`Memory::disk_room`]. Only the primary of a set knows it exactly. Waits for no disk.
    pub(crate) fn disk_room(&self) -> Option<u64> {
        self.storage.engine.disk_room()
    }

    /// The state of this node's set.
    pub(crate) fn set_state(&self) -> SetState {
        let stats = self.storage.stats();
        let mut state =
            if self.log.is_member() { self.state_of_member() } else { self.state_without_set(&stats) };
        let placement = self.topology.joined_placement();
        state.number = placement.as_ref().map(|placement| placement.own);
        let first_nodes = placement.iter().flat_map(|placement| placement.map.nodes(FIRST));
        state.first_nodes = first_nodes.map(|node| node.http.clone()).collect();
        state.is_primary = self.log.role() == Role::Primary;
        state.format_version = self.config.format_version();
        state.misses_first =
            self.topology.survey.answers().get(&Some(FIRST)).is_some_and(|first| first.is_silent);
        state.sizing = self.topology.sizing();
        state.operations = self.set_operations();
        state.memory = Memory {
            max_bytes: stats.max_bytes,
            bytes: stats.bytes,
            unevictable_bytes: self.unevictable_bytes(&stats),
            never_evicts: self.storage.eviction() == Eviction::NoEviction,
            has_evicted: self.storage.engine.has_evicted(),
            kept_resident: None,
            disk_room: self.disk_room(),
        };
        // An incomplete member forwards its reads.
        state.reads = state.writes || !self.log.is_incomplete();
        if self.storage.settings().allow_downgrade {
            state.guarantee = state.guarantee.min(Guarantee::Memory);
        }
        if let Some(cause) = &stats.halted {
            let kept = match self.storage.settings().fsync {
                Fsync::Always => "All acknowledged writes are on the disk.",
                _ => "The last writes before the error may be lost.",
            };
            let halted = Finding::new(Bad, "Writes are refused: the log has stopped after a disk error.")
                .because(cause);
            state.refuse_writes(halted.next(format!("{kept} Check the disk, then restart the server.")));
        }
        if let Some(why) = self.stuck_thread() {
            let stuck = Finding::new(Bad, "Requests hang: a thread of this server is stuck.").because(why);
            let stuck =
                stuck.next("Look for a long script or a hung disk. If it does not end, restart the server.");
            // The members of a set judge whether another one can take over.
            if self.log.is_member() {
                state.findings.push(stuck)
            } else {
                state.refuse_writes(stuck)
            }
            state.reads &= self.log.is_member();
        }
        let has_all_items =
            state.memory.never_evicts && stats.max_items.is_some_and(|max| stats.items >= max);
        if has_all_items || state.memory.is_full() {
            let full = Finding::new(
                Bad,
                "Writes are refused: the memory is full of entries that the eviction policy keeps.",
            );
            let full = match self.live.key_rules().never_evict.is_empty() {
                true => full,
                false => full.because("they include the keys that --never-evict protects"),
            };
            state.refuse_writes(
                full.next("Delete entries, or raise the limit. Reads and deletes still work."),
            );
        }
        self.judge_tier(&mut state);
        if !state.writes && !self.storage.engine.has_reserve() {
            let used_up = Finding::new(Bad, "Queues cannot drain: the reserve of consumers is used up.");
            state.findings.push(used_up.next("Add memory or disk space, whichever is full."));
        }
        if let Some((_, Status::Fail, why)) = self.topology.cluster_check() {
            state.reads = false;
            state.refuse_writes(Finding::new(Bad, "This replica set serves no key.").because(why));
        } else if let Some(why) = self.topology.conflict() {
            // The other sets relay this finding, so the set that may be replaced shows it too.
            let copies =
                Finding::new(Warn, "Writes may be lost: two copies of a replica set compete for its place.");
            state
                .findings
                .push(copies.because(why).next("Stop the outdated one before the other one fails."));
        }
        if let Some(successor) = self.topology.successor().filter(|_| self.log.is_member() && !state.writes) {
            let replaced = Finding::new(Bad, "This replica set takes no more writes.").because(REPLACED);
            // Before the advice to start the silent members, which must stay off.
            state.findings.insert(0, replaced.next(format!("Stop its members, and use {successor}.")));
        }
        if self.import_mode.has_stopped_writes() {
            let stopped = Finding::new(Warn, "Writes are stopped for the way back to Redis.");
            state.refuse_writes(
                stopped.next("Run `emberkeep go-back --copy`, or resume them with `--abort`."),
            );
        } else if self.import_mode.is_importing() && !self.import_mode.import_advances() {
            let stalled = Finding::new(Warn, "Writes are refused for an import, which does not advance.");
            state.refuse_writes(stalled.next("Read the output of `emberkeep import --follow`, and start it again if it has ended. `--abort` ends the import."));
        } else if self.import_mode.is_importing() {
            let importing = Finding::new(Warn, "Writes are refused: an import follows another server.");
            state.refuse_writes(importing.next(match self.import_mode.import().is_some_and(|import| import.notes.contains_key(ATTEMPT)) {
                true => "A cut-over has begun, so the source may refuse writes too. If it has ended, repeat it, or run `emberkeep import --abort`.",
                false => "End it with `emberkeep import --cut-over`, or with `--abort`.",
            }));
        }
        state.findings.extend(of_damage(&stats.scrub));
        state.findings.extend(state.sizing.as_ref().and_then(Sizing::finding));
        state
    }

    /// During a copy a member forwards requests to the source, so they work as well as they do there.
    fn state_of_member(&self) -> SetState {
        let view = self.log.set_view();
        let is_connected = |upstream: Upstream| matches!(upstream.link, Link::Copying(..) | Link::Following);
        let is_copying = view.relies_on_source && self.log.upstream().is_some_and(is_connected);
        let told = is_copying.then(|| self.state_of_upstream()).flatten();
        let Some(mut state) = told.filter(|told| told.is_primary) else { return view.state.clone() };
        state
            .findings
            .insert(0, Finding::new(Warn, "Not ready: this node is copying the data of its replica set."));
        state
    }

    fn state_without_set(&self, stats: &Stats) -> SetState {
        if self.log.role() == Role::Replica {
            return self.state_of_replica();
        }
        let guarantee = match self.storage.settings().fsync {
            Fsync::Always => Guarantee::Disk,
            Fsync::Interval | Fsync::Never => Guarantee::Os,
            Fsync::Off => Guarantee::Memory,
        };
        let mut state = SetState {
            reads: true,
            writes: true,
            guarantee,
            zones: self.topology.zones_without_set(),
            members: vec![MemberState {
                name: self.log.name(),
                zone: self.topology.zone().cloned(),
                is_primary: true,
                state: if stats.halted.is_some() { "halted" } else { "ready" }.to_owned(),
                ..MemberState::default()
            }],
            ..SetState::default()
        };
        if self.is_disk_hung.load(Ordering::Relaxed) {
            state.refuse_writes(
                Finding::new(Bad, "Writes hang: the disk does not complete them.").next("Check the disk."),
            );
        } else if stats.disk_full {
            let next = "Free some space on the disk of the data directory. Then writes work again. Reads work, and deletes while their reserve lasts.";
            state.refuse_writes(
                Finding::new(Bad, "Writes are refused: the disk is full. Acknowledged writes are safe.")
                    .next(next),
            );
        }
        state
    }

    /// The last answer of the primary that this node copies or follows.
    fn state_of_upstream(&self) -> Option<SetState> {
        let mut state = self.topology.survey.answers().get(&None).filter(|told| !told.is_silent)?.clone();
        for finding in &mut state.findings {
            *finding =
                finding.relayed("the upstream node", "reported upstream").run_at(state.primary.as_ref());
        }
        Some(state)
    }

    /// A plain replica forwards writes, so they work as well as on its primary.
    fn state_of_replica(&self) -> SetState {
        let told = self.state_of_upstream();
        let mut state =
            SetState { reads: true, ..told.unwrap_or(SetState { writes: true, ..SetState::default() }) };
        let upstream = self.log.upstream().map(|upstream| (upstream.link, upstream.primary));
        // Behind a broken link the chain may lead back to this node, and the findings would multiply in that ring.
        if !matches!(upstream, Some((Link::Following | Link::Copying(..), _))) {
            state.findings.clear();
        }
        match upstream {
            None => state
                .refuse_writes(Finding::new(Warn, "Writes are refused: this server is a read-only copy.")),
            Some((Link::Following, _)) if self.log.replication.follows_itself() => {
                // Each node only repeats the findings of the other, so they are outdated.
                state = SetState { reads: true, ..SetState::default() };
                let ring = Finding::new(
                    Bad,
                    "Writes are refused: the replicas follow each other, and none is the primary.",
                );
                let next =
                    "An interrupted handover leaves this state. Promote the node that was to take over:";
                state.refuse_writes(ring.next(next).run("promote THIS-NODE"));
            }
            Some((Link::Following, _)) => {}
            Some((Link::Copying(done, total), _)) => {
                let copying =
                    Finding::new(Note, "Not ready: this replica is copying the data of its primary.");
                state.findings.push(copying.next(format!("It has {done} of {total} bytes.")));
            }
            Some((Link::Refused(why) | Link::OtherData(why), primary)) => {
                let next = "That server answers, so remove the reason. Only if it has lost its data, stop it and promote this replica.";
                state.refuse_writes(of_old_data(&primary, why).next(next));
            }
            Some((Link::Connecting(why), primary)) => {
                let next = self.advice_without_primary();
                state.refuse_writes(of_old_data(&primary, why).next(next).run("promote --force THIS-NODE"));
            }
        }
        state
    }

    /// The words before the command that promotes a read replica whose primary does not answer.
    fn advice_without_primary(&self) -> String {
        if let Some(at) = self.topology.successor() {
            return format!(
                "{at} has replaced the primary. If it takes writes, restart this replica with --replica-of {at}. Only if no \
                 server does, promote this replica:"
            );
        }
        match self.topology.sources().is_some_and(|sources| !sources.nodes.is_empty()) {
            true => "Other nodes may still take writes. Only if all of them are lost for good, promote this replica:",
            false => "If the primary is lost for good, promote this replica:",
        }
        .to_owned()
    }

    pub(crate) fn own_operations(&self) -> Vec<Operation> {
        self.operations.list().into_iter().map(|own| Operation { node: self.log.name(), ..own }).collect()
    }

    /// The operations of all members of this set that answer.
    pub(super) fn set_operations(&self) -> Vec<Operation> {
        [self.own_operations(), self.log.set_view().operations.clone()].concat()
    }

    /// The operations of the whole cluster, also of sets that have no slots yet.
    pub(crate) fn all_operations(&self) -> Vec<Operation> {
        let mut all = self.set_operations();
        all.extend(
            self.topology.survey.answers().range(Some(0)..).flat_map(|(_, state)| state.operations.clone()),
        );
        all
    }
}

fn of_old_data(primary: &Address, why: String) -> Finding {
    Finding::new(Warn, format!("Old data: this replica no longer receives writes from {primary}."))
        .because(why)
}

fn of_damage(stats: &ScrubStats) -> Option<Finding> {
    let finding = match stats.is_damaged() {
        true => Finding::new(Bad, "At risk: the disk has damaged a file of this server. Do not kill it.")
            .next("All data is still in memory, and a new snapshot repairs the file."),
        false => Finding::new(Warn, "Safe, but the disk has damaged a file. It is repaired.")
            .next("Check the disk: it may fail again."),
    };
    Some(finding.because(stats.last_damage.as_ref()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::replication::{Order, view::SetView};

    #[test]
    fn a_copying_member_repeats_only_the_verdict_of_a_connected_primary() {
        let (monitor, source) = (HealthMonitor::simulated(), || "localhost:1".parse().unwrap());
        monitor.log.replication.set_view(SetView { relies_on_source: true, ..SetView::default() });
        monitor.log.replication.order(Order::Follow(source()));
        let takes_writes = |link, is_primary| {
            monitor.log.replication.report(&source(), |upstream| upstream.link = link);
            monitor
                .topology
                .survey
                .record(None, SetState { writes: true, is_primary, ..SetState::default() });
            monitor.state_of_member().writes
        };
        assert!(takes_writes(Link::Copying(1, 2), true));
        assert!(!takes_writes(Link::Copying(1, 2), false));
        assert!(!takes_writes(Link::Connecting("timed out".to_owned()), true));
    }

    #[test]
    fn a_full_disk_stops_writes_and_damage_is_urgent_until_it_is_repaired() {
        let monitor = HealthMonitor::simulated();
        let full = monitor.state_without_set(&Stats { disk_full: true, ..monitor.storage.stats() });
        assert!(
            full.reads && !full.writes && full.findings[0].sentence.contains("the disk is full"),
            "{full:?}"
        );
        let damage = |repaired| ScrubStats {
            damaged: 1,
            repaired,
            last_damage: Some("why".into()),
            ..ScrubStats::default()
        };
        assert_eq!([0, 1].map(|repaired| of_damage(&damage(repaired)).unwrap().level), [Bad, Warn]);
    }
}
