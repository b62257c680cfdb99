//! One member in an election. The test plays the other two.

use std::{future::pending, io, sync::Arc, time::Duration};

use openraft::{
    raft::{AppendEntriesRequest, VoteRequest, VoteResponse},
    vote::RaftLeaderId as _,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{Groups, Memory};
use crate::replica_set::{
    raft::{
        Ballot, Consensus, MessageClass, Reply, Transport,
        ledger::Place,
        message::{Answer, Request},
        types::{AppendReply, LogId, Member, Vote},
    },
    timing::{HEARTBEAT, Timing},
    transport::body::Body,
};

const OWN: u64 = 1;
const RIVAL: u64 = 2;
const VOTER: u64 = 3;
/// When a vote takes this long, a candidate collects votes before it campaigns.
const SLOW: Duration = Duration::from_millis(550);

/// A request for a vote.
struct Asked {
    vote: Vote,
    at: Instant,
    reply: oneshot::Sender<Vec<u8>>,
}

impl Asked {
    fn grant(self) {
        self.reply.send(Answer::Vote(VoteResponse::new(self.vote, None, true)).encode()).unwrap();
    }
}

/// Passes on the requests for the vote of `VOTER`. `RIVAL` is silent, and all other messages fail.
struct Outbox(mpsc::UnboundedSender<Asked>);

impl Transport for Outbox {
    fn send(&self, (to, _): (u64, &Member), request: Body, class: MessageClass) -> Reply {
        let within = if let MessageClass::Signal(within) = class { within } else { Duration::MAX };
        if to == RIVAL {
            return Box::pin(async move { timeout(within, pending()).await? });
        }
        let (reply, answer) = oneshot::channel();
        if let (VOTER, Ok(Request::Vote(request))) = (to, Request::decode(request.to_vec())) {
            self.0.send(Asked { vote: request.vote, at: Instant::now(), reply }).ok();
        }
        Box::pin(async move { timeout(within, answer).await?.map_err(io::Error::other) })
    }
}

struct Candidate {
    member: Consensus,
    asked: mpsc::UnboundedReceiver<Asked>,
}

impl Candidate {
    /// Starts a member that campaigns in term 1.
    async fn start(vote_takes: Duration) -> Candidate {
        let (outbox, asked) = mpsc::unbounded_channel();
        let (ledger, data) = (Memory { vote_takes, ..Memory::default() }, Arc::new(Groups::default()));
        let me = (OWN, Member::default());
        let member = Consensus::start(me, Timing::default(), ledger.open(), data, Arc::new(Outbox(outbox)))
            .await
            .unwrap();
        member.form([OWN, RIVAL, VOTER].map(|id| (id, Member::default())).into()).await.unwrap();
        Candidate { member, asked }
    }

    async fn asks_for(&mut self, term: u64) -> Asked {
        let asked = timeout(Duration::from_secs(30), self.asked.recv()).await.unwrap().unwrap();
        assert_eq!(asked.vote, Vote::new(term, OWN));
        asked
    }

    async fn answer(&self, request: Request) -> Answer {
        Answer::decode(&self.member.answer(request.encode().to_vec().into(), None).await).unwrap()
    }

    async fn heartbeat(&self, vote: Vote) -> AppendReply {
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        let Answer::Append(answer) = self.answer(Request::Append(heartbeat)).await else {
            panic!("no answer")
        };
        answer
    }
}

#[tokio::test]
async fn a_candidate_does_not_ask_ahead_while_it_can_still_win_its_term() {
    let mut candidate = Candidate::start(SLOW).await;
    let (first, ahead) = (candidate.asks_for(1).await, candidate.asks_for(2).await);
    assert!(first.reply.is_closed(), "it asked ahead after {:?}", ahead.at - first.at);
    ahead.grant();
    candidate.asks_for(2).await.grant();
    candidate.member.raft.wait(Some(Duration::from_secs(30))).current_leader(OWN, "elected").await.unwrap();
}

#[tokio::test]
async fn a_silent_member_does_not_delay_the_retry_at_one_that_has_restarted() {
    let mut candidate = Candidate::start(SLOW).await;
    candidate.asks_for(1).await;
    let Asked { at: failed_at, reply, .. } = candidate.asks_for(2).await;
    drop(reply);
    tokio::time::pause();
    let again = candidate.asks_for(2).await;
    assert!(again.at - failed_at < Timing::default().patience(), "{:?}", again.at - failed_at);
}

#[tokio::test]
async fn late_votes_do_not_make_a_follower_break_the_lease_of_its_leader() {
    let mut candidate = Candidate::start(SLOW).await;
    let (_first, ahead) = (candidate.asks_for(1).await, candidate.asks_for(2).await);
    let leader = Vote::new_committed(1, RIVAL);
    assert_eq!(candidate.heartbeat(leader).await, AppendReply::Success);
    ahead.grant();
    sleep(HEARTBEAT).await;
    assert_eq!(candidate.heartbeat(leader).await, AppendReply::Success);
}

#[tokio::test]
async fn an_old_copy_does_not_vote_for_a_longer_log_of_an_earlier_term() {
    let candidate = Candidate::start(Duration::ZERO).await;
    candidate.member.set_ballot(Ballot { had: Place { term: 2, index: 105 }, ..Ballot::default() });
    for (term, index, expected) in
        [(1, 110, false), (2, 104, false), (3, 104, false), (2, 105, true), (3, 106, true)]
    {
        let last = LogId::new(Vote::new(term, RIVAL).leader_id.to_committed(), index);
        let answer = candidate.answer(Request::Vote(VoteRequest::new(Vote::new(4, RIVAL), Some(last)))).await;
        assert_eq!(matches!(answer, Answer::Vote(answer) if answer.vote_granted), expected, "{last}");
    }
}

#[tokio::test]
async fn a_transfer_ends_only_the_lease_of_the_leader_that_has_asked_for_it() {
    let follower = Candidate::start(Duration::ZERO).await;
    assert_eq!(follower.heartbeat(Vote::new_committed(5, RIVAL)).await, AppendReply::Success);
    follower.member.raft.wait(None).current_leader(RIVAL, "it follows").await.unwrap();
    for (term, is_transfer, expected) in [(6, false, false), (7, true, false), (6, true, true)] {
        let request = VoteRequest {
            leadership_transfer_from: is_transfer.then(|| Vote::new_committed(term - 1, RIVAL)),
            ..VoteRequest::new(Vote::new(term, VOTER), Some(LogId::new(5.into(), 1)))
        };
        let answer = follower.answer(Request::Vote(request)).await;
        assert_eq!(matches!(answer, Answer::Vote(answer) if answer.vote_granted), expected, "term={term}");
    }
}

/// The leader may have asked ahead before it won its term. A follower that granted this would be free to vote for any other member.
#[tokio::test]
async fn a_late_request_of_the_leader_itself_does_not_end_its_lease() {
    let (follower, leader) = (Candidate::start(Duration::ZERO).await, Vote::new_committed(5, RIVAL));
    follower.heartbeat(leader).await;
    follower.member.raft.wait(None).current_leader(RIVAL, "it follows").await.unwrap();
    let late = VoteRequest::new(Vote::new(6, RIVAL), Some(LogId::new(5.into(), 1)));
    let (_, answer) = tokio::join!(biased; follower.heartbeat(leader), follower.answer(Request::Vote(late)));
    assert!(matches!(answer, Answer::Vote(VoteResponse { vote_granted: false, .. })), "{answer:?}");
}
