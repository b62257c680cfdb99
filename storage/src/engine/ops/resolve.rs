//! Resolving: decides how a request changes a key in its current state.
//!
//! Pure functions. Their outcome is logged, so that replay needs no condition, no clock and no
//! arithmetic.

use std::time::Duration;

use crate::{
    clock::UnixMillis,
    engine::value::{
        Condition, DeleteOutcome, Entry, Expiry, Incr, IncrOutcome, PutOutcome, TouchOutcome, version_of,
    },
    format::op::{Key, Put},
    index::{
        apply::Change,
        blob::Blob,
        slab::Slot,
        stripe::{Lookup, Stripe},
    },
    limits::DEADLINE_MAX,
    lsn::Lsn,
};

/// The current state of a key.
#[derive(Clone, Debug)]
pub(crate) enum Current {
    /// A live entry.
    Live(LiveEntry),
    /// An entry whose deadline has passed, or that of each of its fields: no reader sees it, and no frame has removed it yet.
    Expired {
        /// Where it is.
        slot: Slot,
        /// The frame that set its deadline.
        lsn: Lsn,
    },
    /// No entry.
    Absent {
        /// Where its tombstone is, if it has one.
        lookup: Lookup,
        /// The frame that made it absent: its removal, or the last flush.
        lsn: Lsn,
    },
}

/// A live entry.
#[derive(Clone, Debug)]
pub(crate) struct LiveEntry {
    pub slot: Slot,
    pub blob: Blob,
    pub lsn: Lsn,
    pub deadline: Option<UnixMillis>,
}

impl Current {
    /// Looks the key up, if it is served here.
    #[inline(always)]
    pub(crate) fn of(stripe: &Stripe, hash: u64, key: Key<'_>, now: UnixMillis) -> Current {
        match stripe.serves(key) {
            true => Current::held(stripe, hash, key, now),
            false => Current::Absent { lookup: Lookup::Missing { hash }, lsn: Lsn::ELSEWHERE },
        }
    }

    /// Looks the key up, even if another data set serves it.
    #[inline(always)]
    pub(crate) fn held(stripe: &Stripe, hash: u64, key: Key<'_>, now: UnixMillis) -> Current {
        let lookup = stripe.look_up(hash, key);
        if stripe.is_loading() {
            return Current::Absent { lookup, lsn: Lsn::LOADING };
        }
        let Lookup::Found(slot) = lookup else { return Current::Absent { lookup, lsn: stripe.flushed_at() } };
        let view = stripe.view(slot);
        if view.is_tombstone {
            return Current::Absent { lookup, lsn: view.lsn };
        }
        if view.is_hidden(now) {
            return Current::Expired { slot, lsn: view.lsn };
        }
        Current::Live(LiveEntry { slot, blob: view.blob.clone(), lsn: view.lsn, deadline: view.deadline })
    }

    /// Where the key is in its stripe.
    pub(crate) fn lookup(&self) -> Lookup {
        match self {
            Current::Live(LiveEntry { slot, .. }) | Current::Expired { slot, .. } => Lookup::Found(*slot),
            Current::Absent { lookup, .. } => *lookup,
        }
    }

    /// The frame that an answer about the key depends on.
    pub(crate) fn rests_on(&self) -> Lsn {
        match self {
            Current::Live(LiveEntry { lsn, .. })
            | Current::Expired { lsn, .. }
            | Current::Absent { lsn, .. } => *lsn,
        }
    }

    /// The entry that a reader sees.
    #[inline]
    pub(crate) fn into_entry(self) -> Option<Entry> {
        match self {
            Current::Live(LiveEntry { blob, lsn, deadline, .. }) => Some(Entry::new(blob, lsn, deadline)),
            Current::Expired { .. } | Current::Absent { .. } => None,
        }
    }

    /// The live entry, if there is one.
    pub(crate) fn live(&self) -> Option<&LiveEntry> {
        match self {
            Current::Live(live) => Some(live),
            Current::Expired { .. } | Current::Absent { .. } => None,
        }
    }
}

impl LiveEntry {
    pub(crate) fn version(&self) -> u64 {
        version_of(&self.blob, self.lsn)
    }
}

/// Whether a write changes the key, and the outcome for its caller.
pub(crate) enum Decision<T> {
    /// The key changes.
    Write(Change, T),
    /// The key stays as it is.
    Keep(T),
}

/// When a write happens, and how long entries may live.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub now: UnixMillis,
    /// Lifetime of a value that is written without an expiry.
    pub default_ttl: Option<Duration>,
    /// Longest time from now to a deadline.
    pub max_age: Option<Duration>,
}

impl Times {
    /// The deadline of a value that is written.
    pub(crate) fn of_put(self, expiry: Expiry, kept: Option<UnixMillis>) -> Option<UnixMillis> {
        match (expiry, self.default_ttl) {
            (Expiry::Never, Some(usual)) => self.deadline(Expiry::In(usual), None),
            _ => self.deadline(expiry, kept),
        }
    }

    /// Converts an expiry to an absolute deadline of at most [`DEADLINE_MAX`], so that the log, the reply and
    /// the index hold the same value.
    pub(crate) fn deadline(self, expiry: Expiry, kept: Option<UnixMillis>) -> Option<UnixMillis> {
        let deadline = match expiry {
            Expiry::Never => None,
            Expiry::In(span) => Some(self.now.after(span)),
            Expiry::At(instant) => Some(instant),
            Expiry::Keep => kept,
        };
        let latest = self.max_age.map(|max| self.now.after(max));
        let deadline = match (deadline, latest) {
            (Some(deadline), Some(latest)) => Some(deadline.min(latest)),
            (deadline, latest) => deadline.or(latest),
        };
        deadline.map(|instant| instant.min(UnixMillis(DEADLINE_MAX)))
    }
}

#[inline]
pub(crate) fn put(
    current: Option<&LiveEntry>,
    blob: &Blob,
    expiry: Expiry,
    condition: Condition<'_>,
    times: Times,
) -> Decision<PutOutcome> {
    let version = current.map(LiveEntry::version);
    if !condition.holds(version) {
        return Decision::Keep(PutOutcome::Refused { current: version });
    }
    let deadline = times.of_put(expiry, current.and_then(|live| live.deadline));
    let outcome = if current.is_some() { PutOutcome::Replaced } else { PutOutcome::Created };
    Decision::Write(Change::Put(blob.clone(), deadline), outcome)
}

pub(crate) fn delete(current: Option<&LiveEntry>, condition: Condition<'_>) -> Decision<DeleteOutcome> {
    let Some(version) = current.map(LiveEntry::version) else {
        return Decision::Keep(DeleteOutcome::Absent);
    };
    if !condition.holds(Some(version)) {
        return Decision::Keep(DeleteOutcome::Refused { current: Some(version) });
    }
    Decision::Write(Change::Remove { evicted: false }, DeleteOutcome::Deleted)
}

pub(crate) fn touch(
    current: Option<&LiveEntry>,
    expiry: Expiry,
    condition: Condition<'_>,
    times: Times,
) -> Decision<TouchOutcome> {
    let Some(live) = current else { return Decision::Keep(TouchOutcome::Absent) };
    let version = Some(live.version());
    if !condition.holds(version) {
        return Decision::Keep(TouchOutcome::Refused { current: version });
    }
    let deadline = times.deadline(expiry, live.deadline);
    Decision::Write(Change::Touch(deadline), TouchOutcome::Touched { deadline })
}

pub(crate) fn incr(
    key: Key<'_>,
    current: Option<&LiveEntry>,
    by: i64,
    options: Incr,
    times: Times,
) -> Decision<IncrOutcome> {
    let Some(before) = current.map_or(Some(options.initial), |live| counter_of(&live.blob)) else {
        return Decision::Keep(IncrOutcome::NotAnInteger);
    };
    let Some(after) = before.checked_add(by) else { return Decision::Keep(IncrOutcome::Overflow) };
    let content_type = current.map_or(&[][..], |live| live.blob.content_type());
    let deadline = current.map_or_else(|| times.of_put(options.expiry, None), |live| live.deadline);
    let text = after.to_string();
    let put = Put {
        key,
        type_tag: 0,
        deadline: None,
        version: None,
        encoding: None,
        content_type,
        value: text.as_bytes(),
    };
    Decision::Write(Change::Put(Blob::new(&put), deadline), IncrOutcome::Value(after))
}

/// A counter is too short to be compressed or spilled.
fn counter_of(blob: &Blob) -> Option<i64> {
    if blob.encoding().is_some() || blob.is_cold() || blob.type_tag() != 0 {
        None
    } else {
        parse_counter(blob.value())
    }
}

/// Reads a counter: an optional minus and digits, nothing else, as it would be written.
fn parse_counter(value: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(value).ok()?;
    let number: i64 = text.parse().ok()?;
    // "+1", "007" and "-0" are texts, not counters.
    (number.to_string() == text).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Times = Times { now: UnixMillis(5000), default_ttl: None, max_age: None };

    #[test]
    fn a_deadline_beyond_the_latest_is_the_latest() {
        let latest = Some(UnixMillis(DEADLINE_MAX));
        assert_eq!(NOW.deadline(Expiry::In(Duration::MAX), None), latest);
        assert_eq!(NOW.deadline(Expiry::At(UnixMillis(u64::MAX)), None), latest);
        assert_eq!(NOW.deadline(Expiry::At(UnixMillis(7)), None), Some(UnixMillis(7)));
    }

    #[test]
    fn values_without_an_expiry_get_the_default_and_none_outlives_the_maximum() {
        let span = |secs| Expiry::In(Duration::from_secs(secs));
        let times = Times { default_ttl: Some(Duration::from_secs(60)), ..NOW };
        assert_eq!(times.of_put(Expiry::Never, None), Some(UnixMillis(65_000)));
        assert_eq!(times.of_put(span(90), None), Some(UnixMillis(95_000)));
        assert_eq!(times.deadline(Expiry::Never, None), None, "a removed expiry gets no default");
        let times = Times { max_age: Some(Duration::from_secs(30)), ..times };
        for expiry in [Expiry::Never, span(90), Expiry::At(UnixMillis(99_000))] {
            assert_eq!(times.of_put(expiry, None), Some(UnixMillis(35_000)));
            assert_eq!(times.deadline(expiry, None), Some(UnixMillis(35_000)));
        }
        assert_eq!(times.of_put(span(1), None), Some(UnixMillis(6000)));
    }

    #[test]
    fn a_counter_is_written_in_one_way_only() {
        assert_eq!(parse_counter(b"-42"), Some(-42));
        assert_eq!(parse_counter(i64::MIN.to_string().as_bytes()), Some(i64::MIN));
        for text in ["", "+1", "007", "-0", " 1", "1.0", "9223372036854775808", "x"] {
            assert_eq!(parse_counter(text.as_bytes()), None, "{text}");
        }
    }
}
