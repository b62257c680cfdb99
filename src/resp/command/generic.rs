//! Commands on keys that do not depend on the type of the value.

use super::{keys::Keys, options::Words};
use crate::{
    databases::DATABASES,
    node::{DataType, Key},
    placement::Placement,
    resp::{
        fail::{Done, Fail},
        redelivery::Redelivery,
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(crate) fn del(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let deleted = args.from(1).iter().filter(|key| keys.delete(key)).count();
    reply.int(deleted as i64);
    Ok(())
}

/// A key that is named twice counts twice.
pub(crate) fn exists(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(args.from(1).iter().filter(|key| keys.exists(key)).count() as i64);
    Ok(())
}

pub(crate) fn touch(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(args.from(1).iter().filter(|key| keys.touch(key)).count() as i64);
    Ok(())
}

pub(crate) fn type_of(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.simple(keys.peek(&args[1]).map_or("none", |entry| type_name(entry.data_type())));
    Ok(())
}

/// The name of a type; `None` is a string.
pub(crate) fn type_name(data_type: Option<DataType>) -> &'static str {
    data_type.map_or("string", DataType::as_str)
}

pub(crate) fn rename(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    move_to(keys, &args[1], &args[2], true)?;
    reply.ok();
    Ok(())
}

pub(crate) fn renamenx(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(move_to(keys, &args[1], &args[2], false)?.into());
    Ok(())
}

fn move_to(keys: &mut Keys<'_, '_>, from: &[u8], to: &[u8], replaces: bool) -> Result<bool, Fail> {
    if !keys.exists(from) {
        return Err(Fail::NO_SUCH_KEY);
    }
    if from == to {
        return Ok(replaces);
    }
    if !replaces && keys.exists(to) {
        return Ok(false);
    }
    keys.tx.rename(keys.key(from), keys.key(to));
    keys.event("rename_from", from);
    keys.event("rename_to", to);
    Ok(true)
}

pub(crate) fn copy(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut namespace, mut replaces) = (keys.namespace, false);
    let mut words = Words::new(args, 3);
    while let Some(word) = words.next() {
        match word {
            w if is(w, "DB") => namespace = database(words.value()?)?,
            w if is(w, "REPLACE") => replaces = true,
            _ => return Err(Fail::SYNTAX),
        }
    }
    let (from, to) = (&args[1], &args[2]);
    if namespace == keys.namespace && from == to {
        return Err(Fail::text("ERR source and destination objects are the same"));
    }
    let entry = keys.entry(from);
    let own = std::mem::replace(&mut keys.namespace, namespace);
    let copied = entry
        .filter(|_| replaces || !keys.exists(to))
        .inspect(|entry| keys.copy("copy_to", entry, to))
        .is_some();
    keys.namespace = own;
    reply.int(copied.into());
    Ok(())
}

/// `MOVE`: the same key in another namespace, if it is free there.
pub(crate) fn move_key(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (key, namespace) = (&args[1], database(&args[2])?);
    if namespace == keys.namespace {
        return Err(Fail::text("ERR source and destination objects are the same"));
    }
    let to = Key { namespace, bytes: key };
    let is_moved = keys.tx.deadline(to).is_none() && keys.tx.rename(keys.key(key), to);
    if is_moved {
        keys.event("move_from", key);
        let own = std::mem::replace(&mut keys.namespace, namespace);
        keys.event("move_to", key);
        keys.namespace = own;
    }
    reply.int(is_moved.into());
    Ok(())
}

/// `SWAPDB`: moves every key to the other database, in one transaction. That takes as long as writing all of them, and has the
/// limit of a transaction.
pub(crate) fn swapdb(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    for (n, wrong) in [(1, "ERR invalid first DB index"), (2, "ERR invalid second DB index")] {
        let number = number::integer(&args[n]).and_then(|number| i32::try_from(number).ok());
        number.ok_or(Fail::text(wrong))?;
    }
    let (first, second) = (database(&args[1])?, database(&args[2])?);
    let (mut names, mut bytes, bytes_max) = (Vec::new(), 0, keys.reply_len_max());
    for (from, to) in [(first, second), (second, first)].into_iter().filter(|(from, to)| from != to) {
        keys.tx.visit_keys(from, |name| {
            bytes += name.len() + 64;
            names.push((from, to, name.to_vec()));
            bytes <= bytes_max
        });
    }
    if bytes > bytes_max {
        return Err(Fail::Text(
            format!(
                "ERR the databases are too large to be exchanged in one transaction, max={bytes_max} bytes"
            )
            .into(),
        ));
    }
    let mut moved = Vec::with_capacity(names.len());
    for (from, to, bytes) in &names {
        let old = Key { namespace: *from, bytes };
        moved.extend(keys.tx.peek(old).map(|entry| (entry, Key { namespace: *to, bytes })));
        keys.tx.delete(old);
    }
    moved.iter().for_each(|(entry, new)| keys.tx.copy(entry, *new, entry.deadline().into()));
    reply.ok();
    Ok(())
}

/// The number of a namespace.
pub(crate) fn database(text: &[u8]) -> Result<u16, Fail> {
    let number = number::integer(text).ok_or(Fail::NOT_AN_INTEGER)?;
    u16::try_from(number).ok().filter(|n| *n < DATABASES).ok_or(Fail::DB_OUT_OF_RANGE)
}

pub(crate) fn select(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    keys.namespace = database(&args[1])?;
    reply.ok();
    Ok(())
}

pub(crate) fn flushdb(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    check_flush(args)?;
    cancel_moves(keys)?;
    keys.tx.flush(Some(keys.namespace));
    Redelivery::flush(keys.tx, keys.namespace);
    if !keys.is_shared() {
        // At worst, a job that was popped before an unacknowledged flush returns.
        keys.tx.allow_split();
    }
    reply.ok();
    Ok(())
}

pub(crate) fn flushall(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    check_flush(args)?;
    cancel_moves(keys)?;
    keys.tx.flush(None);
    reply.ok();
    Ok(())
}

/// A flush waits until the moves of this set are cancelled. They begin again afterwards.
fn cancel_moves(keys: &Keys<'_, '_>) -> Done {
    if keys.session.known_placement().is_some_and(Placement::is_changing) {
        keys.shared.node.topology().wish_to_flush();
        return Err(Fail::Moving);
    }
    Ok(())
}

/// `ASYNC` and `SYNC` have no effect, because a flush is always fast.
fn check_flush(args: Args<'_>) -> Done {
    match args.get(1) {
        None => Ok(()),
        Some(word) if args.len() == 2 && (is(word, "ASYNC") || is(word, "SYNC")) => Ok(()),
        Some(_) => Err(Fail::SYNTAX),
    }
}
