//! `EVAL`, `EVALSHA` and `SCRIPT`: the scripts of common client libraries, as native operations.
//!
//! There is no Lua interpreter. But libraries send few scripts, and always the same ones: locks, conditional deletes, counters
//! with a window, the chords of Celery. Each is a row of [`KNOWN`](known::KNOWN): its text, and an operation that does the same
//! atomically. The log has the effects, not the script. Any other script is refused before it changes anything.

pub mod known;
mod operations;

use self::{known::Known, operations::Given};
use super::{control::Control, keys::Keys, subcommand::other_subcommand};
use crate::resp::{
    fail::{Done, Fail},
    wire::{
        number,
        reply::Reply,
        request::{Args, is},
    },
};

pub fn eval(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let Some(script) = known::by_text(&args[1]) else {
        return Err(Fail::UnknownScript(known::digest(&args[1])));
    };
    // A client sends the text once, and then its digest.
    known::remember(&args[1], script);
    run(script, keys, args, reply)
}

pub fn evalsha(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    // After this error the client sends the text.
    let script =
        known::by_digest(&args[1]).ok_or(Fail::text("NOSCRIPT No matching script. Please use EVAL."))?;
    run(script, keys, args, reply)
}

fn run(script: &Known, keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let count = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let count = usize::try_from(count).map_err(|_| Fail::text("ERR Number of keys can't be negative"))?;
    if count > args.len() - 3 {
        return Err(Fail::text("ERR Number of keys can't be greater than number of args"));
    }
    (script.run)(keys, Given { keys: args.range(3, 3 + count), argv: args.from(3 + count) }, reply)
}

pub fn script(_: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[1], args.len()) {
        (w, 3..) if is(w, "EXISTS") => {
            reply.array(args.len() - 2);
            args.from(2).iter().for_each(|digest| reply.int(known::by_digest(digest).is_some().into()));
        }
        (w, 3) if is(w, "LOAD") => {
            let script =
                known::by_text(&args[2]).ok_or_else(|| Fail::UnknownScript(known::digest(&args[2])))?;
            // The digest must be that of the client's own text.
            let digest = known::remember(&args[2], script);
            reply.bulk(digest.as_bytes());
        }
        // Known scripts cannot be removed.
        (w, 2) if is(w, "FLUSH") => reply.ok(),
        (w, 3) if is(w, "FLUSH") && (is(&args[2], "SYNC") || is(&args[2], "ASYNC")) => reply.ok(),
        (w, 3) if is(w, "FLUSH") => {
            return Err(Fail::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        (w, 2) if is(w, "KILL") => return Err(Fail::text("NOTBUSY No scripts in execution right now.")),
        _ => return other_subcommand("SCRIPT", args, reply),
    }
    Ok(())
}
