//! How much memory a start takes: the limit and a constant, whatever the data directory holds.
//!
//! The data is written by the engine in this process, and the real binary starts over it.

use std::{path::Path, thread};

use emberkeep_storage::{Components, Engine, ErrorKind, Fsync, Settings, Write};

use crate::support::{Node, book::noise, budget, size::sized};

const MIB: u64 = 1 << 20;
/// Limit of the server that wrote the data.
const LIMIT: u64 = 64 * MIB;
/// Memory that a start may take beyond the limit and that of an empty server: changes in flight, and one log segment.
const CONSTANT: u64 = 48 * MIB;

/// Small segments, so that the one that is being read is a small part of the measured memory.
fn settings(data_dir: &Path) -> Settings {
    Settings {
        fsync: Fsync::Never,
        max_bytes: Some(LIMIT),
        segment_bytes: 8 * MIB,
        checkpoint_bytes: 1 << 40,
        max_replay_bytes: 1 << 40,
        checkpoint_bytes_per_sec: 16 * MIB,
        compress: None,
        ..Settings::new(data_dir)
    }
}

/// Writes `bytes` bytes of values under new keys. They are noise: a snapshot of them takes its time.
fn write(engine: &Engine, from: u64, bytes: u64, value_len: usize) {
    let mut value = noise(1, value_len);
    for number in from..from + bytes / value_len as u64 {
        value[..8].copy_from_slice(&number.to_le_bytes());
        loop {
            match engine.put(&format!("key-{number:016}")[..], Write::new(&value)) {
                Ok(_) => break,
                Err(e) if e.kind() == ErrorKind::Overloaded => engine.ready(value_len).wait().unwrap(),
                Err(e) => panic!("{e}"),
            }
        }
    }
}

/// Returns the peak memory of the binary when it serves this data, in bytes.
#[track_caller]
fn peak_of_a_start(node: &mut Node, max_memory: &str) -> u64 {
    node.set_flags(&["--max-memory", max_memory]).serve();
    let peak = node.process().memory("VmHWM").unwrap();
    node.kill();
    eprintln!("max_memory={max_memory} peak={} MiB", peak / MIB);
    peak
}

/// Regression: a start took memory for everything in the log, also for entries that had been evicted long ago.
#[test]
fn a_start_takes_no_more_than_the_limit_and_a_constant_whatever_the_size_of_the_values() {
    budget::reserve(4);
    let empty = peak_of_a_start(&mut Node::new(&[]), "64MiB");
    for value_len in [sized(2000, 200), 40_000, 2_000_000] {
        let mut node = Node::new(&[]);
        let engine = Engine::open(settings(&node.data_dir), Components::os().unwrap()).unwrap();
        write(&engine, 0, sized(3, 5) * LIMIT, value_len);
        engine.close().unwrap();
        let same = peak_of_a_start(&mut node, "64MiB");
        assert!(same <= LIMIT + empty + CONSTANT, "value_len={value_len} peak={same}");
        let lower = peak_of_a_start(&mut node, "16MiB");
        assert!(
            lower <= LIMIT / 4 + empty + CONSTANT,
            "value_len={value_len} peak={lower} with a lower limit"
        );
    }
}

/// The log after a snapshot begins before it. Regression: entries that were written and evicted while the snapshot was taken
/// were loaded again for a while.
#[test]
fn what_was_evicted_while_a_snapshot_was_taken_takes_no_memory_at_a_start() {
    budget::reserve(4);
    let mut node = Node::new(&[]);
    let engine = Engine::open(settings(&node.data_dir), Components::os().unwrap()).unwrap();
    write(&engine, 0, LIMIT, 40_000);
    thread::scope(|scope| {
        let snapshot = scope.spawn(|| engine.checkpoint().unwrap());
        // Enough to matter, not enough to fill the disk.
        for part in 1..=5 * LIMIT / MIB {
            if snapshot.is_finished() {
                break;
            }
            write(&engine, part << 32, MIB, 40_000);
        }
    });
    let items = engine.stats().items;
    engine.close().unwrap();
    let (empty, peak) = (peak_of_a_start(&mut Node::new(&[]), "64MiB"), peak_of_a_start(&mut node, "64MiB"));
    assert!(peak <= LIMIT + empty + CONSTANT, "peak={peak}");
    let engine = Engine::open(settings(&node.data_dir), Components::os().unwrap()).unwrap();
    assert!(engine.recovery().replayed_bytes > 2 * LIMIT, "too little was written meanwhile");
    assert_eq!((engine.recovery().evicted, engine.stats().items), (0, items), "and nothing was evicted");
}
