//! `doctor`: whether this machine suits a server with these settings, and what to do if not.
//!
//! [`facts()`] examines the machine, and [`judge()`] is a pure function of the facts. The server may be running: this
//! writes only one file of its own into the data directory, and deletes it.
//!
//! Transparent huge pages are not checked. They hurt servers that fork for a snapshot; this one does not fork.

mod judge;
mod probe;
mod tier;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use emberkeep_storage::internal::{
    clock::SystemClock,
    holds_data,
    offline::LOST_AND_FOUND,
    vfs::{Vfs, os::OsVfs},
};
use serde_json::{Value, json};

pub(crate) use self::{judge::judge, probe::SyncTimes};
pub(crate) use self::{judge::judge_without_disks, tier::judge_with_tier};
use crate::{
    node::Fsync,
    settings::Config,
    system::{self, Allowed, host},
};

/// What was found on the machine.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// The data directory, or the nearest one above it that exists.
    pub dir: PathBuf,
    /// How long a sync takes there, or why nothing can be written.
    pub sync: Result<SyncTimes, String>,
    /// Such as `ext4`.
    pub file_system: Option<String>,
    /// Bytes that the data directory uses, plus the free bytes of its disk.
    pub space: Option<u64>,
    /// Bytes that the log and two snapshots of a full cache take; `None`: there is no log, or the cache has no limit.
    pub space_needed: Option<u64>,
    /// Bytes without which the server does not start; 0 without a log.
    pub space_min: u64,
    /// `--max-memory` in bytes.
    pub max_memory: Option<u64>,
    /// Memory that this process may use.
    pub allowed: Option<Allowed>,
    /// Files that a process may have open, and that the server needs for all its connections.
    pub open_files: (usize, usize),
    /// Bytes of swap, and those in use.
    pub swap: Option<(u64, u64)>,
    /// Whether the clock is synchronised.
    pub clock: Option<bool>,
    /// The ports of the server.
    pub ports: Vec<PortFacts>,
}

/// A port that the server is to listen on.
#[derive(Clone, Debug)]
pub(crate) struct PortFacts {
    /// What it is for.
    pub name: &'static str,
    /// The flag that changes it.
    pub flag: &'static str,
    /// The address.
    pub address: SocketAddr,
    /// Whether the server does not start without it.
    pub required: bool,
    /// Why the server cannot listen there; `None`: it can.
    pub refused: Option<Refused>,
}

/// Why the server cannot listen on a port.
#[derive(Clone, Debug)]
pub(crate) enum Refused {
    /// Another process has it: its name and its process id, if they are known.
    Taken(Option<(String, u32)>),
    /// Anything else.
    Other(String),
}

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// Nothing to do.
    Ok,
    /// The server works, and could work better or safer.
    Warn,
    /// The server does not start, or will fail.
    Fail,
}

impl Verdict {
    /// Its name in reports.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Warn => "warn",
            Verdict::Fail => "fail",
        }
    }
}

/// One check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    /// What was checked.
    pub name: &'static str,
    /// The result.
    pub verdict: Verdict,
    /// What was found.
    pub reason: String,
    /// What to do; `None` if there is nothing to do.
    pub remedy: Option<String>,
}

/// Examines the machine. `open_files`: the number that a process may have, and the number that the server needs.
pub(crate) fn facts(settings: &Config, open_files: (usize, usize)) -> Facts {
    let engine = &settings.engine;
    let above = engine.data_dir.ancestors().find(|dir| dir.is_dir());
    let dir = above.unwrap_or(Path::new(".")).to_owned();
    let keeps_log = engine.fsync != Fsync::Off;
    let space_min = if keeps_log { 4 * engine.segment_bytes } else { 0 };
    // While a snapshot is written, the one before it and the log since then still exist.
    let full = |max: u64| 2 * max + engine.max_replay_bytes + space_min;
    let free = OsVfs.free_space(&dir).ok();
    let used = if engine.data_dir.is_dir() { bytes_in(&engine.data_dir) } else { 0 };
    let mut ports = vec![port("HTTP", "--port", settings.listen, true)];
    if let Some(resp) = &settings.resp {
        let address = SocketAddr::new(settings.listen.ip(), resp.port);
        ports.push(port("Redis", "--resp-port", address, resp.required));
    }
    Facts {
        sync: probe::measure(&OsVfs, &SystemClock, &dir).map_err(|e| e.to_string()),
        file_system: host::file_system(&dir),
        space: free.map(|free| free + used),
        space_needed: engine.max_bytes.filter(|_| keeps_log).map(full),
        space_min,
        max_memory: engine.max_bytes,
        allowed: system::allowed_memory(),
        open_files,
        swap: host::swap(),
        clock: host::is_clock_synchronised(),
        ports,
        dir,
    }
}

/// Says that existing data was not read, so that nobody takes a good verdict for one about the data.
pub(crate) fn data_check(data_dir: &Path) -> Option<Check> {
    holds_data(&OsVfs, data_dir).ok()?.then(|| Check {
        name: "data",
        verdict: Verdict::Ok,
        reason: "exists, and was not read: `emberkeep wal verify` checks it for damage".to_owned(),
        remedy: None,
    })
}

fn port(name: &'static str, flag: &'static str, address: SocketAddr, required: bool) -> PortFacts {
    let refused = TcpListener::bind(address).err().map(|e| match e.kind() {
        io::ErrorKind::AddrInUse => Refused::Taken(host::listener(address.port())),
        _ => Refused::Other(e.to_string()),
    });
    PortFacts { name, flag, address, required, refused }
}

/// Files that a running server deletes meanwhile do not count.
fn bytes_in(dir: &Path) -> u64 {
    let mut entries = OsVfs.list(dir).unwrap_or_default();
    entries.retain(|entry| entry.name != LOST_AND_FOUND);
    entries.iter().map(|entry| if entry.is_dir { bytes_in(&dir.join(&entry.name)) } else { entry.len }).sum()
}

/// The checks for people: a line each, and the remedy below it.
pub(crate) fn text(checks: &[Check]) -> String {
    let line = |check: &Check| {
        let remedy =
            check.remedy.as_ref().map_or_else(String::new, |remedy| format!("                   {remedy}\n"));
        format!("{:<4}  {:<11}  {}\n{remedy}", check.verdict.as_str(), check.name, check.reason)
    };
    checks.iter().map(line).collect()
}

/// The checks for programs.
pub(crate) fn json(checks: &[Check]) -> Value {
    let check = |check: &Check| {
        json!({
            "name": check.name,
            "verdict": check.verdict.as_str(),
            "reason": check.reason,
            "remedy": check.remedy,
        })
    };
    json!({ "verdict": worst(checks).as_str(), "checks": checks.iter().map(check).collect::<Vec<_>>() })
}

/// The worst verdict.
pub(crate) fn worst(checks: &[Check]) -> Verdict {
    checks.iter().map(|check| check.verdict).max().unwrap_or(Verdict::Ok)
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::internal::vfs::OpenMode;

    use super::*;

    #[test]
    fn lost_and_found_does_not_count_as_space_for_the_data() {
        let dir = tempfile::tempdir().unwrap();
        for (name, len) in [("wal", 7), (LOST_AND_FOUND, 100)] {
            let below = dir.path().join(name);
            OsVfs.create_dir(&below).unwrap();
            OsVfs.open(&below.join("file"), OpenMode::CreateNew).unwrap().set_len(len).unwrap();
        }
        assert_eq!(bytes_in(dir.path()), 7);
    }
}
