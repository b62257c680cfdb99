//! The way back: replaces the data of a running Redis with that of an Emberkeep whose writes are stopped.
//!
//! Redis gets ordinary commands, so its append-only file and its replicas get the data too, and Sentinel notices nothing. Each step may
//! be repeated. As with the switch, the tool keeps no state: the first set notes how far the copy is.

#![expect(clippy::disallowed_methods, reason = "it talks to real servers, in real time")]

mod durable;
mod restore;

use std::{
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::{Address as Place, resp::Value as Reply};
use serde::{Deserialize, Serialize};

use self::restore::Restore;
use super::{
    export,
    import::{
        address::Address,
        connection::Trouble,
        follow::{
            fence::{self, Fence, Noted, REOPENED, Standing},
            seed::{Seed, is_same},
            sets::{Set, Sets},
            shards::Source,
            survey::Survey,
            users,
            verify::{Direction, compare_all},
        },
        source::about,
    },
    progress::say,
};
use crate::{config::units::show_span, name::PRODUCT, node::error::Result};

const NOTE: &str = "go-back";
const KEPT: &str = "have undelivered jobs, but are no lists any more";
/// How often the copy begins, if Redis fails over meanwhile.
const COPIES_MAX: usize = 3;
/// How long a failover of Redis may take, and how often the tool looks.
const SETTLE_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    StopWrites,
    Copy,
    Abort,
}

/// A copy that has begun to replace the data of Redis.
#[derive(Debug, Serialize, Deserialize)]
struct Begun {
    /// The stop that it belongs to.
    id: String,
    nodes: Vec<(String, u16)>,
    /// Programs may write to Redis from now on.
    is_complete: bool,
}

impl Begun {
    fn in_target(sets: &Sets) -> Option<Begun> {
        sets.note::<Begun>(NOTE).filter(|begun| begun.id == sets.all[0].id())
    }

    fn has(&self, node: &Address) -> bool {
        self.nodes.iter().any(|(host, port)| is_same(&Place::new(&**host, *port), &node.place()))
    }
}

/// Returns a report, and whether it is good news. `is_forced`: data that only Redis has may be lost.
pub(crate) fn run(
    step: Step,
    from: &Address,
    redis: Option<&Seed>,
    is_forced: bool,
) -> Result<(String, bool)> {
    let done = Sets::open("Emberkeep", from).and_then(|mut sets| {
        sets.require_attempts()?;
        match (step, redis) {
            (Step::StopWrites, _) => stop_writes(&mut sets, redis, is_forced),
            (Step::Copy, Some(redis)) => copy(&mut sets, redis, is_forced),
            (Step::Copy, None) => Err(Trouble::fatal("--copy needs the address of Redis in --to")),
            (Step::Abort, _) => abort(&mut sets, redis, is_forced),
        }
    });
    done.map_err(Trouble::into_error)
}

fn stop_writes(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<(String, bool), Trouble> {
    // Whatever would refuse the copy should do so before the pause.
    if let Some(redis) = redis {
        let mut source = Source::open(redis, sets)?;
        check(&mut source, sets, is_forced)?;
        let address = source.shards[0].primary.clone();
        users::compare(&mut sets.all[0].connection, source.shards[0].connection()?, &address)?;
    }
    // The first set comes first, and from then on no slot moves.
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

/// Checks that this Redis can take the data, and that its own may be replaced.
fn check(source: &mut Source, sets: &mut Sets, is_forced: bool) -> Result<Survey, Trouble> {
    let mut keys = 0;
    for shard in &mut source.shards {
        let about = about(shard.connection()?, &["server", "keyspace"])?;
        if about.server_name == PRODUCT {
            return Err(Trouble::fatal(format!(
                "{} is {PRODUCT}: --to names the Redis, and --from the {PRODUCT}",
                shard.primary
            )));
        }
        keys += about.keys.values().map(|keys| keys.all).sum::<u64>();
        let connection = shard.connection()?;
        for set in &mut sets.all {
            set.check_clock(connection)?;
            if let Some(db) = about_databases(set)?.last().filter(|db| **db > 0) {
                connection
                    .ask(&[b"SELECT", db.to_string().as_bytes()])
                    .map_err(|why| Trouble::fatal(format!("database {db} has keys, and {why}")))?;
                connection.ask(&[b"SELECT", b"0"])?;
            }
        }
    }
    let (survey, primary) = (source.survey()?, &source.shards[0].primary);
    let begun = Begun::in_target(sets)
        .filter(|begun| sets.all[0].is_stopped() && source.primaries().all(|node| begun.has(node)));
    let why = match (begun, fence::standing(&source.seed, &survey, sets)?) {
        _ if is_forced => return Ok(survey),
        (Some(Begun { is_complete: true, .. }), _) => {
            "the copy is complete, so Redis may have newer writes".to_owned()
        }
        (None, Standing::Foreign) => format!("Redis {primary} was fenced by a switch to another {PRODUCT}"),
        (None, Standing::Broken) if keys > 0 => format!(
            "Redis {primary} has {keys} keys and has been without the fence of a cut-over, as after a restart, so it may have writes \
             that {PRODUCT} lacks"
        ),
        _ => return Ok(survey),
    };
    Err(Trouble::fatal(format!("{why}: add --force if the copy may replace its data")))
}

fn about_databases(set: &mut Set) -> Result<Vec<u32>, Trouble> {
    Ok(about(&mut set.connection, &["keyspace"])?.keys.into_keys().collect())
}

fn copy(sets: &mut Sets, redis: &Seed, is_forced: bool) -> Result<(String, bool), Trouble> {
    if !sets.all.iter().all(Set::is_stopped) {
        return Err(Trouble::fatal(
            "the server in --from takes writes, which a copy would miss: run --stop-writes first",
        ));
    }
    let begun_at = Instant::now();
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
    let mut survey = check(&mut source, sets, is_forced)?;
    say("replacing the data of Redis. If this tool is killed, repeat --copy, or run --abort");
    let outcome = replace_through_failovers(source, &mut survey, sets);
    if let Ok((report, true)) = outcome {
        let took = show_span(Duration::from_millis(begun_at.elapsed().as_millis() as u64));
        let done = format!(
            "Redis has the data after {took}, and takes writes: point your programs at it. {PRODUCT} keeps refusing writes"
        );
        return Ok((format!("{report}\n{done}"), true));
    }
    // Redis has only a part of the data, so no program should use it.
    let state = match Fence::prepare(redis, &survey.running, sets).and_then(Fence::raise) {
        Ok(()) => "the copy has failed, and Redis is fenced",
        Err(_) => "the copy has failed, so do not use Redis",
    };
    let next = format!("{state}: repeat --copy, or run --abort to resume the writes of {PRODUCT}");
    let (report, _) = outcome.map_err(|why| Trouble::fatal(format!("{why}\n{next}")))?;
    Ok((
        format!(
            "{report}\nif Redis evicts, raise its maxmemory; if a program writes to it, stop that\n{next}"
        ),
        false,
    ))
}

/// Begins again if Redis has failed over, and keeps `survey` current.
fn replace_through_failovers(
    mut source: Source,
    survey: &mut Survey,
    sets: &mut Sets,
) -> Result<(String, bool), Trouble> {
    let ids = Vec::from_iter(sets.all.iter().map(Set::id));
    for _ in 1..COPIES_MAX {
        let before = histories(&mut source);
        let outcome = replace(&mut source, survey, sets, &ids);
        if matches!(outcome, Ok((_, true))) {
            return outcome;
        }
        let Ok(settled) = settle(&source) else { return outcome };
        (source, *survey) = settled;
        if histories(&mut source) == before {
            return outcome;
        }
        say("Redis has failed over or restarted, so the copy begins again");
    }
    replace(&mut source, survey, sets, &ids)
}

/// `ids`: of the stop on each set.
fn require_stop(sets: &mut Sets, ids: &[String]) -> Result<(), Trouble> {
    sets.retrying(Sets::refresh)?;
    match sets.all.iter().all(Set::is_stopped) && sets.all.iter().map(Set::id).eq(ids.iter().cloned()) {
        true => Ok(()),
        false => Err(Trouble::fatal(format!("{PRODUCT} has taken writes again meanwhile"))),
    }
}

/// Returns the number of keys whose jobs cannot be pushed back.
fn redeliver(set: &mut Set) -> Result<i64, Trouble> {
    match set.call(&[b"IMPORT", b"REDELIVER"])? {
        Reply::Int(kept) => Ok(kept),
        Reply::Error(text) => Err(set.connection.refused(&text)),
        reply => Err(set.connection.unexpected("IMPORT REDELIVER", &reply)),
    }
}

/// They change with each promotion and restart, and when a primary gets its first replica.
fn histories(source: &mut Source) -> Vec<Option<String>> {
    source.shards.iter_mut().map(|shard| shard.head().ok().map(|head| head.history)).collect()
}

/// Waits until Redis has its primaries again.
fn settle(source: &Source) -> Result<(Source, Survey), Trouble> {
    let begun = Instant::now();
    loop {
        match source.reopen().and_then(|source| source.survey().map(|survey| (source, survey))) {
            Err(Trouble::Lost(_)) if begun.elapsed() < SETTLE_WITHIN => thread::sleep(POLL),
            settled => return settled,
        }
    }
}

/// One copy with its comparison. `ids`: of the stop on each set.
fn replace(
    source: &mut Source,
    survey: &Survey,
    sets: &mut Sets,
    ids: &[String],
) -> Result<(String, bool), Trouble> {
    let nodes = survey.running.iter().map(|node| (node.host.clone(), node.port)).collect();
    let (mut begun, before) = (Begun { id: ids[0].clone(), nodes, is_complete: false }, histories(source));
    sets.set_note(NOTE, Some(&begun))?;
    // An abort that this check misses sees the note.
    require_stop(sets, ids)?;
    // This notes every node, also one that has joined with the fence in its file.
    Fence::prepare(&source.seed, &survey.running, sets)?;
    let noted = Noted::in_target(sets);
    for node in survey.down.iter().filter(|node| noted.has(node)) {
        say(format_args!(
            "Redis {node} is down, and may have the fence: after its start, {}",
            fence::by_hand("0")
        ));
    }
    noted.among(&survey.running).lift(&source.seed, None)?;
    let libraries = sets.retrying(|sets| Restore::libraries(&mut sets.all[0].connection))?;
    let mut restore = Restore::begin(source, &libraries)?;
    export::copy_into(&sets.all[0].address, &mut restore)?;
    restore.finish()?;
    let (report, is_equal) = compare_all(source, sets, Direction::ToRedis)?;
    if !is_equal {
        return Ok((report, false));
    }
    durable::wait(source, survey)?;
    let mut now = source.reopen()?;
    if now.survey().is_err() || histories(&mut now) != before {
        return Err(Trouble::Lost("Redis has failed over meanwhile".to_owned()));
    }
    require_stop(sets, ids)?;
    begun.is_complete = true;
    // Redis has the data either way.
    if let Err(why) = sets.set_note(NOTE, Some(&begun)).and_then(|()| sets.set_note(REOPENED, None::<&bool>))
    {
        say(format_args!(
            "{why}\n{PRODUCT} may not know that the copy is complete, so do not run go-back again"
        ));
    }
    Ok((report, true))
}

fn abort(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<(String, bool), Trouble> {
    if Begun::in_target(sets).is_none() && !sets.all.iter().any(Set::is_stopped) {
        return Ok(("writes are not stopped for the way back, so nothing has changed".to_owned(), true));
    }
    fence_again(sets, redis, is_forced)?;
    // The first set comes last, so that no slot moves to a set that is stopped.
    sets.retrying(|sets| sets.all.iter_mut().rev().try_for_each(|set| set.change_mode("RESUME", &[])))
        .map_err(|why| Trouble::fatal(format!("{why}\nwrites may still be stopped: repeat --abort")))?;
    // A copy may have begun meanwhile.
    let unfenced = fence_again(sets, redis, is_forced)?;
    sets.set_note(NOTE, None::<&Begun>).ok();
    Ok((format!("{PRODUCT} takes writes{unfenced}"), unfenced.is_empty()))
}

/// Fences the nodes that a copy has opened. Returns lines about those where that fails.
fn fence_again(sets: &mut Sets, redis: Option<&Seed>, is_forced: bool) -> Result<String, Trouble> {
    let Some(begun) = Begun::in_target(sets) else { return Ok(String::new()) };
    if begun.is_complete && !is_forced {
        return Err(Trouble::fatal(format!(
            "the copy is complete, so Redis may have writes that {PRODUCT} lacks: add --force to use {PRODUCT} without them"
        )));
    }
    let Some(redis) = redis else {
        let refusal = Trouble::fatal(
            "the copy has let Redis take writes: name it with --to, or add --force to leave it so",
        );
        return if is_forced { Ok(String::new()) } else { Err(refusal) };
    };
    let failures = begun.nodes.iter().filter_map(|(host, port)| {
        Fence::prepare(redis, &[redis.node(host, *port)], sets).and_then(Fence::raise).err()
    });
    Ok(failures
        .map(|why| format!("\n{why}\nthat node is not fenced, and may lack data: keep programs away from it"))
        .collect())
}
