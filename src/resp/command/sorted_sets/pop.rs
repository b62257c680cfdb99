//! Removes and returns the members with the lowest or the highest scores.

use std::{ops::Range, time::Duration};

use super::output::Layout;
use crate::{
    node::DataType,
    resp::{
        command::{keys::Keys, options},
        fail::{Done, Fail},
        wire::{reply::Reply, request::Args},
    },
};

/// An end of a sorted set.
#[derive(Clone, Copy, Debug)]
enum End {
    Min,
    Max,
}

pub(super) fn zpopmin(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    pop_counted(keys, args, reply, End::Min)
}

pub(super) fn zpopmax(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    pop_counted(keys, args, reply, End::Max)
}

pub(super) fn bzpopmin(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    pop_or_block(keys, args, reply, End::Min)
}

pub(super) fn bzpopmax(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    pop_or_block(keys, args, reply, End::Max)
}

pub(super) fn zmpop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if !MultiPop::parse(args, 1)?.run(keys, args, reply)? {
        reply.nil_array();
    }
    Ok(())
}

pub(super) fn bzmpop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let request = MultiPop::parse(args, 2)?;
    let timeout = options::timeout(&args[1])?;
    if request.run(keys, args, reply)? { Ok(()) } else { block(keys, request.key_args, timeout, reply) }
}

/// The arguments of `ZMPOP`.
struct MultiPop {
    key_args: Range<usize>,
    end: End,
    count: usize,
}

impl MultiPop {
    fn parse(args: Args<'_>, numkeys_at: usize) -> Result<MultiPop, Fail> {
        let (key_args, is_max, count) = options::mpop(args, numkeys_at, ["min", "max"])?;
        Ok(MultiPop { key_args, end: if is_max { End::Max } else { End::Min }, count })
    }

    /// Pops from the first key that has members, and returns whether there was one. If not, no reply is written.
    fn run(&self, keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<bool, Fail> {
        let candidates = args.range(self.key_args.start, self.key_args.end);
        let Some(key) = first_existing(keys, candidates)? else { return Ok(false) };
        pop(keys, key, self.end, self.count, Layout::Pairs, reply, |reply, count| {
            reply.array(2);
            reply.bulk(key);
            reply.array(count);
        })?;
        Ok(true)
    }
}

fn pop_counted(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Done {
    let (count, layout) = match args.len() {
        2 => (1, Layout::Flat),
        3 => {
            let count = options::at_least(0, &args[2], Fail::NOT_POSITIVE)?;
            (count, Layout::of(true, reply.proto()))
        }
        _ => return Err(Fail::SYNTAX),
    };
    pop(keys, &args[1], end, count, layout, reply, |reply, count| layout.begin(reply, count))
}

fn pop_or_block(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Done {
    let last = args.len() - 1;
    let timeout = options::timeout(&args[last])?;
    let Some(key) = first_existing(keys, args.range(1, last))? else {
        return block(keys, 1..last, timeout, reply);
    };
    pop(keys, key, end, 1, Layout::Flat, reply, |reply, _| {
        reply.array(3);
        reply.bulk(key);
    })
}

fn block(
    keys: &mut Keys<'_, '_>,
    key_args: Range<usize>,
    timeout: Option<Duration>,
    reply: &mut Reply<'_>,
) -> Done {
    keys.block(key_args, DataType::SortedSet, timeout)?;
    reply.nil_array();
    Ok(())
}

fn first_existing<'a>(keys: &mut Keys<'_, '_>, candidates: Args<'a>) -> Result<Option<&'a [u8]>, Fail> {
    for key in candidates.iter() {
        if keys.read(key, DataType::SortedSet)?.exists() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Moves up to `count` members into the reply, which `begin` starts with their number.
fn pop(
    keys: &mut Keys<'_, '_>,
    key: &[u8],
    end: End,
    count: usize,
    layout: Layout,
    reply: &mut Reply<'_>,
    begin: impl FnOnce(&mut Reply<'_>, usize),
) -> Done {
    let mut editor = keys.edit(key, DataType::SortedSet)?;
    let set = editor.view();
    let count = count.min(set.len());
    begin(reply, count);
    let (ranks, event) = match end {
        End::Min => (0..count, "zpopmin"),
        End::Max => (set.len() - count..set.len(), "zpopmax"),
    };
    match end {
        End::Min => layout.write(reply, set.range(ranks.clone())),
        End::Max => layout.write(reply, set.range(ranks.clone()).rev()),
    }
    // A full reply becomes an error, so the members would be lost.
    if count > 0 && !reply.is_full() {
        editor.remove_range(ranks);
        keys.edited(event, key);
    }
    Ok(())
}
