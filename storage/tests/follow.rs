//! A replica takes the frames of its primary: the same bytes in its log, the same entries for its readers, a prefix
//! after any crash.

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_storage::{
    Action, Background, BatchOp, Components, Condition, Engine, ErrorKind, Expiry, Fsync, Key, Settings,
    UnixMillis, Write,
    internal::{
        LogReader, Position,
        format::{
            checksum::{Salt, crc32},
            frame::{Header, Kind},
            payload::Mark,
        },
        lsn::LogPosition,
        offline::Directory,
        random::Random,
        sim::{choice::Choice, clock::SimClock, disk::SimDisk},
    },
};

use crate::lab::{DIR, Lab, seed_bytes, seeds, small, values};

pub fn lab_on(disk: SimDisk, clock: &SimClock, settings: &Settings) -> Lab {
    Lab { disk, clock: clock.clone(), settings: settings.clone() }
}

pub fn settings(fsync: Fsync) -> Settings {
    Settings { first_segment_bytes: 16 << 10, ..small(fsync) }
}

/// A copy of the disk as it is now, from which a replica begins.
pub fn copy(lab: &Lab) -> Lab {
    lab_on(lab.disk.image(lab.disk.op_count(), &Choice::None), &lab.clock, &lab.settings)
}

/// Opens everything that a power cut can leave of a replica, from the disk operation `begun` on. Passes the number of the
/// operation, a label for messages and the replica to `check`.
pub fn each_power_cut(lab: &Lab, begun: u64, mut check: impl FnMut(u64, &str, Engine)) {
    for point in lab.disk.crash_points().filter(|point| point.k() >= begun) {
        for choice in [Choice::None, Choice::All, Choice::Seeded(point.k())] {
            let label = format!("cut at {} {choice}", point.k());
            let image = lab_on(point.image(&choice), &lab.clock, &lab.settings);
            let replica = image.open_replica_seeded(200).unwrap_or_else(|e| panic!("{label}: {e}"));
            check(point.k(), &label, replica);
        }
    }
}

pub fn put(engine: &Engine, key: u64, len: usize) {
    let value = vec![key as u8; len];
    engine.put(format!("k{}", key % 50).as_str(), Write::new(&value)).unwrap().wait().unwrap();
}

/// A random change of any kind.
pub fn change(engine: &Engine, random: &mut Random, step: u64) {
    let mut below = |n: u64| random.next_u64() % n;
    let key = format!("k{}", below(50));
    match below(12) {
        0 => {
            engine.delete(key.as_str(), Condition::Always, None).unwrap().wait().unwrap();
        }
        1 => {
            let expiry = Expiry::In(Duration::from_secs(below(20)) + Duration::from_secs(1));
            engine.touch(key.as_str(), expiry, Condition::Always, None).unwrap().wait().unwrap();
        }
        2 => {
            let names = [key, "both".to_owned()];
            let value = step.to_le_bytes();
            let ops = names.each_ref().map(|name| BatchOp {
                key: Key::from(name.as_str()),
                action: Action::Put(Write::new(&value)),
            });
            engine.batch(&ops, None).unwrap().wait().unwrap();
        }
        3 if below(10) == 0 => {
            engine.flush(None, None).unwrap().wait().unwrap();
        }
        4 => engine.step().unwrap(),
        5 if below(5) == 0 => put(engine, step, 15_000),
        6 if below(5) == 0 => {
            engine.set_config(&step.to_le_bytes(), None).unwrap().wait().unwrap();
        }
        _ => put(engine, step, below(600) as usize),
    }
}

/// Ships the durable frames, in pieces.
pub fn ship(reader: &mut LogReader, replica: &Engine, bytes_max: usize) {
    let mut frames = Vec::new();
    loop {
        reader.read(&mut frames, bytes_max).unwrap();
        if frames.is_empty() {
            return;
        }
        assert_eq!(replica.follow(&frames).unwrap(), reader.position());
    }
}

pub fn log(engine: &Engine, after: Position) -> Vec<u8> {
    let (mut all, mut piece) = (Vec::new(), Vec::new());
    let mut reader = engine.read_log(after).unwrap();
    while reader.read(&mut piece, 10_000).is_ok() && !piece.is_empty() {
        all.extend_from_slice(&piece);
    }
    all
}

#[test]
fn a_replica_has_the_entries_and_the_log_of_its_primary_through_restarts_and_snapshots_of_both() {
    for seed in seeds(20) {
        let mut random = Random::from_seed(seed_bytes(seed));
        let fsync = [Fsync::Always, Fsync::Interval][seed as usize % 2];
        let mut lab = Lab::new(settings(fsync));
        let mut primary = lab.open().unwrap();
        put(&primary, 1, 10);
        let mut replica_lab = copy(&lab);
        let mut replica = replica_lab.open_replica_seeded(100).unwrap();
        for step in 0..400 {
            change(&primary, &mut random, step);
            lab.pass(Duration::from_millis(300));
            match random.next_u64() % 60 {
                0..10 => {
                    primary.sync().wait().unwrap();
                    let mut reader = primary.read_log(replica.position().wait().unwrap()).unwrap();
                    ship(&mut reader, &replica, 1 + (random.next_u64() % 8000) as usize);
                    assert!(values(&replica) == values(&primary), "seed={seed} step={step}");
                    replica.check();
                }
                10 => drop(replica.checkpoint().unwrap()),
                11 => {
                    if seed % 3 == 0 {
                        replica.close().unwrap();
                    }
                    replica_lab = copy(&replica_lab);
                    replica = replica_lab.open_replica_seeded(100 + step).unwrap();
                }
                12 => {
                    primary.close().unwrap();
                    lab = copy(&lab);
                    primary = lab.open_seeded(step).unwrap();
                }
                _ => {}
            }
        }
        primary.sync().wait().unwrap();
        let begin = replica.position().wait().unwrap();
        ship(&mut primary.read_log(begin).unwrap(), &replica, 5000);
        assert!(log(&replica, begin) == log(&primary, begin), "seed={seed}: the same bytes");
        // The replica takes over from the primary.
        let before = values(&primary);
        replica.promote().unwrap();
        assert!(values(&replica) == before);
        put(&replica, 1, 10);
    }
}

#[test]
fn a_power_cut_at_any_step_of_a_replica_leaves_a_prefix_from_which_it_goes_on() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    put(&primary, 1, 10);
    let replica_lab = copy(&lab);
    let replica = replica_lab.open_replica_seeded(100).unwrap();
    let (begun, mut random) = (replica_lab.disk.op_count(), Random::from_seed([1; 32]));
    // The disk operation after which a position was returned, and that position.
    let mut told = Vec::new();
    for step in 0..60 {
        change(&primary, &mut random, step);
        if step % 6 == 0 {
            ship(&mut primary.read_log(replica.position().wait().unwrap()).unwrap(), &replica, 2000);
            told.push((replica_lab.disk.op_count(), replica.position().wait().unwrap().lsn));
        }
    }
    let expected = values(&primary);
    each_power_cut(&replica_lab, begun, |k, label, replica| {
        let position = replica.position().wait().unwrap();
        let least = told.iter().take_while(|(told_at, _)| *told_at <= k).last();
        assert!(least.is_none_or(|(_, lsn)| position.lsn >= *lsn), "{label}");
        ship(&mut primary.read_log(position).unwrap(), &replica, 5000);
        assert!(values(&replica) == expected, "{label}");
    });
}

#[test]
fn frames_that_do_not_belong_here_are_refused_and_those_before_them_are_taken() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    put(&primary, 1, 10);
    let replica = copy(&lab).open_replica_seeded(100).unwrap();
    let begin = replica.position().wait().unwrap();
    (10..20).for_each(|key| put(&primary, key, 100));
    let frames = log(&primary, begin);
    let one = frames.len() / 10;

    let mut damaged = frames.clone();
    damaged[3 * one + 60] ^= 1;
    assert_eq!(replica.follow(&damaged).unwrap_err().kind(), ErrorKind::Corrupt);
    assert_eq!(replica.position().wait().unwrap().lsn.0, begin.lsn.0 + 3);
    // Again from the beginning, or with a gap.
    for wrong in [&frames[..], &frames[4 * one..]] {
        assert_eq!(replica.follow(wrong).unwrap_err().kind(), ErrorKind::Conflict);
    }
    replica.follow(&frames[3 * one..]).unwrap();
    assert!(values(&replica) == values(&primary));

    // With the right checksums, but never written by a primary: a Mark, and a frame from before the last one.
    let position = replica.position().wait().unwrap();
    let dir = Directory::open(Arc::new(lab.disk.clone()), Path::new(DIR)).unwrap();
    let salt = Salt(dir.manifest().salt);
    let mark = Mark { run_id: [0; 16], durable: LogPosition::default(), wall: lab.clock_wall() }.encode();
    let flush = [0, 0];
    for (kind, lsn, ts, payload) in [
        (Kind::Mark, position.lsn.0, lab.clock_wall(), &mark[..]),
        (Kind::Flush, position.lsn.0 + 1, UnixMillis(1), &flush[..]),
    ] {
        let header = Header { kind, lsn, prev: position.crc, ts };
        let mut frame = header.encode(payload.len(), crc32(&[payload]), salt).to_vec();
        frame.extend_from_slice(payload);
        frame.resize(frame.len().next_multiple_of(8), 0);
        assert_eq!(replica.follow(&frame).unwrap_err().kind(), ErrorKind::Conflict, "{kind:?}");
    }

    // Two primaries: neither follows the other.
    replica.promote().unwrap();
    assert_eq!(replica.follow(&frames).unwrap_err().kind(), ErrorKind::Invalid);
    let other = copy(&lab).open_replica_seeded(300).unwrap();
    put(&replica, 1, 10);
    put(&primary, 1, 10);
    other.follow(&log(&primary, other.position().wait().unwrap())).unwrap();
    assert_eq!(replica.read_log(other.position().wait().unwrap()).unwrap_err().kind(), ErrorKind::Conflict);
}

/// What arrives together in more than a mebibyte is synced and prepared at the same time, by two threads.
#[test]
fn a_replica_that_catches_up_has_what_its_primary_has_also_behind_a_flush() {
    let lab = Lab::new(settings(Fsync::Always));
    let primary = lab.open().unwrap();
    let replica_lab = copy(&lab);
    let components = Components { background: Background::Threads, ..replica_lab.components(7) };
    let replica = Engine::open_replica(replica_lab.settings.clone(), components, None, &|_| {}).unwrap();
    (0..700).for_each(|key| put(&primary, key, 1000));
    primary.flush(None, None).unwrap().wait().unwrap();
    (10..1000).for_each(|key| put(&primary, key, 1000));
    primary.delete("k20", Condition::Always, None).unwrap().wait().unwrap();
    let (mut frames, mut some) = (Vec::new(), Vec::new());
    let mut reader = primary.read_log(replica.position().wait().unwrap()).unwrap();
    while reader.position().lsn < primary.position().wait().unwrap().lsn {
        reader.read(&mut some, 1 << 20).unwrap();
        frames.append(&mut some);
    }
    assert!(frames.len() > 1 << 20);
    replica.follow(&frames).unwrap();
    assert!(values(&replica) == values(&primary) && values(&replica).len() == 49);
    replica.close().unwrap();
}
