//! Callers that wait request a commit. Other writes are committed too.

use super::*;

/// Returns the LSN of a write that no caller waits for.
fn put_and_forget(engine: &Engine, key: &str) -> Lsn {
    forget(put_unsynced(engine, key, b"v"))
}

fn forget<T>(commit: Commit<T>) -> Lsn {
    let lsn = commit.lsn();
    commit.defer(&mut AckBarrier::default());
    lsn
}

/// Writes everything up to `lsn` to the operating system in this thread, if that is allowed.
fn write_inline(engine: &Engine, lsn: Lsn) -> bool {
    engine.wait_inline(AckBarrier::new(lsn, Level::Os), MaySync::No).unwrap()
}

fn at_memory(engine: &Engine, key: &str) -> Lsn {
    let write = Write { level: Some(Level::Memory), ..Write::new(b"v") };
    forget(engine.put(key, write).unwrap())
}

#[test]
fn a_commit_that_is_taken_apart_and_never_waited_for_is_committed_all_the_same() {
    for fsync in [Fsync::Always, Fsync::Interval, Fsync::Never] {
        let engine = running(fsync);
        let lsn = put_and_forget(&engine, "k");
        in_time("it was not written", || engine.stats().written >= lsn);
        if fsync == Fsync::Always {
            in_time("it was not synced", || engine.stats().durable >= lsn);
        }
    }
}

/// Regression: they were written when no more came for a while. While a client kept writing, none was.
#[test]
fn frames_that_nobody_asks_for_are_written_although_more_keep_coming() {
    for fsync in [Fsync::Always, Fsync::Never] {
        let engine = running(fsync);
        let first = at_memory(&engine, "first");
        in_time("it was not written", || {
            // More frames keep coming while the first one waits.
            for _ in 0..4 {
                std::thread::sleep(Duration::from_millis(1));
                at_memory(&engine, "next");
            }
            engine.stats().written >= first
        });
    }
}

#[test]
fn an_answer_that_is_dropped_unwaited_reaches_its_level_with_the_next_group() {
    let lab = Lab::new(Settings { allow_downgrade: true, ..small(Fsync::Always) });
    let engine = lab.open().unwrap();
    // A write that changed nothing. Its outcome depends on a frame that no caller syncs.
    let drop_commit = |engine: &Engine| {
        let write = Write { condition: Condition::Absent, ..Write::new(b"w") };
        drop(engine.put("k", write).unwrap());
    };
    let drop_gate = |engine: &Engine| drop(engine.get("k"));
    let drops: [fn(&Engine); 2] = [drop_commit, drop_gate];
    for drop_one in drops {
        for is_written in [false, true] {
            let lsn = at_memory(&engine, "k");
            if is_written {
                engine.step().unwrap();
            }
            assert!(engine.stats().durable < lsn);
            drop_one(&engine);
            engine.step().unwrap();
            assert!(engine.stats().durable >= lsn, "is_written={is_written}");
        }
    }
}

#[test]
fn who_commits_by_himself_finds_everything_up_to_there_on_the_disk() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    let commit_inline = |lsn| {
        assert!(engine.wait_inline(AckBarrier::new(lsn, Level::Disk), MaySync::Yes).unwrap());
        assert!(engine.stats().durable >= lsn);
    };
    // Also frames that are written but not yet durable.
    let written = put_and_forget(&engine, "written");
    engine.step().unwrap();
    commit_inline(written);
    let lsn = put_and_forget(&engine, "k");
    commit_inline(lsn);
    let found = lab_on(cut(&lab.disk, &Choice::None), &lab.clock, &lab.settings).open().unwrap();
    assert!(found.recovery().last_lsn >= lsn);
}

#[test]
fn who_writes_by_himself_syncs_nothing_and_a_kill_takes_nothing_back() {
    for fsync in [Fsync::Interval, Fsync::Never] {
        let lab = Lab::new(small(fsync));
        let engine = lab.open().unwrap();
        put(&engine, "before", b"v");
        let syncs = engine.stats().syncs;
        let lsn = put_and_forget(&engine, "k");
        assert!(write_inline(&engine, lsn), "{fsync:?}");
        assert!(write_inline(&engine, lsn), "it is there already");
        assert_eq!(engine.stats().syncs, syncs);
        let found = lab_on(lab.disk.after_kill(), &lab.clock, &lab.settings).open().unwrap();
        assert!(found.recovery().last_lsn >= lsn, "{fsync:?}");
    }
}

#[test]
fn who_would_write_by_himself_leaves_a_sync_that_is_due_to_the_committer() {
    let lab = Lab::new(small(Fsync::Interval));
    let engine = lab.open().unwrap();
    let is_left = |why: &str| {
        let lsn = put_and_forget(&engine, "k");
        let syncs = engine.stats().syncs;
        assert!(!write_inline(&engine, lsn), "{why}");
        assert_eq!(engine.stats().syncs, syncs, "{why}");
        assert!(engine.stats().written < lsn, "{why}");
        engine.step().unwrap();
        assert!(engine.stats().written >= lsn, "{why}");
    };
    put(&engine, "k", b"v");
    lab.pass(2 * lab.settings.fsync_interval);
    is_left("the window of unsynced bytes is full");
    put(&engine, "k", b"v");
    drop(engine.sync());
    is_left("a caller waits for the sync of what is written");
    put_and_forget(&engine, "k");
    drop(engine.sync());
    is_left("a caller waits for the sync of what has gathered");
    let lsn = put_and_forget(&engine, "k");
    assert!(write_inline(&engine, lsn), "and then nothing is due");
}

#[test]
fn who_would_write_by_himself_leaves_the_next_segment_to_the_committer() {
    let lab = Lab::new(small(Fsync::Never));
    let engine = lab.open().unwrap();
    let segments = || lab.files("wal").iter().filter(|(name, _)| name.ends_with(".wal")).count();
    let before = segments();
    for i in 0..100 {
        let lsn = forget(put_unsynced(&engine, "k", &vec![i; 1500]));
        if !write_inline(&engine, lsn) {
            assert!(engine.stats().written < lsn);
            assert_eq!(segments(), before);
            engine.step().unwrap();
            assert!(engine.stats().written >= lsn);
            assert_eq!(segments(), before + 1);
            return;
        }
    }
    panic!("it wrote more than a segment");
}

#[test]
fn who_would_write_by_himself_does_not_wait_for_somebody_who_commits() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    let tried = Arc::new(AtomicUsize::new(0));
    let (worker, counted) = (engine.clone(), tried.clone());
    lab.disk.on_sync(Box::new(move || {
        // In the middle of the commit below, in its thread.
        if counted.fetch_add(1, Ordering::SeqCst) == 0 {
            let lsn = put_and_forget(&worker, "during");
            assert!(!write_inline(&worker, lsn));
        }
    }));
    put(&engine, "k", b"v");
    lab.disk.on_sync(Box::new(|| {}));
    assert!(tried.load(Ordering::SeqCst) > 0);
}

/// Regression: it waited for the next step to make room, but after a halt no step does.
#[test]
fn who_waits_for_room_is_woken_when_the_log_has_stopped() {
    let disk = SimDisk::new();
    let wal = bare_log(&disk, 4 << 10, false);
    let woken = Arc::new(Woken::default());
    let mut permit = wal.admit(100, 0, Urgency::Write).unwrap();
    wal.append(&mut permit, Kind::Put, Body::copied(b"x"), UnixMillis(1));
    drop(permit);
    wal.commit_step().unwrap();
    wal.register_for_room(&Waker::from(woken.clone()));
    disk.arm(Fault::nth(Call::Sync, 1, Effect::Fail(Errno::IO)));
    assert_eq!(wal.sync_step().unwrap_err().kind(), ErrorKind::Halted);
    assert_eq!(wal.commit_step().unwrap_err().kind(), ErrorKind::Halted);
    assert_eq!(woken.0.load(Ordering::SeqCst), 1);
}

#[test]
fn a_deferred_put_rests_on_the_same_frame_as_its_commit() {
    let labs = [(); 2].map(|()| Lab::new(Settings { allow_downgrade: true, ..small(Fsync::Always) }));
    let [one, other] = labs.each_ref().map(|lab| lab.open().unwrap());
    for level in [None, Some(Level::Memory), Some(Level::Os), Some(Level::Disk)] {
        for condition in [Condition::Always, Condition::Absent] {
            let write = || Write { level, condition, ..Write::new(b"v") };
            let (mut expected, mut barrier) = Default::default();
            let outcome = one.put("k", write()).unwrap().defer(&mut expected);
            assert_eq!(other.put_deferred("k".into(), &write(), &mut barrier).unwrap(), outcome);
            assert_eq!(barrier, expected);
            assert_eq!(barrier == AckBarrier::default(), level == Some(Level::Memory));
        }
    }
}
