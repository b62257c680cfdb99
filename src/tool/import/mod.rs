//! Copies the keys of a Redis-compatible server, or of a file, into a running emberkeep.
//!
//! [`run`] reads the keys of a server with SCAN, page by page, and stores them with SET or RESTORE: values with their remaining
//! TTLs, each database into the one of the same number. A page is done when the target has acknowledged all of it: it
//! is then as durable as the target promises. The progress is kept in a file, from which another run continues.
//!
//! The import has the guarantee of SCAN: a key that is in the source from the beginning to the end is copied. Writes
//! to the source during the import may be copied or not. Without `overwrite`, keys that the target has are not
//! changed, so copying them again does no harm. They are compared with those of the source.
//!
//! Either connection may fail at any byte: then the import connects again and repeats the page.
//!
//! A file is read twice: first to check all of it, then to copy it. A damaged file is refused before the first write.
//! A pipe can be read only once: if it is damaged, a part is copied already, and the error says so.
//!
//! | file | holds |
//! |---|---|
//! | `copy` | the pages of one connection to each server, or of a file |
//! | `page`, `storing` | the keys of one page: reading them; writing and counting them |
//! | `origin`, `input` | a server or a file; the formats of files |
//! | `source`, `target` | the requests to each side |
//! | `fetch`, `spool`, `upload` | collections: reading them, keeping them meanwhile, writing large ones |
//! | `compare`, `fingerprint`, `libraries` | keys that the target has already; functions |
//! | `download` | a dump of an Emberkeep, for `export` |
//! | `slot_scan` | the primaries of a source that is a cluster |
//! | `connection`, `address` | pipelines over one blocking connection; addresses |
//! | `refusal` | the error replies that a retry may end |
//! | `follow`, `writes` | the other kind of import, which repeats every write of its source |
//! | `state`, `report`, `omissions` | the progress: saved for the next run, and at the end; what the copy lacks |
//!
//! The target must be emberkeep: any other server is refused before the first write. Keys that the target
//! evicts during the import are counted, and make it incomplete.
//!
//! Not copied: the types that Emberkeep lacks, and the protection of `BLESS`. They are reported as omissions.

#![expect(
    clippy::disallowed_methods,
    reason = "it talks to real servers, in real time, and keeps a file of its own"
)]

pub(crate) mod address;
mod clock;
mod compare;
pub(super) mod connection;
mod copy;
pub(super) mod download;
mod elements;
pub(super) mod fetch;
mod fingerprint;
pub(crate) mod follow;
mod input;
pub(crate) mod interrupt;
pub(super) mod libraries;
pub(super) mod name;
pub(crate) mod omissions;
pub(crate) mod origin;
mod page;
mod refusal;
mod report;
pub(super) mod slot_scan;
pub(super) mod source;
pub(super) mod spool;
mod state;
mod storing;
mod stream;
mod target;
pub(super) mod upload;
pub(crate) mod writes;

use std::{path::PathBuf, thread, time::Duration};

pub(crate) use self::report::Report;
use self::{
    address::Address, connection::Trouble, copy::Copy, interrupt::Unfinished, omissions::Omissions,
    origin::Origin, state::State,
};
use crate::error::{Code, Error, Result};

/// The first pause after a connection was lost; each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// What to copy, and how.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// What is read.
    pub source: Origin,
    /// The server that is written to.
    pub target: Address,
    /// Only this database; `None`: all that have keys.
    pub db: Option<u32>,
    /// Only keys that match this pattern of Redis; servers only.
    pub pattern: Option<String>,
    /// Replace the value of a key that the target has already.
    pub overwrite: bool,
    /// Keys per second at most; at least 1.
    pub rate: Option<u64>,
    /// Number of reconnects in a row without progress, before it gives up.
    pub retries: u32,
    /// The file for the progress. Not used for a pipe, which cannot be read again.
    pub state: PathBuf,
}

/// Runs an import. Also returns why keys may be missing, or have wrong TTLs, and what was left out.
///
/// # Errors
/// `InvalidArgument` if the state is of another import; else `Io`: the state is kept, and another call continues from there.
pub(crate) fn run(options: &Options, unfinished: Unfinished) -> Result<(Report, Option<String>, Omissions)> {
    let keeps_state = options.source.is_repeatable();
    let earlier = if keeps_state { State::load(options)? } else { None };
    let mut copy = Copy::new(options, keeps_state, earlier, unfinished);
    let (mut tries, mut pages) = (0, 0);
    loop {
        let why = match copy.go_on() {
            Ok(()) => break,
            Err(Trouble::Fatal(error)) => return Err(copy.abandon(error)),
            Err(Trouble::Lost(why)) => why,
        };
        if copy.pages() > pages {
            (tries, pages) = (0, copy.pages());
        }
        // A server that was never reached is not retried: the address may be wrong.
        if !copy.was_connected() {
            return Err(Error::new(Code::Io, format!("cannot connect to the {why}")));
        }
        if tries == options.retries {
            let next = if keeps_state {
                format!("the same command continues from {}", options.state.display())
            } else {
                "another import does not change the keys that were copied".to_owned()
            };
            let error = Error::new(Code::Io, format!("{why}\ngiven up after {tries} tries; {next}"));
            return Err(copy.abandon(error));
        }
        let pause = pause(tries);
        copy.progress().say(&format!("{why}; trying again in {} ms", pause.as_millis()));
        thread::sleep(pause);
        tries += 1;
    }
    if keeps_state {
        State::remove(&options.state)?;
    }
    let doubt = copy.doubt();
    let (report, omissions) = copy.report();
    Ok((report, doubt, omissions))
}

/// Joins the doubts into one text.
pub(super) fn all_doubts(doubts: [Option<String>; 2]) -> Option<String> {
    doubts.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"))
}

fn pause(tries: u32) -> Duration {
    PAUSE_MIN.saturating_mul(1 << tries.min(16)).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_are_bounded() {
        assert_eq!([0, 1, 3, 6, u32::MAX].map(|tries| pause(tries).as_millis()), [100, 200, 800, 5000, 5000]);
    }
}
