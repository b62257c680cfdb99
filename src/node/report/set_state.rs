//! The state that a node reports for its replica set, and the last such reports of other sets.

use std::collections::BTreeMap;

use emberkeep_client::internal::Address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{
    finding::{Finding, Severity::Note},
    operations::Operation,
    sizing::Sizing,
};
use crate::placement::{Advertised, zone_policy::ZoneState};

/// The minimum durability of an acknowledged write, the weakest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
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
    /// The name of the guarantee in JSON.
    pub(crate) fn name(self) -> String {
        serde_json::json!(self).as_str().expect("it is a name").to_owned()
    }

    /// Describes what this guarantee may lose. `has_copies`: the operator has reason to expect more than one disk.
    pub(crate) fn risk(self, has_copies: bool) -> Option<Finding> {
        let (sentence, next) = match self {
            Guarantee::Unknown => (
                "The durability of some writes is not known.",
                "A node of an earlier release does not report it.",
            ),
            Guarantee::Memory => (
                "Not stored: acknowledged writes can be lost when one server stops.",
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
                "Some acknowledged writes are on one disk only: the loss of that node can lose them.",
                "A set has only one node, or runs with --min-write-level one.",
            ),
            Guarantee::Disk | Guarantee::Quorum => return None,
        };
        Some(Finding::new(Note, sentence).next(next))
    }
}

/// The state that a node reports for its set. Unknown fields are ignored, and missing ones claim nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SetState {
    /// The number of the set in its cluster.
    pub number: Option<u16>,
    pub reads: bool,
    pub writes: bool,
    pub guarantee: Guarantee,
    pub survives_failures: usize,
    pub findings: Vec<Finding>,
    /// The reporting node is the primary.
    pub is_primary: bool,
    pub memory: Memory,
    pub format_version: u16,
    pub zones: ZoneState,
    pub sizing: Option<Sizing>,
    pub operations: Vec<Operation>,
    /// The last known members.
    pub members: Vec<MemberState>,
    /// No node of the set has answered.
    #[serde(skip)]
    pub is_silent: bool,
    /// The first set does not answer the reporting node at the addresses in its map.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub misses_first: bool,
    /// Those addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_nodes: Vec<Address>,
    /// The address of the primary, if it has answered.
    #[serde(skip)]
    pub primary: Option<Address>,
}

/// A member as its set judges it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberState {
    pub name: String,
    /// `None` for a node without a set, which may not know its address.
    pub url: Option<String>,
    pub zone: Option<String>,
    pub is_primary: bool,
    pub votes: bool,
    /// The name of the state, as in `cluster status`.
    pub state: String,
    pub problem: Option<String>,
    pub lag_ms: Option<u64>,
}

/// How full a set is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Memory {
    pub max_bytes: Option<u64>,
    pub bytes: u64,
    pub unevictable_bytes: u64,
    pub never_evicts: bool,
    /// The set has evicted a key since the reporting node started.
    pub has_evicted: bool,
    /// With a tier: the bytes that can neither spill nor be evicted, and their limit.
    pub kept_resident: Option<(u64, u64)>,
    /// By how much `bytes` can grow before the set refuses producers for lack of disk space. `None`: no limit is known.
    pub disk_room: Option<u64>,
}

impl Memory {
    /// Whether entries that cannot be evicted leave no room for writes.
    pub(crate) fn is_full(&self) -> bool {
        self.max_bytes.is_some_and(|max| self.unevictable_bytes >= max - max / 1000)
    }
}

/// Whether this many bytes are over nine tenths of a limit.
pub(crate) fn nearly_fills(bytes: u64, max: u64) -> bool {
    bytes > max / 10 * 9
}

impl SetState {
    pub(crate) fn worst_finding(&self) -> Option<&Finding> {
        self.findings.iter().min_by_key(|finding| finding.rank(self.writes))
    }

    /// Whether the reporting set does not reach the first set that has these `nodes`.
    pub(crate) fn misses(&self, nodes: &[Advertised]) -> bool {
        let knows_others = !nodes.is_empty()
            && !self.first_nodes.is_empty()
            && nodes.iter().all(|node| !self.first_nodes.contains(&node.http));
        self.misses_first || knows_others
    }

    pub(crate) fn refuse_writes(&mut self, why: Finding) {
        (self.writes, self.survives_failures) = (false, 0);
        self.findings.push(why);
    }
}

/// The last answers of the other sets by their numbers, and under `None` that of the primary which this node copies.
#[derive(Debug, Default)]
pub(crate) struct Survey(watch::Sender<Answers>);

type Answers = BTreeMap<Option<u16>, SetState>;

impl Survey {
    pub(crate) fn answers(&self) -> watch::Ref<'_, Answers> {
        self.0.borrow()
    }

    /// A silent set keeps its members, so that the overview can still name them.
    pub(crate) fn record(&self, set: Option<u16>, mut state: SetState) {
        self.0.send_modify(|answers| {
            if let Some(last) = answers.remove(&set).filter(|_| state.is_silent) {
                state.members = last.members;
            }
            answers.insert(set, state);
        });
    }

    /// Forgets the sets that are no longer asked.
    pub(crate) fn retain(&self, is_asked: impl Fn(Option<u16>) -> bool) {
        self.0.send_modify(|answers| answers.retain(|set, _| is_asked(*set)));
    }

    /// Changes with each answer, and with each round of questions.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Answers> {
        self.0.subscribe()
    }
}
