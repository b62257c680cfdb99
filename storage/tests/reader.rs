//! Following a log while it is written, snapshots are taken and the engine is killed: every durable frame comes once,
//! in order, as it is on the disk.

use std::{ops::ControlFlow, path::Path, sync::Arc, time::Duration};

use emberkeep_storage::{
    Components, Engine, ErrorKind, Fsync, Key, Lsn, Settings, Write,
    internal::{
        LogReader, Position,
        format::{checksum::Salt, frame},
        offline::{Directory, Op, Payload, walk::walk},
        random::Random,
        sim::disk::SimDisk,
    },
};

use crate::lab::{DIR, Lab, seed_bytes, seeds, small};

/// Reads everything that is available now, in pieces of about `bytes_max`.
fn rest(reader: &mut LogReader, bytes_max: usize) -> Vec<u8> {
    let (mut all, mut buffer) = (Vec::new(), Vec::new());
    loop {
        reader.read(&mut buffer, bytes_max).unwrap();
        if buffer.is_empty() {
            return all;
        }
        all.extend_from_slice(&buffer);
    }
}

fn directory(disk: &SimDisk) -> Directory {
    Directory::open(Arc::new(disk.clone()), Path::new(DIR)).unwrap()
}

/// The frames that the files hold: LSN and checksum of each, without Marks.
fn on_disk(disk: &SimDisk) -> Vec<(u64, u32)> {
    let mut frames = Vec::new();
    let mut take = |seen: &emberkeep_storage::internal::offline::walk::Seen<'_>| {
        if seen.frame.header.kind.is_replicated() {
            frames.push((seen.frame.header.lsn, seen.frame.header_crc));
        }
        ControlFlow::Continue(())
    };
    walk(&directory(disk), &mut take, &|_, _| {}).unwrap();
    frames
}

/// The LSN and the checksum of each frame that a reader has returned. The bytes must be whole frames.
fn in_bytes(mut bytes: &[u8], salt: Salt) -> Vec<(u64, u32)> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let frame = frame::decode(bytes, salt).expect("whole frames");
        frames.push((frame.header.lsn, frame.header_crc));
        bytes = &bytes[frame.disk_len()..];
    }
    frames
}

fn salt(disk: &SimDisk) -> Salt {
    Salt(directory(disk).manifest().salt)
}

fn put(engine: &Engine, key: u64, len: usize) {
    let value = vec![key as u8; len];
    engine.put(format!("k{key}").as_str(), Write::new(&value)).unwrap().wait().unwrap();
}

#[test]
fn every_frame_comes_once_and_in_order_through_rotations_snapshots_kills_and_new_readers() {
    for seed in seeds(30) {
        let mut random = Random::from_seed(seed_bytes(seed));
        let mut below = |n: u64| random.next_u64() % n;
        let settings = small([Fsync::Always, Fsync::Interval, Fsync::Never][seed as usize % 3]);
        let mut lab = Lab::new(settings);
        let mut engine = lab.open().unwrap();
        let mut reader = engine.read_log(Position::default()).unwrap();
        let mut read = Vec::new();
        for step in 0..300 {
            match below(40) {
                0 => drop(engine.checkpoint().unwrap()),
                1 => engine.idle().unwrap(),
                // Another reader continues where this one is.
                2..6 => reader = engine.read_log(reader.position()).unwrap(),
                6 if read.len() < 20_000 => {
                    // Killed. What a reader has was durable, so it is in the history of the next run, too.
                    engine.sync().wait().unwrap();
                    read.extend(rest(&mut reader, 1000));
                    let position = reader.position();
                    drop(reader);
                    lab = Lab { disk: lab.disk.after_kill(), clock: lab.clock, settings: lab.settings };
                    engine = lab.open_seeded(step).unwrap();
                    reader = engine.read_log(position).unwrap();
                }
                7..12 => read.extend(rest(&mut reader, below(3000) as usize)),
                12 => put(&engine, step, 12_000 + below(9000) as usize),
                _ => put(&engine, step, below(400) as usize),
            }
        }
        engine.sync().wait().unwrap();
        read.extend(rest(&mut reader, 500));
        assert_eq!(reader.position().lsn, engine.stats().appended);
        let frames = in_bytes(&read, salt(&lab.disk));
        assert!(frames.is_sorted_by(|a, b| a.0 < b.0), "seed={seed}");
        let there = on_disk(&lab.disk);
        let behind =
            frames.iter().position(|frame| *frame == there[0]).expect("it has read all that is there");
        assert!(frames[behind..] == there, "seed={seed}");
    }
}

#[test]
fn what_is_not_durable_is_not_read() {
    let lab = Lab::new(small(Fsync::Interval));
    let engine = lab.open().unwrap();
    let mut reader = engine.read_log(Position::default()).unwrap();
    rest(&mut reader, 1000);
    let before = reader.position();
    put(&engine, 1, 100);
    assert!(rest(&mut reader, 1000).is_empty(), "the operating system has it, the disk may not");
    engine.sync().wait().unwrap();
    assert!(!rest(&mut reader, 1000).is_empty());
    assert_eq!(reader.position().lsn, before.lsn.next());
}

#[test]
fn a_reader_begins_behind_any_frame_of_its_history_and_behind_no_other() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    (0..150).for_each(|key| put(&engine, key, 300));
    let mut reader = engine.read_log(Position::default()).unwrap();
    let (mut positions, mut buffer) = (vec![reader.position()], Vec::new());
    while reader.read(&mut buffer, 1).is_ok() && !buffer.is_empty() {
        positions.push(reader.position());
    }
    assert_eq!(
        positions.len() as u64,
        engine.stats().appended.0 + 1,
        "with so short a buffer it is one at a time"
    );
    let whole = rest(&mut engine.read_log(Position::default()).unwrap(), 100_000);
    for position in &positions {
        let behind = rest(&mut engine.read_log(*position).unwrap(), 100_000);
        assert!(whole.ends_with(&behind));
        assert_eq!(
            in_bytes(&behind, salt(&lab.disk)).len() as u64,
            engine.stats().appended.0 - position.lsn.0
        );
    }
    let known = positions[70];
    for other in [
        Position { crc: known.crc ^ 1, ..known },
        Position { run: [9; 16], ..known },
        Position { lsn: Lsn(1000), ..known },
        Position { lsn: known.lsn.next(), ..known },
    ] {
        assert_eq!(engine.read_log(other).unwrap_err().kind(), ErrorKind::Conflict, "{other:?}");
    }
}

#[test]
fn the_log_is_kept_for_a_reader_unless_the_disk_is_nearly_full() {
    for (free, is_kept) in [(1 << 30, true), (150 << 10, false)] {
        let lab = Lab::new(small(Fsync::Always));
        let engine = lab.open().unwrap();
        let mut reader = engine.read_log(Position::default()).unwrap();
        let segments = || lab.files("wal").iter().filter(|(name, _)| name.ends_with(".wal")).count();
        (0..200).for_each(|key| put(&engine, key, 300));
        let before = segments();
        let used: u64 = lab.disk.tree().iter().map(|(_, len)| len).sum();
        lab.disk.set_capacity(Some(used + free));
        let report = engine.checkpoint().unwrap();
        let mut buffer = Vec::new();
        if is_kept {
            assert_eq!((report.pruned_segments, segments()), (0, before));
            assert_eq!(
                in_bytes(&rest(&mut reader, 5000), salt(&lab.disk)).len() as u64,
                engine.stats().appended.0
            );
        } else {
            assert!(report.pruned_segments > 0);
            let error = loop {
                match reader.read(&mut buffer, 5000) {
                    Ok(()) => assert!(!buffer.is_empty(), "it never comes to the end"),
                    Err(e) => break e,
                }
            };
            assert_eq!(error.kind(), ErrorKind::Pruned);
        }
        let position = reader.position();
        drop(reader);
        put(&engine, 1, 10);
        engine.checkpoint().unwrap();
        assert!(segments() <= 2, "a hold ends with its reader");
        let error = engine.read_log(Position::default()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Pruned);
        // If the log is pruned, the runs still tell the histories apart.
        if !is_kept {
            assert_eq!(engine.read_log(position).unwrap_err().kind(), ErrorKind::Pruned);
        }
        let foreign = Position { run: [9; 16], ..position };
        assert_eq!(engine.read_log(foreign).unwrap_err().kind(), ErrorKind::Conflict);
    }
}

#[test]
fn damage_under_a_reader_is_reported_with_its_place_and_nothing_behind_it_is_read() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    (0..100).for_each(|key| put(&engine, key, 300));
    let segment = Path::new(DIR).join("wal").join(&lab.files("wal")[1].0);
    let mut bytes = lab.disk.read_file(&segment).unwrap();
    bytes[9000] ^= 1;
    lab.disk.write_file(&segment, &bytes);
    let mut reader = engine.read_log(Position::default()).unwrap();
    let (mut buffer, mut last) = (Vec::new(), Lsn::ZERO);
    let error = loop {
        match reader.read(&mut buffer, 2000) {
            Ok(()) => last = reader.position().lsn,
            Err(e) => break e,
        }
    };
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    let place = error.place().unwrap();
    assert_eq!((place.file.as_path(), place.lsns), (&*segment, Some((last.0 + 1, engine.stats().durable.0))));
    assert!((8000..=9000).contains(&place.offset), "{error}");
}

/// With threads, on a real disk: a reader that waits for frames sees all of them while others write.
#[test]
fn a_reader_follows_writers_that_do_not_wait_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { data_dir: dir.path().join("data"), ..small(Fsync::Always) };
    let engine = Engine::open(settings, Components::os().unwrap()).unwrap();
    let mut reader = engine.read_log(Position::default()).unwrap();
    let last = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..4)
            .map(|writer| {
                let engine = &engine;
                scope.spawn(move || {
                    for key in 0..200 {
                        let value = [7; 200];
                        while let Err(e) = engine.put(format!("{writer}/{key}").as_str(), Write::new(&value))
                        {
                            assert_eq!(e.kind(), ErrorKind::Overloaded);
                            std::thread::sleep(Duration::from_millis(1));
                        }
                    }
                })
            })
            .collect();
        let (mut buffer, mut next) = (Vec::new(), 1);
        while next <= 801 {
            crate::lab::block_on(reader.ready()).unwrap();
            reader.read(&mut buffer, 3000).unwrap();
            assert!(!buffer.is_empty(), "it was ready");
            next = reader.position().lsn.0 + 1;
        }
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        next
    });
    assert_eq!(Lsn(last - 1), engine.stats().appended);
    engine.close().unwrap();
}

/// How a feed begins if the log is pruned: the position, all entries, then the changes since.
#[test]
fn behind_the_position_of_a_scan_the_log_has_what_is_newer() {
    let lab = Lab::new(small(Fsync::Always));
    let engine = lab.open().unwrap();
    (0..100).for_each(|key| put(&engine, key, 300));
    engine.checkpoint().unwrap();
    let position = engine.position().wait().unwrap();
    assert_eq!(position.lsn, engine.stats().appended);
    let mut reader = engine.read_log(position).unwrap();
    assert!(rest(&mut reader, 1000).is_empty());
    put(&engine, 7, 10);
    let bytes = rest(&mut reader, 1000);
    let frames: Vec<_> = reader.frames(&bytes).collect();
    let Payload::Op(Op::Put(found)) = frames[0].1 else { panic!("{frames:?}") };
    assert_eq!((frames.len(), found.key, found.value), (1, Key::from("k7"), &[7; 10][..]));
    assert_eq!(reader.position(), engine.position().wait().unwrap());
}

#[test]
fn without_a_log_there_is_nothing_to_read() {
    let settings = Settings { fsync: Fsync::Off, ..small(Fsync::Always) };
    let engine = Engine::open(settings, Components::os().unwrap()).unwrap();
    assert_eq!(engine.read_log(Position::default()).unwrap_err().kind(), ErrorKind::Invalid);
}

#[test]
fn a_reader_that_waits_is_told_when_the_engine_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { data_dir: dir.path().join("data"), ..small(Fsync::Always) };
    let engine = Engine::open(settings, Components::os().unwrap()).unwrap();
    put(&engine, 1, 10);
    let mut reader = engine.read_log(Position::default()).unwrap();
    rest(&mut reader, 1000);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| crate::lab::block_on(reader.ready()));
        std::thread::sleep(Duration::from_millis(50));
        engine.close().unwrap();
        assert_eq!(waiting.join().unwrap().unwrap_err().kind(), ErrorKind::Closed);
    });
}

#[test]
fn a_position_is_read_back_from_its_text_and_nothing_else_is() {
    let position = Position { lsn: Lsn((3 << 44) + 7), crc: 0xab, run: [9; 16] };
    assert_eq!(position.to_string(), format!("52776558133255,000000ab,{}", "09".repeat(16)));
    assert_eq!(position.to_string().parse::<Position>().unwrap(), position);
    for wrong in ["", "1", "1,2", "1,2,3,4", "x,2,3", "1,100000000,3", "-1,2,3"] {
        assert_eq!(wrong.parse::<Position>().unwrap_err().kind(), ErrorKind::Invalid, "{wrong}");
    }
}
