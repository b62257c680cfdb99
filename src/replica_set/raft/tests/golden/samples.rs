//! The values in the golden files, in their order: every variant, with and without its optional parts.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{
    EntryPayload, Membership, StoredMembership,
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};

use crate::replica_set::raft::{
    machine::Time,
    message::{Answer, Request},
    types::{AppendReply, Covered, Entry, Group, LogId, Member, SnapshotMeta, Source, State, Vote},
};

/// Ids are random, and do not fit into a float.
const LEADER: u64 = u64::MAX - 2;

pub(super) fn requests() -> Vec<Request> {
    let append = |prev_log_id, entries, leader_commit| {
        Request::Append(AppendEntriesRequest { vote: leader(), prev_log_id, entries, leader_commit })
    };
    vec![
        append(None, vec![], None),
        append(at(6, 19), entries(), at(5, 18)),
        Request::PreVote(VoteRequest::new(candidate(), at(7, 23))),
        Request::Vote(VoteRequest::new(candidate(), None)),
        Request::Vote(VoteRequest {
            vote: candidate(),
            last_log_id: at(7, 23),
            leadership_transfer_from: Some(Vote::new_committed(7, 0)),
        }),
        Request::Snapshot(leader(), meta(), Source { last: 7 << 44 | 9, member: member(1) }),
        Request::Transfer(TransferLeaderRequest::new(leader(), 3, at(7, 23))),
        Request::Transfer(TransferLeaderRequest::new(leader(), 3, None)),
        Request::Time,
    ]
}

pub(super) fn answers() -> Vec<Answer> {
    vec![
        Answer::Append(AppendReply::Success),
        Answer::Append(AppendReply::PartialSuccess(at(7, 21))),
        Answer::Append(AppendReply::PartialSuccess(None)),
        Answer::Append(AppendReply::Conflict),
        Answer::Append(AppendReply::HigherVote(candidate())),
        Answer::PreVote(VoteResponse::new(leader(), at(7, 23), false)),
        Answer::Vote(VoteResponse::new(candidate(), None, true)),
        Answer::Snapshot(SnapshotResponse::new(leader())),
        Answer::Transfer(Ok(())),
        Answer::Transfer(Err(TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() })),
        Answer::Transfer(Err(TransferLeaderError::LogNotFlushed { expected: at(7, 23), actual: None })),
        Answer::Time(Time { now: 1_800_000_000_000, is_agreed: true }),
        Answer::Failed("the \"cause\"".to_owned()),
    ]
}

pub(super) fn entries() -> Vec<Entry> {
    let group = |n: u64, frames: &[u8]| {
        EntryPayload::Normal(Group { last: 7 << 44 | n, frames: frames.to_vec().into() })
    };
    let payloads =
        [EntryPayload::Blank, group(2, b"\0one\xff"), EntryPayload::Membership(joint()), group(9, b"two")];
    (20..)
        .zip(payloads)
        .map(|(index, payload)| Entry { log_id: LogId::new(7.into(), index), payload })
        .collect()
}

pub(super) fn states() -> Vec<State> {
    vec![
        State::default(),
        State { vote: Some(candidate()), covered: Some(Covered { meta: SnapshotMeta::default(), last: 0 }) },
        State { vote: Some(leader()), covered: Some(Covered { meta: meta(), last: 7 << 44 | 9 }) },
    ]
}

fn at(term: u64, index: u64) -> Option<LogId> {
    Some(LogId::new(term.into(), index))
}

fn leader() -> Vote {
    Vote::new_committed(7, LEADER)
}

fn candidate() -> Vote {
    Vote::new(8, 3)
}

fn member(id: u64) -> Member {
    let name = format!("node{}", id % 100);
    let resp = (id == 1).then(|| format!("{name}.invalid:6379"));
    Member { http: format!("https://{name}.invalid:8080"), name, resp, base: 4 }
}

/// A change of the voters is under way, and member 5 is a learner.
fn joint() -> Membership<u64, Member> {
    let nodes = BTreeMap::from([1, 3, 5, LEADER].map(|id| (id, member(id))));
    Membership::new(vec![BTreeSet::from([1, LEADER]), BTreeSet::from([1, 3, LEADER])], nodes).unwrap()
}

fn meta() -> SnapshotMeta {
    SnapshotMeta { last_log_id: at(7, 23), last_membership: StoredMembership::new(at(7, 22), joint()) }
}
