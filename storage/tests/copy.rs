//! A replica copies the snapshot of its primary, then follows the log.

use std::{
    io::{self, IoSlice},
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use emberkeep_storage::{
    Components, Condition, Engine, ErrorKind, Eviction, Fsync, Settings, Write,
    internal::{
        Position, SnapshotCopy, SnapshotSource,
        random::Random,
        sim::{
            around::{Around, wrap},
            disk::SimDisk,
        },
        vfs::File,
    },
};

use crate::{
    follow::{change, copy, each_power_cut, lab_on, log, put, settings, ship},
    lab::{Lab, seed_bytes, seeds, values},
};

/// Copies the next bytes. False if there are none.
fn write_next(source: &SnapshotSource, copy: &mut SnapshotCopy, len: usize) -> bool {
    let Some((file, offset, _)) = copy.missing() else { return false };
    let mut bytes = Vec::new();
    source.read(file, offset, len, &mut bytes).unwrap();
    copy.write(&bytes).unwrap();
    true
}

pub fn write_all(source: &SnapshotSource, copy: &mut SnapshotCopy) {
    while write_next(source, copy, 10_000) {}
}

/// Copies a snapshot at once. Returns where the log must continue.
pub fn copy_whole(source: &SnapshotSource, replica: &Engine) -> Position {
    let mut copy = replica.copy_snapshot(&source.description()).unwrap();
    write_all(source, &mut copy);
    copy.finish(&|_| {}).unwrap()
}

/// Copies the snapshot of `source` in pieces, each of which may be the last before an interruption.
fn copy_snapshot(source: &SnapshotSource, replica: &Engine, piece: usize, interrupted: impl FnMut() -> bool) {
    try_copy_snapshot(source, replica, piece, interrupted).unwrap();
}

fn try_copy_snapshot(
    source: &SnapshotSource,
    replica: &Engine,
    piece: usize,
    mut interrupted: impl FnMut() -> bool,
) -> Result<(), ErrorKind> {
    let mut copy = replica.copy_snapshot(&source.description()).unwrap();
    while write_next(source, &mut copy, piece) {
        if interrupted() {
            let before = copy.progress();
            drop(copy);
            copy = replica.copy_snapshot(&source.description()).unwrap();
            assert_eq!(copy.progress(), before, "it continues where it was");
        }
    }
    let position = copy.finish(&|_| {}).map_err(|error| error.kind())?;
    assert_eq!(position.lsn, source.begin());
    Ok(())
}

/// Writes to its engine whenever a file of a snapshot is written.
#[derive(Clone, Debug, Default)]
struct Busy(Arc<OnceLock<Engine>>);

impl Around for Busy {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if path.to_str().unwrap().contains("/snap/") {
            let engine = self.0.get().unwrap();
            drop(engine.put(format!("k{}", offset % 50).as_str(), Write::new(b"meanwhile")).unwrap());
            drop(engine.delete(format!("k{}", offset % 7).as_str(), Condition::Always, None).unwrap());
        }
        inner.write_at(offset, bufs)
    }
}

/// A primary that is written to while it takes a snapshot.
fn busy_primary(lab: &Lab) -> Engine {
    let busy = Busy::default();
    let components = lab.components(7);
    let vfs = wrap(components.vfs.clone(), busy.clone());
    let engine = Engine::open(lab.settings.clone(), Components { vfs, ..components }).unwrap();
    busy.0.set(engine.clone()).unwrap();
    engine
}

/// An empty directory that is to be a copy of the data set of `primary`.
fn new_replica(lab: &Lab, primary: &Engine) -> (Lab, Engine) {
    let replica_lab = lab_on(SimDisk::new(), &lab.clock, &lab.settings);
    let replica = replica_lab.open_copy(primary.data_set().unwrap(), 100).unwrap();
    (replica_lab, replica)
}

#[test]
fn a_new_replica_copies_the_snapshot_and_answers_when_it_has_followed_the_log_to_its_end() {
    for seed in seeds(20) {
        let mut random = Random::from_seed(seed_bytes(seed));
        let lab = Lab::new(settings(Fsync::Always));
        let primary = busy_primary(&lab);
        (0..200).for_each(|step| change(&primary, &mut random, step));
        let (replica_lab, mut replica) = new_replica(&lab, &primary);
        assert!(primary.snapshot_source().unwrap().is_none(), "the log holds everything");
        // Two snapshots: the second replaces what the replica has copied, and the log behind that is gone.
        for _ in 0..2 {
            (0..100).for_each(|step| change(&primary, &mut random, step));
            primary.checkpoint().unwrap();
            let position = replica.position().wait().unwrap();
            assert_eq!(primary.read_log(position).unwrap_err().kind(), ErrorKind::Pruned);
            let source = primary.snapshot_source().unwrap().unwrap();
            // The next snapshot deletes neither the files nor the log while they are copied.
            (0..100).for_each(|step| change(&primary, &mut random, step));
            primary.checkpoint().unwrap();
            copy_snapshot(&source, &replica, 700, || random.next_u64().is_multiple_of(7));
            primary.sync().wait().unwrap();
            let position = replica.position().wait().unwrap();
            ship(&mut primary.read_log(position).unwrap(), &replica, 3000);
            drop(source);
            assert!(values(&replica) == values(&primary), "seed={seed}");
            replica.check();
            let image = copy(&replica_lab);
            assert!(values(&image.open_replica_seeded(5).unwrap()) == values(&primary), "after a power cut");
            if seed % 2 == 0 {
                replica.close().unwrap();
                replica = replica_lab.open_replica_seeded(seed).unwrap();
            }
        }
        replica.promote().unwrap();
        put(&replica, 1, 10);
    }
}

#[test]
fn a_snapshot_that_does_not_hold_what_the_replica_has_is_refused() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    put(&primary, 1, 10);
    let replica = copy(&lab).open_replica_seeded(100).unwrap();
    let other_lab = copy(&lab);
    let other = other_lab.open_seeded(300).unwrap();
    put(&other, 2, 10);
    replica.follow(&log(&other, replica.position().wait().unwrap())).unwrap();
    let before = values(&replica);
    // A primary that has lost its last frames, whatever it has written since.
    (0..50).for_each(|key| put(&primary, key, 10));
    lab.pass(Duration::from_secs(10));
    primary.close().unwrap();
    let primary = copy(&lab).open_seeded(400).unwrap();
    primary.checkpoint().unwrap();
    let source = primary.snapshot_source().unwrap().unwrap();
    let refused = replica.copy_snapshot(&source.description()).unwrap_err();
    assert!(matches!(refused.kind(), ErrorKind::Conflict | ErrorKind::Invalid), "{refused}");
    assert!(values(&replica) == before);

    // Another data set altogether.
    let stranger = Lab::new(settings(Fsync::Always)).open_seeded(9).unwrap();
    let error = lab.open_copy(stranger.data_set().unwrap(), 1).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
}

/// Copies a snapshot together with its log, as a server does.
fn copy_with_log(primary: &Engine, source: &SnapshotSource, replica: &Engine) -> Result<(), ErrorKind> {
    let copy = || {
        let (mut copy, mut bytes) = (replica.copy_snapshot(&source.description())?, Vec::new());
        while let Some((file, offset, _)) = copy.missing() {
            source.read(file, offset, 100_000, &mut bytes)?;
            copy.write(&bytes)?;
        }
        while let Some(after) = copy.missing_log() {
            primary.read_log(after)?.read(&mut bytes, 10_000)?;
            copy.write_log(&bytes)?;
        }
        copy.finish(&|_| {})
    };
    copy().map(drop).map_err(|error| error.kind())
}

/// An outdated replica, and a snapshot of its primary during which several segments were written.
fn behind_a_fuzzy_snapshot() -> (Engine, SnapshotSource, Lab, Engine) {
    let lab = Lab::new(settings(Fsync::Always));
    let (during, components) = (DuringSnapshot::default(), lab.components(7));
    let vfs = wrap(components.vfs.clone(), during.clone());
    let primary = Engine::open(lab.settings.clone(), Components { vfs, ..components }).unwrap();
    (0..10).for_each(|key| put(&primary, key, 100));
    let (replica_lab, replica) = new_replica(&lab, &primary);
    ship(&mut primary.read_log(Position::default()).unwrap(), &replica, 5000);
    put(&primary, 20, 10);
    let (writer, count) = (primary.clone(), 3 * lab.settings.segment_bytes / 1000);
    assert!(during.0.set(Box::new(move || (0..count).for_each(|key| put(&writer, key % 7, 1000)))).is_ok());
    primary.checkpoint().unwrap();
    let source = primary.snapshot_source().unwrap().unwrap();
    (primary, source, replica_lab, replica)
}

/// Regression: the snapshot replaced the old content before its log had arrived, so the loss of the source left nothing.
#[test]
fn after_a_power_cut_at_any_step_of_a_copy_with_its_log_the_replica_can_lead_without_its_source() {
    let (primary, source, lab, replica) = behind_a_fuzzy_snapshot();
    let (old, new, begun) = (values(&replica), values(&primary), lab.disk.op_count());
    copy_with_log(&primary, &source, &replica).unwrap();
    assert!(values(&replica) == new);
    replica.close().unwrap();
    let (mut kept, mut copied) = (0, 0);
    each_power_cut(&lab, begun, |_, label, replica| {
        let is_old = replica.position().wait().unwrap().lsn < source.begin();
        *if is_old { &mut kept } else { &mut copied } += 1;
        replica.promote().unwrap_or_else(|e| panic!("{label}: {e}"));
        assert!(values(&replica) == *if is_old { &old } else { &new }, "{label}");
    });
    assert!(kept > 10 && copied > 10, "kept={kept} copied={copied}");
}

#[test]
fn after_a_power_cut_at_any_step_of_a_copy_with_its_log_the_replica_catches_up() {
    let (primary, source, lab, replica) = behind_a_fuzzy_snapshot();
    let begun = lab.disk.op_count();
    copy_with_log(&primary, &source, &replica).unwrap();
    put(&primary, 30, 10);
    let follow = |replica: &Engine| {
        ship(&mut primary.read_log(replica.position().wait().unwrap()).unwrap(), replica, 5000);
    };
    follow(&replica);
    each_power_cut(&lab, begun, |_, label, replica| {
        // A file may have its length and not its bytes. Then the first attempt deletes it.
        if replica.position().wait().unwrap().lsn < source.begin()
            && copy_with_log(&primary, &source, &replica) == Err(ErrorKind::Corrupt)
        {
            copy_with_log(&primary, &source, &replica).unwrap();
        }
        follow(&replica);
        replica.reload(&|_| {}).unwrap();
        assert!(values(&replica) == values(&primary), "{label}");
    });
}

#[test]
fn a_copy_that_does_not_fit_leaves_the_old_content_and_finishes_when_there_is_room() {
    let (primary, source, lab, replica) = behind_a_fuzzy_snapshot();
    let old = values(&replica);
    for capacity in (0..).step_by(4096) {
        lab.disk.set_capacity(Some(capacity));
        let Err(kind) = copy_with_log(&primary, &source, &replica) else { break };
        assert_eq!(kind, ErrorKind::DiskFull);
        assert!(values(&replica) == old, "capacity={capacity}");
    }
    assert!(values(&copy(&lab).open_replica().unwrap()) == values(&primary));
}

/// An incomplete copy is not a state of the history: it serves no reads and cannot be promoted.
#[test]
fn a_power_cut_at_any_step_of_a_copy_leaves_the_old_content_or_the_new_one() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = busy_primary(&lab);
    let mut random = Random::from_seed([3; 32]);
    (0..60).for_each(|step| change(&primary, &mut random, step));
    let (replica_lab, replica) = new_replica(&lab, &primary);
    ship(&mut primary.read_log(Position::default()).unwrap(), &replica, 3000);
    let old = values(&replica);
    (0..60).for_each(|step| change(&primary, &mut random, step));
    primary.checkpoint().unwrap();
    let source = primary.snapshot_source().unwrap().unwrap();
    let begun = replica_lab.disk.op_count();
    copy_snapshot(&source, &replica, 20_000, || false);
    put(&primary, 1, 10);
    ship(&mut primary.read_log(replica.position().wait().unwrap()).unwrap(), &replica, 3000);
    let new = values(&primary);
    assert!(values(&replica) == new);
    let (mut kept, mut copied) = (0, 0);
    each_power_cut(&replica_lab, begun, |_, label, replica| {
        let position = replica.position().wait().unwrap();
        if position.lsn < source.begin() {
            assert!(values(&replica) == old, "{label}");
            // A file may have its length and not its bytes. Then the copy is deleted, and the next attempt begins again.
            if let Err(kind) = try_copy_snapshot(&source, &replica, 20_000, || false) {
                assert_eq!(kind, ErrorKind::Corrupt, "{label}");
                assert!(values(&replica) == old, "{label}");
                copy_snapshot(&source, &replica, 20_000, || false);
            }
            kept += 1;
        } else {
            copied += 1;
        }
        let position = replica.position().wait().unwrap();
        ship(&mut primary.read_log(position).unwrap(), &replica, 5000);
        assert!(values(&replica) == new, "{label}");
    });
    assert!(kept > 10 && copied > 10, "kept={kept} copied={copied}");
}

#[test]
fn a_copy_is_not_read_and_becomes_no_primary_before_it_comes_to_the_end_of_its_snapshot() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = busy_primary(&lab);
    (0..50).for_each(|key| put(&primary, key, 100));
    let end = primary.checkpoint().unwrap().end;
    let source = primary.snapshot_source().unwrap().unwrap();
    assert!(end > source.begin(), "it was written to while the snapshot was taken");
    let (replica_lab, mut replica) = new_replica(&lab, &primary);
    copy_snapshot(&source, &replica, 5000, || false);
    let mut reader = primary.read_log(replica.position().wait().unwrap()).unwrap();
    let mut frames = Vec::new();
    while replica.position().wait().unwrap().lsn < end {
        assert_eq!(replica.get("k1").wait().unwrap_err().kind(), ErrorKind::Loading);
        assert_eq!(replica.checkpoint().unwrap_err().kind(), ErrorKind::Loading);
        assert_eq!(replica.promote().unwrap_err().kind(), ErrorKind::Loading);
        let kind = replica.snapshot_source().unwrap_err().kind();
        assert_eq!(kind, ErrorKind::Loading, "no other node begins with it");
        replica.close().unwrap();
        assert_eq!(replica_lab.open().unwrap_err().kind(), ErrorKind::Conflict);
        replica = replica_lab.open_replica().unwrap();
        reader.read(&mut frames, 1).unwrap();
        replica.follow(&frames).unwrap();
    }
    primary.sync().wait().unwrap();
    ship(&mut reader, &replica, 5000);
    assert!(values(&replica) == values(&primary));
}

/// Found by the simulation of replicas: closing it panicked, because there was no segment to seal.
#[test]
fn a_replica_is_closed_right_behind_a_copied_snapshot() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    put(&primary, 1, 10);
    let (replica_lab, replica) = new_replica(&lab, &primary);
    ship(&mut primary.read_log(Position::default()).unwrap(), &replica, 5000);
    put(&primary, 2, 10);
    primary.checkpoint().unwrap();
    copy_snapshot(&primary.snapshot_source().unwrap().unwrap(), &replica, 5000, || false);
    replica.close().unwrap();
    assert!(values(&replica_lab.open_replica().unwrap()) == values(&primary));
}

/// Found by the simulation of replicas: an empty copy was promoted, and took the others' data for its own, only older.
#[test]
fn a_copy_that_holds_nothing_becomes_no_primary_of_the_data_set() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    put(&primary, 1, 10);
    let (replica_lab, replica) = new_replica(&lab, &primary);
    assert_eq!(replica.promote().unwrap_err().kind(), ErrorKind::Conflict);
    replica.close().unwrap();
    // Opened as a primary, it is a new data set with its own LSNs.
    let other = replica_lab.open().unwrap();
    assert_ne!(other.data_set().unwrap(), primary.data_set().unwrap());
    let position = primary.position().wait().unwrap();
    assert_eq!(other.read_log(position).unwrap_err().kind(), ErrorKind::Conflict);
}

/// A replica with some content, and a primary that has deleted the log behind it.
fn outdated_replica(lab: &Lab) -> (Engine, Lab, Engine) {
    let primary = lab.open().unwrap();
    (0..50).for_each(|key| put(&primary, key, 100));
    let (replica_lab, replica) = new_replica(lab, &primary);
    ship(&mut primary.read_log(Position::default()).unwrap(), &replica, 5000);
    (0..50).for_each(|key| put(&primary, key, 200));
    primary.checkpoint().unwrap();
    (primary, replica_lab, replica)
}

/// Regression: the copy was deleted as the rest of an interrupted snapshot, and the replica stopped.
#[test]
fn a_replica_may_take_a_snapshot_while_it_copies_one() {
    let lab = Lab::new(settings(Fsync::Always));
    let (primary, _, replica) = outdated_replica(&lab);
    let source = primary.snapshot_source().unwrap().unwrap();
    let mut snapshots = 0;
    copy_snapshot(&source, &replica, 200, || {
        replica.checkpoint().unwrap();
        snapshots += 1;
        false
    });
    assert!(snapshots > 5);
    assert!(values(&replica) == values(&primary));
}

/// Calls a function when a file of a snapshot is written for the first time.
#[derive(Clone, Default)]
struct DuringSnapshot(Arc<OnceLock<Box<dyn Fn() + Send + Sync>>>, Arc<OnceLock<()>>);

impl std::fmt::Debug for DuringSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DuringSnapshot")
    }
}

impl Around for DuringSnapshot {
    fn write_at(
        &self,
        path: &Path,
        inner: &dyn File,
        offset: u64,
        bufs: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        if path.to_str().unwrap().contains("/snap/") && self.1.set(()).is_ok() {
            self.0.get().unwrap()();
        }
        inner.write_at(offset, bufs)
    }
}

/// Regression: the promotion waited for the snapshot, after the old primary had stopped taking writes.
#[test]
fn a_replica_is_promoted_while_it_takes_a_snapshot_and_both_succeed() {
    let lab = Lab::new(settings(Fsync::Always));
    let (_, replica_lab, replica) = outdated_replica(&lab);
    replica.close().unwrap();
    let during = DuringSnapshot::default();
    let components = replica_lab.components(8);
    let vfs = wrap(components.vfs.clone(), during.clone());
    let components = Components { vfs, ..components };
    let replica = Engine::open_replica(lab.settings.clone(), components, None, &|_| {}).unwrap();
    let promoted = replica.clone();
    let promote = move || {
        promoted.promote().unwrap();
        put(&promoted, 1000, 10);
    };
    assert!(during.0.set(Box::new(promote)).is_ok());
    let report = replica.checkpoint().unwrap();
    assert!(report.end > report.begin, "the write came while it was taken");
    let expected = values(&replica);
    assert!(values(&copy(&replica_lab).open_seeded(300).unwrap()) == expected);
}

/// Regression: the next frame had the LSN of the failed promotion, and the log halted.
#[test]
fn a_replica_that_could_not_be_promoted_goes_on_following() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    (0..50).for_each(|key| put(&primary, key, 100));
    let (replica_lab, replica) = new_replica(&lab, &primary);
    let mut reader = primary.read_log(Position::default()).unwrap();
    ship(&mut reader, &replica, 5000);
    replica.close().unwrap();
    // Not even the prepared files of the log are left.
    for (path, _) in replica_lab.disk.tree() {
        if path.extension().is_some_and(|ending| ending == "spare" || ending == "used") {
            assert!(replica_lab.disk.remove(path));
        }
    }
    replica_lab.disk.set_capacity(Some(0));
    let replica = replica_lab.open_replica().unwrap();
    assert_eq!(replica.promote().unwrap_err().kind(), ErrorKind::DiskFull);
    replica_lab.disk.set_capacity(None);
    (0..50).for_each(|key| put(&primary, key, 200));
    ship(&mut reader, &replica, 5000);
    assert!(values(&replica) == values(&primary));
    replica.promote().unwrap();
    put(&replica, 1, 10);
}

/// Regression: the statistics waited for the lock of the policy until everything was loaded.
#[test]
fn the_policy_can_be_asked_for_while_a_copy_is_loaded() {
    let lab = Lab::new(settings(Fsync::Always));
    let (primary, _, replica) = outdated_replica(&lab);
    let source = primary.snapshot_source().unwrap().unwrap();
    let mut copy = replica.copy_snapshot(&source.description()).unwrap();
    write_all(&source, &mut copy);
    let asked = OnceLock::new();
    copy.finish(&|_| {
        asked.get_or_init(|| replica.eviction());
    })
    .unwrap();
    assert_eq!(asked.get(), Some(&Eviction::default()));
}

#[test]
fn a_stop_does_not_wait_until_a_copy_is_loaded() {
    let lab = Lab::new(settings(Fsync::Always));
    let (primary, replica_lab, replica) = outdated_replica(&lab);
    let source = primary.snapshot_source().unwrap().unwrap();
    let mut copy = replica.copy_snapshot(&source.description()).unwrap();
    write_all(&source, &mut copy);
    let stopped = std::thread::scope(|scope| {
        let closing = OnceLock::new();
        let loaded = copy.finish(&|_| {
            closing.get_or_init(|| scope.spawn(|| replica.close()));
            while replica.copy_snapshot(&source.description()).unwrap_err().kind() != ErrorKind::Closed {
                std::thread::yield_now();
            }
        });
        closing.into_inner().unwrap().join().unwrap().unwrap();
        loaded
    });
    assert_eq!(stopped.unwrap_err().kind(), ErrorKind::Closed);
    let replica = replica_lab.open_replica().unwrap();
    assert!(values(&replica) == values(&primary));
}

/// Regression: at the end of the old log, where the new one continues after the snapshot, a reader reported damage.
#[test]
fn readers_of_a_replica_are_told_when_its_log_goes_on_behind_a_copied_snapshot() {
    let lab = Lab::new(Settings { replica_log_bytes: 0, ..settings(Fsync::Always) });
    let (primary, replica_lab, replica) = outdated_replica(&lab);
    replica.close().unwrap();
    let keeps_log = Settings { replica_log_bytes: 1 << 30, ..lab.settings.clone() };
    let replica = lab_on(replica_lab.disk.clone(), &lab.clock, &keeps_log).open_replica().unwrap();
    let old = replica.position().wait().unwrap();
    let mut reader = replica.read_log(old).unwrap();
    let source = primary.snapshot_source().unwrap().unwrap();
    copy_snapshot(&source, &replica, 5000, || false);
    let mut frames = Vec::new();
    assert_eq!(reader.read(&mut frames, 1000).unwrap_err().kind(), ErrorKind::Pruned);
    assert_eq!(
        replica.read_log(old).and_then(|mut log| log.read(&mut frames, 1000)).unwrap_err().kind(),
        ErrorKind::Pruned
    );
    let end = replica.position().wait().unwrap();
    assert_eq!(replica.read_log(end).unwrap_err().kind(), ErrorKind::Loading, "there is no frame yet");
    put(&primary, 1, 10);
    ship(&mut primary.read_log(end).unwrap(), &replica, 5000);
    assert!(!log(&replica, end).is_empty());
}
