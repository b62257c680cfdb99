//! A recovery that is interrupted at each of its messages, and at each disk operation of its irreversible step.

use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_lockstep::elapsed;
use emberkeep_storage::{
    Write,
    internal::{random::Random, sim::choice::Choice},
};
use futures_util::future::BoxFuture;

use super::{
    super::{
        Death, SETTLE_MAX, Set, Violation, entries, fork,
        member::{DIR, Member, Running},
        network::{Network, id},
        seeds,
    },
    TWO_SITES,
};
use crate::{
    cluster::recovery::{
        Consent, coordinate, decision,
        inquiry::{Absence, Nodes},
    },
    node::{
        Node,
        recovery::{Proposal, RecoveryPlan, RecoveryStep, Survivor},
        role::{Decision, Membership},
    },
    replica_set::raft::Executor,
};

const CONSENT: Consent = Consent { accepts_loss: true, allows_missing: false };
/// Three steps on three members.
const MESSAGES: u64 = 9;
const FAULTS: [Fault; 6] = [
    Fault::CoordinatorDies,
    Fault::ReceiverDies,
    Fault::ReceiverDiesAfterwards,
    Fault::LinkIsCut,
    Fault::DiskIsFull,
    Fault::SecondRecovery,
];
/// Each fault at each message, with and without the return of the lost site.
const CASES: u64 = MESSAGES * FAULTS.len() as u64 * 2;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    CoordinatorDies,
    ReceiverDies,
    ReceiverDiesAfterwards,
    LinkIsCut,
    DiskIsFull,
    SecondRecovery,
}

/// Calls the members that run.
struct Calls(Arc<Network>);

fn number(at: &Address) -> usize {
    usize::from(at.port() - 8000)
}

impl Nodes for Calls {
    fn take_step<'a>(
        &'a self,
        at: &'a Address,
        step: RecoveryStep,
        _: Duration,
    ) -> BoxFuture<'a, Result<Survivor, String>> {
        let set =
            self.0.wires().running.get(&number(at)).and_then(|member| member.node.topology().zoned_set());
        Box::pin(async move { set.ok_or("it is down")?.recover(step).await.map_err(|e| e.to_string()) })
    }

    fn inspect<'a>(&'a self, at: &'a Address) -> BoxFuture<'a, Result<Survivor, Absence>> {
        let runs = self.0.wires().running.contains_key(&number(at));
        Box::pin(async move {
            let answer = self.take_step(at, RecoveryStep::Inspect, SETTLE_MAX).await;
            answer.map_err(|why| if runs { Absence::Starting(why) } else { Absence::Lost })
        })
    }
}

/// The calls of a coordinator, with a fault at one message.
struct Faulty<'s> {
    calls: Calls,
    members: &'s [Member],
    fault: Fault,
    /// The messages before the fault.
    left: AtomicU64,
    receiver: OnceLock<usize>,
}

impl Nodes for Faulty<'_> {
    fn take_step<'a>(
        &'a self,
        at: &'a Address,
        step: RecoveryStep,
        within: Duration,
    ) -> BoxFuture<'a, Result<Survivor, String>> {
        Box::pin(async move {
            let begins =
                self.left.fetch_sub(1, Ordering::Relaxed) == 0 && self.receiver.set(number(at)).is_ok();
            let is_hit = self.receiver.get() == Some(&number(at));
            match self.fault {
                Fault::CoordinatorDies if self.receiver.get().is_some() => return Err("it is dead".into()),
                Fault::ReceiverDies | Fault::LinkIsCut if is_hit => return Err("no answer".into()),
                Fault::ReceiverDiesAfterwards if is_hit && !begins => return Err("no answer".into()),
                Fault::DiskIsFull if begins => self.members[number(at)].fill_disk(),
                Fault::SecondRecovery if begins => {
                    let node = self.calls.0.wires().running[&number(at)].node.clone();
                    coordinate(&node, &self.calls, "west", CONSENT).await.ok();
                }
                _ => {}
            }
            self.calls.take_step(at, step, within).await
        })
    }

    fn inspect<'a>(&'a self, at: &'a Address) -> BoxFuture<'a, Result<Survivor, Absence>> {
        self.calls.inspect(at)
    }
}

/// Takes the id from the disk if a recovery has changed it, as a startup does.
pub(crate) fn read_role(member: &mut Member) -> Result<(), String> {
    let (disk, dir) = (&member.disk, Path::new(DIR));
    if let Some(plan) = RecoveryPlan::load(disk, dir).map_err(|e| e.to_string())? {
        Proposal::repair_role(disk, dir).map_err(|e| e.to_string())?;
        member.start.hello.id = Decision::load(disk, dir).unwrap().membership.unwrap().id;
        member.start.me = plan.set.members[&member.start.hello.id].clone();
        member.start.founds = plan.is_founder().then_some(plan.set.members);
    }
    Ok(())
}

pub(crate) fn settle(member: &mut Member, node: &Arc<Node>, network: &Arc<Network>) -> Result<(), String> {
    let (calls, before) = (Calls(network.clone()), member.start.hello.id);
    let settled = decision::settle(node, &calls, &mut member.start, member.mandate.take(), drop);
    network.courier.block_on(settled).map_err(|e| e.to_string())?;
    if member.start.hello.id != before && member.start.founds.is_some() {
        network.forget_terms();
    }
    network.courier.spawn(decision::watch(node.clone(), calls, member.start.hello.id));
    Ok(())
}

impl Set {
    fn in_zones(zones: &'static [&'static str], seed: u64, runtime: &Executor) -> Result<Set, String> {
        let mut random = Random::from_seed([seed as u8; 32]);
        let mut network = Network::new(fork(&mut random), runtime.handle().clone(), None);
        network.zones = zones;
        let mut set = Set::found(random, Arc::new(network), id);
        set.heal()?;
        set.settle()?;
        let voting: &[&str] = if zones == TWO_SITES { &["east"] } else { &[] };
        set.within(SETTLE_MAX, "no policy is stored", |set| set.command("east", voting))?;
        set.within(SETTLE_MAX, "the east does not lead", |set| set.leads_from("east", 3))?;
        set.settle()?;
        for member in &mut set.members {
            member.start.hello.has_data = true;
            let membership = Some(Membership { id: member.start.hello.id, ..Membership::default() });
            Decision { membership, ..Decision::default() }.save(&member.disk, Path::new(DIR)).unwrap();
        }
        Ok(set)
    }

    fn process(&self, at: usize) -> Arc<Running> {
        self.network.wires().running[&at].clone()
    }

    fn write_key(&self, key: &str) -> Result<(), String> {
        self.within(SETTLE_MAX, "no write is acknowledged", |set| {
            let put =
                |leader: &Arc<Running>| leader.node.engine().put(key, Write::new(b"1")).ok()?.wait().ok();
            set.network.leaders().first().and_then(put).is_some()
        })
    }

    fn expect_keys(&self, count: usize) -> Result<(), String> {
        self.settle()?;
        match entries(self.network.leaders()[0].node.engine()).unwrap().len() {
            found if found == count => Ok(()),
            found => Err(Violation::NotLinearizable.because(format!("{found} of {count} keys are left"))),
        }
    }

    fn order_recovery(&self, at: usize, nodes: &dyn Nodes) -> Result<(), String> {
        let recovered =
            self.network.courier.block_on(coordinate(&self.process(at).node, nodes, "west", CONSENT));
        recovered.map(drop).map_err(|e| e.to_string())
    }

    /// Does the part of the server: restarts members that ask for it, and copies the log. Returns whether `holds` came true in time.
    fn serve_until(&mut self, holds: impl Fn(&Set) -> bool) -> Result<bool, String> {
        let end = elapsed() + 2 * SETTLE_MAX;
        while !holds(self) && elapsed() < end {
            self.check()?;
            let running = self.network.wires().running.clone();
            for (at, member) in running {
                if member.node.topology().is_restart_requested() {
                    self.members[at].mandate = member.node.topology().mandate();
                    self.end_member(at, &Death::Killed);
                    self.start(at)?;
                } else if member.driver.inner().data.is_copying()
                    && let Some(leader) = self.network.leaders().first()
                {
                    let (engine, mut frames) = (member.node.engine(), vec![]);
                    let mut log = leader.node.engine().read_log(engine.position().wait().unwrap()).unwrap();
                    log.read(&mut frames, 1 << 20).unwrap();
                    engine.follow(&frames).unwrap();
                }
            }
            thread::sleep(Duration::from_millis(100));
        }
        Ok(holds(self))
    }

    fn is_recovered(&self) -> bool {
        let west = self.network.zones.iter().filter(|zone| **zone == "west").count();
        self.network.leaders().iter().any(|leader| {
            leader.node.topology().recovery_plan().is_some()
                && leader.driver.inner().consensus.voters().len() == west
        })
    }

    fn is_undone(&self) -> bool {
        let running = self.network.wires().running.clone();
        running.values().all(|member| {
            member.node.topology().recovery_plan().is_none() && !member.driver.inner().links.is_fenced()
        })
    }
}

fn interrupt(seed: u64) -> Result<String, String> {
    // The factor spreads a few seeds over all kinds of cases.
    let case = seed * 35 % CASES;
    let (returns, fault) = (case % 2 == 1, FAULTS[(case / 2 / MESSAGES) as usize]);
    let message = case / 2 % MESSAGES;
    tracing::info!("{fault:?} at message {message}, returns={returns}");
    let runtime = Executor::start(false).unwrap();
    let mut set = Set::in_zones(TWO_SITES, seed, &runtime)?;
    set.write_key("old")?;
    set.settle()?;
    (0..3).for_each(|at| set.end_member(at, &Death::Killed));
    thread::sleep(Duration::from_secs(2));

    let calls = Calls(set.network.clone());
    let faulty =
        Faulty { calls, members: &set.members, fault, left: message.into(), receiver: OnceLock::new() };
    set.order_recovery(3, &faulty).ok();
    let Faulty { calls, receiver, .. } = faulty;
    let receiver = receiver.into_inner().expect("the message was sent");
    let dead = match fault {
        Fault::CoordinatorDies => Some(3),
        Fault::ReceiverDies | Fault::ReceiverDiesAfterwards => Some(receiver),
        _ => None,
    };
    dead.iter().for_each(|at| set.end_member(*at, &Death::PowerCut(Choice::None)));
    if returns {
        (0..3).try_for_each(|at| set.start(at))?;
        set.write_key("new")?;
    }
    dead.iter().try_for_each(|at| set.start(*at))?;
    if !set.serve_until(|set| set.is_undone() || !returns && set.is_recovered())? {
        return Err(Violation::Unavailable.because("the recovery neither ends nor is undone"));
    }
    if !returns && set.is_undone() {
        set.order_recovery(4, &calls)?;
        assert!(set.serve_until(Set::is_recovered)?);
    }
    set.write_key("last")?;
    set.expect_keys(2 + usize::from(returns))?;
    set.end().map(|()| String::new())
}

#[test]
#[ignore = "many seeds: .ci/run sets"]
fn a_recovery_ends_or_is_undone_by_itself_after_a_sampled_fault_at_one_of_its_messages() {
    seeds::check(seeds::of_cases(3, CASES), interrupt);
}

#[test]
#[ignore = "many restarts: .ci/run sets"]
fn a_write_that_only_the_ledger_has_survives_a_power_cut_at_each_disk_operation_of_a_recovery() {
    seeds::check(1..2, |seed| {
        let runtime = Executor::start(false).unwrap();
        let mut set = Set::in_zones(&["east", "north", "west"], seed, &runtime)?;
        set.end_member(1, &Death::Killed);
        set.network.wires().latency = Duration::from_millis(20);
        set.write_key("acknowledged")?;
        // Member 2 would otherwise still receive the notice of the commit.
        set.process(2).driver.inner().links.fence();
        set.end_member(0, &Death::Killed);
        thread::sleep(Duration::from_secs(2));
        assert_eq!(entries(set.process(2).node.engine()), Some(vec![]));

        let (calls, start) = (Calls(set.network.clone()), set.members[2].start.clone());
        let before = set.members[2].disk.op_count();
        set.order_recovery(2, &calls)?;
        assert!(set.serve_until(Set::is_recovered)?);
        let disk = set.members[2].disk.clone();
        for (operations, choice) in
            (before..=disk.op_count()).flat_map(|n| [(n, Choice::None), (n, Choice::All)])
        {
            tracing::info!("the power fails after {operations} operations: {choice:?}");
            set.end_member(2, &Death::Killed);
            (set.members[2].disk, set.members[2].start) = (disk.image(operations, &choice), start.clone());
            set.start(2)?;
            thread::sleep(Duration::from_secs(6));
            if !set.is_recovered() {
                set.order_recovery(2, &calls)?;
            }
            assert!(set.serve_until(Set::is_recovered)?);
            set.expect_keys(1)?;
        }
        set.end().map(|()| String::new())
    });
}
