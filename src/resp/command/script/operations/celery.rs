//! The scripts of Celery and of kombu, its messaging library. They do what those of the releases 5.7 do.

use super::{Given, expire, holds};
use crate::{
    node::{
        DataType::{List, Set, SortedSet},
        Element,
    },
    resp::{
        command::{
            expiry::{self, Unit},
            keys::Keys,
        },
        fail::{Done, Fail},
        wire::{number, reply::Reply},
    },
};

/// What a chord's claim holds once its callback is sent.
const DONE: &[u8] = b"done";

/// Binds a queue to an exchange, and postpones the deadline of that exchange's bindings.
pub fn refresh_binding(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (table, deadlines, exchange) = (given.key(1)?, given.key(2)?, given.arg(2)?);
    let deadline = keys.now().0 as f64 + double(given.arg(3)?)?;
    add_member(keys, table, given.arg(1)?)?;
    if score_of(keys, deadlines, exchange)?.is_none_or(|old| old < deadline) {
        add_scored(keys, deadlines, exchange, deadline)?;
    }
    reply.nil();
    Ok(())
}

/// Deletes the bindings of exchanges whose deadline has passed, unless one of them is permanent.
pub fn sweep_bindings(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (deadlines, tables, permanent) = (given.key(1)?, given.arg(1)?, given.arg(2)?);
    if !is_sibling(deadlines, tables) || !is_sibling(deadlines, permanent) {
        return Err(Fail::text(
            "ERR this script works only on keys with the same prefix before _kombu.binding",
        ));
    }
    let limit = usize::try_from(whole(given.arg(3)?)?).unwrap_or(usize::MAX);
    let found = keys.read(deadlines, SortedSet)?;
    let count = found.view().count_below_score(keys.now().0 as f64, true).min(limit);
    for exchange in found.view().range(0..count) {
        if !keys.exists(&[permanent, exchange.name].concat()) {
            keys.delete(&[tables, exchange.name].concat());
        }
    }
    drop(found);
    // The deletions may have included this key.
    if count > 0 && keys.exists(deadlines) {
        keys.edit(deadlines, SortedSet)?.remove_range(0..count);
        keys.edited("zrem", deadlines);
    }
    reply.int(count as i64);
    Ok(())
}

/// Records the result of a task of a chord once. The last one claims the right to send the callback.
pub fn return_chord_part(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (results, extra, size) = (given.key(1)?, given.key(2)?, given.key(3)?);
    let (seen, group, claim) = (given.key(4)?, given.key(5)?, given.key(6)?);
    let (result, is_ordered, index) = (given.arg(2)?, given.arg(3)? == b"1", given.arg(4)?);
    let (seconds, group_seconds) = (whole(given.arg(5)?)?, whole(given.arg(6)?)?);
    let (claim_seconds, token) = (whole(given.arg(7)?)?, given.arg(8)?);
    if holds(keys, claim, DONE)? {
        reply.array(4);
        [-1, 0, 0, 0].into_iter().for_each(|number| reply.int(number));
        return Ok(());
    }
    let task = [given.arg(1)?, b":", index].concat();
    if keys.read(seen, Set)?.view().get(&task).is_none() {
        if is_ordered {
            add_scored(keys, results, result, double(index)?)?;
        } else {
            let len = keys.read(results, List)?.view().len();
            keys.edit(results, List)?.splice(len, 0, [result]);
            keys.event("rpush", results);
        }
        add_member(keys, seen, &task)?;
    }
    let ready = keys.read(results, if is_ordered { SortedSet } else { List })?.view().len();
    if seconds > 0 {
        for key in [results, extra, size, seen] {
            expire("expire", Unit::Seconds, keys, key, seconds)?;
        }
        if group_seconds > 0 {
            expire("expire", Unit::Seconds, keys, group, group_seconds)?;
        }
    }
    let (extra, size) = (keys.get(extra)?, keys.get(size)?);
    let is_complete = match size.as_deref() {
        Some(size) => ready as f64 == double(size)? + extra.as_deref().map_or(Ok(0.0), double)?,
        None => false,
    };
    let is_claimed = is_complete && !keys.exists(claim);
    if is_claimed {
        set_for(keys, claim, token, claim_seconds)?;
    }
    reply.array(4);
    reply.int(ready as i64);
    reply.bulk_or_nil(extra.as_deref());
    reply.bulk_or_nil(size.as_deref());
    reply.int(is_claimed.into());
    Ok(())
}

/// Deletes the state of a chord, if the caller still has the claim.
pub fn clean_up_chord(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (claim, state) = (given.key(1)?, [given.key(2)?, given.key(3)?, given.key(4)?, given.key(5)?]);
    let seconds = given.arg(2).ok().filter(|text| double(text).is_ok()).map_or(Ok(0), whole)?;
    let is_ours = holds(keys, claim, given.arg(1)?)?;
    if is_ours {
        for key in state {
            keys.delete(key);
        }
        if seconds > 0 {
            set_for(keys, claim, DONE, seconds)?;
        }
    }
    reply.int(is_ours.into());
    Ok(())
}

/// Extends a claim, or renews one that has expired while the chord still exists.
pub fn extend_chord_claim(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (claim, size, token, seconds) = (given.key(1)?, given.key(2)?, given.arg(1)?, whole(given.arg(2)?)?);
    let is_ours = if holds(keys, claim, token)? {
        expire("expire", Unit::Seconds, keys, claim, seconds)?
    } else if !keys.exists(claim) && keys.exists(size) {
        set_for(keys, claim, token, seconds)?;
        true
    } else {
        false
    };
    reply.int(is_ours.into());
    Ok(())
}

/// Whether keys with this prefix belong to the same application as its deadlines. Permissions are checked only for the keys that a
/// script declares, so it must reach no others.
fn is_sibling(deadlines: &[u8], prefix: &[u8]) -> bool {
    let stem = deadlines.strip_suffix(b"_deadlines");
    stem.is_some_and(|stem| stem.ends_with(b"_kombu.binding") && prefix.starts_with(stem))
}

fn double(text: &[u8]) -> Result<f64, Fail> {
    number::double(text).ok_or(Fail::text("ERR value is not a valid float"))
}

/// An integer that has passed through Lua's `tonumber`, so it may be written as `60.0`.
fn whole(text: &[u8]) -> Result<i64, Fail> {
    let number = number::double(text).filter(|number| number.fract() == 0.0);
    number.map(|number| number as i64).ok_or(Fail::NOT_AN_INTEGER)
}

/// As `SET` with `EX`.
fn set_for(keys: &mut Keys<'_, '_>, key: &[u8], value: &[u8], seconds: i64) -> Done {
    let deadline = expiry::deadline("set", Unit::Seconds, seconds.to_string().as_bytes(), keys.now())?;
    keys.set(key, value, Some(deadline));
    Ok(())
}

/// As `SADD`.
fn add_member(keys: &mut Keys<'_, '_>, key: &[u8], member: &[u8]) -> Done {
    if keys.read(key, Set)?.view().get(member).is_none() {
        keys.edit(key, Set)?.insert(Element::new(member));
        keys.event("sadd", key);
    }
    Ok(())
}

fn score_of(keys: &mut Keys<'_, '_>, key: &[u8], member: &[u8]) -> Result<Option<f64>, Fail> {
    Ok(keys.read(key, SortedSet)?.view().get(member).map(|element| element.score))
}

/// As `ZADD`.
fn add_scored(keys: &mut Keys<'_, '_>, key: &[u8], member: &[u8], score: f64) -> Done {
    if score_of(keys, key, member)? != Some(score) {
        keys.edit(key, SortedSet)?.insert(Element::scored(member, score));
        keys.event("zadd", key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_stays_within_the_prefix_of_its_key() {
        let deadlines = b"app:_kombu.binding_deadlines";
        assert!(
            is_sibling(deadlines, b"app:_kombu.binding.")
                && is_sibling(deadlines, b"app:_kombu.binding_permanent.")
        );
        assert!(!is_sibling(deadlines, b"other:_kombu.binding.") && !is_sibling(deadlines, b""));
        assert!(!is_sibling(b"app_deadlines", b"apple"));
    }
}
