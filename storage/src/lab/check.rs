//! Recovers one image and reports the promise that it breaks.
//!
//! The engine starts unattended. Every write that was acknowledged as durable, or observed, is
//! there (I1, I5). The state is exactly the one after some frame of the log (I2, I3, I4, I10), with
//! whole batches. In `interval` mode all lost writes were acknowledged within twice the interval.
//! The next LSN was never assigned before (I7). The index is consistent (I13). Some images are
//! opened with other settings. For some the power fails again during the recovery, and during the
//! recovery after that (I9). These are also opened with a limit that is too low: entries that this
//! start evicts do not come back (I4).

use crate::{
    engine::{Engine, Write},
    format::{file_name::MANIFESTS, manifest::Manifest},
    lsn::Lsn,
    settings::{Codec, Eviction, Fsync, Level, Settings},
    sim::{
        choice::{Choice, Plan},
        crash::CrashPoint,
        disk::SimDisk,
    },
};

use super::{
    Machine,
    history::{History, State, alive, difference, state_of},
    planted::Planted,
    record::{BEGIN, Run},
};

/// Counts of the checked images.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Images that were recovered, those of second and third recoveries among them.
    pub images: u64,
    /// Images that were cut again during their own recovery.
    pub deep: u64,
    /// Images with a torn tail.
    pub torn: u64,
    /// Images that were recovered from a snapshot.
    pub snapshots: u64,
}

impl Tally {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: Tally) {
        self.images += other.images;
        self.deep += other.deep;
        self.torn += other.torn;
        self.snapshots += other.snapshots;
    }
}

/// Checks images against a run and its history.
#[derive(Debug)]
pub(crate) struct Checker<'a> {
    run: &'a Run,
    history: &'a History,
    planted: Option<Planted>,
}

/// What is expected of a recovery that begins from a recovered state.
struct Expected {
    last: Lsn,
    /// Written after the recovery: its frame, and from which operation on it is durable.
    written: Option<(Lsn, u64)>,
}

/// The key that is written after a recovery. Longer than any of the workload's.
const AGAIN: &str = "written-after-the-recovery";

impl<'a> Checker<'a> {
    /// Checks images of this run.
    pub(crate) fn new(run: &'a Run, history: &'a History, planted: Option<Planted>) -> Self {
        Checker { run, history, planted }
    }

    /// Recovers the image and, if it is `deep`, cuts its recovery again.
    ///
    /// # Errors
    /// In words: the promise that is broken.
    pub(crate) fn check(
        &self,
        point: &CrashPoint,
        choice: &Choice,
        deep: bool,
        tally: &mut Tally,
    ) -> Result<(), String> {
        tally.images += 1;
        let (k, settings) = (point.k(), self.settings_for(point, choice));
        let machine = self.machine(point.image(choice));
        let engine = machine
            .open(&settings, k)
            .map_err(|e| format!("the engine does not start after a power cut: {e} ({:?})", e.kind()))?;
        let last = engine.recovery().last_lsn;
        tally.torn += u64::from(engine.recovery().torn_bytes > 0);
        tally.snapshots += u64::from(engine.recovery().snapshot.is_some());
        self.compare(&engine, last)?;
        self.nothing_lost(k, last)?;
        let (begun, handed_out) = (engine.stats().appended, self.run.handed_out_at(k));
        if begun <= handed_out {
            return Err(format!("lsn={begun} is used again, lsn={handed_out} was assigned before (I7)"));
        }
        engine.check();
        if self.run.scenario.has_collections() && engine.recovery().snapshot.is_some() {
            self.replay_all(point.image(choice), &settings, (k, last), tally)?;
        }
        if deep {
            tally.deep += 1;
            self.write_and_cut_again(&machine, &settings, engine, last, tally)?;
            self.evict_at_a_start(&self.machine(point.image(choice)), &settings, (k, last), tally)?;
        }
        Ok(())
    }

    /// Recovers the image again without the notes that let replay skip the frames that a snapshot has, as after a repair. Then only
    /// the LSN of an entry keeps an edit from being applied twice.
    fn replay_all(
        &self,
        disk: SimDisk,
        settings: &Settings,
        (k, last): (u64, Lsn),
        tally: &mut Tally,
    ) -> Result<(), String> {
        let mut is_fuzzy = false;
        for path in MANIFESTS.map(|name| settings.data_dir.join(name)) {
            let Some(mut bytes) = disk.read_file(&path) else { continue };
            let Ok((generation, mut manifest)) = Manifest::decode(&bytes) else { continue };
            let Some(snapshot) = &mut manifest.snapshot else { continue };
            is_fuzzy |= std::mem::take(&mut snapshot.seen).iter().any(|seen| *seen > snapshot.begin);
            let shorter = manifest.encode(generation);
            bytes[..shorter.len()].copy_from_slice(&shorter);
            disk.write_file(&path, &bytes);
        }
        if !is_fuzzy {
            return Ok(());
        }
        tally.images += 1;
        let engine =
            self.machine(disk).open(settings, k).map_err(|e| format!("a start that skips no frame: {e}"))?;
        self.compare(&engine, last)
    }

    fn nothing_lost(&self, k: u64, last: Lsn) -> Result<(), String> {
        let required = self.run.required_at(k, self.history);
        if last < required {
            return Err(format!(
                "lost: the log ends at lsn={last}, lsn={required} was acknowledged or observed (I1, I5)"
            ));
        }
        let (span, interval) = (self.run.lost_span(k, last), self.run.settings.fsync_interval);
        if self.run.settings.fsync == Fsync::Interval && span > 2 * interval {
            return Err(format!(
                "lost: writes that were acknowledged within {span:?}, more than twice {interval:?}"
            ));
        }
        Ok(())
    }

    /// Checks that the engine serves the state after the frame `last` (I2).
    fn compare(&self, engine: &Engine, last: Lsn) -> Result<(), String> {
        let wanted = self
            .history
            .alive_at(last, engine.now())
            .ok_or_else(|| format!("lsn={last} was recovered and never written (I8)"))?;
        same(&served(engine)?, &wanted, last)
    }

    /// Starts with a limit that evicts half of the entries. After any power cut behind that start, one
    /// without a limit finds exactly the remaining entries.
    fn evict_at_a_start(
        &self,
        machine: &Machine,
        settings: &Settings,
        (k, last): (u64, Lsn),
        tally: &mut Tally,
    ) -> Result<(), String> {
        let items = self.history.state_at(last).map_or(0, State::len) as u64;
        let lower = Settings { max_items: Some(items / 2 + 1), ..settings.clone() };
        let engine = machine.open(&lower, k).map_err(|e| format!("a start under a lower limit: {e}"))?;
        let left = served(&engine)?;
        engine.check();
        let mut points = machine.disk.crash_points();
        points.seek(machine.disk.op_count());
        let point = points.point();
        let plan =
            Plan { exhaustive_max: 8, class_max: 1, seeded: 2, garbage: 1, unsafe_overwrite: 0, seed: k };
        for choice in point.choices(&plan) {
            tally.images += 1;
            let later = self.machine(point.image(&choice));
            let engine = later.open(settings, k).map_err(|e| format!("after evictions at a start: {e}"))?;
            match difference(&served(&engine)?, &left) {
                same if same.is_empty() => {}
                differ => {
                    return Err(format!("not what a start under a lower limit had left: {differ} (I4)"));
                }
            }
        }
        Ok(())
    }

    /// Writes, and cuts the power at every operation of the recovery, of the write and of the clean
    /// stop after it; and each such recovery once more.
    fn write_and_cut_again(
        &self,
        machine: &Machine,
        settings: &Settings,
        engine: Engine,
        last: Lsn,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let write = Write { level: Some(Level::Disk), ..Write::new(b"x") };
        let put = engine.put(AGAIN, write).and_then(|commit| commit.wait());
        let written = put.map_err(|e| format!("a write after the recovery: {e}"))?.lsn;
        let expected = Expected { last, written: Some((written, machine.disk.op_count())) };
        engine.close().map_err(|e| format!("a clean stop after the recovery: {e}"))?;
        self.cut_recovery(machine, settings, &expected, 1, tally)?;
        let engine = machine.open(settings, 0).map_err(|e| format!("a start after a clean stop: {e}"))?;
        if !engine.recovery().clean {
            return Err("the start after a clean stop reports an unclean one".into());
        }
        self.compare_again(&engine, &expected, u64::MAX)
    }

    fn cut_recovery(
        &self,
        machine: &Machine,
        settings: &Settings,
        expected: &Expected,
        depth: u64,
        tally: &mut Tally,
    ) -> Result<(), String> {
        for point in machine.disk.crash_points() {
            let (max, seed) = (if depth == 1 { 8 } else { 2 }, point.k() ^ self.run.scenario.seed);
            let plan =
                Plan { exhaustive_max: max, class_max: 1, seeded: 1, garbage: 1, unsafe_overwrite: 0, seed };
            for choice in point.choices(&plan) {
                tally.images += 1;
                let place =
                    || format!("recovery {depth} cut after operation {}, image {choice}: ", point.k());
                let second = self.machine(point.image(&choice));
                let engine = second
                    .open(settings, point.k())
                    .map_err(|e| format!("{}it does not start: {e}", place()))?;
                self.compare_again(&engine, expected, point.k()).map_err(|e| place() + &e)?;
                drop(engine);
                // The recovery of some of them is cut too.
                if depth == 1 && (point.k() + self.run.scenario.seed).is_multiple_of(12) {
                    let found = Expected { last: expected.last, written: None };
                    self.cut_recovery(&second, settings, &found, 2, tally).map_err(|e| place() + &e)?;
                }
            }
        }
        Ok(())
    }

    /// As `compare`, with the key that was written since; it must be there if it was acknowledged
    /// before the cut after operation `k`.
    fn compare_again(&self, engine: &Engine, expected: &Expected, k: u64) -> Result<(), String> {
        let mut found = served(engine)?;
        let again = found.remove(&(0, AGAIN.as_bytes().to_vec()));
        if let Some((lsn, since)) = expected.written {
            let version = again.map(|e| e.version);
            if version.is_some_and(|v| v != lsn.0) || (version.is_none() && k >= since) {
                return Err(format!("the write after the recovery is lost: found {version:?}, wanted {lsn}"));
            }
        }
        let state = self.history.state_at(expected.last).expect("it was compared with this state before");
        same(&found, &alive(state, engine.now()), expected.last)
    }

    /// Without limits, so that a start evicts nothing. For every fourth image the other settings change too.
    fn settings_for(&self, point: &CrashPoint, choice: &Choice) -> Settings {
        // Depends only on the arguments of a replay, not on the images before.
        let n = choice
            .to_string()
            .bytes()
            .fold(point.k(), |n, byte| n.wrapping_mul(31).wrapping_add(byte.into()));
        let base = Settings { max_items: None, max_bytes: None, ..self.run.settings.clone() };
        if !n.is_multiple_of(4) {
            return base;
        }
        Settings {
            fsync: [Fsync::Always, Fsync::Interval, Fsync::Never][(n / 4 % 3) as usize],
            segment_bytes: [16 << 10, 32 << 10][(n / 4 % 2) as usize],
            stripes: Some([1, 2, 8][(n / 12 % 3) as usize]),
            eviction: [Eviction::Lru, Eviction::S3Fifo][(n / 8 % 2) as usize],
            compress: [None, Some(Codec::Gzip), Some(Codec::Zstd)][(n / 16 % 3) as usize],
            ..base
        }
    }

    /// The clock of the machine starts at the beginning again. The engine must not repeat time that the log has seen.
    fn machine(&self, disk: SimDisk) -> Machine {
        Machine::new(disk, BEGIN, self.planted)
    }
}

fn served(engine: &Engine) -> Result<State, String> {
    state_of(engine).map_err(|e| format!("what was recovered cannot be read: {e}"))
}

fn same(found: &State, wanted: &State, last: Lsn) -> Result<(), String> {
    match difference(found, wanted) {
        same if same.is_empty() => Ok(()),
        differ => Err(format!("it is not the state after lsn={last}: {differ} (I2)")),
    }
}
