//! Repeatable randomness: splitmix64.

use std::ops::Range;

/// A source of numbers that are the same for the same seed.
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// From a seed.
    pub fn new(seed: u64) -> Random {
        Random(seed)
    }

    /// An independent source for part `n`.
    pub fn part(&mut self, n: u64) -> Random {
        Random(self.next() ^ n.wrapping_mul(0xD6E8_FEB8_6659_FD93))
    }

    /// The next number.
    #[expect(clippy::should_implement_trait, reason = "it never ends")]
    pub fn next(&mut self) -> u64 {
        emberkeep_storage::internal::random::splitmix64(&mut self.0)
    }

    /// A number from the range.
    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.next() % (range.end - range.start)
    }

    /// True `percent` times in a hundred.
    pub fn chance(&mut self, percent: u64) -> bool {
        self.within(0..100) < percent
    }
}
