//! Membership of a replica set: its changes, and which members answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use emberkeep_storage::Lsn;
use openraft::{
    ChangeMembers, Instant as _,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
};
use tokio::{
    sync::MutexGuard,
    time::{Instant, sleep, timeout},
};

use super::Consensus;
use crate::{
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        membership::identity::is_memory_only,
        raft::{
            log::Lag,
            types::{LogId, Member, Types},
        },
        timing::{PROPOSAL_RETRY_PAUSE, SNAPSHOT_TIME_MAX},
    },
};

/// What a leader knows of another member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The member has answered a recent heartbeat.
    pub answers: bool,
    /// The last entry on its disk.
    pub index: Option<u64>,
    /// The last frame on its disk, and what it lacks. `None`: that is not known yet, or it has to copy the data.
    pub behind: Option<(Lsn, Lag)>,
}

impl Progress {
    pub(crate) fn lags_less_than(self, span: Duration) -> bool {
        self.behind.is_some_and(|(_, lag)| u128::from(lag.ms) < span.as_millis())
    }
}

/// Whether a member should vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suffrage {
    /// The set has never had a zone policy, so all members vote.
    Universal,
    Voter,
    /// The member follows without a vote.
    Remote,
    /// The member has not reported its zone yet.
    Unknown,
}

pub(super) type SuffrageOf = Box<dyn Fn(u64) -> Suffrage + Send + Sync>;

impl Consensus {
    /// Sets, once, the function that decides who votes. It is called after a barrier, when the data have every committed change.
    pub(crate) fn decide_suffrage_by(&self, suffrage: impl Fn(u64) -> Suffrage + Send + Sync + 'static) {
        self.suffrage.get_or_init(|| Box::new(suffrage));
    }

    pub(crate) fn suffrage(&self, id: u64) -> Suffrage {
        self.suffrage.get().map_or(Suffrage::Universal, |suffrage| suffrage(id))
    }

    /// Whether a member follows without a vote, and is meant to.
    pub(crate) fn is_remote(&self, id: u64) -> bool {
        !self.voters().contains(&id) && self.suffrage(id) == Suffrage::Remote
    }

    /// Invites the other members to a set that this one has formed alone, because it had data before. They copy that data first,
    /// because the Raft log does not contain it. [`settle_voters`](Self::settle_voters) then makes them voters.
    ///
    /// # Errors
    /// If this member does not lead yet.
    pub(crate) async fn invite(&self, others: BTreeMap<u64, Member>) -> io::Result<()> {
        let is_invited = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow_watched();
            // Forming the set wrote the first entry. A later change means that they were invited, and perhaps removed since.
            now.membership_config.voter_ids().count() > 1
                || now.membership_config.log_id().is_some_and(|changed| changed.index > 0)
        };
        if is_invited {
            return Ok(());
        }
        self.purge_first_entry().await?;
        self.change(ChangeMembers::AddNodes(others)).await
    }

    /// Purges the first log entry, so that a new member cannot rely on the log alone, and copies the founder's earlier data.
    async fn purge_first_entry(&self) -> io::Result<()> {
        self.commit_barrier().await?;
        let applied = self.last_index();
        self.wait_for(applied, SNAPSHOT_TIME_MAX).await.map_err(io::Error::other)?;
        self.checkpoint().await?;
        self.raft.trigger().purge_log(0).await.map_err(io::Error::other)?;
        let wait = self.raft.wait(Some(SNAPSHOT_TIME_MAX));
        wait.metrics(|now| now.purged.is_some(), "a purge").await.map(drop).map_err(io::Error::other)
    }

    /// If this member leads, finishes an interrupted change, and gives and takes votes by each member's [`Suffrage`]. The
    /// learners in `held` get no vote.
    ///
    /// # Errors
    /// If this member does not lead any more.
    pub(crate) async fn settle_voters(&self, held: &BTreeSet<u64>) -> io::Result<()> {
        if !self.raft.is_leader() {
            return Ok(());
        }
        self.finish_change().await?;
        // A member can be elected until it knows that its demotion is committed. Every change of the voters needs the leader's vote.
        if self.members().contains_key(&self.id()) && !self.voters().contains(&self.id()) {
            self.change(ChangeMembers::AddVoterIds([self.id()].into())).await?;
        }
        let is_due = |id: u64| {
            !held.contains(&id)
                && !self.voters().contains(&id)
                && matches!(self.suffrage(id), Suffrage::Universal | Suffrage::Voter)
        };
        for id in self.members().into_keys().filter(|id| is_due(*id) && self.follows(*id)) {
            self.promote(id, &BTreeSet::new(), || true).await?;
        }
        if !self.surplus_voters().is_empty() {
            self.demote_all(|| self.surplus_voters()).await?;
        }
        Ok(())
    }

    /// Whether a member answers this leader, gets the live log, and lags little more than the quorum does.
    pub(crate) fn follows(&self, id: u64) -> bool {
        let committed = self.raft.metrics().borrow_watched().local_committed;
        let of_quorum = committed.and_then(|at| self.log.lag_behind(at.index)).map_or(0, |(_, lag)| lag.ms);
        let lag_max = Duration::from_millis(of_quorum) + self.timing.voter_lag();
        self.progress().get(&id).is_some_and(|known| known.answers && known.lags_less_than(lag_max))
    }

    /// Whether a member stores this committed entry as promptly as a voter must.
    async fn keeps_up(&self, id: u64, index: u64) -> bool {
        let stored = async {
            while self.progress().get(&id).and_then(|known| known.index) < Some(index) {
                sleep(PROPOSAL_RETRY_PAUSE).await;
            }
        };
        timeout(self.timing.voter_lag(), stored).await.is_ok()
    }

    /// The voters that should be remote, once the others include this leader and can commit without them.
    fn surplus_voters(&self) -> BTreeSet<u64> {
        let (surplus, kept): (BTreeSet<u64>, BTreeSet<u64>) =
            self.voters().iter().partition(|id| self.suffrage(**id) == Suffrage::Remote);
        let working = || 1 + kept.iter().filter(|id| self.follows(**id)).count();
        let is_safe = || kept.contains(&self.id()) && kept.len() >= VOTERS_MIN && 2 * working() > kept.len();
        if surplus.is_empty() || is_safe() { surplus } else { BTreeSet::new() }
    }

    /// Lists a node as a member without a vote, unless it is a member already.
    ///
    /// # Errors
    /// If this member does not lead.
    pub(crate) async fn add_learner(&self, id: u64, member: Member) -> io::Result<()> {
        if self.members().contains_key(&id) {
            return Ok(());
        }
        // The only survivor of a recovery has invited nobody.
        if self.others().is_empty() {
            self.purge_first_entry().await?;
        }
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, member)]))).await
    }

    /// Gives a member its vote, unless it is remote, and removes those that it replaces. One joint consensus does both, so the
    /// quorum never grows. False: the learner does not keep up, or `still_applies` says no at the last moment.
    ///
    /// # Errors
    /// As [`remove`](Self::remove).
    pub(crate) async fn promote(
        &self,
        id: u64,
        replaces: &BTreeSet<u64>,
        still_applies: impl Fn() -> bool,
    ) -> io::Result<bool> {
        // The barrier ensures that this entry exists, so a learner is also measured in an idle set.
        let next = self.last_entry().index + 1;
        let _turn = self.begin_change().await?;
        let before = self.voters();
        let mut voters = &before - replaces;
        if !before.contains(&id) {
            let suffrage = self.suffrage(id);
            if suffrage == Suffrage::Unknown || !self.keeps_up(id, next).await || !still_applies() {
                return Ok(false);
            }
            voters.extend((suffrage != Suffrage::Remote).then_some(id));
        }
        if voters != before {
            self.check_voters(&voters, VOTERS_MIN.min(before.len()))?;
            self.raft
                .change_membership(ChangeMembers::ReplaceAllVoters(voters), false)
                .await
                .map_err(explain)?;
        }
        let learners = replaces - &before;
        if !learners.is_empty() {
            self.raft
                .change_membership(ChangeMembers::RemoveNodes(learners), false)
                .await
                .map_err(explain)?;
        }
        Ok(true)
    }

    /// Refuses voters that are too few, could not commit, or lack this leader.
    fn check_voters(&self, voters: &BTreeSet<u64>, voters_min: usize) -> io::Result<()> {
        // If the member with the newest log leaves, the others may be unable to elect a leader (openraft #2091).
        if !voters.contains(&self.id()) {
            return Err(io::Error::other("the leader cannot remove itself: hand over first"));
        }
        if voters.len() < voters_min {
            return Err(io::Error::other(format!(
                "fewer than {voters_min} nodes would remain: check `cluster status`"
            )));
        }
        let answering = voters.iter().filter(|id| !self.is_silent(**id)).count();
        if answering <= voters.len() / 2 {
            let what = format!("only {answering} of the other {} nodes answer, no majority", voters.len());
            return Err(io::Error::other(format!("{what}: first bring back those that do not answer")));
        }
        Ok(())
    }

    /// Whether an interrupted change removes this member. Only another leader can finish it.
    pub(crate) fn is_leaving(&self) -> bool {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        matches!(&config.membership().get_joint_config()[..], [old, new]
            if !new.contains(&self.id()) && !self.is_demotion(old, new))
    }

    /// Guesses whether an interrupted change only takes votes. After a wrong guess a member stays a learner, and votes again once
    /// it answers.
    fn is_demotion(&self, old: &BTreeSet<u64>, new: &BTreeSet<u64>) -> bool {
        let retires = |id: &u64| {
            self.retiring.lock().contains(id) || is_memory_only(*id) && *id != self.id() && !self.answers(*id)
        };
        // With zones any such change may be a demotion, because the policy may have changed again since.
        new.is_subset(old)
            && (self.suffrage(self.id()) != Suffrage::Universal || old.difference(new).any(retires))
    }

    /// Notes that a member wants to be demoted, so that this member does not finish that change as a removal.
    pub(crate) fn expect_demotion(&self, id: u64) {
        if self.members().contains_key(&id) {
            self.retiring.lock().insert(id);
        }
    }

    /// Takes the vote from a member that will never answer again. It stays listed, with its address.
    ///
    /// # Errors
    /// If this member does not lead.
    pub(crate) async fn demote(&self, id: u64) -> io::Result<()> {
        self.demote_all(|| [id].into()).await
    }

    /// Takes the vote from the members that `chosen` returns. Calls `chosen` when earlier changes have ended.
    async fn demote_all(&self, chosen: impl Fn() -> BTreeSet<u64>) -> io::Result<()> {
        let _turn = self.begin_change().await?;
        let ids = &chosen() & &self.voters();
        if !ids.is_empty() {
            self.raft.change_membership(ChangeMembers::RemoveVoters(ids), true).await.map_err(explain)?;
        }
        Ok(())
    }

    /// Whether this member votes, and no change of the voters is under way.
    pub(crate) fn is_settled_voter(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        matches!(&now.committed_membership_config.membership().get_joint_config()[..], [voters] if voters.contains(&now.id))
    }

    /// Removes a member. Its id may return only with its ledger. False: it was removed already.
    ///
    /// # Errors
    /// If this member does not lead, or is to be removed itself: it has to hand over first. If too few others answer: without the
    /// removed member they would be no quorum. If fewer than `voters_min` would remain.
    pub(crate) async fn remove(&self, id: u64, voters_min: usize) -> io::Result<bool> {
        let _turn = self.begin_change().await?;
        if !self.members().contains_key(&id) {
            return Ok(false);
        }
        let mut voters = self.voters();
        let is_voter = voters.remove(&id);
        if is_voter {
            self.check_voters(&voters, voters_min)?;
        }
        let id_only = BTreeSet::from([id]);
        let change = match is_voter {
            true => ChangeMembers::RemoveVoters(id_only),
            // The member does not vote yet.
            false => ChangeMembers::RemoveNodes(id_only),
        };
        self.raft.change_membership(change, false).await.map(|_| true).map_err(explain)
    }

    /// The other members, by their ids.
    pub(crate) fn others(&self) -> BTreeMap<u64, Member> {
        let mut members = self.members();
        members.remove(&self.id());
        members
    }

    /// All members, by their ids.
    pub(crate) fn members(&self) -> BTreeMap<u64, Member> {
        let now = self.raft.metrics().borrow_watched().membership_config.clone();
        now.nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    /// The members of the last committed configuration, and whether each votes.
    pub(crate) fn committed_members(&self) -> Vec<(u64, Member, bool)> {
        let config = self.raft.metrics().borrow_watched().committed_membership_config.clone();
        config
            .nodes()
            .map(|(id, member)| (*id, member.clone(), config.voter_ids().any(|voter| voter == *id)))
            .collect()
    }

    /// The members that vote. The others are remote, or still copy the data.
    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.raft.voter_ids().collect()
    }

    /// Gives members other addresses. A connection names the id of its member, so a wrong address cannot count twice.
    ///
    /// # Errors
    /// If this member does not lead.
    pub(crate) async fn readdress(&self, members: BTreeMap<u64, Member>) -> io::Result<()> {
        let _turn = self.begin_change().await?;
        // One of them may have been removed meanwhile, and would come back.
        let known = self.members();
        let members: BTreeMap<_, _> = members.into_iter().filter(|(id, _)| known.contains_key(id)).collect();
        self.raft.change_membership(ChangeMembers::SetNodes(members), true).await.map(drop).map_err(explain)
    }

    /// If this member leads: how far each other member has come, by its id.
    pub(crate) fn progress(&self) -> BTreeMap<u64, Progress> {
        let now = self.raft.metrics().borrow_watched().clone();
        let others = now.replication.unwrap_or_default().into_iter().filter(|(id, _)| *id != now.id);
        let progress = |(id, matched): (u64, Option<LogId>)| {
            let index = matched.map(|matched| matched.index);
            let behind = index.and_then(|index| self.log.lag_behind(index));
            (id, Progress { answers: self.answers(id), index, behind })
        };
        others.map(progress).collect()
    }

    /// The other voters that have not answered this leader for a while. `None` if this member does not lead.
    pub(crate) fn silent(&self) -> Option<BTreeSet<u64>> {
        self.raft.metrics().borrow_watched().heartbeat.as_ref()?;
        Some(self.voters().into_iter().filter(|id| self.is_silent(*id)).collect())
    }

    /// Whether this member leads, and another one has not answered it for a while.
    pub(crate) fn has_lost(&self, id: u64) -> bool {
        let leads = self.raft.metrics().borrow_watched().heartbeat.is_some();
        leads && self.is_silent(id)
    }

    /// Whether another member has not answered this leader for a while. A new leader waits that long first.
    fn is_silent(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        let heard = now.heartbeat.as_ref().and_then(|heard| heard.get(&id)?.as_ref());
        let mut led = self.led.lock();
        if led.0 != now.current_term {
            *led = (now.current_term, Instant::now());
        }
        id != now.id && heard.map_or_else(|| led.1.elapsed(), |at| at.elapsed()) > self.timing.election
    }

    /// Whether another member has answered this leader recently.
    pub(crate) fn answers(&self, id: u64) -> bool {
        self.has_heard(id) && !self.is_silent(id)
    }

    /// Whether another member has answered this leader at all.
    fn has_heard(&self, id: u64) -> bool {
        let metrics = self.raft.metrics();
        let now = metrics.borrow_watched();
        now.heartbeat.as_ref().is_some_and(|heard| heard.get(&id).is_some_and(Option::is_some))
    }

    /// Commits an entry of this term, after all groups that were proposed. Until then a membership change of the previous
    /// leader may still be committed, and both changes together could allow two disjoint quorums.
    ///
    /// # Errors
    /// If this member does not lead.
    pub(crate) async fn commit_barrier(&self) -> io::Result<()> {
        let _turn = self.proposing.lock().await;
        self.raft.write_blank().await.map(drop).map_err(explain)
    }

    async fn change(&self, change: ChangeMembers<u64, Member>) -> io::Result<()> {
        let _turn = self.begin_change().await?;
        self.raft.change_membership(change, false).await.map(drop).map_err(explain)
    }

    /// Excludes other changes, and ends a joint configuration. openraft stays in that if a change is interrupted, and then needs a
    /// quorum of both the old and the new voters.
    async fn begin_change(&self) -> io::Result<MutexGuard<'_, ()>> {
        let turn = self.changing.lock().await;
        self.commit_barrier().await?;
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        if let [old, new] = &config.membership().get_joint_config()[..] {
            // Adds this member to the new voters, which cancels its own removal and otherwise changes nothing.
            let change = ChangeMembers::AddVoterIds(BTreeSet::from([self.id()]));
            self.raft.change_membership(change, self.is_demotion(old, new)).await.map_err(explain)?;
        }
        Ok(turn)
    }

    /// Ends a joint configuration: waits for the change that has begun it, or completes one that was interrupted.
    pub(crate) async fn finish_change(&self) -> io::Result<()> {
        let config = self.raft.metrics().borrow_watched().membership_config.clone();
        match config.membership().get_joint_config().len() {
            ..2 => Ok(()),
            _ => self.begin_change().await.map(drop),
        }
    }
}

fn explain(error: RaftError<Types, ClientWriteError<Types>>) -> io::Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => {
            io::Error::new(io::ErrorKind::Interrupted, "this node has lost the lead or its quorum")
        }
        error => io::Error::other(error),
    }
}

/// The id of a member as text. JSON has no integers of this size.
pub(crate) fn uid(id: u64) -> String {
    format!("{id:016x}")
}
