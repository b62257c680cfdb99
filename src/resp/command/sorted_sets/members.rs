//! Commands on members by name, and on a sorted set as a whole.

use super::output::score_or_nil;
use crate::{
    node::DataType,
    resp::{
        command::{elements, keys::Keys},
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) fn zcard(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], DataType::SortedSet)?.view().len() as i64);
    Ok(())
}

pub(super) fn zscore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], DataType::SortedSet)?;
    score_or_nil(reply, found.view().get(&args[2]).map(|member| member.score));
    Ok(())
}

pub(super) fn zmscore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], DataType::SortedSet)?;
    let set = found.view();
    reply.array(args.len() - 2);
    for name in args.from(2).iter() {
        score_or_nil(reply, set.get(name).map(|member| member.score));
    }
    Ok(())
}

pub(super) fn zrank(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    rank(keys, args, reply, false)
}

pub(super) fn zrevrank(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    rank(keys, args, reply, true)
}

fn rank(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, is_reversed: bool) -> Done {
    let with_score = match args.len() {
        3 => false,
        4 if is(&args[3], "withscore") => true,
        4 => return Err(Fail::SYNTAX),
        _ => return Err(Fail::arity(if is_reversed { "zrevrank" } else { "zrank" })),
    };
    let found = keys.read(&args[1], DataType::SortedSet)?;
    let set = found.view();
    let rank = set.rank_of(&args[2]).map(|rank| if is_reversed { set.len() - 1 - rank } else { rank });
    match (rank, with_score) {
        (None, false) => reply.nil(),
        (None, true) => reply.nil_array(),
        (Some(rank), false) => reply.int(rank as i64),
        (Some(rank), true) => {
            reply.array(2);
            reply.int(rank as i64);
            score_or_nil(reply, set.get(&args[2]).map(|member| member.score));
        }
    }
    Ok(())
}

pub(super) fn zrem(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut editor = keys.edit(&args[1], DataType::SortedSet)?;
    let removed = editor.remove_all(args.from(2).iter());
    if removed > 0 {
        keys.edited("zrem", &args[1]);
    }
    reply.int(removed as i64);
    Ok(())
}

pub(super) fn zscan(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    elements::scan(keys, args, reply, DataType::SortedSet)
}

pub(super) fn zrandmember(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    elements::random(keys, args, reply, DataType::SortedSet)
}
