//! Commands on hashes. Those on the deadlines of fields are in `deadlines`.

mod deadlines;

use super::{
    elements,
    key_spec::ONE_KEY,
    keys::Keys,
    options,
    row::{Command, Run, commands},
};
use crate::{
    node::{DataType::Hash, Element},
    resp::{
        fail::{Done, Fail},
        wire::{number, reply::Reply, request::Args},
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "hdel" -3 ONE_KEY => Remove, "hash" "2.0.0" [Write Fast] Run::Keys(hdel), "Removes fields from a hash.";
    "hexists" 3 ONE_KEY => Inspect, "hash" "2.0.0" [ReadOnly Fast] Run::Keys(hexists), "Tells whether a hash has a field.";
    "hexpire" -6 ONE_KEY => Update, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hexpire), "Lets fields expire after a number of seconds.";
    "hexpireat" -6 ONE_KEY => Update, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hexpireat), "Lets fields expire at a Unix time in seconds.";
    "hexpiretime" -5 ONE_KEY => Read, "hash" "9.0.0" [ReadOnly Fast] Run::Keys(deadlines::hexpiretime), "Returns the deadlines of fields as Unix times in seconds.";
    "hget" 3 ONE_KEY => Read, "hash" "2.0.0" [ReadOnly Fast] Run::Keys(hget), "Returns the value of a field.";
    "hgetall" 2 ONE_KEY => Read, "hash" "2.0.0" [ReadOnly] Run::Keys(hgetall), "Returns all fields of a hash with their values.";
    "hgetdel" -5 ONE_KEY => Take, "hash" "9.1.0" [Write Fast] Run::Keys(deadlines::hgetdel), "Returns the values of fields, and removes them.";
    "hgetex" -5 ONE_KEY => ReadAndTouch, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hgetex), "Returns the values of fields, and changes their deadlines.";
    "hincrby" 4 ONE_KEY => Change, "hash" "2.0.0" [Write DenyOom Fast] Run::Keys(hincrby), "Adds an integer to a field.";
    "hincrbyfloat" 4 ONE_KEY => Change, "hash" "2.6.0" [Write DenyOom Fast] Run::Keys(hincrbyfloat), "Adds a floating-point number to a field.";
    "hkeys" 2 ONE_KEY => Read, "hash" "2.0.0" [ReadOnly] Run::Keys(hkeys), "Returns the names of all fields of a hash.";
    "hlen" 2 ONE_KEY => Inspect, "hash" "2.0.0" [ReadOnly Fast] Run::Keys(hlen), "Counts the fields of a hash.";
    "hmget" -3 ONE_KEY => Read, "hash" "2.0.0" [ReadOnly Fast] Run::Keys(hmget), "Returns the values of several fields.";
    "hmset" -4 ONE_KEY => Update, "hash" "2.0.0" [Write DenyOom Fast] Run::Keys(hmset), "Writes several fields.";
    "hpersist" -5 ONE_KEY => Update, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hpersist), "Removes the deadlines of fields.";
    "hpexpire" -6 ONE_KEY => Update, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hpexpire), "Lets fields expire after a number of milliseconds.";
    "hpexpireat" -6 ONE_KEY => Update, "hash" "9.0.0" [Write Fast] Run::Keys(deadlines::hpexpireat), "Lets fields expire at a Unix time in milliseconds.";
    "hpexpiretime" -5 ONE_KEY => Read, "hash" "9.0.0" [ReadOnly Fast] Run::Keys(deadlines::hpexpiretime), "Returns the deadlines of fields as Unix times in milliseconds.";
    "hpttl" -5 ONE_KEY => Read, "hash" "9.0.0" [ReadOnly Fast] Run::Keys(deadlines::hpttl), "Returns the milliseconds until fields expire.";
    "hrandfield" -2 ONE_KEY => Read, "hash" "6.2.0" [ReadOnly] Run::Keys(hrandfield), "Returns random fields of a hash.";
    "hscan" -3 ONE_KEY => Read, "hash" "2.8.0" [ReadOnly] Run::Keys(hscan), "Returns the fields of a hash, some at a time.";
    "hset" -4 ONE_KEY => Update, "hash" "2.0.0" [Write DenyOom Fast] Run::Keys(hset), "Writes fields, and counts the new ones.";
    "hsetex" -6 ONE_KEY => Insert, "hash" "9.0.0" [Write DenyOom Fast] Run::Keys(deadlines::hsetex), "Writes fields, with conditions and a deadline.";
    "hsetnx" 4 ONE_KEY => Insert, "hash" "2.0.0" [Write DenyOom Fast] Run::Keys(hsetnx), "Writes a field if it is absent.";
    "hstrlen" 3 ONE_KEY => Inspect, "hash" "3.2.0" [ReadOnly Fast] Run::Keys(hstrlen), "Returns the length of the value of a field.";
    "httl" -5 ONE_KEY => Read, "hash" "9.0.0" [ReadOnly Fast] Run::Keys(deadlines::httl), "Returns the seconds until fields expire.";
    "hvals" 2 ONE_KEY => Read, "hash" "2.0.0" [ReadOnly] Run::Keys(hvals), "Returns the values of all fields of a hash.";
};

fn hget(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], Hash)?;
    reply.bulk_or_nil(found.view().get(&args[2]).map(|field| field.value));
    Ok(())
}

fn hmget(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_values(keys, &args[1], args.from(2), reply)
}

fn reply_values(keys: &mut Keys<'_, '_>, key: &[u8], names: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(key, Hash)?;
    let hash = found.view();
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk_or_nil(hash.get(name).map(|field| field.value)));
    Ok(())
}

fn hexists(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], Hash)?.view().get(&args[2]).is_some().into());
    Ok(())
}

fn hstrlen(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], Hash)?.view().get(&args[2]).map_or(0, |field| field.value.len() as i64));
    Ok(())
}

fn hlen(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], Hash)?.view().len() as i64);
    Ok(())
}

fn hgetall(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_all(keys, &args[1], reply, Reply::map, |reply, field| {
        reply.bulk(field.name);
        reply.bulk(field.value);
    })
}

fn hkeys(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_all(keys, &args[1], reply, Reply::array, |reply, field| reply.bulk(field.name))
}

fn hvals(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply_all(keys, &args[1], reply, Reply::array, |reply, field| reply.bulk(field.value))
}

/// Calls `begin` with the number of fields, and then `write` with each.
fn reply_all<'r>(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    reply: &mut Reply<'r>,
    begin: impl Fn(&mut Reply<'r>, usize),
    write: impl Fn(&mut Reply<'r>, Element<'_>),
) -> Done {
    let found = keys.read(key, Hash)?;
    let hash = found.view();
    begin(reply, hash.len());
    for field in hash.iter() {
        if reply.is_full() {
            break;
        }
        write(reply, field);
    }
    Ok(())
}

fn hscan(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    elements::scan(keys, args, reply, Hash)
}

fn hrandfield(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    elements::random(keys, args, reply, Hash)
}

fn hset(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let pairs = pairs_of("hset", args)?;
    let mut editor = keys.edit(&args[1], Hash)?;
    let hash = editor.view();
    let absent = pairs.clone().map(|field| field.name).filter(|name| hash.get(name).is_none());
    let added = if pairs.len() == 1 { absent.count() } else { count_distinct(absent.collect()) };
    pairs.for_each(|field| editor.insert(field));
    keys.event("hset", &args[1]);
    reply.int(added as i64);
    Ok(())
}

fn count_distinct(mut names: Vec<&[u8]>) -> usize {
    names.sort_unstable();
    names.dedup();
    names.len()
}

fn hmset(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let pairs = pairs_of("hmset", args)?;
    let mut editor = keys.edit(&args[1], Hash)?;
    pairs.for_each(|field| editor.insert(field));
    keys.event("hset", &args[1]);
    reply.ok();
    Ok(())
}

/// The name-value pairs after the key of a command.
fn pairs_of<'a>(
    command: &str,
    args: Args<'a>,
) -> Result<impl ExactSizeIterator<Item = Element<'a>> + Clone + use<'a>, Fail> {
    if args.len() % 2 == 1 { Err(Fail::arity(command)) } else { Ok(pairs(args.from(2))) }
}

/// Reads words that alternate between name and value as fields.
fn pairs(words: Args<'_>) -> impl ExactSizeIterator<Item = Element<'_>> + Clone {
    let word = move |n| words.get(n).expect("it is below the length");
    (0..words.len() / 2).map(move |n| Element::field(word(2 * n), word(2 * n + 1)))
}

fn hsetnx(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut editor = keys.edit(&args[1], Hash)?;
    let is_absent = editor.view().get(&args[2]).is_none();
    if is_absent {
        editor.insert(Element::field(&args[2], &args[3]));
        keys.event("hset", &args[1]);
    }
    reply.int(is_absent.into());
    Ok(())
}

fn hdel(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut editor = keys.edit(&args[1], Hash)?;
    let removed = editor.remove_all(args.from(2).iter());
    if removed > 0 {
        keys.edited("hdel", &args[1]);
    }
    reply.int(removed as i64);
    Ok(())
}

fn hincrby(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let by = options::int(&args[3])?;
    let mut editor = keys.edit(&args[1], Hash)?;
    let old = editor.view().get(&args[2]).unwrap_or(Element::field(&args[2], b"0"));
    let before = number::integer(old.value).ok_or(Fail::text("ERR hash value is not an integer"))?;
    let (sum, deadline) = (before.checked_add(by).ok_or(Fail::OVERFLOW)?, old.deadline);
    editor
        .insert(Element { deadline, ..Element::field(&args[2], itoa::Buffer::new().format(sum).as_bytes()) });
    keys.event("hincrby", &args[1]);
    reply.int(sum);
    Ok(())
}

fn hincrbyfloat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if !number::float(&args[3]).ok_or(Fail::NOT_A_FLOAT)?.is_finite() {
        return Err(Fail::text("ERR value is NaN or Infinity"));
    }
    let mut editor = keys.edit(&args[1], Hash)?;
    let old = editor.view().get(&args[2]).unwrap_or(Element::field(&args[2], b"0"));
    let sum = number::add_floats(old.value, &args[3]).ok_or(Fail::text("ERR hash value is not a float"))?;
    let sum = sum.map_err(|_| Fail::text("ERR increment would produce NaN or Infinity"))?;
    let deadline = old.deadline;
    editor.insert(Element { deadline, ..Element::field(&args[2], sum.as_bytes()) });
    keys.event("hincrbyfloat", &args[1]);
    reply.bulk(sum.as_bytes());
    Ok(())
}
