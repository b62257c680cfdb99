//! Commands on sets.

use foldhash::{HashSet, HashSetExt};

use super::{
    elements,
    key_spec::{KeySpec, ONE_KEY},
    keys::{Found, Keys},
    options::{Words, at_least},
    row::{Command, Run, commands},
};
use crate::{
    node::{DataType::Set, Element},
    resp::{
        fail::{Done, Fail},
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "sadd" -3 ONE_KEY => Insert, "set" "1.0.0" [Write DenyOom Fast] Run::Keys(sadd), "Adds members.";
    "scard" 2 ONE_KEY => Inspect, "set" "1.0.0" [ReadOnly Fast] Run::Keys(scard), "Counts the members.";
    "sdiff" -2 KeySpec::Range(1, -1, 1) => Read, "set" "1.0.0" [ReadOnly] Run::Keys(|k, a, r| combine(k, a, r, difference)), "Returns the members that only the first set has.";
    "sdiffstore" -3 KeySpec::Range(1, -1, 1) => Replace Read, "set" "1.0.0" [Write DenyOom] Run::Keys(|k, a, r| store(k, a, r, difference, "sdiffstore")), "Stores the result of SDIFF.";
    "sinter" -2 KeySpec::Range(1, -1, 1) => Read, "set" "1.0.0" [ReadOnly] Run::Keys(|k, a, r| combine(k, a, r, |sets| intersection(sets).collect())), "Returns the members that all sets have.";
    "sintercard" -3 KeySpec::Counted { at: 1, step: 1 } => Read, "set" "7.0.0" [ReadOnly] Run::Keys(sintercard), "Counts the members that all sets have.";
    "sinterstore" -3 KeySpec::Range(1, -1, 1) => Replace Read, "set" "1.0.0" [Write DenyOom] Run::Keys(|k, a, r| store(k, a, r, |sets| intersection(sets).collect(), "sinterstore")), "Stores the result of SINTER.";
    "sismember" 3 ONE_KEY => Inspect, "set" "1.0.0" [ReadOnly Fast] Run::Keys(sismember), "Says whether a set has a member.";
    "smembers" 2 ONE_KEY => Read, "set" "1.0.0" [ReadOnly] Run::Keys(smembers), "Returns all members.";
    "smismember" -3 ONE_KEY => Read, "set" "6.2.0" [ReadOnly Fast] Run::Keys(smismember), "Says which of these members a set has.";
    "smove" 4 KeySpec::Range(1, 2, 1) => Take Insert, "set" "1.0.0" [Write Fast Consumes] Run::Keys(smove), "Moves a member to another set.";
    "spop" -2 ONE_KEY => Take, "set" "1.0.0" [Write Fast Consumes] Run::Keys(spop), "Removes and returns random members.";
    "srandmember" -2 ONE_KEY => Read, "set" "1.0.0" [ReadOnly] Run::Keys(|k, a, r| elements::random(k, a, r, Set)), "Returns random members.";
    "srem" -3 ONE_KEY => Remove, "set" "1.0.0" [Write Fast] Run::Keys(srem), "Removes members.";
    "sscan" -3 ONE_KEY => Read, "set" "2.8.0" [ReadOnly] Run::Keys(|k, a, r| elements::scan(k, a, r, Set)), "Lists members, some at a time.";
    "sunion" -2 KeySpec::Range(1, -1, 1) => Read, "set" "1.0.0" [ReadOnly] Run::Keys(|k, a, r| combine(k, a, r, union)), "Returns the members of all sets.";
    "sunionstore" -3 KeySpec::Range(1, -1, 1) => Replace Read, "set" "1.0.0" [Write DenyOom] Run::Keys(|k, a, r| store(k, a, r, union, "sunionstore")), "Stores the result of SUNION.";
};

fn sadd(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut set = keys.edit(&args[1], Set)?;
    // All reads come before the first write, after which they would copy parts of the set.
    let (view, mut seen) = (set.view(), HashSet::new());
    let new: Vec<_> = args
        .from(2)
        .iter()
        .filter(|member| view.get(member).is_none() && (args.len() == 3 || seen.insert(*member)))
        .collect();
    new.iter().for_each(|member| set.insert(Element::new(member)));
    let added = new.len() as i64;
    if added > 0 {
        keys.event("sadd", &args[1]);
    }
    reply.int(added);
    Ok(())
}

fn srem(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let mut set = keys.edit(&args[1], Set)?;
    let removed = set.remove_all(args.from(2).iter());
    if removed > 0 {
        keys.edited("srem", &args[1]);
    }
    reply.int(removed as i64);
    Ok(())
}

fn smove(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (from, to, member) = (&args[1], &args[2], &args[3]);
    let mut source = keys.edit(from, Set)?;
    let (exists, has_member) = (source.exists(), source.view().get(member).is_some());
    let is_new = exists && keys.edit(to, Set)?.view().get(member).is_none();
    if has_member && from != to {
        keys.edit(from, Set)?.remove(member);
        keys.edited("srem", from);
        if is_new {
            keys.edit(to, Set)?.insert(Element::new(member));
            keys.event("sadd", to);
        }
    }
    reply.int(has_member.into());
    Ok(())
}

fn spop(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if args.len() > 3 {
        return Err(Fail::SYNTAX);
    }
    let count = args.get(2).map(|count| at_least(0, count, Fail::NOT_POSITIVE)).transpose()?;
    let found = keys.read(&args[1], Set)?;
    let chosen = elements::sample(keys, found.view(), count.unwrap_or(1));
    match count {
        Some(_) => write_set(chosen.iter().map(|element| element.name), reply),
        None => reply.bulk_or_nil(chosen.first().map(|element| element.name)),
    }
    if chosen.is_empty() {
        return Ok(());
    }
    let mut set = keys.edit(&args[1], Set)?;
    if chosen.len() == found.view().len() {
        set.clear();
    } else {
        set.remove_all(chosen.iter().map(|element| element.name));
    }
    keys.edited("spop", &args[1]);
    Ok(())
}

fn scard(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], Set)?.view().len() as i64);
    Ok(())
}

fn sismember(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    reply.int(keys.read(&args[1], Set)?.view().get(&args[2]).is_some().into());
    Ok(())
}

fn smismember(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], Set)?;
    reply.array(args.len() - 2);
    args.from(2).iter().for_each(|member| reply.int(found.view().get(member).is_some().into()));
    Ok(())
}

fn smembers(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let found = keys.read(&args[1], Set)?;
    reply.set(found.view().len());
    members(&found).for_each(|member| reply.bulk(member));
    Ok(())
}

fn write_set<'a>(members: impl ExactSizeIterator<Item = &'a [u8]>, reply: &mut Reply<'_>) {
    reply.set(members.len());
    members.for_each(|member| reply.bulk(member));
}

fn members(set: &Found) -> impl Iterator<Item = &[u8]> {
    set.view().iter().map(|element| element.name)
}

/// An operation on one or more sets, which returns distinct members.
type Operation = fn(&[Found]) -> Vec<&[u8]>;

fn intersection(sets: &[Found]) -> impl Iterator<Item = &[u8]> {
    let smallest = sets.iter().min_by_key(|set| set.view().len()).expect("there is a key");
    members(smallest).filter(move |member| {
        sets.iter().all(|set| std::ptr::eq(set, smallest) || set.view().get(member).is_some())
    })
}

fn difference(sets: &[Found]) -> Vec<&[u8]> {
    let (first, others) = sets.split_first().expect("there is a key");
    // Each other set costs at most its own size or that of the first set, whichever is smaller, so many small sets stay cheap.
    let (small, large): (Vec<_>, Vec<_>) =
        others.iter().partition(|set| set.view().len() < first.view().len());
    let removed: HashSet<_> = small.into_iter().flat_map(members).collect();
    members(first)
        .filter(|member| {
            !removed.contains(member) && large.iter().all(|set| set.view().get(member).is_none())
        })
        .collect()
}

fn union(sets: &[Found]) -> Vec<&[u8]> {
    let mut seen = HashSet::new();
    sets.iter().flat_map(members).filter(|member| seen.insert(*member)).collect()
}

fn read_all(keys: &mut Keys<'_, '_>, names: Args<'_>) -> Result<Vec<Found>, Fail> {
    names.iter().map(|name| keys.read(name, Set)).collect()
}

fn combine(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>, operation: Operation) -> Done {
    write_set(operation(&read_all(keys, args.from(1))?).into_iter(), reply);
    Ok(())
}

fn store(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    operation: Operation,
    event: &'static str,
) -> Done {
    let sets = read_all(keys, args.from(2))?;
    let result = operation(&sets);
    if result.is_empty() {
        keys.delete(&args[1]);
    } else {
        keys.clear(&args[1]);
        let mut set = keys.edit(&args[1], Set)?;
        result.iter().for_each(|member| set.insert(Element::new(member)));
        keys.event(event, &args[1]);
    }
    reply.int(result.len() as i64);
    Ok(())
}

fn sintercard(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let count = at_least(1, &args[1], Fail::text("ERR numkeys should be greater than 0"))?;
    if count > args.len() - 2 {
        return Err(Fail::text("ERR Number of keys can't be greater than number of args"));
    }
    let (mut words, mut limit) = (Words::new(args, 2 + count), 0);
    while let Some(word) = words.next() {
        let value = words.value().ok().filter(|_| is(word, "LIMIT")).ok_or(Fail::SYNTAX)?;
        limit = at_least(0, value, Fail::text("ERR LIMIT can't be negative"))?;
    }
    let sets = read_all(keys, args.range(2, 2 + count))?;
    reply.int(intersection(&sets).take(if limit == 0 { usize::MAX } else { limit }).count() as i64);
    Ok(())
}
