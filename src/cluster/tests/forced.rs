//! Runs an operator's commands and faults in the simulated world, while clients write to every node that takes their keys.
//!
//! 1. Without a forced command, the history is linearizable.
//! 2. No node acknowledges a write after storing a higher incarnation, or in a cluster before its grant.
//! 3. Every lost write belonged to an incarnation or a set that a forced command gave up.
//! 4. When the faults end, each slot has at most one writer. It has none only after a forced command, and `promote --force`
//!    restores it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, atomic::Ordering},
    time::Duration,
};

use emberkeep_client::internal::slot_of;
use emberkeep_storage::{
    Condition, Expiry,
    internal::{ROLE_FILE, Role, random::Random},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Bug, SETTLE_MAX,
    clients::{Clients, Failure, Symptom},
    start_in_order, until,
    world::World,
};
use crate::{
    authority::{Incarnation, Stage, grant_of},
    cluster::{forced::check_known_nodes, message::Request},
    node::{Node, Put},
    placement::{FIRST, Owner},
};

pub(super) const MACHINES: usize = 6;
/// Long enough for a silent set to count as gone, and for news to reach every node.
const CALM: Duration = Duration::from_secs(8);
const EXPECTED_WITHIN: Duration = Duration::from_secs(20);
const WRITE_EVERY: Duration = Duration::from_millis(100);

/// The numbers name machines. Those below 3 begin as the sets, and the others are empty.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Kill(usize),
    /// Starts a machine again.
    Start(usize),
    /// Starts the third set.
    Grow,
    /// Gives a stopped machine the first address of another.
    Move(usize, u16),
    /// Restarts with `--join` and the address of the second machine.
    Join(usize, usize),
    /// Restarts from a copy of its directory, as after a move to another disk.
    StartCopy(usize),
    Cut(usize, usize),
    Isolate(usize),
    Heal,
    Wait(u64),
    /// Starts an empty machine as a read replica of the second.
    Replica(usize, usize),
    /// Restores a backup of the second machine.
    Restore(usize, usize),
    /// Starts a stopped machine after `cluster attach`.
    Attach(usize, Outcome),
    Promote(usize, Outcome),
    Force(usize, Outcome),
    /// Runs a command on the first set, which is at this machine.
    Forget(usize, u16, Outcome),
    Weigh(usize, u16, u32),
    /// Drains the set at this machine until it has frozen slots, and delays the requests that complete or cancel that move.
    HoldMove(usize),
    LoseRefusals,
    /// Ends the two steps above.
    Deliver,
    /// Waits until this machine takes writes.
    Serves(usize),
    /// Waits until it runs and takes none.
    Rests(usize),
    /// It takes no write from its first request on.
    StartsStopped(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Done,
    /// The error has this text.
    Fails(&'static str),
    Any,
}

/// An acknowledged write.
#[derive(Debug)]
struct Ack {
    key: String,
    set: u16,
    by: Incarnation,
    at: Instant,
}

#[derive(Default)]
struct History {
    acks: Vec<Ack>,
    /// The incarnations that have taken effect, by their sets, and when that was noticed.
    granted: BTreeMap<(u16, Incarnation), Instant>,
    forgotten: BTreeSet<u16>,
    early_write: Option<String>,
}

struct Run {
    world: Arc<World>,
    history: Mutex<History>,
}

/// Runs a schedule on a cluster of this many sets, or on one node.
pub(super) fn run(sets: usize, steps: &[Step], seed: u64, bug: Option<Bug>) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let world = World::new(seed, bug, &[0; MACHINES]);
        world.state().tick = Duration::from_millis(5);
        let outcome =
            Arc::new(Run { world: world.clone(), history: Mutex::default() }).all(sets, steps, seed).await;
        (0..MACHINES).for_each(|at| world.kill(at));
        outcome
    })
}

fn set_of(node: &Node) -> u16 {
    node.topology().placement().map_or(FIRST, |placement| placement.own)
}

fn owns(node: &Node, key: &str) -> bool {
    let placement = node.topology().placement();
    node.log().role() == Role::Primary
        && placement
            .is_none_or(|placement| node.topology().owner(&placement, slot_of(key.as_bytes())) == Owner::Own)
}

fn is_writer(node: &Node) -> bool {
    let is_listed = node.topology().placement().is_none_or(|own| own.map.sets.contains_key(&own.own));
    node.log().role() == Role::Primary && is_listed && !node.topology().is_refused()
}

impl Run {
    async fn all(self: Arc<Self>, sets: usize, steps: &[Step], seed: u64) -> Result<(), Failure> {
        match sets {
            1 => self.world.start(0),
            _ => start_in_order(&self.world, sets).await?,
        }
        let clients = Clients::new(self.world.clone());
        let is_forced =
            steps.iter().any(|step| matches!(step, Step::Force(..) | Step::Attach(..) | Step::Forget(..)));
        let reading =
            (!is_forced).then(|| tokio::spawn(clients.clone().work(Random::from_seed([seed as u8; 32]))));
        let writing = Vec::from_iter((0..MACHINES).map(|at| tokio::spawn(self.clone().write(at))));
        for (number, step) in steps.iter().enumerate() {
            sleep(2 * WRITE_EVERY).await;
            self.take(*step)
                .await
                .map_err(|(symptom, why)| (symptom, format!("step {number}, {step:?}: {why}")))?;
        }
        self.end_faults().await?;
        writing.iter().for_each(|task| task.abort());
        clients.are_done.store(true, Ordering::Relaxed);
        if let Some(reading) = reading {
            reading.await.unwrap();
        }
        clients.check()?;
        self.check_writes().await
    }

    fn nodes(&self) -> Vec<(usize, Arc<Node>)> {
        (0..MACHINES).filter_map(|at| Some((at, self.world.serving(at)?.0.node.clone()))).collect()
    }

    fn writers(&self, set: u16) -> Vec<(usize, Arc<Node>)> {
        self.nodes().into_iter().filter(|(_, node)| set_of(node) == set && is_writer(node)).collect()
    }

    /// Writes new keys to one machine, also as a client that has missed its replacement.
    async fn write(self: Arc<Self>, at: usize) {
        let mut keys = (0..).map(|number| format!("{at}-{number}"));
        loop {
            sleep(WRITE_EVERY).await;
            let Some((cluster, is_alive)) = self.world.serving(at) else { continue };
            let (node, state) = (&cluster.node, cluster.node.topology().authority());
            self.note_grants(node);
            let placement = node.topology().placement();
            // Ignores the fence, which the node must enforce itself.
            let is_own = |key: &String| {
                placement.as_ref().is_none_or(|own| own.owner(slot_of(key.as_bytes())) == Owner::Own)
            };
            let Some(key) = keys.by_ref().take(16).find(is_own) else { continue };
            let (value, expiry, condition) = ("v".into(), Expiry::Never, Condition::Always);
            let put = Put { key: key.as_bytes(), value, content_type: None, expiry, condition, level: None };
            let written = async { node.log().wait_for(node.put(&put).await?.barrier).await };
            if matches!(timeout(CALM, written).await, Ok(Ok(()))) && is_alive.load(Ordering::SeqCst) {
                let (mut history, set, by) =
                    (self.history.lock().unwrap(), set_of(node), state.authority.own);
                let is_granted = state.set.is_none() || grant_of(&state.authority.grants, set).granted == by;
                if state.heard > by || !is_granted {
                    history.early_write = Some(format!("machine {at} has taken {key} in {state:?}"));
                }
                history.acks.push(Ack { key, set, by, at: Instant::now() });
            }
        }
    }

    fn note_grants(&self, node: &Node) {
        let (state, refused) = (node.topology().authority(), self.world.state().refused.clone());
        let is_effective = state.set.is_none() || state.authority.stage == Stage::Announcing;
        let own = is_effective.then_some((FIRST, state.authority.own));
        let all = state.authority.grants.iter().map(|(set, grant)| (*set, grant.granted)).chain(own);
        for granted in all.filter(|(_, new)| *new != Incarnation::default() && !refused.contains(new)) {
            self.history.lock().unwrap().granted.entry(granted).or_insert_with(Instant::now);
        }
    }

    async fn take(&self, step: Step) -> Result<(), Failure> {
        let world = &self.world;
        let node = |at| world.running(at).map(|(cluster, _)| cluster.node.clone());
        let expect = |expected, outcome: Option<crate::error::Result<()>>| match (expected, outcome) {
            (Outcome::Any, _) | (Outcome::Done, Some(Ok(()))) => Ok(()),
            (Outcome::Fails(text), Some(Err(error))) if error.detail().contains(text) => Ok(()),
            (_, outcome) => Err((Symptom::Unfinished, format!("it ended with {outcome:?}"))),
        };
        match step {
            Step::Kill(at) => world.kill(at),
            Step::Start(at) => world.restart(at),
            Step::Grow => world.start(2),
            Step::Move(at, to) => world.state().machines[at].port = to,
            Step::Join(at, first) => {
                let first = world.address(first);
                world.state().machines[at].join = Some(first);
                world.kill(at);
                world.restart(at);
            }
            Step::StartCopy(at) => {
                world.kill(at);
                world.restart(at);
                node(at).unwrap().topology().distrust_map();
            }
            Step::Cut(one, other) => world.state().cut.push([one, other]),
            Step::Isolate(at) => {
                world.state().cut.extend((0..MACHINES).filter(|to| *to != at).map(|to| [at, to]))
            }
            Step::Heal => world.state().cut.clear(),
            Step::Wait(seconds) => sleep(Duration::from_secs(seconds)).await,
            Step::Replica(at, of) => {
                world.start_replica(at, of);
                sleep(Duration::from_millis(1500)).await;
            }
            Step::Restore(at, of) => {
                let disk = world.copy_of_disk(of);
                disk.remove(format!("/data/{ROLE_FILE}"));
                world.state().machines[at].disk = disk;
            }
            Step::Attach(at, expected) => expect(expected, Some(self.attach(at).await))?,
            Step::Promote(at, expected) | Step::Force(at, expected) => {
                let promote =
                    async { Some(node(at)?.promote(matches!(step, Step::Force(..))).await.map(drop)) };
                expect(expected, promote.await)?;
            }
            Step::Forget(first, set, expected) => {
                if !matches!(expected, Outcome::Fails(_)) {
                    self.history.lock().unwrap().forgotten.insert(set);
                }
                expect(expected, Some(world.running(first).unwrap().0.forget(set).await))?;
            }
            Step::Weigh(first, set, weight) => {
                if let Some((first, _)) = world.running(first).filter(|(it, _)| set_of(&it.node) == FIRST) {
                    first.weigh(set, weight).await.ok();
                }
            }
            Step::HoldMove(at) => {
                world.state().holds = Some(|asked| matches!(asked, Request::Complete(_) | Request::End(_)));
                world.running(0).unwrap().0.weigh(at as u16 + 1, 0).await.unwrap();
                // The first set completes its own moves without a request.
                let is_frozen = || {
                    let own = node(at).unwrap().topology().placement().unwrap();
                    own.frozen.iter().any(|id| own.map.moves[id].to != FIRST)
                };
                until(EXPECTED_WITHIN, "the freeze", is_frozen).await?;
                sleep(WRITE_EVERY).await;
                world.state().holds = Some(|asked| {
                    matches!(asked, Request::Complete(_) | Request::End(_) | Request::Restart(_))
                });
            }
            Step::LoseRefusals => world.state().loses_refusals = true,
            Step::Deliver => {
                // The completion is the oldest request.
                world.state().holds = Some(|asked| matches!(asked, Request::End(_) | Request::Restart(_)));
                sleep(WRITE_EVERY).await;
                let mut state = world.state();
                (state.holds, state.loses_refusals) = (None, false);
            }
            Step::Serves(at) | Step::Rests(at) => {
                let serves = || Some(is_writer(&world.serving(at)?.0.node));
                until(EXPECTED_WITHIN, "it", || serves() == Some(matches!(step, Step::Serves(_)))).await?;
            }
            Step::StartsStopped(at) => {
                world.restart(at);
                until(EXPECTED_WITHIN, "its startup", || world.serving(at).is_some()).await?;
                if is_writer(&node(at).unwrap()) {
                    return Err((Symptom::TwoWriters, "it takes writes".to_owned()));
                }
            }
        }
        Ok(())
    }

    /// As the startup of the server does it. A directory that is refused stays off, as if it were detached.
    async fn attach(&self, at: usize) -> crate::error::Result<()> {
        let (node, wire) = self.world.open(at, None);
        let highest = node.committing(check_known_nodes(&node, &wire)).await?;
        let _synced_by_close = node.topology().force(highest)?;
        node.engine().close().unwrap();
        drop(node);
        self.world.start(at);
        Ok(())
    }

    /// Repairs everything, and checks the fourth property.
    async fn end_faults(&self) -> Result<(), Failure> {
        for step in [Step::Deliver, Step::Heal].into_iter().chain((0..MACHINES).map(Step::Start)) {
            self.take(step).await?;
        }
        sleep(CALM).await;
        let sets = |first: &Node| {
            first.topology().placement().map_or(vec![FIRST], |it| it.map.sets.keys().copied().collect())
        };
        self.restore(FIRST).await?;
        let (first_at, first) = self.writers(FIRST).remove(0);
        for set in sets(&first).into_iter().skip(1) {
            // A node that was down while the first set has moved needs its address.
            let is_lost = |node: &Node| {
                let listed =
                    node.topology().placement().map(|own| own.map.nodes(FIRST).to_vec()).unwrap_or_default();
                set_of(node) == set && listed.iter().all(|it| it.http != self.world.address(first_at))
            };
            for (at, _) in self
                .nodes()
                .into_iter()
                .filter(|(_, node)| is_lost(node) && node.log().role() == Role::Primary)
            {
                self.take(Step::Join(at, first_at)).await?;
                sleep(CALM).await;
            }
            self.restore(set).await?;
        }
        let is_still = |node: &Node| node.topology().placement().is_none_or(|own| own.map.moves.is_empty());
        until(SETTLE_MAX, "the moves", || {
            self.nodes().iter().all(|(_, node)| !is_writer(node) || is_still(node))
        })
        .await
    }

    /// Checks that a set has one writer, after a forced command if necessary.
    async fn restore(&self, set: u16) -> Result<(), Failure> {
        if self.writers(set).is_empty() {
            if self.history.lock().unwrap().granted.is_empty() {
                return Err((
                    Symptom::NoWriter,
                    format!("set {set} has none, and no forced command has taken effect"),
                ));
            }
            let of_set = self.nodes().into_iter().filter(|(_, node)| set_of(node) == set);
            let (at, _) = of_set.max_by_key(|(_, node)| node.topology().authority().authority.own).unwrap();
            self.take(Step::Force(at, Outcome::Any)).await?;
            sleep(CALM).await;
        }
        match Vec::from_iter(self.writers(set).into_iter().map(|(at, _)| at))[..] {
            [_] => Ok(()),
            [] => Err((Symptom::Unfinished, format!("a forced command gives set {set} no writer"))),
            ref all => Err((Symptom::TwoWriters, format!("set {set} has the writers {all:?}"))),
        }
    }

    /// Checks the second and the third property.
    async fn check_writes(&self) -> Result<(), Failure> {
        sleep(CALM / 4).await;
        let History { acks, granted, forgotten, early_write } =
            std::mem::take(&mut *self.history.lock().unwrap());
        early_write.map_or(Ok(()), |why| Err((Symptom::TwoWriters, why)))?;
        assert!(acks.len() > 20, "the clients have not written");
        let nodes = self.nodes();
        for ack in acks {
            let owners = Vec::from_iter(nodes.iter().filter(|(_, node)| owns(node, &ack.key)));
            let [(_, owner)] = owners[..] else {
                let symptom = if owners.is_empty() { Symptom::NoWriter } else { Symptom::TwoWriters };
                return Err((symptom, format!("{} has {} writers", ack.key, owners.len())));
            };
            // A write that has moved belongs to its new set.
            let is_given_up = forgotten.contains(&ack.set)
                || granted.iter().any(|((set, new), at)| match *set == ack.set {
                    true => *new > ack.by,
                    false => *set == set_of(owner) && *at > ack.at,
                });
            if owner.get(ack.key.as_bytes()).await.unwrap().is_none() && !is_given_up {
                return Err((Symptom::LostWrite, format!("{ack:?} is lost, after {granted:?}")));
            }
        }
        Ok(())
    }
}
