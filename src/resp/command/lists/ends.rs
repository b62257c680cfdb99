//! Pushes, pops and moves at the ends of lists, with their blocking forms.

use std::ops::Range;

use crate::{
    node::DataType::List,
    resp::{
        command::{
            keys::Keys,
            options::{self, at_least, timeout},
        },
        fail::{Done, Fail},
        redelivery::Pop,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Left,
    Right,
}

impl End {
    fn parse(word: &[u8]) -> Result<End, Fail> {
        [("LEFT", End::Left), ("RIGHT", End::Right)]
            .into_iter()
            .find(|(name, _)| is(word, name))
            .map(|(_, end)| end)
            .ok_or(Fail::SYNTAX)
    }

    /// The ranks of `count` elements at this end of a list of `len`.
    fn ranks(self, len: usize, count: usize) -> Range<usize> {
        if self == End::Left { 0..count } else { len - count..len }
    }

    fn push_event(self) -> &'static str {
        if self == End::Left { "lpush" } else { "rpush" }
    }

    fn pop_event(self) -> &'static str {
        if self == End::Left { "lpop" } else { "rpop" }
    }
}

/// Pushes elements at one end. An absent key is created only if `creates` is set.
pub(super) fn push(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    end: End,
    creates: bool,
) -> Done {
    let mut list = keys.edit(&args[1], List)?;
    let (len, count) = (list.view().len(), args.len() - 2);
    if len == 0 && !creates {
        reply.int(0);
        return Ok(());
    }
    let elements = (0..count).map(|n| &args[if end == End::Left { args.len() - 1 - n } else { 2 + n }]);
    list.splice(end.ranks(len, 0).start, 0, elements);
    keys.event(end.push_event(), &args[1]);
    reply.int((len + count) as i64);
    Ok(())
}

/// Replies with one element, or with an array of up to `count`, and removes them. The list must exist.
fn take(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    end: End,
    count: Option<usize>,
    blocks: bool,
    reply: &mut Reply<'_>,
) -> Done {
    keys.hold(key, Pop { is_left: end == End::Left, count: count.unwrap_or(1), blocks })?;
    let mut list = keys.edit(key, List)?;
    let view = list.view();
    let ranks = end.ranks(view.len(), count.unwrap_or(1).min(view.len()));
    if count.is_some() {
        reply.array(ranks.len());
    }
    match end {
        End::Left => view.range(ranks.clone()).for_each(|element| reply.bulk(element.name)),
        End::Right => view.range(ranks.clone()).rev().for_each(|element| reply.bulk(element.name)),
    }
    list.remove_range(ranks);
    keys.edited(end.pop_event(), key);
    Ok(())
}

pub(super) fn pop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Done {
    if args.len() > 3 {
        return Err(Fail::arity(end.pop_event()));
    }
    let count = args.get(2).map(|count| at_least(0, count, Fail::NOT_POSITIVE)).transpose()?;
    match (keys.edit(&args[1], List)?.exists(), count) {
        (false, None) => reply.nil(),
        (false, Some(_)) => reply.nil_array(),
        (true, Some(0)) => reply.array(0),
        (true, count) => take(keys, &args[1], end, count, false, reply)?,
    }
    Ok(())
}

/// Replies with the first of these keys that exists, and what is popped from it. Returns whether there is one.
fn pop_first(
    keys: &mut Keys<'_, '_>,
    names: Args<'_>,
    end: End,
    count: Option<usize>,
    blocks: bool,
    reply: &mut Reply<'_>,
) -> Result<bool, Fail> {
    for name in names.iter() {
        if keys.edit(name, List)?.exists() {
            reply.array(2);
            reply.bulk(name);
            take(keys, name, end, count, blocks, reply)?;
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn blocking_pop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Done {
    let last = args.len() - 1;
    let timeout = timeout(&args[last])?;
    if !pop_first(keys, args.range(1, last), end, None, true, reply)? {
        keys.block(1..last, List, timeout)?;
        reply.nil_array();
    }
    Ok(())
}

/// `LMPOP`, or `BLMPOP`, whose first argument is its timeout.
pub(super) fn mpop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, blocks: bool) -> Done {
    let (names, is_right, count) = options::mpop(args, 1 + usize::from(blocks), ["LEFT", "RIGHT"])?;
    let timeout = blocks.then(|| timeout(&args[1])).transpose()?;
    let end = if is_right { End::Right } else { End::Left };
    if !pop_first(keys, args.range(names.start, names.end), end, Some(count), blocks, reply)? {
        timeout.map_or(Ok(()), |timeout| keys.block(names, List, timeout))?;
        reply.nil_array();
    }
    Ok(())
}

/// `LMOVE` and `BLMOVE`.
pub(super) fn lmove(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    move_one(keys, args, reply, (End::parse(&args[3])?, End::parse(&args[4])?), args.get(5))
}

/// `RPOPLPUSH` and `BRPOPLPUSH`.
pub(super) fn rpoplpush(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    move_one(keys, args, reply, (End::Right, End::Left), args.get(3))
}

fn move_one(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    (from, to): (End, End),
    seconds: Option<&[u8]>,
) -> Done {
    let timeout = seconds.map(timeout).transpose()?;
    let mut source = keys.edit(&args[1], List)?;
    let view = source.view();
    let (len, ranks) = (view.len(), from.ranks(view.len(), view.len().min(1)));
    let Some(element) = view.at(ranks.start).map(|element| element.name.to_vec()) else {
        timeout.map_or(Ok(()), |timeout| keys.block(1..2, List, timeout))?;
        reply.nil();
        return Ok(());
    };
    // Checks the type of the destination before anything is written.
    keys.edit(&args[2], List)?;
    if args[1] == args[2] && len == 1 {
        // The key keeps its deadline.
        keys.edit(&args[1], List)?.splice(0, 1, [&element[..]]);
    } else {
        keys.edit(&args[1], List)?.remove_range(ranks);
        let mut destination = keys.edit(&args[2], List)?;
        let at = to.ranks(destination.view().len(), 0).start;
        destination.splice(at, 0, [&element[..]]);
    }
    keys.event(to.push_event(), &args[2]);
    keys.edited(from.pop_event(), &args[1]);
    reply.bulk(&element);
    Ok(())
}
