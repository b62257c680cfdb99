//! `--follow`: checks both sides, begins import mode, and reports the progress until the import ends.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{atomic::Ordering::Relaxed, mpsc::RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    backlog::Backlog,
    fence::{self, Noted},
    follower::{Followers, Recopy, send_batch},
    sets::Sets,
    shards::{Authority, RESHARDED, Source, needs_recopy},
    users,
};
use crate::{
    name::PRODUCT,
    node::import_mode::ImportState,
    settings::units::show_bytes,
    tool::{
        import::{connection::Trouble, source::field},
        progress::say,
    },
};

const POLL: Duration = Duration::from_millis(100);
const LINE_EVERY: Duration = Duration::from_secs(2);

pub(super) fn follow(
    source: &mut Source,
    sets: &mut Sets,
    recopies: bool,
) -> Result<(String, bool), Trouble> {
    check(source, sets)?;
    name_missing(source, sets)?;
    users::name_locked_out(source, sets)?;
    if !source.is_cluster {
        let watched = source.reopen()?;
        thread::spawn(move || end_lone_failovers(watched));
    }
    let recopy = if recopies { Recopy::AtOnce } else { Recopy::AfterFailover };
    let is_new = !sets.all[0].is(ImportState::Running);
    let followed = begin(source, sets, recopies)
        .and_then(|()| report(&Followers::start(source, sets, recopy)?, source, sets));
    // A target that has received nothing must not stay closed to writes.
    if followed.is_err()
        && is_new
        && sets.attempt(Sets::refresh).is_ok()
        && sets.all.iter().all(|set| set.status.positions.is_empty())
    {
        sets.all
            .iter_mut()
            .filter(|set| set.is(ImportState::Running))
            .try_for_each(|set| set.import("ABORT", &[]))?;
    }
    followed
}

fn check(source: &mut Source, sets: &mut Sets) -> Result<(), Trouble> {
    if !source.is_cluster && sets.all.len() > 1 {
        return Err(Trouble::fatal(
            "a command of a source without cluster mode may use keys of several sets: import into one replica set, and add the others afterwards",
        ));
    }
    if let Authority::Unasked(why) = &source.authority {
        say(format_args!("--cut-over will refuse this address. {why}"));
    }
    for shard in &mut source.shards {
        shard.head()?;
        let backlog = Backlog::of(shard)?;
        let connection = shard.connection()?;
        let info = connection.text("INFO", "default")?;
        let major =
            field(&info, "redis_version").and_then(|version| version.split('.').next()?.parse::<u32>().ok());
        // Earlier versions send relative TTLs and whole scripts.
        if major < Some(7) || field(&info, "server_name") == Some(PRODUCT) {
            let what = "only Redis 7 and later, and Valkey, can be followed with PSYNC: make a paused copy, without --follow";
            return Err(Trouble::fatal(format!("{}: {what}", connection.name)));
        }
        sets.all.iter_mut().try_for_each(|set| set.check_clock(connection))?;
        backlog.check(&connection.name)?;
        if let Err(why @ Trouble::Fatal(_)) = fence::parameter(connection, "min-replicas-to-write") {
            say(format_args!("--cut-over will fail, because it needs CONFIG GET and CONFIG SET: {why}"));
        }
        if field(&info, "min_slaves_good_slaves").is_some() && Noted::in_target(sets).is_empty() {
            say(format_args!(
                "{} counts this tool for its min-replicas-to-write, although the tool cannot replace it: until the import ends, it \
                 accepts writes with one real replica fewer",
                connection.name
            ));
        }
    }
    Ok(())
}

/// Names the commands that the source has run and the target lacks.
fn name_missing(source: &mut Source, sets: &mut Sets) -> Result<(), Trouble> {
    let (target, mut used, mut missing) = (&mut sets.all[0].connection, BTreeSet::new(), Vec::new());
    for shard in &mut source.shards {
        let stats = shard.connection()?.text("INFO", "commandstats")?;
        used.extend(
            stats
                .lines()
                .filter_map(|line| Some(line.strip_prefix("cmdstat_")?.split_once(':')?.0.to_owned())),
        );
    }
    let counts_uses =
        matches!(field(&target.text("INFO", "memory")?, "emberkeep_eviction_policy"), Some("s3fifo" | "lfu"));
    let untracked = if counts_uses { "object|idletime" } else { "object|freq" };
    for name in used.iter().filter(|name| *name != "psync") {
        if name == untracked {
            missing.push(format!("{name} (under this eviction policy)"));
        } else if target.ask(&[b"COMMAND", b"INFO", name.as_bytes()])? == Reply::Array(vec![Reply::Nil]) {
            missing.push(name.escape_debug().to_string());
        }
    }
    if !missing.is_empty() {
        say(format_args!("the source has run commands that {PRODUCT} lacks: {}", missing.join(", ")));
    }
    Ok(())
}

fn begin(source: &Source, sets: &mut Sets, recopies: bool) -> Result<(), Trouble> {
    if !sets.all[0].is(ImportState::Running) && sets.all.iter().any(|set| set.is(ImportState::Running)) {
        return Err(Trouble::fatal(
            "the last import has ended only on some sets: repeat its --cut-over or --abort",
        ));
    }
    // The target is in use, even if it has no key at the moment.
    if sets.all[0].is(ImportState::Complete) && !recopies {
        return Err(Trouble::fatal("the cut-over to this target is complete: another import needs --recopy"));
    }
    sets.retrying(|sets| {
        // The first set begins the import first, and from then on no slot moves.
        let slots = Vec::from_iter(sets.all.iter().map(|set| set.status.slots.clone()));
        sets.all.iter_mut().try_for_each(|set| set.change_mode("BEGIN", &[]))?;
        if !sets.all.iter().map(|set| &set.status.slots).eq(&slots) || !source.is_cluster && slots.len() > 1 {
            return Err(Trouble::Lost("slots of the target have moved".to_owned()));
        }
        for set in &mut sets.all {
            for name in set
                .status
                .positions
                .clone()
                .keys()
                .filter(|name| source.shards.iter().all(|shard| shard.name != **name))
            {
                if !recopies {
                    return Err(needs_recopy(format_args!("{RESHARDED}, or this is another source")));
                }
                send_batch(set, name, "", b"")?;
            }
        }
        Ok(())
    })?;
    source.remember(sets)
}

fn report(followers: &Followers, source: &mut Source, sets: &mut Sets) -> Result<(String, bool), Trouble> {
    let (mut lag, mut line_at, mut commands, mut last) = (Lag::default(), Instant::now(), 0, String::new());
    loop {
        let stopped = followers.stopped.recv_timeout(POLL);
        let measured = sets.attempt(Sets::refresh).and_then(|()| lag.measure(source, sets));
        match (sets.import().map(|import| import.state), stopped) {
            (Some(ImportState::Complete), _) => return Ok(("the cut-over is complete".to_owned(), true)),
            (Some(ImportState::Aborted), _) => return Ok(("the import was aborted".to_owned(), false)),
            (_, Ok(trouble)) => return Err(trouble),
            (_, Err(RecvTimeoutError::Disconnected)) => return Err(Trouble::fatal("the import has failed")),
            _ if line_at.elapsed() < LINE_EVERY => continue,
            _ => {}
        }
        let before = std::mem::replace(&mut commands, followers.counts.commands.load(Relaxed));
        let rate = (commands - before) as f64
            / std::mem::replace(&mut line_at, Instant::now()).elapsed().as_secs_f64();
        let line = match measured {
            Ok(Some((bytes, time))) => {
                format!(
                    "following: {commands} commands, {rate:.0} a second, lag {} ms and {}",
                    time.as_millis(),
                    show_bytes(bytes)
                )
            }
            Err(trouble) => {
                format!("the lag is unknown: {}", trouble.to_string().lines().next().unwrap_or_default())
            }
            Ok(None) => {
                format!("copying: {} keys", followers.counts.keys.load(Relaxed))
            }
        };
        if let Ok(found) = source.reopen() {
            *source = found;
            followers.leave_old_primaries(source);
            if sets.attempt(Sets::refresh).is_ok() && sets.are(ImportState::Running) {
                source.remember(sets).ok();
            }
        }
        if line != last {
            say(&line);
            last = line;
        }
    }
}

/// Aborts a `FAILOVER` of a primary whose only replica is this tool. Without the tool, the primary would have refused it. Now it
/// pauses its writes and waits for a successor that never comes. Runs on its own thread, because the target may hang meanwhile.
fn end_lone_failovers(mut source: Source) -> ! {
    const WHAT: &str = "has paused its writes for FAILOVER, but has no replica except this tool";
    loop {
        let shard = &mut source.shards[0];
        let aborted = shard.head().and_then(|head| match head.is_failing_over && head.replicas.is_empty() {
            true => shard.connection()?.call(&[b"FAILOVER", b"ABORT"]).map(Some),
            false => Ok(None),
        });
        match aborted {
            Ok(None) => {}
            Ok(Some(Reply::Error(text))) => {
                say(format_args!(
                    "source {} {WHAT}: send it FAILOVER ABORT, which the tool cannot: {text}",
                    shard.primary
                ));
                thread::sleep(LINE_EVERY);
            }
            Ok(Some(_)) => say(format_args!("source {} {WHAT}, so the failover is aborted", shard.primary)),
            Err(_) => {
                thread::sleep(LINE_EVERY);
                source = source.reopen().unwrap_or(source);
            }
        }
        thread::sleep(POLL);
    }
}

/// Timestamped offsets of the source's shards that the target has not reached yet.
#[derive(Default)]
struct Lag(VecDeque<(Instant, Vec<u64>)>);

impl Lag {
    /// Measures the lag in bytes and in time. `None` during the copy.
    fn measure(&mut self, source: &mut Source, sets: &Sets) -> Result<Option<(u64, Duration)>, Trouble> {
        let (mut heads, mut stored) = (Vec::new(), Vec::new());
        for shard in &mut source.shards {
            let head = shard.head()?;
            stored.push(shard.slowest(sets, &head)?.map(|position| position.offset));
            heads.push(head.offset);
        }
        let bytes: Option<u64> =
            heads.iter().zip(&stored).map(|(head, stored)| Some(head.saturating_sub((*stored)?))).sum();
        if self.0.back().is_none_or(|(_, before)| *before != heads) {
            self.0.push_back((Instant::now(), heads));
        }
        while self
            .0
            .pop_front_if(|(_, heads)| heads.iter().zip(&stored).all(|(head, stored)| Some(*head) <= *stored))
            .is_some()
        {}
        Ok(bytes.map(|bytes| (bytes, self.0.front().map(|(at, _)| at.elapsed()).unwrap_or_default())))
    }
}
