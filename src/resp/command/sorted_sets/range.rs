//! Returns, stores, counts and removes the members of an interval.

use std::ops::Range;

use super::{
    interval::{By, Interval, Limit},
    output::{self, Layout},
};
use crate::{
    node::{Collection, DataType},
    resp::{
        command::{keys::Keys, options},
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

/// Which options a command of the `ZRANGE` family takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `ZRANGE`: all options.
    General,
    /// `ZRANGESTORE`: all but `WITHSCORES`.
    Store,
    /// The name of the command gives the kind of its bounds, and its direction.
    Forward(By),
    Reversed(By),
}

/// The arguments after the key.
struct Query<'a> {
    interval: Interval<'a>,
    limit: Limit,
    is_reversed: bool,
    with_scores: bool,
}

impl<'a> Query<'a> {
    fn parse(words: &'a Args<'_>, form: Form) -> Result<Query<'a>, Fail> {
        let (mut by, mut is_reversed) = match form {
            Form::General | Form::Store => (None, None),
            Form::Forward(by) => (Some(by), Some(false)),
            Form::Reversed(by) => (Some(by), Some(true)),
        };
        let (mut limit, mut with_scores) = (Limit::NONE, false);
        let mut rest = words.from(2).iter();
        while let Some(word) = rest.next() {
            match word {
                _ if is(word, "withscores") && form != Form::Store => with_scores = true,
                _ if is(word, "limit") && rest.len() >= 2 => {
                    let mut number = || options::int(rest.next().ok_or(Fail::SYNTAX)?);
                    limit = Limit { offset: number()?, count: number()? };
                }
                _ if is(word, "rev") && is_reversed.is_none() => is_reversed = Some(true),
                _ if is(word, "byscore") && by.is_none() => by = Some(By::Score),
                _ if is(word, "bylex") && by.is_none() => by = Some(By::Name),
                _ => return Err(Fail::SYNTAX),
            }
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
        match by {
            By::Rank if limit.count != Limit::NONE.count => {
                return Err(Fail::text(
                    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
                ));
            }
            By::Rank => limit = Limit::NONE,
            By::Name if with_scores => {
                return Err(Fail::text(
                    "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
                ));
            }
            By::Name | By::Score => {}
        }
        let (min, max) = if is_reversed && by != By::Rank { (1, 0) } else { (0, 1) };
        Ok(Query {
            interval: Interval::parse(by, &words[min], &words[max])?,
            limit,
            is_reversed,
            with_scores,
        })
    }

    fn ranks(&self, set: Collection<'_>) -> Range<usize> {
        self.limit.apply(self.interval.ranks(set, self.is_reversed), self.is_reversed)
    }
}

pub(super) fn zrange(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::General)
}

pub(super) fn zrevrange(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::Reversed(By::Rank))
}

pub(super) fn zrangebyscore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::Forward(By::Score))
}

pub(super) fn zrevrangebyscore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::Reversed(By::Score))
}

pub(super) fn zrangebylex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::Forward(By::Name))
}

pub(super) fn zrevrangebylex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    list(keys, args, reply, Form::Reversed(By::Name))
}

fn list(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, form: Form) -> Done {
    let words = args.from(2);
    let query = Query::parse(&words, form)?;
    let found = keys.read(&args[1], DataType::SortedSet)?;
    let ranks = query.ranks(found.view());
    let layout = Layout::of(query.with_scores, reply.proto());
    layout.begin(reply, ranks.len());
    let members = found.view().range(ranks);
    if query.is_reversed {
        layout.write(reply, members.rev());
    } else {
        layout.write(reply, members);
    }
    Ok(())
}

pub(super) fn zrangestore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let words = args.from(3);
    let query = Query::parse(&words, Form::Store)?;
    let found = keys.read(&args[2], DataType::SortedSet)?;
    let set = found.view();
    output::store(keys, "zrangestore", &args[1], set.range(query.ranks(set)), reply)
}

pub(super) fn zcount(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    count(keys, args, reply, By::Score)
}

pub(super) fn zlexcount(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    count(keys, args, reply, By::Name)
}

fn count(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, by: By) -> Done {
    let interval = Interval::parse(by, &args[2], &args[3])?;
    let found = keys.read(&args[1], DataType::SortedSet)?;
    reply.int(interval.ranks(found.view(), false).len() as i64);
    Ok(())
}

pub(super) fn zremrangebyrank(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    remove(keys, args, reply, By::Rank, "zremrangebyrank")
}

pub(super) fn zremrangebyscore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    remove(keys, args, reply, By::Score, "zremrangebyscore")
}

pub(super) fn zremrangebylex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    remove(keys, args, reply, By::Name, "zremrangebylex")
}

fn remove(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    by: By,
    event: &'static str,
) -> Done {
    let interval = Interval::parse(by, &args[2], &args[3])?;
    let mut editor = keys.edit(&args[1], DataType::SortedSet)?;
    let ranks = interval.ranks(editor.view(), false);
    reply.int(ranks.len() as i64);
    if !ranks.is_empty() {
        editor.remove_range(ranks);
        keys.edited(event, &args[1]);
    }
    Ok(())
}
