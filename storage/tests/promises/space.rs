//! A full disk, and space that was promised to writes.

use std::{
    convert::Infallible,
    io::IoSlice,
    sync::{RwLock, atomic::AtomicBool},
};

use emberkeep_storage::{
    Aborted,
    internal::sim::around::{Around, wrap},
};

use super::*;

#[test]
fn on_a_full_disk_writes_are_refused_deletes_and_reads_go_on_and_space_brings_writes_back() {
    let settings = Settings { max_value_bytes: 4000, ..small(Fsync::Always) };
    let lab = Lab::new(settings.clone());
    let engine = lab.open().unwrap();
    let mut book = Book::default();
    for i in 0..400 {
        let key = format!("small-{i}");
        let outcome = engine.put(key.as_str(), Write::new(b"v"));
        book.wrote(&key, Some(b"v".to_vec()), outcome);
    }
    engine.checkpoint().unwrap();
    while !matches!(engine.stats(), s if s.unsynced_bytes == 0) {
        engine.step().unwrap();
    }
    engine.step().unwrap();
    lab.disk.set_capacity(Some(used(&lab.disk) + 20_000));
    let mut refused = 0;
    for i in 0..30 {
        let (key, value) = (format!("large-{}", i % 7), vec![i; 3000]);
        let outcome = engine.put(key.as_str(), Write::new(&value));
        if let Err(e) = &outcome {
            assert_eq!(e.kind(), ErrorKind::DiskFull, "{e}");
            refused += 1;
        }
        book.wrote(&key, Some(value), outcome);
    }
    assert!((10..30).contains(&refused), "refused={refused}");
    // The rest of the active segment takes some small writes.
    let refused =
        (0..1000).find_map(|_| engine.put("small-0", Write::new(b"v")).and_then(Commit::wait).err());
    assert_eq!(refused.expect("the disk is full").kind(), ErrorKind::DiskFull);
    book.holds(&engine, &|| "full".into());

    // At least half of the emergency segment can be used.
    assert!(engine.has_reserve());
    let mut deleted = 0;
    for i in 0..400 {
        let key = format!("small-{i}");
        let outcome = engine.delete(key.as_str(), Condition::Always, None);
        deleted += usize::from(outcome.is_ok());
        book.wrote(&key, None, outcome);
    }
    assert!((55..400).contains(&deleted), "deleted={deleted}");
    assert!(!engine.has_reserve());
    book.holds(&engine, &|| "deleted".into());

    // A restart needs no space, not even when the reserve for deletes is used up.
    let full = Some(used(&lab.disk));
    for disk in [lab.disk.after_kill(), cut(&lab.disk, &Choice::None), cut(&lab.disk, &Choice::Seeded(1))] {
        disk.set_capacity(full);
        let lab = lab_on(disk, &lab.clock, &settings);
        let engine = lab.open().unwrap();
        book.holds(&engine, &|| "restarted on a full disk".into());
        let again = lab_on(lab.disk.after_kill(), &lab.clock, &settings);
        again.disk.set_capacity(full);
        book.holds(&again.open().unwrap(), &|| "restarted twice".into());
    }

    lab.disk.set_capacity(None);
    for _ in 0..4 {
        engine.step().unwrap();
    }
    for i in 0..30 {
        put(&engine, &format!("late-{i}"), &vec![i; 3000]);
    }
    assert!(engine.has_reserve());
    book.holds(&engine, &|| "space is back".into());
    engine.close().unwrap();
    assert!(lab.open().unwrap().recovery().clean);
}

/// A start needs no free space, and neither does the one after it. Found by a second stop on a full disk: the next start was
/// refused because the first one had used up the file that was set aside for it.
#[test]
fn every_restart_on_a_full_disk_works_not_only_the_first() {
    let modes = [Fsync::Always, Fsync::Interval, Fsync::Never];
    for settings in modes.into_iter().flat_map(|fsync| [small(fsync), growing(fsync)]) {
        let settings = Settings { max_value_bytes: 4000, ..settings };
        let fsync = settings.fsync;
        // After a kill everything that was written is there, synced or not.
        let (first, _engine, mut book) = full_lab(&settings);
        let mut disk = first.disk.after_kill();
        for start in 1..=12 {
            let what = || format!("{fsync:?}, start {start} after a kill");
            disk.set_capacity(Some(used(&disk)));
            let lab = lab_on(disk, &first.clock, &settings);
            let engine = lab.open().unwrap_or_else(|e| panic!("{}: {e}", what()));
            book.holds(&engine, &what);
            delete_one(&engine, &mut book, start);
            refuses_writes(&engine);
            disk = lab.disk.after_kill();
        }
        // After a power cut everything that was synced is there, whatever else the disk has.
        let (first, engine, book) = full_lab(&settings);
        engine.sync().wait().unwrap();
        for choice in [Choice::None, Choice::All, Choice::Seeded(1), Choice::Seeded(2)] {
            let mut disk = cut(&first.disk, &choice);
            for start in 1..=6 {
                let what = || format!("{fsync:?}, start {start} after a cut, choice={choice}");
                disk.set_capacity(Some(used(&disk)));
                let lab = lab_on(disk, &first.clock, &settings);
                let engine = lab.open().unwrap_or_else(|e| panic!("{}: {e}", what()));
                book.holds(&engine, &what);
                refuses_writes(&engine);
                disk = cut(&lab.disk, &choice);
            }
        }
    }
}

/// Cuts the power at each operation of a start on a full disk. The next start must work as well.
#[test]
fn a_start_on_a_full_disk_may_be_cut_anywhere() {
    let settings = Settings { max_value_bytes: 4000, ..small(Fsync::Always) };
    let (first, _engine, book) = full_lab(&settings);
    let lab = lab_on(first.disk.after_kill(), &first.clock, &settings);
    lab.disk.set_capacity(Some(used(&lab.disk)));
    let before = lab.disk.op_count();
    let engine = lab.open().unwrap();
    // The background work tries to prepare new spares for those that the start has used.
    for _ in 0..4 {
        engine.step().unwrap();
    }
    let images = at_every_cut(&lab.disk, before, |mut disk, cut| {
        for start in 1..=3 {
            let what = || format!("{cut} start={start}");
            disk.set_capacity(Some(used(&disk)));
            let lab = lab_on(disk, &first.clock, &settings);
            let engine = lab.open().unwrap_or_else(|e| panic!("{}: {e}", what()));
            book.holds(&engine, &what);
            disk = lab.disk.after_kill();
        }
    });
    assert!(images > 50, "images={images}");
}

/// Killed at each operation while it fills the disk. Found by a kill between the shortening of the old segment and the first
/// frame of the new one: the short file was deleted, because it was too short for a spare, and the second start had nothing to
/// write to.
#[test]
fn who_fills_a_disk_may_be_killed_anywhere_and_every_start_after_that_works() {
    for settings in [small(Fsync::Never), growing(Fsync::Never)] {
        killed_while_it_fills_a_disk(Settings { max_value_bytes: 4000, ..settings });
    }
}

fn killed_while_it_fills_a_disk(settings: Settings) {
    let first = Lab::new(settings.clone());
    let engine = first.open().unwrap();
    for _ in 0..4 {
        engine.step().unwrap();
    }
    // From here on two files are set aside.
    let before = first.disk.op_count();
    fill_until_refused(&first, &engine, &mut Book::default());
    let mut points = first.disk.crash_points();
    points.seek(before);
    let mut kills = 0;
    loop {
        let point = points.point();
        let mut disk = point.image(&Choice::All);
        for start in 1..=4 {
            disk.set_capacity(Some(used(&disk)));
            let lab = lab_on(disk, &first.clock, &settings);
            let _running = lab.open().unwrap_or_else(|e| panic!("k={} start={start}: {e}", point.k()));
            disk = lab.disk.after_kill();
        }
        kills += 1;
        if !points.advance() {
            break;
        }
    }
    assert!(kills > 100, "kills={kills}");
}

#[test]
fn stops_in_order_and_kills_on_a_full_disk_come_in_any_order() {
    let settings = Settings { max_value_bytes: 4000, ..small(Fsync::Always) };
    for order in 0..16_u32 {
        let (first, engine, book) = full_lab(&settings);
        let (mut disk, mut running) = (first.disk.clone(), Some(engine));
        for turn in 0..4 {
            let what = || format!("order={order:04b} turn={turn}");
            if order >> turn & 1 == 1 {
                running.take().expect("one runs").close().unwrap();
            }
            disk = disk.after_kill();
            disk.set_capacity(Some(used(&disk)));
            let engine = lab_on(disk.clone(), &first.clock, &settings).open();
            let engine = engine.unwrap_or_else(|e| panic!("{}: {e}", what()));
            book.holds(&engine, &what);
            // No write in between: the engine may be stopped before it notices that the disk is full.
            running = Some(engine);
        }
    }
}

#[test]
fn where_names_cannot_be_exchanged_the_old_file_is_replaced() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    put(&engine, "a", b"1");
    for _ in 0..4 {
        engine.step().unwrap();
    }
    let killed = lab_on(lab.disk.after_kill(), &lab.clock, &lab.settings);
    // The start renames a spare and exchanges two names. If the exchange fails, it replaces the old file.
    killed.disk.arm(Fault::nth(Call::Rename, 2, Effect::Fail(Errno::NOSYS)));
    let engine = killed.open().unwrap();
    assert_eq!(killed.disk.fault_hits(), 1);
    assert_eq!(value(&engine, "a").as_deref(), Some(&b"1"[..]));
    let again = lab_on(killed.disk.after_kill(), &lab.clock, &lab.settings);
    assert_eq!(value(&again.open().unwrap(), "a").as_deref(), Some(&b"1"[..]));
}

/// A start that is stopped after the exchange leaves a file with frames in it.
#[test]
fn what_an_earlier_start_left_in_a_used_file_is_not_taken_for_the_end_of_the_log() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    put(&engine, "a", b"1");
    for _ in 0..4 {
        engine.step().unwrap();
    }
    let mut disk = lab.disk.after_kill();
    for (name, len) in lab.files("wal").into_iter().filter(|(name, _)| name.ends_with(".spare")) {
        disk.remove(Path::new(DIR).join("wal").join(name));
        disk.write_file(Path::new(DIR).join("wal/7.used"), &vec![0xee; len as usize]);
    }
    for start in 1..=3 {
        let lab = lab_on(disk, &lab.clock, &lab.settings);
        lab.disk.set_capacity(Some(used(&lab.disk)));
        let engine = lab.open().unwrap();
        assert_eq!(engine.recovery().torn_bytes, 0, "start={start}");
        assert_eq!(value(&engine, "a").as_deref(), Some(&b"1"[..]));
        // The file is a spare again, and a segment begins in it.
        engine.step().unwrap();
        disk = lab.disk.after_kill();
        let files = lab_on(disk.clone(), &lab.clock, &lab.settings).files("wal");
        for (name, len) in files.iter().filter(|(name, _)| name.ends_with(".spare")) {
            let content = disk.read_file(Path::new(DIR).join("wal").join(name)).unwrap();
            assert!(content == vec![0; *len as usize], "{name} is not all zeros");
        }
        assert!(files.iter().any(|(name, _)| name.ends_with(".spare")), "{files:?}");
    }
}

/// A disk on which nothing more fits, not even a delete.
fn full_lab(settings: &Settings) -> (Lab, Engine, Book) {
    let lab = Lab::new(settings.clone());
    let mut book = Book::default();
    let engine = lab.open().unwrap();
    fill_until_refused(&lab, &engine, &mut book);
    (lab, engine, book)
}

/// Writes until nothing more fits, then deletes until deletes do not fit either.
fn fill_until_refused(lab: &Lab, engine: &Engine, book: &mut Book) {
    for i in 0..400 {
        let key = format!("small-{i}");
        let outcome = engine.put(key.as_str(), Write::new(b"v"));
        book.wrote(&key, Some(b"v".to_vec()), outcome);
    }
    for _ in 0..4 {
        engine.step().unwrap();
    }
    lab.disk.set_capacity(Some(used(&lab.disk)));
    let refused = (0..2000).find(|i| {
        let outcome = engine.put(format!("large-{}", i % 7).as_str(), Write::new(&[*i as u8; 100]));
        let refused = matches!(&outcome, Err(e) if e.kind() == ErrorKind::DiskFull);
        book.wrote(&format!("large-{}", i % 7), Some(vec![*i as u8; 100]), outcome);
        refused
    });
    assert!(refused.is_some(), "the disk never was full");
    let refused = (0..400).find(|i| {
        let key = format!("small-{i}");
        let outcome = engine.delete(key.as_str(), Condition::Always, None);
        let refused = outcome.is_err();
        book.wrote(&key, None, outcome);
        refused
    });
    assert!(refused.is_some(), "deletes never were refused");
}

fn delete_one(engine: &Engine, book: &mut Book, start: usize) {
    let key = format!("small-{}", 399 - start);
    let outcome = engine.delete(key.as_str(), Condition::Always, None);
    book.wrote(&key, None, outcome);
}

fn refuses_writes(engine: &Engine) {
    let refused = (0..400).find_map(|_| engine.put("large-0", Write::new(&[0; 3000])).err());
    assert_eq!(refused.expect("the disk is full").kind(), ErrorKind::DiskFull);
}

#[test]
fn room_that_was_promised_is_there_for_frames_of_random_sizes() {
    let settings = Settings { staging_bytes: 256 << 10, ..small(Fsync::Never) };
    let mut random = Random::from_seed([3; 32]);
    for round in 0..40 {
        let lab = Lab::new(settings.clone());
        let engine = lab.open().unwrap();
        // Whatever the packing of the frames, no group needs more segments than are prepared.
        for i in 0..200 {
            let len = match random.next_u64() % 4 {
                0 => random.next_u64() % 100,
                1 => 5_500 + random.next_u64() % 600,
                2 => 4_000 + random.next_u64() % 2_500,
                _ => random.next_u64() % 6_000,
            };
            match engine.put(format!("{i}").as_str(), Write::new(&vec![7; len as usize])) {
                Ok(commit) => drop(commit),
                Err(e) => assert_eq!(e.kind(), ErrorKind::Overloaded, "{e}"),
            }
            if random.next_u64().is_multiple_of(40) {
                engine.step().unwrap();
            }
        }
        let before = state(&engine);
        engine.close().unwrap_or_else(|e| panic!("round {round}: {e}"));
        assert_eq!(state(&lab.open().unwrap()), before);
    }
}

#[test]
fn room_that_was_promised_to_one_is_not_promised_to_another() {
    let disk = SimDisk::new();
    let wal = bare_log(&disk, 1 << 20, true);
    for len in [100, 3_000, 5_000, 5_700] {
        let body = || Body::copied(&[7; 5_700][..len]);
        let admit = || wal.admit(body().frame_len(), 0, Urgency::Write);
        // All admitted writes hold their space at the same time.
        let permits: Vec<_> = std::iter::from_fn(|| admit().ok()).take(2000).collect();
        assert!(!permits.is_empty(), "len={len}");
        for mut permit in permits {
            wal.append(&mut permit, Kind::Put, body(), UnixMillis(1));
        }
        wal.commit_step().unwrap();
    }
    wal.drive_until(Level::Disk, wal.appended()).unwrap();
}

/// Regression: writes were refused for nine of ten seconds, with next to no data. After one snapshot for lack of space the next
/// one waited, although the first had freed all of the log.
#[test]
fn a_burst_of_writes_on_a_small_disk_waits_for_snapshots_and_is_never_refused() {
    let disk = SimDisk::new();
    disk.stop_recording();
    disk.set_capacity(Some(400 << 10));
    let components = Components {
        vfs: Arc::new(disk),
        clock: Arc::new(SimClock::new()),
        seed: [1; 32],
        background: Background::Threads,
        policy: None,
    };
    let engine = Engine::open(small(Fsync::Never), components).unwrap();
    // Writes four times what the disk holds, always to the same keys.
    for n in 0..1600 {
        let (key, value) = (format!("key-{}", n % 10), [n as u8; 1000]);
        loop {
            match engine.put(key.as_str(), Write::new(&value)) {
                Ok(commit) => {
                    commit.wait().unwrap();
                    break;
                }
                Err(e) if e.kind() == ErrorKind::Overloaded => engine.ready(1100).wait().unwrap(),
                Err(e) => panic!("write {n} is refused: {e}"),
            }
        }
    }
    assert!(engine.stats().checkpoints > 2);
}

/// Regression: deletes were refused for good although nearly half of the disk was free. All of that was reserved for the next
/// snapshot, and the log had no segment for them.
#[test]
fn on_a_full_disk_every_entry_can_be_deleted_whatever_restarts_come_between() {
    for (capacity, value_len) in [(270 << 10, 1), (270 << 10, 1000), (280 << 10, 3000), (400 << 10, 300)] {
        delete_all_on_a_full_disk(capacity, value_len);
    }
}

fn delete_all_on_a_full_disk(capacity: u64, value_len: usize) {
    let mut lab = Lab::new(small(Fsync::Always));
    lab.disk.set_capacity(Some(capacity));
    let mut engine = lab.open().unwrap();
    // The work of the engine's threads: preparing segments, and taking snapshots for lack of space.
    let goes = |engine: &Engine, act: &dyn Fn(&Engine) -> Result<(), ErrorKind>| {
        (0..3).any(|_| {
            engine.step().unwrap();
            act(engine).is_ok() || engine.checkpoint().is_ok() && act(engine).is_ok()
        })
    };
    let mut random = Random::from_seed([9; 32]);
    let full = (0..).find(|n| {
        let noise: Vec<u8> = (0..value_len).map(|_| random.next_u64() as u8).collect();
        let put = |engine: &Engine| {
            let commit = engine.put(format!("key-{n}").as_str(), Write::new(&noise)).map_err(|e| e.kind())?;
            commit.wait().map(drop).map_err(|e| e.kind())
        };
        !goes(&engine, &put)
    });
    let full = full.expect("the disk is full at some time");
    for n in 0..full {
        if n % 7 == 0 {
            lab = lab_on(lab.disk.after_kill(), &lab.clock, &lab.settings);
            lab.disk.set_capacity(Some(capacity));
            engine = lab.open().unwrap();
        }
        let delete = |engine: &Engine| {
            let key = format!("key-{n}");
            let op = BatchOp { key: Key::from(key.as_str()), action: Action::Delete(Condition::Always) };
            let commit = engine.batch(&[op], None).map_err(|e| e.kind())?;
            commit.wait().map(drop).map_err(|e| e.kind())
        };
        assert!(goes(&engine, &delete), "capacity={capacity} value_len={value_len} delete {n} of {full}");
    }
}

/// Regression: the disk stayed full for ever, because there was no space for the snapshot that would have replaced the log.
#[test]
fn a_disk_that_was_filled_takes_writes_again_once_most_of_its_data_is_deleted() {
    let lab = Lab::new(Settings { max_value_bytes: 4000, ..small(Fsync::Always) });
    lab.disk.set_capacity(Some(1 << 20));
    let engine = lab.open().unwrap();
    let mut book = Book::default();
    let mut takes = |key: &str, value: Option<Vec<u8>>| {
        engine.step().unwrap();
        let outcome = match &value {
            Some(value) => engine.put(key, Write::new(value)).map(|commit| commit.wait().map(drop)),
            None => engine.delete(key, Condition::Always, None).map(|commit| commit.wait().map(drop)),
        };
        let is_taken = outcome.map(|committed| committed.expect("the log runs")).is_ok();
        if is_taken {
            *book.possible(key) = vec![value];
        }
        is_taken
    };
    // For lack of space a thread of the engine takes a snapshot, which replaces the log.
    let mut takes = |key: &str, value: Option<Vec<u8>>| {
        takes(key, value.clone()) || engine.checkpoint().is_ok() && takes(key, value)
    };
    let mut random = Random::from_seed([5; 32]);
    let mut noise = || Some((0..500).flat_map(|_| random.next_u64().to_le_bytes()).collect());
    let full = (0..1000).find(|n| !takes(&format!("key-{n}"), noise())).expect("the disk is never full");
    assert!(full * 4000 > 300 << 10, "no more than {full} values were taken");
    for n in 0..full * 6 / 10 {
        assert!(takes(&format!("key-{n}"), None), "delete {n} of {full}");
    }
    for n in 0..full * 5 / 10 {
        assert!(takes(&format!("late-{n}"), noise()), "write {n} after the deletes, of {full} before");
    }
    book.holds(&engine, &|| "written again".into());
    let again = lab_on(lab.disk.after_kill(), &lab.clock, &lab.settings);
    book.holds(&again.open().unwrap(), &|| "restarted".into());
}

/// Stalls the preparation of segments while this lock is held, and counts the attempts.
#[derive(Debug, Default)]
struct Preparer {
    stall: RwLock<()>,
    attempts: AtomicUsize,
    /// The threads that have met the stall.
    stalled: AtomicUsize,
    /// Each write of a snapshot waits for an attempt, and fails if one comes. An allocation that is too large briefly takes all space.
    competes: AtomicBool,
}

#[derive(Debug)]
struct Watched(Arc<Preparer>);

impl Around for Watched {
    fn allocate(&self, path: &Path, file: &dyn File, len: u64) -> io::Result<bool> {
        if path.starts_with(Path::new(DIR).join("wal")) {
            self.0.attempts.fetch_add(1, Ordering::SeqCst);
            self.0.stalled.fetch_add(usize::from(self.0.stall.try_read().is_err()), Ordering::SeqCst);
            drop(self.0.stall.read());
        }
        file.allocate(len)
    }

    fn write_at(&self, path: &Path, file: &dyn File, at: u64, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        if path.starts_with(Path::new(DIR).join("snap")) && self.0.competes.load(Ordering::SeqCst) {
            let before = self.0.attempts.load(Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(60));
            if self.0.attempts.load(Ordering::SeqCst) != before {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        file.write_at(at, bufs)
    }
}

/// An engine with threads and this many kilobytes of data, whose last snapshot has just failed because other files fill the disk.
fn just_filled(kilobytes: usize) -> (SimDisk, Engine, Arc<Preparer>) {
    let (disk, preparer) = (SimDisk::new(), Arc::<Preparer>::default());
    disk.stop_recording();
    let components = Components {
        vfs: wrap(Arc::new(disk.clone()), Watched(preparer.clone())),
        clock: Arc::new(SimClock::new()),
        seed: [1; 32],
        background: Background::Threads,
        policy: None,
    };
    let engine = Engine::open(small(Fsync::Always), components).unwrap();
    let mut random = Random::from_seed([1; 32]);
    // These writes begin a second segment, so the reserve is prepared.
    for n in 0..20 {
        engine.ready(1100).wait().unwrap();
        put(&engine, &format!("key-{}", n % kilobytes), &[(); 1000].map(|()| random.next_u64() as u8));
    }
    disk.set_capacity(Some(0));
    while !engine.stats().disk_full {
        std::thread::sleep(Duration::from_millis(1));
    }
    (disk, engine, preparer)
}

/// Overwrites the record of a consumer. `Overloaded` asks for a retry.
fn try_consume(engine: &Engine) -> Result<(), ErrorKind> {
    let mut barrier = AckBarrier::default();
    let outcome = engine.transact(&mut barrier, |tx| {
        tx.consumes();
        tx.put("unacked".into(), &Write::new(&[7; 1000]));
        Ok::<_, Infallible>(())
    });
    match outcome {
        Ok(()) => engine.wait_for(barrier).wait().map_err(|e| e.kind()),
        Err(Aborted::NoRoom(_)) => Err(ErrorKind::Overloaded),
        Err(Aborted::Refused(e)) => Err(e.kind()),
    }
}

fn consume(engine: &Engine) -> Result<(), ErrorKind> {
    loop {
        match try_consume(engine) {
            Err(ErrorKind::Overloaded) => std::thread::sleep(Duration::from_millis(1)),
            outcome => return outcome,
        }
    }
}

/// Regression: consumers were refused during the pause of ten seconds after a snapshot, although the next one would have fitted.
#[test]
fn a_consumer_waits_for_the_snapshot_that_renews_its_reserve() {
    let (disk, engine, _) = just_filled(1);
    // A snapshot fits, but no segment.
    disk.set_capacity(Some(used(&disk) + 8000));
    (0..200).for_each(|n| assert_eq!(consume(&engine), Ok(()), "write {n}"));
    assert!(engine.has_reserve());
}

/// Regression: a new reserve took the room of the snapshot, so the log could never be pruned again.
#[test]
fn a_snapshot_comes_before_a_new_reserve_if_only_one_of_them_fits() {
    let (disk, engine, _) = just_filled(10);
    disk.set_capacity(Some(used(&disk) + 22_000));
    (0..200).for_each(|n| assert_eq!(consume(&engine), Ok(()), "write {n}"));
}

#[test]
fn a_segment_that_cannot_fit_leaves_the_room_to_the_snapshot_that_a_consumer_waits_for() {
    let (disk, engine, preparer) = just_filled(1);
    preparer.competes.store(true, Ordering::SeqCst);
    disk.set_capacity(Some(used(&disk) + 8000));
    (0..50).for_each(|n| assert_eq!(consume(&engine), Ok(()), "write {n}"));
}

/// Regression: a consumer that was faster than the preparer was told that the disk is full.
#[test]
fn a_consumer_waits_for_a_segment_that_is_being_prepared() {
    let (disk, engine, preparer) = just_filled(1);
    let stalled = preparer.stall.write().unwrap();
    // A segment fits, but not beside the room for a snapshot, so the disk stays full for producers.
    disk.set_capacity(Some(used(&disk) + 20_000));
    let refusal = (0..200).find_map(|_| try_consume(&engine).err());
    drop(stalled);
    assert_eq!(refusal, Some(ErrorKind::Overloaded));
    assert_eq!(consume(&engine), Ok(()));
}

/// Regression: a startup that stored its flags right after a migration found no segment, and exited.
#[test]
fn a_write_of_the_configuration_waits_for_a_segment() {
    let (disk, engine, preparer) = just_filled(1);
    let stalled = preparer.stall.write().unwrap();
    disk.set_capacity(None);
    while try_consume(&engine).is_ok() || preparer.stalled.load(Ordering::SeqCst) == 0 {
        std::thread::yield_now();
    }
    std::thread::scope(|scope| {
        let write = scope.spawn(|| engine.set_config(&[1; 3000], None).and_then(Commit::wait));
        while !write.is_finished() && preparer.stalled.load(Ordering::SeqCst) < 2 {
            std::thread::yield_now();
        }
        drop(stalled);
        write.join().unwrap().unwrap();
    });
}

#[test]
fn a_consumer_is_refused_once_neither_a_snapshot_nor_a_segment_fits() {
    let (disk, engine, _) = just_filled(1);
    assert_eq!((0..200).find_map(|_| consume(&engine).err()), Some(ErrorKind::DiskFull));
    assert_eq!(try_consume(&engine), Err(ErrorKind::DiskFull), "the next one does not wait");
    assert!(!engine.has_reserve());
    disk.set_capacity(None);
    while consume(&engine).is_err() {
        std::thread::yield_now();
    }
    assert!(engine.has_reserve());
}
