//! The types and settings for openraft.

use std::{io, sync::Arc};

use bytes::Bytes;
use openraft::{
    Config, EntryPayload, SnapshotPolicy,
    raft::{AppendEntriesRequest, AppendError, AppendResult},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub(crate) use crate::node::role::Member;
use crate::replica_set::timing::Timing;

/// The frames of one commit group: what one Raft entry carries.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Group {
    /// The LSN of the last frame.
    pub last: u64,
    /// The frames, as the engine of the primary has encoded them.
    pub frames: Bytes,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group(last={}, bytes={})", self.last, self.frames.len())
    }
}

impl std::fmt::Display for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// The last group that was appended: its Raft term and its last LSN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Appended {
    /// The Raft term.
    pub term: u64,
    /// The LSN of the last frame.
    pub last: u64,
}

impl Appended {
    /// The last group among these entries.
    pub(super) fn last_of(entries: &[Entry]) -> Option<Appended> {
        entries.iter().rev().find_map(|entry| match &entry.payload {
            EntryPayload::Normal(group) => {
                Some(Appended { term: entry.log_id.leader_id.term, last: group.last })
            }
            _ => None,
        })
    }
}

/// Memory that an entry uses. Includes the struct, so that many empty entries are purged too.
pub(super) fn memory_of(entry: &Entry) -> u64 {
    let frames = if let EntryPayload::Normal(group) = &entry.payload { group.frames.len() } else { 0 };
    (frames + size_of::<Entry>()) as u64
}

/// The content of a snapshot: no data, only which member has them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    /// The LSN up to which the data of `member` are durable.
    pub last: u64,
    /// The member that has the data.
    pub member: Member,
}

openraft::declare_raft_types!(
    /// The types of a replica set.
    pub Types:
        D = Group,
        R = (),
        NodeId = u64,
        Node = Member,
        // One leader per term. openraft's default allows several, and two primaries of one term would use the
        // same LSNs for different frames.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

/// The position of an entry: term and index.
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
/// An entry of the Raft log.
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
/// A vote in an election.
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
/// The voters and the learners.
pub(crate) type Membership = openraft::Membership<u64, Member>;
/// The position and the members that a snapshot covers.
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// The reply of a follower to entries or a heartbeat. Unlike openraft's result, it does not repeat the positions of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendReply {
    /// The follower's log is durable up to the last entry of the request, or its `prev_log_id` if it has no entries.
    Success,
    /// The follower's log is durable up to this entry only.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the `prev_log_id` of the request.
    Conflict,
    /// The follower has seen a later election.
    HigherVote(Vote),
}

impl AppendReply {
    /// The result for a request whose entries follow `prev` and end at `last`.
    pub(super) fn into_result(self, prev: Option<LogId>, last: Option<LogId>) -> AppendResult<Types> {
        match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(matched) => Ok(matched),
            // The start of the log cannot conflict, so such a reply confirms no entry.
            Self::Conflict => {
                prev.map_or(Ok(None), |log_id| Err(AppendError::Conflict { log_id, hint: None }))
            }
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

impl From<AppendResult<Types>> for AppendReply {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// The last entry that a follower has once it has accepted this request.
pub(super) fn end_of(request: &AppendEntriesRequest<Types>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

/// The settings of openraft.
///
/// Built-in timers are off, and `consensus::timers` triggers heartbeats and elections instead. openraft uses one number both as the
/// interval of heartbeats and as their timeout, so frequent heartbeats would limit the round trip to their interval.
pub(crate) fn config(timing: Timing) -> Arc<Config> {
    let election_ms = timing.election.as_millis() as u64;
    let config = Config {
        cluster_name: "emberkeep".into(),
        enable_heartbeat: false,
        enable_elect: false,
        // These three are now the timeout of a heartbeat, that of a vote, and the lease. They must differ.
        heartbeat_interval: election_ms - 2,
        election_timeout_min: election_ms - 1,
        election_timeout_max: election_ms,
        // A leader that is heard, but hears no majority, pauses its heartbeats. Otherwise no follower would campaign.
        quorum_loss_probe_interval: Some(2 * election_ms),
        // A member that was restored from an old copy gets the log again. Until it has it, it does not vote (`replica_set::health::standing`).
        allow_log_reversion: Some(true),
        // Without pre-vote a member that returns from a partition would depose a healthy leader.
        enable_pre_vote: Some(true),
        // By default a restarted leader campaigns at once. Its directory may be an old copy, which must not lead.
        enable_leader_restore: Some(false),
        // Sends entries to the followers as soon as they are readable, while the leader's own sync runs.
        broadcast_submitted_on_append: Some(true),
        // `purge_if_large` purges by bytes. openraft can only count entries.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Each commit queues a command, and a full queue stops the member. One that waits for room must still store entries.
        state_machine_channel_size: Some(1 << 20),
        ..Config::default()
    };
    Arc::new(config.validate().expect("the election timeout was validated"))
}

/// What the ledger keeps besides entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The last vote.
    pub vote: Option<Vote>,
    /// The position up to which the data are known to be durable.
    pub covered: Option<Covered>,
}

/// A position in the Raft log up to which the data are durable in the engine's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Covered {
    /// The position, and the members at that position.
    pub meta: SnapshotMeta,
    /// The last durable frame at that time. At a start the engine's log must reach at least up to here.
    pub last: u64,
}

pub(super) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    serde_json::from_slice(bytes).map_err(invalid)
}

pub(super) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
