//! Damage at rest is found and repaired while the engine runs, so that the next start does not meet it.

use std::{path::PathBuf, time::Duration};

use emberkeep_storage::{
    Engine, ErrorKind, Fsync, Settings, Write,
    internal::{
        SnapshotCopy,
        random::Random,
        sim::{
            choice::Choice,
            faults::{Call, Effect, Errno, Fault},
        },
        vfs::{OpenMode, Vfs},
    },
};

use crate::lab::{Lab, Values, small, values};

const HOUR: Duration = Duration::from_secs(3600);

/// A snapshot, some sealed segments behind it, and the active one.
struct Running {
    lab: Lab,
    engine: Engine,
    values: Values,
    random: Random,
}

impl Running {
    fn new(settings: Settings) -> Running {
        let lab = Lab::new(settings);
        let engine = lab.open().unwrap();
        let mut running = Running { lab, engine, values: Values::new(), random: Random::from_seed([1; 32]) };
        running.fill(0..40);
        running.engine.checkpoint().unwrap();
        running.fill(20..80);
        running
    }

    fn fill(&mut self, keys: std::ops::Range<u32>) {
        for n in keys {
            let value: Vec<u8> = (0..900).map(|_| self.random.next_u64() as u8).collect();
            let key = format!("key-{n}");
            self.engine.put(key.as_str(), Write::new(&value)).unwrap().wait().unwrap();
            self.values.insert(key, value);
        }
        self.engine.idle().unwrap();
    }

    fn files(&self, ending: &str) -> Vec<(PathBuf, u64)> {
        let tree = self.lab.disk.tree().into_iter();
        tree.filter(|(path, _)| path.to_string_lossy().ends_with(ending)).collect()
    }

    /// The files that a round reads.
    fn at_rest(&self) -> Vec<(PathBuf, u64)> {
        let mut files = self.files(".wal");
        files.pop();
        assert!(files.len() > 2, "several sealed segments");
        files.extend(self.files(".snap"));
        files
    }

    /// A replica with the same files.
    fn replica(&self) -> Running {
        let disk = self.lab.disk.image(self.lab.disk.op_count(), &Choice::None);
        let lab = Lab { disk, clock: self.lab.clock.clone(), settings: self.lab.settings.clone() };
        let engine = lab.open_replica().unwrap();
        Running { lab, engine, values: self.values.clone(), random: Random::from_seed([2; 32]) }
    }

    /// Reads the log behind the snapshot, as a replica or a backup does.
    fn read_log(&self) -> emberkeep_storage::Result<()> {
        let (begin, _) =
            SnapshotCopy::begin_and_files(&self.engine.snapshot_source()?.unwrap().description())?;
        let (mut reader, mut frames) = (self.engine.read_log(begin)?, vec![0]);
        while !frames.is_empty() {
            reader.read(&mut frames, 10_000)?;
        }
        Ok(())
    }

    /// Steps until a round has ended. Between the steps the time passes that they return.
    fn scrub(&self) {
        let ended = self.engine.stats().scrub.finished_at;
        for _ in 0..100 {
            self.lab.pass(self.engine.scrub_step().unwrap());
            if self.engine.stats().scrub.finished_at != ended {
                return;
            }
        }
        panic!("the round does not end: {:?}", self.engine.stats().scrub);
    }

    /// What a start finds after a power cut now.
    fn after_a_power_cut(&self) -> emberkeep_storage::Result<Values> {
        let disk = self.lab.disk.image(self.lab.disk.op_count(), &Choice::None);
        let lab = Lab { disk, clock: self.lab.clock.clone(), settings: self.lab.settings.clone() };
        lab.open().map(|engine| values(&engine))
    }
}

#[test]
fn a_bit_that_turns_over_in_any_file_at_rest_is_found_and_repaired_before_a_start_meets_it() {
    let count = Running::new(small(Fsync::Always)).at_rest().len();
    for file in 0..count {
        for place in 0..4 {
            let running = Running::new(small(Fsync::Always));
            let (path, len) = running.at_rest().swap_remove(file);
            let offset = [0, len / 3, len / 2, len - 1][place];
            running.lab.disk.flip_bit(&path, offset, 3);
            let refused = running.after_a_power_cut().unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::Corrupt, "{refused}");

            running.scrub();
            let found = running.engine.stats().scrub;
            assert_eq!((found.damaged, found.repaired), (1, 1), "{path:?} {offset}: {found:?}");
            let said = found.last_damage.expect("the damage is reported");
            assert!(said.contains(&*path.to_string_lossy()) && said.contains("lsns="), "{said}");
            assert!(running.after_a_power_cut().unwrap() == running.values, "{path:?} {offset}");

            running.scrub();
            let found = running.engine.stats().scrub;
            assert_eq!((found.damaged, found.last_damage), (1, None), "the next round finds nothing");
        }
    }
}

/// The new snapshot would have had the name of the damaged one.
#[test]
fn a_damaged_snapshot_is_replaced_although_nothing_was_written_since() {
    let running = Running::new(small(Fsync::Always));
    let begin = running.engine.checkpoint().unwrap().begin;
    assert_eq!(running.engine.checkpoint().unwrap().begin, begin);
    let (path, len) = running.files(".snap").remove(0);
    running.lab.disk.flip_bit(&path, len / 2, 0);
    assert!(running.after_a_power_cut().is_err());
    running.scrub();
    assert_eq!(running.engine.stats().scrub.repaired, 1);
    assert!(running.engine.stats().last_checkpoint.unwrap() > begin);
    assert!(running.after_a_power_cut().unwrap() == running.values);
}

/// The primary, or an idle replica of it. Neither scrubs.
fn unscrubbed(is_replica: bool) -> Running {
    let primary = Running::new(Settings { scrub_bytes_per_sec: 0, ..small(Fsync::Always) });
    primary.engine.step().unwrap();
    if is_replica { primary.replica() } else { primary }
}

#[test]
fn a_reader_that_meets_damage_in_any_segment_starts_the_repair_and_a_stop_waits_for_it() {
    for (is_replica, stops) in [(false, false), (false, true), (true, false), (true, true)] {
        for (from_end, offset, truncates) in
            [(0, 50, false), (0, 400, false), (0, 400, true), (1, 50, false), (1, 400, false), (1, 400, true)]
        {
            let case = format!(
                "replica={is_replica} stops={stops} from_end={from_end} offset={offset} truncates={truncates}"
            );
            let running = unscrubbed(is_replica);
            let (path, _) = running.files(".wal").into_iter().nth_back(from_end).unwrap();
            match truncates {
                true => running.lab.disk.open(&path, OpenMode::ReadWrite).unwrap().set_len(offset).unwrap(),
                false => running.lab.disk.flip_bit(&path, offset, 0),
            }
            assert_eq!(running.read_log().unwrap_err().kind(), ErrorKind::Corrupt, "{case}");
            if stops { running.engine.close() } else { running.engine.scrub_step().map(drop) }.expect(&case);
            let found = running.engine.stats().scrub;
            assert_eq!((found.damaged, found.repaired), (1, 1), "{case}");
            assert!(running.after_a_power_cut().unwrap() == running.values, "{case}");
        }
    }
}

/// A replica appends no frame of its own, so it has no other name for the new files.
#[test]
fn an_idle_replica_repairs_its_snapshot_and_its_active_segment_and_follows_on() {
    let mut primary = unscrubbed(false);
    let replica = primary.replica();
    replica.lab.disk.flip_bit(replica.files(".wal").pop().unwrap().0, 400, 0);
    replica.read_log().unwrap_err();
    replica.engine.scrub_step().unwrap();
    let (path, len) = replica.files(".snap").remove(0);
    replica.lab.disk.flip_bit(&path, len / 2, 0);
    let snapshot = || replica.engine.snapshot_source().unwrap().unwrap();
    let damaged = snapshot();
    replica.engine.verify_snapshot(&damaged).unwrap_err();
    assert!(replica.engine.stats().scrub.is_damaged());
    replica.engine.scrub_step().unwrap();
    assert_eq!(replica.engine.stats().scrub.repaired, 2);
    assert_ne!(snapshot().description(), damaged.description());
    assert!(replica.after_a_power_cut().unwrap() == primary.values);

    primary.fill(0..1);
    let mut frames = Vec::new();
    let mut reader = primary.engine.read_log(replica.engine.position().wait().unwrap()).unwrap();
    reader.read(&mut frames, 10_000).unwrap();
    replica.engine.follow(&frames).unwrap();
    assert!(replica.after_a_power_cut().unwrap() == primary.values);
}

#[test]
fn a_stop_that_cannot_repair_says_so() {
    let running = unscrubbed(false);
    running.lab.disk.flip_bit(&running.at_rest()[1].0, 400, 0);
    running.read_log().unwrap_err();
    running.lab.disk.set_capacity(Some(running.files("").iter().map(|(_, len)| len).sum::<u64>() + 1000));
    let error = running.engine.close().unwrap_err();
    assert!(error.kind() == ErrorKind::Corrupt && error.to_string().contains("was not repaired"), "{error}");
}

#[test]
fn damaged_log_that_only_replicas_need_is_deleted_with_all_that_is_older() {
    let settings = Settings { replica_log_bytes: 1 << 30, ..small(Fsync::Always) };
    let running = Running::new(settings);
    running.engine.checkpoint().unwrap();
    let (before, snapshot) = (running.files(".wal"), running.engine.stats().last_checkpoint);
    running.lab.disk.flip_bit(&before[2].0, 5000, 0);
    assert!(running.after_a_power_cut().is_ok(), "no start needs it");
    running.scrub();
    let stats = running.engine.stats();
    assert_eq!((stats.scrub.damaged, stats.scrub.repaired), (1, 1));
    assert_eq!(running.files(".wal"), before[3..]);
    assert_eq!(stats.last_checkpoint, snapshot, "no snapshot is needed for that");
}

#[test]
fn a_sector_that_cannot_be_read_and_a_file_that_is_missing_are_damage_too() {
    let running = Running::new(small(Fsync::Always));
    running.lab.pass(HOUR);
    running.lab.disk.arm(Fault::nth(Call::Read, 1, Effect::Fail(Errno::IO)));
    running.scrub();
    assert_eq!(running.engine.stats().scrub.repaired, 1);

    let mut running = Running::new(small(Fsync::Always));
    let (path, _) = running.at_rest().swap_remove(1);
    assert!(running.lab.disk.remove(path));
    running.scrub();
    assert_eq!(running.engine.stats().scrub.repaired, 1);
    running.fill(0..3);
    assert!(running.after_a_power_cut().unwrap() == running.values);
}

/// Files are read in pieces of 256 KiB.
#[test]
fn frames_that_are_longer_than_a_piece_are_verified_whole() {
    for flip in [false, true] {
        let settings = Settings { max_value_bytes: 1 << 20, staging_bytes: 4 << 20, ..small(Fsync::Always) };
        let mut running =
            Running::new(Settings { segment_bytes: 1 << 20, checkpoint_bytes: 8 << 20, ..settings });
        for n in 0..4 {
            let value = vec![n; 600_000];
            running.engine.put("long", Write::new(&value)).unwrap().wait().unwrap();
            running.values.insert("long".into(), value);
        }
        let (path, len) = running.files(".wal").into_iter().rev().nth(1).unwrap();
        assert!(len > 600_000, "len={len}");
        if flip {
            running.lab.disk.flip_bit(path, len - 1000, 0);
        }
        running.scrub();
        let found = running.engine.stats().scrub;
        assert_eq!((found.damaged, found.repaired), (flip.into(), flip.into()), "{found:?}");
        assert!(running.after_a_power_cut().unwrap() == running.values);
    }
}

#[test]
fn a_round_keeps_to_its_rate_and_rests_for_a_day() {
    let settings = Settings { scrub_bytes_per_sec: 10_000, ..small(Fsync::Always) };
    let running = Running::new(settings);
    let read = || running.engine.stats().scrub.bytes;
    let largest = running.at_rest().iter().map(|(_, len)| *len).max().unwrap();
    let total: u64 = running.at_rest().iter().map(|(_, len)| *len).sum();

    assert_eq!(running.engine.scrub_step().unwrap(), HOUR, "a start has read the files itself");
    running.lab.pass(HOUR);
    // However often it is called.
    for second in 0.. {
        for _ in 0..20 {
            running.engine.scrub_step().unwrap();
        }
        if running.engine.stats().scrub.finished_at.is_some() {
            break;
        }
        assert!(read() <= second * 10_000 + largest, "second={second} read={}", read());
        running.lab.pass(Duration::from_secs(1));
    }
    // All but the headers and footers of the snapshot.
    assert!(read() > total * 9 / 10 && read() <= total, "read={} total={total}", read());

    let first = read();
    running.lab.pass(23 * HOUR);
    assert!(running.engine.scrub_step().unwrap() > Duration::ZERO);
    assert_eq!(read(), first);
    running.scrub();
    assert!(read() > first);
}

#[test]
fn files_that_a_checkpoint_replaces_during_a_round_are_not_damage() {
    for steps in 0..12 {
        let mut running = Running::new(small(Fsync::Always));
        running.lab.pass(HOUR);
        for _ in 0..steps {
            running.lab.pass(running.engine.scrub_step().unwrap());
        }
        running.fill(0..30);
        running.engine.checkpoint().unwrap();
        running.scrub();
        let found = running.engine.stats().scrub;
        assert_eq!((found.damaged, found.last_damage), (0, None), "steps={steps}");
    }
}

#[test]
fn a_rate_of_zero_switches_it_off() {
    let running = Running::new(Settings { scrub_bytes_per_sec: 0, ..small(Fsync::Always) });
    for _ in 0..10 {
        running.lab.pass(running.engine.scrub_step().unwrap());
    }
    assert_eq!(running.engine.stats().scrub, Default::default());
}
