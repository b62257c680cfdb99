//! `SCRIPT`, and how a command finds its script.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use crate::resp::{
    command::{control::Control, subcommand::other_subcommand},
    fail::{Done, Fail},
    lua::{self, Abort, Budget, Failure, Source},
    shared::Shared,
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

/// The limits for a run that may take at most `time`.
///
/// # Errors
/// If scripts are off.
pub(super) fn budget(shared: &Shared, time: Duration) -> Result<Budget, Fail> {
    match shared.config.runs_scripts {
        true => Ok(Budget {
            time,
            spent: Duration::ZERO,
            memory: shared.config.script_memory,
            kills: shared.scripts.kills.clone(),
        }),
        false => Err(Fail::text("ERR this server runs no Lua: it was started with --scripts off")),
    }
}

/// The reply to a failure.
pub(super) fn fail_of(failure: Failure, budget: &Budget) -> Fail {
    let why = match failure {
        Failure::Error(text) => return Fail::Text(text.into()),
        Failure::Aborted(Abort::Time) => {
            format!("ran for longer than {} ms (--script-time)", budget.time.as_millis())
        }
        Failure::Aborted(Abort::Memory) => {
            format!("needed more than {} bytes (--script-memory)", budget.memory)
        }
        Failure::Aborted(Abort::Killed) => "was killed by user with SCRIPT KILL or FUNCTION KILL".to_owned(),
        Failure::Aborted(Abort::ByServer) => "could not be completed".to_owned(),
    };
    Fail::Aborted(format!("ERR the script {why}, and has written nothing"))
}

/// Compiles and caches a script, unless it is cached already. `is_loaded`: it comes from `SCRIPT LOAD`.
pub(super) fn by_text(
    shared: &Shared,
    text: &[u8],
    is_loaded: bool,
    budget: &Budget,
) -> Result<Arc<Source>, Fail> {
    let digest = lua::digest(text);
    if let Some(source) = shared.scripts.get(&digest).filter(|_| !is_loaded) {
        return Ok(source);
    }
    let source = Arc::new(Source::parse(digest, text).map_err(|text| Fail::Text(text.into()))?);
    lua::check(&source, budget).map_err(|failure| fail_of(failure, budget))?;
    shared.scripts.add(source.clone(), is_loaded);
    Ok(source)
}

pub(super) fn by_digest(shared: &Shared, digest: &[u8]) -> Option<Arc<Source>> {
    let mut lower: [u8; 40] = digest.try_into().ok()?;
    lower.make_ascii_lowercase();
    shared.scripts.get(std::str::from_utf8(&lower).ok()?)
}

/// Does the work of a queued `SCRIPT LOAD`, for the commands behind it. The command itself runs later, and reports any error.
pub(crate) fn load_early(shared: &Shared, args: Args<'_>) {
    if args.len() == 3 && is(&args[1], "LOAD") {
        budget(shared, shared.script_time()).and_then(|budget| by_text(shared, &args[2], true, &budget)).ok();
    }
}

pub(super) fn script(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let shared = control.shared;
    match (&args[1], args.len()) {
        (w, 3..) if is(w, "EXISTS") => {
            reply.array(args.len() - 2);
            args.from(2).iter().for_each(|digest| reply.int(by_digest(shared, digest).is_some().into()));
        }
        (w, 3) if is(w, "LOAD") => {
            let source = by_text(shared, &args[2], true, &budget(shared, shared.script_time())?)?;
            reply.bulk(source.digest.as_bytes());
        }
        (w, 2 | 3) if is(w, "FLUSH") => {
            if args.get(2).is_some_and(|word| !is(word, "SYNC") && !is(word, "ASYNC")) {
                return Err(Fail::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
            }
            shared.scripts.clear();
            reply.ok();
        }
        (w, 3) if is(w, "SHOW") => {
            let source = shared
                .scripts
                .get(&String::from_utf8_lossy(&args[2]).to_ascii_lowercase())
                .ok_or(Fail::text("NOSCRIPT No matching script."))?;
            reply.bulk(&[source.shebang.as_bytes(), &source.body].concat());
        }
        (w, 2) if is(w, "KILL") => kill(shared, reply)?,
        _ => return other_subcommand("SCRIPT", args, reply),
    }
    Ok(())
}

/// Ends the scripts and functions that are running. None of them has written anything yet.
pub(super) fn kill(shared: &Shared, reply: &mut Reply<'_>) -> Done {
    if shared.scripts.running.load(Ordering::Relaxed) == 0 {
        return Err(Fail::text("NOTBUSY No scripts in execution right now."));
    }
    shared.scripts.kills.fetch_add(1, Ordering::Relaxed);
    reply.ok();
    Ok(())
}
