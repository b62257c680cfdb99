//! Commands on lists.

mod ends;

use self::ends::End::{Left, Right};
use super::{
    key_spec::{KeySpec, ONE_KEY},
    keys::Keys,
    options::{Words, at_least, int, ranks, signed},
    row::{Command, Run, commands},
};
use crate::{
    node::{Collection, DataType::List},
    resp::{
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "blmove" 6 KeySpec::Range(1, 2, 1) => Take Insert, "list" "6.2.0" [Write DenyOom Blocking Consumes] Run::Keys(ends::lmove), "As LMOVE, and waits for an element.";
    "blmpop" -5 KeySpec::Counted { at: 2, step: 1 } => Take, "list" "7.0.0" [Write Blocking Consumes] Run::Keys(|k, a, r| ends::mpop(k, a, r, true)), "As LMPOP, and waits for an element.";
    "blpop" -3 KeySpec::Range(1, -2, 1) => Take, "list" "2.0.0" [Write Blocking Consumes] Run::Keys(|k, a, r| ends::blocking_pop(k, a, r, Left)), "Pops the first element of one of the lists, and waits for one.";
    "brpop" -3 KeySpec::Range(1, -2, 1) => Take, "list" "2.0.0" [Write Blocking Consumes] Run::Keys(|k, a, r| ends::blocking_pop(k, a, r, Right)), "Pops the last element of one of the lists, and waits for one.";
    "brpoplpush" 4 KeySpec::Range(1, 2, 1) => Take Insert, "list" "2.2.0" [Write DenyOom Blocking Consumes] Run::Keys(ends::rpoplpush), "As RPOPLPUSH, and waits for an element.";
    "lindex" 3 ONE_KEY => Read, "list" "1.0.0" [ReadOnly] Run::Keys(lindex), "Returns the element at an index.";
    "linsert" 5 ONE_KEY => Insert, "list" "2.2.0" [Write DenyOom] Run::Keys(linsert), "Inserts an element before or after another one.";
    "llen" 2 ONE_KEY => Inspect, "list" "1.0.0" [ReadOnly Fast] Run::Keys(llen), "Counts the elements of a list.";
    "lmove" 5 KeySpec::Range(1, 2, 1) => Take Insert, "list" "6.2.0" [Write DenyOom Consumes] Run::Keys(ends::lmove), "Moves an element from an end of a list to an end of another.";
    "lmpop" -4 KeySpec::Counted { at: 1, step: 1 } => Take, "list" "7.0.0" [Write Consumes] Run::Keys(|k, a, r| ends::mpop(k, a, r, false)), "Pops elements from the first list that has any.";
    "lpop" -2 ONE_KEY => Take, "list" "1.0.0" [Write Fast Consumes] Run::Keys(|k, a, r| ends::pop(k, a, r, Left)), "Removes and returns the first elements.";
    "lpos" -3 ONE_KEY => Read, "list" "6.0.6" [ReadOnly] Run::Keys(lpos), "Finds the indexes of an element.";
    "lpush" -3 ONE_KEY => Insert, "list" "1.0.0" [Write DenyOom Fast] Run::Keys(|k, a, r| ends::push(k, a, r, Left, true)), "Adds elements at the beginning.";
    "lpushx" -3 ONE_KEY => Insert, "list" "2.2.0" [Write DenyOom Fast] Run::Keys(|k, a, r| ends::push(k, a, r, Left, false)), "As LPUSH, if the list exists.";
    "lrange" 4 ONE_KEY => Read, "list" "1.0.0" [ReadOnly] Run::Keys(lrange), "Returns a range of elements.";
    "lrem" 4 ONE_KEY => Remove, "list" "1.0.0" [Write Consumes] Run::Keys(lrem), "Removes elements that equal a value.";
    "lset" 4 ONE_KEY => Update, "list" "1.0.0" [Write DenyOom] Run::Keys(lset), "Replaces the element at an index.";
    "ltrim" 4 ONE_KEY => Remove, "list" "1.0.0" [Write] Run::Keys(ltrim), "Keeps only a range of elements.";
    "rpop" -2 ONE_KEY => Take, "list" "1.0.0" [Write Fast Consumes] Run::Keys(|k, a, r| ends::pop(k, a, r, Right)), "Removes and returns the last elements.";
    "rpoplpush" 3 KeySpec::Range(1, 2, 1) => Take Insert, "list" "1.2.0" [Write DenyOom Consumes] Run::Keys(ends::rpoplpush), "Moves the last element of a list to the beginning of another.";
    "rpush" -3 ONE_KEY => Insert, "list" "1.0.0" [Write DenyOom Fast] Run::Keys(|k, a, r| ends::push(k, a, r, Right, true)), "Adds elements at the end.";
    "rpushx" -3 ONE_KEY => Insert, "list" "2.2.0" [Write DenyOom Fast] Run::Keys(|k, a, r| ends::push(k, a, r, Right, false)), "As RPUSH, if the list exists.";
};

fn llen(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], List)?.view().len() as i64);
    Ok(())
}

/// The rank of an index that exists. A negative one counts from the end.
fn rank_of(len: usize, index: i64) -> Option<usize> {
    usize::try_from(if index < 0 { index + len as i64 } else { index }).ok().filter(|rank| *rank < len)
}

fn lindex(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], List)?;
    let rank = if found.exists() { rank_of(found.view().len(), int(&args[2])?) } else { None };
    reply.bulk_or_nil(rank.and_then(|rank| found.view().at(rank)).map(|element| element.name));
    Ok(())
}

fn lrange(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (start, stop) = (int(&args[2])?, int(&args[3])?);
    let found = keys.read(&args[1], List)?;
    let ranks = ranks(found.view().len(), start, stop);
    reply.array(ranks.len());
    found.view().range(ranks).for_each(|element| reply.bulk(element.name));
    Ok(())
}

fn lpos(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut rank, mut count, mut compared) = (1, None, 0);
    let mut words = Words::new(args, 3);
    while let Some(word) = words.next() {
        match (word, words.value()?) {
            (w, b"0") if is(w, "RANK") => {
                return Err(Fail::text(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
                ));
            }
            (w, value) if is(w, "RANK") => rank = signed(value)?,
            (w, value) if is(w, "COUNT") => {
                count = Some(at_least(0, value, Fail::text("ERR COUNT can't be negative"))?)
            }
            (w, value) if is(w, "MAXLEN") => {
                compared = at_least(0, value, Fail::text("ERR MAXLEN can't be negative"))?
            }
            _ => return Err(Fail::SYNTAX),
        }
    }
    let found = keys.read(&args[1], List)?;
    let all = |limit: usize| if limit == 0 { usize::MAX } else { limit };
    let matches = matching(found.view(), &args[2], rank < 0, all(compared));
    let mut matches = matches.skip(rank.unsigned_abs() as usize - 1);
    match count {
        None => match matches.next() {
            Some(index) => reply.int(index as i64),
            None => reply.nil(),
        },
        Some(count) => {
            let indexes: Vec<usize> = matches.take(all(count)).collect();
            reply.array(indexes.len());
            indexes.into_iter().for_each(|index| reply.int(index as i64));
        }
    }
    Ok(())
}

/// The ranks of the elements that equal `wanted`, among the first or last `compared`.
fn matching<'a>(
    list: Collection<'a>,
    wanted: &'a [u8],
    backwards: bool,
    compared: usize,
) -> impl Iterator<Item = usize> + 'a {
    let (mut elements, len) = (list.iter(), list.len());
    (0..len.min(compared)).filter_map(move |n| {
        let (rank, element) =
            if backwards { (len - 1 - n, elements.next_back()?) } else { (n, elements.next()?) };
        (element.name == wanted).then_some(rank)
    })
}

fn lset(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut list = keys.edit(&args[1], List)?;
    if !list.exists() {
        return Err(Fail::NO_SUCH_KEY);
    }
    let rank = rank_of(list.view().len(), int(&args[2])?).ok_or(Fail::text("ERR index out of range"))?;
    list.splice(rank, 1, [&args[3]]);
    keys.event("lset", &args[1]);
    reply.ok();
    Ok(())
}

fn linsert(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let is_after = ["BEFORE", "AFTER"].iter().position(|name| is(&args[2], name)).ok_or(Fail::SYNTAX)?;
    let mut list = keys.edit(&args[1], List)?;
    let len = list.view().len();
    let pivot = list.view().iter().position(|element| *element.name == args[3]);
    if let Some(pivot) = pivot {
        list.splice(pivot + is_after, 0, [&args[4]]);
        keys.event("linsert", &args[1]);
    }
    reply.int(pivot.map_or(-i64::from(len > 0), |_| len as i64 + 1));
    Ok(())
}

fn lrem(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let count = signed(&args[2])?;
    let mut list = keys.edit(&args[1], List)?;
    let limit = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let mut ranks: Vec<usize> = matching(list.view(), &args[3], count < 0, usize::MAX).take(limit).collect();
    ranks.sort_unstable();
    // Removes from the end, so that the remaining ranks stay valid.
    ranks
        .chunk_by(|one, next| one + 1 == *next)
        .rev()
        .for_each(|run| list.remove_range(run[0]..run[0] + run.len()));
    if !ranks.is_empty() {
        keys.edited("lrem", &args[1]);
    }
    reply.int(ranks.len() as i64);
    Ok(())
}

fn ltrim(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (start, stop) = (int(&args[2])?, int(&args[3])?);
    let mut list = keys.edit(&args[1], List)?;
    let len = list.view().len();
    let kept = ranks(len, start, stop);
    list.remove_range(kept.end..len);
    list.remove_range(0..kept.start);
    if len > 0 {
        keys.edited("ltrim", &args[1]);
    }
    reply.ok();
    Ok(())
}
