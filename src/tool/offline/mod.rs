//! The output of the offline tools: the results of `emberkeep_storage::internal::offline` as text or as JSON, and as an exit
//! code.
//!
//! Only `repair` writes to a data directory, and only with `--yes`.
//!
//! | exit code | meaning |
//! | --- | --- |
//! | 0 | sound |
//! | 1 | sound, with a torn tail, as a crash leaves it; the next start truncates it |
//! | 2 | wrong usage |
//! | 5 | refused: not a data directory, in use, of a newer version, not migrated yet, not permitted |
//! | 6 | damage: a start would be refused |
//!
//! Not here: flags (`cli`), formats and decisions (`emberkeep_storage`).

mod dump;
mod inspect;
mod log;
mod repair;
mod snapshots;
mod text;
mod typed;

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use emberkeep_storage::{
    Clock,
    internal::{SystemClock, offline::Directory, vfs::Vfs},
};
use serde_json::Value;

pub(crate) use self::dump::Selection;
use super::progress::{Bar, Unit};
use crate::{
    error::{Code, Error, Result},
    name,
};

/// Nothing is wrong.
pub(crate) const SOUND: u8 = 0;
/// A crash has left a torn tail, and nothing else is wrong.
pub(crate) const TORN: u8 = 1;
/// A start would be refused.
pub(crate) const DAMAGED: u8 = 6;

/// The advice for damage that `wal repair` cannot repair.
pub(crate) const BEYOND_REPAIR: &str =
    "nothing was changed; restore a backup, an earlier copy of the directory, or an export";

/// What all tools need: the data directory and the output.
pub(crate) struct Tool<'o> {
    vfs: Arc<dyn Vfs>,
    clock: Arc<dyn Clock>,
    data_dir: PathBuf,
    json: bool,
    out: &'o mut dyn Write,
}

impl<'o> Tool<'o> {
    /// A tool with the real disk and the real clock.
    ///
    /// # Errors
    /// `Io` if the system does not provide them.
    pub(crate) fn new(data_dir: PathBuf, json: bool, out: &'o mut dyn Write) -> Result<Tool<'o>> {
        let vfs = emberkeep_storage::Components::os().map_err(Error::from_engine)?.vfs;
        Ok(Tool { vfs, clock: Arc::new(SystemClock), data_dir, json, out })
    }

    fn directory(&self) -> Result<Directory> {
        let directory = Directory::open(self.vfs.clone(), &self.data_dir).map_err(Error::from_engine)?;
        if let Some(warning) = directory.warning() {
            say(&format!("one generation of the MANIFEST is damaged, the other one is used: {warning}"));
        }
        Ok(directory)
    }

    fn progress(&self) -> Bar {
        // Without lines in a log.
        Bar::new(Unit::Bytes, !std::io::IsTerminal::is_terminal(&std::io::stderr()))
    }

    fn line(&mut self, line: &str) -> Result<()> {
        writeln!(self.out, "{line}").map_err(unwritten)
    }

    fn object(&mut self, value: &Value) -> Result<()> {
        self.line(&value.to_string())
    }

    fn table(&mut self, head: &[&str], rows: &[Vec<String>]) -> Result<()> {
        self.out.write_all(text::table(head, rows).as_bytes()).map_err(unwritten)
    }
}

/// Prints a note on stderr, so that a script does not read it as a result.
fn say(text: &str) {
    eprintln!("{}: {text}", name::PRODUCT);
}

/// Warns if a server is running: the output can be outdated at once.
fn say_in_use(directory: &Directory) {
    if directory.in_use() {
        say("a server has this directory open, so the output may be outdated");
    }
}

/// The reader has closed the pipe (`| head`), or the disk is full.
fn unwritten(error: io::Error) -> Error {
    let code = if error.kind() == io::ErrorKind::BrokenPipe { Code::ShuttingDown } else { Code::Io };
    Error::new(code, format!("cannot write the output: {error}"))
}

/// Whether an error only means that the reader has closed the pipe.
pub(crate) fn nobody_reads(error: &Error) -> bool {
    error.code() == Code::ShuttingDown
}
