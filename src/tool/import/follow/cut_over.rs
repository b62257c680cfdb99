//! `--cut-over` and `--abort`. The first set of the target decides between them, and both may be repeated.

use std::time::{Duration, Instant};

use super::{
    fence::{self, Fence},
    follower::Followers,
    sets::Sets,
    shards::Source,
    verify::{self, Comparison, STALL_MAX, Verified, catch_up},
};
use crate::{
    node::import::ImportState,
    tool::import::{address::Address, connection::Trouble},
};

/// After this time without progress, the cut-over follows the source itself.
const FOLLOW_AFTER: Duration = Duration::from_millis(500);
/// The fence waits until catching up takes no longer than this, in at most so many rounds.
const LAG_MAX: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;
const DONE: &str = "the target takes writes now: point your programs at it";

pub(super) fn cut_over(address: &Address, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    if sets.all[0].is(ImportState::Complete) {
        end(sets, "COMPLETE")?;
        return Ok(match Source::open(address).and_then(|mut source| fence::check(&mut source)) {
            Ok(()) => (format!("an earlier cut-over is complete, and {DONE}"), true),
            Err(why) => (
                format!(
                    "an earlier cut-over is complete, but the target may lack writes of this source: {why}"
                ),
                false,
            ),
        });
    }
    let verified: Option<Verified> = sets.note(verify::NOTE);
    if verified.as_ref().is_some_and(|verified| verified.has_differences) {
        return Ok(("the last --verify has found differences: run --follow --recopy, or correct them in the source and verify again".to_owned(), false));
    }
    let (source, mut followers) = (&mut Source::open(address)?, None);
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        drain(source, sets, &mut followers)?;
        if begun.elapsed() <= LAG_MAX {
            break;
        }
    }
    let (mut fence, fenced_at) = (Fence::prepare(source, sets)?, Instant::now());
    let checked = fence.raise().and_then(|()| {
        fence::check(source)?;
        drain(source, sets, &mut followers)?;
        let mut comparison = Comparison::new(source, sets);
        comparison.compare_functions()?;
        verified.iter().try_for_each(|verified| comparison.compare_busy(verified))?;
        if !comparison.differences.is_empty() {
            return Err(Trouble::fatal(comparison.differences.join("\n")));
        }
        // A failover or a resharding meanwhile would have opened another way for writes.
        *source = source.reopen()?;
        fence::check(source)?;
        drain(source, sets, &mut followers)
    });
    if let Err(trouble) = checked {
        return Err(give_up(address, sets, &trouble));
    }
    match end(sets, "COMPLETE") {
        Ok(()) => {}
        Err(trouble @ Trouble::Fatal(_)) => return Err(give_up(address, sets, &trouble)),
        Err(trouble) => return Err(undecided(&trouble)),
    }
    let compared = match verified {
        None => "no key was compared, because --verify has not run".to_owned(),
        Some(Verified { busy, unlisted: 0, .. }) => format!("{} busy keys were compared", busy.len()),
        Some(Verified { busy, unlisted, .. }) => {
            format!("{} busy keys were compared, and {unlisted} were not", busy.len())
        }
    };
    let paused = fenced_at.elapsed().as_millis();
    sets.set_note(verify::NOTE, None::<&Verified>).ok();
    Ok((
        format!(
            "cut over in {paused} ms; {compared}\nthe source refuses writes until it restarts, and {DONE}"
        ),
        true,
    ))
}

/// Waits until the target has all that the source has now.
fn drain(source: &mut Source, sets: &mut Sets, followers: &mut Option<Followers>) -> Result<(), Trouble> {
    for _ in 0..STALL_MAX.as_millis() / FOLLOW_AFTER.as_millis() {
        if catch_up(source, sets, FOLLOW_AFTER)? {
            return Ok(());
        }
        match followers {
            Some(followers) => followers.stopped.try_recv().map_or(Ok(()), Err)?,
            None => *followers = Some(Followers::start(source, sets, false)?),
        }
    }
    Err(Trouble::fatal("the target does not catch up with the source"))
}

/// Lifts the fence, unless another run may have completed the cut-over.
fn give_up(source: &Address, sets: &mut Sets, why: &Trouble) -> Trouble {
    if sets.attempt(Sets::refresh).is_err() || sets.all[0].is(ImportState::Complete) {
        return undecided(why);
    }
    let state = fence::lift(source, sets)
        .map_or_else(|trouble| trouble.to_string(), |()| "the source takes writes again".to_owned());
    Trouble::fatal(format!("{why}\nthere was no cut-over, and {state}"))
}

fn undecided(why: &Trouble) -> Trouble {
    Trouble::fatal(format!(
        "{why}\nthe source stays fenced, because the target may take writes: repeat --cut-over, or run --abort. If the target is lost, \
         send `CONFIG SET min-replicas-to-write 0` to the source"
    ))
}

fn end(sets: &mut Sets, how: &str) -> Result<(), Trouble> {
    sets.retrying(|sets| {
        let mut open =
            sets.all.iter_mut().enumerate().filter(|(at, set)| *at == 0 || set.is(ImportState::Running));
        open.try_for_each(|(_, set)| set.import(how, &[]))
    })
}

pub(super) fn abort(source: &Address, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    match sets.import().map(|import| import.state) {
        None => return Err(Trouble::fatal("the target is not in import mode")),
        Some(ImportState::Complete) => {
            return Err(Trouble::fatal(
                "the cut-over is complete, so the target may have writes that the source lacks. To use the source anyway, send it \
                 `CONFIG SET min-replicas-to-write 0`",
            ));
        }
        Some(_) => end(sets, "ABORT")?,
    }
    fence::lift(source, sets)?;
    fence::forget(sets)?;
    let what = "the import is aborted, and the source has its own settings. The target keeps what was copied: FLUSHALL empties it for a new import";
    Ok((what.to_owned(), true))
}
