//! `EVAL`, `EVALSHA`, `FCALL`, and their forms that only read.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{
    cache::{self, budget, fail_of},
    caller::Caller,
};
use crate::{
    node::Role,
    resp::{
        command::{keys::Keys, options},
        fail::{Done, Fail},
        lua::{self, Failure, Flags, Program},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// Runs any of these commands. `keys` must be in [`Mode::Multi`](crate::resp::command::keys::Mode::Multi).
pub(crate) fn run(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let shared = keys.shared;
    let mut budget = budget(shared, shared.script_time())?;
    let now = shared.node.uptime();
    budget.spent = now.saturating_sub(*keys.scripts_since.get_or_insert(now));
    let (name, is_read_only) = match args[0].split_last_chunk::<3>() {
        Some((name, suffix)) if is(suffix, "_ro") => (name, true),
        _ => (&args[0], false),
    };
    let (functions, source);
    let (program, given, flags) = if is(name, "fcall") {
        functions = shared.node.config().functions(&mut keys.barrier)?;
        let (library, function) = functions.find(&args[1]).ok_or(Fail::text("ERR Function not found"))?;
        let flags = Flags::parse(function.flags.iter().map(String::as_str)).unwrap_or_default();
        let caller = keys.session.pass.as_ref().map(|pass| pass.grant());
        let given = split(args, Fail::text("ERR Bad number of keys provided"))?;
        (Program::Function { library, name: &function.name, caller }, given, Some(flags))
    } else {
        let given = split(args, Fail::NOT_AN_INTEGER)?;
        source = match is(name, "eval") {
            true => cache::by_text(shared, &args[1], false, &budget)?,
            false => cache::by_digest(shared, &args[1]).ok_or(Fail::UnknownScript)?,
        };
        (Program::Script(&source), given, source.flags)
    };
    flags.map_or(Ok(()), |flags| check(keys, flags, is_read_only))?;

    if flags.is_some_and(|flags| flags.allows_oom) {
        keys.tx.consumes();
    }
    let (namespace, begin, _running) = (keys.namespace, reply.len(), Running::count(&shared.scripts.running));
    let mut caller = Caller::new(keys, given[0], flags, is_read_only);
    let outcome = lua::run(program, given, &budget, &mut caller, reply);
    let stopped_by = caller.stopped_by;
    // A `SELECT` in the script does not outlast the script.
    keys.namespace = namespace;
    match outcome {
        Ok(()) => {}
        // The error may come from a wrong read, and no client gets it.
        Err(Failure::Error(_)) if keys.tx.only_lacks_values() => {}
        Err(Failure::Error(text)) => {
            shared.refuse(&Fail::Text(text.into()), &keys.session.client, begin, reply)
        }
        Err(aborted) => return Err(stopped_by.unwrap_or_else(|| fail_of(aborted, &budget))),
    }
    Ok(())
}

/// The keys, and the other arguments.
fn split(args: Args<'_>, not_a_number: Fail) -> Result<[Args<'_>; 2], Fail> {
    let count = options::int(&args[2]).map_err(|_| not_a_number)?;
    let count = usize::try_from(count).map_err(|_| Fail::text("ERR Number of keys can't be negative"))?;
    if count > args.len() - 3 {
        return Err(Fail::text("ERR Number of keys can't be greater than number of args"));
    }
    Ok([args.range(3, 3 + count), args.from(3 + count)])
}

/// Checks the flags of a script, so that it is refused before it begins.
fn check(keys: &Keys<'_, '_>, flags: Flags, is_read_only: bool) -> Done {
    if flags.no_cluster && keys.is_clustered() {
        Err(Fail::text("ERR Can not run script on cluster, 'no-cluster' flag is set."))
    } else if flags.no_writes {
        Ok(())
    } else if is_read_only {
        Err(Fail::text("ERR Can not execute a script with write flag using *_ro command."))
    } else if keys.shared.node.log().role() == Role::Primary {
        Ok(())
    } else {
        Err(Fail::READ_ONLY)
    }
}

/// Counts a script as running until it ends, even by a panic.
struct Running<'a>(&'a AtomicUsize);

impl Running<'_> {
    fn count(running: &AtomicUsize) -> Running<'_> {
        running.fetch_add(1, Ordering::Relaxed);
        Running(running)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
