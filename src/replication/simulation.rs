//! A primary and its replicas over simulated disks, with a network that delays, drops, repeats, reorders, damages and cuts
//! what they send. Nodes lose their power and come back; operators promote replicas. A seed determines all of it.
//!
//! What must hold, whatever happens:
//!
//! * A replica that answers has the state after some frame of its history.
//! * Frames that a replica has confirmed survive a power cut.
//! * When the faults have ended, every replica that was not refused has the frames of its primary, byte for byte.
//! * No node discards a frame that was confirmed to be on its disk.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, IoSlice},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::{
    Background, Clock, Components, Condition, Cursor, Engine, ErrorKind, Expiry, Fsync, Key, Lsn, Settings,
    UnixMillis, Write,
    internal::{
        LogReader, Role,
        random::Random,
        sim::{
            around::{Around, wrap},
            choice::Choice,
            clock::SimClock,
            disk::SimDisk,
        },
        vfs::File,
    },
};

use super::{
    follower::{Follower, Next, Refusal, Request, Taken},
    record::{self, Record},
    source::newer_snapshot,
    status::Status,
};
use crate::node::replication::Link;
use crate::tests::{number, sized};

type Values = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

/// Clients write to this engine while it takes a snapshot.
type Busy = Arc<Mutex<Option<Engine>>>;

#[derive(Debug)]
struct Disk {
    busy: Busy,
    /// A planted bug: it skips the sync that follows a write of frames. Other syncs work, so that the node can start again.
    skips_syncs: bool,
    has_written_frames: AtomicBool,
}

impl Around for Disk {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        let busy = self.busy.lock().unwrap().clone();
        if let Some(engine) = busy.filter(|_| path.to_str().unwrap().contains("/snap/")) {
            let key = format!("k{}", offset % 20);
            drop(engine.put(key.as_str(), Write::new(b"meanwhile")).unwrap());
            drop(engine.delete(format!("k{}", offset % 7).as_str(), Condition::Always, None).unwrap());
        }
        self.has_written_frames.store(offset > 0 && path.starts_with("/data/wal"), Ordering::Relaxed);
        inner.write_at(offset, bufs)
    }

    fn sync_data(&self, _: &Path, inner: &dyn File) -> io::Result<()> {
        if self.skips_syncs && self.has_written_frames.swap(false, Ordering::Relaxed) {
            Ok(())
        } else {
            inner.sync_data()
        }
    }
}

struct Node {
    disk: SimDisk,
    engine: Engine,
    follower: Option<Follower>,
    /// The node that it follows.
    primary: usize,
    connection: Connection,
    paused_until: Duration,
    /// The last frame that others know to be on its disk: a replica has confirmed it, or a primary has sent it.
    confirmed: Lsn,
}

enum Connection {
    None,
    /// The records in flight.
    Open(Box<LogReader>, VecDeque<Vec<u8>>),
}

struct World {
    seed: u64,
    random: Random,
    clock: SimClock,
    nodes: Vec<Node>,
    /// The recorded states of all primaries, by run and LSN of the last frame.
    states: BTreeMap<([u8; 16], Lsn), Values>,
    /// The node that was promoted last.
    leader: usize,
    /// Nodes with this role have the bug.
    planted: Option<Role>,
    busy: Busy,
    has_faults: bool,
}

fn settings() -> Settings {
    Settings {
        fsync: Fsync::Always,
        segment_bytes: 16 << 10,
        first_segment_bytes: 16 << 10,
        staging_bytes: 16 << 10,
        checkpoint_bytes: 1 << 20,
        max_key_bytes: 64,
        max_value_bytes: 8 << 10,
        replica_log_bytes: 20 << 10,
        max_bytes: None,
        stripes: Some(4),
        compress: None,
        ..Settings::new("/data")
    }
}

/// Without entries that will expire: nodes may hide them at different times.
fn values(engine: &Engine) -> Option<Values> {
    let mut found = Values::new();
    let mut cursor = Some(Cursor::START);
    while let Some(at) = cursor {
        let page = engine.scan(at, Key { namespace: 0, bytes: b"" }, 1000).wait().ok()?;
        for entry in page.entries.iter().filter(|entry| entry.deadline().is_none()) {
            found.insert(entry.key().bytes.to_vec(), (entry.version(), entry.value().unwrap().to_vec()));
        }
        cursor = page.next;
    }
    Some(found)
}

impl World {
    fn new(seed: u64, planted: Option<Role>) -> World {
        let random = Random::from_seed(std::array::from_fn(|at| (seed >> (at % 8 * 8)) as u8));
        let clock = SimClock::at(UnixMillis(1_790_000_000_000));
        let (nodes, states, busy) = Default::default();
        let mut world =
            World { seed, random, clock, nodes, states, leader: 0, planted, busy, has_faults: true };
        let disk = SimDisk::new();
        let engine = Engine::open(settings(), world.components(&disk, Role::Primary)).unwrap();
        world.add(disk, engine, 0);
        for _ in 0..2 {
            let disk = SimDisk::new();
            let of = world.nodes[0].engine.data_set().unwrap();
            let components = world.components(&disk, Role::Replica);
            let engine = Engine::open_replica(settings(), components, Some(of), &|_| {}).unwrap();
            world.add(disk, engine, 0);
        }
        world
    }

    fn add(&mut self, disk: SimDisk, engine: Engine, primary: usize) {
        let follower = (engine.role() == Role::Replica).then(|| Follower::new(engine.clone()));
        self.nodes.push(Node {
            disk,
            engine,
            follower,
            primary,
            connection: Connection::None,
            paused_until: Duration::ZERO,
            confirmed: Lsn::ZERO,
        });
    }

    fn components(&mut self, disk: &SimDisk, role: Role) -> Components {
        let seed = std::array::from_fn(|_| self.random.next_u64() as u8);
        let disk = Arc::new(disk.clone());
        Components {
            vfs: wrap(
                disk,
                Disk {
                    busy: self.busy.clone(),
                    skips_syncs: self.planted == Some(role),
                    has_written_frames: false.into(),
                },
            ),
            clock: Arc::new(self.clock.clone()),
            seed,
            background: Background::Manual,
            policy: None,
        }
    }

    fn below(&mut self, n: u64) -> u64 {
        self.random.next_u64() % n
    }

    /// A client changes something, and the state is recorded.
    fn write(&mut self, at: usize) {
        let (what, key, len) = (self.below(12), format!("k{}", self.below(20)), self.below(600) as usize);
        let engine = self.nodes[at].engine.clone();
        let done = match what {
            0 => engine.delete(key.as_str(), Condition::Always, None).map(|commit| drop(commit.wait())),
            1 => {
                let expiry = Expiry::In(Duration::from_secs(1 + len as u64 / 10));
                engine
                    .put(key.as_str(), Write { expiry, ..Write::new(b"for a while") })
                    .map(|commit| drop(commit.wait()))
            }
            2 if len < 20 => engine.flush(None, None).map(|commit| drop(commit.wait())),
            3 => engine.step(),
            4 if len < 100 => {
                *self.busy.lock().unwrap() = Some(engine.clone());
                let taken = engine.checkpoint();
                *self.busy.lock().unwrap() = None;
                taken.map(drop)
            }
            _ => {
                engine.put(key.as_str(), Write::new(&vec![what as u8; len])).map(|commit| drop(commit.wait()))
            }
        };
        done.unwrap_or_else(|error| panic!("seed={} {error}", self.seed));
        self.note(at);
    }

    fn note(&mut self, at: usize) {
        let engine = &self.nodes[at].engine;
        let position = engine.position().wait().unwrap();
        if let Some(values) = values(engine) {
            self.states.insert((position.run, position.lsn), values);
        }
    }

    /// The power fails, with any legal image of the disk, and the node comes back in its role.
    fn power_cut(&mut self, at: usize) {
        let seed = self.random.next_u64();
        let node = &self.nodes[at];
        let choice = [Choice::None, Choice::All, Choice::Seeded(seed)][(seed % 3) as usize].clone();
        let disk = node.disk.image(node.disk.op_count(), &choice);
        let (role, primary, confirmed) = (node.engine.role(), node.primary, node.confirmed);
        let components = self.components(&disk, role);
        let engine = match role {
            Role::Primary => Engine::open(settings(), components),
            Role::Replica => Engine::open_replica(settings(), components, None, &|_| {}),
        };
        let engine = engine.unwrap_or_else(|error| panic!("seed={} {error}", self.seed));
        let position = engine.position().wait().unwrap().lsn;
        assert!(
            position >= confirmed,
            "seed={} a confirmed frame is gone: {position} < {confirmed}",
            self.seed
        );
        let follower = (role == Role::Replica).then(|| Follower::new(engine.clone()));
        let connection = Connection::None;
        self.nodes[at] =
            Node { disk, engine, follower, primary, connection, paused_until: Duration::ZERO, confirmed };
        // Connections to it are lost too.
        for node in &mut self.nodes {
            if node.primary == at {
                node.connection = Connection::None;
            }
        }
    }

    /// An operator promotes a replica; the others follow it. The old primary does not know it yet, and still writes.
    fn promote(&mut self, at: usize) {
        if self.nodes[at].engine.promote().is_err() {
            return;
        }
        self.leader = at;
        self.nodes[at].follower = None;
        self.nodes[at].confirmed = Lsn::ZERO;
        self.note(at);
        for node in &mut self.nodes {
            (node.primary, node.connection) = (at, Connection::None);
        }
    }

    /// An old primary learns that it has a successor.
    fn step_down(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if at != self.leader && node.engine.role() == Role::Primary {
            node.confirmed = node.engine.demote().unwrap().lsn;
            node.follower = Some(Follower::new(node.engine.clone()));
        }
    }

    /// One step of a replica: it asks, or takes the next record, if the network lets it.
    fn follow(&mut self, at: usize) {
        let now = self.clock.monotonic();
        if self.nodes[at].follower.is_none() || now < self.nodes[at].paused_until {
            return;
        }
        if self.has_faults && self.below(30) == 0 {
            self.lose(at, "cut");
            return;
        }
        match std::mem::replace(&mut self.nodes[at].connection, Connection::None) {
            Connection::None => self.ask(at),
            Connection::Open(mut log, mut records) => {
                self.send(at, &mut log, &mut records);
                let fault = if self.has_faults { self.below(40) } else { u64::MAX };
                let next = records.pop_front();
                let taken = match (next, fault) {
                    (None, _) | (Some(_), 0) => Ok(()),
                    (Some(record), 1) => {
                        // Comes twice.
                        self.take(at, &record).and_then(|()| self.take(at, &record))
                    }
                    (Some(record), 2) => {
                        records.push_back(record);
                        Ok(())
                    }
                    (Some(mut record), 3) => {
                        let byte = self.below(record.len() as u64) as usize;
                        record[byte] ^= 1 << self.below(8);
                        self.take(at, &record)
                    }
                    (Some(record), _) => self.take(at, &record),
                };
                match taken {
                    Ok(()) => self.nodes[at].connection = Connection::Open(log, records),
                    Err(why) => self.lose(at, &why),
                }
            }
        }
    }

    fn lose(&mut self, at: usize, why: &str) {
        let now = self.clock.monotonic();
        let node = &mut self.nodes[at];
        node.connection = Connection::None;
        let follower = node.follower.as_mut().expect("a replica");
        follower.lost(why);
        node.paused_until = now + follower.pause();
    }

    /// The primary sends what is durable.
    fn send(&mut self, at: usize, log: &mut LogReader, records: &mut VecDeque<Vec<u8>>) {
        let source = self.nodes[at].primary;
        let primary = self.nodes[source].engine.clone();
        let len = 1 + self.below(3000) as usize;
        let (mut frames, mut out) = (Vec::new(), Vec::new());
        if log.read(&mut frames, len).is_err() {
            Record::End("gone").encode(&mut out);
            return records.push_back(out);
        }
        self.nodes[source].confirmed = self.nodes[source].confirmed.max(log.position().lsn);
        if !frames.is_empty() {
            Record::Frames(&frames).encode(&mut out);
            records.push_back(std::mem::take(&mut out));
        }
        Record::Position(primary.stats().durable, primary.now(), Duration::ZERO).encode(&mut out);
        records.push_back(out);
    }

    fn take(&mut self, at: usize, bytes: &[u8]) -> Result<(), String> {
        let Ok(Some((record, len))) = record::decode(bytes) else { return Err("malformed".to_owned()) };
        if len != bytes.len() {
            return Err("malformed".to_owned());
        }
        let node = &mut self.nodes[at];
        if let Taken::Frames(lsn, _) = node.follower.as_mut().expect("a replica").take(record)? {
            node.confirmed = lsn;
            self.check(at);
        }
        Ok(())
    }

    /// Checks that a replica shows a state of its history.
    fn check(&self, at: usize) {
        let engine = &self.nodes[at].engine;
        let position = engine.position().wait().unwrap();
        if let (Some(expected), Some(found)) =
            (self.states.get(&(position.run, position.lsn)), values(engine))
        {
            assert!(found == *expected, "seed={} node={at} lsn={}", self.seed, position.lsn);
        }
    }

    /// What the routes do, without a network.
    fn ask(&mut self, at: usize) {
        let now = self.clock.monotonic();
        let primary = self.nodes[self.nodes[at].primary].engine.clone();
        let piece = 1 + self.below(9000) as usize;
        let node = &mut self.nodes[at];
        let follower = node.follower.as_mut().expect("a replica");
        match follower.what_next(&|| {}) {
            Next::Stop => node.paused_until = Duration::MAX,
            Next::Pause(pause) => node.paused_until = now + pause,
            Next::Ask(Request::Status) => {
                let status = Status::of(&primary, primary.position().wait().unwrap()).unwrap();
                if let Err(refusal) = follower.met(&status, status.limits) {
                    follower.refused(refusal);
                }
                if matches!(follower.link(), Link::Refused(_)) {
                    node.paused_until = now + follower.pause();
                }
            }
            Next::Ask(Request::Log(after)) => match primary.read_log(after) {
                Ok(log) => node.connection = Connection::Open(Box::new(log), VecDeque::new()),
                Err(error) => {
                    follower.refused(match error.kind() {
                        ErrorKind::Pruned => Refusal::TooOld,
                        ErrorKind::Conflict => Refusal::Fork(error.to_string()),
                        _ => Refusal::Other(error.to_string()),
                    });
                    node.paused_until = now + follower.pause();
                }
            },
            Next::Ask(Request::Snapshot(after)) => match newer_snapshot(&primary, after) {
                Ok(source) => follower.described(source.map(|source| source.description()).as_deref()),
                Err(error) => follower.refused(Refusal::Other(error.to_string())),
            },
            Next::Ask(Request::File(begin, file, from)) => match primary.snapshot_source() {
                Ok(Some(source)) if source.begin() == begin => {
                    let mut bytes = Vec::new();
                    source.read(file, from, piece, &mut bytes).unwrap();
                    follower.received(&bytes);
                }
                _ => follower.refused(Refusal::TooOld),
            },
        }
    }

    fn run(mut self, steps: usize) {
        for _ in 0..steps {
            self.clock.advance(Duration::from_millis(self.random.next_u64() % 200));
            let at = self.below(3) as usize;
            match self.below(100) {
                0 => self.power_cut(at),
                1 if self.nodes[at].engine.role() == Role::Replica && self.below(3) == 0 => self.promote(at),
                2 => self.step_down(at),
                3..40 if self.nodes[at].engine.role() == Role::Primary => self.write(at),
                3..30 => self.write(self.leader),
                _ => self.follow(at),
            }
        }
        self.settle();
    }

    /// Ends the faults: every replica that can follow catches up.
    fn settle(&mut self) {
        self.has_faults = false;
        (0..3).for_each(|at| self.step_down(at));
        self.nodes[self.leader].engine.sync().wait().unwrap();
        for node in self.nodes.iter_mut().filter(|node| node.follower.is_some()) {
            // Restarts followers that have stopped after too many damaged frames.
            node.follower = Some(Follower::new(node.engine.clone()));
            (node.connection, node.paused_until) = (Connection::None, Duration::ZERO);
        }
        for _ in 0..3000 {
            self.clock.advance(Duration::from_millis(50));
            (0..3).for_each(|at| self.follow(at));
            let end = self.nodes[self.leader].engine.stats().appended;
            let is_settled = |node: &Node| match &node.follower {
                Some(follower) => {
                    matches!(follower.link(), Link::Refused(_)) || node.engine.stats().appended == end
                }
                None => true,
            };
            if self.nodes.iter().all(is_settled) {
                break;
            }
        }
        let leader = &self.nodes[self.leader].engine;
        let (end, expected) = (leader.position().wait().unwrap(), values(leader));
        for (at, node) in self.nodes.iter().enumerate().filter(|(at, _)| *at != self.leader) {
            let position = node.engine.position().wait().unwrap();
            let link = node.follower.as_ref().expect("a replica").link();
            if matches!(link, Link::Refused(_)) {
                // Only because it has frames that the primary does not have, and none of them is gone.
                let error = leader.read_log(position).map(drop).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::Conflict, "seed={} {link:?}", self.seed);
                assert!(position.lsn >= node.confirmed, "seed={}", self.seed);
                continue;
            }
            // The position has the checksum of the last frame, which covers all before it: the logs are equal.
            assert_eq!(position, end, "seed={} node={at} {link:?}", self.seed);
            assert!(values(&node.engine) == expected, "seed={} node={at}", self.seed);
        }
    }
}

/// More of them: `EMBERKEEP_SEEDS=100000 cargo test --release -p emberkeep --lib simulation`.
#[test]
fn replicas_follow_through_a_bad_network_power_cuts_and_promotions() {
    let usual = sized(60, 500);
    let (first, count) = (number("EMBERKEEP_SEED").unwrap_or(0), number("EMBERKEEP_SEEDS").unwrap_or(usual));
    (first..first + count).for_each(|seed| World::new(seed, None).run(1500));
}

#[test]
fn the_simulation_finds_frames_that_are_sent_or_confirmed_before_they_are_on_the_disk() {
    for role in [Role::Primary, Role::Replica] {
        let finds = |seed| {
            catch_unwind(AssertUnwindSafe(|| World::new(seed, Some(role)).run(1500))).is_err_and(|panic| {
                panic.downcast_ref::<String>().is_some_and(|why| why.contains("a confirmed frame is gone"))
            })
        };
        assert!((0..20).any(finds), "{role:?}");
    }
}

/// A replica took its time from reports that had waited in its socket, and showed expired entries again.
#[test]
fn a_late_report_moves_the_time_of_a_replica_back_by_a_millisecond_at_most() {
    let mut world = World::new(0, None);
    let Node { engine, follower, .. } = &mut world.nodes[1];
    let mut time_after = |reported| {
        let report = Record::Position(Lsn::ZERO, UnixMillis(reported), Duration::ZERO);
        follower.as_mut().unwrap().take(report).unwrap();
        engine.now().0
    };
    assert_eq!(time_after(1_000_000), 1_000_000, "the first report replaces the system clock");
    world.clock.advance(Duration::from_secs(5));
    assert_eq!(time_after(1_000_100), 1_004_999);
    assert_eq!(time_after(1_005_100), 1_005_100);
    assert_eq!(time_after(900_000), 900_000, "reports arrive in order, so the sender has corrected its time");
}

/// A source that has restarted without a primary has only its own clock. If that is fast, it reports data as old.
#[test]
fn a_source_with_old_data_does_not_move_the_time_of_a_replica_forward() {
    let mut world = World::new(0, None);
    let Node { engine, follower, .. } = &mut world.nodes[1];
    let (right, hour) = (engine.now(), Duration::from_secs(3600));
    follower.as_mut().unwrap().take(Record::Position(Lsn::ZERO, right.after(hour), hour)).unwrap();
    assert_eq!(engine.now(), right);
}
