//! Kills a real server again and again, and checks that it keeps its promises.
//!
//! [`run`] starts the given program in a scratch directory, lets several clients use the same few keys concurrently,
//! and ends the server with SIGKILL at moments drawn from a seed (under load, while a snapshot is written, while it
//! recovers, while it shuts down). Then it starts the server again and reads everything back, for the given number of
//! rounds. The replies about each key must be linearizable over all rounds: then no acknowledged write is missing, no
//! deleted or expired entry is back, and no client has read a state that never existed.
//!
//! | file | holds |
//! |---|---|
//! | `rounds` | starts, moments, ends; nothing else knows processes and time |
//! | `server` | one process |
//! | `rounds/set`, `nodes`, `fault` | the same for a replica set: its processes and their faults |
//! | `load`, `draw`, `value` | what clients do; values that identify their write |
//! | `history`, `model`, `linear` | requests and replies; the model of a key; the linearizability check |
//! | `judge`, `versions` | the same over all keys and rounds |
//! | `verdict` | the counts and the report |
//! | `scratch` | the directory, kept if something was broken |
//!
//! A SIGKILL ends the process, not the machine: the page cache survives, so this says nothing about fsync. Power cuts
//! are tested on the simulated disk, in `storage/tests`.
//!
//! A seed repeats the operations and their times, but not the scheduling of threads: it may take a few runs to
//! reproduce a failure.

#![expect(clippy::disallowed_methods, reason = "it tests a real server, in real time")]

pub(crate) mod clock;
mod draw;
mod end;
mod fault;
pub(crate) mod history;
mod judge;
pub(crate) mod linear;
mod load;
pub(crate) mod model;
mod nodes;
pub(crate) mod random;
mod rounds;
mod scratch;
pub(crate) mod server;
mod value;
mod verdict;
mod versions;

use std::{ffi::OsString, path::PathBuf, time::Duration};

pub use self::{
    judge::{Broken, Finding},
    nodes::{Machine, Network, ReplicaSet},
    rounds::run,
    verdict::{Counts, Verdict},
};
use crate::node::Fsync;

/// What to test, and how long.
#[derive(Debug)]
pub struct Options {
    /// The binary of the server; `serve` is its first argument.
    pub program: PathBuf,
    /// Flags for the server, besides the port, the data directory, `--compress` and `--fsync`.
    pub server_flags: Vec<OsString>,
    /// A replica set to test, instead of one server. Its nodes sync always.
    pub set: Option<ReplicaSet>,
    /// The fsync modes, in turn, one for each round. At least one.
    pub modes: Vec<Fsync>,
    /// With these flags the cache may evict what the clients write: then a key that is missing
    /// proves nothing, and only stale, foreign and resurrected values are found.
    pub evicts: bool,
    /// Rounds of start, load and end.
    pub rounds: u64,
    /// No round begins after this time.
    pub stop_after: Option<Duration>,
    /// Concurrent clients, from 1 to `CLIENTS_MAX`.
    pub clients: u32,
    /// Keys that the clients share, at least 1. Few keys mean much contention.
    pub keys: u32,
    /// Loads last up to this long.
    pub load_max: Duration,
    /// One round in this number writes enough to rotate the log and to trigger snapshots; 0: none does.
    pub heavy_every: u64,
    /// Determines the operations and their times.
    pub seed: u64,
    /// The parent of the run's own directory; created if it is missing.
    pub scratch: PathBuf,
}

/// More clients could leave more writes of unknown outcome than the check can follow.
pub(crate) const CLIENTS_MAX: u32 = 16;

/// A random seed.
pub(crate) fn fresh_seed() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0)
}
