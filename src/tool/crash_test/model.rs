//! The model of one key of a cache: the states that can follow from a state and an operation with its outcome. Pure
//! functions, without servers and disks.
//!
//! Clocks differ, so an entry expires within a span of time: it may be present until the end of the span, and absent
//! from its beginning on. A cache that evicts may lose any entry at any time, but a lost entry does not come back,
//! and an outdated value is always wrong.

use std::{collections::HashMap, time::Duration};

use super::{
    clock::Moment,
    history::{Ask, Call, Condition, Lifetime, Outcome, WriteId},
};

/// How far the server's clock may be from ours, beyond what was measured.
const SLACK: Duration = Duration::from_millis(300);
/// The clock slack of a new primary: it continues the time of the last one, which it received over a bad network.
const SET_SLACK: Duration = Duration::from_secs(1);

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    Absent,
    /// The value of `write`. It expires with the TTL of the write `lease`, or never.
    Holds {
        write: WriteId,
        lease: Option<WriteId>,
    },
}

/// What is known about the writes of one key, and how it is judged.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// Measured difference between the clocks.
    pub(crate) drift: Duration,
    /// The cache may evict any entry at any time.
    pub(crate) evicts: bool,
    /// The reported deadline of an entry does not change. In a replica set it may: each new primary converts it with
    /// its own clocks.
    one_clock: bool,
    writes: HashMap<WriteId, KeyVersions>,
    by_version: HashMap<u64, WriteId>,
}

#[derive(Clone, Copy, Debug, Default)]
struct KeyVersions {
    version: Option<u64>,
    /// The earliest and the latest moment of its expiry, if it expires.
    expires: Option<(Moment, Moment)>,
}

/// States that can follow: none, one, or two.
pub(crate) type Next = [Option<State>; 2];

impl Model {
    pub(crate) fn new(evicts: bool, one_clock: bool) -> Model {
        Model { evicts, one_clock, ..Model::default() }
    }

    /// Learns versions and deadlines from these calls.
    ///
    /// # Errors
    /// A description, if they contradict each other or earlier calls.
    pub(crate) fn learn(&mut self, calls: &[Call]) -> Result<(), String> {
        for call in calls {
            if let Ask::Put { write, lifetime: Lifetime::Ttl(ttl), .. } = call.ask {
                let ttl = ttl.as_micros() as u64;
                let known = self.writes.entry(write).or_default();
                known.expires = Some((call.asked + ttl, call.answered.saturating_add(ttl)));
            }
        }
        for call in calls {
            match (call.ask, call.outcome) {
                (Ask::Put { write, lifetime, .. }, Outcome::Done { version, expires_at, .. }) => {
                    self.learn_version(write, version)?;
                    if let (Lifetime::Ttl(_), Some(ms), true) = (lifetime, expires_at, self.one_clock) {
                        self.learn_deadline(write, ms.saturating_mul(1000));
                    }
                }
                (_, Outcome::Found { write, version, .. }) => self.learn_version(write, version)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn learn_version(&mut self, write: WriteId, version: u64) -> Result<(), String> {
        let known = self.writes.entry(write).or_default().version.get_or_insert(version);
        if *known != version {
            return Err(format!("write {write} has two versions, {known} and {version}"));
        }
        match *self.by_version.entry(version).or_insert(write) {
            same if same == write => Ok(()),
            other => Err(format!("version {version} belongs to two writes, {other} and {write}")),
        }
    }

    /// Notes the deadline of a reply if it is plausible. If not, a later reply with it is wrong.
    fn learn_deadline(&mut self, write: WriteId, told: Moment) {
        let slack = self.slack();
        let Some(KeyVersions { expires: Some((first, last)), .. }) = self.writes.get_mut(&write) else {
            return;
        };
        if told.saturating_add(slack) >= *first && told <= last.saturating_add(slack) {
            (*first, *last) = (told, told);
        }
    }

    /// Forgets all writes but those that a key may still hold.
    pub(crate) fn forget_all_but(&mut self, states: &[State]) {
        let held = |wanted: WriteId| {
            states.iter().any(|state| match *state {
                State::Absent => false,
                State::Holds { write, lease } => write == wanted || lease == Some(wanted),
            })
        };
        self.writes.retain(|write, _| held(*write));
        self.by_version.retain(|_, write| held(*write));
    }

    /// The states that can follow if `call`, with its outcome, happens in `state`. None: that outcome is impossible.
    /// An unknown outcome counts as happened here; the caller considers the other case.
    pub(crate) fn next(&self, state: State, call: &Call) -> Next {
        match call.ask {
            Ask::Get => only(self.after_get(state, call)),
            Ask::Delete { condition } => only(self.after_delete(state, call, condition)),
            Ask::Put { write, condition, lifetime } => {
                self.after_put(state, call, write, condition, lifetime)
            }
        }
    }

    fn after_get(&self, state: State, call: &Call) -> Option<State> {
        match call.outcome {
            Outcome::Found { write, expires_at, .. } => {
                let State::Holds { write: held, lease } = state else { return None };
                let right =
                    held == write && self.may_be_there(state, call) && self.expires(lease, expires_at);
                right.then_some(state)
            }
            Outcome::Absent => self.may_be_absent(state, call).then_some(State::Absent),
            _ => None,
        }
    }

    fn after_delete(&self, state: State, call: &Call, condition: Condition) -> Option<State> {
        match call.outcome {
            Outcome::Done { .. } | Outcome::Unknown => {
                let was_there = self.may_be_there(state, call) && self.may_hold(condition, state, call);
                was_there.then_some(State::Absent)
            }
            Outcome::Absent => self.may_be_absent(state, call).then_some(State::Absent),
            Outcome::Refused { current } => self.after_refusal(state, call, condition, current),
            Outcome::Found { .. } => None,
        }
    }

    fn after_put(
        &self,
        state: State,
        call: &Call,
        write: WriteId,
        condition: Condition,
        lifetime: Lifetime,
    ) -> Next {
        let (created, told) = match call.outcome {
            // The server looks up a kept deadline after the write, and leaves it out if another write came first.
            Outcome::Done { created, expires_at: None, .. } if lifetime == Lifetime::Keep => (created, None),
            Outcome::Done { created, expires_at, .. } => (created, Some(expires_at)),
            Outcome::Unknown => (None, None),
            Outcome::Refused { current } => return only(self.after_refusal(state, call, condition, current)),
            _ => return [None; 2],
        };
        let lease = |replaced: Option<WriteId>| match lifetime {
            Lifetime::Forever => None,
            Lifetime::Ttl(_) => Some(write),
            Lifetime::Keep => replaced,
        };
        let after = |lease| {
            let right = told.is_none_or(|told| self.expires(lease, told));
            right.then_some(State::Holds { write, lease })
        };
        let absent_before = created != Some(false)
            && self.may_be_absent(state, call)
            && !matches!(condition, Condition::Is(_));
        let there_before =
            created != Some(true) && self.may_be_there(state, call) && self.matches_one(condition, state);
        let replaced = match state {
            State::Holds { lease, .. } => lease,
            State::Absent => None,
        };
        [
            absent_before.then(|| after(lease(None))).flatten(),
            there_before.then(|| after(lease(replaced))).flatten(),
        ]
    }

    /// A refused condition reveals the current version.
    fn after_refusal(
        &self,
        state: State,
        call: &Call,
        condition: Condition,
        current: Option<u64>,
    ) -> Option<State> {
        match (current, condition) {
            (_, Condition::Always) | (None, Condition::Absent) => None,
            (None, Condition::Is(_)) => self.may_be_absent(state, call).then_some(State::Absent),
            (Some(version), Condition::Is(wanted)) if version == wanted => None,
            (Some(version), _) => {
                (self.may_be_there(state, call) && self.is_version(state, version)).then_some(state)
            }
        }
    }

    fn may_hold(&self, condition: Condition, state: State, call: &Call) -> bool {
        match condition {
            Condition::Absent => self.may_be_absent(state, call),
            _ => self.matches_one(condition, state),
        }
    }

    /// Whether the condition lets an existing entry be written.
    fn matches_one(&self, condition: Condition, state: State) -> bool {
        match condition {
            Condition::Always => true,
            Condition::Absent => false,
            Condition::Is(version) => self.is_version(state, version),
        }
    }

    /// The version of a write without a reply is unknown until a client reads it: it may be any that belongs to no
    /// other write.
    fn is_version(&self, state: State, version: u64) -> bool {
        let State::Holds { write, .. } = state else { return false };
        match self.writes.get(&write).and_then(|known| known.version) {
            Some(known) => known == version,
            None => !self.by_version.contains_key(&version),
        }
    }

    fn may_be_there(&self, state: State, call: &Call) -> bool {
        match state {
            State::Absent => false,
            State::Holds { lease, .. } => {
                self.span(lease).is_none_or(|(_, last)| call.asked <= last.saturating_add(self.slack()))
            }
        }
    }

    fn may_be_absent(&self, state: State, call: &Call) -> bool {
        match state {
            State::Absent => true,
            State::Holds { .. } if self.evicts => true,
            State::Holds { lease, .. } => {
                self.span(lease).is_some_and(|(first, _)| call.answered.saturating_add(self.slack()) >= first)
            }
        }
    }

    /// Whether a reported deadline, in milliseconds, is that of `lease`.
    fn expires(&self, lease: Option<WriteId>, told: Option<u64>) -> bool {
        match (lease.map(|_| self.span(lease)), told) {
            (None, None) => true,
            (Some(Some((first, last))), Some(ms)) => {
                let told = ms.saturating_mul(1000);
                // A known deadline does not change.
                let slack = if first == last { 0 } else { self.slack() };
                told.saturating_add(slack) >= first && told <= last.saturating_add(slack)
            }
            _ => false,
        }
    }

    fn span(&self, lease: Option<WriteId>) -> Option<(Moment, Moment)> {
        self.writes.get(&lease?)?.expires
    }

    fn slack(&self) -> Moment {
        let slack = if self.one_clock { SLACK } else { SET_SLACK };
        (slack + self.drift).as_micros() as u64
    }
}

fn only(state: Option<State>) -> Next {
    [state, None]
}
