//! The JSON of positions, votes and members, as the ledger stores them and messages carry them.
//!
//! Nodes of other releases read these bytes, so the names of the fields are fixed. `tests/golden` pins them. openraft is
//! built without serde, so none of its types can reach the network or the disk.
//!
//! The conversions list fields and variants in full, so that a change in openraft is a compile error.
//!
//! Not here: the messages (`wire`, `message`), and the bytes around the JSON in the ledger (`codec`).

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use openraft::StoredMembership;
use serde::{Deserialize, Serialize};

use super::{
    types,
    types::{Member, invalid},
};

/// The position of an entry.
#[derive(Serialize, Deserialize)]
pub(super) struct LogId {
    #[serde(rename = "leader_id")]
    term: u64,
    index: u64,
}

impl From<types::LogId> for LogId {
    fn from(types::LogId { leader_id, index }: types::LogId) -> Self {
        LogId { term: leader_id.term, index }
    }
}

impl From<LogId> for types::LogId {
    fn from(LogId { term, index }: LogId) -> Self {
        Self::new(term.into(), index)
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Vote {
    leader_id: LeaderId,
    /// A quorum has granted this vote.
    committed: bool,
}

#[derive(Serialize, Deserialize)]
struct LeaderId {
    term: u64,
    voted_for: u64,
}

impl From<types::Vote> for Vote {
    fn from(types::Vote { leader_id, committed }: types::Vote) -> Self {
        Vote { leader_id: LeaderId { term: leader_id.term, voted_for: leader_id.voted_for }, committed }
    }
}

impl From<Vote> for types::Vote {
    fn from(Vote { leader_id, committed }: Vote) -> Self {
        Self { committed, ..Self::new(leader_id.term, leader_id.voted_for) }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Membership {
    /// The voters. During a change there are two sets, and each needs a majority.
    configs: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    nodes: BTreeMap<u64, Member>,
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Self {
        let nodes = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        Membership { configs: membership.get_joint_config().clone(), nodes }
    }
}

impl TryFrom<Membership> for types::Membership {
    type Error = io::Error;

    fn try_from(Membership { configs, nodes }: Membership) -> io::Result<Self> {
        Self::new(configs, nodes).map_err(|why| invalid(format!("impossible membership: {why}")))
    }
}

/// The position and the members that a snapshot covers.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotMeta {
    last_log_id: Option<LogId>,
    last_membership: MembershipEntry,
    /// Always empty.
    #[serde(default)]
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
struct MembershipEntry {
    log_id: Option<LogId>,
    membership: Membership,
}

impl From<&types::SnapshotMeta> for SnapshotMeta {
    fn from(types::SnapshotMeta { last_log_id, last_membership }: &types::SnapshotMeta) -> Self {
        SnapshotMeta {
            last_log_id: last_log_id.map(Into::into),
            last_membership: MembershipEntry {
                log_id: last_membership.log_id().map(Into::into),
                membership: last_membership.membership().into(),
            },
            snapshot_id: String::new(),
        }
    }
}

impl TryFrom<SnapshotMeta> for types::SnapshotMeta {
    type Error = io::Error;

    fn try_from(meta: SnapshotMeta) -> io::Result<Self> {
        let MembershipEntry { log_id, membership } = meta.last_membership;
        Ok(Self {
            last_log_id: meta.last_log_id.map(Into::into),
            last_membership: StoredMembership::new(log_id.map(Into::into), membership.try_into()?),
        })
    }
}

/// What the ledger keeps besides entries.
#[derive(Serialize, Deserialize)]
pub(super) struct State {
    vote: Option<Vote>,
    covered: Option<Covered>,
}

#[derive(Serialize, Deserialize)]
struct Covered {
    meta: SnapshotMeta,
    last: u64,
}

impl From<&types::State> for State {
    fn from(types::State { vote, covered }: &types::State) -> Self {
        let covered =
            covered.as_ref().map(|types::Covered { meta, last }| Covered { meta: meta.into(), last: *last });
        State { vote: vote.map(Into::into), covered }
    }
}

impl TryFrom<State> for types::State {
    type Error = io::Error;

    fn try_from(State { vote, covered }: State) -> io::Result<Self> {
        let covered = match covered {
            Some(Covered { meta, last }) => Some(types::Covered { meta: meta.try_into()?, last }),
            None => None,
        };
        Ok(Self { vote: vote.map(Into::into), covered })
    }
}
