//! Takes over from a running Redis: follows it as a replica does, compares both sides, and cuts over.
//!
//! The tool keeps no state. The target stores each position together with the writes before it (`node::import_mode`), so any number of
//! runs, one after the other or at once, apply each write once.
//!
//! | file | holds |
//! |---|---|
//! | `seed`, `sentinel`, `shards`, `survey` | the source: what was named, its Sentinels, its primaries, and whether it has others |
//! | `endpoint` | a node of the source, as the notes in the target store it |
//! | `sets` | the primaries of the target |
//! | `psync`, `queue`, `position` | the replication link, the files in which its bytes wait, and places in its stream |
//! | `follower` | the copy and the stream of one shard |
//! | `run`, `backlog`, `users` | `--follow`: the checks before it, and its progress |
//! | `digest`, `verify` | `--verify` |
//! | `fence`, `fence_proof`, `busy`, `cut_over` | `--cut-over` and `--abort` |

mod backlog;
mod busy;
mod cut_over;
mod digest;
pub(crate) mod endpoint;
pub(crate) mod fence;
pub(crate) mod fence_proof;
mod follower;
pub(crate) mod position;
mod psync;
mod queue;
mod run;
pub(crate) mod seed;
mod sentinel;
pub(crate) mod sets;
pub(crate) mod shards;
pub(crate) mod survey;
pub(crate) mod users;
pub(crate) mod verify;

use std::time::Duration;

use self::{seed::Seed, sets::Sets, shards::Source};
use super::{address::Address, connection::Trouble};
use crate::{error::Result, node::import_mode::IS_STOPPED};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Follow { recopies: bool },
    Verify,
    CutOver { max_pause: Option<Duration> },
    Abort,
}

/// Returns a report, and whether it is good news.
pub(crate) fn run(step: Step, seed: &Seed, target: &Address) -> Result<(String, bool)> {
    let done = Sets::open("target", target).and_then(|mut sets| match step {
        Step::Verify => verify::verify(&mut Source::open(seed, &sets)?, &mut sets),
        _ if sets.all.iter().any(|set| set.is_stopped()) => {
            Err(Trouble::fatal(format!("the target's {IS_STOPPED}")))
        }
        Step::Follow { recopies } => run::follow(&mut Source::open(seed, &sets)?, &mut sets, recopies),
        Step::CutOver { max_pause } => cut_over::cut_over(seed, &mut sets, max_pause),
        Step::Abort => cut_over::abort(seed, &mut sets),
    });
    done.map_err(Trouble::into_error)
}
