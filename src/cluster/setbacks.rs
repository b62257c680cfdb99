//! The moves that have failed lately, why, and when they may be tried again.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::placement::Map;

/// Both sets of a failed move rest for this time, so that a client can flush one after the other.
pub(super) const PAUSE: Duration = Duration::from_secs(2);
/// The maximum backoff before the same move is retried. The backoff doubles up to this.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(16);
/// A rebalance has failed when one of its moves has failed this often in a row.
const FAILURES_MAX: u32 = 4;

/// The numbers of the old and the new set of a move.
pub(super) type Pair = (u16, u16);

/// The recent failures of moves.
#[derive(Default)]
pub(super) struct Setbacks {
    /// How often in a row a move has failed, and when last.
    pub failures: BTreeMap<Pair, (u32, Instant)>,
    /// Why the last move to a set has failed. Other sets than the first know only their own.
    reasons: BTreeMap<u16, String>,
    /// No move has run for `UNDO_AFTER`, although one is due.
    pub is_idle: bool,
}

impl Setbacks {
    /// Cancels a move, and begins its backoff.
    pub(super) fn cancel(&mut self, map: &mut Map, id: u64) {
        if let Some(pair) = map.moves.get(&id).map(|listed| (listed.from, listed.to)) {
            self.failures.insert(pair, (self.count(pair) + 1, Instant::now()));
            map.end(id);
        }
    }

    pub(super) fn complete(&mut self, map: &mut Map, id: u64) {
        if let Some(listed) = map.moves.get(&id) {
            self.failures.remove(&(listed.from, listed.to));
            map.complete(id);
        }
    }

    /// Records why a set refuses a move. Withdrawing the reason ends the backoff. Returns whether it was withdrawn.
    pub(super) fn set_reason(&mut self, set: u16, why: Option<String>) -> bool {
        let is_withdrawn = self.reasons.remove(&set).is_some() && why.is_none();
        self.reasons.extend(why.map(|why| (set, why)));
        self.failures.retain(|(_, to), _| *to != set || !is_withdrawn);
        is_withdrawn
    }

    pub(super) fn reason(&self, set: u16) -> Option<String> {
        self.reasons.get(&set).cloned()
    }

    /// Whether the last move from some set to this one has failed.
    pub(super) fn has_failed_to(&self, set: u16) -> bool {
        self.failures.keys().any(|(_, to)| *to == set)
    }

    /// Whether retries do not help.
    pub(super) fn is_stuck(&self) -> bool {
        self.is_idle || self.failures.values().any(|(count, _)| *count >= FAILURES_MAX)
    }

    fn count(&self, pair: Pair) -> u32 {
        self.failures.get(&pair).map_or(0, |(count, _)| *count)
    }

    pub(super) fn is_resting(&self, set: u16) -> bool {
        self.failures.iter().any(|((from, to), (_, at))| [*from, *to].contains(&set) && at.elapsed() < PAUSE)
    }

    pub(super) fn in_backoff(&self) -> Vec<Pair> {
        let backoff = |count: u32| BACKOFF_MAX.min(PAUSE * 2_u32.saturating_pow(count - 1));
        let waiting = self.failures.iter().filter(|(_, (count, at))| at.elapsed() < backoff(*count));
        waiting.map(|(pair, _)| *pair).collect()
    }
}
