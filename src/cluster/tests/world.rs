//! The machines of a simulated cluster, the network between them, and the fault that hits them.

use std::{
    collections::BTreeSet,
    path::Path,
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
use tokio::{runtime::Handle, task::JoinHandle, time::sleep};

use super::wire::Wire;
use crate::{
    authority::{Incarnation, Stage},
    cluster::{driver::drive, handlers::Cluster, hints::Hints, message::Request, news},
    node::{Node, Opening, authority::News, replication::Names, role::Decision},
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
pub(in crate::cluster) enum Bug {
    /// The old set continues to serve its slots.
    NotFrozen,
    /// The new set does not remove the leftovers of a cancelled move.
    NotDropped,
    /// LSNs of the new set may be lower than those of the old one.
    NotNumbered,
    /// The first set does not store that it has refused an incarnation.
    ForgottenRefusal,
    /// An incarnation announces itself before its grant.
    EarlyAnnouncement,
    /// A grant keeps the moves of its set.
    KeptMove,
}

pub(super) struct World {
    seed: u64,
    pub bug: Option<Bug>,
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
    pub cut: Vec<[usize; 2]>,
    /// How long the request for a piece takes.
    pub piece_delay: Duration,
    /// The interval of the engines' background work.
    pub tick: Duration,
    /// The requests that are delayed.
    pub holds: Option<fn(&Request) -> bool>,
    /// The incarnations that a first set has refused.
    pub refused: BTreeSet<Incarnation>,
    pub loses_refusals: bool,
}

pub(super) struct Machine {
    pub disk: SimDisk,
    /// Added to [`FIRST_PORT`].
    pub port: u16,
    pub join: Option<Address>,
    starts: u8,
    was_started: bool,
    /// How far the machine's system clock is ahead.
    skew_ms: i64,
    pub running: Option<Running>,
}

/// A process. When it is dropped, it does nothing more.
pub(super) struct Running {
    cluster: Arc<Cluster>,
    is_alive: Arc<AtomicBool>,
    /// It has asked the other nodes for news, and takes clients.
    is_serving: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.is_alive.store(false, Ordering::SeqCst);
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

fn address(port: u16) -> Address {
    Address::new("127.0.0.1", FIRST_PORT + port)
}

impl World {
    /// Machines with these clock skews, which do not run yet.
    pub(super) fn new(seed: u64, bug: Option<Bug>, skews_ms: &[i64]) -> Arc<World> {
        let machine = |(port, skew_ms): (u16, &i64)| Machine {
            disk: SimDisk::new(),
            port,
            join: (1..3).contains(&port).then(|| address(0)),
            starts: 0,
            was_started: false,
            skew_ms: *skew_ms,
            running: None,
        };
        let machines = (0..).zip(skews_ms).map(machine).collect();
        let state = Shape { machines, tick: Duration::from_millis(1), ..Shape::default() };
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

    pub(super) fn address(&self, at: usize) -> Address {
        address(self.state().machines[at].port)
    }

    /// The running machine with this address.
    pub(super) fn machine_at(&self, at: &Address) -> Option<usize> {
        self.state().machines.iter().position(|it| it.running.is_some() && FIRST_PORT + it.port == at.port())
    }

    pub(super) fn is_cut(&self, one: usize, other: usize) -> bool {
        self.state().cut.iter().any(|cut| [[one, other], [other, one]].contains(cut))
    }

    /// Opens the data in this role, or else in the stored one.
    pub(super) fn open(self: &Arc<Self>, at: usize, opening: Option<Opening>) -> (Arc<Node>, Wire) {
        let (node, _) = self.open_with_clock(at, opening);
        (node, Wire { from: at, is_alive: Arc::new(AtomicBool::new(true)), world: self.clone() })
    }

    fn open_with_clock(&self, at: usize, opening: Option<Opening>) -> (Arc<Node>, SimClock) {
        let (mut state, clock) = (self.state(), SimClock::new());
        let machine = &mut state.machines[at];
        machine.starts += 1;
        clock.jump_wall(machine.skew_ms);
        let follows = Decision::load(&machine.disk, Path::new("/data")).unwrap().follows;
        let opening =
            opening.or(follows.map(|primary| Opening::Replica(primary, None))).unwrap_or(Opening::Primary);
        let components = Components {
            vfs: Arc::new(machine.disk.clone()),
            clock: Arc::new(clock.clone()),
            seed: std::array::from_fn(|byte| if byte == 0 { machine.starts } else { at as u8 + 1 }),
            background: Background::Manual,
            policy: None,
        };
        let settings = Settings { segment_bytes: 1 << 20, stripes: Some(4), ..Settings::new("/data") };
        let node = Arc::new(Node::open(settings, components, opening, Default::default()).unwrap());
        node.log().set_names(Names { http: format!(":{}", FIRST_PORT + machine.port), resp: None });
        (node, clock)
    }

    pub(super) fn start(self: &Arc<Self>, at: usize) {
        self.start_as(at, None);
    }

    pub(super) fn start_replica(self: &Arc<Self>, at: usize, of: usize) {
        let data_set = self.running(of).unwrap().0.node.engine().data_set().unwrap();
        self.start_as(at, Some(Opening::Replica(self.address(of), Some(data_set))));
    }

    /// Starts a stopped machine that has a part in the cluster, unless another one has its address.
    pub(super) fn restart(self: &Arc<Self>, at: usize) {
        let has_part = {
            let machine = &self.state().machines[at];
            machine.was_started && machine.running.is_none()
        };
        if has_part && self.machine_at(&self.address(at)).is_none() {
            self.start(at);
        }
    }

    fn start_as(self: &Arc<Self>, at: usize, opening: Option<Opening>) {
        let (node, clock) = self.open_with_clock(at, opening);
        let (join, tick) = {
            let state = self.state();
            (state.machines[at].join.clone(), state.tick)
        };
        if join.is_some() {
            node.topology().await_cluster();
        }
        let [is_alive, is_serving] = [true, false].map(|is| Arc::new(AtomicBool::new(is)));
        let wire = Wire { from: at, is_alive: is_alive.clone(), world: self.clone() };
        let mut cluster = Cluster::new(
            Arc::new(wire.clone()),
            Hints::new().0,
            node.clone(),
            Arc::default(),
            Handle::current(),
        );
        cluster.bug = self.bug;
        let cluster = Arc::new(cluster);
        node.topology().consult(Arc::<Cluster>::downgrade(&cluster));
        let serve = {
            let (cluster, node, is_serving) = (cluster.clone(), node.clone(), is_serving.clone());
            async move {
                news::exchange_with_all(&node, &wire, false).await;
                is_serving.store(true, Ordering::SeqCst);
                let spread = news::spread(node.clone(), cluster.transport.clone());
                tokio::join!(drive(cluster, join), spread, wire.follow(node));
            }
        };
        let announces_early = self.bug == Some(Bug::EarlyAnnouncement);
        let engine = async move {
            loop {
                node.engine().step().unwrap();
                if let Some(own) = announces_early.then(|| node.topology().authority().authority)
                    && own.stage == Stage::Asking
                {
                    node.topology()
                        .hear(News { incarnation: own.own, ..node.topology().news().unwrap() })
                        .unwrap();
                }
                clock.advance(tick);
                sleep(tick).await;
            }
        };
        let tasks = vec![tokio::spawn(engine), tokio::spawn(serve)];
        let machine = &mut self.state().machines[at];
        (machine.running, machine.was_started) =
            (Some(Running { cluster, is_alive, is_serving, tasks }), true);
    }

    pub(super) fn copy_of_disk(&self, at: usize) -> SimDisk {
        self.state().machines[at].disk.after_kill()
    }

    pub(super) fn kill(&self, at: usize) {
        let disk = self.copy_of_disk(at);
        let machine = &mut self.state().machines[at];
        (machine.disk, machine.running) = (disk, None);
    }

    /// As [`running`](Self::running), once the node takes clients.
    pub(super) fn serving(&self, at: usize) -> Option<(Arc<Cluster>, Arc<AtomicBool>)> {
        let is_serving = self.state().machines.get(at)?.running.as_ref()?.is_serving.load(Ordering::SeqCst);
        self.running(at).filter(|_| is_serving)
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
    pub(super) fn count_message(&self) -> u64 {
        let mut state = self.state();
        state.messages = state.messages.map(|count| count + 1);
        state.messages.unwrap_or(0)
    }

    /// Causes the fault if it is due at this message.
    pub(super) fn pass(self: &Arc<Self>, message: u64, is_before: bool) {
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
