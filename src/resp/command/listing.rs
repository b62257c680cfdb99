//! `COMMAND` and its subcommands: descriptions from the table of commands.
//!
//! This module is above the table, so that no other command depends on the table.

use super::{
    flag::Flag,
    row::Command,
    subcommand::other_subcommand,
    table::{TABLE, find},
};
use crate::resp::{
    fail::{Done, Fail},
    glob,
    session::Session,
    shared::Shared,
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

pub fn command(args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let named = || args.from(2).iter().map(find).collect::<Vec<_>>();
    match (args.get(1), args.len()) {
        (None, _) => {
            reply.array(TABLE.len());
            TABLE.iter().for_each(|command| write_command(command, reply));
        }
        (Some(w), 2) if is(w, "COUNT") => reply.int(TABLE.len() as i64),
        (Some(w), 2) if is(w, "LIST") => list(|_| true, reply),
        (Some(w), 5) if is(w, "LIST") && is(&args[2], "FILTERBY") && is(&args[3], "PATTERN") => {
            list(|command| glob::matches(&args[4], command.name.as_bytes()), reply);
        }
        (Some(w), _) if is(w, "LIST") => return Err(Fail::SYNTAX),
        (Some(w), _) if is(w, "INFO") => {
            let commands = if args.len() == 2 { TABLE.iter().map(Some).collect() } else { named() };
            reply.array(commands.len());
            for command in commands {
                match command {
                    Some(command) => write_command(command, reply),
                    None => reply.nil(),
                }
            }
        }
        (Some(w), _) if is(w, "DOCS") => {
            let all = if args.len() == 2 { TABLE.iter().map(Some).collect() } else { named() };
            let known: Vec<&Command> = all.into_iter().flatten().collect();
            reply.map(known.len());
            known.into_iter().for_each(|command| write_docs(command, reply));
        }
        (Some(w), 3..) if is(w, "GETKEYS") => {
            let command = find(&args[2]).ok_or(Fail::text("ERR Invalid command specified"))?;
            let given = args.from(2);
            if !command.takes(given.len()) {
                return Err(Fail::text("ERR Invalid number of arguments specified for command"));
            }
            let keys = command.keys.of(given);
            if keys.is_empty() {
                return Err(Fail::text("ERR The command has no key arguments"));
            }
            reply.array(keys.len());
            keys.into_iter().for_each(|key| reply.bulk(key));
        }
        _ => return other_subcommand("COMMAND", args, reply),
    }
    Ok(())
}

fn list(is_wanted: impl Fn(&Command) -> bool, reply: &mut Reply<'_>) {
    let names: Vec<&str> =
        TABLE.iter().filter(|command| is_wanted(command)).map(|command| command.name).collect();
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name.as_bytes()));
}

fn write_command(command: &Command, reply: &mut Reply<'_>) {
    reply.array(10);
    reply.bulk(command.name.as_bytes());
    reply.int(command.arity.into());
    let movable = command.keys.is_movable().then_some("movablekeys");
    let flags = command.flags.iter().map(|flag| flag.name()).chain(movable);
    reply.set(flags.clone().count());
    flags.for_each(|flag| reply.simple(flag));
    command.keys.fixed().into_iter().for_each(|n| reply.int(n.into()));
    let categories =
        [format!("@{}", command.group), format!("@{}", if command.writes() { "write" } else { "read" })];
    reply.set(categories.len());
    categories.iter().for_each(|category| reply.simple(category));
    // Tips, key specifications, subcommands.
    (0..3).for_each(|_| reply.array(0));
}

fn write_docs(command: &Command, reply: &mut Reply<'_>) {
    reply.bulk(command.name.as_bytes());
    let fields = [("summary", command.summary), ("since", command.since), ("group", command.group)];
    reply.map(fields.len());
    for (field, value) in fields {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// Notes the keys that a command is about to read, if its client caches them.
#[inline]
pub fn track(shared: &Shared, session: &Session, command: &Command, args: Args<'_>) {
    if let Some(tracked) = &session.tracked
        && !tracked.mode.is_broadcast
        && tracked.mode.opts_in == tracked.is_exception
        && command.has(Flag::ReadOnly)
    {
        shared.changes.tracking.note(session.client.id, &command.keys.of(args));
    }
}
