//! Decides how fast clients may write to moving slots, so that the move catches up. Pure: no clock, no network.
//!
//! The length of a request says little about the bytes that it makes the move send: values are compressed, and a short script can
//! write much. So both rates are measured in the cost of requests. The position in the log says which requests the move has sent.

use std::{collections::VecDeque, time::Duration};

use super::message::NEARLY;

/// The rate changes at most once in this time.
const WINDOW: Duration = Duration::from_millis(500);
/// While the entries are copied, the writers may get this far ahead of the copy. The log keeps all that they write.
const LEAD_MAX: u64 = 4 << 20;
/// The minimum rate, in bytes per second.
const RATE_MIN: f64 = 64.0;

/// The state of a move after one of its pieces.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The time since the move began.
    pub at: Duration,
    pub piece_len: usize,
    /// The cost of all writes so far, and the last LSN of the log.
    pub admitted: u64,
    pub appended: u64,
    /// The LSN that the move has read. `None`: the move still copies the entries.
    pub followed: Option<u64>,
}

/// The counters of a move at one moment.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    at: Duration,
    piece_bytes: u64,
    admitted: u64,
    /// The part of `admitted` that was sent. `None` while the entries are copied.
    sent: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Pace {
    /// LSNs with the cost of the writes up to them. Only the first may have been read.
    marks: VecDeque<(u64, u64)>,
    now: Totals,
    window: Totals,
    /// A piece of this window was short enough for the freeze.
    has_caught_up: bool,
    rate: Option<f64>,
}

impl Pace {
    /// Creates the pace for a move that follows the log from this LSN on.
    pub(super) fn new(lsn: u64) -> Pace {
        let (now, window) = Default::default();
        Pace { marks: [(lsn, 0)].into(), now, window, has_caught_up: false, rate: None }
    }

    /// Returns the limit for the writers, in bytes per second.
    pub(super) fn note(
        &mut self,
        Sample { at, piece_len, admitted, appended, followed }: Sample,
    ) -> Option<f64> {
        let admitted = admitted.max(self.now.admitted);
        self.marks.push_back((appended, admitted));
        let sent = followed.map(|lsn| self.cost_up_to(lsn));
        self.now = Totals { at, piece_bytes: self.now.piece_bytes + piece_len as u64, admitted, sent };
        self.has_caught_up |= piece_len < NEARLY;
        if sent.is_some() != self.window.sent.is_some() {
            self.window = self.now;
        } else if at >= self.window.at + WINDOW {
            self.rate = self.next_rate().map(|rate| rate.max(RATE_MIN));
            (self.window, self.has_caught_up) = (self.now, false);
        }
        self.rate
    }

    /// Estimates the bytes that are left, if the entries of the move have `entry_bytes`.
    pub(super) fn bytes_left(&self, entry_bytes: u64) -> u64 {
        match self.now.sent {
            None => entry_bytes.saturating_sub(self.now.piece_bytes).saturating_add(self.now.admitted),
            Some(sent) => self.now.admitted.saturating_sub(sent),
        }
    }

    fn next_rate(&self) -> Option<f64> {
        let (now, before) = (self.now, self.window);
        let per_second =
            |from: u64, to: u64| to.saturating_sub(from) as f64 / (now.at - before.at).as_secs_f64();
        let Some((from, to)) = before.sent.zip(now.sent) else {
            return (now.admitted > now.piece_bytes + LEAD_MAX)
                .then(|| per_second(before.piece_bytes, now.piece_bytes));
        };
        let (admitted, sent) = (per_second(before.admitted, now.admitted), per_second(from, to));
        match self.rate {
            // The move waits for something else.
            rate if self.has_caught_up => rate.filter(|rate| admitted > rate / 4.0).map(|rate| rate * 2.0),
            // One large entry is on its way.
            rate if from == to => rate,
            None if admitted <= sent / 2.0 => None,
            // The second bound keeps one slow sync from stopping the writers.
            _ => Some(f64::max(sent / 2.0, admitted / 4.0)),
        }
    }

    /// Interpolates between the two marks around an LSN.
    fn cost_up_to(&mut self, lsn: u64) -> u64 {
        while self.marks.get(1).is_some_and(|(next, _)| *next <= lsn) {
            self.marks.pop_front();
        }
        let (from, cost) = self.marks[0];
        let Some(&(to, more)) = self.marks.get(1).filter(|_| lsn > from) else { return cost };
        cost + ((more - cost) as f64 * (lsn - from) as f64 / (to - from) as f64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::message::PIECE_LEN;

    /// Moves 10 MB with one piece per 100 ms, while clients offer this many writes per second. Each costs 1,000, and makes the move
    /// send `len` bytes. Returns the seconds until the freeze, and whether the writers were slowed.
    fn run(offered: f64, len: f64) -> (u32, bool) {
        let (mut pace, mut allowed, mut was_slowed) = (Pace::new(0), offered, false);
        let (mut written, mut sent) = (0.0, -1e7 / len);
        for round in 1..10_000 {
            written += allowed / 10.0;
            let piece = f64::min(PIECE_LEN as f64, (written - sent) * len);
            sent += piece / len;
            if piece < NEARLY as f64 {
                return (round / 10, was_slowed);
            }
            let rate = pace.note(Sample {
                at: Duration::from_millis(100) * round,
                piece_len: piece as usize,
                admitted: written as u64 * 1000,
                appended: written as u64,
                followed: (sent >= 0.0).then_some(sent as u64),
            });
            allowed = rate.map_or(offered, |rate| offered.min(rate / 1000.0));
            was_slowed |= rate.is_some();
        }
        panic!("the move does not catch up");
    }

    #[test]
    fn a_move_catches_up_at_any_write_amplification_and_slows_only_faster_writers() {
        for (offered, len) in [(2000.0, 1000.0), (20_000.0, 1000.0), (100_000.0, 100.0), (50.0, 100_000.0)] {
            let (seconds, was_slowed) = run(offered, len);
            assert!(was_slowed && seconds < 30, "offered={offered} len={len} seconds={seconds}");
        }
        assert!(!run(500.0, 1000.0).1);
    }
}
