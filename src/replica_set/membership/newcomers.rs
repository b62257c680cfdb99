//! The primary takes each new member to its vote, or drops it.
//!
//! 1. `admission` stores a [`Join`], and lists the node as a learner. No quorum depends on it.
//! 2. When it follows the live log, one joint consensus swaps its vote for those of the members that it replaces. Until then the
//!    join is undone if it makes no progress, or if a member returns that was taken for dead.
//! 3. The join is deleted.
//!
//! Every step follows from the membership and the joins, so any primary continues. For a learner without a join, as in older data, it
//! derives what it can. Such a learner is never dropped: it may be a founding member.

mod unassigned;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use tokio::time::{Instant, timeout};

use super::{
    catch_up::CatchUp,
    changes::{failed, lost_lead},
    identity::is_healed_from,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        joins::Join,
        operations::{Kind, Progress, UNDO_AFTER},
        role::Member,
    },
    placement::zone_policy::VOTERS_MIN,
    replica_set::{
        handlers::{PeerHandlers, unable},
        health::view::Facts,
        raft::uid,
        timing::{HEARTBEAT, HELLO_DEADLINE, LEAVING_HANDOVER_PAUSE, PROMOTE_EVERY, tick, ticks},
    },
};

/// The result of one step of a join.
enum Outcome {
    Finished,
    /// The join must wait. Holds the obstacle, if there is one.
    Waits(Option<String>),
    Obsolete(String),
    /// This primary is the member to replace.
    NeedsHandover,
}

/// Runs on every member, and acts while it is the primary.
pub(crate) async fn look_after(handlers: Arc<PeerHandlers>) {
    loop {
        handlers.remember_spares();
        let mut stepped = handlers.while_primary(handlers.step()).await;
        if matches!(stepped, Ok(true)) {
            tracing::info!("this primary hands over, because it leaves the set");
            handlers.newcomers.state().handed_over_at = Some(Instant::now());
            stepped = handlers.hand_over(None).await.map(|()| false);
        }
        if handlers.primary_term().is_none() {
            handlers.newcomers.state().catch_ups.clear();
        } else if let Err(error) = &stepped {
            tracing::debug!("the members have not changed yet: {error}");
        }
        let is_busy = stepped.is_ok() && !handlers.newcomers.state().joins.is_empty();
        tokio::select! {
            () = ticks(if is_busy { HEARTBEAT } else { PROMOTE_EVERY }) => {}
            () = handlers.newcomers.begun.notified() => {}
        }
    }
}

impl PeerHandlers {
    fn primary_term(&self) -> Option<u64> {
        self.data.leads().filter(|_| self.is_primary())
    }

    /// Cancels `work` when this member stops being the primary. Without a quorum, a commit would wait without end.
    pub(super) async fn while_primary<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let term =
            self.primary_term().ok_or_else(|| Error::new(Code::ReadOnly, "this node is not the primary"))?;
        let is_over = async {
            while self.primary_term() == Some(term) {
                tick().await;
            }
        };
        tokio::select! {
            biased;
            () = is_over => Err(lost_lead()),
            done = work => done,
        }
    }

    /// Excludes other steps, and loads the joins of the previous primary.
    pub(super) async fn take_turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>> {
        let turn = self.newcomers.turn.lock().await;
        let (term, members) = (self.primary_term().ok_or_else(lost_lead)?, self.consensus.members());
        let mut state = self.newcomers.state();
        if state.term.replace(term) != Some(term) {
            state.joins = self.node.config().stored_joins();
            state.catch_ups.clear();
            state.undone.clear();
        }
        // Drops a join if its node was removed, or its primary died before it listed the node.
        state.joins.retain(|id, _| members.contains_key(id));
        Ok(turn)
    }

    /// Step 1: stores the join, and lists the node as a learner. The caller holds the `turn` lock.
    pub(super) async fn begin_join(&self, id: u64, member: Member, join: Join) -> Result<()> {
        {
            let mut state = self.newcomers.state();
            if state.joins.insert(id, join.clone()) != Some(join) {
                state.catch_ups.remove(&id);
            }
            state.undone.remove(&id);
        }
        self.remember_spares();
        self.store_joins().await?;
        self.consensus.add_learner(id, member).await.map_err(failed)?;
        self.newcomers.begun.notify_one();
        Ok(())
    }

    /// Removes the new member, and records why. The caller holds the `turn` lock.
    pub(super) async fn undo_join(&self, id: u64, why: &str) -> Result<()> {
        let name = self.consensus.members().remove(&id).unwrap_or_default().name;
        self.consensus.remove(id, VOTERS_MIN).await.map_err(failed)?;
        let why = format!("{name} was not added, because {why}; it can be added again as it is");
        tracing::warn!("{why}");
        let mut state = self.newcomers.state();
        state.joins.remove(&id);
        state.undone.insert(id, why);
        Ok(())
    }

    async fn store_joins(&self) -> Result<()> {
        let joins = self.newcomers.state().joins.clone();
        match self.node.config().store_joins(joins).await {
            // A member with a larger disk may be the remedy. Each later step tries again.
            Err(error) if error.code() == Code::StorageFull => Ok(()),
            stored => stored,
        }
    }

    /// Takes the steps that are due. Returns true if this primary must hand over first.
    async fn step(&self) -> Result<bool> {
        let _turn = self.take_turn().await?;
        let may_hand_over =
            self.newcomers.state().handed_over_at.is_none_or(|at| at.elapsed() > LEAVING_HANDOVER_PAUSE);
        if may_hand_over && self.consensus.is_leaving() {
            return Ok(true);
        }
        self.consensus.finish_change().await.map_err(failed)?;
        let (mut held, mut must_leave) = (BTreeSet::new(), false);
        for id in self.pending() {
            let facts = self.facts();
            if let Some(join) = self.join_of(id, &facts) {
                held.extend(join.replaces.iter().chain([&id]));
                must_leave |= self.drive(id, &join, &facts).await?;
            } else if self.watch_learner(id, &facts) {
                held.insert(id);
            }
        }
        self.consensus.settle_voters(&held).await.map_err(failed)?;
        let pending = self.pending();
        self.newcomers.state().catch_ups.retain(|id, _| pending.contains(id));
        self.store_joins().await?;
        Ok(must_leave && may_hand_over)
    }

    /// The members that have a join, or should vote and do not.
    fn pending(&self) -> BTreeSet<u64> {
        let (voters, joins) = (self.consensus.voters(), self.newcomers.state().joins.clone());
        let is_replaced = |id: &u64| joins.values().any(|join| join.replaces.contains(id));
        let lacks_vote =
            |id: &u64| !voters.contains(id) && !self.consensus.is_remote(*id) && !is_replaced(id);
        self.consensus.members().into_keys().filter(|id| joins.contains_key(id) || lacks_vote(id)).collect()
    }

    /// The known join of a member, or the one that follows from its name or address.
    fn join_of(&self, id: u64, facts: &Facts) -> Option<Join> {
        let (mut state, member) = (self.newcomers.state(), facts.members.get(&id)?);
        let replaces = predecessors((id, member), &facts.members);
        let answers = |id: &u64| facts.reports.contains_key(id);
        if answers(&id) && !replaces.is_empty() && !replaces.iter().any(answers) {
            state.joins.entry(id).or_insert(Join { http: member.http.clone(), replaces, only_if_gone: true });
        }
        state.joins.get(&id).cloned()
    }

    /// Reports a member as an operation. Returns its progress, and what keeps it from following the log.
    fn observe(&self, id: u64, replaces: &BTreeSet<u64>, facts: &Facts) -> (Progress, Option<String>) {
        let begin = || {
            let (new, operations) = (facts.name(id), &self.node.monitor().operations);
            CatchUp::new(match replaces.iter().max_by_key(|old| facts.voters.contains(old)) {
                Some(old) => operations
                    .begin(Kind::ReplaceMember, format!("replacing {} with {new}", facts.name(*old))),
                None => operations.begin(Kind::AddMember, format!("adding {new}")),
            })
        };
        let mut state = self.newcomers.state();
        let catch_up = state.catch_ups.entry(id).or_insert_with(begin);
        let obstacle = match self.consensus.follows(id) {
            true => None,
            false => catch_up.observe(id, facts),
        };
        (catch_up.progress.clone(), obstacle)
    }

    /// Takes the next step of a join. True: this primary must hand over first.
    async fn drive(&self, id: u64, join: &Join, facts: &Facts) -> Result<bool> {
        let old: BTreeSet<u64> =
            join.replaces.iter().copied().filter(|old| facts.members.contains_key(old)).collect();
        let (progress, obstacle) = self.observe(id, &old, facts);
        let outcome = self.try_to_finish(id, (&old, join.only_if_gone), facts).await;
        let must_leave = matches!(outcome, Ok(Outcome::NeedsHandover));
        let obstacle = match outcome {
            Ok(Outcome::Finished) => {
                tracing::info!("{} has joined the set", facts.name(id));
                self.newcomers.state().joins.remove(&id);
                return Ok(false);
            }
            Ok(Outcome::Obsolete(why)) => return self.undo_join(id, &why).await.map(|()| false),
            Ok(Outcome::Waits(why)) => why.or(obstacle),
            Ok(Outcome::NeedsHandover) => Some("no other node takes over as the primary".to_owned()),
            Err(error) => Some(error.detail().to_owned()),
        };
        // The set would add a spare or a healed member again, so its removal is no remedy.
        let is_automatic = join.only_if_gone && !old.is_empty();
        report(&progress, obstacle.clone(), (!is_automatic).then(|| removal(id, facts)));
        if progress.idle() >= UNDO_AFTER && !self.consensus.voters().contains(&id) {
            if self.is_loading(id, facts).await {
                progress.advance();
            } else {
                let obstacle = obstacle.map(|why| format!(" ({why})")).unwrap_or_default();
                let why = format!("it has made no progress for {} s{obstacle}", UNDO_AFTER.as_secs());
                return self.undo_join(id, &why).await.map(|()| false);
            }
        }
        Ok(must_leave)
    }

    /// Step 2. Once the new member votes, nothing is checked again.
    async fn try_to_finish(
        &self,
        id: u64,
        (old, only_if_gone): (&BTreeSet<u64>, bool),
        facts: &Facts,
    ) -> Result<Outcome> {
        let gone = || old.iter().copied().filter(move |_| only_if_gone);
        if !facts.voters.contains(&id) {
            if let Some(back) = gone().find(|old| answers(*old, facts)) {
                return Ok(Outcome::Obsolete(format!("{} answers again", facts.name(back))));
            }
            let needed = VOTERS_MIN.min(facts.voters.len());
            if self.consensus.is_remote(id) && facts.voters.difference(old).count() < needed {
                return Ok(Outcome::Obsolete(
                    "its zone does not vote, so too few voters would remain".to_owned(),
                ));
            }
            if !self.consensus.follows(id) {
                return Ok(Outcome::Waits(None));
            }
            let is_worse = facts.disk(id).is_full && old.iter().any(|old| answers(*old, facts));
            if is_worse || facts.is_broken(id) {
                return Ok(Outcome::Waits(facts.problem(id)));
            }
            for old in gone() {
                if let Err(error) = self.check_accepts_key(old).await {
                    return Ok(Outcome::Obsolete(error.detail().to_owned()));
                }
            }
        }
        if old.contains(&facts.own) {
            return Ok(Outcome::NeedsHandover);
        }
        let is_gone = |old| {
            self.consensus.has_lost(old)
                || self.links.reports.error(old).is_some() && !self.consensus.answers(old)
        };
        let has_joined = self.consensus.promote(id, old, || gone().all(is_gone)).await.map_err(failed)?;
        Ok(if has_joined { Outcome::Finished } else { Outcome::Waits(None) })
    }

    /// # Errors
    /// If a silent member is alive, and only has another peer key or certificate.
    pub(super) async fn check_accepts_key(&self, id: u64) -> Result<()> {
        let Some(member) = self.consensus.members().remove(&id) else { return Ok(()) };
        let address = self.links.address(id, &member).parse().map_err(Error::invalid)?;
        match timeout(HELLO_DEADLINE, self.links.network.refusal(&address)).await {
            Ok(Ok(Some(why))) => Err(unable(format!(
                "{} is alive, but refuses the peer key or certificate ({why})",
                member.name
            ))),
            _ => Ok(()),
        }
    }

    /// Whether a member has restarted, and loads its data. Until it has, it answers only greetings.
    async fn is_loading(&self, id: u64, facts: &Facts) -> bool {
        let Ok(address) = facts.members[&id].http.parse() else { return false };
        let hello = self.links.network.hello(&address, &self.node.log().names().http, true);
        !facts.reports.contains_key(&id)
            && matches!(timeout(HELLO_DEADLINE, hello).await, Ok(Ok(hello)) if hello.id == id && hello.has_data)
    }
}

/// The members that this node was before its directory was emptied, or before it healed.
pub(super) fn predecessors((id, member): (u64, &Member), members: &BTreeMap<u64, Member>) -> BTreeSet<u64> {
    let is_same = |(old, known): &(&u64, &Member)| {
        **old != id && (known.name == member.name || known.http == member.http || is_healed_from(id, **old))
    };
    members.iter().filter(is_same).map(|(old, _)| *old).collect()
}

fn answers(id: u64, facts: &Facts) -> bool {
    id == facts.own
        || facts.reports.contains_key(&id) && facts.progress.get(&id).is_some_and(|known| known.answers)
}

fn report(progress: &Progress, obstacle: Option<String>, remedy: Option<String>) {
    match obstacle {
        Some(obstacle) => progress.block(obstacle, remedy),
        None => progress.unblock(),
    }
}

fn removal(id: u64, facts: &Facts) -> String {
    format!("cluster remove {} --url THIS-NODE", argument(id, facts))
}

/// Names a member in a command: by its uid if another one has the same name.
pub(super) fn argument(id: u64, facts: &Facts) -> String {
    let name = facts.name(id);
    if facts.members.values().filter(|member| member.name == name).count() > 1 {
        uid(id)
    } else {
        name.to_owned()
    }
}
