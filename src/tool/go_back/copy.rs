//! `--copy`: replaces the data of Redis, compares it, and says which side takes writes if that fails.

use std::{
    process, thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    checks::check,
    claim::{Claim, Run},
    durable,
    restore::Restore,
};
use crate::{
    name::PRODUCT,
    settings::units::show_span,
    tool::{
        export,
        import::{
            connection::Trouble,
            follow::{
                fence::{self, Fence, Noted},
                fence_proof::REOPENED,
                seed::Seed,
                sets::{Set, Sets},
                shards::Source,
                survey::Survey,
                verify::{Direction, compare_all, libraries},
            },
            interrupt::at_signal,
        },
        progress::say,
    },
};

const KEPT: &str = "have undelivered jobs, but are no lists any more";
/// The maximum number of attempts, if Redis fails over during the copy.
const COPIES_MAX: usize = 3;
/// How long a failover of Redis may take, and the polling interval.
const SETTLE_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

struct Copy<'a> {
    source: Source,
    survey: Survey,
    sets: &'a mut Sets,
    /// The id of the stop on each set.
    ids: Vec<String>,
    run: Run,
}

pub(super) fn copy(sets: &mut Sets, redis: &Seed, is_forced: bool) -> Result<(String, bool), Trouble> {
    if !sets.all.iter().all(Set::is_stopped) {
        return Err(Trouble::fatal(
            "the server in --from takes writes, which a copy would miss: run --stop-writes first",
        ));
    }
    let (begun_at, ids) = (Instant::now(), sets.all.iter().map(Set::id).collect());
    match sets.retrying(|sets| sets.all.iter_mut().map(redeliver).sum::<Result<i64, _>>())? {
        0 => {}
        kept if is_forced => say(format_args!("{kept} keys {KEPT}, so those jobs are not copied")),
        kept => {
            return Err(Trouble::fatal(format!(
                "{kept} keys {KEPT}: run --abort and delete those keys, or add --force to go without the jobs"
            )));
        }
    }
    let mut source = Source::open(redis, sets)?;
    let (survey, run) = (check(&mut source, sets, is_forced)?, Run::new(sets));
    let (mut own, seed, interrupted) = (sets.fork(), redis.clone(), run.clone());
    at_signal(move |code| {
        say(format_args!("the copy was interrupted\n{}", give_up(&mut own, &seed, &interrupted)));
        process::exit(code);
    })
    .map_err(Trouble::Fatal)?;
    say("replacing the data of Redis. If this tool is killed, repeat --copy, or run --abort");
    let mut copy = Copy { source, survey, sets, ids, run };
    let outcome = copy.through_failovers();
    if let Ok((report, true)) = outcome {
        let took = show_span(Duration::from_millis(begun_at.elapsed().as_millis() as u64));
        let done = format!(
            "Redis has the data after {took}, and takes writes: point your programs at it. {PRODUCT} keeps refusing writes"
        );
        return Ok((format!("{report}\n{done}"), true));
    }
    let state = give_up(copy.sets, redis, &copy.run);
    let (report, _) = outcome.map_err(|why| Trouble::fatal(format!("{why}\n{state}")))?;
    Ok((
        format!(
            "{report}\nif Redis evicts, raise its maxmemory; if a program writes to it, stop that\n{state}"
        ),
        false,
    ))
}

/// Returns the number of keys whose jobs cannot be pushed back.
fn redeliver(set: &mut Set) -> Result<i64, Trouble> {
    match set.call(&[b"IMPORT", b"REDELIVER"])? {
        Reply::Int(kept) => Ok(kept),
        Reply::Error(text) => Err(set.connection.refused(&text)),
        reply => Err(set.connection.unexpected("IMPORT REDELIVER", &reply)),
    }
}

/// Fences a Redis that has only a part of the data, and says which side takes writes.
fn give_up(sets: &mut Sets, redis: &Seed, run: &Run) -> String {
    const NEXT: &str = "repeat --copy, or run --abort";
    if let Err(why) = sets.retrying(Sets::refresh) {
        return format!(
            "{why}\nRedis may lack data, so keep programs away from it: when {PRODUCT} answers, {NEXT}"
        );
    }
    let is_stopped = sets.all[0].is_stopped();
    let nodes = match Claim::in_target(sets) {
        Some(claim) if is_stopped && claim.is_complete => {
            return "a copy is complete, and Redis takes writes".to_owned();
        }
        Some(claim) if is_stopped && !run.owns(&claim) => {
            return "another run of --copy has taken over".to_owned();
        }
        Some(claim) => claim.nodes,
        None if is_stopped => return format!("the data of Redis is unchanged: {NEXT}"),
        // An abort has removed the note, perhaps before this run lifted the fence.
        None => Noted::in_target(sets).nodes(),
    };
    let unfenced = fence::raise_each(redis, &nodes, sets);
    match is_stopped {
        true => format!(
            "the copy has failed, so Redis is fenced, and {PRODUCT} refuses writes too: {NEXT}{unfenced}"
        ),
        false => format!("the way back was aborted: Redis is fenced, and {PRODUCT} takes writes{unfenced}"),
    }
}

impl Copy<'_> {
    /// Runs the copy, and restarts it if Redis has failed over.
    fn through_failovers(&mut self) -> Result<(String, bool), Trouble> {
        for _ in 1..COPIES_MAX {
            let (before, outcome) = (self.histories(), self.replace());
            if matches!(outcome, Ok((_, true))) || self.settle().is_err() || self.histories() == before {
                return outcome;
            }
            say("Redis has failed over or restarted, so the copy begins again");
        }
        self.replace()
    }

    /// The replication ids of the primaries, which change with each promotion and restart.
    fn histories(&mut self) -> Vec<Option<String>> {
        self.source.shards.iter_mut().map(|shard| shard.head().ok().map(|head| head.history)).collect()
    }

    fn look_again(&mut self) -> Result<(), Trouble> {
        let source = self.source.reopen()?;
        (self.survey, self.source) = (source.survey()?, source);
        Ok(())
    }

    /// Waits until Redis has its primaries again.
    fn settle(&mut self) -> Result<(), Trouble> {
        let begun = Instant::now();
        loop {
            match self.look_again() {
                Err(Trouble::Lost(_)) if begun.elapsed() < SETTLE_WITHIN => thread::sleep(POLL),
                settled => return settled,
            }
        }
    }

    fn require_stop(&mut self) -> Result<(), Trouble> {
        self.sets.retrying(Sets::refresh)?;
        match self.sets.all.iter().all(Set::is_stopped)
            && self.sets.all.iter().map(Set::id).eq(self.ids.iter().cloned())
        {
            true => Ok(()),
            false => Err(Trouble::fatal(format!("{PRODUCT} has taken writes again meanwhile"))),
        }
    }

    /// Copies the data once, and compares both sides.
    fn replace(&mut self) -> Result<(String, bool), Trouble> {
        let (before, mut restore) = (self.histories(), Restore::connect(&self.source, &self.run.name)?);
        self.run.claim(self.sets, &self.survey.running, false)?;
        restore.close_other_runs()?;
        // An abort that this check misses sees the claim.
        self.require_stop()?;
        self.lift()?;
        restore.clear(&self.sets.retrying(|sets| libraries(&mut sets.all[0].connection))?)?;
        export::copy_into(&self.sets.all[0].address, &mut restore)?;
        restore.finish()?;
        let (report, is_equal) = compare_all(&mut self.source, self.sets, Direction::ToRedis)?;
        if !is_equal {
            return Ok((report, false));
        }
        durable::wait(&mut self.source, &self.survey)?;
        if self.look_again().is_err() || self.histories() != before {
            return Err(Trouble::Lost("Redis has failed over meanwhile".to_owned()));
        }
        self.require_stop()?;
        restore.require_writes()?;
        match self
            .sets
            .set_note(REOPENED, Some(&true))
            .and_then(|()| self.run.claim(self.sets, &self.survey.running, true))
        {
            // Redis has the data either way.
            Err(Trouble::Lost(why)) => say(format_args!(
                "{why}\n{PRODUCT} may not know that the copy is complete, so do not run go-back again"
            )),
            noted => noted?,
        }
        Ok((report, true))
    }

    fn lift(&mut self) -> Result<(), Trouble> {
        // This notes every node, also one that has joined with the fence in its file.
        Fence::prepare(&self.source.seed, &self.survey.running, self.sets)?;
        let noted = Noted::in_target(self.sets);
        for node in self.survey.down.iter().filter(|node| noted.has(node)) {
            say(format_args!(
                "Redis {node} is down, and may have the fence: after its start, {}",
                fence::by_hand("0")
            ));
        }
        noted.among(&self.survey.running).lift(&self.source.seed, None).map(drop)
    }
}
