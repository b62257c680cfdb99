//! The times by which members judge each other. Most follow from the election timeout.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, sleep_until};

/// Interval of the leader's heartbeats. On a longer round trip, each is sent when the one before is answered.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);

/// After a quorum has acknowledged a message that was sent at some instant, no other member is elected for this long.
///
/// It is a constant because members may have different election timeouts.
pub(crate) const LEASE: Duration = Duration::from_millis(320);
/// A member supports no candidate for this long after a message of its leader, even if that is known to be gone. It is a quarter
/// longer than the lease, which leaves room for clocks that run at different speeds.
pub(crate) const PROMISE: Duration = Duration::from_millis(400);

/// Waits for up to a [`HEARTBEAT`]. All callers wake together, so an idle member wakes rarely.
pub(crate) async fn tick() {
    tick_after(Duration::ZERO).await;
}

/// Waits for about this long, until a [`tick`].
pub(crate) async fn ticks(span: Duration) {
    if span > HEARTBEAT / 2 {
        tick_after(span - HEARTBEAT / 2).await;
    }
}

async fn tick_after(pause: Duration) {
    static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);
    let (first, earliest) = (*FIRST, Instant::now() + pause);
    let past = (earliest - first).as_nanos() % HEARTBEAT.as_nanos();
    sleep_until(earliest + (HEARTBEAT - Duration::from_nanos(past as u64))).await;
}

/// The election timeout of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// A follower that has not heard its leader for this time grants votes, and soon campaigns. Also the timeout of a heartbeat
    /// and of a vote.
    pub election: Duration,
}

impl Timing {
    /// The range of `--election-timeout`.
    pub const ELECTION_MIN: Duration = Duration::from_millis(500);
    pub const ELECTION_MAX: Duration = Duration::from_secs(60);

    /// A follower waits a random part of this in addition, so that two rarely campaign together.
    pub fn jitter(self) -> Duration {
        self.election / 3
    }

    /// By this time every follower of a silent leader has campaigned.
    pub fn silence(self) -> Duration {
        self.election + self.jitter()
    }

    /// What has made no progress for this time is stuck.
    pub fn patience(self) -> Duration {
        2 * self.election
    }
}

impl Default for Timing {
    /// Tolerates a round trip of 700 ms, queues included, and replaces a silent primary in two seconds.
    fn default() -> Timing {
        Timing { election: Duration::from_millis(1500) }
    }
}
