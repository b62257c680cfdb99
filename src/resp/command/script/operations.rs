//! The operations of known scripts. `known` maps the texts of scripts to them.

pub mod celery;

use crate::resp::{
    command::{
        expiry::{self, Unit},
        keys::Keys,
        scan,
    },
    fail::{Done, Fail},
    glob,
    wire::{number, reply::Reply, request::Args},
};

/// The most keys that one script can delete: the limit of a transaction.
const MATCHING_MAX: usize = 10_000;

/// The implementation of a script.
pub type Operation = fn(&mut Keys<'_, '_>, Given<'_>, &mut Reply<'_>) -> Done;

/// The keys and arguments of a script.
#[derive(Clone, Copy, Debug)]
pub struct Given<'a> {
    /// `KEYS`.
    pub keys: Args<'a>,
    /// `ARGV`.
    pub argv: Args<'a>,
}

impl<'a> Given<'a> {
    /// `KEYS[n]`.
    fn key(self, n: usize) -> Result<&'a [u8], Fail> {
        self.keys.get(n - 1).ok_or(Fail::text("ERR the script needs more keys"))
    }

    /// `ARGV[n]`.
    fn arg(self, n: usize) -> Result<&'a [u8], Fail> {
        self.argv.get(n - 1).ok_or(Fail::text("ERR the script needs more arguments"))
    }

    fn number(self, n: usize) -> Result<i64, Fail> {
        number::integer(self.arg(n)?).ok_or(Fail::NOT_AN_INTEGER)
    }
}

fn holds(keys: &mut Keys<'_, '_>, key: &[u8], value: &[u8]) -> Result<bool, Fail> {
    Ok(keys.get(key)?.as_deref().is_some_and(|found| found == value))
}

pub fn delete_if_equal(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let deleted = holds(keys, given.key(1)?, given.arg(1)?)? && keys.delete(given.key(1)?);
    reply.int(deleted.into());
    Ok(())
}

pub fn expire_if_equal(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    expire_ours("pexpire", Unit::Millis, keys, given, reply)
}

pub fn expire_seconds_if_equal(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    expire_ours("expire", Unit::Seconds, keys, given, reply)
}

fn expire_ours(
    name: &str,
    unit: Unit,
    keys: &mut Keys<'_, '_>,
    given: Given<'_>,
    reply: &mut Reply<'_>,
) -> Done {
    let (key, number) = (given.key(1)?, given.number(2)?);
    let expires = holds(keys, key, given.arg(1)?)? && expire(name, unit, keys, key, number)?;
    reply.int(expires.into());
    Ok(())
}

/// As `EXPIRE` and `PEXPIRE`: a time that is not positive deletes the key.
fn expire(name: &str, unit: Unit, keys: &mut Keys<'_, '_>, key: &[u8], number: i64) -> Result<bool, Fail> {
    if number <= 0 {
        return Ok(keys.delete(key));
    }
    let deadline = expiry::deadline(name, unit, number.to_string().as_bytes(), keys.now())?;
    Ok(keys.expire(key, Some(deadline)))
}

/// As [`delete_if_equal`], but replies -1 if the key is absent.
pub fn delete_if_equal_or_tell(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    if keys.exists(given.key(1)?) {
        return delete_if_equal(keys, given, reply);
    }
    reply.int(-1);
    Ok(())
}

/// As [`expire_if_equal`], but takes the lock if it is free.
pub fn expire_if_equal_or_lock(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    if keys.exists(given.key(1)?) {
        return expire_if_equal(keys, given, reply);
    }
    hold(keys, given.key(1)?, given)?;
    reply.int(1);
    Ok(())
}

/// Locks a key. `ARGV[1]` is the token, `ARGV[2]` the lifetime of the lock in milliseconds.
fn hold(keys: &mut Keys<'_, '_>, key: &[u8], given: Given<'_>) -> Done {
    let deadline = expiry::deadline("set", Unit::Millis, given.arg(2)?, keys.now())?;
    keys.set(key, given.arg(1)?, Some(deadline));
    Ok(())
}

/// The reply of `SET` with `NX`.
pub fn lock(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    if keys.exists(given.key(1)?) {
        reply.nil();
    } else {
        hold(keys, given.key(1)?, given)?;
        reply.ok();
    }
    Ok(())
}

/// Locks all keys if all are free. Replies the number of keys, or 0.
pub fn lock_all(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let is_free = !given.keys.iter().any(|key| keys.exists(key));
    hold_all(is_free, keys, given, reply)
}

/// Extends the lock on all keys if all are held with this token. Replies the number of keys, or 0.
pub fn extend_all(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let mut is_ours = true;
    for key in given.keys.iter() {
        is_ours = is_ours && holds(keys, key, given.arg(1)?)?;
    }
    hold_all(is_ours, keys, given, reply)
}

fn hold_all(may: bool, keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    if may {
        given.keys.iter().try_for_each(|key| hold(keys, key, given))?;
    }
    reply.int(if may { given.keys.len() as i64 } else { 0 });
    Ok(())
}

/// Unlocks the keys that are held with this token. Replies their number.
pub fn unlock_all(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let mut count = 0;
    for key in given.keys.iter() {
        if holds(keys, key, given.arg(1)?)? && keys.delete(key) {
            count += 1;
        }
    }
    reply.int(count);
    Ok(())
}

/// Replies the remaining milliseconds of a lock; 0 if it is not held with this token, or has no deadline.
pub fn time_left_if_equal(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    let left = if holds(keys, key, given.arg(1)?)? { expiry::pttl_of(keys, key).max(0) } else { 0 };
    reply.int(left);
    Ok(())
}

/// The error that the scripts of aioredlock return.
const NOT_OURS: Fail = Fail::text("ERR ERROR");

pub fn lock_or_extend(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    if keys.exists(key) && !holds(keys, key, given.arg(1)?)? {
        return Err(NOT_OURS);
    }
    hold(keys, key, given)?;
    reply.ok();
    Ok(())
}

pub fn unlock_or_fail(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    if !keys.exists(key) {
        reply.ok();
    } else if holds(keys, key, given.arg(1)?)? {
        reply.int(keys.delete(key).into());
    } else {
        return Err(NOT_OURS);
    }
    Ok(())
}

/// Replies the remaining seconds of a lock, as `TTL`.
pub fn ttl_or_fail(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    if !holds(keys, key, given.arg(1)?)? {
        return Err(NOT_OURS);
    }
    let millis = expiry::pttl_of(keys, key);
    reply.int(if millis < 0 { millis } else { millis.saturating_add(500) / 1000 });
    Ok(())
}

/// If `ARGV[3]` is 0, the time is added to the remaining time. Else it replaces it.
pub fn extend_lock(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    let (more, adds) = (given.number(2)?, given.arg(3)? == b"0");
    let now = keys.now();
    let is_ours = holds(keys, key, given.arg(1)?)?;
    let Some(old) = keys.deadline(key).flatten().filter(|_| is_ours) else {
        reply.int(0);
        return Ok(());
    };
    let left = if adds { old.0.saturating_sub(now.0) as i64 } else { 0 };
    reply.int(expire("pexpire", Unit::Millis, keys, key, more.saturating_add(left))?.into());
    Ok(())
}

/// Deletes all keys that match a pattern, if one transaction can delete them. Keys that are added during the scan may stay.
pub fn delete_matching(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let pattern = scan::checked(given.key(1)?)?;
    let mut found = Vec::new();
    keys.tx.visit_keys(keys.namespace, |key| {
        found.extend(glob::matches(pattern, key).then(|| key.to_vec()));
        found.len() <= MATCHING_MAX
    });
    let found = Some(found).filter(|found| found.len() <= MATCHING_MAX);
    let Some(found) = found else {
        let what = format!("ERR too many keys match, max={MATCHING_MAX}: delete them with SCAN and UNLINK");
        return Err(Fail::Text(what.into()));
    };
    let deleted = found.iter().filter(|key| keys.delete(key)).count();
    reply.int(deleted as i64);
    Ok(())
}

/// Replies the status of `SETEX`, or nil if the key exists.
pub fn add_with_seconds(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let deadline = expiry::deadline("setex", Unit::Seconds, given.arg(2)?, keys.now())?;
    if keys.exists(given.key(1)?) {
        reply.nil();
    } else {
        keys.set(given.key(1)?, given.arg(1)?, Some(deadline));
        reply.ok();
    }
    Ok(())
}

pub fn add_if_present(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    if keys.exists(given.key(1)?) {
        reply.int(keys.add(given.key(1)?, given.number(1)?)?);
    } else {
        reply.nil();
    }
    Ok(())
}

/// A counter that begins to expire when it is created: `ARGV[1]` seconds, `ARGV[2]` to add.
pub fn count_in_window(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (seconds, amount) = (given.number(1)?, given.number(2)?);
    let count = keys.add(given.key(1)?, amount)?;
    if count == amount {
        expire("expire", Unit::Seconds, keys, given.key(1)?, seconds)?;
    }
    reply.int(count);
    Ok(())
}

/// As [`count_in_window`], with `ARGV[1]` to add and `ARGV[2]` seconds. Also replies the remaining milliseconds.
pub fn consume(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let key = given.key(1)?;
    let now = keys.now();
    let deadline = expiry::deadline("set", Unit::Seconds, given.arg(2)?, now)?;
    let points = given.number(1)?;
    let consumed = keys.add(key, points)?;
    let deadline = match keys.deadline(key).flatten() {
        Some(kept) => kept,
        None => {
            keys.expire(key, Some(deadline));
            deadline
        }
    };
    reply.array(2);
    reply.int(consumed);
    reply.int(deadline.0.saturating_sub(now.0) as i64);
    Ok(())
}

/// Advances a pair of windows of `span` milliseconds each: `KEYS[1]` is the previous one, `KEYS[2]` the current one. A window
/// expires after two spans. When its first span is over, it becomes the previous one, and a new one begins.
fn shift(keys: &mut Keys<'_, '_>, given: Given<'_>, span: i64) -> Done {
    let (previous, current) = (given.key(1)?, given.key(2)?);
    let left = expiry::pttl_of(keys, current);
    if left <= 0 || left >= span {
        return Ok(());
    }
    let (now, deadline) = (keys.now(), keys.deadline(current).flatten());
    if let Some(count) = keys.get(current)? {
        keys.set(previous, &count, deadline);
    }
    let millis = left.saturating_add(span).to_string();
    let deadline = expiry::deadline("set", Unit::Millis, millis.as_bytes(), now)?;
    keys.set(current, b"0", Some(deadline));
    Ok(())
}

fn span(given: Given<'_>, n: usize) -> Result<i64, Fail> {
    given.number(n)?.checked_mul(1000).filter(|span| *span > 0).ok_or_else(|| Fail::expire_time("set"))
}

fn count(keys: &mut Keys<'_, '_>, key: &[u8]) -> Result<i64, Fail> {
    let value = keys.get(key)?;
    value.map_or(Ok(0), |value| number::integer(&value).ok_or(Fail::NOT_AN_INTEGER))
}

/// Takes `ARGV[3]` units if the limit `ARGV[1]` allows it in a window of `ARGV[2]` seconds. Replies 1 or nil.
pub fn slide(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    let (limit, span, amount) = (given.number(1)?, span(given, 2)?, given.number(3)?);
    if amount > limit {
        reply.nil();
        return Ok(());
    }
    shift(keys, given, span)?;
    let (previous, current) = (given.key(1)?, given.key(2)?);
    // The count of the previous window is weighted with its remaining share.
    let share = i128::from(count(keys, previous)?) * i128::from(expiry::pttl_of(keys, previous).max(0));
    let used = share.div_euclid(i128::from(span)) + i128::from(count(keys, current)?);
    if used + i128::from(amount) > i128::from(limit) {
        reply.nil();
        return Ok(());
    }
    if keys.exists(current) {
        keys.add(current, amount)?;
    } else {
        let millis = span.saturating_mul(2).to_string();
        let deadline = expiry::deadline("set", Unit::Millis, millis.as_bytes(), keys.now())?;
        keys.set(current, amount.to_string().as_bytes(), Some(deadline));
    }
    reply.int(1);
    Ok(())
}

/// Replies the count and the remaining time of both windows. `ARGV[1]`: the length of a window in seconds.
pub fn windows(keys: &mut Keys<'_, '_>, given: Given<'_>, reply: &mut Reply<'_>) -> Done {
    shift(keys, given, span(given, 1)?)?;
    reply.array(4);
    for key in [given.key(1)?, given.key(2)?] {
        let value = keys.get(key)?;
        reply.bulk_or_nil(value.as_deref());
        let left = expiry::pttl_of(keys, key);
        reply.int(left);
    }
    Ok(())
}
