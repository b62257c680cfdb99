//! Whole clusters in one process, over simulated disks, and in simulated time: keys move between the sets while clients write
//! and read, and one fault happens at a chosen message.
//!
//! What must hold, whatever fails: for each key there is one order of all operations that explains every answer, and no version
//! names two writes. In the end every slot has an owner, the slots are spread evenly, and nothing is left of the moves.
//!
//! The sets have one node each: how several nodes of a set agree is tested in `replica_set::tests::simulation`.

mod stalls;
mod zones;

use std::{
    collections::BTreeMap,
    panic::catch_unwind,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::{Address, SLOTS, slot_of};
use emberkeep_storage::{
    Background, Components, Condition, Cursor, Expiry, Key, Settings, Write,
    inner::random::Random,
    sim::{choice::Choice, clock::SimClock, disk::SimDisk},
};
use tokio::{
    runtime::Handle,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    driver::drive,
    handlers::{Cluster, Visitor},
    hints::Hints,
    message::{ASK, NEXT_PIECE, Reply, Request, decode, encode},
    sets::{Answered, Probed, Transport},
};
use crate::{
    node::{Node, Opening, Put, error::Code, replication::Names},
    placement::Owner,
    replica_set::members::Respond,
    tests::{number, sized},
    tool::crash_test::{
        clock::Clock,
        history::{Ask, Call, Condition as Asked, KeyId, Lifetime, Outcome},
        linear::{self, Ending, Possible, Violation},
        model::{Model, State},
    },
};

const FIRST_PORT: u16 = 8000;
const KEYS: u64 = 60;
/// A dead node starts again, or the network is whole again, after this time.
/// Longer than any pause of ours, or shorter.
const REPAIR_AFTER: [Duration; 2] = [Duration::from_millis(1500), Duration::from_millis(6500)];
/// The cluster recovers within this time.
const SETTLE_MAX: Duration = Duration::from_secs(120);
const PATIENCE: Duration = Duration::from_millis(500);
/// Three parties and four kinds, before the message and after it.
const FAULTS_PER_MESSAGE: u64 = 24;

/// What moves the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// A third set joins.
    Growth,
    /// The third set leaves.
    Shrink,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Kill,
    PowerCut,
    /// Nothing arrives there, and nothing leaves.
    CutOff,
    /// Only its link to the next machine is cut.
    CutLink,
}

/// Happens at the message with this number since the start of the change: before it arrives, or before its answer does.
#[derive(Clone, Copy, Debug)]
struct Fault {
    message: u64,
    party: usize,
    kind: Kind,
    is_before: bool,
}

/// A planted bug, which must be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "each is something that was left out")]
enum Bug {
    /// The old set continues to serve its slots.
    NotFrozen,
    /// The new set does not remove the leftovers of a cancelled move.
    NotDropped,
    /// LSNs of the new set may be lower than those of the old one.
    NotNumbered,
}

/// How a run fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symptom {
    /// One version names two writes, or one write has two versions.
    AmbiguousVersion,
    /// A client finds a key that must be absent.
    RevivedKey,
    /// A client misses the last write of a key.
    LostWrite,
    /// A timeout, or a history that is too hard to check.
    Unfinished,
}

type Failure = (Symptom, String);

struct World {
    seed: u64,
    bug: Option<Bug>,
    state: Mutex<Shape>,
}

#[derive(Default)]
struct Shape {
    machines: Vec<Machine>,
    fault: Option<Fault>,
    /// The fault is never repaired.
    is_final: bool,
    /// Messages since the change has begun.
    messages: Option<u64>,
    /// The links that are cut.
    cut: Vec<[usize; 2]>,
    /// How long the request for a piece takes.
    piece_delay: Duration,
}

struct Machine {
    disk: SimDisk,
    /// How far its system clock is ahead.
    skew_ms: i64,
    running: Option<Running>,
}

/// A process. When it is dropped, it does nothing more.
struct Running {
    cluster: Arc<Cluster>,
    is_alive: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.is_alive.store(false, Ordering::SeqCst);
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

fn address(at: usize) -> Address {
    Address::new("localhost", FIRST_PORT + at as u16)
}

fn number_of(address: &Address) -> usize {
    usize::from(address.port() - FIRST_PORT)
}

impl World {
    /// Machines with these clock skews, which do not run yet.
    fn new(seed: u64, bug: Option<Bug>, skews_ms: &[i64]) -> Arc<World> {
        let machine = |skew_ms: &i64| Machine { disk: SimDisk::new(), skew_ms: *skew_ms, running: None };
        let state = Shape { machines: skews_ms.iter().map(machine).collect(), ..Shape::default() };
        Arc::new(World { seed, bug, state: Mutex::new(state) })
    }

    fn clusters(&self) -> impl Iterator<Item = Arc<Cluster>> {
        (0..3).filter_map(|at| Some(self.running(at)?.0))
    }

    /// Whether no move holds a log, slows or freezes slots, or has left keys behind.
    fn is_clean(&self) -> bool {
        self.clusters().all(|cluster| {
            let node = &cluster.node;
            let served =
                || node.engine().scan(Cursor::START, Key::from(b""), 1 << 16).wait().unwrap().entries.len();
            cluster.export.lock().unwrap().is_none()
                && !node.throttle().is_on()
                && node.placement().is_none_or(|placement| placement.frozen.is_empty())
                && served() as u64 == node.stats().items
        })
    }

    fn is_at_rest(&self) -> bool {
        self.clusters().all(|cluster| cluster.node.own_operations().is_empty()) && self.is_clean()
    }

    fn state(&self) -> MutexGuard<'_, Shape> {
        self.state.lock().unwrap()
    }

    fn start(self: &Arc<Self>, at: usize) {
        let disk = self.state().machines[at].disk.clone();
        let clock = SimClock::new();
        clock.jump_wall(self.state().machines[at].skew_ms);
        let components = Components {
            vfs: Arc::new(disk),
            clock: Arc::new(clock.clone()),
            seed: [at as u8 + 1; 32],
            background: Background::Manual,
            policy: None,
        };
        let settings = Settings { segment_bytes: 1 << 20, stripes: Some(4), ..Settings::new("/data") };
        let node = Arc::new(Node::open(settings, components, Opening::Primary, &|_| ()).unwrap());
        node.set_names(Names { http: format!(":{}", FIRST_PORT + at as u16), resp: None });
        if at > 0 {
            node.await_cluster();
        }
        let is_alive = Arc::new(AtomicBool::new(true));
        let wire = Wire { from: at, is_alive: is_alive.clone(), world: self.clone() };
        let mut cluster = Cluster::new(Arc::new(wire), Hints::new().0, node.clone(), None, Handle::current());
        (cluster.drops_nothing, cluster.numbers_nothing) =
            (self.bug == Some(Bug::NotDropped), self.bug == Some(Bug::NotNumbered));
        let cluster = Arc::new(cluster);
        let engine = async move {
            loop {
                node.engine().step().unwrap();
                clock.advance(Duration::from_millis(1));
                sleep(Duration::from_millis(1)).await;
            }
        };
        let join = (at > 0).then(|| address(0));
        let tasks = vec![tokio::spawn(engine), tokio::spawn(drive(cluster.clone(), join))];
        self.state().machines[at].running = Some(Running { cluster, is_alive, tasks });
    }

    fn running(&self, at: usize) -> Option<(Arc<Cluster>, Arc<AtomicBool>)> {
        let state = self.state();
        state
            .machines
            .get(at)?
            .running
            .as_ref()
            .map(|running| (running.cluster.clone(), running.is_alive.clone()))
    }

    /// Returns the number of a new message, or 0 before the change begins.
    fn count_message(&self) -> u64 {
        let mut state = self.state();
        state.messages = state.messages.map(|count| count + 1);
        state.messages.unwrap_or(0)
    }

    /// Causes the fault if it is due at this message.
    fn pass(self: &Arc<Self>, message: u64, is_before: bool) {
        let mut state = self.state();
        let Some(fault) =
            state.fault.take_if(|fault| fault.message == message && fault.is_before == is_before)
        else {
            return;
        };
        let machine = &mut state.machines[fault.party];
        let died = machine.running.take_if(|_| matches!(fault.kind, Kind::Kill | Kind::PowerCut));
        match fault.kind {
            Kind::Kill => machine.disk = machine.disk.after_kill(),
            Kind::PowerCut => {
                machine.disk = machine.disk.image(machine.disk.op_count(), &Choice::Seeded(self.seed))
            }
            Kind::CutOff => state.cut = (0..3).map(|other| [fault.party, other]).collect(),
            Kind::CutLink => state.cut = vec![[fault.party, (fault.party + 1) % 3]],
        }
        drop(state);
        drop(died);
        if self.state().is_final {
            return;
        }
        let world = self.clone();
        tokio::spawn(async move {
            sleep(REPAIR_AFTER[(fault.message % 2) as usize]).await;
            match fault.kind {
                Kind::CutOff | Kind::CutLink => world.state().cut.clear(),
                _ => world.start(fault.party),
            }
        });
    }
}

/// The transport of a node.
struct Wire {
    from: usize,
    is_alive: Arc<AtomicBool>,
    world: Arc<World>,
}

impl Transport for Wire {
    fn status(&self, of: &Address) -> Probed {
        let map = self.world.running(0).and_then(|(first, _)| first.node.placement());
        let mut listed =
            map.iter().flat_map(|placement| placement.map.sets.values()).flat_map(|set| &set.nodes);
        if self.from == 0 && number_of(of) != 0 && listed.all(|node| node.http != *of) {
            return Box::pin(async {
                Err(crate::replication::peer::NoReply::NotReady("it is joining".to_owned()))
            });
        }
        // Otherwise only the first set asks, for a rival at its own address.
        assert_eq!(
            (self.from, number_of(of)),
            (0, 0),
            "no address changes here, so {of} must stay in the map"
        );
        let (cluster, _) = self.world.running(0).expect("it asks");
        Box::pin(async move {
            let engine = cluster.node.engine();
            Ok(crate::replication::follower::Status::of(engine, engine.position().await.unwrap()).unwrap())
        })
    }

    fn call(&self, to: &Address, of: Option<&str>, kind: u8, request: Vec<u8>, within: Duration) -> Answered {
        let (from, to, world, is_alive) =
            (self.from, number_of(to), self.world.clone(), self.is_alive.clone());
        let of = of.map(str::to_owned);
        let lost = async move {
            sleep(within).await;
            Err("no answer".to_owned())
        };
        Box::pin(async move {
            let delay = world.state().piece_delay * (kind == NEXT_PIECE).into();
            sleep(Duration::from_micros(200) + delay).await;
            let message = world.count_message();
            world.pass(message, true);
            let is_cut = || world.state().cut.iter().any(|cut| [[from, to], [to, from]].contains(cut));
            let Some((cluster, receiver)) = world.running(to) else { return Err("refused".to_owned()) };
            if is_cut() || !is_alive.load(Ordering::SeqCst) {
                return lost.await;
            }
            if of.is_some() && cluster.node.placement().map(|placement| placement.map.cluster.clone()) != of {
                world.pass(message, false);
                return Err("another cluster".to_owned());
            }
            // The second set: the first one completes no move of its own slots that it has not frozen.
            if world.bug == Some(Bug::NotFrozen)
                && to == 1
                && kind == ASK
                && matches!(decode(&request), Ok(Request::Freeze(_)))
            {
                return Ok(encode(&Reply::Frozen(cluster.node.stats().durable.0)).into());
            }
            let visitor = Visitor::new(cluster, "localhost".to_owned());
            // It is handled to the end, even if the caller has gone.
            let answer = tokio::spawn({
                let world = world.clone();
                async move {
                    let answer = visitor.answer(kind, request.into()).await;
                    world.pass(message, false);
                    answer
                }
            });
            let answer = timeout(within, answer).await.map_err(|_| "too late".to_owned())?.unwrap();
            let is_there = receiver.load(Ordering::SeqCst) && is_alive.load(Ordering::SeqCst);
            if is_cut() || !is_there { lost.await } else { answer.map(Into::into) }
        })
    }
}

struct Clients {
    world: Arc<World>,
    clock: Clock,
    calls: Mutex<BTreeMap<KeyId, Vec<Call>>>,
    writes: Mutex<u64>,
    are_done: AtomicBool,
}

impl Clients {
    async fn work(self: Arc<Self>, mut random: Random) {
        while !self.are_done.load(Ordering::Relaxed) {
            sleep(Duration::from_micros(random.below(20_000))).await;
            let key = random.below(KEYS) as KeyId;
            let ask = match random.below(10) {
                0..5 => Ask::Get,
                5 => Ask::Delete { condition: Asked::Always },
                _ => {
                    let mut writes = self.writes.lock().unwrap();
                    *writes += 1;
                    Ask::Put { write: *writes, condition: Asked::Always, lifetime: Lifetime::Forever }
                }
            };
            self.ask(key, ask, random.below(3) as usize).await;
        }
    }

    /// One operation, which begins at this node. False if it certainly changed nothing.
    async fn ask(&self, key: KeyId, ask: Ask, begin: usize) -> bool {
        let (asked, name, mut at) = (self.clock.now(), format!("key{key}"), begin);
        for _ in 0..5 {
            let Some((cluster, is_alive)) = self.world.running(at) else { return false };
            let (node, slot) = (&cluster.node, slot_of(name.as_bytes()));
            let Ok(Ok(placement)) = timeout(PATIENCE, node.wait_for_owner(slot)).await else { return false };
            if let Some(Owner::Other(_, set)) = placement.as_ref().map(|placement| placement.owner(slot)) {
                at = number_of(&set.nodes[0].http);
                continue;
            }
            let outcome = timeout(PATIENCE, perform(node, name.as_bytes(), ask)).await;
            let outcome = match outcome {
                Ok(Err(())) => return false,
                Ok(Ok(outcome)) if is_alive.load(Ordering::SeqCst) => outcome,
                _ if matches!(ask, Ask::Get) => return false,
                _ => Outcome::Unknown,
            };
            let call = Call { key, ask, asked, answered: self.clock.now(), outcome };
            self.calls.lock().unwrap().entry(key).or_default().push(call);
            return true;
        }
        false
    }

    fn check(&self) -> Result<(), Failure> {
        let calls = self.calls.lock().unwrap();
        for (key, calls) in &*calls {
            let mut model = Model::new(false, true);
            model.learn(calls).map_err(|why| (Symptom::AmbiguousVersion, format!("key={key} {why}")))?;
            let start = [Possible::known(State::Absent)];
            linear::check(&model, true, &start, calls, Ending::Running).map_err(|violation| {
                let symptom = match &violation {
                    Violation::At { possible, .. }
                        if possible.iter().all(|state| *state == State::Absent) =>
                    {
                        Symptom::RevivedKey
                    }
                    Violation::At { .. } => Symptom::LostWrite,
                    Violation::Undecided => Symptom::Unfinished,
                };
                (symptom, format!("no order explains the answers, key={key}: {violation:?} {calls:#?}"))
            })?;
        }
        Ok(())
    }
}

/// An error: nothing was done.
async fn perform(node: &Node, key: &[u8], ask: Ask) -> Result<Outcome, ()> {
    match ask {
        Ask::Get => {
            let Some(entry) = node.get(key).await.map_err(drop)? else { return Ok(Outcome::Absent) };
            let write = String::from_utf8(entry.value().unwrap().to_vec()).unwrap().parse().unwrap();
            Ok(Outcome::Found { write, version: entry.version(), expires_at: None })
        }
        Ask::Put { write, .. } => {
            let value = write.to_string().into();
            let (expiry, condition) = (Expiry::Never, Condition::Always);
            let put = Put { key, value, content_type: None, expiry, condition, level: None };
            let written = node.put(&put).await.map_err(|error| assert_eq!(error.code(), Code::Moving))?;
            let done = Outcome::Done { version: written.seq, created: None, expires_at: None };
            Ok(node.wait_for(written.barrier).await.map_or(Outcome::Unknown, |()| done))
        }
        Ask::Delete { .. } => {
            let deleted = node.delete(key, Condition::Always, None).await.map_err(drop)?;
            let Some(written) = deleted else { return Ok(Outcome::Absent) };
            let done = Outcome::Done { version: written.seq, created: None, expires_at: None };
            Ok(node.wait_for(written.barrier).await.map_or(Outcome::Unknown, |()| done))
        }
    }
}

/// Returns the number of messages since the change has begun. A run whose fault never happens fails.
fn run(change: Change, seed: u64, fault: Option<Fault>, bug: Option<Bug>) -> Result<u64, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let world = World::new(seed, bug, &[0; 3]);
        world.state().fault = fault;
        let (before, after) = if change == Change::Growth { (2, 3) } else { (3, 2) };
        let clock = Clock::start();
        let (calls, writes, are_done) = Default::default();
        let clients = Arc::new(Clients { world: world.clone(), clock, calls, writes, are_done });
        start_in_order(&world, before).await?;
        let mut random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
        let working: Vec<_> = (0..4)
            .map(|_| {
                let seeds = std::array::from_fn(|_| random.next_u64() as u8);
                tokio::spawn(clients.clone().work(Random::from_seed(seeds)))
            })
            .collect();
        sleep(Duration::from_millis(500)).await;
        match change {
            Change::Growth => world.start(2),
            Change::Shrink => world.running(0).unwrap().0.weigh(3, 0).await.unwrap(),
        }
        world.state().messages = Some(0);
        // The sets keep reporting to each other, so the message of the fault comes even if the moves of this run need fewer.
        until(SETTLE_MAX, "the fault", || world.state().fault.is_none()).await?;
        settle(&world, after).await?;
        clients.are_done.store(true, Ordering::Relaxed);
        for client in working {
            client.await.unwrap();
        }
        for key in 0..KEYS as KeyId {
            let read = async {
                while !clients.ask(key, Ask::Get, 0).await {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            timeout(SETTLE_MAX, read)
                .await
                .map_err(|_| (Symptom::Unfinished, format!("key {key} cannot be read")))?;
        }
        let messages = world.state().messages.unwrap();
        clients.check()?;
        until(SETTLE_MAX, "the end of the moves", || world.clusters().count() == 3 && world.is_at_rest())
            .await?;
        (0..3).for_each(|at| drop(world.state().machines[at].running.take()));
        Ok(messages)
    })
}

async fn until(within: Duration, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Failure> {
    let held = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(within, held).await.map_err(|_| (Symptom::Unfinished, format!("timed out waiting for {what}")))
}

/// Starts this many sets, so that each has the number of its machine plus one, and waits until they have their shares.
async fn start_in_order(world: &Arc<World>, sets: usize) -> Result<(), Failure> {
    for at in 0..sets {
        world.start(at);
        let has_joined = || world.running(at).unwrap().0.node.placement().is_none_or(|it| !it.is_awaited());
        until(SETTLE_MAX, "a join", has_joined).await?;
    }
    settle(world, sets).await
}

/// Waits until the slots are spread over this number of sets, and all of them know it.
async fn settle(world: &World, sets: usize) -> Result<(), Failure> {
    let fair = usize::from(SLOTS) / sets;
    let epoch = |at: usize| {
        let placement = world.running(at)?.0.node.placement()?;
        let counts: Vec<usize> = placement.map.sets.values().map(|set| set.slots.len()).collect();
        let is_spread =
            counts.len() == sets && counts.iter().all(|count| count.abs_diff(fair) <= fair / 20 + 1);
        (is_spread && placement.map.moves.is_empty()).then_some(placement.map.epoch)
    };
    let settled = async {
        while epoch(0).is_none() || (1..sets).any(|at| epoch(at) != epoch(0)) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let seen = || {
        let seen = |at| {
            let placement = world.running(at)?.0.node.placement()?;
            let sets: Vec<usize> = placement.map.sets.values().map(|set| set.slots.len()).collect();
            let moves: Vec<_> =
                placement.map.moves.iter().map(|(id, listed)| (*id, listed.from, listed.to)).collect();
            Some((placement.own, placement.map.epoch, sets, moves, placement.frozen.clone()))
        };
        (0..sets).map(seen).collect::<Vec<_>>()
    };
    timeout(SETTLE_MAX, settled)
        .await
        .map_err(|_| (Symptom::Unfinished, format!("the slots are not spread: {:?}", seen())))
}

/// The fault with this number: each party, each kind, and each message, before and after it.
fn fault(number: u64) -> Fault {
    let kind = [Kind::Kill, Kind::PowerCut, Kind::CutOff, Kind::CutLink][(number / 3 % 4) as usize];
    Fault {
        party: (number % 3) as usize,
        kind,
        is_before: (number / 12).is_multiple_of(2),
        message: 1 + number / FAULTS_PER_MESSAGE,
    }
}

/// The number of faults that fit into an undisturbed run.
fn fault_count(change: Change, seed: u64) -> u64 {
    let messages = run(change, seed, None, None)
        .unwrap_or_else(|(_, why)| panic!("EMBERKEEP_SEED={seed}, without a fault: {why}"));
    assert!(messages > 30, "{messages}");
    messages * FAULTS_PER_MESSAGE
}

/// Runs pairs of a seed and a fault number on all cores, until one fails.
fn check_cases(change: Change, cases: impl IntoIterator<Item = (u64, u64)>) {
    let left = Mutex::new(Vec::from_iter(cases));
    let work = || {
        for (seed, case) in std::iter::from_fn(|| left.lock().unwrap().pop()) {
            let why = match catch_unwind(|| run(change, seed, Some(fault(case)), None)) {
                Ok(Ok(_)) => continue,
                Ok(Err((_, why))) => why,
                Err(_) => "the run panicked".to_owned(),
            };
            left.lock().unwrap().clear();
            panic!(
                "{change:?} {:?}: {why}\nreplay: EMBERKEEP_SEED={seed} EMBERKEEP_CASE={case} \
                 cargo test --workspace --lib at_any_message_of_a_ -- --ignored",
                fault(case)
            );
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
}

#[test]
fn no_write_is_lost_when_a_set_fails_at_sampled_messages_of_a_move() {
    let first = number("EMBERKEEP_SEED").unwrap_or(1);
    for change in [Change::Growth, Change::Shrink] {
        let all = fault_count(change, 0);
        // A prime spreads the samples over all messages.
        check_cases(change, (first..first + sized(3, 8)).map(|seed| (seed, seed * 7927 % all)));
    }
}

#[test]
#[ignore = "takes minutes: .ci/deep all_moves"]
fn no_write_is_lost_when_a_set_fails_at_any_message_of_a_move() {
    check_all(Change::Growth);
}

#[test]
#[ignore = "takes minutes: .ci/deep all_drains"]
fn no_write_is_lost_when_a_set_fails_at_any_message_of_a_drain() {
    check_all(Change::Shrink);
}

/// Each fault has a workload of its own. `EMBERKEEP_CASE` runs one fault.
///
/// Blocking jobs run on real threads, so a replay may need several attempts.
fn check_all(change: Change) {
    let seed = number("EMBERKEEP_SEED").unwrap_or(1);
    if let Some(case) = number("EMBERKEEP_CASE") {
        return check_cases(change, [(seed, case)]);
    }
    let all = fault_count(change, seed);
    println!("EMBERKEEP_SEED={seed}: {all} faults");
    check_cases(change, (0..all).map(|case| (seed + case, case)));
}

#[test]
#[ignore = "takes minutes: .ci/deep self_checks"]
fn the_simulation_finds_planted_bugs() {
    for (bug, expected) in [
        (Bug::NotNumbered, Symptom::AmbiguousVersion),
        (Bug::NotFrozen, Symptom::LostWrite),
        (Bug::NotDropped, Symptom::RevivedKey),
    ] {
        let fault = |seed| match bug {
            // Any will do.
            Bug::NotNumbered => fault(seed * 7919 % 3000),
            // The new set is killed while it copies.
            _ => Fault { party: 2, kind: Kind::Kill, is_before: true, message: 4 + seed },
        };
        let found = (0..60).find(|&seed| {
            run(Change::Growth, seed, Some(fault(seed)), Some(bug)).is_err_and(|(symptom, why)| {
                println!("{bug:?} seed={seed} {symptom:?}: {:.200}", why.lines().next().unwrap_or_default());
                symptom == expected
            })
        });
        let seed = found.unwrap_or_else(|| panic!("{bug:?} never causes {expected:?}"));
        run(Change::Growth, seed, Some(fault(seed)), None).expect("the same run passes without the bug");
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_key_keeps_its_ttl_whatever_the_clocks_say() {
    const TTL: Duration = Duration::from_secs(3600);
    for skew_ms in [0, 86_400_000, -86_400_000] {
        let world = World::new(0, None, &[0, skew_ms]);
        (0..2).for_each(|at| world.start(at));
        let [old, new] = [0, 1].map(|at| world.running(at).unwrap().0.node.engine().clone());
        let (keys, deadline) = ((0..KEYS).map(|key| key.to_string()), old.now().after(TTL));
        for key in keys.clone() {
            old.put(&*key, Write { expiry: Expiry::At(deadline), ..Write::new(b"v") })
                .unwrap()
                .wait()
                .unwrap();
        }
        settle(&world, 2).await.unwrap();
        let moved: Vec<_> = keys.filter_map(|key| new.get(&*key).wait().ok()).collect();
        assert!(!moved.is_empty());
        for entry in moved {
            let found = entry.expect("it has not expired").deadline().unwrap();
            let error_ms = found.0.abs_diff(deadline.0.saturating_add_signed(skew_ms));
            assert!(error_ms <= if skew_ms == 0 { 0 } else { 50 }, "skew_ms={skew_ms} error_ms={error_ms}");
        }
        (0..2).for_each(|at| drop(world.state().machines[at].running.take()));
    }
}
