//! The JSON heads of the messages between members. The rules of [`format`](crate::replica_set::raft::format) apply.
//!
//! A reader ignores unknown fields and refuses unknown variants. So a later release may add an optional field, but no variant
//! that a node of this release has to understand.

use std::io;

use openraft::{
    EntryPayload,
    raft::{self, AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest},
};
use serde::{Deserialize, Serialize};

use super::{
    format::{LogId, Membership, SnapshotMeta, Vote},
    machine::Time,
    types,
    types::{AppendReply, Group, Source, Types},
};

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Append(Append),
    PreVote(VoteRequest),
    Vote(VoteRequest),
    Snapshot(Vote, SnapshotMeta, Source),
    Transfer(Transfer),
    Time,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Append(Appended),
    PreVote(VoteAnswer),
    Vote(VoteAnswer),
    Snapshot { vote: Vote },
    Transfer(Result<(), TransferError>),
    Time(Time),
    Failed(String),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Append {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry>,
    leader_commit: Option<LogId>,
}

impl From<&AppendEntriesRequest<Types>> for Append {
    fn from(request: &AppendEntriesRequest<Types>) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Append {
            vote: (*vote).into(),
            prev_log_id: prev_log_id.map(Into::into),
            entries: entries.iter().map(Into::into).collect(),
            leader_commit: leader_commit.map(Into::into),
        }
    }
}

impl TryFrom<Append> for AppendEntriesRequest<Types> {
    type Error = io::Error;

    fn try_from(Append { vote, prev_log_id, entries, leader_commit }: Append) -> io::Result<Self> {
        Ok(Self {
            vote: vote.into(),
            prev_log_id: prev_log_id.map(Into::into),
            entries: entries.into_iter().map(Entry::into_raft).collect::<io::Result<_>>()?,
            leader_commit: leader_commit.map(Into::into),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Entry {
    log_id: LogId,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    /// A group. Its frames follow the head.
    Normal {
        last: u64,
    },
    Membership(Membership),
}

impl From<&types::Entry> for Entry {
    fn from(types::Entry { log_id, payload }: &types::Entry) -> Self {
        let payload = match payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(group) => Payload::Normal { last: group.last },
            EntryPayload::Membership(membership) => Payload::Membership(membership.into()),
        };
        Entry { log_id: (*log_id).into(), payload }
    }
}

impl Entry {
    fn into_raft(self) -> io::Result<types::Entry> {
        let payload = match self.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal { last } => EntryPayload::Normal(Group { last, ..Group::default() }),
            Payload::Membership(membership) => EntryPayload::Membership(membership.try_into()?),
        };
        Ok(types::Entry { log_id: self.log_id.into(), payload })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum Appended {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<&AppendReply> for Appended {
    fn from(answer: &AppendReply) -> Self {
        match *answer {
            AppendReply::Success => Self::Success,
            AppendReply::PartialSuccess(last) => Self::PartialSuccess(last.map(Into::into)),
            AppendReply::Conflict => Self::Conflict,
            AppendReply::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<Appended> for AppendReply {
    fn from(answer: Appended) -> Self {
        match answer {
            Appended::Success => Self::Success,
            Appended::PartialSuccess(last) => Self::PartialSuccess(last.map(Into::into)),
            Appended::Conflict => Self::Conflict,
            Appended::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The leader of the previous term asked for this election, so voters need not wait for the end of its lease.
    #[serde(default)]
    leadership_transfer: bool,
}

impl From<&raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: &raft::VoteRequest<Types>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = *request;
        let leadership_transfer = leadership_transfer_from.is_some();
        Self { vote: vote.into(), last_log_id: last_log_id.map(Into::into), leadership_transfer }
    }
}

impl From<VoteRequest> for raft::VoteRequest<Types> {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer }: VoteRequest) -> Self {
        let vote = types::Vote::from(vote);
        // A term has one leader, so the term identifies it. `Consensus::take_vote` fills in its id.
        let previous_term = vote.leader_id.term.checked_sub(1).filter(|_| leadership_transfer);
        let leadership_transfer_from = previous_term.map(|term| types::Vote::new_committed(term, 0));
        Self { vote, last_log_id: last_log_id.map(Into::into), leadership_transfer_from }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteAnswer {
    /// The voter's vote after the request.
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

impl From<&raft::VoteResponse<Types>> for VoteAnswer {
    fn from(answer: &raft::VoteResponse<Types>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = *answer;
        Self { vote: vote.into(), vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl From<VoteAnswer> for raft::VoteResponse<Types> {
    fn from(VoteAnswer { vote, vote_granted, last_log_id }: VoteAnswer) -> Self {
        Self { vote: vote.into(), vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Transfer {
    from_leader: Vote,
    to_node_id: u64,
    /// The successor starts its election when its log is durable up to here.
    last_log_id: Option<LogId>,
}

impl From<&TransferLeaderRequest<Types>> for Transfer {
    fn from(request: &TransferLeaderRequest<Types>) -> Self {
        Transfer {
            from_leader: (*request.from_leader()).into(),
            to_node_id: *request.to_node_id(),
            last_log_id: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<Transfer> for TransferLeaderRequest<Types> {
    fn from(Transfer { from_leader, to_node_id, last_log_id }: Transfer) -> Self {
        Self::new(from_leader.into(), to_node_id, last_log_id.map(Into::into))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) enum TransferError {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

impl From<TransferLeaderError<Types>> for TransferError {
    fn from(error: TransferLeaderError<Types>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<TransferError> for TransferLeaderError<Types> {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}
