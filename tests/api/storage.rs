//! The wrappers of the storage crate.

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_storage::{
    Engine, ErrorKind, Fsync, Level, Lsn, PutOutcome, UnixMillis, Write,
    clock::Timeline,
    format::{checksum::Salt, frame::Kind},
    halt::Halt,
    manifest::ManifestStore,
    sim::{
        clock::SimClock,
        disk::SimDisk,
        faults::{Call, Effect, Errno, Fault},
    },
    vfs::Vfs,
    wal::{
        Config, Tail, Wal,
        recover::{Source, recover},
    },
};

use super::{DATA_DIR, components, settings};

fn open(disk: &SimDisk, fsync: Fsync) -> Engine {
    Engine::open_with(settings(fsync), components(disk, &SimClock::new()), &|_| ()).unwrap()
}

fn put(engine: &Engine, level: Level) -> (PutOutcome, Lsn, Level) {
    engine.put(b"k", Write { level: Some(level), ..Write::new(b"v") }).unwrap().into_parts()
}

#[test]
fn a_write_and_its_reader_wait_until_commit_here() {
    let engine = open(&SimDisk::new(), Fsync::Always);
    let (outcome, lsn, level) = put(&engine, Level::Disk);
    assert_eq!((outcome, level), (PutOutcome::Created, Level::Disk));
    let (entry, waits_for) = engine.get(b"k").into_parts();
    assert_eq!((entry.unwrap().version(), waits_for), (lsn.0, Some(lsn)));
    assert!(!engine.has_reached(lsn, level));

    engine.commit_here(lsn).unwrap();
    assert!(engine.has_reached(lsn, level));
    assert_eq!(engine.get(b"k").into_parts().1, None);
    assert_eq!(engine.put(b"k", Write::new(b"v")).unwrap().term(), 0);
}

#[test]
fn write_here_does_not_sync_but_commit_here_and_reached_do() {
    let disk = SimDisk::new();
    let engine = open(&disk, Fsync::Never);
    assert_eq!(put(&engine, Level::Memory).2, Level::Memory);
    let (_, lsn, level) = put(&engine, Level::Os);
    assert_eq!(level, Level::Os);
    assert!(engine.write_here(lsn).unwrap());
    assert!(!engine.write_here(lsn.next()).unwrap());
    assert!(engine.stats().durable < lsn);

    engine.commit_here(lsn).unwrap();
    assert_eq!(engine.stats().durable, lsn);
    let (_, lsn, _) = put(&engine, Level::Os);
    engine.reached(lsn, Level::Disk).wait().unwrap();
    assert_eq!(engine.stats().durable, lsn);
}

#[test]
fn commit_here_reports_a_failed_disk_every_time() {
    let disk = SimDisk::new();
    let engine = open(&disk, Fsync::Always);
    let (_, lsn, _) = put(&engine, Level::Disk);
    disk.arm(Fault::next(Call::Write, Effect::Fail(Errno::IO)));
    for _ in 0..2 {
        assert_eq!(engine.commit_here(lsn).unwrap_err().kind(), ErrorKind::Halted);
    }
}

#[test]
fn settle_rewrites_the_last_segment_after_a_kill() {
    let disk = SimDisk::new();
    let engine = open(&disk, Fsync::Always);
    engine.commit_here(put(&engine, Level::Disk).1).unwrap();
    let disk = disk.after_kill();
    let (vfs, data_dir): (Arc<dyn Vfs>, _) = (Arc::new(disk.clone()), Path::new(DATA_DIR));
    let (store, _) = ManifestStore::load(&vfs, data_dir).unwrap().unwrap();
    let source = Source { vfs: &*vfs, data_dir, manifest: store.current() };
    let mut found = recover(source, &mut |_, _| (), &|_, _| ()).unwrap();
    let renames = disk.calls(Call::Rename);
    found.settle(&*vfs, data_dir).unwrap();
    assert_eq!(disk.calls(Call::Rename), renames + 1);
    assert_eq!(recover(source, &mut |_, _| (), &|_, _| ()).unwrap().tail, found.tail);
}

#[test]
fn a_log_reports_its_term_and_a_full_disk() {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/wal")).unwrap();
    let config = Config {
        vfs: Arc::new(disk.clone()),
        clock: Arc::new(SimClock::new()),
        data_dir: "/".into(),
        dataset_id: [1; 16],
        salt: Salt(1),
        run_id: [2; 16],
        fsync: Fsync::Always,
        fsync_interval: Duration::from_secs(1),
        segment_bytes: 1 << 20,
        first_segment_bytes: 1 << 20,
        staging_bytes: 1 << 20,
        manual: true,
        halt: Halt::default(),
    };
    let tail = Tail { lsn: 3 << 44 | 1, ..Tail::default() };
    let wal = Wal::open(config, tail, None, Vec::new()).unwrap();
    assert_eq!((wal.term(), wal.disk_full()), (3, false));

    disk.set_capacity(Some(0));
    assert!(matches!(wal.prepare_step().unwrap_err().kind(), ErrorKind::Full));
    assert!(wal.disk_full());
}

#[test]
fn the_first_frame_of_a_run_matches_its_old_name() {
    assert!(matches!(Kind::RunStart, Kind::TermStart));
}

#[test]
fn the_clone_of_a_timeline_continues_its_time() {
    let clock = SimClock::at(UnixMillis(1000));
    let timeline = Timeline::start(Arc::new(clock.clone()), UnixMillis(5000));
    clock.advance(Duration::from_secs(1));
    assert_eq!([timeline.clone().now(), timeline.now()], [UnixMillis(6000); 2]);
}
