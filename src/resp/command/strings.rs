//! Commands on values that are strings of bytes.

use std::ops::Range;

use super::{
    bits::between,
    expiry::{self, Unit},
    keys::Keys,
    options::Words,
};
use crate::{
    node::{Condition, Entry, store::page::check_media_type},
    resp::{
        fail::{Done, Fail},
        long_values::{DueStrings, UNCOPIED_MIN, write_string},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// `MGET` collects the entries of up to this many keys before it replies. More would take too much memory beside the reply.
const COLLECTED_MAX: usize = 16 << 10;

pub(super) fn get(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let entry = keys.entry_only(&args[1])?;
    reply_string(keys, entry, reply)
}

pub(super) fn mget(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let names = args.from(1);
    if !keys.is_shared() && names.len() <= COLLECTED_MAX {
        let entries = keys.strings_only(names)?;
        reply_afterwards(keys, DueStrings { entries, is_array: true });
        return Ok(());
    }
    reply.array(names.len());
    names.iter().try_for_each(|key| {
        let entry = keys.entry(key).filter(|entry| entry.data_type().is_none() && !reply.is_full());
        write_string(keys.shared.node.storage(), entry.as_ref(), reply)
    })
}

/// Makes a string the whole reply. Outside of `MULTI`, a long or compressed one is written after the locks are released.
#[inline]
fn reply_string(keys: &mut Keys<'_, '_>, entry: Option<Entry>, reply: &mut Reply<'_>) -> Done {
    let is_deferred = |entry: &Entry| {
        !keys.is_shared()
            && entry.data_type().is_none()
            && (entry.value_len() >= UNCOPIED_MIN || !keys.tx.is_unused())
    };
    if let Some(short) = entry.as_ref().and_then(Entry::plain).filter(|plain| plain.len() < UNCOPIED_MIN) {
        reply.bulk(short);
    } else if entry.as_ref().is_some_and(is_deferred) {
        reply_afterwards(keys, DueStrings { entries: vec![entry], is_array: false });
    } else {
        write_string(keys.shared.node.storage(), entry.as_ref(), reply)?;
    }
    Ok(())
}

/// Makes these strings the whole reply, which is written when the locks are released. The transaction must not be shared.
fn reply_afterwards(keys: &mut Keys<'_, '_>, strings: DueStrings) {
    keys.afterwards.get_or_insert_default().strings = Some(strings);
}

/// The condition for a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum When<'a> {
    #[default]
    Always,
    Absent,
    Present,
    Matches(Comparison, &'a [u8]),
}

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Comparison {
    is_negated: bool,
    is_of_digest: bool,
}

impl Comparison {
    fn of(word: &[u8]) -> Option<Comparison> {
        let at = ["IFEQ", "IFNE", "IFDEQ", "IFDNE"].iter().position(|name| is(word, name))?;
        Some(Comparison { is_negated: at % 2 == 1, is_of_digest: at >= 2 })
    }

    /// An absent key equals nothing.
    fn holds(self, keys: &mut Keys<'_, '_>, key: &[u8], wanted: &[u8]) -> Result<bool, Fail> {
        if !self.is_of_digest {
            return Ok(keys.equals(key, wanted)? != self.is_negated);
        }
        match digest_of(keys, key)? {
            Some(own) if own.len() != wanted.len() => {
                Err(Fail::text("ERR must be exactly 16 hexadecimal characters"))
            }
            own => Ok(own.is_some_and(|own| is(wanted, &own)) != self.is_negated),
        }
    }
}

fn digest_of(keys: &mut Keys<'_, '_>, key: &[u8]) -> Result<Option<String>, Fail> {
    Ok(keys.get(key)?.map(|value| format!("{:016x}", twox_hash::XxHash3_64::oneshot(&value))))
}

/// The options of `SET`.
#[derive(Debug, Default)]
struct SetOptions<'a> {
    when: When<'a>,
    expiry: Option<(Unit, &'a [u8])>,
    keeps_ttl: bool,
    gives_old: bool,
    content_type: Option<&'a str>,
}

impl<'a> SetOptions<'a> {
    /// The condition, if the old value does not matter. The command is then a single write.
    fn condition_only(&self) -> Option<Condition<'static>> {
        match self.when {
            _ if self.gives_old || self.keeps_ttl || self.content_type.is_some() => None,
            When::Always => Some(Condition::Always),
            When::Absent => Some(Condition::Absent),
            When::Present => Some(Condition::Present),
            When::Matches(..) => None,
        }
    }

    /// Parses the words from number `at` on.
    fn parse(args: Args<'a>, at: usize) -> Result<SetOptions<'a>, Fail> {
        let mut options = SetOptions::default();
        let mut words = Words::new(args, at);
        while let Some(word) = words.next() {
            // An option may be repeated: the last value counts.
            let may_be = |when| options.when == When::Always || options.when == when;
            let other_unit = |unit| options.expiry.is_some_and(|(before, _)| before != unit);
            match word {
                w if is(w, "NX") && may_be(When::Absent) => options.when = When::Absent,
                w if is(w, "XX") && may_be(When::Present) => options.when = When::Present,
                w if let Some(comparison) = Comparison::of(w)
                    && may_be(When::Always) =>
                {
                    options.when = When::Matches(comparison, words.value()?);
                }
                w if is(w, "GET") => options.gives_old = true,
                w if is(w, "KEEPTTL") && options.expiry.is_none() => options.keeps_ttl = true,
                w => match Unit::of_option(w) {
                    Some(unit) if !options.keeps_ttl && !other_unit(unit) => {
                        options.expiry = Some((unit, words.value()?));
                    }
                    None if is(w, "MEDIATYPE") => {
                        options.content_type =
                            Some(str::from_utf8(words.value()?).map_err(|_| Fail::SYNTAX)?);
                        check_media_type(options.content_type)?;
                    }
                    _ => return Err(Fail::SYNTAX),
                },
            }
        }
        Ok(options)
    }
}

pub(super) fn set(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let options = SetOptions::parse(args, 3)?;
    let (key, value) = (&args[1], &args[2]);
    let mut deadline = match options.expiry {
        Some((unit, number)) => Some(expiry::deadline("set", unit, number, keys.now())?),
        None => None,
    };
    if let Some(condition) = options.condition_only() {
        if keys.set_only(key, value, deadline, condition)? {
            reply.ok()
        } else {
            reply.nil()
        }
        return Ok(());
    }

    let old = if options.gives_old { keys.get(key)? } else { None };
    let happens = match options.when {
        When::Always => true,
        When::Absent => !keys.exists(key),
        When::Present => keys.exists(key),
        When::Matches(comparison, wanted) => comparison.holds(keys, key, wanted)?,
    };
    if happens {
        if options.keeps_ttl {
            deadline = keys.deadline(key).flatten();
        }
        match options.content_type {
            Some(content_type) => keys.set_typed(key, value, content_type, deadline),
            None => keys.set(key, value, deadline),
        }
    }
    match (options.gives_old, happens) {
        (true, _) => reply.bulk_or_nil(old.as_deref()),
        (false, true) => reply.ok(),
        (false, false) => reply.nil(),
    }
    Ok(())
}

pub(super) fn setnx(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.set_only(&args[1], &args[2], None, Condition::Absent)?.into());
    Ok(())
}

pub(super) fn setex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    set_with("setex", Unit::Seconds, keys, args, reply)
}

pub(super) fn psetex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    set_with("psetex", Unit::Millis, keys, args, reply)
}

fn set_with(name: &str, unit: Unit, keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let deadline = expiry::deadline(name, unit, &args[2], keys.now())?;
    keys.set_only(&args[1], &args[3], Some(deadline), Condition::Always)?;
    reply.ok();
    Ok(())
}

pub(super) fn getset(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let old = keys.get(&args[1])?;
    keys.set(&args[1], &args[2], None);
    reply.bulk_or_nil(old.as_deref());
    Ok(())
}

pub(super) fn getdel(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let old = keys.get(&args[1])?;
    keys.delete(&args[1]);
    reply.bulk_or_nil(old.as_deref());
    Ok(())
}

pub(super) fn getex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut words = Words::new(args, 2);
    // `None` keeps the deadline, `Some(None)` removes it.
    let mut change: Option<Option<(Unit, &[u8])>> = None;
    while let Some(word) = words.next() {
        let next = match Unit::of_option(word) {
            Some(unit) => Some((unit, words.value()?)),
            None if is(word, "PERSIST") => None,
            None => return Err(Fail::SYNTAX),
        };
        // An option may be repeated: the last value counts.
        let unit = |change: Option<(Unit, _)>| change.map(|(unit, _): (Unit, &[u8])| unit);
        if change.is_some_and(|before| unit(before) != unit(next)) {
            return Err(Fail::SYNTAX);
        }
        change = Some(next);
    }
    let Some(entry) = keys.entry(&args[1]) else {
        reply.nil();
        return Ok(());
    };
    if entry.data_type().is_some() {
        return Err(Fail::WRONG_TYPE);
    }
    let deadline = match change {
        Some(Some((unit, number))) => Some(Some(expiry::deadline("getex", unit, number, keys.now())?)),
        Some(None) => Some(None),
        None => None,
    };
    let has_deadline = keys.deadline(&args[1]).flatten().is_some();
    if let Some(deadline) = deadline
        && (deadline.is_some() || has_deadline)
    {
        keys.expire(&args[1], deadline);
    }
    reply_string(keys, Some(entry), reply)
}

pub(super) fn mset(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    set_pairs("mset", keys, args)?;
    reply.ok();
    Ok(())
}

pub(super) fn msetnx(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len().is_multiple_of(2) {
        return Err(Fail::arity("msetnx"));
    }
    let absent = !args.from(1).iter().step_by(2).any(|key| keys.exists(key));
    if absent {
        set_pairs("msetnx", keys, args)?;
    }
    reply.int(absent.into());
    Ok(())
}

/// `MSET` with the options of `SET`, for all keys or none.
pub(super) fn msetex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let count = number::integer(&args[1]).and_then(|count| i32::try_from(count).ok());
    let count = count.filter(|count| *count > 0).ok_or(Fail::text("ERR invalid numkeys value"))?;
    let end = 2 + 2 * count as usize;
    if end > args.len() {
        return Err(Fail::text("ERR wrong number of key-value pairs"));
    }
    let options = SetOptions::parse(args, end)?;
    if options.gives_old || matches!(options.when, When::Matches(..)) {
        return Err(Fail::SYNTAX);
    }
    let now = keys.now();
    let expiry = options.expiry.map(|(unit, number)| expiry::deadline("msetex", unit, number, now));
    let deadline = expiry.transpose()?;
    let pairs = args.range(2, end);
    let mut names = pairs.iter().step_by(2);
    let happens = match options.when {
        When::Absent => !names.any(|key| keys.exists(key)),
        When::Present => names.all(|key| keys.exists(key)),
        When::Always | When::Matches(..) => true,
    };
    if happens {
        for n in (0..pairs.len()).step_by(2) {
            let kept = if options.keeps_ttl { keys.deadline(&pairs[n]).flatten() } else { deadline };
            keys.set(&pairs[n], &pairs[n + 1], kept);
        }
    }
    reply.int(happens.into());
    Ok(())
}

fn set_pairs(name: &str, keys: &mut Keys<'_, '_>, args: Args<'_>) -> Done {
    if args.len().is_multiple_of(2) {
        return Err(Fail::arity(name));
    }
    for n in (1..args.len()).step_by(2) {
        keys.set(&args[n], &args[n + 1], None);
    }
    Ok(())
}

pub(super) fn incr(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    add(keys, &args[1], 1, reply)
}

pub(super) fn decr(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    add(keys, &args[1], -1, reply)
}

pub(super) fn incrby(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let by = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    add(keys, &args[1], by, reply)
}

pub(super) fn decrby(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let by = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let by = by.checked_neg().ok_or(Fail::text("ERR decrement would overflow"))?;
    add(keys, &args[1], by, reply)
}

fn add(keys: &mut Keys<'_, '_>, key: &[u8], by: i64, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.add_only(key, by)?);
    Ok(())
}

pub(super) fn incrbyfloat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let before = keys.get(&args[1])?;
    let before = before.as_deref().unwrap_or(b"0");
    let sum = number::add_floats(before, &args[2]).ok_or(Fail::NOT_A_FLOAT)?;
    let sum = sum.map_err(|_| Fail::text("ERR increment would produce NaN or Infinity"))?;
    keys.change("incrbyfloat", &args[1], sum.as_bytes())?;
    reply.bulk(sum.as_bytes());
    Ok(())
}

pub(super) fn append(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let len = keys.len(&args[1])?.unwrap_or(0);
    keys.patch("append", &args[1], &[(len, &args[2])])?;
    reply.int((len + args[2].len()) as i64);
    Ok(())
}

pub(super) fn strlen(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.len(&args[1])?.unwrap_or(0) as i64);
    Ok(())
}

pub(super) fn getrange(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let start = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let end = number::integer(&args[3]).ok_or(Fail::NOT_AN_INTEGER)?;
    let value = keys.string(&args[1])?.unwrap_or_default();
    reply.bulk(&value.slice(range(value.len(), start, end)));
    Ok(())
}

/// From `start` to `end`, both included; negative ones count from the end.
fn range(len: usize, start: i64, end: i64) -> Range<usize> {
    let (start, end) = between(len as i64, start, end);
    start as usize..end as usize
}

pub(super) fn setrange(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let offset = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let offset = usize::try_from(offset).map_err(|_| Fail::text("ERR offset is out of range"))?;
    let (key, part) = (&args[1], &args[3]);
    let mut len = keys.len(key)?.unwrap_or(0);
    if !part.is_empty() {
        keys.patch("setrange", key, &[(offset, part)])?;
        len = len.max(offset + part.len());
    }
    reply.int(len as i64);
    Ok(())
}

/// Deletes a key if it has this value, as Valkey does.
pub(super) fn delifeq(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let equal = keys.equals(&args[1], &args[2])?;
    reply.int((equal && keys.delete(&args[1])).into());
    Ok(())
}

pub(super) fn delex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let holds = match (args.len(), keys.peek(&args[1])) {
        (2, _) | (4, None) => true,
        (4, Some(entry)) if entry.data_type().is_some() => {
            return Err(Fail::text("ERR Key should be of string type if conditions are specified"));
        }
        (4, Some(_)) => {
            let comparison = Comparison::of(&args[2])
                .ok_or(Fail::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
            comparison.holds(keys, &args[1], &args[3])?
        }
        _ => return Err(Fail::arity("delex")),
    };
    reply.int((holds && keys.delete(&args[1])).into());
    Ok(())
}

pub(super) fn digest(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.bulk_or_nil(digest_of(keys, &args[1])?.as_ref().map(String::as_bytes));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_counts_from_either_end() {
        let table = [
            (0, 3, "This"),
            (-3, -1, "ing"),
            (0, -1, "This is a string"),
            (10, 100, "string"),
            (5, 3, ""),
            (-1, -5, ""),
            (100, 200, ""),
            (i64::MIN, i64::MAX, "This is a string"),
        ];
        for (start, end, expected) in table {
            assert_eq!(&"This is a string"[range(16, start, end)], expected, "{start} {end}");
        }
        assert_eq!(range(0, 0, -1), 0..0);
    }
}
