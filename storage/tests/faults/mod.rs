//! The faults of a disk, each at every place. Nothing is lost, or the start is refused with an error that names the file, the
//! offset and the LSNs at risk.
//!
//! `calls`: every call fails, is short, lies or reads wrong bits. `stalls`: every call takes long. `flips`: every bit of a
//! directory at rest is flipped. `files`: whole files are missing, cut, foreign, old or swapped.
//!
//! Not here: power cuts (`crash`), and what a halted engine answers (`promises::faults`). The
//! table of all faults is in `docs/testing.md`.

mod calls;
mod files;
mod flips;
mod stalls;

use std::path::{Path, PathBuf};

use emberkeep_storage::{
    Commit, Condition, Engine, Error, ErrorKind, Fsync, Write,
    internal::{
        RecoveryReport,
        format::segment::SegmentHeader,
        random::Random,
        sim::{choice::Choice, crash::CrashPoint},
    },
};

use crate::lab::{DIR, Lab, Tree, Values, same_tree, small, tree, values};

/// A data directory at rest, and its entries.
struct Rest {
    lab: Lab,
    values: Values,
    image: CrashPoint,
}

/// The result of a start in a damaged directory.
#[expect(clippy::large_enum_variant, reason = "a test holds one at a time")]
enum Start {
    /// The start reports the damage and has changed nothing.
    Refused(Error),
    /// The start serves these values.
    Served(Values, RecoveryReport),
}

impl Rest {
    fn new(lab: &Lab, values: Values) -> Rest {
        let lab = on(lab.disk.after_kill(), lab);
        let mut crasher = lab.disk.crash_points();
        crasher.seek(lab.disk.op_count());
        Rest { image: crasher.point(), lab, values }
    }

    /// A copy of the directory on a disk of its own.
    fn copy(&self) -> Lab {
        let lab = on(self.image.image(&Choice::All), &self.lab);
        lab.disk.stop_recording();
        lab
    }

    /// Every file, with its content.
    fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let content = |(path, _): (PathBuf, u64)| {
            let content = self.lab.disk.read_file(&path).unwrap();
            (path, content)
        };
        self.lab.disk.tree().into_iter().map(content).collect()
    }

    /// Whether the file exists twice or contains no data, so that damage to it loses nothing.
    fn is_spared(&self, path: &Path) -> bool {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with("MANIFEST")
            || name.ends_with(".spare")
            || name == "LOCK"
            || (name.ends_with(".snap") && self.log_holds_everything())
    }

    fn log_holds_everything(&self) -> bool {
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|e| e == "wal");
        let first = self.lab.disk.tree().into_iter().map(|(path, _)| path).find(is_segment).unwrap();
        SegmentHeader::decode(&self.lab.disk.read_file(first).unwrap()).unwrap().prev_lsn == 0
    }

    fn last_segment(&self) -> PathBuf {
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|e| e == "wal");
        self.lab.disk.tree().into_iter().map(|(path, _)| path).rfind(is_segment).unwrap()
    }
}

/// A laboratory with the clock and the settings of `lab`, on another disk.
fn on(disk: emberkeep_storage::internal::sim::disk::SimDisk, lab: &Lab) -> Lab {
    Lab { disk, clock: lab.clock.clone(), settings: lab.settings.clone() }
}

impl Start {
    /// Opens the directory. A refusal must be of an expected kind, and name the damage.
    fn of(lab: &Lab, what: &dyn Fn() -> String) -> Start {
        match lab.open() {
            Ok(engine) => Start::Served(values(&engine), engine.recovery().clone()),
            Err(error) => {
                names_the_damage(&error, what);
                Start::Refused(error)
            }
        }
    }
}

/// The error must name file, offset and LSNs, or for a newer version the file.
fn names_the_damage(error: &Error, what: &dyn Fn() -> String) {
    match error.kind() {
        ErrorKind::Corrupt => {
            let place = error.place().unwrap_or_else(|| panic!("{}: no place: {error}", what()));
            assert!(place.file.starts_with(DIR), "{}: {error}", what());
            assert!(place.lsns.is_some_and(|(first, last)| first <= last), "{}: {error}", what());
        }
        ErrorKind::Unsupported => {
            let message = error.to_string();
            assert!(message.contains(DIR) || message.contains("MANIFEST"), "{}: {error}", what());
        }
        _ => panic!("{}: {error}", what()),
    }
}

/// Bytes that do not compress, so that every bit of a snapshot matters.
fn noise(random: &mut Random, len: usize) -> Vec<u8> {
    (0..len).map(|_| random.next_u64() as u8 | 1).collect()
}

fn put(engine: &Engine, key: &str, value: &[u8]) -> Commit<emberkeep_storage::PutOutcome> {
    engine.put(key, Write::new(value)).unwrap()
}

fn fill(engine: &Engine, known: &mut Values, random: &mut Random, range: std::ops::Range<u32>, len: usize) {
    for i in range {
        let (key, value) = (format!("key-{i:03}"), noise(random, len));
        put(engine, &key, &value).wait().unwrap();
        known.insert(key, value);
    }
}

fn remove(engine: &Engine, known: &mut Values, key: &str) {
    engine.delete(key, Condition::Always, None).unwrap().wait().unwrap();
    known.remove(key);
}

/// After a clean stop: a snapshot, a sealed segment and the last one of the run that took it, and
/// the segment of a second run.
fn closed(keys: u32, len: usize) -> Rest {
    let lab = Lab::new(small(Fsync::Always));
    let (mut known, mut random) = (Values::new(), Random::from_seed([1; 32]));
    let engine = lab.open().unwrap();
    fill(&engine, &mut known, &mut random, 0..keys, len);
    engine.checkpoint().unwrap();
    fill(&engine, &mut known, &mut random, keys / 2..2 * keys, len);
    remove(&engine, &mut known, "key-000");
    engine.close().unwrap();
    let engine = lab.open().unwrap();
    fill(&engine, &mut known, &mut random, 2 * keys - 3..2 * keys + 3, len);
    remove(&engine, &mut known, "key-001");
    engine.close().unwrap();
    Rest::new(&lab, known)
}

/// Killed in a pause: a Mark vouches for everything.
fn paused(keys: u32, len: usize) -> Rest {
    let lab = Lab::new(small(Fsync::Always));
    let (mut known, mut random) = (Values::new(), Random::from_seed([2; 32]));
    let engine = lab.open().unwrap();
    fill(&engine, &mut known, &mut random, 0..keys, len);
    engine.checkpoint().unwrap();
    fill(&engine, &mut known, &mut random, keys / 2..2 * keys, len);
    remove(&engine, &mut known, "key-000");
    engine.idle().unwrap();
    Rest::new(&lab, known)
}
