//! `--cut-over` and `--abort`. The first set of the target decides between them, and both may be repeated.
//!
//! Each run is an *attempt*, which the target notes. Only that attempt can complete the import, so a run may lift its fence as soon as
//! the note is removed. If the target does not answer, it does so only if it has not asked for the completion. It never lifts the fence
//! of a later run.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::peer::nonce;

use super::{
    busy::{Busy, Compared},
    fence::{self, Fence, Noted},
    fence_proof::{self, REOPENED, Standing},
    follower::{Followers, Recopy},
    seed::Seed,
    sets::Sets,
    shards::Source,
    users,
    verify::{self, STALL_MAX, Verified, catch_up},
};
use crate::{
    node::import_mode::{ATTEMPT, ImportState},
    settings::units::show_span,
    tool::{
        import::{connection::Trouble, interrupt::at_signal},
        progress::say,
    },
};

/// After this time without progress, the cut-over follows the source itself.
const FOLLOW_AFTER: Duration = Duration::from_millis(500);
/// The fence is delayed until catching up takes no longer than this, for a limited number of rounds.
const LAG_MAX: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;
const COMPARISON_MAX: Duration = Duration::from_secs(2);
/// How long a fence that is to be lifted waits for the target.
const REVOKE_WITHIN: Duration = Duration::from_millis(300);
const BEHIND: &str = "the target does not catch up with the source, for example because it is full: read the output of --follow";
const DONE: &str = "the target takes writes now: point your programs at it\n\
                    the source refuses writes, but a restart ends that: stop it for good, or repeat --cut-over after each restart";

/// The steps that this run may have to undo.
#[derive(Debug, Default)]
struct Progress {
    /// The number of this run's fence.
    fence: Option<u32>,
    has_asked_to_complete: bool,
}

pub(super) fn cut_over(
    seed: &Seed,
    sets: &mut Sets,
    max_pause: Option<Duration>,
) -> Result<(String, bool), Trouble> {
    if sets.all[0].is(ImportState::Complete) {
        return repeat(seed, sets);
    }
    if !sets.are(ImportState::Running) {
        return Err(Trouble::fatal("the target is not in import mode: begin with --follow"));
    }
    let (verified, mut progress) = (sets.note::<Verified>(verify::NOTE), Progress::default());
    let mut noted = Noted::in_target(sets);
    if verified.as_ref().is_some_and(|verified| verified.has_differences) {
        let why = "the last --verify has found differences: run --follow --recopy, or correct them in the source and verify again";
        return Ok((format!("{why}\n{}", give_up(seed, sets, &noted, &progress)), false));
    }
    let done = attempt(seed, sets, verified.as_ref(), max_pause, (&mut noted, &mut progress));
    let (paused, Compared { keys, left_out }) =
        done.map_err(|why| Trouble::fatal(format!("{why}\n{}", give_up(seed, sets, &noted, &progress))))?;
    let mut compared = match verified {
        None => "no key was compared, because --verify has not run".to_owned(),
        Some(Verified { unlisted: 0, .. }) => format!("{keys} busy keys were compared"),
        Some(Verified { unlisted, .. }) => {
            format!("{keys} busy keys were compared, and {unlisted} were too many to note")
        }
    };
    if !left_out.is_empty() {
        compared += &format!("\ncopied, but not compared, to keep the pause short: {}", left_out.join(", "));
    }
    sets.set_note(verify::NOTE, None::<&Verified>).ok();
    Ok((format!("cut over in {} ms; {compared}\n{DONE}", paused.as_millis()), true))
}

/// Runs one attempt, and returns how long writes were paused.
fn attempt(
    seed: &Seed,
    sets: &mut Sets,
    verified: Option<&Verified>,
    max_pause: Option<Duration>,
    (noted, progress): (&mut Noted, &mut Progress),
) -> Result<(Duration, Compared), Trouble> {
    let mut drain = Drain { source: Source::open(seed, sets)?, sets: sets.fork(), followers: None };
    drain.source.survey()?;
    users::name_locked_out(&mut drain.source, sets)?;
    let (name, busy) = (nonce(), Busy::prepare(&drain.source, sets, verified)?);
    sets.retrying(|sets| sets.all[0].import("NOTE", &[ATTEMPT.as_bytes(), name.as_bytes()]))?;
    sets.set_note(REOPENED, None::<&bool>)?;
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        drain.run()?;
        if begun.elapsed() <= max_pause.map_or(LAG_MAX, |pause| LAG_MAX.min(pause / 4)) {
            break;
        }
    }
    drain.source = drain.source.reopen()?;
    let survey = drain.source.survey()?;
    drain.source.remember(sets)?;
    for node in &survey.down {
        say(format_args!("source {node} is down, so it is not fenced: keep it from starting again"));
    }
    let mut fence = Fence::prepare(seed, &survey.running, sets)?;
    *noted = Noted::in_target(sets);
    let (tell, told) = mpsc::channel();
    let interrupt = tell.clone();
    at_signal(move |_| drop(interrupt.send(Err(Trouble::fatal("the cut-over was interrupted")))))
        .map_err(Trouble::Fatal)?;
    say("fencing the source. If this tool is killed, repeat --cut-over, or run --abort");
    let fenced_at = Instant::now();
    progress.fence = Some(fence.number);
    fence.send()?;
    // On a thread, because a server that hangs must not hold the fence beyond the limit.
    let deadline = max_pause.map(|pause| fenced_at + pause);
    thread::spawn(move || tell.send(fence.confirm().and_then(|()| drain.behind_fence(busy, deadline))));
    let compared = match told.recv_timeout(max_pause.unwrap_or(Duration::MAX)) {
        Ok(compared) => compared?,
        Err(RecvTimeoutError::Timeout) => {
            let pause = show_span(max_pause.unwrap_or_default());
            return Err(Trouble::fatal(format!(
                "the target was not ready within the --max-pause of {pause}"
            )));
        }
        Err(RecvTimeoutError::Disconnected) => return Err(Trouble::fatal("the cut-over has failed")),
    };
    progress.has_asked_to_complete = true;
    end(sets, "COMPLETE", Some(&name))?;
    Ok((fenced_at.elapsed(), compared))
}

/// Brings the last writes of the source to the target.
struct Drain {
    source: Source,
    sets: Sets,
    followers: Option<Followers>,
}

impl Drain {
    /// Waits until the target has all that the source has now.
    fn run(&mut self) -> Result<(), Trouble> {
        for _ in 0..STALL_MAX.as_millis() / FOLLOW_AFTER.as_millis() {
            if catch_up(&mut self.source, &mut self.sets, FOLLOW_AFTER)? {
                return Ok(());
            }
            match &self.followers {
                // A running `--follow` may have buffered what the source's backlog has lost.
                Some(followers) if let Ok(why) = followers.stopped.try_recv() => {
                    return Err(Trouble::fatal(format!("{BEHIND}. If that has ended too: {why}")));
                }
                Some(_) => {}
                None => self.followers = Some(Followers::start(&self.source, &self.sets, Recopy::Never)?),
            }
        }
        Err(Trouble::fatal(BEHIND))
    }

    fn behind_fence(&mut self, busy: Busy, deadline: Option<Instant>) -> Result<Compared, Trouble> {
        self.run()?;
        // The steps after the comparison need their share of the pause.
        let left =
            deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        let compared = busy.compare(COMPARISON_MAX.min(left / 2))?;
        // A failover, a restart or a resharding meanwhile would have opened another way for writes.
        self.source = self.source.reopen()?;
        fence_proof::check(&mut self.source)?;
        self.run().map(|()| compared)
    }
}

/// Ends a cut-over that has failed, and says which side takes writes.
fn give_up(seed: &Seed, sets: &Sets, noted: &Noted, progress: &Progress) -> String {
    let Some(number) = progress.fence else {
        return match noted.is_empty() {
            true => "there was no cut-over, and the source was not fenced",
            false => "there was no cut-over; if an earlier one was killed, the source may still refuse writes: repeat --cut-over, or run --abort",
        }
        .to_owned();
    };
    let ((tell, told), mut own) = (mpsc::channel(), sets.fork());
    thread::spawn(move || {
        tell.send(own.set_note(ATTEMPT, None::<&bool>).map(|()| own.all[0].is(ImportState::Complete)))
    });
    match told.recv_timeout(if progress.has_asked_to_complete { STALL_MAX } else { REVOKE_WITHIN }) {
        Ok(Ok(false)) => {}
        Ok(Ok(true)) => {
            return "the source stays fenced, because the target has begun to take writes: repeat --cut-over"
                .to_owned();
        }
        _ if !progress.has_asked_to_complete => {}
        _ => {
            return format!(
                "the source stays fenced, because the target may take writes: when it answers, repeat --cut-over, or run --abort\n\
                 if the target is lost for good, go to each node of the source and {}",
                noted.advice(seed)
            );
        }
    }
    match noted.lift(seed, Some(number)) {
        Ok(_) => "there was no cut-over, and the source takes writes again".to_owned(),
        Err(why) => format!(
            "there was no cut-over, but the source may still refuse writes: {why}\nrepeat --cut-over, or run --abort"
        ),
    }
}

/// After a cut-over that the first set has completed: completes the others, and fences the source again if it has restarted.
fn repeat(seed: &Seed, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    end(sets, "COMPLETE", None)?;
    let doubt = |why: &dyn std::fmt::Display| {
        (
            format!("an earlier cut-over is complete, but the target may lack writes of this source: {why}"),
            false,
        )
    };
    let (mut source, survey) =
        match Source::open(seed, sets).and_then(|source| source.survey().map(|survey| (source, survey))) {
            Ok(found) => found,
            Err(why) => return Ok(doubt(&why)),
        };
    let noted = Noted::in_target(sets);
    if !survey.running.iter().any(|node| noted.has(node)) {
        return Ok(doubt(&"it is not fenced by that cut-over"));
    }
    let has_held = fence_proof::standing(seed, &survey, sets)? == Standing::Held;
    if !has_held {
        sets.set_note(REOPENED, Some(&true))?;
    }
    if fence_proof::check(&mut source).is_err() {
        Fence::prepare(seed, &survey.running, sets)?.raise()?;
        fence_proof::check(&mut source)?;
        say(
            "a node of the source had no fence, and is fenced again; if it was a primary meanwhile, programs may have written to it",
        );
    }
    Ok(match has_held {
        true => (format!("an earlier cut-over is complete, and {DONE}"), true),
        false => {
            doubt(&"it may have been without its fence for a while, and --verify lists the keys that differ")
        }
    })
}

/// Ends the import on all sets. Only the first set, which decides the outcome, receives `attempt`.
fn end(sets: &mut Sets, how: &str, attempt: Option<&str>) -> Result<(), Trouble> {
    sets.retrying(|sets| {
        sets.all[0].import(how, attempt.map(str::as_bytes).as_slice())?;
        sets.all
            .iter_mut()
            .filter(|set| set.is(ImportState::Running))
            .try_for_each(|set| set.import(how, &[]))
    })
}

pub(super) fn abort(seed: &Seed, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    match sets.import().map(|import| import.state) {
        None => return Err(Trouble::fatal("the target is not in import mode")),
        Some(ImportState::Complete) => {
            return Err(Trouble::fatal(
                "the cut-over is complete, so the target may have writes that the source lacks: repeat --cut-over if a set still refuses writes; \
                 `emberkeep go-back` returns to Redis with them",
            ));
        }
        Some(_) => end(sets, "ABORT", None)?,
    }
    let has_reached_all = Noted::in_target(sets).lift(seed, None).map_err(|why| {
        Trouble::fatal(format!("the source may still refuse writes: {why}\nrepeat --abort, with --skip-node for a node that is lost"))
    })?;
    // A node that is down needs the note when the abort is repeated.
    if has_reached_all {
        fence::forget(sets)?;
    }
    let what = "the import is aborted, and the source has its own settings. The target keeps what was copied: FLUSHALL empties it for a new import";
    Ok((what.to_owned(), true))
}
