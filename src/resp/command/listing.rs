//! `COMMAND` and its subcommands: descriptions from the table of commands.
//!
//! This module is above the table, so that no other command depends on the table.

use super::{
    categories,
    flag::Flag,
    key_spec::{KeySpec, KeyUse},
    renaming::find_as,
    row::Command,
    subcommand::{HELP, Subcommand, find_subcommand, full_name, other_subcommand, subcommands_of},
    table::TABLE,
};
use crate::{
    glob,
    resp::{
        acl::category::Categories,
        fail::{Done, Fail},
        renames::Renames,
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(crate) fn command(renames: &Renames, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let named = || args.from(2).iter().map(|name| find_as(renames, name)).collect::<Vec<_>>();
    match (args.get(1), args.len()) {
        (word, ..3) if word.is_none_or(|w| is(w, "INFO")) => {
            reply.array(enabled(renames).count());
            enabled(renames).for_each(|command| write_command(command, None, reply));
        }
        (Some(w), 2) if is(w, "COUNT") => reply.int(enabled(renames).count() as i64),
        (Some(w), 2) if is(w, "LIST") => list(renames, |_| true, reply),
        (Some(w), 5) if is(w, "LIST") && is(&args[2], "FILTERBY") && is(&args[3], "PATTERN") => {
            list(renames, |command| glob::matches(&args[4], command.name.as_bytes()), reply);
        }
        (Some(w), 5) if is(w, "LIST") && is(&args[2], "FILTERBY") && is(&args[3], "ACLCAT") => {
            list_category(
                renames,
                Categories::parse(&String::from_utf8_lossy(&args[4])).unwrap_or(Categories::empty()),
                reply,
            );
        }
        (Some(w), _) if is(w, "LIST") => return Err(Fail::SYNTAX),
        (Some(w), _) if is(w, "INFO") => {
            reply.array(args.len() - 2);
            for name in args.from(2).iter() {
                match find_described(renames, name) {
                    Some((command, subcommand)) => write_command(command, subcommand, reply),
                    None => reply.nil(),
                }
            }
        }
        (Some(w), _) if is(w, "DOCS") => {
            let all = if args.len() == 2 { enabled(renames).map(Some).collect() } else { named() };
            let known: Vec<&Command> = all.into_iter().flatten().collect();
            reply.map(known.len());
            known.into_iter().for_each(|command| write_docs(command, reply));
        }
        (Some(w), 3..) if is(w, "GETKEYS") => {
            let command = find_as(renames, &args[2]).ok_or(Fail::text("ERR Invalid command specified"))?;
            let restored = renames.restore(args.from(2));
            let given = restored.as_ref().map_or(args.from(2), |restored| restored.args());
            if !command.takes(given.len()) {
                return Err(Fail::text("ERR Invalid number of arguments specified for command"));
            }
            let keys = command.keys.of(given);
            if keys.is_empty() && !command.has(Flag::NoMandatoryKeys) {
                return Err(Fail::text("ERR The command has no key arguments"));
            }
            reply.array(keys.len());
            keys.into_iter().for_each(|key| reply.bulk(key));
        }
        _ => return other_subcommand("COMMAND", args, reply),
    }
    Ok(())
}

/// As in Redis, a renamed command is listed under its original name.
fn enabled(renames: &Renames) -> impl Iterator<Item = &'static Command> {
    TABLE.iter().filter(|command| !renames.is_disabled(command.name))
}

fn list(renames: &Renames, is_wanted: impl Fn(&Command) -> bool, reply: &mut Reply<'_>) {
    let names: Vec<&str> =
        enabled(renames).filter(|command| is_wanted(command)).map(|command| command.name).collect();
    reply.array(names.len());
    names.into_iter().for_each(|name| reply.bulk(name.as_bytes()));
}

/// Writes the names of the commands and subcommands of a category.
pub(crate) fn list_category(renames: &Renames, category: Categories, reply: &mut Reply<'_>) {
    let mut names = Vec::new();
    for command in enabled(renames) {
        let below = subcommands_of(command.name);
        let rows = below
            .iter()
            .chain(below.first().map(|_| &HELP))
            .map(Some)
            .chain((command.takes(1) || below.is_empty()).then_some(None));
        names.extend(
            rows.filter(|row| categories::of(command, *row).intersects(category))
                .map(|row| full_name(command.name, row)),
        );
    }
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

/// A command, or `command|subcommand`.
fn find_described(renames: &Renames, name: &[u8]) -> Option<(&'static Command, Option<&'static Subcommand>)> {
    let mut words = name.splitn(2, |byte| *byte == b'|');
    let command = find_as(renames, words.next()?)?;
    match words.next() {
        None => Some((command, None)),
        Some(word) => Some((command, Some(find_subcommand(command.name, word)?))),
    }
}

fn write_command(command: &Command, subcommand: Option<&Subcommand>, reply: &mut Reply<'_>) {
    let (name, arity, keys, uses, below) = match subcommand {
        None => {
            (command.name.to_owned(), command.arity, command.keys, command.uses, subcommands_of(command.name))
        }
        Some(row) => (
            full_name(command.name, subcommand),
            row.arity,
            row.key.map_or(KeySpec::None, |_| command.keys),
            row.key.as_slice(),
            &[][..],
        ),
    };
    reply.array(10);
    reply.bulk(name.as_bytes());
    reply.int(arity.into());
    let movable = command.keys.is_movable().then_some("movablekeys");
    let flags = command.flags.iter().filter_map(|flag| flag.name()).chain(movable);
    reply.set(flags.clone().count());
    flags.for_each(|flag| reply.simple(flag));
    keys.fixed().into_iter().for_each(|n| reply.int(n.into()));
    let categories = categories::of(command, subcommand).names();
    reply.set(categories.len());
    categories.iter().for_each(|category| reply.simple(&format!("@{category}")));
    // Tips.
    reply.set(0);
    write_key_specs(keys, uses, reply);
    reply.array(below.len() + usize::from(!below.is_empty()));
    below.iter().chain(below.first().map(|_| &HELP)).for_each(|row| write_command(command, Some(row), reply));
}

/// A step of the search for keys, as clients know it.
#[derive(Clone, Copy)]
enum Search {
    Index(i64),
    /// A negative start counts from the end, and searches backwards.
    Keyword(&'static str, i64),
    Range {
        last: i32,
        step: i32,
        limit: i32,
    },
    Counted {
        step: usize,
    },
    Unknown,
}

fn write_key_specs(keys: KeySpec, uses: &[KeyUse], reply: &mut Reply<'_>) {
    use Search::{Counted, Index, Keyword, Range, Unknown};
    let (Some(&first_use), Some(&other_use)) = (uses.first(), uses.last()) else { return reply.set(0) };
    let range = |first: i32, last: i32, step| {
        [Index(first.into()), Range { last: if last < 0 { last } else { last - first }, step, limit: 0 }]
    };
    let (first, one) = ((first_use, range(1, 1, 1)), Range { last: 0, step: 1, limit: 0 });
    let specs = match keys {
        KeySpec::None => vec![],
        KeySpec::Migrate(_) => vec![
            (first_use, range(3, 3, 1)),
            (first_use, [Keyword("KEYS", -2), Range { last: -1, step: 1, limit: 0 }]),
        ],
        KeySpec::Range(from, to, step) if uses.len() == 1 => vec![(first_use, range(from, to, step))],
        KeySpec::Range(from, to, step) => {
            vec![(first_use, range(from, from, 1)), (other_use, range(from + step, to, step))]
        }
        KeySpec::Counted { at, step } => vec![(first_use, [Index(at as i64), Counted { step }])],
        KeySpec::DestinationAndCounted => vec![first, (other_use, [Index(2), Counted { step: 1 }])],
        // The patterns of `BY` and `GET`, and the destination.
        KeySpec::Sort => [first].into_iter().chain(uses.iter().map(|used| (*used, [Unknown; 2]))).collect(),
        KeySpec::GeoRadius { options_at } => [first]
            .into_iter()
            .chain(["STORE", "STOREDIST"].map(|word| (other_use, [Keyword(word, options_at as i64), one])))
            .collect(),
        KeySpec::Streams { from, .. } => {
            vec![(first_use, [Keyword("STREAMS", from as i64), Range { last: -1, step: 1, limit: 2 }])]
        }
    };
    reply.set(specs.len());
    for (used, [begin, find]) in specs {
        reply.map(3);
        reply.bulk(b"flags");
        // A backward search stops at a key that is named like the keyword.
        let incomplete = matches!(begin, Keyword(_, ..0)).then_some("incomplete");
        reply.set(used.flags().len() + incomplete.iter().len());
        used.flags().iter().chain(&incomplete).for_each(|flag| reply.simple(flag));
        write_search("begin_search", begin, reply);
        write_search("find_keys", find, reply);
    }
}

fn write_search(name: &str, search: Search, reply: &mut Reply<'_>) {
    let (kind, keyword, numbers): (_, _, &[(&str, i64)]) = match search {
        Search::Index(index) => ("index", None, &[("index", index)]),
        Search::Keyword(word, from) => ("keyword", Some(word), &[("startfrom", from)]),
        Search::Range { last, step, limit } => {
            ("range", None, &[("lastkey", last.into()), ("keystep", step.into()), ("limit", limit.into())])
        }
        Search::Counted { step } => {
            ("keynum", None, &[("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)])
        }
        Search::Unknown => ("unknown", None, &[]),
    };
    reply.bulk(name.as_bytes());
    reply.map(2);
    reply.bulks(["type", kind, "spec"]);
    reply.map(keyword.iter().len() + numbers.len());
    keyword.into_iter().for_each(|word| reply.bulks(["keyword", word]));
    for (field, number) in numbers {
        reply.bulk(field.as_bytes());
        reply.int(*number);
    }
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
pub(crate) fn track(shared: &Shared, session: &Session, command: &Command, args: Args<'_>) {
    if let Some(tracked) = &session.tracked
        && !tracked.mode.is_broadcast
        && tracked.mode.opts_in == tracked.is_exception
        && command.has(Flag::ReadOnly)
    {
        shared.changes.tracking.note(session.client.id, &command.keys.of(args));
    }
}
