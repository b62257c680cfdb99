//! Whether one replica set works. A node without a set counts as a set of one.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use emberkeep_client::Address;
use emberkeep_storage::{Eviction, Fsync, Role, ScrubStats, Stats};
use serde::{Deserialize, Serialize};

use super::finding::{
    Finding,
    Severity::{Bad, Note, Warn},
};
use crate::{
    node::{
        Node, Status,
        operations::Operation,
        replication::{Link, Upstream},
        sizing::Sizing,
    },
    placement::zone_policy::ZoneState,
    sync::{Mutex, MutexGuard},
};

/// How long a status waits for the first answer of a set.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(4);
const POLL: Duration = Duration::from_millis(20);

/// Where a write is at least when it is acknowledged, the weakest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Guarantee {
    /// The set does not answer, or runs an earlier release.
    #[default]
    Unknown,
    /// In the memory of one process.
    Memory,
    /// In the memory of a quorum.
    QuorumMemory,
    /// In the page cache of one machine.
    Os,
    /// On one disk.
    Disk,
    /// On the disks of a quorum.
    Quorum,
}

impl Guarantee {
    /// Its name in JSON.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().expect("it is a name").to_owned()
    }

    /// What it may lose. `has_copies`: the operator has reason to expect more than one disk.
    pub(super) fn risk(self, has_copies: bool) -> Option<Finding> {
        let (sentence, next) = match self {
            Guarantee::Unknown => (
                "The durability of some writes is not known.",
                "A node of an earlier release does not report it.",
            ),
            Guarantee::Memory => (
                "Not stored: confirmed writes can be lost when one server stops.",
                "Its flags allow writes that are only in its memory.",
            ),
            Guarantee::QuorumMemory => (
                "Not stored: all data is lost if most nodes stop together.",
                "The nodes run with --memory-only.",
            ),
            Guarantee::Os => (
                "Safe if the server crashes, but a power cut can lose the last writes.",
                "With --fsync always it would lose nothing.",
            ),
            Guarantee::Disk if has_copies => (
                "Some confirmed writes are on one disk only: the loss of that node can lose them.",
                "A set has only one node, or runs with --min-write-level one.",
            ),
            Guarantee::Disk | Guarantee::Quorum => return None,
        };
        Some(Finding::new(Note, sentence).next(next))
    }
}

/// What a node says about its set. Unknown fields are ignored, and missing ones claim nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SetState {
    pub reads: bool,
    pub writes: bool,
    pub guarantee: Guarantee,
    pub survives_failures: usize,
    pub findings: Vec<Finding>,
    /// The node that says this is the primary.
    pub is_primary: bool,
    pub memory: Memory,
    pub format_version: u16,
    pub zones: ZoneState,
    pub sizing: Option<Sizing>,
    pub operations: Vec<Operation>,
    /// No node of the set has answered.
    #[serde(skip)]
    pub is_silent: bool,
    /// The address of the primary, if it has answered.
    #[serde(skip)]
    pub primary: Option<Address>,
}

/// How full a set is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Memory {
    pub max_bytes: Option<u64>,
    pub bytes: u64,
    pub unevictable_bytes: u64,
    pub never_evicts: bool,
    /// With a tier: the bytes that can neither spill nor be evicted, and their limit.
    pub kept_resident: Option<(u64, u64)>,
    /// By how much `bytes` can grow before the set refuses producers for lack of disk space. `None`: no limit is known.
    pub disk_room: Option<u64>,
}

impl SetState {
    pub fn refuse_writes(&mut self, why: Finding) {
        (self.writes, self.survives_failures) = (false, 0);
        self.findings.push(why);
    }
}

/// The last answers of the other sets by their numbers, and under `None` that of the primary which this node copies.
#[derive(Debug, Default)]
pub(crate) struct Survey(Mutex<BTreeMap<Option<u16>, SetState>>);

impl Survey {
    pub fn answers(&self) -> MutexGuard<'_, BTreeMap<Option<u16>, SetState>> {
        self.0.lock()
    }
}

impl Node {
    /// The other sets that own slots. `None`: it was not asked yet.
    pub(crate) fn other_sets(&self) -> Vec<(u16, Option<SetState>)> {
        let Some(placement) =
            self.placement().filter(|placement| !placement.is_awaited() && !self.is_detached())
        else {
            return vec![];
        };
        let answers = self.survey.answers();
        let others = placement
            .map
            .sets
            .iter()
            .filter(|(number, set)| **number != placement.own && !set.slots.is_empty());
        others.map(|(number, _)| (*number, answers.get(&Some(*number)).cloned())).collect()
    }

    /// Waits, just after a startup or a join, until every set was asked.
    pub(crate) async fn until_surveyed(&self) {
        let all = async {
            while self.other_sets().iter().any(|(_, state)| state.is_none()) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(FIRST_ANSWER_MAX, all).await.ok();
    }

    /// As [`Memory::disk_room`]. Only the primary of a set knows it exactly. Waits for no disk.
    pub(crate) fn disk_room(&self) -> Option<u64> {
        self.engine.disk_room()
    }

    /// The state of this node's set.
    pub(crate) fn set_state(&self) -> SetState {
        let stats = self.stats();
        let mut state =
            if self.is_member() { self.state_of_member() } else { self.state_without_set(&stats) };
        state.is_primary = self.role() == Role::Primary;
        state.format_version = self.format_version();
        state.sizing = self.sizing();
        state.operations = self.set_operations();
        state.memory = Memory {
            max_bytes: stats.max_bytes,
            bytes: stats.bytes,
            unevictable_bytes: self.unevictable_bytes(&stats),
            never_evicts: self.eviction() == Eviction::NoEviction,
            kept_resident: None,
            disk_room: self.disk_room(),
        };
        // An incomplete member forwards its reads.
        state.reads = state.writes || !self.is_incomplete();
        if self.settings().allow_downgrade {
            state.guarantee = state.guarantee.min(Guarantee::Memory);
        }
        if let Some(cause) = &stats.halted {
            let kept = match self.settings().fsync {
                Fsync::Always => "All confirmed writes are on the disk.",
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
            if self.is_member() {
                state.findings.push(stuck)
            } else {
                state.refuse_writes(stuck)
            }
            state.reads &= self.is_member();
        }
        let has_all_items =
            state.memory.never_evicts && self.settings().max_items.is_some_and(|max| stats.items >= max);
        if has_all_items
            || stats.max_bytes.is_some_and(|max| state.memory.unevictable_bytes >= max - max / 1000)
        {
            let full = Finding::new(
                Bad,
                "Writes are refused: the memory is full of entries that the eviction policy keeps.",
            );
            state.refuse_writes(
                full.next("Delete entries, or raise the limit. Reads and deletes still work."),
            );
        }
        self.judge_tier(&mut state);
        if !state.writes && !self.engine.has_reserve() {
            let used_up = Finding::new(Bad, "Queues cannot drain: the reserve of consumers is used up.");
            state.findings.push(used_up.next("Add memory or disk space, whichever is full."));
        }
        if let Some((_, Status::Fail, why)) = self.cluster_check() {
            state.reads = false;
            state.refuse_writes(Finding::new(Bad, "This replica set serves no key.").because(why));
        }
        if self.has_stopped_writes() {
            let stopped = Finding::new(Warn, "Writes are stopped for the way back to Redis.");
            state.refuse_writes(
                stopped.next("Run `emberkeep go-back --copy`, or resume them with `--abort`."),
            );
        } else if self.is_importing() && !self.import_advances() {
            let stalled = Finding::new(Warn, "Writes are refused for an import, which does not advance.");
            state.refuse_writes(stalled.next("Read the output of `emberkeep import --follow`, and start it again if it has ended. `--abort` ends the import."));
        } else if self.is_importing() {
            let importing = Finding::new(Warn, "Writes are refused: an import follows another server.");
            state.refuse_writes(importing.next(match self.import().is_some_and(|import| import.notes.contains_key(crate::node::import_mode::ATTEMPT)) {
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
        let view = self.set_view();
        let is_connected = |upstream: Upstream| matches!(upstream.link, Link::Copying(..) | Link::Following);
        let is_copying = view.relies_on_source && self.upstream().is_some_and(is_connected);
        let told = is_copying.then(|| self.state_of_upstream()).flatten();
        let Some(mut state) = told.filter(|told| told.is_primary) else { return view.state.clone() };
        state
            .findings
            .insert(0, Finding::new(Warn, "Not ready: this node is copying the data of its replica set."));
        state
    }

    fn state_without_set(&self, stats: &Stats) -> SetState {
        if self.role() == Role::Replica {
            return self.state_of_replica();
        }
        let guarantee = match self.settings().fsync {
            Fsync::Always => Guarantee::Disk,
            Fsync::Interval | Fsync::Never => Guarantee::Os,
            Fsync::Off => Guarantee::Memory,
        };
        let mut state = SetState {
            reads: true,
            writes: true,
            guarantee,
            zones: self.zones_without_set(),
            ..SetState::default()
        };
        if self.is_disk_hung.load(Ordering::Relaxed) {
            state.refuse_writes(
                Finding::new(Bad, "Writes hang: the disk does not complete them.").next("Check the disk."),
            );
        } else if stats.disk_full {
            let next = "Free some space on the disk of the data directory. Then writes work again. Reads work, and deletes while their reserve lasts.";
            state.refuse_writes(
                Finding::new(Bad, "Writes are refused: the disk is full. Confirmed writes are safe.")
                    .next(next),
            );
        }
        state
    }

    /// The last answer of the primary that this node copies or follows.
    fn state_of_upstream(&self) -> Option<SetState> {
        let mut state = self.survey.answers().get(&None).filter(|told| !told.is_silent)?.clone();
        for finding in &mut state.findings {
            (finding.sentence, finding.run) = (format!("The primary reports: {}", finding.sentence), None);
        }
        Some(state)
    }

    /// A plain replica forwards writes, so they work as well as on its primary.
    fn state_of_replica(&self) -> SetState {
        let told = self.state_of_upstream();
        let mut state =
            SetState { reads: true, ..told.unwrap_or(SetState { writes: true, ..SetState::default() }) };
        match self.upstream().map(|upstream| (upstream.link, upstream.primary)) {
            None => state
                .refuse_writes(Finding::new(Warn, "Writes are refused: this server is a read-only copy.")),
            Some((Link::Following, _)) => {}
            Some((Link::Copying(done, total), _)) => {
                let copying =
                    Finding::new(Note, "Not ready: this replica is copying the data of its primary.");
                state.findings.push(copying.next(format!("It has {done} of {total} bytes.")));
            }
            Some((Link::Connecting(why) | Link::Refused(why) | Link::OtherData(why), primary)) => {
                let old = Finding::new(
                    Warn,
                    format!("Old data: this replica no longer receives writes from {primary}."),
                )
                .because(why);
                state.refuse_writes(
                    old.next("If the primary is lost for good, promote this replica:")
                        .run("promote THIS-NODE"),
                );
            }
        }
        state
    }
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
        let (node, source) = (Node::simulated(), || "localhost:1".parse().unwrap());
        node.replication.set_view(SetView { relies_on_source: true, ..SetView::default() });
        node.replication.order(Order::Follow(source()));
        let takes_writes = |link, is_primary| {
            node.replication.report(&source(), |upstream| upstream.link = link);
            node.survey.answers().insert(None, SetState { writes: true, is_primary, ..SetState::default() });
            node.state_of_member().writes
        };
        assert!(takes_writes(Link::Copying(1, 2), true));
        assert!(!takes_writes(Link::Copying(1, 2), false));
        assert!(!takes_writes(Link::Connecting("timed out".to_owned()), true));
    }

    #[test]
    fn a_full_disk_stops_writes_and_damage_is_urgent_until_it_is_repaired() {
        let node = Node::simulated();
        let full = node.state_without_set(&Stats { disk_full: true, ..node.stats() });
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
