//! The machines of a simulated cluster, the network between them, and the fault that hits them.

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Background, Components, Cursor, Key, Settings,
    internal::sim::{choice::Choice, clock::SimClock, disk::SimDisk},
};
use tokio::{
    runtime::Handle,
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    cluster::{
        driver::drive,
        handlers::Cluster,
        hints::Hints,
        message::{ASK, NEXT_PIECE, Reply, Request, decode, encode},
        sets::{Answered, Probed, Transport},
        visitor::Visitor,
    },
    node::{Node, Opening, replication::Names},
    replica_set::peer_server::Respond,
};

const FIRST_PORT: u16 = 8000;
/// A dead node starts again, or the network is whole again, after this time.
/// Longer than any pause of ours, or shorter.
const REPAIR_AFTER: [Duration; 2] = [Duration::from_millis(1500), Duration::from_millis(6500)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Kill,
    PowerCut,
    /// The machine can neither send nor receive.
    CutOff,
    /// Only the machine's link to the next machine is cut.
    CutLink,
}

/// A fault that happens at the message with this number since the start of the change: before it arrives, or before its answer
/// does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub message: u64,
    pub party: usize,
    pub kind: Kind,
    pub is_before: bool,
}

/// A planted bug, which must be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "each is something that was left out")]
pub(super) enum Bug {
    /// The old set continues to serve its slots.
    NotFrozen,
    /// The new set does not remove the leftovers of a cancelled move.
    NotDropped,
    /// LSNs of the new set may be lower than those of the old one.
    NotNumbered,
}

pub(super) struct World {
    seed: u64,
    bug: Option<Bug>,
    state: Mutex<Shape>,
}

#[derive(Default)]
pub(super) struct Shape {
    pub machines: Vec<Machine>,
    pub fault: Option<Fault>,
    /// The fault is never repaired.
    pub is_final: bool,
    /// Messages since the change has begun.
    pub messages: Option<u64>,
    /// The links that are cut.
    cut: Vec<[usize; 2]>,
    /// How long the request for a piece takes.
    pub piece_delay: Duration,
}

pub(super) struct Machine {
    disk: SimDisk,
    /// How far the machine's system clock is ahead.
    skew_ms: i64,
    pub running: Option<Running>,
}

/// A process. When it is dropped, it does nothing more.
pub(super) struct Running {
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

pub(super) fn number_of(address: &Address) -> usize {
    usize::from(address.port() - FIRST_PORT)
}

impl World {
    /// Machines with these clock skews, which do not run yet.
    pub(super) fn new(seed: u64, bug: Option<Bug>, skews_ms: &[i64]) -> Arc<World> {
        let machine = |skew_ms: &i64| Machine { disk: SimDisk::new(), skew_ms: *skew_ms, running: None };
        let state = Shape { machines: skews_ms.iter().map(machine).collect(), ..Shape::default() };
        Arc::new(World { seed, bug, state: Mutex::new(state) })
    }

    pub(super) fn clusters(&self) -> impl Iterator<Item = Arc<Cluster>> {
        (0..3).filter_map(|at| Some(self.running(at)?.0))
    }

    /// Whether no move holds a log, slows or freezes slots, or has left keys behind.
    pub(super) fn is_clean(&self) -> bool {
        self.clusters().all(|cluster| {
            let node = &cluster.node;
            let served =
                || node.engine().scan(Cursor::START, Key::from(b""), 1 << 16).wait().unwrap().entries.len();
            // A set that has left for good deletes nothing: if it was forgotten, its entries are the only copy.
            let has_left = node.topology().placement().is_some_and(|placement| {
                !placement.map.sets.contains_key(&placement.own)
                    && !node.topology().scaling().has_drained(placement.own)
            });
            cluster.export.lock().is_none()
                && !node.topology().throttle().is_on()
                && node.topology().placement().is_none_or(|placement| placement.frozen.is_empty())
                && served() as u64 == if has_left { 0 } else { node.storage().stats().items }
        })
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.clusters().all(|cluster| cluster.node.monitor().own_operations().is_empty()) && self.is_clean()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, Shape> {
        self.state.lock().unwrap()
    }

    pub(super) fn start(self: &Arc<Self>, at: usize) {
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
        let node = Arc::new(Node::open(settings, components, Opening::Primary, Default::default()).unwrap());
        node.log().set_names(Names { http: format!(":{}", FIRST_PORT + at as u16), resp: None });
        if at > 0 {
            node.topology().await_cluster();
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

    pub(super) fn running(&self, at: usize) -> Option<(Arc<Cluster>, Arc<AtomicBool>)> {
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
        let map = self.world.running(0).and_then(|(first, _)| first.node.topology().placement());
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
            Ok(crate::replication::status::Status::of(engine, engine.position().await.unwrap()).unwrap())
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
            if of.is_some()
                && cluster.node.topology().placement().map(|placement| placement.map.cluster.clone()) != of
            {
                world.pass(message, false);
                return Err("another cluster".to_owned());
            }
            // The second set: the first one completes no move of its own slots that it has not frozen.
            if world.bug == Some(Bug::NotFrozen)
                && to == 1
                && kind == ASK
                && matches!(decode(&request), Ok(Request::Freeze(_)))
            {
                return Ok(encode(&Reply::Frozen(cluster.node.storage().stats().durable.0)).into());
            }
            let visitor = Visitor::new(cluster, "localhost".to_owned());
            // The request is handled to the end, even if the caller has gone.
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
