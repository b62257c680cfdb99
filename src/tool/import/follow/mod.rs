//! Takes over from a running Redis: follows it as a replica does, compares both sides, and cuts over.
//!
//! The tool keeps no state. The target stores each position together with the writes before it (`node::import`), so any number of
//! runs, one after the other or at once, apply each write once.
//!
//! | file | holds |
//! |---|---|
//! | `shards`, `sets` | the primaries of the source, and of the target |
//! | `psync`, `queue` | the replication link, and the files in which its bytes wait |
//! | `follower` | the copy and the stream of one shard |
//! | `run` | `--follow`: the checks before it, and its progress |
//! | `digest`, `verify` | `--verify` |
//! | `fence`, `cut_over` | `--cut-over` and `--abort` |

mod cut_over;
mod digest;
mod fence;
mod follower;
mod psync;
mod queue;
mod run;
mod sets;
mod shards;
mod verify;

use self::{sets::Sets, shards::Source};
use super::{address::Address, connection::Trouble};
use crate::node::error::{Code, Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Follow { recopies: bool },
    Verify,
    CutOver,
    Abort,
}

/// Returns a report, and whether it is good news.
pub(crate) fn run(step: Step, source: &Address, target: &Address) -> Result<(String, bool)> {
    let done = Sets::open(target).and_then(|mut sets| match step {
        Step::Follow { recopies } => run::follow(&mut Source::open(source)?, &mut sets, recopies),
        Step::Verify => verify::verify(&mut Source::open(source)?, &mut sets),
        Step::CutOver => cut_over::cut_over(source, &mut sets),
        Step::Abort => cut_over::abort(source, &mut sets),
    });
    done.map_err(|trouble| match trouble {
        Trouble::Lost(why) => Error::new(Code::Io, why),
        Trouble::Fatal(error) => error,
    })
}
