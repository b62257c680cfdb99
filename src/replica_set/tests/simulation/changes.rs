//! Changes of the members are interrupted at each step. The set finishes or undoes them without the command.

use std::{collections::BTreeSet, thread, time::Duration};

use emberkeep_lockstep::elapsed;
use emberkeep_storage::{Write, internal::sim::choice::Choice};
use tokio::task::JoinHandle;

use super::{
    SETTLE_MAX, Set,
    member::{Death, Member},
    network::id,
    on_settled_set, run_with, seeds,
};
use crate::{
    error::Result,
    node::{operations::UNDO_AFTER, role},
    replica_set::{driver::Start, membership::bootstrap::Hello},
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Add,
    Replace,
    TakeOver,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    PrimaryDies,
    PrimaryIsCutOff,
    OldMemberLeads,
    Blackout,
    NewcomerRestarts,
    NewcomerDies,
}
use Change::*;
use Fault::*;

const CHANGES: [Change; 4] = [Add, Replace, TakeOver, Remove];
const FAULTS: [Fault; 6] =
    [PrimaryDies, PrimaryIsCutOff, OldMemberLeads, Blackout, NewcomerRestarts, NewcomerDies];
/// The join, the learner, the joint and the final configuration are each appended on the primary, and then reach a follower.
const STEPS: usize = 10;
const CASES: u64 = (CHANGES.len() * FAULTS.len() * STEPS) as u64;

impl Set {
    fn start_newcomer(&mut self) -> usize {
        let at = self.members.len();
        let (name, http) = (at.to_string(), format!("http://localhost:{}", 8000 + at));
        let hello = Hello { id: id(at), name: name.clone(), ..Hello::default() };
        let me = role::Member { name, http, ..role::Member::default() };
        self.members.push(Member::new(at, Start::new(hello, me, None)));
        self.start(at).unwrap();
        at
    }

    fn ask(&self, change: Change, old: usize, new: usize) -> JoinHandle<Result<()>> {
        let primary = self.network.leaders()[0].handlers.clone();
        let (old, new) = (old.to_string(), self.members[new].start.me.http.parse().unwrap());
        self.network.courier.spawn(async move {
            match change {
                Add => primary.add(new, None).await,
                Replace => primary.add(new, Some(old)).await,
                TakeOver => primary.replace_dead(new, old).await,
                Remove => primary.remove(old).await,
            }
        })
    }

    fn reply(&self, asked: JoinHandle<Result<()>>) -> Result<(), String> {
        self.until(SETTLE_MAX, "no reply", |_| asked.is_finished())?;
        self.network.courier.block_on(asked).unwrap().map_err(|error| error.to_string())
    }

    /// How far a change has come on one member: its stored joins, its members and its voters.
    fn stage(&self, at: usize) -> (usize, usize, BTreeSet<u64>, bool) {
        let member = self.network.wires().running[&at].clone();
        let consensus = &member.driver.inner().consensus;
        (
            member.node.config().stored_joins().len(),
            consensus.members().len(),
            consensus.voters(),
            consensus.is_settled_voter(),
        )
    }

    /// The members, if all vote and the primary has nothing left to do.
    fn at_rest(&self) -> Option<BTreeSet<u64>> {
        let (joins, members, voters, is_settled) = self.stage(self.leader()?);
        let is_idle =
            self.network.leaders().iter().all(|primary| primary.node.monitor().own_operations().is_empty());
        (is_idle && joins == 0 && is_settled && members == voters.len()).then_some(voters)
    }

    fn until_at_rest(&self) -> Result<BTreeSet<u64>, String> {
        self.until(UNDO_AFTER + SETTLE_MAX, "the change has not ended", |set| set.at_rest().is_some())?;
        Ok(self.at_rest().unwrap())
    }

    fn strike(&mut self, fault: Fault, [primary, old, new]: [usize; 3]) -> Result<(), String> {
        let running: Vec<usize> = self.network.wires().running.keys().copied().collect();
        match fault {
            PrimaryDies => self.end_member(primary, &Death::Killed),
            PrimaryIsCutOff => {
                self.network
                    .wires()
                    .cut
                    .extend(running.iter().flat_map(|at| [(primary, *at), (*at, primary)]));
            }
            OldMemberLeads => {
                let member = self.network.wires().running[&primary].clone();
                member.driver.inner().data.leave();
                self.network.courier.block_on(member.driver.inner().consensus.hand_over(id(old))).unwrap();
            }
            Blackout => running.iter().for_each(|at| self.end_member(*at, &Death::PowerCut(Choice::None))),
            NewcomerRestarts | NewcomerDies => self.end_member(new, &Death::Killed),
        }
        thread::sleep(Duration::from_secs(3));
        self.network.wires().cut.clear();
        for at in running.into_iter().filter(|at| (fault, *at) != (NewcomerDies, new)) {
            if !self.network.wires().running.contains_key(&at) {
                self.start(at)?;
            }
        }
        thread::sleep(Duration::from_secs(1));
        Ok(())
    }

    fn interrupt(&mut self, change: Change, fault: Fault, step: usize) -> Result<(), String> {
        tracing::info!("{change:?} with {fault:?} after step {step}");
        let (primary, size) = (self.leader().unwrap(), self.members.len());
        let (old, witness, new) = ((primary + 1) % size, (primary + 2) % size, self.start_newcomer());
        match change {
            Remove => self.reply(self.ask(Add, old, new))?,
            TakeOver => self.end_member(old, &Death::Killed),
            Add | Replace => {}
        }
        let before = self.until_at_rest()?;
        let after: BTreeSet<u64> = (0..=new).filter(|at| change == Add || *at != old).map(id).collect();
        self.network.wires().latency = Duration::from_millis(20);
        let (asked, stages) = (self.ask(change, old, new), || [primary, witness].map(|at| self.stage(at)));
        for _ in 0..=step {
            let stage = stages();
            while stages() == stage && !asked.is_finished() {
                thread::sleep(Duration::from_millis(2));
            }
        }
        let (_, _, voters, is_settled) = self.stage(primary);
        // A power cut may take the entry that lists the newcomer.
        let is_listed = self.stage(witness).1 > before.len() && !matches!(fault, NewcomerDies | Blackout);
        // A removal can be a single entry, which is lost if only the primary has it.
        let is_shared = change != Remove || self.stage(witness).2 != before && fault != Blackout;
        let has_swapped = voters != before && is_shared;
        let must_finish = is_listed || has_swapped || !is_settled;
        asked.abort();
        self.strike(fault, [primary, old, new])?;
        let found = self.until_at_rest()?;
        assert!(found == after || found == before && !must_finish, "{before:?} became {found:?}");
        self.left = (0..=new).filter(|at| !found.contains(&id(*at))).collect();
        self.left.clone().into_iter().for_each(|at| self.end_member(at, &Death::Killed));
        Ok(())
    }

    /// Begins a change whose newcomer hears nothing once it is listed. Returns the command, the old member and the new one.
    fn begin_stuck(&mut self, change: Change) -> (JoinHandle<Result<()>>, usize, usize) {
        let (primary, size) = (self.leader().unwrap(), self.members.len());
        let (old, new) = ((primary + 1) % size, self.start_newcomer());
        if change == TakeOver {
            self.end_member(old, &Death::Killed);
        }
        let asked = self.ask(change, old, new);
        while self.stage(primary).1 == size {
            thread::sleep(Duration::from_micros(200));
        }
        self.network.wires().cut.extend((0..size).map(|at| (at, new)));
        thread::sleep(Duration::from_millis(200));
        (asked, old, new)
    }

    fn expect_all_but(&self, absent: &[usize]) {
        let expected = (0..self.members.len()).filter(|at| !absent.contains(at)).map(id).collect();
        assert_eq!(self.until_at_rest(), Ok(expected));
    }
}

/// Any [`CASES`] consecutive seeds cover all cases, and a few already vary all three parts.
fn run_case(seed: u64) -> Result<String, String> {
    let case = (seed * 77 % CASES) as usize;
    let (step, rest) = (case % STEPS, case / STEPS);
    run_with(seed, None, id, |set| {
        set.interrupt(CHANGES[rest / FAULTS.len()], FAULTS[rest % FAULTS.len()], step)
    })
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn a_change_of_members_ends_by_itself_after_sampled_faults_at_its_steps() {
    seeds::check(seeds::of_cases(2, CASES), run_case);
}

#[test]
fn a_member_that_becomes_the_primary_while_it_is_replaced_hands_over_and_leaves() {
    on_settled_set(6, |mut set| {
        let (asked, old, _) = set.begin_stuck(Replace);
        set.network.courier.block_on(set.network.leaders()[0].handlers.transfer(old.to_string())).unwrap();
        assert!(set.reply(asked).unwrap_err().contains("repeat the request"));
        set.network.wires().cut.clear();
        set.expect_all_but(&[old]);
    });
}

/// After a blackout, a member can be elected although it has just lost its vote. Then no other member could get one.
#[test]
fn a_primary_without_a_vote_gets_it_back() {
    on_settled_set(12, |set| {
        let (primary, member) = (set.leader().unwrap(), set.network.leaders().remove(0));
        let consensus = &member.driver.inner().consensus;
        set.network.courier.block_on(consensus.demote(id(primary))).unwrap();
        set.network.courier.block_on(consensus.demote(id((primary + 1) % set.members.len()))).unwrap();
        set.expect_all_but(&[]);
    });
}

#[test]
fn a_silent_newcomer_is_reported_and_dropped_and_can_be_added_again() {
    on_settled_set(7, |mut set| {
        let (begun, (asked, old, new)) = (elapsed(), set.begin_stuck(Replace));
        thread::sleep(UNDO_AFTER * 3 / 4);
        let operation = set.network.wires().running[&old].clone().node.monitor().all_operations().remove(0);
        assert!(
            operation.stalled && operation.remedy.unwrap().starts_with(&format!("cluster remove {new} "))
        );
        assert!(set.reply(asked).unwrap_err().contains("no progress") && elapsed() > begun + UNDO_AFTER);
        set.expect_all_but(&[new]);
        set.network.wires().cut.clear();
        set.reply(set.ask(Replace, old, new)).unwrap();
        set.expect_all_but(&[old]);
    });
}

#[test]
fn a_second_replacement_of_a_member_is_refused_until_the_first_is_stuck() {
    on_settled_set(8, |mut set| {
        let (asked, old, first) = set.begin_stuck(Replace);
        let second = set.start_newcomer();
        assert!(
            set.reply(set.ask(Replace, old, second)).unwrap_err().contains("is replacing a member already")
        );
        thread::sleep(Duration::from_secs(3));
        set.reply(set.ask(Replace, old, second)).unwrap();
        assert!(set.reply(asked).unwrap_err().contains("takes its place"));
        set.expect_all_but(&[old, first]);
    });
}

#[test]
fn adding_a_member_fails_when_it_is_removed_meanwhile() {
    on_settled_set(9, |mut set| {
        let (asked, _, new) = set.begin_stuck(Add);
        set.reply(set.ask(Remove, new, new)).unwrap();
        assert_eq!(set.reply(asked).unwrap_err(), "another command has removed the new node");
        set.expect_all_but(&[new]);
    });
}

#[test]
fn a_member_that_returns_during_a_takeover_stays_and_the_next_primary_knows_the_spare() {
    on_settled_set(10, |mut set| {
        let (asked, old, new) = set.begin_stuck(TakeOver);
        thread::sleep(Duration::from_secs(1));
        set.start(old).unwrap();
        assert!(set.reply(asked).unwrap_err().contains("answers again"));
        set.hand_over();
        set.expect_all_but(&[new]);
        assert_eq!(set.network.leaders()[0].handlers.own_spares().len(), 1);
    });
}

/// A few long entries counted as a short lag, and writes then waited for the new voter.
#[test]
fn a_newcomer_gets_no_vote_while_it_lags() {
    on_settled_set(11, |mut set| {
        let (asked, old, new) = set.begin_stuck(TakeOver);
        let (primary, engine) = (set.leader().unwrap(), set.network.leaders()[0].node.engine().clone());
        let sync_micros = set.members[new].sync_micros.clone();
        sync_micros.store(1_000_000, std::sync::atomic::Ordering::Relaxed);
        set.network.wires().cut.clear();
        for _ in 0..100 {
            let begun = elapsed();
            engine.put("key", Write::new(&[7; 1000])).unwrap().wait().unwrap();
            assert!(
                elapsed() < begun + Duration::from_millis(50) && !set.stage(primary).2.contains(&id(new))
            );
            thread::sleep(Duration::from_millis(100));
        }
        sync_micros.store(0, std::sync::atomic::Ordering::Relaxed);
        set.reply(asked).unwrap();
        set.expect_all_but(&[old]);
    });
}
