//! The SSD tier: no content depends on it, its memory and its file are bounded, and a bad disk loses nothing.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};

use emberkeep_storage::{
    Background, Components, Eviction,
    internal::{
        DataSet, OpenOptions, Scope, TierSettings, TierStats,
        sim::around::{Around, wrap},
        vfs::File,
    },
};

use super::*;
use crate::{follow::ship, lab::block_on};

const RESIDENT: u64 = 1 << 20;
const LEN: usize = 4096;
/// Eight times the resident limit.
const COUNT: usize = 2048;
const FILE: &str = "/ssd/emberkeep-tier/values";

/// The faults of the tier's disk.
#[derive(Clone, Debug, Default)]
struct Ssd {
    /// 0 for no limit.
    capacity: Arc<AtomicU64>,
    hangs: Arc<AtomicBool>,
    fails: Arc<AtomicBool>,
}

impl Ssd {
    fn access(&self, path: &Path) -> io::Result<()> {
        while path == FILE && self.hangs.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(1));
        }
        if path == FILE && self.fails.load(SeqCst) { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
    }
}

impl Around for Ssd {
    fn read_at(&self, path: &Path, inner: &dyn File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.access(path).and_then(|()| inner.read_at(offset, buf))
    }

    fn write_at(&self, path: &Path, inner: &dyn File, at: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        self.access(path).and_then(|()| inner.write_at(at, bufs))
    }

    fn allocate(&self, path: &Path, inner: &dyn File, len: u64) -> io::Result<bool> {
        if path == FILE && (1..len).contains(&self.capacity.load(SeqCst)) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            inner.allocate(len)
        }
    }
}

struct Tiered {
    lab: Lab,
    ssd: Ssd,
    tier: TierSettings,
    background: Background,
}

impl Tiered {
    fn new() -> Tiered {
        let lab = Lab::new(Settings {
            max_bytes: None,
            max_items: None,
            compress: None,
            replica_log_bytes: 1 << 30,
            ..settings()
        });
        lab.disk.stop_recording();
        Tiered {
            lab,
            ssd: Ssd::default(),
            tier: TierSettings::new("/ssd", RESIDENT),
            background: Background::Manual,
        }
    }

    fn parts(&self) -> (OpenOptions, Components) {
        let components = self.lab.components(7);
        (
            OpenOptions::default().tier(Some(self.tier.clone())),
            Components {
                vfs: wrap(components.vfs.clone(), self.ssd.clone()),
                background: self.background,
                ..components
            },
        )
    }

    fn try_open(&self) -> Result<Engine, Error> {
        let (options, components) = self.parts();
        options.primary(self.lab.settings.clone(), Scope::default(), components, &|_| {}, &|_, _, _| {
            Duration::ZERO
        })
    }

    fn open(&self) -> Engine {
        self.try_open().unwrap()
    }

    fn replica(&self, of: Option<DataSet>) -> Engine {
        let (options, components) = self.parts();
        options.replica(self.lab.settings.clone(), components, of, &|_| {}).unwrap()
    }

    fn killed(&self) -> Tiered {
        Tiered { lab: killed(&self.lab), ssd: self.ssd.clone(), tier: self.tier.clone(), ..*self }
    }
}

fn value(number: usize, len: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(len / 8)
}

fn try_put(engine: &Engine, number: usize, len: usize) -> Result<(), Error> {
    loop {
        match engine.put(number.to_string().as_str(), Write::new(&value(number, len))) {
            Err(error) if error.kind() == ErrorKind::Overloaded => engine.ready(len).wait()?,
            commit => return commit.map(drop),
        }
    }
}

fn fill(engine: &Engine) {
    (0..COUNT).for_each(|number| try_put(engine, number, LEN).unwrap());
    engine.sync().wait().unwrap();
}

fn tier(engine: &Engine) -> TierStats {
    engine.tier_stats().unwrap()
}

#[track_caller]
fn assert_bounded(engine: &Engine) {
    assert!(tier(engine).resident_bytes < RESIDENT * 6 / 5, "{:?}", tier(engine));
}

fn key_that(engine: &Engine, is_cold: bool) -> String {
    (0..COUNT)
        .map(|number| number.to_string())
        .find(|key| engine.peek(key.as_str()).wait().unwrap().is_some_and(|entry| entry.is_cold() == is_cold))
        .unwrap()
}

fn read(engine: &Engine, key: &str) -> Result<Vec<u8>, ErrorKind> {
    try_run(engine, |tx| tx.get(key.into()).map_or(Ok(Vec::new()), |entry| Ok(entry.value()?.to_vec())))
}

#[test]
fn data_of_eight_times_the_resident_limit_survives_a_kill_a_snapshot_and_the_loss_of_the_tier() {
    let node = Tiered::new();
    let engine = node.open();
    fill(&engine);
    let wanted = state(&killed(&node.lab).open().unwrap());
    assert_eq!(wanted.len(), COUNT);
    for _ in ["from the log", "from a snapshot"] {
        let next = node.killed();
        assert!(next.lab.disk.remove(FILE));
        for engine in [&engine, &next.open()] {
            assert_holds(engine, &wanted);
            assert_bounded(engine);
        }
        engine.checkpoint().unwrap();
    }
    assert_eq!(
        killed(&node.lab).open().unwrap().stats().bytes,
        engine.stats().bytes,
        "stubs keep their charge"
    );
    engine.close().unwrap();
    assert_eq!(node.lab.disk.read_file(FILE), None);
}

#[test]
fn a_scan_writes_nothing_and_a_second_read_brings_a_value_back() {
    let engine = Tiered::new().open();
    fill(&engine);
    engine.spill().unwrap();
    let before = tier(&engine);
    (0..COUNT).for_each(|number| assert_eq!(read(&engine, &number.to_string()), Ok(value(number, LEN))));
    engine.spill().unwrap();
    assert_eq!(
        (tier(&engine).written_bytes, tier(&engine).resident_bytes),
        (before.written_bytes, before.resident_bytes)
    );
    let first = key_that(&engine, true);
    read(&engine, &first).unwrap();
    let second = key_that(&engine, true);
    block_on(engine.load(engine.get(second.as_str()).wait().unwrap().unwrap())).unwrap();
    assert!(first != second && second != key_that(&engine, true));
}

#[test]
fn churn_keeps_the_file_small_and_writes_each_byte_less_than_twice() {
    let (engine, mut random) = (Tiered::new().open(), Random::from_seed([1; 32]));
    fill(&engine);
    let (key, before) = (key_that(&engine, true), tier(&engine).written_bytes);
    let old = engine.get(key.as_str()).wait().unwrap().unwrap();
    delete(&engine, &key);
    (0..5 * COUNT).for_each(|_| try_put(&engine, random.below(COUNT as u64) as usize, LEN).unwrap());
    let (after, data) = (tier(&engine), (COUNT * LEN) as u64);
    assert!(after.file_bytes < 2 * data && after.written_bytes - before < 2 * 5 * data, "{after:?}");
    assert_eq!(*block_on(engine.load(old)).unwrap().value().unwrap(), value(key.parse().unwrap(), LEN));
    assert!(state(&engine).iter().all(|((_, key), known)| known.value == value(str::from_utf8(key).unwrap().parse().unwrap(), LEN)));
    engine.flush(None, None).unwrap().wait().unwrap();
    assert_eq!((tier(&engine).cold_bytes, tier(&engine).resident_bytes), (0, 0));
}

#[test]
fn edits_and_renames_find_values_that_are_cold_only_on_a_replica_or_in_a_replay() {
    find_cold_values(|engine, random| change(engine, &["a", "b", "c", "d", "e", "f"], random));
}

#[test]
fn moves_of_elements_find_lists_that_are_cold_only_on_a_replica_or_in_a_replay() {
    find_cold_values(draining::shuffle);
}

fn find_cold_values(work: fn(&Engine, &mut Random)) {
    let (mut node, mut random) = (Tiered::new(), Random::from_seed([2; 32]));
    node.tier.spills_all = true;
    let primary = Tiered::new().open();
    let (replica, mut log) =
        (node.replica(primary.data_set().ok()), primary.read_log(Default::default()).unwrap());
    for round in 0..60 {
        (0..10).for_each(|_| work(&primary, &mut random));
        ship(&mut log, &replica, 50_000);
        replica.spill().unwrap();
        if round == 30 {
            replica.checkpoint().unwrap();
        }
        assert_holds(&replica, &state(&primary));
    }
    let restarted = node.killed().replica(None);
    assert!(tier(&restarted).read_times.count() > 0 && tier(&primary).written_bytes == 0);
    assert_holds(&restarted, &state(&primary));
}

#[test]
fn short_edits_of_many_cold_values_keep_a_primary_a_replica_and_a_startup_within_their_memory() {
    let nodes = [Tiered::new(), Tiered::new()];
    let primary = nodes[0].open();
    fill(&primary);
    for number in 0..COUNT {
        primary.ready(0).wait().unwrap();
        run(&primary, |tx| tx.patch(number.to_string().as_str().into(), &[(LEN, b"more")]));
    }
    let replica = nodes[1].replica(primary.data_set().ok());
    ship(&mut primary.read_log(Default::default()).unwrap(), &replica, 1 << 20);
    for engine in [&primary, &replica, &nodes[0].killed().open()] {
        assert_bounded(engine);
        assert_eq!(state(engine).values().filter(|known| known.value[LEN..] == *b"more").count(), COUNT);
    }
}

#[test]
fn a_full_tier_refuses_growth_while_reads_hot_keys_and_deletes_work() {
    let node = Tiered::new();
    node.ssd.capacity.store(4 * RESIDENT, SeqCst);
    let engine = node.open();
    let (count, error) =
        (0..).find_map(|number| Some((number, try_put(&engine, number, LEN).err()?))).unwrap();
    assert!(error.kind() == ErrorKind::DiskFull && error.to_string().contains("tier is full"), "{error}");
    assert!(tier(&engine).problem.is_some());
    put(&engine, &key_that(&engine, false), &[0; LEN]);
    let cold = key_that(&engine, true);
    assert_eq!(try_run(&engine, |tx| tx.patch(cold.as_str().into(), &[(0, b"x")])), Err(ErrorKind::DiskFull));
    (0..2 * count)
        .for_each(|number| assert_eq!(read(&engine, &(number / 2).to_string()).unwrap().len(), LEN));
    assert_bounded(&engine);
    assert_holds(&node.killed().open(), &state(&engine));
    // No extent becomes empty.
    (0..count).step_by(3).for_each(|number| delete(&engine, &number.to_string()));
    engine.step().unwrap();
    (count..count + count / 6).for_each(|number| try_put(&engine, number, LEN).unwrap());

    node.ssd.capacity.store(0, SeqCst);
    engine.spill().unwrap();
    assert!(tier(&engine).problem.is_none());
}

#[test]
fn a_damaged_value_halts_the_engine_and_reaches_no_reader_and_no_snapshot() {
    for fault in ["read", "snapshot", "repair", "I/O error"] {
        let node = Tiered::new();
        let engine = node.open();
        fill(&engine);
        engine.checkpoint().unwrap();
        put(&engine, "later", b"value");
        let (wanted, snapshots) = (state(&engine), node.lab.files("snap"));
        match fault {
            "I/O error" => node.ssd.fails.store(true, SeqCst),
            _ => node.lab.disk.flip_bit(FILE, 5000, 3),
        }
        match fault {
            "snapshot" => assert_eq!(engine.checkpoint().unwrap_err().kind(), ErrorKind::Io),
            "repair" => {
                let (file, _) = node
                    .lab
                    .disk
                    .tree()
                    .into_iter()
                    .find(|(path, _)| path.extension().is_some_and(|it| it == "snap"))
                    .unwrap();
                node.lab.disk.flip_bit(&file, 1000, 0);
                (0..100).map_while(|_| engine.scrub_step().ok()).for_each(|pause| node.lab.pass(pause));
                assert!(engine.stats().scrub.is_damaged());
                node.lab.disk.flip_bit(&file, 1000, 0);
            }
            _ => assert!((0..COUNT).all(|number| {
                [Ok(value(number, LEN)), Err(ErrorKind::Io)].contains(&read(&engine, &number.to_string()))
            })),
        }
        assert!(engine.stats().halted.is_some_and(|why| why.contains(FILE)), "{fault}");
        assert_eq!(node.lab.files("snap"), snapshots);
        node.ssd.fails.store(false, SeqCst);
        assert_holds(&node.killed().open(), &wanted);
    }
}

#[test]
fn a_tier_that_hangs_fails_only_cold_reads_and_lets_the_engine_close() {
    let node = Tiered { background: Background::Threads, ..Tiered::new() };
    let engine = node.open();
    fill(&engine);
    node.ssd.hangs.store(true, SeqCst);
    let cold = key_that(&engine, true);
    assert_eq!(read(&engine, &cold), Err(ErrorKind::TierUnavailable));
    node.lab.pass(MINUTE);
    assert!(tier(&engine).problem.is_some() && engine.stats().halted.is_none());
    assert_eq!(read(&engine, &key_that(&engine, false)).unwrap().len(), LEN);
    delete(&engine, &cold);
    engine.close().unwrap();
    node.ssd.hangs.store(false, SeqCst);
}

#[test]
fn lowering_the_resident_limit_evicts_nothing_and_too_low_a_limit_is_refused_with_the_size_needed() {
    let mut node = Tiered::new();
    node.tier.max_resident = 4 * RESIDENT;
    let engine = node.open();
    (0..4000).for_each(|number| try_put(&engine, number, 400).unwrap());
    let unspillable = tier(&engine).unspillable_bytes;
    engine.sync().wait().unwrap();
    node.tier.max_resident = unspillable - 1;
    for refusal in
        [engine.set_max_resident(unspillable - 1).unwrap_err(), node.killed().try_open().unwrap_err()]
    {
        assert!(refusal.to_string().contains("at least 3MiB"), "{refusal}");
    }
    node.tier.max_resident = unspillable;
    engine.set_max_resident(unspillable).unwrap();
    for engine in [node.killed().open(), engine] {
        engine.step().unwrap();
        assert_eq!(engine.stats().items, 4000);
        try_put(&engine, 4000, 400).unwrap();
        assert!((1..=2).contains(&engine.stats().evictions), "a write evicts only for itself");
    }
}

#[test]
fn a_primary_admits_only_what_its_smallest_peer_can_hold() {
    let mut node = Tiered::new();
    (node.tier.max_resident, node.lab.settings.eviction) = (8 * RESIDENT, Eviction::NoEviction);
    let engine = node.open();
    engine.set_peers_resident(Some(RESIDENT));
    let refusal = (0..).find_map(|_| try_run(&engine, |tx| push_in(tx, "queue", &[0; 1000], 10)).err());
    assert_eq!(refusal, Some(ErrorKind::CacheFull));
    assert!((RESIDENT * 85 / 100..RESIDENT * 91 / 100).contains(&tier(&engine).unspillable_bytes));
    run(&engine, |tx| {
        tx.consumes();
        push_in(tx, "active", &[0; 1000], 30)
    });
}

#[test]
fn collections_that_shrink_can_still_spill() {
    let node = Tiered::new();
    let (engine, keys) = (node.open(), Vec::from_iter((0..3000).map(|number| number.to_string())));
    for removes in [false, true] {
        for key in &keys {
            engine.ready(0).wait().unwrap();
            if removes { drop(pop(&engine, key)) } else { push(&engine, key, &[0; 450], 2) }
        }
    }
    assert_bounded(&engine);
    assert_eq!(node.killed().open().stats().items, 3000);
}

#[test]
fn a_write_evicts_only_if_that_makes_room_for_it() {
    let engine = Tiered::new().open();
    (0..300).for_each(|number| try_put(&engine, number, LEN).unwrap());
    let consume = |tx: &mut Transaction<'_>| {
        tx.consumes();
        push_in(tx, "active", &[0; 1000], 10)
    };
    while tier(&engine).unspillable_bytes < RESIDENT * 97 / 100 {
        engine.ready(0).wait().unwrap();
        run(&engine, consume);
    }
    assert_eq!(try_put(&engine, 300, 8).unwrap_err().kind(), ErrorKind::CacheFull);
    assert_eq!(state(&engine).len(), 301);
}

#[test]
fn memory_pressure_makes_values_spill_and_admits_the_same_data() {
    let mut node = Tiered::new();
    node.tier.max_resident = 8 * RESIDENT;
    let engine = node.open();
    fill(&engine);
    engine.shrink_resident(RESIDENT);
    engine.spill().unwrap();
    assert_bounded(&engine);
    (COUNT..3 * COUNT).for_each(|number| try_put(&engine, number, 400).unwrap());
    assert_eq!(engine.stats().evictions, 0);
}

#[test]
fn a_lower_resident_limit_leaves_the_room_of_the_snapshot_and_a_flush_returns_the_pages() {
    let mut node = Tiered::new();
    node.tier.max_resident = 16 * RESIDENT;
    let engine = node.open();
    fill(&engine);
    let used = || node.lab.disk.tree().iter().map(|(_, len)| len).sum::<u64>();
    let capacity = used() + 12 * RESIDENT;
    node.lab.disk.set_capacity(Some(capacity));
    engine.step().unwrap();
    engine.set_max_resident(RESIDENT).unwrap();
    assert_eq!(engine.spill().unwrap_err().kind(), ErrorKind::DiskFull);
    assert!(tier(&engine).cold_bytes > RESIDENT && capacity - used() >= engine.stats().bytes);
    assert_eq!(engine.disk_room(), Some(0));
    engine.flush(None, None).unwrap().wait().unwrap();
    engine.step().unwrap();
    assert!((node.lab.disk.read_file(FILE).unwrap().len() as u64) < RESIDENT / 2);
}

#[test]
fn a_replica_with_a_full_tier_reports_it_and_reaches_the_deletes_behind_the_writes_in_flight() {
    let (primary, node) = (Tiered::new().open(), Tiered::new());
    node.ssd.capacity.store(2 * RESIDENT, SeqCst);
    let (replica, mut log) =
        (node.replica(primary.data_set().ok()), primary.read_log(Default::default()).unwrap());
    fill(&primary);
    ship(&mut log, &replica, 100_000);
    assert_eq!(replica.disk_capacity(), Some(0));
    (0..COUNT * 7 / 8).for_each(|number| delete(&primary, &number.to_string()));
    ship(&mut log, &replica, 100_000);
    replica.spill().unwrap();
    assert_bounded(&replica);
    assert_holds(&replica, &state(&primary));
}
