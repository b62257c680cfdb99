//! Whole replica sets in one process, over simulated disks and a simulated network. Members are killed, lose their power,
//! and are cut off; messages are lost, late or slow; disks are slow, hang or are full; wall clocks jump; leaders hand over; members
//! move; the memory limit changes; a disk is lost, and a new member takes the place of the old one. Meanwhile clients write, delete
//! and read, at QUORUM and by the lease.
//!
//! What must hold, whatever happens:
//!
//! * A term has one leader.
//! * For each key there is one order of all operations that explains every answer. So no confirmed write is lost.
//! * When the faults have ended, all members have the same log and the same entries. The position of a log has the checksum
//!   of its last frame, which covers all before it.
//!
//! `availability` also checks that writes resume, and that health is true.
//!
//! Everything except disks and network is real: the engine and its threads, the ledger, the driver, openraft, and time. So a
//! seed repeats the faults and the operations, not the scheduling, and a failure may need several runs to reproduce.

mod availability;
mod clients;
mod member;
mod memory_only;
mod network;
mod time;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
    time::Duration,
};

use emberkeep_client::Address;
use emberkeep_storage::{
    AckBarrier, Clock, Cursor, DataSet, Engine, Key, SystemClock, Write, inner::random::Random,
    sim::choice::Choice,
};

use self::{
    clients::Clients,
    member::{Death, LIMIT, Member, Running},
    network::{Network, id},
};
use crate::{
    node::{live::Change, role},
    replica_set::{bootstrap::Hello, driver::Start},
};

/// A planted bug, which the simulation must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A power cut takes the votes since the last start.
    VoteForgotten,
    /// Entries are acknowledged before they are synced.
    EarlyCallback,
    /// A member that does not lead any more keeps the writes that were lost.
    IndexKept,
    /// Two groups change places on the way to a follower.
    GroupsOvertake,
    /// Members do not take over the time of the primary.
    OwnClock,
    /// Members grant every vote.
    TwoLeaders,
}

/// How long clients work under faults.
const LOAD: Duration = Duration::from_secs(12);
/// After the last fault all members agree within this time, also on a loaded machine.
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// One attempt to replace a member.
const REPLACE_MAX: Duration = Duration::from_secs(5);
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
    /// Threads that end the processes of dead members.
    ending: Vec<JoinHandle<Result<(), String>>>,
}

/// Runs one set under the faults of this seed. Returns the number of operations.
fn run(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    run_with(seed, bug, id, |set| {
        let end = SystemClock.monotonic() + LOAD;
        while SystemClock.monotonic() < end {
            set.fault()?;
            set.check()?;
        }
        Ok(())
    })
}

/// The same with other faults, and the ids of the members by their numbers.
fn run_with(
    seed: u64,
    bug: Option<Bug>,
    id: fn(usize) -> u64,
    disturb: impl FnOnce(&mut Set) -> Result<(), String>,
) -> Result<usize, String> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
    let mut network = Network::new(fork(&mut random), runtime.handle().clone(), bug);
    network.allows_one = seed % 2 == 1;
    let network = Arc::new(network);
    let clients = Arc::new(Clients::new(network.clone()));
    let mut set = Set::found(random, network, id);
    let outcome = set.test(&clients, disturb);
    clients.are_done.store(true, Ordering::Relaxed);
    let ended = set.end();
    outcome?;
    ended?;
    clients.check()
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
        let size = 3 + random.below(3) as usize;
        let all: BTreeMap<u64, role::Member> = (0..size).map(|at| (id(at), member(at))).collect();
        let start = |at: usize| {
            let hello = Hello { id: id(at), name: at.to_string(), ..Hello::default() };
            Start { hello, me: member(at), founds: (at == 0).then(|| all.clone()) }
        };
        let members = (0..size).map(|at| Member::new(at, start(at))).collect();
        Set { random, members, data_set: None, network, lost: None, ending: Vec::new() }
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
            self.network.courier.spawn(clients.clone().work(fork(&mut self.random), writes));
        }
        disturb(self)?;
        self.heal()?;
        clients.are_done.store(true, Ordering::Relaxed);
        self.settle()?;
        let reads = async { tokio::time::timeout(SETTLE_MAX, clients.read_all()).await };
        self.network.courier.block_on(reads).map_err(|_| "no majority answers without faults")?;
        self.check()
    }

    fn start(&mut self, at: usize) -> Result<(), String> {
        let of = self.data_set.filter(|_| self.members[at].start.founds.is_none());
        let peers = self.members.iter().map(|member| member.start.me.http.parse().unwrap()).collect();
        let started = self.members[at].start(of, self.random.next_u64(), peers, &self.network);
        let running = started.map_err(|error| format!("member {at} does not start: {error}"))?;
        if self.data_set.is_none() {
            self.data_set = Some(running.node.engine().data_set().map_err(|error| error.to_string())?);
        }
        self.network.wires().running.insert(at, running);
        Ok(())
    }

    fn end_member(&mut self, at: usize, death: &Death) {
        let running = self.network.wires().running.remove(&at);
        if let Some(running) = running {
            self.ending.push(self.members[at].end(running, death, &self.network));
        }
    }

    fn power_cut(&mut self) -> Death {
        let seed = self.random.next_u64();
        Death::PowerCut([Choice::None, Choice::All, Choice::Seeded(seed)][(seed % 3) as usize].clone())
    }

    fn leader(&self) -> Option<usize> {
        let wires = self.network.wires();
        wires.running.iter().find(|(_, member)| member.answers.leads().is_some()).map(|(at, _)| *at)
    }

    /// The wall clock is an hour slow, right, or an hour fast. At most one is fast: two could make the median wrong.
    fn jump_wall(&mut self, at: usize) {
        let is_one_fast = self.members.iter().any(|member| member.clock.0.load(Ordering::Relaxed) > 0);
        let wrong = (self.random.below(if is_one_fast { 2 } else { 3 }) as i64 - 1) * HOUR_MS;
        self.members[at].clock.0.store(wrong, Ordering::Relaxed);
    }

    /// Causes one fault, and waits for some time.
    fn fault(&mut self) -> Result<(), String> {
        let size = self.members.len() as u64;
        let (any, other) = (self.random.below(size) as usize, self.random.below(size) as usize);
        // The leader handles writes and reads, so its faults find the most.
        let at = self.leader().filter(|_| self.random.below(2) == 0).unwrap_or(any);
        let mut pause = 200 + self.random.below(2500);
        let kind = match self.network.bug {
            // This bug needs power cuts and elections. Other faults only take time.
            Some(Bug::VoteForgotten) => 1 + self.random.below(5),
            // This one needs two candidates in one term, which members that hear each other avoid.
            Some(Bug::TwoLeaders) => 19,
            Some(_) => self.random.below(13),
            None => self.random.below(20),
        };
        match kind {
            0 => self.end_member(at, &Death::Killed),
            1 | 2 => {
                let death = self.power_cut();
                self.end_member(at, &death);
                self.jump_wall(at);
            }
            3 => {
                for at in 0..self.members.len() {
                    let death = self.power_cut();
                    self.end_member(at, &death);
                }
            }
            4 | 5 => {
                let both = (0..self.members.len()).flat_map(|other| [(at, other), (other, at)]);
                self.network.wires().cut.extend(both);
                self.network.wires().rejects = kind == 5;
                // Long enough to elect another leader.
                pause += 1500;
            }
            6 => drop(self.network.wires().cut.insert((at, other))),
            7 => self.network.wires().faulty = self.random.below(20),
            8 => self.members[at].sync_micros.store(self.random.below(30_000), Ordering::Relaxed),
            9 => self.jump_wall(at),
            10 => self.hand_over(),
            11 if self.lost.is_none() => self.lose_disk(at),
            13 => {
                self.members[at].is_stalled.store(true, Ordering::Relaxed);
                pause += 1500;
            }
            14 => self.members[at].fill_disk(),
            15 => self.network.wires().latency = Duration::from_millis(self.random.below(101)),
            16 => self.network.wires().bytes_per_tick = Some(100 + self.random.below(2000) as usize),
            17 if self.lost.is_none() => self.move_member(at),
            18 => drop(self.resize(any)),
            19 => {
                self.split_followers(self.leader().unwrap_or(any));
                self.hand_over();
                pause += 3000;
            }
            _ => self.heal()?,
        }
        thread::sleep(Duration::from_millis(pause));
        // Most of the time a majority runs: else little happens.
        let is_missing = |at: &usize| !self.network.wires().running.contains_key(at);
        let missing: Vec<_> = (0..self.members.len()).filter(is_missing).collect();
        for at in missing {
            if self.random.below(3) > 0 {
                self.start(at)?;
            }
        }
        if self.random.below(2) == 0 {
            self.network.wires().cut.clear();
            self.members.iter().for_each(Member::heal_disk);
        }
        self.replace_lost();
        Ok(())
    }

    /// The followers are split in two halves that both hear the leader. After a hand-over, one half knows nothing of the new term.
    fn split_followers(&self, leader: usize) {
        let others: Vec<_> = (0..self.members.len()).filter(|at| *at != leader).collect();
        let (left, right) = others.split_at(others.len() / 2);
        let pairs =
            left.iter().flat_map(|one| right.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        self.network.wires().cut.extend(pairs);
    }

    fn hand_over(&self) {
        for member in self.network.leaders() {
            self.network.courier.block_on(member.driver.hand_over());
        }
    }

    /// The next start of this member is at another address.
    fn move_member(&mut self, at: usize) {
        self.end_member(at, &Death::Killed);
        let me = &mut self.members[at].start.me;
        let port = me.http.parse::<Address>().unwrap().port();
        me.http = format!("http://localhost:{}", port + 10);
    }

    /// Asks a member for another memory limit, which evicts nothing. Returns it if the change was confirmed.
    fn resize(&mut self, at: usize) -> Option<u64> {
        let max = LIMIT / 2 + self.random.below(LIMIT);
        let member = self.network.wires().running.get(&at).cloned()?;
        let changed =
            member.node.change(Change { max_bytes: Some(max), ..Change::default() }, "the simulation");
        let changed =
            self.network.courier.block_on(async { tokio::time::timeout(REPLACE_MAX, changed).await });
        matches!(changed, Ok(Ok(()))).then_some(max)
    }

    /// The next start there is a new member with an empty disk.
    fn lose_disk(&mut self, at: usize) {
        self.end_member(at, &Death::Killed);
        let Start { hello, me, .. } = self.members[at].start.clone();
        self.lost = Some((at, hello.id));
        let start = Start { hello: Hello { id: hello.id + 100, ..hello }, me, founds: None };
        self.members[at] = Member::new(at, start);
    }

    /// Tries once to replace the old member with the new one.
    fn replace_lost(&mut self) {
        let Some((at, old)) = self.lost else { return };
        let leader = self.network.leaders().into_iter().next();
        let (Some(leader), true) = (leader, self.network.wires().running.contains_key(&at)) else { return };
        let (consensus, Start { hello, me, .. }) =
            (&leader.driver.inner().consensus, &self.members[at].start);
        let replaced = async {
            if !consensus.voters().contains(&hello.id) {
                consensus.add(hello.id, me.clone()).await?;
            }
            match consensus.members().contains_key(&old) {
                true => consensus.remove(old, 1).await.map(drop),
                false => Ok(()),
            }
        };
        let replaced = async { tokio::time::timeout(REPLACE_MAX, replaced).await };
        if matches!(self.network.courier.block_on(replaced), Ok(Ok(()))) {
            self.lost = None;
        }
    }

    /// Ends all faults.
    fn heal(&mut self) -> Result<(), String> {
        {
            let mut wires = self.network.wires();
            wires.cut.clear();
            (wires.faulty, wires.latency, wires.bytes_per_tick, wires.loses_entries) = Default::default();
        }
        for at in 0..self.members.len() {
            self.members[at].sync_micros.store(0, Ordering::Relaxed);
            self.members[at].heal_disk();
            if !self.network.wires().running.contains_key(&at) {
                self.start(at)?;
            }
        }
        let end = SystemClock.monotonic() + SETTLE_MAX;
        while self.lost.is_some() {
            self.check()?;
            if SystemClock.monotonic() > end {
                return Err(format!("the set does not take a new member, at={:?}", self.lost));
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
            if let Some(cause) = member.node.stats().halted {
                return Err(format!("member {at} has stopped: {cause}"));
            }
        }
        Ok(())
    }

    /// Waits until all members have the same data, memory limit and addresses, and one takes writes.
    fn settle(&self) -> Result<(), String> {
        let running: Vec<_> = self.network.wires().running.values().cloned().collect();
        let end = SystemClock.monotonic() + SETTLE_MAX;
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
                _ if SystemClock.monotonic() > end => {
                    let positions =
                        contents.iter().map(|content| content.as_ref().map(|(position, _)| position));
                    let positions: Vec<_> = positions.collect();
                    return Err(format!("the members do not agree, leaders={leaders} {positions:?}"));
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

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// More of them: `EMBERKEEP_SEED=1 EMBERKEEP_SET_SECONDS=3600 cargo test -p emberkeep --lib simulation`.
#[test]
fn a_replica_set_keeps_its_promises_whatever_fails() {
    let (first, seconds) =
        (number("EMBERKEEP_SEED").unwrap_or(1), number("EMBERKEEP_SET_SECONDS").unwrap_or(15));
    let end = SystemClock.monotonic() + Duration::from_secs(seconds);
    // Sets wait most of the time, so several run side by side.
    let lane = |lane: u64| {
        let mut seed = first + lane;
        while SystemClock.monotonic() < end {
            let operations =
                run(seed, None).unwrap_or_else(|broken| panic!("EMBERKEEP_SEED={seed} {broken}"));
            println!("EMBERKEEP_SEED={seed}: {operations} operations");
            seed += LANES;
        }
    };
    thread::scope(|scope| (0..LANES).for_each(|at| drop(scope.spawn(move || lane(at)))));
}

const LANES: u64 = 4;

/// A set with a primary and without clients, and the runtime of its network.
fn settled(seed: u8) -> (tokio::runtime::Runtime, Set) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut random = Random::from_seed([seed; 32]);
    let network = Arc::new(Network::new(fork(&mut random), runtime.handle().clone(), None));
    let mut set = Set::found(random, network, id);
    set.heal().and_then(|()| set.settle()).unwrap();
    (runtime, set)
}

#[test]
fn a_write_that_waits_for_the_disk_of_the_primary_survives_its_power_cut() {
    let (runtime, mut set) = settled(2);
    let (primary, size) = (set.leader().unwrap(), set.members.len());
    let others = || (0..size).filter(move |at| *at != primary);
    set.members[primary].sync_micros.store(50_000, Ordering::Relaxed);
    others().for_each(|at| set.end_member(at, &Death::Killed));
    let node = set.network.wires().running[&primary].node.clone();
    for key in ["first", "second"] {
        let mut barrier = AckBarrier::default();
        node.engine().put(key, Write::new(b"1")).unwrap().defer(&mut barrier);
        runtime.block_on(node.wait_for_own_disk(barrier)).unwrap();
    }
    set.end_member(primary, &Death::PowerCut(Choice::None));

    // The smallest majority elects the longest log.
    others().take(size / 2).chain([primary]).for_each(|at| set.start(at).unwrap());
    set.settle().unwrap();
    let engine = set.network.wires().running[&primary].node.engine().clone();
    assert_eq!(entries(&engine).unwrap().len(), 2);
    set.end().unwrap();
}

#[test]
#[ignore = "takes minutes: .ci/run sets"]
fn the_simulation_finds_planted_bugs() {
    let bugs = [
        Bug::VoteForgotten,
        Bug::EarlyCallback,
        Bug::IndexKept,
        Bug::GroupsOvertake,
        Bug::OwnClock,
        Bug::TwoLeaders,
    ];
    let find = |bug| (1..10).find_map(|seed| run(seed, Some(bug)).err().map(|broken| (seed, broken)));
    let found = thread::scope(|scope| {
        let finding = bugs.map(|bug| scope.spawn(move || (bug, find(bug))));
        finding.map(|found| found.join().unwrap())
    });
    for (bug, found) in &found {
        let broken = found.as_ref().map(|(seed, broken)| (seed, broken.lines().next()));
        println!("{bug:?}: {broken:?}");
    }
    assert!(found.iter().all(|(_, found)| found.is_some()));
}
