//! The way back: replaces the data of a running Redis with that of an Emberkeep whose writes are stopped.
//!
//! Redis gets ordinary commands, so its append-only file and its replicas get the data too, and Sentinel notices nothing. Each step may
//! be repeated. As with the switch, the tool keeps no state: the first set notes how far the copy is.

#![expect(clippy::disallowed_methods, reason = "it talks to real servers, in real time")]

mod checks;
mod claim;
mod copy;
mod durable;
mod restore;

use self::claim::Claim;
use super::import::{
    address::Address,
    connection::Trouble,
    follow::{
        fence,
        seed::Seed,
        sets::{Set, Sets},
        shards::Source,
        users,
    },
};
use crate::{error::Result, name::PRODUCT};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    StopWrites,
    Copy,
    Abort,
}

/// Returns a report, and whether it is good news. `is_forced`: data that only Redis has may be lost.
pub(crate) fn run(
    step: Step,
    from: &Address,
    redis: Option<&Seed>,
    is_forced: bool,
) -> Result<(String, bool)> {
    let unchanged = |why| {
        Trouble::fatal(format!(
            "{why}\nnothing has changed: each set of {PRODUCT} needs a primary for this step"
        ))
    };
    let done = Sets::open("Emberkeep", from).map_err(unchanged).and_then(|mut sets| match (step, redis) {
        (Step::StopWrites, _) => stop_writes(&mut sets, redis, is_forced),
        (Step::Copy, Some(redis)) => copy::copy(&mut sets, redis, is_forced),
        (Step::Copy, None) => Err(Trouble::fatal("--copy needs the address of Redis in --to")),
        (Step::Abort, _) => abort(&mut sets, redis, is_forced),
    });
    done.map_err(Trouble::into_error)
}

fn stop_writes(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<(String, bool), Trouble> {
    // Whatever would refuse the copy should do so before the pause.
    if let Some(redis) = redis {
        let mut source = Source::open(redis, sets)?;
        checks::check(&mut source, sets, is_forced)?;
        checks::warn_of_memory(&mut source, sets)?;
        let address = source.shards[0].primary.clone();
        users::compare(&mut sets.all[0].connection, source.shards[0].connection()?, &address)?;
    }
    // The first set is stopped first, and from then on no slot moves.
    let stopped = sets.retrying(|sets| {
        sets.all.iter_mut().try_for_each(|set| set.change_mode("STOP", &[]))?;
        sets.reconnect()?;
        if sets.all.iter().all(Set::is_stopped) {
            Ok(())
        } else {
            Err(Trouble::Lost("slots have moved".to_owned()))
        }
    });
    match stopped {
        Ok(()) => Ok((
            "writes are stopped, also after a restart: --copy continues, and --abort resumes them".to_owned(),
            true,
        )),
        Err(why @ Trouble::Fatal(_)) if !sets.all.iter().any(Set::is_stopped) => Err(why),
        Err(why) => Err(Trouble::fatal(format!(
            "{why}\nwrites may be stopped in part: repeat --stop-writes, or run --abort"
        ))),
    }
}

fn abort(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<(String, bool), Trouble> {
    if Claim::in_target(sets).is_none() && !sets.all.iter().any(Set::is_stopped) {
        return Ok(("writes are not stopped for the way back, so nothing has changed".to_owned(), true));
    }
    fence_again(sets, redis, is_forced)?;
    // The first set resumes last, so that no slot moves to a stopped set.
    sets.retrying(|sets| sets.all.iter_mut().rev().try_for_each(|set| set.change_mode("RESUME", &[])))
        .map_err(|why| Trouble::fatal(format!("{why}\nwrites may still be stopped: repeat --abort")))?;
    // A copy may have begun meanwhile.
    let unfenced = fence_again(sets, redis, is_forced)?;
    Claim::remove(sets).ok();
    Ok(match unfenced {
        Some(lines) => (format!("{PRODUCT} takes writes, and Redis is fenced{lines}"), lines.is_empty()),
        None => (format!("{PRODUCT} takes writes, and Redis is as it was"), true),
    })
}

/// Fences the nodes that a copy has opened, and returns lines about those where that fails. `None`: there is nothing to fence.
fn fence_again(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<Option<String>, Trouble> {
    let Some(claim) = Claim::in_target(sets) else { return Ok(None) };
    let why = match redis {
        _ if claim.is_complete && !is_forced => format!(
            "the copy is complete, so Redis may have writes that {PRODUCT} lacks: --force fences Redis, and returns without them\n\
             to switch again with them, run --abort --force without --to, which leaves Redis as it is; then empty {PRODUCT} with \
             FLUSHALL, and run `import --follow --recopy`"
        ),
        None if !is_forced => {
            "the copy has let Redis take writes: name it with --to, or add --force to leave it so".to_owned()
        }
        _ => return Ok(redis.map(|redis| fence::raise_each(redis, &claim.nodes, sets))),
    };
    Err(Trouble::fatal(why))
}
