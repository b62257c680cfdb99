//! The progress of an import, in a small file from which another run can continue.
//!
//! The file is replaced as a whole after each page that the target has acknowledged. After a kill or a power cut it
//! names a page that is done. Later pages are copied again, which does no harm: existing keys are not changed, or
//! with `overwrite` get their value again.
//!
//! Not in it: users and passwords.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    path::Path,
};

use emberkeep_client::internal::input::FILE_LEN_MAX;
use serde::{Deserialize, Serialize};

use super::{
    Options,
    connection::Trouble,
    omissions::Omissions,
    slot_scan::SlotScan,
    target::{ResumeProbe, Target},
};
use crate::error::{Code, Error, Result};

const VERSION: u32 = 1;
/// Names of keys that are kept for each list of the report.
const NAMES_MAX: usize = 5;
/// Longer names are cut.
const NAME_CHARS_MAX: usize = 60;
/// Longer reasons for a refusal are cut.
pub(super) const REASON_CHARS_MAX: usize = 120;

/// What the file holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    version: u32,
    /// Source, target and options; another import must not continue from here.
    job: Job,
    /// The run of the source that the cursor belongs to; for a file, its length and its time.
    pub run_id: String,
    /// The slots that are done, and those of that run.
    #[serde(default, rename = "tour")]
    pub slot_scan: SlotScan,
    /// The database that is being copied; smaller ones are done.
    pub db: u32,
    /// Where its next page begins; 0 at its start.
    pub cursor: u64,
    /// The target's counter of evicted keys when it was last read.
    pub evicted_seen: u64,
    /// Some of the last keys that the target has acknowledged.
    #[serde(default, rename = "witnesses")]
    pub probes: Vec<ResumeProbe>,
    /// A collection of which the target may have only some parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<ResumeProbe>,
    /// Why TTLs in the target may be wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_doubt: Option<String>,
    /// The results for the keys so far.
    pub counts: Counts,
    /// What the copy lacks so far.
    #[serde(default)]
    pub omissions: Omissions,
    /// Time that all runs took together.
    pub elapsed_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Job {
    source: String,
    target: String,
    db: Option<u32>,
    pattern: Option<String>,
    overwrite: bool,
}

/// The results for keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Stored and acknowledged.
    pub copied: u64,
    /// Bytes of their values.
    pub bytes: u64,
    /// Not changed, because the target has them already.
    pub already_there: u64,
    /// Gone before they could be read.
    pub expired: u64,
    /// Keys of types that are not copied, by type.
    pub skipped: BTreeMap<String, u64>,
    /// The first few of them.
    pub skipped_names: Vec<String>,
    /// Keys that the target refused.
    pub refused: u64,
    /// The first few of them, with the target's error.
    pub refused_names: Vec<String>,
    /// Keys that the target has evicted since the import began, copied or not.
    pub evicted: u64,
}

impl Counts {
    /// Counts a key of a type that is not copied.
    pub(crate) fn skip(&mut self, db: u32, key: &[u8], kind: &str) {
        *self.skipped.entry(kind.to_owned()).or_default() += 1;
        note(&mut self.skipped_names, || format!("{} ({kind})", name(db, key)));
    }

    /// Counts a key that the target refused.
    pub(crate) fn refuse(&mut self, db: u32, key: &[u8], why: &str) {
        self.refused += 1;
        note(&mut self.refused_names, || format!("{}: {}", name(db, key), shortened(why, REASON_CHARS_MAX)));
    }

    /// All keys that were processed.
    pub(crate) fn keys(&self) -> u64 {
        self.copied + self.already_there + self.expired + self.refused + self.skipped.values().sum::<u64>()
    }
}

fn note(names: &mut Vec<String>, text: impl FnOnce() -> String) {
    if names.len() < NAMES_MAX {
        names.push(text());
    }
}

/// A key for people, with control characters escaped.
pub(super) fn name(db: u32, key: &[u8]) -> String {
    format!("db{db} \"{}\"", shortened(&String::from_utf8_lossy(key), NAME_CHARS_MAX))
}

pub(super) fn shortened(text: &str, chars_max: usize) -> String {
    let mut short: String = text.chars().take(chars_max).flat_map(char::escape_debug).collect();
    if text.chars().nth(chars_max).is_some() {
        short.push('…');
    }
    short
}

impl State {
    /// The beginning of an import.
    pub(super) fn new(options: &Options) -> State {
        State {
            version: VERSION,
            job: Job::of(options),
            run_id: String::new(),
            slot_scan: SlotScan::default(),
            db: 0,
            cursor: 0,
            evicted_seen: 0,
            probes: Vec::new(),
            unfinished: None,
            clock_doubt: None,
            counts: Counts::default(),
            omissions: Omissions::default(),
            elapsed_ms: 0,
        }
    }

    /// Deletes the unfinished collection from the target, if there is one.
    pub(super) fn discard_unfinished(&mut self, target: &mut Target) -> Result<(), Trouble> {
        if let Some((db, key)) = self.unfinished.as_ref().map(ResumeProbe::key) {
            target.discard(db, &key)?;
        }
        self.unfinished = None;
        Ok(())
    }

    /// Adds what the target has evicted since its counter was last read.
    pub(super) fn count_evicted(&mut self, counter: u64) {
        // A smaller counter started again at 0, together with the target.
        self.counts.evicted += counter.checked_sub(self.evicted_seen).unwrap_or(counter);
        self.evicted_seen = counter;
    }

    /// Where an earlier run of the same import has stopped; `None` if there was none.
    ///
    /// # Errors
    /// `InvalidArgument` if the file is of another import or is incomplete, `Io` if it cannot be read.
    pub(super) fn load(options: &Options) -> Result<Option<State>> {
        let path = &options.state;
        let shown = path.display();
        let mut bytes = Vec::new();
        match File::open(path).and_then(|file| file.take(FILE_LEN_MAX).read_to_end(&mut bytes)) {
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(Error::new(Code::Io, format!("cannot read {shown}: {e}"))),
        }
        let state: State = serde_json::from_slice(&bytes).map_err(|e| {
            Error::invalid(format!(
                "{shown} is not a complete state file of an import ({e}); remove it to start over"
            ))
        })?;
        if state.version != VERSION {
            return Err(Error::invalid(format!(
                "{shown} was written by another release; remove it to start over, version={}",
                state.version
            )));
        }
        if state.job != Job::of(options) {
            return Err(Error::invalid(format!(
                "{shown} is the state of another import ({}); name another file with --state, or remove it",
                state.job.text()
            )));
        }
        Ok(Some(state))
    }

    /// Replaces the file. It is complete at every moment, also after a power cut.
    ///
    /// # Errors
    /// `Io`.
    pub(super) fn save(&self, path: &Path) -> Result<()> {
        let failed = |e: io::Error| {
            Error::new(Code::Io, format!("cannot write {}: {e}; --state names another place", path.display()))
        };
        let mut bytes = serde_json::to_vec_pretty(self).map_err(|e| failed(e.into()))?;
        bytes.push(b'\n');
        let mut new = path.as_os_str().to_owned();
        new.push(".new");
        let write = || {
            let mut file = File::create(&new)?;
            file.write_all(&bytes)?;
            file.sync_data()?;
            fs::rename(&new, path)
        };
        write().map_err(failed)
    }

    /// Removes the file, once everything is done.
    ///
    /// # Errors
    /// `Io`.
    pub(super) fn remove(path: &Path) -> Result<()> {
        match fs::remove_file(path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Error::new(
                Code::Io,
                format!("everything is copied, but cannot remove {}: {e}", path.display()),
            )),
            _ => Ok(()),
        }
    }
}

impl Job {
    fn of(options: &Options) -> Job {
        Job {
            source: options.source.to_string(),
            target: options.target.to_string(),
            db: options.db,
            pattern: options.pattern.clone(),
            overwrite: options.overwrite,
        }
    }

    fn text(&self) -> String {
        let Job { source, target, db, pattern, overwrite } = self;
        let mut text = format!("from {source} to {target}");
        if let Some(db) = db {
            text += &format!(", --db {db}");
        }
        if let Some(pattern) = pattern {
            text += &format!(", --match {pattern}");
        }
        if *overwrite {
            text += ", --overwrite";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{address::Address, origin::Origin},
        *,
    };

    fn options(dir: &Path) -> Options {
        Options {
            source: Origin::parse("redis://ada:secret@old:1").unwrap(),
            target: Address::parse("new:2").unwrap(),
            db: None,
            pattern: None,
            overwrite: false,
            rate: None,
            retries: 0,
            state: dir.join("state"),
        }
    }

    #[test]
    fn what_was_saved_is_loaded_and_holds_no_password() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        assert_eq!(State::load(&options).unwrap(), None);
        let mut state = State::new(&options);
        (state.run_id, state.db, state.cursor) = ("abc".into(), 3, u64::MAX);
        state.counts.skip(3, b"\x1b\xff", "list");
        for cursor in [u64::MAX, 7] {
            state.cursor = cursor;
            state.save(&options.state).unwrap();
            assert_eq!(State::load(&options).unwrap(), Some(state.clone()));
        }
        assert!(!fs::read_to_string(&options.state).unwrap().contains("secret"));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        State::remove(&options.state).unwrap();
        State::remove(&options.state).unwrap();
        assert_eq!(State::load(&options).unwrap(), None);
    }

    #[test]
    fn evictions_are_counted_across_a_restart_of_the_target() {
        let mut state = State::new(&options(Path::new("")));
        state.evicted_seen = 100;
        for (counter, evicted) in [(100, 0), (107, 7), (2, 9), (2, 9), (5, 12)] {
            state.count_evicted(counter);
            assert_eq!(state.counts.evicted, evicted, "{counter}");
        }
    }

    #[test]
    fn a_state_of_another_import_is_refused_and_says_of_which() {
        let dir = tempfile::tempdir().unwrap();
        let of = options(dir.path());
        State::new(&of).save(&of.state).unwrap();
        let base = || options(dir.path());
        for other in [
            Options { source: Origin::parse("redis://old:9").unwrap(), ..base() },
            Options { target: Address::parse("redis://new:9").unwrap(), ..base() },
            Options { db: Some(0), ..base() },
            Options { pattern: Some("a*".into()), ..base() },
            Options { overwrite: true, ..base() },
        ] {
            let error = State::load(&other).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument);
            assert!(
                error.to_string().contains("from old:1 to new:2") && error.to_string().contains("--state"),
                "{error}"
            );
        }
        // Another rate and other retries do not make it another import.
        assert!(State::load(&Options { rate: Some(1), retries: 9, ..base() }).unwrap().is_some());
    }

    #[test]
    fn a_file_that_is_not_whole_is_refused_wherever_it_is_cut() {
        let dir = tempfile::tempdir().unwrap();
        let options = options(dir.path());
        State::new(&options).save(&options.state).unwrap();
        let whole = fs::read(&options.state).unwrap();
        // The last byte is the end of a line.
        for len in 0..whole.len() - 1 {
            fs::write(&options.state, &whole[..len]).unwrap();
            let error = State::load(&options).unwrap_err();
            assert!(error.to_string().contains("remove it to start over"), "{len}: {error}");
        }
        let newer = String::from_utf8(whole).unwrap().replace("\"version\": 1", "\"version\": 2");
        fs::write(&options.state, newer).unwrap();
        assert!(State::load(&options).unwrap_err().to_string().contains("another release"));
    }

    #[test]
    fn only_the_first_few_names_are_kept_and_they_are_safe_to_print() {
        let mut counts = Counts::default();
        for n in 0..100 {
            counts.skip(1, format!("\x1b[2J{n}").as_bytes(), "hash");
            counts.refuse(0, &[b'x'; 1000], "ERR value is too large");
        }
        assert_eq!((counts.skipped["hash"], counts.refused, counts.keys()), (100, 100, 200));
        assert_eq!((counts.skipped_names.len(), counts.refused_names.len()), (NAMES_MAX, NAMES_MAX));
        assert_eq!(counts.skipped_names[0], "db1 \"\\u{1b}[2J0\" (hash)");
        assert!(counts.refused_names[0].len() < 100, "{}", counts.refused_names[0]);
    }
}
