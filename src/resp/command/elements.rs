//! Code that hashes, sets and sorted sets share: scans, and random elements.

use std::collections::HashSet;

use super::{
    keys::Keys,
    options::signed,
    scan::{Options, cursor},
};
use crate::{
    glob,
    node::{Collection, DataType, Element},
    resp::{
        fail::{Done, Fail},
        wire::{
            number::format_double,
            reply::{Proto, Reply},
            request::{Args, is},
        },
    },
};

/// `HSCAN`, `SSCAN` and `ZSCAN`. A small collection is returned whole.
pub(super) fn scan(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    data_type: DataType,
) -> Done {
    let from = cursor(&args[2])?;
    let found = keys.read(&args[1], data_type)?;
    let (mut elements, mut next, mut is_pair) = (Vec::new(), 0, false);
    if found.exists() {
        let Options { pattern, count, only_names, .. } = Options::parse(args, Some(data_type))?;
        next = found.view().scan(from, count, |element| {
            elements.extend(glob::matches(pattern, element.name).then_some(element))
        });
        is_pair = data_type != DataType::Set && !only_names;
    }
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(elements.len() * (1 + usize::from(is_pair)));
    for element in elements {
        reply.bulk(element.name);
        match data_type {
            DataType::Hash if is_pair => reply.bulk(element.value),
            _ if is_pair => reply.bulk(format_double(element.score).as_bytes()),
            _ => {}
        }
    }
    Ok(())
}

/// `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER`. With a negative count an element may come several times.
pub(super) fn random(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    data_type: DataType,
) -> Done {
    if data_type == DataType::Set && args.len() > 3 {
        return Err(Fail::SYNTAX);
    }
    let Some(count) = args.get(2).map(signed).transpose()? else {
        let found = keys.read(&args[1], data_type)?;
        reply.bulk_or_nil(found.view().pick(keys.random()).map(|element| element.name));
        return Ok(());
    };
    let is_pair = match args.get(3) {
        None => false,
        Some(word)
            if args.len() == 4
                && is(word, if data_type == DataType::Hash { "WITHVALUES" } else { "WITHSCORES" }) =>
        {
            true
        }
        Some(_) => return Err(Fail::SYNTAX),
    };
    if is_pair && count.abs() > i64::MAX / 2 {
        return Err(Fail::text("ERR value is out of range"));
    }
    let found = keys.read(&args[1], data_type)?;
    let (view, wanted) = (found.view(), count.unsigned_abs() as usize);
    let distinct = if count > 0 { sample(keys, view, wanted) } else { Vec::new() };
    let repeated = if count < 0 && !view.is_empty() { wanted } else { 0 };
    let is_nested = is_pair && reply.proto() == Proto::Three;
    reply.array((distinct.len() + repeated) * (1 + usize::from(is_pair && !is_nested)));
    for element in distinct.into_iter().chain((0..repeated).map_while(|_| view.pick(keys.random()))) {
        if reply.is_full() {
            break;
        }
        if is_nested {
            reply.array(2);
        }
        reply.bulk(element.name);
        match data_type {
            DataType::Hash if is_pair => reply.bulk(element.value),
            _ if is_pair => reply.double(element.score),
            _ => {}
        }
    }
    Ok(())
}

/// `count` distinct random elements, or all of them.
pub(super) fn sample<'a>(keys: &Keys<'_, '_>, view: Collection<'a>, count: usize) -> Vec<Element<'a>> {
    let len = view.len();
    if count <= len / 3 {
        let mut seen = HashSet::new();
        // Many expired fields make some picks far more likely than others, so the attempts are limited.
        let picks = (0..8 * count).filter_map(|_| view.pick(keys.random()));
        let picked: Vec<_> = picks.filter(|element| seen.insert(element.name)).take(count).collect();
        if picked.len() == count {
            return picked;
        }
    }
    // Each element is taken with the chance that leaves exactly `count`.
    let (mut wanted, mut left) = (count.min(len) as u64, len as u64);
    let is_taken = |_: &Element<'_>| {
        let is_taken = wanted == left || keys.random() % left < wanted;
        (wanted, left) = (wanted - u64::from(is_taken), left - 1);
        is_taken
    };
    view.iter().filter(is_taken).collect()
}
