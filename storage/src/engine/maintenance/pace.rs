//! The rate limit of background work: a token bucket with almost no burst, so that work is spread
//! evenly.

use std::time::Duration;

use crate::{
    engine::core::{Background, Core},
    error::Result,
    sync::thread,
    wal::staging::Space,
};

/// Longest delay that is made up for: about the delay of a sleep.
const BURST: Duration = Duration::from_millis(5);
/// Longest sleep between two checks whether the engine is closed.
const SLEEP_MAX: Duration = Duration::from_millis(10);

/// Computes when the next piece of work may begin.
#[derive(Debug)]
struct Bucket {
    bytes_per_sec: u64,
    /// When the rate covers all work so far.
    paid_at: Duration,
}

impl Bucket {
    fn new(bytes_per_sec: u64, now: Duration) -> Bucket {
        Bucket { bytes_per_sec, paid_at: now }
    }

    /// Charges `bytes` and returns the time until which to wait.
    fn take(&mut self, bytes: u64, now: Duration) -> Duration {
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
        self.paid_at = self.paid_at.max(now.saturating_sub(BURST)) + cost;
        self.paid_at
    }
}

/// Limits background work to its bytes per second, unless a repair waits, and stops it when the engine is closed.
pub(crate) struct Pace<'a> {
    core: &'a Core,
    bucket: Bucket,
    /// Writes wait for a snapshot while space is short, and deletes for their reserve.
    is_snapshot: bool,
}

impl<'a> Pace<'a> {
    pub(crate) fn of_snapshot(core: &'a Core) -> Self {
        Pace::new(core, core.settings.checkpoint_bytes_per_sec, true)
    }

    /// The rate must not be zero.
    pub(crate) fn of_scrub(core: &'a Core) -> Self {
        Pace::new(core, core.settings.scrub_bytes_per_sec, false)
    }

    fn new(core: &'a Core, bytes_per_sec: u64, is_snapshot: bool) -> Self {
        Pace { core, bucket: Bucket::new(bytes_per_sec, core.timeline.monotonic()), is_snapshot }
    }

    /// Charges `bytes` and sleeps until the rate allows more. No lock may be held.
    ///
    /// # Errors
    /// `Halted` or `Closed`, soon after the engine is.
    pub(crate) fn spent(&mut self, bytes: u64) -> Result<()> {
        self.core.check_open()?;
        if self.is_snapshot {
            self.core.checkpointer.note_step();
        }
        let wal = &self.core.wal;
        let is_awaited = self.is_snapshot && (wal.space() == Space::Short || wal.reserve_awaits_snapshot());
        let is_urgent = is_awaited || self.core.has_damage();
        if bytes == 0 || is_urgent || self.core.background == Background::Manual {
            return Ok(());
        }
        let now = self.core.timeline.monotonic();
        // Counts the naps instead of reading the clock, which does not advance in a simulation.
        let mut left = self.bucket.take(bytes, now).saturating_sub(now);
        while !left.is_zero() {
            let nap = left.min(SLEEP_MAX);
            thread::sleep(nap);
            self.core.check_open()?;
            left -= nap;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn work_is_spread_evenly() {
        let mut bucket = Bucket::new(1_000_000, ms(100));
        for n in 1..=10 {
            // Each piece begins as soon as it may, and takes no time.
            let now = ms(100 + 10 * (n - 1));
            assert_eq!(bucket.take(10_000, now), ms(100 + 10 * n));
        }
    }

    #[test]
    fn one_large_piece_is_paid_for_in_full() {
        let mut bucket = Bucket::new(1_000_000, ms(0));
        assert_eq!(bucket.take(16_000_000, ms(0)), ms(16_000));
    }

    #[test]
    fn time_that_was_lost_is_not_made_up_for_in_a_burst() {
        let mut bucket = Bucket::new(1_000_000, ms(0));
        // The disk was away for a minute.
        let now = ms(60_000);
        assert_eq!(bucket.take(1_000, now), now - BURST + ms(1));
        assert_eq!(bucket.take(10_000, now), now - BURST + ms(11));
    }
}
