//! When the leader sends heartbeats, and when a follower campaigns. openraft carries out both, and decides every vote.

use std::{future::ready, time::Duration};

use emberkeep_storage::internal::random::Random;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    ServerState,
    async_runtime::watch::WatchReceiver,
    raft::{VoteRequest, VoteResponse},
};
use tokio::time::{Instant, sleep, timeout};

use super::{Consensus, Role, place};
use crate::replica_set::{
    raft::{
        ledger::Place,
        message::{Answer, Request},
        peer::MessageClass,
        types::{LogId, Member, Types, Vote},
    },
    timing::{ELECTION_POLL, HEARTBEAT, Timing, VOTE_SYNC_MAX, tick},
    transport::body::Body,
};

/// After each lost term a candidate waits twice as long, up to this many times: slow disks and links need longer for a vote.
const DOUBLINGS_MAX: u32 = 2;

/// How a member takes part in elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ballot {
    /// The member neither votes nor campaigns.
    pub abstains: bool,
    /// The member once had the entries up to this one, so it supports no log that ends before it, not even its own.
    pub had: Place,
    /// The member lets the others campaign first.
    pub is_reluctant: bool,
}

impl Ballot {
    /// Whether a log with this last entry can contain what the member had.
    pub(crate) fn admits(self, last: Place) -> bool {
        last.term >= self.had.term && last.index >= self.had.index
    }
}

impl Consensus {
    /// Sets how this member takes part in elections.
    pub(crate) fn set_ballot(&self, ballot: Ballot) {
        *self.ballot.lock() = ballot;
    }

    pub(super) fn ballot(&self) -> Ballot {
        *self.ballot.lock()
    }

    /// Whether this member may support a candidate whose log ends here.
    pub(super) fn supports(&self, last: Option<LogId>) -> bool {
        self.supports_log(place(last))
    }

    /// Whether this member may become the leader.
    pub(crate) fn may_lead(&self) -> bool {
        self.supports_log(self.last_entry())
    }

    fn supports_log(&self, last: Place) -> bool {
        let ballot = self.ballot();
        // A lease that it granted before the restart is over by then, even if its disk was rolled back.
        let is_free = !self.has_history || self.started.elapsed() >= Timing::ELECTION_MIN;
        is_free && !ballot.abstains && ballot.admits(last)
    }

    pub(super) async fn send_heartbeats(self) {
        loop {
            tick().await;
            let leads = self.raft.metrics().borrow_watched().state == ServerState::Leader;
            if !self.is_running() || leads && self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn campaign_when_due(self) {
        let (timing, seed) = (self.timing, self.id().to_le_bytes());
        let mut random = Random::from_seed(std::array::from_fn(|at| seed[at % 8]));
        let mut jitter = || Duration::from_micros(random.below(timing.jitter().as_micros() as u64));
        // The timer runs for `wait` from `since`.
        let (mut since, mut wait, mut lost_terms) = (self.started, timing.jitter() + jitter(), 0);
        let (mut term, mut heard_at) = (self.term(), None);
        while self.is_running() {
            let is_calm =
                self.raft.is_leader() || self.since_leader().is_some_and(|silence| silence < 2 * HEARTBEAT);
            if is_calm {
                tick().await
            } else {
                sleep(ELECTION_POLL).await
            }
            let (state, current_term) = {
                let metrics = self.raft.metrics();
                let now = metrics.borrow_watched();
                (now.state, now.current_term)
            };
            let (now, heard) = (Instant::now(), self.heard.lock().at);
            let is_new_term = std::mem::replace(&mut term, current_term) != current_term;
            let has_heard = std::mem::replace(&mut heard_at, heard) != heard;
            if state == ServerState::Leader || has_heard {
                let at = heard.filter(|_| state != ServerState::Leader).unwrap_or(now);
                (since, wait, lost_terms) = (at, timing.election + jitter(), 0);
            } else if is_new_term && state == ServerState::Candidate {
                (since, wait) = (now, (timing.jitter() + jitter()) * 2u32.pow(lost_terms));
                lost_terms = DOUBLINGS_MAX.min(lost_terms + 1);
            } else if is_new_term {
                // This member voted for another, whose disk may be as slow, and which saves two votes before its first heartbeat.
                let vote_takes = Duration::from_millis(self.disk().worst_ms).min(VOTE_SYNC_MAX);
                (since, wait) = (now, timing.election + jitter() + 3 * vote_takes);
            }
            // While its vote is being saved, this member receives no messages.
            if self.disk().is_busy {
                since = now;
            }
            let may_be_slow =
                lost_terms == DOUBLINGS_MAX || Duration::from_millis(self.disk().worst_ms) > timing.jitter();
            let asks_ahead = state == ServerState::Candidate && may_be_slow;
            // The candidate can still win its term during an election timeout, and votes for the next one would depose it.
            let is_too_early = asks_ahead && wait < timing.election;
            let holds_back = is_too_early || self.ballot().is_reluctant;
            // `wait` is at least the jitter, so the sum is at least an election timeout.
            let delay = if holds_back { timing.election - timing.jitter() } else { Duration::ZERO };
            if now >= since + wait + delay && !self.is_deferred() && self.may_lead() {
                self.heard.lock().campaigned_at.get_or_insert(now);
                let has_votes = asks_ahead && self.collect_votes_early(term, heard).await;
                // Without a pre-vote, openraft ignores a holdoff that has begun meanwhile.
                let _turn = self.holdoff.lock().await;
                if self.is_unchanged(term, heard) && self.may_lead() {
                    let needs_pre_vote = !has_votes;
                    self.raft.trigger().elect(needs_pre_vote).await.ok();
                }
                (since, wait) = (Instant::now(), timing.jitter() + jitter());
            }
        }
    }

    /// After a handover, campaigns if no other member has begun a term in time. This one may have the only log that can win.
    pub(super) async fn campaign_if_not_replaced(self, term: u64) {
        let (mut roles, leader) = (self.roles(), Role::Leader { term });
        while timeout(self.timing.patience(), roles.after(&leader)).await.is_err() {
            // A leader ignores the trigger, and campaigns only by openraft's own timer.
            self.raft.runtime_config().elect(self.may_lead() && !self.disk().is_blocked(self.timing));
        }
        self.raft.runtime_config().elect(false);
    }

    /// Whether no new term has begun, and no leader was heard again.
    fn is_unchanged(&self, term: u64, heard_at: Option<Instant>) -> bool {
        self.term() == term && self.heard.lock().at == heard_at
    }

    /// Lets a majority save its votes for the next term before this member campaigns in it. A request for a vote fails after an
    /// election timeout, which slow disks would always miss. This replaces the pre-vote; openraft then asks for the votes again.
    async fn collect_votes_early(&self, term: u64, heard_at: Option<Instant>) -> bool {
        let request =
            Request::Vote(VoteRequest::new(Vote::new(term + 1, self.id()), self.log.last())).encode();
        let begun = Instant::now();
        while begun.elapsed() < VOTE_SYNC_MAX && self.is_unchanged(term, heard_at) {
            let asked_at = Instant::now();
            if self.majority_grants(&request).await {
                return true;
            }
            // Only a timeout may mean a slow disk.
            if asked_at.elapsed() < self.timing.election / 2 {
                break;
            }
        }
        false
    }

    /// Asks all other voters for a vote or a pre-vote. Returns as soon as those that grant it are a majority with this member.
    pub(super) async fn majority_grants(&self, request: &Body) -> bool {
        let ask = |(id, member): (u64, Member)| {
            let reply = self.transport.send(
                (id, &member),
                request.clone(),
                MessageClass::Signal(self.timing.election),
            );
            async move {
                let answer = reply.await.and_then(|bytes| Answer::decode(&bytes));
                matches!(answer, Ok(Answer::Vote(answer) | Answer::PreVote(answer)) if answer.vote_granted)
            }
        };
        let voters = self.voters();
        let asked: FuturesUnordered<_> =
            self.others().into_iter().filter(|(id, _)| voters.contains(id)).map(ask).collect();
        let needed = voters.len() / 2;
        asked.filter(|agrees| ready(*agrees)).take(needed).count().await == needed
    }

    /// Whether this member has just granted a pre-vote, and lets that candidate go first.
    pub(super) fn is_deferred(&self) -> bool {
        self.heard.lock().deferred_at.is_some_and(|at| at.elapsed() < self.timing.jitter())
    }

    /// Answers a pre-vote. On a long link the first campaigns of two followers often cross, and would split the vote. So one that
    /// has granted a pre-vote waits a moment, and of two that have asked, the one with the lower id refuses. Each does that once, so
    /// neither can block an election.
    pub(super) async fn pre_vote(&self, request: VoteRequest<Types>) -> Result<VoteResponse<Types>, String> {
        let is_asking = self.heard.lock().campaigned_at.is_some_and(|at| at.elapsed() < self.timing.jitter());
        let is_as_long = request.last_log_id.map_or(0, |last| last.index) == self.last_index();
        if is_asking && is_as_long && self.id() < request.vote.leader_id.voted_for {
            return Err("this member campaigns itself".to_owned());
        }
        let answer = match self.early_pre_vote(&request) {
            Some(answer) => answer,
            None => self.raft.pre_vote(request).await.map_err(|error| error.to_string())?,
        };
        if answer.vote_granted {
            self.heard.lock().deferred_at.get_or_insert_with(Instant::now);
        }
        Ok(answer)
    }
}
