//! The messages between members, as bytes.
//!
//! ```text
//! u32 length of the head, little-endian   head: JSON without frames   frames of all groups in a row
//! ```
//!
//! `wire` defines the head. Frames are not copied when a message is made, nor long ones when it is read.
//!
//! Each message is checked before openraft gets it: openraft panics on entries that are not consecutive.

use std::io;

use bytes::Bytes;
use openraft::{
    EntryPayload,
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
        VoteResponse,
    },
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    machine::Time,
    types::{AppendReply, Entry, Group, SnapshotMeta, Source, Types, Vote, from_json, invalid},
    wire,
};
use crate::replica_set::transport::body::Body;

/// The highest term that an LSN has room for. With an election every second it is reached in twelve days.
const TERM_MAX: u64 = (1 << 20) - 1;

/// Shorter groups are copied, so that they do not keep their message in memory.
const SHARED_LEN_MIN: usize = 16 << 10;
/// Enough for a message with one entry.
const USUAL_HEAD_LEN: usize = 512;

/// A request to another member.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// Entries of the leader, or none: a heartbeat.
    Append(AppendEntriesRequest<Types>),
    /// Asks whether a vote would be granted, without an election.
    PreVote(VoteRequest<Types>),
    /// Asks for a vote.
    Vote(VoteRequest<Types>),
    /// Asks a member that needs purged entries to copy the data.
    Snapshot(Vote, SnapshotMeta, Source),
    /// Asks a member to take over the leadership.
    Transfer(TransferLeaderRequest<Types>),
    /// Asks for the time.
    Time,
}

/// The answers, in the same order.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Append(AppendReply),
    PreVote(VoteResponse<Types>),
    Vote(VoteResponse<Types>),
    Snapshot(SnapshotResponse<Types>),
    Transfer(TransferLeaderResponse<Types>),
    Time(Time),
    /// The member could not answer.
    Failed(String),
}

impl Request {
    /// Encodes the message.
    pub(crate) fn encode(&self) -> Body {
        let rest: Vec<_> =
            self.entries().iter().filter_map(group).map(|group| group.frames.clone()).collect();
        let lens: Vec<_> = rest.iter().map(Bytes::len).collect();
        Body { rest, ..encode(&(lens, self.head())).into() }
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// `InvalidData` if it is malformed, or its terms or indexes are impossible.
    pub(crate) fn decode(bytes: impl Into<Bytes>) -> io::Result<Request> {
        let bytes = bytes.into();
        let ((lens, head), mut frames): ((Vec<usize>, _), _) = decode(&bytes)?;
        let mut request = Request::from_head(head)?;
        let mut lens = lens.into_iter();
        if let Request::Append(append) = &mut request {
            for entry in &mut append.entries {
                if let EntryPayload::Normal(group) = &mut entry.payload {
                    let cut = lens.next().and_then(|len| frames.split_at_checked(len));
                    let (these, rest) = cut.ok_or_else(|| invalid("the frames of a group are missing"))?;
                    let is_shared = these.len() >= SHARED_LEN_MIN;
                    group.frames =
                        if is_shared { bytes.slice_ref(these) } else { Bytes::copy_from_slice(these) };
                    frames = rest;
                }
            }
        }
        if lens.next().is_some() || !frames.is_empty() {
            return Err(invalid("there are more frames than groups"));
        }
        match request.is_possible() {
            true => Ok(request),
            false => Err(invalid("the message has impossible terms or indexes")),
        }
    }

    fn head(&self) -> wire::Request {
        match self {
            Request::Append(request) => wire::Request::Append(request.into()),
            Request::PreVote(request) => wire::Request::PreVote(request.into()),
            Request::Vote(request) => wire::Request::Vote(request.into()),
            Request::Snapshot(vote, meta, source) => {
                wire::Request::Snapshot((*vote).into(), meta.into(), source.clone())
            }
            Request::Transfer(request) => wire::Request::Transfer(request.into()),
            Request::Time => wire::Request::Time,
        }
    }

    /// The groups of the result have no frames yet.
    fn from_head(head: wire::Request) -> io::Result<Request> {
        Ok(match head {
            wire::Request::Append(request) => Request::Append(request.try_into()?),
            wire::Request::PreVote(request) => Request::PreVote(request.into()),
            wire::Request::Vote(request) => Request::Vote(request.into()),
            wire::Request::Snapshot(vote, meta, source) => {
                Request::Snapshot(vote.into(), meta.try_into()?, source)
            }
            wire::Request::Transfer(request) => Request::Transfer(request.into()),
            wire::Request::Time => Request::Time,
        })
    }

    /// Whether the terms are possible and the entries consecutive.
    fn is_possible(&self) -> bool {
        let vote = match self {
            Request::Append(request) => &request.vote,
            Request::PreVote(request) | Request::Vote(request) => &request.vote,
            Request::Snapshot(vote, ..) => vote,
            Request::Transfer(request) => request.from_leader(),
            Request::Time => return true,
        };
        let mut last = if let Request::Append(request) = self { request.prev_log_id } else { None };
        vote.leader_id.term <= TERM_MAX
            && self.entries().iter().all(|Entry { log_id, .. }| {
                let before = last.replace(*log_id);
                let next = before.map_or(Some(0), |before| before.index.checked_add(1));
                let term = log_id.leader_id.term;
                Some(log_id.index) == next
                    && before.is_none_or(|before| before.leader_id.term <= term)
                    && term <= vote.leader_id.term
            })
    }

    fn entries(&self) -> &[Entry] {
        if let Request::Append(append) = self { &append.entries } else { &[] }
    }
}

impl Answer {
    /// Encodes the answer.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let head = match self {
            Answer::Append(answer) => wire::Answer::Append(answer.into()),
            Answer::PreVote(answer) => wire::Answer::PreVote(answer.into()),
            Answer::Vote(answer) => wire::Answer::Vote(answer.into()),
            Answer::Snapshot(SnapshotResponse { vote }) => wire::Answer::Snapshot { vote: (*vote).into() },
            Answer::Transfer(result) => wire::Answer::Transfer(result.clone().map_err(Into::into)),
            Answer::Time(time) => wire::Answer::Time(*time),
            Answer::Failed(why) => wire::Answer::Failed(why.clone()),
        };
        encode(&head)
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// `InvalidData` if it is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Answer> {
        Ok(match decode(bytes)?.0 {
            wire::Answer::Append(answer) => Answer::Append(answer.into()),
            wire::Answer::PreVote(answer) => Answer::PreVote(answer.into()),
            wire::Answer::Vote(answer) => Answer::Vote(answer.into()),
            wire::Answer::Snapshot { vote } => Answer::Snapshot(SnapshotResponse::new(vote.into())),
            wire::Answer::Transfer(result) => Answer::Transfer(result.map_err(Into::into)),
            wire::Answer::Time(time) => Answer::Time(time),
            wire::Answer::Failed(why) => Answer::Failed(why),
        })
    }
}

fn group(entry: &Entry) -> Option<&Group> {
    if let EntryPayload::Normal(group) = &entry.payload { Some(group) } else { None }
}

/// The head, after its length.
fn encode(head: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_HEAD_LEN);
    bytes.extend([0; 4]);
    serde_json::to_writer(&mut bytes, head).expect("the messages have only keys that JSON knows");
    let len = bytes.len() as u32 - 4;
    bytes[..4].copy_from_slice(&len.to_le_bytes());
    bytes
}

/// The head, and the frames after it.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, &[u8])> {
    let cut = bytes
        .split_first_chunk()
        .and_then(|(len, rest)| rest.split_at_checked(u32::from_le_bytes(*len) as usize));
    let (head, frames) = cut.ok_or_else(|| invalid("the message is cut off"))?;
    Ok((from_json(head)?, frames))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_set::raft::types::LogId;

    fn append() -> AppendEntriesRequest<Types> {
        let group =
            |last: u64, frames: &[u8]| EntryPayload::Normal(Group { last, frames: frames.to_vec().into() });
        let payloads = [group(7, b"one"), EntryPayload::Blank, group(8, b""), group(9, b"\0three")];
        let entry = |(index, payload)| Entry { log_id: LogId::new(2.into(), index), payload };
        let entries = (5..).zip(payloads).map(entry).collect();
        AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(LogId::new(1.into(), 4)),
            entries,
            leader_commit: None,
        }
    }

    #[test]
    fn frames_arrive_with_their_entries() {
        let Ok(Request::Append(read)) = Request::decode(Request::Append(append()).encode().to_vec()) else {
            panic!("another message");
        };
        assert_eq!(read.entries, append().entries);
    }

    #[test]
    fn a_message_that_is_cut_or_too_long_is_refused() {
        let mut bytes = Request::Append(append()).encode().to_vec();
        for len in 0..bytes.len() {
            assert!(Request::decode(bytes[..len].to_vec()).is_err(), "{len} of {} bytes", bytes.len());
        }
        bytes.push(0);
        assert!(Request::decode(bytes).is_err());
    }

    #[test]
    fn a_voter_without_an_address_is_refused() {
        let (sent, nodes) =
            (Request::Append(append()).encode().to_vec(), serde_json::json!({"configs": [[1]], "nodes": {}}));
        let (mut head, frames): (serde_json::Value, _) = decode(&sent).unwrap();
        head[1]["Append"]["entries"][1]["payload"] = serde_json::json!({ "Membership": nodes });
        let error = Request::decode([&encode(&head), frames].concat()).unwrap_err();
        assert!(error.to_string().contains("impossible membership"), "{error}");
    }

    /// openraft panics on them.
    #[test]
    fn entries_that_do_not_continue_each_other_and_impossible_terms_are_refused() {
        let spoil: [fn(&mut AppendEntriesRequest<Types>); 5] = [
            |request| request.prev_log_id = None,
            |request| drop(request.entries.remove(1)),
            |request| request.entries[3].log_id.index = u64::MAX,
            |request| request.entries[0].log_id = LogId::new(3.into(), 5),
            |request| request.vote = Vote::new_committed(u64::MAX, 1),
        ];
        for (at, spoil) in spoil.iter().enumerate() {
            let mut request = append();
            spoil(&mut request);
            assert!(Request::decode(Request::Append(request).encode().to_vec()).is_err(), "{at}");
        }
    }
}
