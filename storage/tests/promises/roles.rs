//! What a replica does not do, how it becomes a primary, and what readers get while an index is loaded again.

use emberkeep_storage::internal::Role;

use super::*;
use crate::lab::{Tree, Values, tree, values};

/// A directory with a snapshot, a log behind it, and entries of which some will expire.
fn filled(fsync: Fsync) -> Lab {
    let lab = Lab::new(small(fsync));
    let engine = lab.open().unwrap();
    for i in 0..60 {
        let expiry = if i % 3 == 0 { Expiry::In(Duration::from_secs(100)) } else { Expiry::Never };
        engine
            .put(format!("k{i}").as_str(), Write { expiry, ..Write::new(&[i; 2000]) })
            .unwrap()
            .wait()
            .unwrap();
        if i == 30 {
            engine.checkpoint().unwrap();
        }
    }
    engine.delete("k1", Condition::Always, None).unwrap().wait().unwrap();
    engine.close().unwrap();
    lab
}

fn ship(from: &Engine, to: &Engine) {
    let mut frames = Vec::new();
    let mut reader = from.read_log(to.position().wait().unwrap()).unwrap();
    while reader.read(&mut frames, 5000).is_ok() && !frames.is_empty() {
        to.follow(&frames).unwrap();
    }
    assert!(values(from) == values(to));
}

fn refuses_writes(engine: &Engine) {
    let put = engine.put("new", Write::new(b"x")).map(drop);
    let delete = engine.delete("k2", Condition::Always, None).map(drop);
    let touch = engine.touch("k2", Expiry::Never, Condition::Always, None).map(drop);
    let incr = engine.incr("n", 1, Incr::default()).map(drop);
    let batch = [BatchOp { key: Key::from("k2"), action: Action::Put(Write::new(b"x")) }];
    let batch = engine.batch(&batch, None).map(drop);
    let flush = engine.flush(None, None).map(drop);
    for outcome in [put, delete, touch, incr, batch, flush] {
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::NotPrimary);
    }
}

#[test]
fn a_replica_leaves_a_directory_that_was_closed_as_it_is_byte_for_byte() {
    for fsync in [Fsync::Always, Fsync::Interval, Fsync::Never] {
        let lab = filled(fsync);
        let before: Tree = tree(&lab.disk);
        let replica = lab.open_replica().unwrap();
        assert_eq!(replica.role(), Role::Replica);
        assert_eq!(values(&replica).len(), 59);
        refuses_writes(&replica);
        lab.pass(Duration::from_secs(1000));
        for _ in 0..3 {
            replica.step().unwrap();
            replica.idle().unwrap();
        }
        assert_eq!(values(&replica).len(), 39, "what has expired is hidden");
        assert_eq!(replica.stats().items, 59, "and only its primary removes it");
        replica.close().unwrap();
        assert!(tree(&lab.disk) == before, "{fsync:?}");
    }
}

/// A replica leaves its files unchanged, also with the threads of the engine and on a real disk.
#[test]
fn a_replica_has_no_threads_that_write() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { segment_bytes: 64 << 10, ..small(Fsync::Always) };
    let settings = Settings { data_dir: dir.path().join("data"), ..settings };
    let engine = Engine::open(settings.clone(), Components::os().unwrap()).unwrap();
    let expiry = Expiry::In(Duration::from_millis(1));
    engine.put("k", Write { expiry, ..Write::new(b"v") }).unwrap().wait().unwrap();
    let appended = engine.stats().appended;
    engine.close().unwrap();
    let replica = Engine::open_replica(settings, Components::os().unwrap(), None, &|_| {}).unwrap();
    // Long enough for several rounds of an expirer.
    std::thread::sleep(Duration::from_millis(350));
    assert!(replica.stats().appended <= Lsn(appended.0 + 1), "the first engine may have removed it");
    let before = replica.stats().appended;
    replica.promote().unwrap();
    assert!(replica.stats().appended > before);
    replica.put("k", Write::new(b"new")).unwrap().wait().unwrap();
}

#[test]
fn a_promoted_replica_begins_a_new_term_and_stays_a_primary() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let before = (values(&replica), replica.stats().appended);
    replica.promote().unwrap();
    assert_eq!(replica.role(), Role::Primary);
    let lsn = replica.put("new", Write::new(b"x")).unwrap().wait().unwrap().lsn;
    assert!(lsn.term() > before.1.term() && lsn.term() > 0, "{lsn}");
    // A second promotion changes nothing.
    replica.promote().unwrap();
    assert_eq!(replica.stats().appended, lsn);

    let lab = lab_on(cut(&lab.disk, &Choice::None), &lab.clock, &lab.settings);
    let engine = lab.open().unwrap();
    let mut expected = before.0;
    expected.insert("new".into(), b"x".to_vec());
    assert!(values(&engine) == expected);
    let next = engine.put("newer", Write::new(b"x")).unwrap().wait().unwrap().lsn;
    assert!(next > lsn && next.term() == lsn.term(), "a restart continues its term: {next}");
}

/// Cut at any operation of a promotion, the directory opens and has lost nothing.
#[test]
fn a_power_cut_at_any_step_of_a_promotion_loses_nothing() {
    let lab = filled(Fsync::Always);
    let expected: Values = values(&lab.open_replica().unwrap());
    let disk = cut(&lab.disk, &Choice::None);
    let replica = lab_on(disk.clone(), &lab.clock, &lab.settings).open_replica().unwrap();
    replica.promote().unwrap();
    let mut images = 0;
    for point in disk.crash_points() {
        for choice in point.choices(&few(3)) {
            let label = format!("cut at {} {choice}", point.k());
            let engine = lab_on(point.image(&choice), &lab.clock, &lab.settings).open().unwrap();
            assert!(values(&engine) == expected, "{label}");
            // Promoted again within the hour, it must not take the name of a segment that the cut has left.
            let again = lab_on(point.image(&choice), &lab.clock, &lab.settings);
            let replica = again.open_replica_seeded(8).unwrap();
            replica.promote().unwrap();
            replica.put("new", Write::new(b"x")).unwrap().wait().unwrap();
            let engine = lab_on(cut(&again.disk, &Choice::None), &lab.clock, &lab.settings).open();
            let found = values(&engine.unwrap_or_else(|e| panic!("{label}: {e}")));
            assert_eq!(found.len(), expected.len() + 1, "{label}");
            images += 1;
        }
    }
    assert!(images > 10, "images={images}");
}

#[test]
fn while_an_index_is_loaded_again_readers_are_told_so_and_never_that_a_key_is_absent() {
    for fsync in [Fsync::Always, Fsync::Interval, Fsync::Never] {
        let lab = filled(fsync);
        let replica = lab.open_replica().unwrap();
        let before = values(&replica);
        let asked = std::cell::Cell::new(0);
        let ask = |_| {
            let loading = |outcome: Result<(), emberkeep_storage::Error>| {
                assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Loading);
                asked.set(asked.get() + 1);
            };
            loading(replica.get("k2").wait().map(drop));
            loading(replica.peek("absent").wait().map(drop));
            loading(replica.scan(Cursor::START, Key::from(""), 10).wait().map(drop));
            loading(replica.count(0).map(drop));
            loading(replica.any_of(0, 1).map(drop));
            loading(replica.about("k2").map(drop));
            let mut barrier = AckBarrier::default();
            replica.get("k2").defer(&mut barrier);
            assert!(replica.is_reached(barrier));
            loading(replica.wait_inline(barrier, MaySync::Yes).map(drop));
            loading(replica.wait_for(barrier).wait());
        };
        replica.reload(&ask).unwrap();
        assert!(asked.get() > 20, "both snapshot and log report progress");
        assert!(values(&replica) == before);
        replica.check();
        // The index of a primary always matches its log.
        replica.promote().unwrap();
        assert_eq!(replica.reload(&|_| {}).unwrap_err().kind(), ErrorKind::Invalid);
        assert!(values(&replica) == before);
    }
}

/// A reload may put entries in other places, so a scan that continued at its place could miss keys.
#[test]
fn a_scan_begins_again_after_a_reload() {
    let lab = Lab::new(Settings { stripes: Some(1), ..small(Fsync::Never) });
    let (engine, key) = (lab.open().unwrap(), |n: u32| format!("k{n}"));
    for n in 0..3000 {
        engine.put(&*key(n), Write::new(b"v")).unwrap().wait().unwrap();
    }
    engine.close().unwrap();
    let replica = lab.open_replica().unwrap();
    let of_engine = |cursor| {
        let page = replica.scan(cursor, Key::from(""), 10).wait().unwrap();
        (page.entries.iter().map(|entry| entry.key().bytes.to_vec()).collect(), page.next)
    };
    let of_transaction = |cursor| {
        let page = replica.transact(&mut AckBarrier::default(), |tx| {
            let mut keys = Vec::new();
            let next = tx.scan(cursor, 0, 10, |key, _| keys.push(key.to_vec()));
            Ok::<_, ()>((keys, next))
        });
        page.unwrap()
    };
    for page in [&of_engine as &dyn Fn(Cursor) -> (Vec<Vec<u8>>, Option<Cursor>), &of_transaction] {
        // More reloads than a cursor can count.
        for _ in 0..40 {
            let (_, before) = page(Cursor::START);
            replica.reload(&|_| {}).unwrap();
            assert!(!before.unwrap().is_restart() && page(before.unwrap()).1.unwrap().is_restart());
            let (mut keys, mut cursor) = (Vec::new(), before);
            while let Some(from) = cursor {
                assert!(from != Cursor::START && from.0 < 1 << 53, "Redis clients end at 0, and round");
                let found;
                (found, cursor) = page(from);
                keys.extend(found);
            }
            assert_eq!(keys.len(), 3000);
        }
    }
}

#[test]
fn an_index_that_cannot_be_loaded_again_answers_nothing_until_it_can() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let before = values(&replica);
    let segment = Path::new(DIR).join("wal").join(&lab.files("wal")[1].0);
    let whole = lab.disk.read_file(&segment).unwrap();
    let mut damaged = whole.clone();
    damaged[5000] ^= 1;
    lab.disk.write_file(&segment, &damaged);
    assert_eq!(replica.reload(&|_| {}).unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(replica.get("k2").wait().unwrap_err().kind(), ErrorKind::Loading);
    lab.disk.write_file(&segment, &whole);
    replica.reload(&|_| {}).unwrap();
    assert!(values(&replica) == before);
}

#[test]
fn a_replica_may_take_a_snapshot_and_one_that_was_killed_opens_as_anything() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let before = values(&replica);
    assert!(replica.checkpoint().unwrap().entries > 0);
    for primary in [false, true] {
        let image = lab_on(cut(&lab.disk, &Choice::None), &lab.clock, &lab.settings);
        let engine = if primary { image.open() } else { image.open_replica() }.unwrap();
        assert!(values(&engine) == before);
    }
}

#[test]
fn a_replica_that_may_not_hold_all_of_the_data_is_refused_with_both_numbers() {
    let mut lab = filled(Fsync::Always);
    lab.settings.max_bytes = Some(64 << 10);
    let before = tree(&lab.disk);
    let error = lab.open_replica().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("limit_bytes=65536 needed_bytes="), "{error}");
    assert!(tree(&lab.disk) == before);
}

/// The directory under a replica was replaced by a newer copy. The index would contain frames that the log of the replica does
/// not have.
#[test]
fn a_directory_that_another_program_has_changed_is_not_loaded_again() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let other = lab_on(cut(&lab.disk, &Choice::None), &lab.clock, &lab.settings);
    let engine = other.open().unwrap();
    engine.put("newer", Write::new(b"x")).unwrap().wait().unwrap();
    engine.close().unwrap();
    for (path, bytes) in tree(&other.disk) {
        if let Some(bytes) = bytes {
            lab.disk.write_file(path, &bytes);
        }
    }
    assert_eq!(replica.reload(&|_| {}).unwrap_err().kind(), ErrorKind::Conflict);
    assert_eq!(replica.get("newer").wait().unwrap_err().kind(), ErrorKind::Loading);
}

/// Regression: a snapshot of the incomplete index replaced snapshot and log, and everything was lost.
#[test]
fn of_an_index_that_could_not_be_loaded_again_nothing_is_made() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let before = values(&replica);
    lab.disk.arm(Fault::next(Call::Read, Effect::Fail(Errno::IO)));
    replica.reload(&|_| {}).unwrap_err();
    lab.disk.disarm();
    assert_eq!(replica.checkpoint().unwrap_err().kind(), ErrorKind::Loading);
    assert_eq!(replica.promote().unwrap_err().kind(), ErrorKind::Loading);
    replica.close().unwrap();
    assert!(values(&lab.open().unwrap()) == before);
}

/// Regression: the role had changed, but the threads of a primary were not started, and writes waited for ever.
#[test]
fn after_a_promotion_that_met_an_error_writes_are_committed_or_refused() {
    for number in 1..8 {
        let lab = filled(Fsync::Always);
        let components = Components {
            vfs: Arc::new(lab.disk.clone()),
            background: Background::Threads,
            ..Components::os().unwrap()
        };
        let replica = Engine::open_replica(lab.settings.clone(), components, None, &|_| {}).unwrap();
        lab.disk.arm(Fault::nth(Call::Open, number, Effect::Fail(Errno::MFILE)));
        let promoted = replica.promote();
        lab.disk.disarm();
        assert_eq!(promoted.is_ok(), replica.role() == Role::Primary, "{number}: {promoted:?}");
        replica.promote().unwrap();
        replica.put("new", Write::new(b"x")).unwrap().wait().unwrap();
        replica.close().unwrap();
    }
}

/// Regression: a promotion deleted the new snapshot because no MANIFEST named it, and the log was pruned already.
#[test]
fn a_replica_may_be_promoted_at_any_moment_while_it_takes_a_snapshot() {
    for nth in 0.. {
        let lab = filled(Fsync::Always);
        let replica = lab.open_replica().unwrap();
        let before = values(&replica);
        let (syncs, promotion) = (AtomicUsize::new(0), Arc::new(Mutex::new(None)));
        let (other, started) = (replica.clone(), promotion.clone());
        lab.disk.on_sync(Box::new(move || {
            if other.is_checkpointing() && syncs.fetch_add(1, Ordering::Relaxed) == nth {
                let other = other.clone();
                *started.lock().unwrap() = Some(std::thread::spawn(move || other.promote()));
            }
        }));
        replica.checkpoint().unwrap();
        let Some(promotion) = promotion.lock().unwrap().take() else {
            assert!(nth > 2, "a snapshot has more syncs");
            return;
        };
        promotion.join().unwrap().unwrap();
        replica.put("new", Write::new(b"x")).unwrap().wait().unwrap();
        replica.close().unwrap();
        let mut after = values(&lab.open().unwrap());
        assert_eq!(after.remove("new").as_deref(), Some(&b"x"[..]));
        assert!(after == before, "sync {nth}");
    }
}

#[test]
fn a_demoted_primary_refuses_writes_and_follows_its_successor_which_has_everything() {
    let lab = filled(Fsync::Always);
    let old = lab.open().unwrap();
    let new_lab = lab_on(cut(&lab.disk, &Choice::All), &lab.clock, &lab.settings);
    let new = new_lab.open_replica_seeded(8).unwrap();
    drop(old.put("last", Write::new(b"x")).unwrap());
    let end = old.demote().unwrap();
    assert_eq!((old.role(), old.demote().unwrap()), (Role::Replica, end));
    refuses_writes(&old);
    assert_eq!(values(&old)["last"], b"x");

    ship(&old, &new);
    assert_eq!(new.position().wait().unwrap(), end, "nothing is lost");
    new.promote().unwrap();
    new.put("next", Write::new(b"y")).unwrap().wait().unwrap();
    ship(&new, &old);
    // And back.
    new.demote().unwrap();
    ship(&new, &old);
    old.promote().unwrap();
    old.put("k2", Write::new(b"z")).unwrap().wait().unwrap();
    ship(&old, &new);
}

#[test]
fn a_replica_holds_deadlines_against_the_time_of_its_primary() {
    let lab = filled(Fsync::Always);
    let replica = lab.open_replica().unwrap();
    let before = values(&replica).len();
    let now = replica.now();
    replica.set_time(now.after(Duration::from_secs(101)), Duration::MAX).unwrap();
    assert_eq!(values(&replica).len(), before - 20);
    replica.set_time(now, Duration::MAX).unwrap();
    assert_eq!(values(&replica).len(), before - 20, "a late report brings no expired entry back");
    replica.set_time(now, Duration::from_secs(1)).unwrap();
    assert_eq!(replica.now(), now.after(Duration::from_secs(1)));
    assert_eq!(values(&replica).len(), before);
    replica.promote().unwrap();
    assert_eq!(replica.set_time(now, Duration::ZERO).unwrap_err().kind(), ErrorKind::Invalid);
}

/// A replica stored its wrong clock as the earliest time of the next startup, so a correction of the clock did not help.
#[test]
fn a_replica_stores_the_time_of_its_primary_and_never_its_own_clock() {
    let primary = Lab::new(small(Fsync::Always)).open().unwrap();
    let lab = Lab::new(small(Fsync::Always));
    let right = primary.now();
    lab.clock.jump_wall(3_600_000);
    let replica = lab.open_copy(primary.data_set().unwrap(), 2).unwrap();
    ship(&primary, &replica);
    replica.close().unwrap();
    lab.clock.jump_wall(-3_600_000);
    let replica = lab.open_replica().unwrap();
    assert_eq!(replica.now(), right);

    let later = right.after(Duration::from_secs(50));
    replica.set_time(later, Duration::ZERO).unwrap();
    primary.put("more", Write::new(b"x")).unwrap().wait().unwrap();
    ship(&primary, &replica);
    replica.close().unwrap();
    assert_eq!(lab.open_replica().unwrap().now(), later);
}
