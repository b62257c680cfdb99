//! Sends the messages of openraft to the other members.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt as _,
    future::{BoxFuture, join_all},
    stream::{BoxStream, unfold},
};
use openraft::{
    OptionalSend, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteRequest, VoteResponse,
    },
    type_config::alias::SmSnapshotOf,
};
use tokio::time::sleep;

use super::{
    log::Log,
    machine::Machine,
    message::{Answer, Request},
    pacing::{Demand, Paced},
    types::{AppendReply, LogId, Member, Source, Types, Vote, end_of},
    window::{Answered, Follower, Pipeline, Sent, Window},
};
use crate::{
    replica_set::{
        timing::{ENTRIES_WANTED_POLL, TIMEOUT_MARGIN},
        transport::body::Body,
    },
    sync::Mutex,
};

/// What a message carries. Messages of one kind never wait for those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageClass {
    /// A heartbeat, a vote or a question, which fails after this time.
    Signal(Duration),
    /// Entries. They take as long as the link and the disk need, and fail only for lack of progress.
    Entries,
    /// The order to copy the data, which is answered when the copy is complete.
    Copy,
}

type Append = AppendEntriesRequest<Types>;

/// A future with the answer.
pub(crate) type Reply = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>> + Send>>;

/// Sends requests to other members and returns their answers.
pub(crate) trait Transport: Send + Sync + 'static {
    /// Sends a request to the member with this id and address, where [`Consensus::answer`](crate::replica_set::raft::Consensus::answer)
    /// handles it.
    fn send(&self, to: (u64, &Member), request: Body, class: MessageClass) -> Reply;

    /// How many messages with entries the link to this member takes at a time.
    fn window(&self, _id: u64) -> Window {
        Window::ONE
    }

    /// A member with its current address, if that is newer than the one in the membership.
    fn locate(&self, (_, member): (u64, &Member)) -> Member {
        member.clone()
    }
}

/// Makes the [`Peer`]s.
pub(crate) struct Peers {
    pub transport: Arc<dyn Transport>,
    pub log: Log,
    pub(super) demand: Demand,
}

/// One other member.
pub(crate) struct Peer {
    transport: Arc<dyn Transport>,
    log: Log,
    demand: Demand,
    id: u64,
    member: Member,
    /// An entry that the member had when this leader first asked. `None`: not asked yet.
    found: Mutex<Option<Option<LogId>>>,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, member: &Member) -> Peer {
        let (transport, log, demand) = (self.transport.clone(), self.log.clone(), self.demand.clone());
        Peer { transport, log, demand, id, member: member.clone(), found: Mutex::default() }
    }
}

impl Peer {
    /// Reports every failure as unreachable: then openraft backs off before it retries.
    async fn ask<T>(
        &self,
        request: Request,
        class: MessageClass,
        expected: impl FnOnce(Answer) -> Option<T>,
    ) -> Result<T, Unreachable<Types>> {
        let reply = self.transport.send((self.id, &self.member), request.encode(), class);
        let own = own_vote(&request);
        // Holding the frames until the answer would keep purged entries alive.
        drop(request);
        let mut answer =
            reply.await.and_then(|bytes| Answer::decode(&bytes)).map_err(|e| Unreachable::new(&e))?;
        if let Answer::Failed(why) = answer {
            return Err(Unreachable::from_string(why));
        }
        if let Some(own) = own {
            disown_later_vote(&mut answer, own, self.id);
        }
        expected(answer).ok_or_else(|| Unreachable::from_string("the answer belongs to another request"))
    }
}

/// The sender of a request and its term, if the answer can name a vote.
fn own_vote(request: &Request) -> Option<Vote> {
    match request {
        Request::Append(Append { vote, .. })
        | Request::Vote(VoteRequest { vote, .. })
        | Request::Snapshot(vote, ..) => Some(*vote),
        // A pre-vote names the next term.
        Request::PreVote(VoteRequest { vote, .. }) => {
            Some(Vote::new(vote.leader_id.term - 1, vote.leader_id.voted_for))
        }
        Request::Transfer(_) | Request::Time => None,
    }
}

/// After `collect_votes_early`, an answer may hold a vote for this member in a later term. openraft would adopt it without stepping down, so
/// this names the voter as the candidate instead. That is safe: the voter has used its vote, and cannot campaign in that term.
fn disown_later_vote(answer: &mut Answer, own: Vote, voter: u64) {
    if let Answer::Append(AppendReply::HigherVote(vote))
    | Answer::Vote(VoteResponse { vote, .. })
    | Answer::PreVote(VoteResponse { vote, .. })
    | Answer::Snapshot(SnapshotResponse { vote }) = answer
        && vote.leader_id.voted_for == own.leader_id.voted_for
        && vote.leader_id.term > own.leader_id.term
    {
        *vote = Vote::new(vote.leader_id.term, voter);
    }
}

fn signal(option: &RPCOption) -> MessageClass {
    MessageClass::Signal(option.hard_ttl() - TIMEOUT_MARGIN)
}

/// Extracts the expected kind of answer.
macro_rules! only {
    ($kind:ident) => {
        |answer| if let Answer::$kind(answer) = answer { Some(answer) } else { None }
    };
}

impl Peer {
    async fn append(&self, request: Append, option: &RPCOption) -> Result<AppendReply, Unreachable<Types>> {
        let class = if request.entries.is_empty() { signal(option) } else { MessageClass::Entries };
        self.ask(Request::Append(request), class, only!(Append)).await
    }

    /// Sends a request, and waits for the answer as long as the log keeps its entries and the term lasts. openraft
    /// does not cancel the requests of a former leader, which would pile up for a dead member.
    async fn replicate(&self, request: Append, option: RPCOption) -> Answered {
        if request.entries.is_empty() {
            return Ok(self.append(request, &option).await?);
        }
        let (last, term) = (request.prev_log_id, request.vote.leader_id.term);
        let given_up = async {
            while !self.log.has_given_up(last) && self.log.term() <= term {
                sleep(ENTRIES_WANTED_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = given_up => Err(Unreachable::from_string("the entries are no longer sent").into()),
            answer = self.append_missing(request, &option) => Ok(answer?),
        }
    }

    /// Leaves out the entries that the member has.
    ///
    /// A new leader finds the end of a follower's log by bisection, and sends entries with each step. On a long and narrow link
    /// that would delay the first commit by many seconds.
    async fn append_missing(
        &self,
        request: Append,
        option: &RPCOption,
    ) -> Result<AppendReply, Unreachable<Types>> {
        let is_search =
            request.entries.iter().any(|entry| entry.log_id.leader_id.term < request.vote.leader_id.term);
        if self.found.lock().is_none() && is_search {
            let end = self.find_end(&request, option).await?;
            *self.found.lock() = Some(end);
        }
        let found = self.found.lock().flatten();
        let had = request
            .entries
            .iter()
            .take_while(|entry| found.is_some_and(|found| entry.log_id.index <= found.index));
        let Some((count, last)) = had.enumerate().last().map(|(at, entry)| (at + 1, entry.log_id)) else {
            return self.append(request, option).await;
        };
        // openraft counts an answer for its lease. That is harmless only before the first commit of the term: the lease is used
        // after it, when a quorum has answered later messages.
        let has_committed =
            request.leader_commit.is_some_and(|at| at.leader_id.term == request.vote.leader_id.term);
        if count == request.entries.len() && !has_committed {
            return Ok(AppendReply::Success);
        }
        let rest = Append { prev_log_id: Some(last), entries: request.entries[count..].to_vec(), ..request };
        match self.append(rest, option).await? {
            // The follower has since lost the skipped entries.
            AppendReply::Conflict => {
                *self.found.lock() = Some(None);
                self.append(request, option).await
            }
            answer => Ok(answer),
        }
    }

    /// Finds a recent entry that the member has, in one round trip.
    async fn find_end(
        &self,
        request: &Append,
        option: &RPCOption,
    ) -> Result<Option<LogId>, Unreachable<Types>> {
        let candidates = self.log.recent_before(request.vote.leader_id.term);
        let has = |id: &LogId| {
            self.append(
                Append { vote: request.vote, prev_log_id: Some(*id), entries: vec![], leader_commit: None },
                option,
            )
        };
        for (answer, id) in join_all(candidates.iter().map(has)).await.into_iter().zip(&candidates) {
            if matches!(answer?, AppendReply::Success) {
                return Ok(Some(*id));
            }
        }
        Ok(None)
    }
}

/// A peer, and openraft's timeout for the requests of a stream.
#[derive(Clone, Copy)]
struct Streamed<'a>(&'a Peer, Duration);

impl<'a> Follower for Streamed<'a> {
    type Answer = BoxFuture<'a, Answered>;

    fn send(self, request: Append) -> Self::Answer {
        Box::pin(self.0.replicate(request, RPCOption::new(self.1)))
    }

    fn window(self) -> Window {
        self.0.transport.window(self.0.id)
    }

    async fn announce_commit(self, Sent { vote, last, at, .. }: Sent) {
        let Peer { transport, log, demand, id, member, .. } = self.0;
        // An applied entry is committed. If it is of this term, so are those that the follower has accepted before it.
        let commit = || {
            let applied = log.id_at(demand.applied.load(Ordering::Relaxed));
            applied.filter(|applied| applied.leader_id.term == vote.leader_id.term)
        };
        if demand.followers.clone().wait_for(|since| *since > Some(at) && commit() >= last).await.is_ok() {
            let request = Append { vote, prev_log_id: last, entries: vec![], leader_commit: commit() };
            tokio::spawn(transport.send(
                (*id, member),
                Request::Append(request).encode(),
                MessageClass::Signal(self.1),
            ));
        }
    }

    async fn until_log_passes(self, last: Option<LogId>) {
        let log = &self.0.log;
        // The sender lives in the log.
        log.appended().wait_for(|_| log.last() > last).await.ok();
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = Source;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let (prev, last) = (request.prev_log_id, end_of(&request));
        Ok(self.replicate(request, option).await?.into_result(prev, last))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        let paced = Paced::new(input, self.demand.clone());
        let pipeline = Box::new(Pipeline::new(Streamed(self, option.hard_ttl()), paced));
        let answers =
            unfold(pipeline, |mut pipeline| async move { Some((pipeline.next().await?, pipeline)) });
        Box::pin(std::future::ready(Ok(answers.boxed())))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.ask(Request::Vote(request), signal(&option), only!(Vote)).await?)
    }

    // The default implementation grants every pre-vote without a message.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        Ok(self.ask(Request::PreVote(request), signal(&option), only!(PreVote)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SmSnapshotOf<Types, Machine>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let request = Request::Snapshot(vote, snapshot.meta, snapshot.snapshot);
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.ask(request, MessageClass::Copy, only!(Snapshot)) => Ok(answer?),
        }
    }

    // The default implementation always fails.
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Ok(self.ask(Request::Transfer(request), signal(&option), only!(Transfer)).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_vote_for_the_sender_is_disowned() {
        let (sender, voter, third) = (1, 2, 3);
        let own = Vote::new(5, sender);
        assert_eq!(own_vote(&Request::Vote(VoteRequest::new(own, None))), Some(own));
        assert_eq!(own_vote(&Request::PreVote(VoteRequest::new(Vote::new(6, sender), None))), Some(own));
        let kinds: [fn(Vote) -> Answer; 4] = [
            |vote| Answer::Append(AppendReply::HigherVote(vote)),
            |vote| Answer::Vote(VoteResponse::new(vote, None, false)),
            |vote| Answer::PreVote(VoteResponse::new(vote, None, false)),
            |vote| Answer::Snapshot(SnapshotResponse::new(vote)),
        ];
        for kind in kinds {
            for (term, named, expected) in [(6, sender, voter), (5, sender, sender), (6, third, third)] {
                let mut answer = kind(Vote::new(term, named));
                disown_later_vote(&mut answer, own, voter);
                assert_eq!(answer.encode(), kind(Vote::new(term, expected)).encode());
            }
        }
    }
}
