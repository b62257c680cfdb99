//! The difference between the system clocks of two machines.

use std::{fmt, time::Duration};

use emberkeep_storage::UnixMillis;

/// A smaller skew counts as none, so that synchronised machines exchange deadlines unchanged.
const IGNORED_MS: u64 = 100;

/// By how many milliseconds another clock is ahead of the local one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Skew(i64);

impl Skew {
    /// The nodes of a set or a cluster should not differ by more.
    pub(crate) const BETWEEN_NODES_MAX: Duration = Duration::from_secs(1);

    /// The smallest skew that explains a remote reading taken between two local ones. So a slow link shows none, and
    /// the error is at most the round trip.
    pub(crate) fn measure(asked: UnixMillis, remote: UnixMillis, answered: UnixMillis) -> Skew {
        let nearest = remote.max(asked).min(answered);
        let ahead_ms = remote.0.wrapping_sub(nearest.0).cast_signed();
        Skew(if ahead_ms.unsigned_abs() < IGNORED_MS { 0 } else { ahead_ms })
    }

    /// The local time at an instant of the other clock.
    pub(crate) fn to_local(self, remote: UnixMillis) -> UnixMillis {
        UnixMillis(remote.0.saturating_sub_signed(self.0))
    }

    /// The reverse of [`to_local`](Self::to_local).
    pub(crate) fn to_remote(self, local: UnixMillis) -> UnixMillis {
        UnixMillis(local.0.saturating_add_signed(self.0))
    }

    /// The absolute value of the skew.
    pub(crate) fn span(self) -> Duration {
        Duration::from_millis(self.0.unsigned_abs())
    }

    /// The words that complete "one clock is … another".
    pub(crate) fn direction(self) -> &'static str {
        if self.0 > 0 { "ahead of" } else { "behind" }
    }
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} s {}", self.span().as_secs_f64(), self.direction())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measured_skew_excludes_the_round_trip_time() {
        let of = |remote| Skew::measure(UnixMillis(5000), UnixMillis(remote), UnixMillis(8000));
        assert_eq!([3000, 4901, 6000, 8099, 8100].map(of), [-2000, 0, 0, 0, 100].map(Skew));
        assert_eq!(of(3000).to_local(UnixMillis(10)), UnixMillis(2010));
    }
}
