//! How far the time of the log is behind the system clock.
//!
//! A running server ignores a clock that is set forward, so its deadlines lag from then on. A startup at the system clock would shorten
//! every TTL by that lag. So the primary stores it in the configuration, where replicas and backups have it too.

use std::{iter, mem, ops::Range, sync::Arc, time::Duration};

use emberkeep_storage::UnixMillis;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{DATABASES, Node, Role, Status, error::Result};

/// A smaller change is not stored.
const CHANGE_MIN_MS: u64 = 2000;
/// A smaller lag is not worth an upgrade of the format, from which there is no way back.
const UPGRADE_MIN_MS: u64 = 60_000;
/// Older changes are forgotten.
const CHANGES_MAX: usize = 64;
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// After this time the members' clocks have been compared again.
const SET_SETTLES: Duration = Duration::from_secs(2);

/// The changes of the lag, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockLag(Vec<Change>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    /// A time of the log.
    since: u64,
    lag_ms: u64,
}

impl ClockLag {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn current(&self) -> Duration {
        Duration::from_millis(self.0.last().map_or(0, |change| change.lag_ms))
    }

    /// What the system clock showed at a time of the log.
    pub(crate) fn to_system(&self, at: UnixMillis) -> UnixMillis {
        let change = self.0.iter().rfind(|change| change.since <= at.0);
        UnixMillis(at.0.saturating_add(change.map_or(0, |change| change.lag_ms)))
    }

    /// The time of the log when the system clock last showed this, or else jumped over it.
    pub(crate) fn to_log(&self, at: UnixMillis) -> UnixMillis {
        let shown = self
            .periods()
            .filter_map(|(times, lag_ms)| at.0.checked_sub(lag_ms).filter(|at| times.contains(at)));
        shown.last().map_or_else(|| self.first_reached(at), UnixMillis)
    }

    /// The time of the log when the system clock first showed this, or jumped over it.
    pub(crate) fn first_reached(&self, at: UnixMillis) -> UnixMillis {
        let reached = self.periods().find_map(|(times, lag_ms)| {
            let at = at.0.saturating_sub(lag_ms);
            (at < times.end).then(|| at.max(times.start.saturating_sub(1)))
        });
        reached.map_or(at, UnixMillis)
    }

    /// The times of the log that share a lag, oldest first.
    fn periods(&self) -> impl Iterator<Item = (Range<u64>, u64)> {
        let changes = iter::once(&Change { since: 0, lag_ms: 0 }).chain(&self.0);
        let ends = self.0.iter().map(|change| change.since).chain([u64::MAX]);
        changes.zip(ends).map(|(change, end)| (change.since..end, change.lag_ms))
    }

    /// Adds a later copy of this history, which may have forgotten the oldest changes.
    pub(crate) fn merge(&mut self, later: &ClockLag) {
        let Some(first) = later.0.first() else { return };
        self.0.retain(|change| change.since < first.since);
        self.0.extend(&later.0);
    }

    fn push(&mut self, change: Change) {
        // Two tasks may store the same change, in either order.
        self.0.retain(|earlier| earlier.since < change.since);
        self.0.push(change);
        self.0.drain(..self.0.len().saturating_sub(CHANGES_MAX));
    }
}

impl Node {
    /// As it is stored.
    pub(crate) fn clock_lag(&self) -> ClockLag {
        self.document().map(|document| document.clock_lag).unwrap_or_default()
    }

    /// The lag in milliseconds, if this primary has to store it. In a set, a quorum's clocks must show the change.
    fn unstored_lag(&self) -> Option<u64> {
        if self.role() != Role::Primary || self.is_memory_only() {
            return None;
        }
        let skews = if self.engine.is_member() { self.set_view().quorum_skews? } else { Default::default() };
        let (moment, stored) = (self.engine.moment(), self.clock_lag().current().as_millis() as u64);
        let [least, most] =
            skews.map(|skew| skew.to_remote(moment.now()).0.saturating_sub(moment.engine_now().0));
        let lag_ms = stored.max(least).min(most);
        let is_needed =
            || self.is_upgraded() || (0..DATABASES).any(|db| self.count_timed(db).is_ok_and(|keys| keys > 0));
        (lag_ms.abs_diff(stored) >= CHANGE_MIN_MS && is_needed()).then_some(lag_ms)
    }

    /// Stores the lag if it has changed.
    ///
    /// # Errors
    /// `NeedsUpgrade`; those of a write.
    pub(crate) async fn store_clock_lag(&self) -> Result<()> {
        let wanted = || self.unstored_lag().filter(|lag_ms| self.is_upgraded() || *lag_ms >= UPGRADE_MIN_MS);
        let Some(mut lag_ms) = wanted() else { return Ok(()) };
        let since = self.engine.now().0;
        while self.engine.is_member() {
            sleep(SET_SETTLES).await;
            let Some(again) = wanted() else { return Ok(()) };
            if mem::replace(&mut lag_ms, again).abs_diff(again) < CHANGE_MIN_MS {
                break;
            }
        }
        self.upgrade_format().await?;
        let ((), barrier) = self.change_document(|document| {
            document.clock_lag.push(Change { since, lag_ms });
            Ok(())
        })?;
        self.wait_for(barrier).await?;
        tracing::info!(lag_ms, "the system clock has changed: TTLs stay as they are, also after a restart");
        Ok(())
    }

    /// Keeps the stored lag up to date. Never returns.
    pub(crate) async fn watch_clock(self: Arc<Self>) {
        let mut has_failed = false;
        loop {
            sleep(CHECK_EVERY).await;
            let stored = self.store_clock_lag().await;
            if let (Err(error), false) = (&stored, has_failed) {
                tracing::warn!("cannot store a change of the system clock: {error}");
            }
            has_failed = stored.is_err();
        }
    }

    pub(super) fn clock_check(&self) -> Option<(&'static str, Status, String)> {
        let what = "a change of the system clock is not stored yet, so a restart would change TTLs";
        let remedy = if self.is_upgraded() { "" } else { ": run `emberkeep cluster upgrade`" };
        self.unstored_lag().map(|lag_ms| ("clock", Status::Warn, format!("{what}{remedy}, lag_ms={lag_ms}")))
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::{
        Expiry, Write,
        sim::{clock::SimClock, disk::SimDisk},
    };

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const HOUR_MS: i64 = 3_600_000;

    async fn store(node: &Node) {
        let commit = async {
            loop {
                node.engine.step().unwrap();
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            stored = node.store_clock_lag() => stored.unwrap(),
            () = commit => {}
        }
    }

    #[tokio::test]
    async fn a_ttl_counts_the_downtime_and_no_change_of_the_clock_before_it() {
        let (mut disk, clock) = (SimDisk::new(), SimClock::new());
        let mut node = Node::simulated_with(&disk, Arc::new(clock.clone()));
        clock.jump_wall(HOUR_MS);
        store(&node).await;
        assert_eq!(node.format_version(), 1, "nothing expires");
        let write = Write { expiry: Expiry::In(30 * MINUTE), ..Write::new(b"v") };
        node.engine.put("session", write).unwrap().wait().unwrap();
        for (restarts, jump_ms) in (1..).zip([0, HOUR_MS, -2 * HOUR_MS]) {
            clock.jump_wall(jump_ms);
            assert!(node.clock_check().is_some());
            store(&node).await;
            assert!(node.clock_check().is_none());
            disk = disk.after_kill();
            clock.advance(MINUTE);
            node = Node::simulated_with(&disk, Arc::new(clock.clone()));
            let session = node.engine.get("session").wait().unwrap().expect("it has not expired");
            assert_eq!(session.deadline().unwrap().since(node.engine.now()), (30 - restarts) * MINUTE);
        }
    }

    #[tokio::test]
    async fn a_small_lag_keeps_the_way_back_to_the_last_release() {
        let clock = SimClock::new();
        let node = Node::simulated_with(&SimDisk::new(), Arc::new(clock.clone()));
        let write = Write { expiry: Expiry::In(MINUTE), ..Write::new(b"v") };
        node.engine.put("session", write).unwrap().wait().unwrap();
        clock.jump_wall(5000);
        store(&node).await;
        assert_eq!(node.format_version(), 1);
        assert!(node.clock_check().unwrap().2.contains("cluster upgrade"));
        node.upgrade_format().await.unwrap();
        store(&node).await;
        assert_eq!(node.clock_lag().current(), Duration::from_secs(5));
    }

    fn history(changes: &[(u64, u64)]) -> ClockLag {
        ClockLag(changes.iter().map(|&(since, lag_ms)| Change { since, lag_ms }).collect())
    }

    #[test]
    fn a_time_that_the_clock_has_shown_wins_over_a_later_jump_across_it() {
        let lag = history(&[(0, 1000), (500, 0), (510, 1000)]);
        assert_eq!(lag.to_log(UnixMillis(1200)).0, 200);
    }

    #[test]
    fn a_time_that_the_clock_has_shown_twice_was_first_reached_before_it_was_set_back() {
        let lag = history(&[(0, 1000), (500, 0)]);
        assert_eq!([lag.first_reached(UnixMillis(1200)).0, lag.to_log(UnixMillis(1200)).0], [200, 1200]);
    }

    #[test]
    fn a_merge_keeps_the_changes_that_the_server_has_forgotten() {
        let mut kept = history(&[(1, 10), (2, 20)]);
        kept.merge(&history(&[(2, 20), (3, 30)]));
        assert_eq!(kept, history(&[(1, 10), (2, 20), (3, 30)]));
    }

    #[test]
    fn a_time_that_the_clock_has_skipped_is_the_moment_before_the_jump() {
        let lag = history(&[(100, 50), (200, 20)]);
        assert_eq!([99, 100, 200].map(|at| lag.to_system(UnixMillis(at)).0), [99, 150, 220]);
        assert_eq!([10, 149, 150, 219, 220].map(|at| lag.to_log(UnixMillis(at)).0), [10, 99, 100, 169, 200]);
    }
}
