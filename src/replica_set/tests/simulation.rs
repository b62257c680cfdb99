//! Whole replica sets in one process, over simulated disks and a simulated network. Members are killed, lose their power,
//! and are cut off; messages are lost, late or slow; disks are slow, hang or are full; wall clocks jump; leaders hand over; members
//! move; the memory limit changes; a disk is lost, and a new member takes the place of the old one. Meanwhile clients write, delete
//! and read, at QUORUM and by the lease.
//!
//! What must hold, whatever happens:
//!
//! * A term has one leader, and no member returns to a term before one that it has confirmed.
//! * No member is elected while another has a lease.
//! * For each key there is one order of all operations that explains every answer. So no confirmed write is lost.
//! * When the faults have ended, all members have the same log and the same entries. The position of a log has the checksum
//!   of its last frame, which covers all before it.
//!
//! `availability` also checks that writes resume, and that health is true; `damage` that a member with damaged files heals;
//! `changes` that an interrupted change of the members ends.
//!
//! Everything except disks and network is real: the engine and its threads, the ledger, the driver and openraft. They run in virtual
//! time (`emberkeep_lockstep`), so a seed repeats a run exactly, down to each context switch.

mod availability;
mod changes;
mod clients;
mod damage;
mod faults;
mod member;
mod memory_only;
mod network;
mod planted;
mod seeds;
mod time;
mod zones;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::Duration,
};

use emberkeep_lockstep::{elapsed, with_label};
use emberkeep_storage::{
    AckBarrier, Cursor, Engine, Key, Write,
    internal::{DataSet, random::Random, sim::choice::Choice},
};

use self::{
    clients::Clients,
    member::{Death, Member, Running},
    network::{Network, id},
    planted::Bug,
};
use crate::{
    node::role,
    replica_set::{driver::Start, membership::bootstrap::Hello, raft::Executor, timing::Timing},
};

/// A broken promise.
#[derive(Clone, Copy, Debug)]
enum Violation {
    TwoLeaders,
    TermWentBack,
    LeaseOverlap,
    NotLinearizable,
    Diverged,
    Stopped,
    Unavailable,
}

impl Violation {
    /// The error of a run.
    fn because(self, detail: impl std::fmt::Display) -> String {
        format!("{self:?}: {detail}")
    }
}

/// How long clients work under faults.
const LOAD: Duration = Duration::from_secs(12);
/// After the last fault all members agree within this time.
const SETTLE_MAX: Duration = Duration::from_secs(30);
const CLIENTS: usize = 6;
const HOUR_MS: i64 = 3_600_000;

struct Set {
    random: Random,
    members: Vec<Member>,
    data_set: Option<DataSet>,
    network: Arc<Network>,
    /// The member that has lost its disk, and its old id, until the set has taken the new one. A second lost disk could cost
    /// confirmed writes.
    lost: Option<(usize, u64)>,
    /// The nodes that are no members any more, and stay down.
    left: Vec<usize>,
    /// Threads that end the processes of dead members.
    ending: Vec<JoinHandle<Result<(), String>>>,
}

/// Runs one set under the faults of this seed. Returns a summary.
fn run(seed: u64, bug: Option<Bug>) -> Result<String, String> {
    run_with(seed, bug, id, |set| {
        let end = elapsed() + LOAD;
        while elapsed() < end {
            set.fault()?;
            set.check()?;
        }
        Ok(())
    })
}

/// Runs one set under the faults of `disturb`. `id` gives each member its id, by its number.
fn run_with(
    seed: u64,
    bug: Option<Bug>,
    id: fn(usize) -> u64,
    disturb: impl FnOnce(&mut Set) -> Result<(), String>,
) -> Result<String, String> {
    run_in(&[], seed, bug, id, disturb)
}

/// As [`run_with`], with one member in each of these zones if there are any.
fn run_in(
    zones: &'static [&'static str],
    seed: u64,
    bug: Option<Bug>,
    id: fn(usize) -> u64,
    disturb: impl FnOnce(&mut Set) -> Result<(), String>,
) -> Result<String, String> {
    let runtime = Executor::start(false).unwrap();
    let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
    let mut network = Network::new(fork(&mut random), runtime.handle().clone(), bug);
    (network.allows_one, network.zones) = (seed % 2 == 1, zones);
    let network = Arc::new(network);
    let clients = Arc::new(Clients::new(network.clone()));
    let mut set = Set::found(random, network, id);
    let outcome = set.test(&clients, disturb);
    // Operations in flight must be part of the history. A wrong answer says more than the failure that may follow it.
    clients.are_done.store(true, Ordering::Relaxed);
    clients.join();
    let operations = clients.check().map_err(|why| Violation::NotLinearizable.because(why))?;
    outcome?;
    set.end()?;
    Ok(format!("{operations} operations in {:?}", elapsed()))
}

/// Each task has its own generator.
fn fork(random: &mut Random) -> Random {
    Random::from_seed(std::array::from_fn(|_| random.next_u64() as u8))
}

impl Set {
    /// Three to five members, which form a set.
    fn found(mut random: Random, network: Arc<Network>, id: fn(usize) -> u64) -> Set {
        let member = |at: usize| role::Member {
            name: at.to_string(),
            http: format!("http://localhost:{}", 8000 + at),
            ..role::Member::default()
        };
        let size = if network.zones.is_empty() { 3 + random.below(3) as usize } else { network.zones.len() };
        let all: BTreeMap<u64, role::Member> = (0..size).map(|at| (id(at), member(at))).collect();
        let start = |at: usize| {
            let hello = Hello { id: id(at), name: at.to_string(), ..Hello::default() };
            Start::new(hello, member(at), (at == 0).then(|| all.clone()))
        };
        let members = (0..size).map(|at| Member::new(at, start(at))).collect();
        Set { random, members, data_set: None, network, lost: None, left: Vec::new(), ending: Vec::new() }
    }

    /// Starts all members, lets faults happen, and reads all keys when they have ended.
    fn test(
        &mut self,
        clients: &Arc<Clients>,
        disturb: impl FnOnce(&mut Set) -> Result<(), String>,
    ) -> Result<(), String> {
        self.heal()?;
        self.settle()?;
        for client in 0..CLIENTS {
            // Writes to a leader that is cut off wait, so some clients only read.
            let writes = client % 2 == 0;
            clients.spawn(fork(&mut self.random), writes);
        }
        disturb(self)?;
        self.heal()?;
        clients.are_done.store(true, Ordering::Relaxed);
        self.settle()?;
        let reads = async { tokio::time::timeout(SETTLE_MAX, clients.read_all()).await };
        self.network
            .courier
            .block_on(reads)
            .map_err(|_| Violation::Unavailable.because("no majority answers without faults"))?;
        self.check()
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        let of = self.data_set.filter(|_| self.members[at].start.founds.is_none());
        let peers = self.members.iter().map(|member| member.start.me.http.parse().unwrap()).collect();
        let started =
            with_label(at, || self.members[at].start(of, self.random.next_u64(), peers, &self.network));
        let running = started.map_err(|error| format!("{error}, at the start of member {at}"))?;
        tracing::info!("member {at} starts");
        if self.data_set.is_none() {
            self.data_set = Some(running.node.engine().data_set().map_err(|error| error.to_string())?);
        }
        self.network.wires().running.insert(at, running);
        Ok(())
    }

    fn end_member(&mut self, at: usize, death: &Death) {
        let running = self.network.wires().running.remove(&at);
        if let Some(running) = running {
            tracing::info!("member {at} ends: {death:?}");
            self.ending.push(self.members[at].end(running, death, &self.network));
        }
    }

    fn leader(&self) -> Option<usize> {
        let wires = self.network.wires();
        wires.running.iter().find(|(_, member)| member.handlers.leads().is_some()).map(|(at, _)| *at)
    }

    /// Ends all faults.
    fn heal(&mut self) -> Result<(), String> {
        tracing::info!("all faults end");
        {
            let mut wires = self.network.wires();
            wires.cut.clear();
            (wires.faulty, wires.latency, wires.bytes_per_tick, wires.loses_entries) = Default::default();
        }
        for at in 0..self.members.len() {
            self.members[at].sync_micros.store(0, Ordering::Relaxed);
            self.members[at].heal_disk();
            if !self.left.contains(&at) && !self.network.wires().running.contains_key(&at) {
                self.start(at)?;
            }
        }
        let end = elapsed() + SETTLE_MAX;
        while self.lost.is_some() {
            self.check()?;
            if elapsed() > end {
                return Err(Violation::Unavailable
                    .because(format!("the set does not take a new member, at={:?}", self.lost)));
            }
            self.replace_lost();
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Checks that no promise was broken, and that every member works.
    fn check(&self) -> Result<(), String> {
        let wires = self.network.wires();
        if let Some(broken) = &wires.broken {
            return Err(broken.clone());
        }
        for (at, member) in &wires.running {
            if let Some(cause) = member.node.storage().stats().halted {
                return Err(Violation::Stopped.because(format!("member {at} has stopped: {cause}")));
            }
        }
        Ok(())
    }

    /// Waits until all members have the same data, memory limit and addresses, and one takes writes.
    fn settle(&self) -> Result<(), String> {
        let running: Vec<_> = self.network.wires().running.values().cloned().collect();
        let end = elapsed() + SETTLE_MAX;
        loop {
            self.check()?;
            let content = |member: &Arc<Running>| {
                let engine = member.node.engine();
                let members = member.driver.inner().consensus.members();
                Some((engine.position().wait().ok()?, (entries(engine)?, engine.stats().max_bytes, members)))
            };
            // Checked first: an elected member takes writes only after the first frame of its term.
            let has_primary = running.iter().any(|member| member.driver.inner().is_primary());
            let contents: Vec<_> = running.iter().map(content).collect();
            let is_same = contents[0].is_some() && contents.iter().all(|content| *content == contents[0]);
            let leaders = self.network.leaders().len();
            match leaders {
                1 if has_primary && is_same => return Ok(()),
                _ if elapsed() > end => {
                    let positions =
                        contents.iter().map(|content| content.as_ref().map(|(position, _)| position));
                    let positions: Vec<_> = positions.collect();
                    let has_one_log =
                        positions[0].is_some() && positions.iter().all(|at| *at == positions[0]);
                    let violation =
                        if has_one_log && !is_same { Violation::Diverged } else { Violation::Unavailable };
                    return Err(violation
                        .because(format!("the members do not agree, leaders={leaders} {positions:?}")));
                }
                _ => thread::sleep(Duration::from_millis(50)),
            }
        }
    }

    fn end(&mut self) -> Result<(), String> {
        (0..self.members.len()).for_each(|at| self.end_member(at, &Death::Killed));
        self.ending.drain(..).try_for_each(|ending| ending.join().unwrap())
    }
}

/// Key, version and value.
type Entry = (Vec<u8>, u64, Vec<u8>);

fn entries(engine: &Engine) -> Option<Vec<Entry>> {
    let (mut found, mut cursor) = (Vec::new(), Some(Cursor::START));
    while let Some(at) = cursor {
        let page = engine.scan(at, Key { namespace: 0, bytes: b"" }, 1000).wait().ok()?;
        let entry = |entry: &emberkeep_storage::Entry| {
            (entry.key().bytes.to_vec(), entry.version(), entry.value().unwrap().to_vec())
        };
        found.extend(page.entries.iter().map(entry));
        cursor = page.next;
    }
    found.sort();
    Some(found)
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    let simulation = seeds::simulation(|seed| run(seed, None));
    let traces = [1, 2].map(|seed| {
        let outcome = simulation.run(seed);
        assert!(outcome.result.is_ok(), "{}{:?}", outcome.log, outcome.result);
        assert_eq!(simulation.run(seed), outcome);
        outcome.trace
    });
    assert_ne!(traces[0], traces[1]);
}

#[test]
#[ignore = "many seeds: .ci/run set_faults"]
fn a_replica_set_keeps_its_promises_whatever_fails_in_sampled_runs() {
    seeds::check(seeds::many(1), |seed| run(seed, None));
}

/// Runs a test on a set with a primary and without clients.
fn on_settled_set(seed: u8, test: fn(Set)) {
    seeds::check(seed.into()..u64::from(seed) + 1, move |_| {
        let (runtime, mut random) = (Executor::start(false).unwrap(), Random::from_seed([seed; 32]));
        let network = Arc::new(Network::new(fork(&mut random), runtime.handle().clone(), None));
        let mut set = Set::found(random, network, id);
        set.heal()?;
        set.settle()?;
        test(set);
        Ok(String::new())
    });
}

#[test]
fn a_write_that_waits_for_the_disk_of_the_primary_survives_its_power_cut() {
    on_settled_set(2, |mut set| {
        let (primary, size) = (set.leader().unwrap(), set.members.len());
        let others = || (0..size).filter(move |at| *at != primary);
        set.members[primary].sync_micros.store(50_000, Ordering::Relaxed);
        others().for_each(|at| set.end_member(at, &Death::Killed));
        let node = set.network.wires().running[&primary].node.clone();
        for key in ["first", "second"] {
            let mut barrier = AckBarrier::default();
            node.engine().put(key, Write::new(b"1")).unwrap().defer(&mut barrier);
            set.network.courier.block_on(node.log().wait_for_own_disk(barrier)).unwrap();
        }
        set.end_member(primary, &Death::PowerCut(Choice::None));

        // The smallest majority elects the longest log.
        others().take(size / 2).chain([primary]).for_each(|at| set.start(at).unwrap());
        set.settle().unwrap();
        let engine = set.network.wires().running[&primary].node.engine().clone();
        assert_eq!(entries(&engine).unwrap().len(), 2);
        set.end().unwrap();
    });
}

#[test]
fn a_lease_begins_when_its_message_is_sent() {
    on_settled_set(3, |mut set| {
        let (latency, primary) = (Duration::from_millis(40), set.network.leaders().remove(0));
        let consensus = &primary.driver.inner().consensus;
        set.network.wires().latency = latency;
        thread::sleep(4 * latency);
        // Entries, commits and heartbeats are in flight together.
        let ages = (0..1000).map(|_| {
            if set.random.below(20) == 0 {
                drop(primary.node.engine().put("key", Write::new(b"1")).unwrap());
            }
            thread::sleep(Duration::from_millis(1));
            consensus.lease(consensus.term()).unwrap().age()
        });
        let youngest = ages.min().unwrap();
        assert!((2 * latency..3 * latency).contains(&youngest), "{youngest:?}");
    });
}

/// The primary's election timer ran from the last message before its own term, and so had expired when it stepped down.
#[test]
fn a_primary_that_hands_over_does_not_campaign_against_its_successor() {
    on_settled_set(4, |set| {
        // The second successor takes longer than a tick to save its vote, and only then sends a heartbeat.
        for sync_micros in [0, 150_000] {
            thread::sleep(Timing::default().patience());
            let (term, next) = (set.term(), (set.leader().unwrap() + 1) % set.members.len());
            let primary = set.network.leaders().remove(0);
            set.members[next].sync_micros.store(sync_micros, Ordering::Relaxed);
            set.network.courier.block_on(primary.driver.inner().hand_over_to(id(next))).unwrap();
            set.settle().unwrap();
            assert_eq!((set.term(), set.leader()), (term + 1, Some(next)));
        }
    });
}
