//! Elects a leader before the election timeout, when the process of the last one is gone.
//!
//! A refused connection suggests that the process has ended, and that the leader is not merely slow. It is no proof, because a
//! firewall refuses too. So each voter still keeps its [`VOTE_HOLDOFF`], which covers the leader's lease, and a majority of them must
//! see the refusal. openraft would have them wait for a whole election timeout; the flag of a leadership transfer skips that.

use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{VoteRequest, VoteResponse},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::Consensus;
use crate::replica_set::{
    raft::{
        message::Request,
        types::{Types, Vote},
    },
    timing::{EARLY_ELECTION_SKEW, EARLY_ELECTION_STEP, VOTE_HOLDOFF},
};

impl Consensus {
    /// Notes that no process answers as this member any more.
    pub(crate) fn note_gone(&self, id: u64) {
        let vote = self.vote();
        if vote.committed && vote.leader_id.voted_for == id {
            self.heard.lock().gone = Some(vote);
            self.leader_gone.notify_one();
        }
    }

    fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// When the vote holdoff ends, if the leader is gone.
    fn free_at(&self) -> Option<Instant> {
        let (vote, heard) = (self.vote(), self.heard.lock());
        (heard.gone == Some(vote)).then(|| heard.at.unwrap_or(self.started) + VOTE_HOLDOFF)
    }

    fn is_free(&self) -> bool {
        self.free_at().is_some_and(|at| at <= Instant::now())
    }

    /// Answers a request for a vote.
    pub(super) async fn take_vote(
        &self,
        mut request: VoteRequest<Types>,
    ) -> Result<VoteResponse<Types>, String> {
        let turn = self.holdoff.lock().await;
        let (own, is_free) = (self.vote(), self.is_free());
        let is_transferred =
            request.leadership_transfer_from.is_some_and(|from| from.leader_id.term == own.leader_id.term);
        // openraft would grant a request of the leader itself, which may be a late one from `collect_votes_early`.
        if !is_transferred && self.since_leader().is_some_and(|silence| silence < VOTE_HOLDOFF) {
            return Ok(VoteResponse::new(own, self.log.last(), false));
        }
        // Holds the lock only if openraft ignores the lease: no message of the leader may renew it before openraft has the vote.
        let _turn = (is_free || own.committed && own.leader_id.voted_for == request.vote.leader_id.voted_for)
            .then_some(turn);
        // openraft waives only the lease of the vote that is named, so a late transfer cannot end that of a newer leader.
        request.leadership_transfer_from = (is_transferred || is_free).then_some(own);
        self.raft.vote(request).await.map_err(|error| error.to_string())
    }

    /// The answer to a pre-vote, if the leader is gone. openraft would refuse it.
    pub(super) fn early_pre_vote(&self, request: &VoteRequest<Types>) -> Option<VoteResponse<Types>> {
        let (vote, last) = (self.vote(), self.log.last());
        let is_granted = request.last_log_id >= last && request.vote.leader_id.term > vote.leader_id.term;
        self.is_free().then(|| VoteResponse::new(vote, last, is_granted))
    }

    /// Campaigns whenever the leader is gone, until the usual timer takes over.
    pub(super) async fn campaign_early(self) {
        while self.is_running() {
            self.leader_gone.notified().await;
            let (voters, leader) = (self.voters(), self.vote().leader_id.voted_for);
            let rank = match self.ballot().is_reluctant {
                true => 2 * voters.len(),
                false => voters.iter().filter(|id| **id != leader && **id < self.id()).count(),
            };
            while voters.contains(&self.id())
                && let Some(at) =
                    self.free_at().filter(|at| at.elapsed() + VOTE_HOLDOFF < self.timing.election)
            {
                sleep_until(at + EARLY_ELECTION_SKEW + EARLY_ELECTION_STEP * rank as u32).await;
                if self.is_free() && !self.is_deferred() && self.may_lead() && !self.disk().is_busy {
                    self.try_early().await;
                }
                sleep(2 * EARLY_ELECTION_STEP).await;
            }
        }
    }

    /// Campaigns if a majority grants a pre-vote.
    async fn try_early(&self) {
        self.heard.lock().campaigned_at.get_or_insert_with(Instant::now);
        let vote = Vote::new(self.term() + 1, self.id());
        let request = Request::PreVote(VoteRequest::new(vote, self.log.last())).encode();
        if self.majority_grants(&request).await {
            let _turn = self.holdoff.lock().await;
            if self.is_free() {
                self.raft.trigger().elect(false).await.ok();
            }
        }
    }
}
