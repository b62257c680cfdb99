//! The deadlines of fields, and the other commands that end in `FIELDS count field...`, as in Valkey 9.1. As in Redis 8,
//! options may also follow the fields.
//!
//! Clients send and receive times of the system clock; a field stores a time of the engine's clock.

use std::collections::HashSet;

use super::{pairs, reply_values};
use crate::{
    node::{DataType::Hash, Element, UnixMillis},
    resp::{
        command::{
            expiry::{Only, Unit, clamped},
            keys::Keys,
            options,
        },
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

const WRONG_COUNT: Fail =
    Fail::text("ERR numfields should be greater than 0 and match the provided number of fields");

/// The replies for one field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_ALLOWED: i64 = 0;
const CHANGED: i64 = 1;
const REMOVED: i64 = 2;

/// The position of `FIELDS` in the commands without options. Valkey does not look at that word, so any is accepted.
const FIELDS_AT: usize = 2;

/// The words that may be options.
type Words<'w, 'a> = &'w mut dyn Iterator<Item = &'a [u8]>;

/// Splits the words after `FIELDS count` into those of the fields (`width` each) and the rest. `None` if there are too few.
fn split_fields(
    args: Args<'_>,
    fields_at: usize,
    width: usize,
) -> Result<Option<(Args<'_>, Args<'_>)>, Fail> {
    let (count, words) = (options::int(&args[fields_at + 1])?, args.from(fields_at + 2));
    let len = usize::try_from(count).ok().and_then(|count| count.checked_mul(width));
    Ok(len.filter(|len| (1..=words.len()).contains(len)).map(|len| (words.range(0, len), words.from(len))))
}

/// The fields of a command without options. `None` if their count is wrong.
fn only_fields(args: Args<'_>) -> Result<Option<Args<'_>>, Fail> {
    Ok(split_fields(args, FIELDS_AT, 1)?.filter(|(_, rest)| rest.len() == 0).map(|(names, _)| names))
}

/// Returns the options, which begin at `from` or follow the fields, and the words of the fields (`width` each).
fn options_and_fields<'a, T>(
    args: Args<'a>,
    from: usize,
    width: usize,
    parse: impl Fn(Words<'_, 'a>) -> Result<T, Fail>,
) -> Result<(T, Args<'a>), Fail> {
    let fields_at = (from..args.len() - 1).find(|at| is(&args[*at], "FIELDS")).ok_or(WRONG_COUNT)?;
    let before = args.range(from, fields_at);
    let mut options = parse(&mut before.iter())?;
    let (fields, after) = split_fields(args, fields_at, width)?.ok_or(WRONG_COUNT)?;
    if after.len() > 0 {
        // Valkey counts any further word as a field, so a wrong one gets its error.
        options = parse(&mut before.iter().chain(after.iter())).map_err(|_| WRONG_COUNT)?;
    }
    Ok((options, fields))
}

/// The deadline that a client asks for, in the engine's time. Unlike that of a key, its number may be 0 but not negative.
fn deadline(keys: &Keys<'_, '_>, command: &str, unit: Unit, number: &[u8]) -> Result<UnixMillis, Fail> {
    let number = options::int(number)?;
    let instant = unit.instant(number, keys.now()).filter(|_| number >= 0);
    Ok(keys.moment().to_engine(clamped(instant.ok_or_else(|| Fail::expire_time(command))?)))
}

fn has_passed(keys: &Keys<'_, '_>, deadline: Option<UnixMillis>) -> bool {
    deadline.is_some_and(|at| at <= keys.tx.expired_until())
}

/// Sets or clears the deadline of the named fields; a past deadline removes them. `wants` decides whether to change each field,
/// and sees the change made for an earlier occurrence of the same name. Returns whether any field was changed.
fn change_deadlines(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    names: Args<'_>,
    deadline: Option<UnixMillis>,
    mut wants: impl FnMut(Option<Element<'_>>) -> bool,
) -> Result<bool, Fail> {
    let (found, removes) = (keys.read(key, Hash)?, has_passed(keys, deadline));
    let (hash, mut editor) = (found.view(), keys.edit(key, Hash)?);
    let mut changed = HashSet::new();
    for name in names.iter() {
        let old = hash.get(name);
        let new = old.map(|field| Element { deadline, ..field });
        if changed.contains(name) {
            wants(new.filter(|_| !removes));
        } else if wants(old)
            && let Some(new) = new
        {
            if !removes {
                editor.insert(new);
            }
            changed.insert(name);
        }
    }
    if removes {
        editor.remove_all(changed.iter().copied());
    }
    Ok(!changed.is_empty())
}

/// The event for fields that got this deadline.
fn event_of(keys: &Keys<'_, '_>, deadline: Option<UnixMillis>) -> &'static str {
    match deadline {
        None => "hpersist",
        Some(_) if has_passed(keys, deadline) => "hexpired",
        Some(_) => "hexpire",
    }
}

pub(super) fn hexpire(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    expire("hexpire", Unit::Seconds, keys, args, reply)
}

pub(super) fn hpexpire(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    expire("hpexpire", Unit::Millis, keys, args, reply)
}

pub(super) fn hexpireat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    expire("hexpireat", Unit::AtSeconds, keys, args, reply)
}

pub(super) fn hpexpireat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    expire("hpexpireat", Unit::AtMillis, keys, args, reply)
}

fn expire(command: &str, unit: Unit, keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (only, names) = options_and_fields(args, 3, 1, |words| Only::parse(words))?;
    let at = deadline(keys, command, unit, &args[2])?;
    let done = if has_passed(keys, Some(at)) { REMOVED } else { CHANGED };
    reply.array(names.len());
    let is_changed = change_deadlines(keys, &args[1], names, Some(at), |field| {
        let outcome =
            field.map_or(NO_FIELD, |field| if only.allows(field.deadline, at) { done } else { NOT_ALLOWED });
        reply.int(outcome);
        outcome == done
    })?;
    if is_changed {
        keys.edited(event_of(keys, Some(at)), &args[1]);
    }
    Ok(())
}

pub(super) fn hpersist(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let names = only_fields(args)?.ok_or(WRONG_COUNT)?;
    reply.array(names.len());
    let is_changed = change_deadlines(keys, &args[1], names, None, |field| {
        let outcome = field.map_or(NO_FIELD, |field| field.deadline.map_or(NO_DEADLINE, |_| CHANGED));
        reply.int(outcome);
        outcome == CHANGED
    })?;
    if is_changed {
        keys.event("hpersist", &args[1]);
    }
    Ok(())
}

pub(super) fn httl(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_deadlines(Unit::Seconds, keys, args, reply)
}

pub(super) fn hpttl(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_deadlines(Unit::Millis, keys, args, reply)
}

pub(super) fn hexpiretime(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_deadlines(Unit::AtSeconds, keys, args, reply)
}

pub(super) fn hpexpiretime(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_deadlines(Unit::AtMillis, keys, args, reply)
}

fn reply_deadlines(unit: Unit, keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let names = only_fields(args)?.ok_or(Fail::SYNTAX)?;
    let (found, moment) = (keys.read(&args[1], Hash)?, keys.moment());
    let in_unit = |at: UnixMillis| {
        let (left, instant) = (at.0.saturating_sub(moment.engine_now().0), moment.to_system(at).0);
        let rounded = |millis: u64| (millis + 500) / 1000;
        match unit {
            Unit::Seconds => rounded(left),
            Unit::Millis => left,
            Unit::AtSeconds => rounded(instant),
            Unit::AtMillis => instant,
        }
    };
    reply.array(names.len());
    for name in names.iter() {
        let deadline = found.view().get(name).map(|field| field.deadline);
        reply
            .int(deadline.map_or(NO_FIELD, |deadline| deadline.map_or(NO_DEADLINE, |at| in_unit(at) as i64)));
    }
    Ok(())
}

/// The options of `HGETEX` and `HSETEX`.
#[derive(Clone, Copy, Debug, Default)]
struct Options<'a> {
    time: Option<(Unit, &'a [u8])>,
    /// `PERSIST` in `HGETEX`.
    persists: bool,
    /// `KEEPTTL` in `HSETEX`.
    keeps_deadlines: bool,
    /// Whether the key must exist (`XX`) or be absent (`NX`).
    key_exists: Option<bool>,
    /// Whether all fields must exist (`FXX`) or be absent (`FNX`).
    fields_exist: Option<bool>,
}

impl<'a> Options<'a> {
    /// Parses the options. An option may be repeated, but not contradicted.
    fn parse(words: Words<'_, 'a>, sets: bool) -> Result<Options<'a>, Fail> {
        let mut options = Options::default();
        let require = |condition: &mut Option<bool>, exists| match condition.replace(exists) {
            Some(before) if before != exists => Err(Fail::SYNTAX),
            _ => Ok(()),
        };
        while let Some(word) = words.next() {
            match word {
                w if !sets && is(w, "PERSIST") => options.persists = true,
                w if sets && is(w, "KEEPTTL") => options.keeps_deadlines = true,
                w if sets && (is(w, "NX") || is(w, "XX")) => require(&mut options.key_exists, is(w, "XX"))?,
                w if sets && (is(w, "FNX") || is(w, "FXX")) => {
                    require(&mut options.fields_exist, is(w, "FXX"))?
                }
                w => {
                    let unit =
                        Unit::of_option(w).filter(|unit| options.time.is_none_or(|(old, _)| old == *unit));
                    options.time = Some((unit.ok_or(Fail::SYNTAX)?, words.next().ok_or(Fail::SYNTAX)?));
                }
            }
        }
        if options.time.is_some() && (options.persists || options.keeps_deadlines) {
            return Err(Fail::SYNTAX);
        }
        Ok(options)
    }

    fn deadline(self, keys: &Keys<'_, '_>, command: &str) -> Result<Option<UnixMillis>, Fail> {
        self.time.map(|(unit, number)| deadline(keys, command, unit, number)).transpose()
    }
}

pub(super) fn hgetex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (options, names) = options_and_fields(args, 2, 1, |words| Options::parse(words, false))?;
    if options.time.is_none() && !options.persists {
        return reply_values(keys, &args[1], names, reply);
    }
    // A wrong type is reported before a wrong time.
    keys.edit(&args[1], Hash)?;
    let deadline = options.deadline(keys, "hgetex")?;
    get_and_change(keys, &args[1], names, deadline, event_of(keys, deadline), reply)
}

pub(super) fn hgetdel(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let names = only_fields(args)?.ok_or(WRONG_COUNT)?;
    get_and_change(keys, &args[1], names, Some(UnixMillis(0)), "hdel", reply)
}

fn get_and_change(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    names: Args<'_>,
    deadline: Option<UnixMillis>,
    event: &'static str,
    reply: &mut Reply<'_>,
) -> Done {
    reply.array(names.len());
    let is_changed = change_deadlines(keys, key, names, deadline, |field| {
        reply.bulk_or_nil(field.map(|field| field.value));
        field.is_some_and(|field| deadline.or(field.deadline).is_some())
    })?;
    if is_changed {
        keys.edited(event, key);
    }
    Ok(())
}

pub(super) fn hsetex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (options, words) = options_and_fields(args, 2, 2, |words| Options::parse(words, true))?;
    let (key, fields) = (&args[1], pairs(words));
    let found = keys.read(key, Hash)?;
    let hash = found.view();
    if options.key_exists.is_some_and(|wanted| wanted == hash.is_empty()) {
        reply.int(0);
        return Ok(());
    }
    let deadline = options.deadline(keys, "hsetex")?;
    let differs = |wanted| fields.clone().any(|field| hash.get(field.name).is_some() != wanted);
    if options.fields_exist.is_some_and(differs) {
        reply.int(0);
        return Ok(());
    }
    let mut editor = keys.edit(key, Hash)?;
    for field in fields {
        let kept = || hash.get(field.name).and_then(|old| old.deadline);
        editor.insert(Element { deadline: if options.keeps_deadlines { kept() } else { deadline }, ..field });
    }
    keys.event("hset", key);
    if deadline.is_some() {
        keys.event("hexpire", key);
    }
    if has_passed(keys, deadline) {
        keys.edited("hexpired", key);
    }
    reply.int(1);
    Ok(())
}
