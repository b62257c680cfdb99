//! Scripts and functions. Each runs as one transaction: the log gets its writes in one frame, and no replica runs it.
//!
//! An error keeps the writes before it, as in redis-server. A script that reaches a limit writes nothing.
//!
//! | file | holds |
//! |---|---|
//! | `cache` | `SCRIPT`, and finding a script by its text or digest |
//! | `function` | `FUNCTION` |
//! | `run` | `EVAL`, `FCALL` and their other forms; it is above the table of commands |
//! | `caller` | the commands that a script calls |
//! | `inside` | commands on the server, in a script |

mod cache;
mod caller;
mod function;
pub(crate) mod inside;
pub(crate) mod run;

pub(crate) use self::cache::load_early;
use super::{
    key_spec::{KeySpec, NO_KEYS},
    row::{Command, Run, commands},
};

pub(crate) const COMMANDS: &[Command] = commands! {
    "eval" -3 KeySpec::Counted { at: 2, step: 1 } => Change, "scripting" "2.6.0" [NoScript Stale SkipMonitor NoMandatoryKeys MayWrite] Run::Script, "Runs a Lua script as one transaction.";
    "eval_ro" -3 KeySpec::Counted { at: 2, step: 1 } => Read, "scripting" "7.0.0" [ReadOnly NoScript Stale SkipMonitor NoMandatoryKeys] Run::Script, "Runs a Lua script that only reads.";
    "evalsha" -3 KeySpec::Counted { at: 2, step: 1 } => Change, "scripting" "2.6.0" [NoScript Stale SkipMonitor NoMandatoryKeys MayWrite] Run::Script, "Runs a script by its digest.";
    "evalsha_ro" -3 KeySpec::Counted { at: 2, step: 1 } => Read, "scripting" "7.0.0" [ReadOnly NoScript Stale SkipMonitor NoMandatoryKeys] Run::Script, "Runs a script that only reads, by its digest.";
    "fcall" -3 KeySpec::Counted { at: 2, step: 1 } => Change, "scripting" "7.0.0" [NoScript Stale SkipMonitor NoMandatoryKeys MayWrite] Run::Script, "Runs a function as one transaction.";
    "fcall_ro" -3 KeySpec::Counted { at: 2, step: 1 } => Read, "scripting" "7.0.0" [ReadOnly NoScript Stale SkipMonitor NoMandatoryKeys] Run::Script, "Runs a function that only reads.";
    "function" -2 NO_KEYS, "scripting" "7.0.0" [NoScript PausedAsWrite ServesData] Run::Waits(function::function), "Loads, lists and deletes libraries of functions.";
    "script" -2 NO_KEYS, "scripting" "2.6.0" [NoScript NoData] Run::Server(cache::script), "Loads, finds, forgets and ends scripts.";
};
