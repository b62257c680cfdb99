//! Checks the replies to clients against the model of a cache, key by key, over all rounds.
//!
//! A key's history is cut where no request is in flight: after the keys were read at a start, and at the end of each
//! server. Only the possible states of the key are carried over, so no piece grows with the number of rounds.

use std::{collections::HashMap, time::Duration};

use serde::Serialize;

use super::{
    history::{Call, KeyId, Outcome},
    linear::{self, Ending, Possible, Violation},
    model::{Model, State},
};

/// What kind of promise was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Broken {
    /// An acknowledged write was not there after a restart, or an older value was.
    Lost,
    /// A deleted or expired entry was there after a restart.
    Resurrected,
    /// The replies that clients got while the server ran are not linearizable.
    NotLinearizable,
    /// Bytes or a content type that no client wrote.
    WrongBytes,
    /// One version for two contents, or versions that go back.
    Version,
    /// A server did not start, did not stop, or reported its last stop wrongly.
    Server,
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind.
    pub kind: Broken,
    /// The key, as its number in the run; `None` if it is not about one.
    pub key: Option<u32>,
    /// The description.
    pub text: String,
}

/// Which piece of a history is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    /// The keys were read, each once, before anything else.
    Start,
    /// The load, until the server's end.
    Load(Ending),
}

/// What is known about all keys.
#[derive(Debug)]
pub(super) struct Judge {
    keys: Vec<KeyHistory>,
}

#[derive(Debug)]
struct KeyHistory {
    model: Model,
    possible: Vec<Possible>,
}

/// The result of one piece.
#[derive(Debug, Default)]
pub(super) struct Judged {
    pub(super) broken: Vec<Finding>,
    /// Keys with more possibilities than can be followed.
    pub(super) undecided: Vec<KeyId>,
    /// Keys that must have had a value, and were absent because the cache evicts.
    pub(super) evicted: u64,
}

impl Judge {
    /// `one_clock`: one server reports all deadlines.
    pub(super) fn new(keys: u32, evicts: bool, one_clock: bool) -> Judge {
        let history = || KeyHistory {
            model: Model::new(evicts, one_clock),
            possible: vec![Possible::known(State::Absent)],
        };
        Judge { keys: (0..keys).map(|_| history()).collect() }
    }

    /// Judges requests and replies in one piece of one server's run. `gated`: the server returns only data that no
    /// kill can undo.
    pub(super) fn judge(&mut self, calls: &[Call], piece: Piece, gated: bool, drift: Duration) -> Judged {
        let mut by_key: HashMap<KeyId, Vec<Call>> = HashMap::new();
        for call in calls {
            by_key.entry(call.key).or_default().push(*call);
        }
        let mut judged = Judged::default();
        for (key, history) in (0..).zip(&mut self.keys) {
            let calls = by_key.remove(&key).unwrap_or_default();
            judged.evicted += u64::from(piece == Piece::Start && history.was_evicted(&calls));
            history.model.drift = drift.max(history.model.drift);
            history.judge(key, &calls, piece, gated, &mut judged);
        }
        judged
    }
}

impl KeyHistory {
    fn judge(&mut self, key: KeyId, calls: &[Call], piece: Piece, gated: bool, judged: &mut Judged) {
        if let Err(text) = self.model.learn(calls) {
            judged.broken.push(Finding { kind: Broken::Version, key: Some(key), text });
            return;
        }
        let ending = match piece {
            Piece::Start => Ending::Running,
            Piece::Load(ending) => ending,
        };
        match linear::check(&self.model, gated, &self.possible, calls, ending) {
            Ok(possible) => {
                self.possible = possible;
                let states = self.possible.iter().flat_map(|p| p.fallback.iter().chain([&p.now]));
                let states: Vec<State> = states.copied().collect();
                self.model.forget_all_but(&states);
            }
            Err(Violation::Undecided) => judged.undecided.push(key),
            Err(Violation::At { call, possible }) => {
                judged.broken.push(finding(key, &calls[call], &possible, piece));
            }
        }
    }

    fn was_evicted(&self, calls: &[Call]) -> bool {
        let lasting = |possible: &Possible| matches!(possible.now, State::Holds { lease: None, .. });
        self.model.evicts
            && self.possible.iter().all(lasting)
            && calls.iter().any(|call| call.outcome == Outcome::Absent)
    }
}

fn finding(key: KeyId, call: &Call, possible: &[State], piece: Piece) -> Finding {
    let nothing_expected = possible.iter().all(|state| *state == State::Absent);
    let kind = match (piece, call.outcome) {
        (Piece::Load(_), _) => Broken::NotLinearizable,
        (Piece::Start, Outcome::Found { .. }) if nothing_expected => Broken::Resurrected,
        (Piece::Start, _) => Broken::Lost,
    };
    let has_value = |state: &State| match (state, call.outcome) {
        (State::Holds { write: held, .. }, Outcome::Found { write, .. }) => *held == write,
        _ => false,
    };
    let mut text = format!("{:?} got {:?}, but the key can only hold {possible:?}", call.ask, call.outcome);
    if possible.iter().any(has_value) {
        text += ": the value is right, but its deadline is wrong or has passed";
    }
    Finding { kind, key: Some(key), text }
}

#[cfg(test)]
mod tests;
