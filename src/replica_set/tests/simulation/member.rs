//! One member: the real engine, ledger and driver, over a disk and a wall clock of its own.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, UNIX_EPOCH},
};

use emberkeep_client::internal::Address;
use emberkeep_lockstep::elapsed;
use emberkeep_storage::{
    Background, Clock, Components, Fsync, Settings, UnixMillis,
    internal::{
        DataSet,
        ledger::Ledger,
        sim::{
            around::{Around, wrap},
            choice::Choice,
            disk::SimDisk,
        },
        vfs::File,
    },
};

use super::{
    Bug,
    network::{Network, Wire},
    zones::recovery,
};
use crate::{
    error::Error,
    node::{Node, Opening, replication::Names},
    replica_set::{
        driver::{Driver, Start},
        membership::{healing::open_checked, identity::is_memory_only},
        raft::{ledger::NoLedger, types::State},
        transport::peer_server::Answer,
    },
};

/// So short that logs and ledgers often begin a new segment.
const SEGMENT_BYTES: u64 = 64 << 10;
/// The memory limit of every member. The clients write far less.
pub(super) const LIMIT: u64 = 64 << 20;
pub(super) const DIR: &str = "/data";

/// The parts of a member that outlive its process.
pub(super) struct Member {
    pub at: usize,
    pub start: Start,
    pub disk: SimDisk,
    pub clock: Arc<Wall>,
    /// How long each sync takes.
    pub sync_micros: Arc<AtomicU64>,
    /// No sync ends.
    pub is_stalled: Arc<AtomicBool>,
    /// As `Topology::mandate`, for its next start.
    pub mandate: Option<u64>,
    /// The state of the ledger at the last start, for [`Bug::VoteForgotten`].
    old_votes: Vec<(String, Vec<u8>)>,
}

/// The process of a member.
pub(super) struct Running {
    pub node: Arc<Node>,
    pub driver: Driver,
    pub handlers: Arc<dyn Answer>,
    pub life: Arc<Life>,
}

/// The state of a process.
#[derive(Debug)]
pub(super) struct Life {
    pub is_alive: AtomicBool,
}

impl Running {
    /// An answer counts only if this is still true when it arrives: else the disk may lack the data behind it.
    pub(super) fn is_alive(&self) -> bool {
        self.life.is_alive.load(Ordering::SeqCst)
    }
}

/// Why a process ends.
#[derive(Debug)]
pub(super) enum Death {
    Killed,
    PowerCut(Choice),
}

impl Member {
    pub(super) fn new(at: usize, start: Start) -> Member {
        let (disk, clock, sync_micros, is_stalled, old_votes) = Default::default();
        Member { at, start, mandate: None, disk, clock, sync_micros, is_stalled, old_votes }
    }

    /// Starts the process. `of`: the data set of the founder, for the others. `peers`: as `--peers`.
    pub(super) fn start(
        &mut self,
        of: Option<DataSet>,
        seed: u64,
        peers: Vec<Address>,
        network: &Arc<Network>,
    ) -> Result<Arc<Running>, String> {
        // A process cannot start on a disk that hangs or has no room at all.
        self.heal_disk();
        let life = Arc::new(Life { is_alive: AtomicBool::new(true) });
        let (sync_micros, is_stalled, own) =
            (self.sync_micros.clone(), self.is_stalled.clone(), life.clone());
        self.disk.on_sync(Box::new(move || {
            while is_stalled.load(Ordering::Relaxed) && own.is_alive.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(5));
            }
            thread::sleep(Duration::from_micros(sync_micros.load(Ordering::Relaxed)));
        }));
        recovery::read_role(self)?;
        let node = Arc::new(self.open(of, seed, network).map_err(|e| e.to_string())?);
        node.log().set_names(Names { http: self.start.me.http.clone(), resp: None });
        if let Some(zone) = network.zones.get(self.at) {
            node.topology().greeting().set_zone(zone);
            recovery::settle(self, &node, network)?;
        }
        if network.allows_one {
            node.log().replication().leader_lease().allow_one();
        }
        let open = || {
            Ledger::open_with(node.storage().vfs(), Path::new(DIR), SEGMENT_BYTES, seed)
                .map_err(|e| e.to_string())
        };
        let ledger = (!node.storage().is_memory_only()).then(open).transpose()?;
        if let Some((_, found)) = &ledger {
            let vote = State::decode(&found.state).map_err(|e| e.to_string())?.vote;
            network.check_term(self.start.hello.id, vote.map_or(0, |vote| vote.leader_id.term))?;
        }
        self.old_votes = self.votes();
        let wire = Arc::new(Wire { from: self.at, life: life.clone(), network: network.clone() });
        let start = Start { peers, ..self.start.clone() };
        let driver = match ledger {
            Some(ledger) => Driver::start_on(&node, start, ledger, wire),
            None => Driver::start_on(&node, start, (NoLedger, Default::default()), wire),
        }
        .map_err(|e| e.to_string())?;
        driver.inner().data.keeps_index.store(network.bug == Some(Bug::IndexKept), Ordering::Relaxed);
        let handlers = driver.answers();
        Ok(Arc::new(Running { node, driver, handlers, life }))
    }

    /// Opens the data, as a startup does.
    pub(super) fn open(&self, of: Option<DataSet>, seed: u64, network: &Network) -> Result<Node, Error> {
        let disk = Arc::new(self.disk.clone());
        let components = Components {
            vfs: if network.bug == Some(Bug::EarlyCallback) { wrap(disk, NoLedgerSync) } else { disk },
            clock: if network.bug == Some(Bug::LongLease) { Arc::new(HalfSpeed) } else { self.clock.clone() },
            seed: [seed as u8; 32],
            background: Background::Threads,
            policy: None,
        };
        let settings = Settings {
            fsync: if is_memory_only(self.start.hello.id) { Fsync::Off } else { Fsync::Always },
            segment_bytes: SEGMENT_BYTES,
            first_segment_bytes: SEGMENT_BYTES,
            staging_bytes: 16 << 10,
            max_key_bytes: 64,
            max_value_bytes: 8 << 10,
            max_bytes: Some(LIMIT),
            stripes: Some(4),
            compress: None,
            ..Settings::new(DIR)
        };
        open_checked(&components.vfs.clone(), Path::new(DIR), || {
            Node::open(settings, components, Opening::Member(of), Default::default())
        })
    }

    /// Leaves no room for another file.
    pub(super) fn fill_disk(&self) {
        self.disk.set_capacity(Some(self.disk.tree().iter().map(|(_, len)| len).sum()));
    }

    /// Ends a stall, and gives the disk room.
    pub(super) fn heal_disk(&self) {
        self.is_stalled.store(false, Ordering::Relaxed);
        self.disk.set_capacity(None);
    }

    /// Ends the process. Its threads continue for a moment, on a disk that is not read any more. Then they shut down cleanly,
    /// which must not fail.
    pub(super) fn end(
        &mut self,
        running: Arc<Running>,
        death: &Death,
        network: &Network,
    ) -> JoinHandle<Result<(), String>> {
        running.life.is_alive.store(false, Ordering::SeqCst);
        self.disk = match death {
            Death::Killed => self.disk.after_kill(),
            Death::PowerCut(choice) => self.disk.image(self.disk.op_count(), choice),
        };
        if let (Death::PowerCut(_), Some(Bug::VoteForgotten)) = (death, network.bug) {
            self.old_votes.iter().for_each(|(path, bytes)| self.disk.write_file(path, bytes));
        }
        let courier = network.courier.clone();
        thread::spawn(move || {
            courier.block_on(running.driver.stop());
            running
                .node
                .storage()
                .stats()
                .halted
                .map_or(Ok(()), |cause| Err(format!("a clean stop has failed: {cause}")))
        })
    }

    fn votes(&self) -> Vec<(String, Vec<u8>)> {
        let paths = ["STATE-0", "STATE-1"].map(|name| format!("{DIR}/set/{name}"));
        paths.into_iter().filter_map(|path| Some((path.clone(), self.disk.read_file(&path)?))).collect()
    }
}

/// The virtual clocks, with a wall clock that is wrong by some milliseconds.
#[derive(Debug, Default)]
pub(super) struct Wall(pub AtomicI64);

impl Clock for Wall {
    fn wall(&self) -> UnixMillis {
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        UnixMillis(now.saturating_add_signed(self.0.load(Ordering::Relaxed)))
    }

    fn monotonic(&self) -> Duration {
        elapsed()
    }
}

/// A planted bug: entries of the ledger count as durable before they are. It begins after the set has formed, because a member
/// would notice the loss of its first record, and not start.
#[derive(Debug)]
struct NoLedgerSync;

impl Around for NoLedgerSync {
    fn sync_data(&self, path: &Path, inner: &dyn File) -> io::Result<()> {
        let is_entries = path.parent().is_some_and(|dir| dir.ends_with("set"))
            && !path.to_string_lossy().contains("STATE");
        if is_entries && elapsed() > Duration::from_secs(1) { Ok(()) } else { inner.sync_data() }
    }
}

/// A planted bug: the clock that measures the lease runs at half the speed of the clock of elections.
#[derive(Debug)]
struct HalfSpeed;

impl Clock for HalfSpeed {
    fn wall(&self) -> UnixMillis {
        Wall::default().wall()
    }

    fn monotonic(&self) -> Duration {
        elapsed() / 2
    }
}
