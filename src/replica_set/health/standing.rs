//! Whether this process may vote as its member.
//!
//! Raft trusts a member to remember its log and to exist once. A directory that was restored from an old copy breaks the first
//! rule, and a cloned machine the second. Neither can notice that alone, so it compares itself with what the others have seen.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::report::{Answered, Seen, highest};
use crate::replica_set::{
    raft::{Ballot, ledger::Place},
    timing::Timing,
};

/// What this process has learnt about itself.
#[derive(Debug)]
pub(crate) struct Standing {
    id: u64,
    pub run: u64,
    started: Instant,
    timing: Timing,
    /// The members that have confirmed that no other process answers as this one.
    confirmed_by: BTreeSet<u64>,
    ballot: Ballot,
    /// Where another process has answered as this member. Final: a partition may hide that process later.
    twin: Option<String>,
    /// Why a recovery has taken this member out of its set. Never reset.
    pub withdrawn: Option<&'static str>,
    /// Why this member must not vote.
    pub fault: Option<String>,
    /// Since when this member has been the elected leader without taking writes.
    pub unable_since: Option<Instant>,
}

impl Standing {
    /// `has_history`: the member took part in Raft before this start. Otherwise it cannot have forgotten anything.
    pub(crate) fn new(id: u64, run: u64, timing: Timing, has_history: bool) -> Standing {
        let ballot = Ballot { abstains: has_history, ..Ballot::default() };
        Standing {
            id,
            run,
            started: Instant::now(),
            timing,
            confirmed_by: BTreeSet::new(),
            ballot,
            twin: None,
            withdrawn: None,
            fault: None,
            unable_since: None,
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// Whether a clone exists. Then no Raft message may be sent or answered: the two processes could be part of two majorities.
    pub(crate) fn is_twin(&self) -> bool {
        self.twin.is_some()
    }

    /// Updates the standing from the recent answers of the others. `last`: the end of this member's log.
    pub(crate) fn update(&mut self, answers: &BTreeMap<u64, Answered>, voters: usize, last: Place) {
        for (id, answered) in answers {
            let seen = answered.report.as_ref().and_then(|report| report.sees.get(&self.id));
            if let Some(seen) = seen {
                self.ballot.had =
                    highest(self.ballot.had, Place { term: seen.durable_term, index: seen.durable });
            }
            let age = |seen: &Seen| Duration::from_millis(seen.age_ms);
            match seen.filter(|seen| seen.run != self.run && age(seen) < self.timing.patience()) {
                // The other process was asked after this one started, so it is not this one's predecessor.
                Some(seen) if age(seen) < answered.asked_at.saturating_duration_since(self.started) => {
                    self.twin = Some(seen.http.clone());
                }
                Some(_) => {}
                None => drop(self.confirmed_by.insert(*id)),
            }
        }
        // A member that cannot reach the others still answers them.
        let is_confirmed =
            2 * (self.confirmed_by.len() + 1) > voters || self.started.elapsed() > self.timing.patience();
        self.ballot.abstains =
            self.is_twin() || self.withdrawn.is_some() || self.ballot.abstains && !is_confirmed;
        self.fault = match &self.twin {
            _ if let Some(why) = self.withdrawn => Some(why.to_owned()),
            Some(at) => Some(format!(
                "another process has answered as the same member at {at}, so this one takes no part: stop this one, or stop \
                 the other one and restart this one"
            )),
            None => (!self.ballot.admits(last)).then(|| {
                "its directory is an old copy that lacks acknowledged writes, and a failover may lose them: empty it, and run `cluster add`".to_owned()
            }),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_set::health::report::Report;

    const OWN: u64 = 1;
    const RUN: u64 = 7;
    const TERM: u64 = 2;

    fn entry(index: u64) -> Place {
        Place { term: TERM, index }
    }

    /// Another member has last reached this process of member 1, this long ago.
    fn saw(run: u64, age_ms: u64, durable: u64) -> BTreeMap<u64, Answered> {
        let sees =
            [(OWN, Seen { http: "http://old:1".to_owned(), run, age_ms, durable, durable_term: TERM })]
                .into();
        [(2, Answered::now(Report { sees, ..Report::default() }))].into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_votes_when_a_majority_knows_no_other_process_of_it() {
        let mut standing = Standing::new(OWN, RUN, Timing::default(), true);
        tokio::time::advance(Duration::from_millis(500)).await;
        let mut after = |answers| {
            standing.update(&answers, 3, entry(10));
            (standing.ballot().abstains, standing.fault.is_some())
        };
        assert_eq!(after(BTreeMap::new()), (true, false));
        assert_eq!(after(saw(6, 600, 10)), (true, false), "that may be the process before this one");
        assert_eq!(after(saw(RUN, 100, 10)), (false, false));
        assert_eq!(after(saw(6, 100, 10)), (true, true), "another process has answered since this start");
        assert_eq!(after(saw(6, 5000, 10)), (true, true), "it may only be out of sight");
        assert!(standing.is_twin());
    }

    #[tokio::test]
    async fn an_old_copy_has_a_fault_until_its_log_reaches_the_entry_that_others_saw() {
        let mut standing = Standing::new(OWN, RUN, Timing::default(), true);
        standing.update(&saw(RUN, 0, 300), 3, entry(100));
        assert!(standing.ballot().had == entry(300) && standing.fault.as_ref().unwrap().contains("old copy"));
        standing.update(&BTreeMap::new(), 3, entry(299));
        assert!(standing.fault.is_some(), "the member that knew it may be dead");
        standing.update(&BTreeMap::new(), 3, Place { term: TERM - 1, index: 310 });
        assert!(standing.fault.is_some(), "those entries were never committed");
        standing.update(&BTreeMap::new(), 3, entry(300));
        assert_eq!(standing.fault, None);
    }
}
