//! New nodes without a join: learners that were invited or whose join was not stored, and spares whose join was undone.

use std::collections::BTreeSet;

use emberkeep_client::internal::Address;

use super::{answers, argument, removal, report};
use crate::{
    placement::zone_policy::VOTERS_MIN,
    replica_set::{handlers::PeerHandlers, health::view::Facts, raft::Suffrage},
};

impl PeerHandlers {
    /// Reports on a learner without a join. True: it must not get a vote now.
    pub(super) fn watch_learner(&self, id: u64, facts: &Facts) -> bool {
        let Some(member) = facts.members.get(&id) else { return true };
        // The learner has given up its vote, or has not started. The verdict names it as a silent member.
        if !facts.reports.contains_key(&id) && !is_complete(facts) {
            self.newcomers.state().catch_ups.remove(&id);
            return true;
        }
        let (progress, obstacle) = self.observe(id, &BTreeSet::new(), facts);
        let Some(dead) = self.may_be_meant_for(id, facts) else {
            report(&progress, obstacle, is_complete(facts).then(|| removal(id, facts)));
            return !facts.reports.contains_key(&id) || facts.is_broken(id);
        };
        let why = format!("it gets no vote until {} answers or is replaced", facts.name(dead));
        let remedy = format!("cluster replace {} {} --url THIS-NODE", argument(dead, facts), member.http);
        progress.block(why, Some(remedy));
        true
    }

    /// A silent voter that this learner may have been meant to replace, by a join that was not stored. A vote beside that of the
    /// silent one would only enlarge the quorum.
    fn may_be_meant_for(&self, id: u64, facts: &Facts) -> Option<u64> {
        let is_candidate = |id: &&u64| !facts.voters.contains(id) && !facts.is_remote(**id);
        let is_alone = facts.reports.keys().filter(is_candidate).eq([&id]);
        if !is_complete(facts) || !is_alone {
            return None;
        }
        let (zones, is_anywhere) = (&facts.layout.zones, self.consensus.suffrage(id) == Suffrage::Universal);
        let fits = |voter: &u64| is_anywhere || zones.get(voter) == zones.get(&id);
        facts.voters.iter().copied().find(|voter| !answers(*voter, facts) && fits(voter))
    }

    pub(super) fn remember_spares(&self) {
        let (members, voters) = (self.consensus.members(), self.consensus.voters());
        let (mut joins, mut state) = (self.node.config().stored_joins(), self.newcomers.state());
        if state.term == self.primary_term() {
            joins.extend(state.joins.clone());
        }
        state.spares.retain(|_, id| !voters.contains(id) && !self.consensus.is_remote(*id));
        // A restored backup has the joins of another set.
        joins
            .retain(|_, join| join.only_if_gone && join.replaces.iter().any(|old| members.contains_key(old)));
        state.spares.extend(joins.into_iter().map(|(id, join)| (join.http, id)));
    }

    /// As `Answer::own_spares`.
    pub(crate) fn unused_newcomers(&self) -> Vec<Address> {
        let facts = self.facts();
        let held = facts.members.iter().filter(|(id, _)| self.may_be_meant_for(**id, &facts).is_some());
        let state = self.newcomers.state();
        let all = held.map(|(id, member)| (&member.http, id)).chain(&state.spares);
        all.filter(|(_, id)| !state.joins.contains_key(id))
            .filter_map(|(http, _)| http.parse().ok())
            .collect()
    }
}

/// Whether one more voter would let the set survive no further failure.
fn is_complete(facts: &Facts) -> bool {
    facts.voters.len() >= VOTERS_MIN && !facts.voters.len().is_multiple_of(2)
}
