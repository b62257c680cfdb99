//! How far the time of the log is behind the system clock.
//!
//! A running server ignores a clock that is set forward, so its deadlines lag from then on. A startup at the system clock would shorten
//! every TTL by that lag. So the primary stores it in the configuration, where replicas and backups have it too.

use std::{mem, sync::Arc, time::Duration};

use emberkeep_storage::{
    UnixMillis,
    internal::{Moment, Role},
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::ConfigStore;
use crate::{
    error::Result,
    node::report::{Check, Status},
};

/// A smaller change is not stored.
const CHANGE_MIN_MS: u64 = 2000;
const CHECK_EVERY: Duration = Duration::from_secs(1);
const FLUSH_DEADLINE: Duration = Duration::from_secs(3);
const FLUSH_POLL: Duration = Duration::from_millis(100);
/// After this time the members' clocks have been compared again.
const SET_SETTLES: Duration = Duration::from_secs(2);

/// The lag in milliseconds. The time of the log does not jump, so the latest lag converts all its times to the corrected clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockLag(u64);

impl ClockLag {
    pub(crate) fn is_zero(&self) -> bool {
        self.0 == 0
    }

    pub(crate) fn span(self) -> Duration {
        Duration::from_millis(self.0)
    }

    pub(crate) fn to_system(self, at: UnixMillis) -> UnixMillis {
        at.after(self.span())
    }

    pub(crate) fn to_log(self, at: UnixMillis) -> UnixMillis {
        UnixMillis(at.0.saturating_sub(self.0))
    }

    /// The part of the lag that is confirmed by a second clock, which is `ahead` of the log. The rest may be an error of the first.
    pub(crate) fn confirmed_by(self, ahead: Duration) -> ClockLag {
        match ahead.as_millis() as u64 {
            ..CHANGE_MIN_MS => ClockLag(0),
            ahead_ms => ClockLag(ahead_ms.min(self.0)),
        }
    }
}

impl ConfigStore {
    /// The stored lag.
    pub(crate) fn clock_lag(&self) -> ClockLag {
        self.document().map(|document| document.clock_lag).unwrap_or_default()
    }

    /// The lag in milliseconds, if this primary has to store it. In a set, a quorum's clocks must show the change.
    fn unstored_lag(&self) -> Option<u64> {
        if self.log.role() != Role::Primary || self.storage.is_memory_only() {
            return None;
        }
        let skews = if self.storage.engine.is_member() {
            self.log.set_view().quorum_skews?
        } else {
            Default::default()
        };
        let (moment, stored) = (self.storage.engine.moment(), self.clock_lag().0);
        let [least, most] =
            skews.map(|skew| skew.to_remote(moment.now()).0.saturating_sub(moment.engine_now().0));
        // The lag moves only as far as a whole quorum of clocks has moved.
        let lag_ms = stored.max(least).min(most);
        (lag_ms.abs_diff(stored) >= CHANGE_MIN_MS).then_some(lag_ms)
    }

    /// Stores the lag if it has changed.
    ///
    /// # Errors
    /// The errors of a write.
    pub(crate) async fn store_clock_lag(&self) -> Result<()> {
        let Some(mut lag_ms) = self.unstored_lag() else { return Ok(()) };
        while self.storage.engine.is_member() {
            sleep(SET_SETTLES).await;
            let Some(again) = self.unstored_lag() else { return Ok(()) };
            if mem::replace(&mut lag_ms, again).abs_diff(again) < CHANGE_MIN_MS {
                break;
            }
        }
        let ((), barrier) = self.change_document(|document| {
            document.clock_lag = ClockLag(lag_ms);
            Ok(())
        })?;
        self.log.wait_for(barrier).await?;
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

    /// Stores the lag at shutdown, because the operator may have just corrected the clock.
    pub(crate) async fn flush_clock_lag(&self) {
        if self.storage.engine.is_member()
            && self.log.role() != Role::Primary
            && !self.storage.is_memory_only()
        {
            // If all members stop at once, the primary needs this one for its quorum.
            timeout(FLUSH_DEADLINE, self.own_lag_stored()).await.ok();
            return;
        }
        // A set may lose its quorum meanwhile, and then knows of no change.
        let outdated = self.unstored_lag().map(|_| self.clock_lag());
        let stored = timeout(FLUSH_DEADLINE, self.store_clock_lag()).await;
        if !matches!(stored, Ok(Ok(()))) || outdated == Some(self.clock_lag()) {
            tracing::warn!("a change of the system clock is not stored, so the next startup may change TTLs");
        }
    }

    /// Waits until the stored lag covers this node's clock.
    async fn own_lag_stored(&self) {
        let is_ahead = |moment: Moment| {
            moment.now().0 >= self.clock_lag().to_system(moment.engine_now()).0 + CHANGE_MIN_MS
        };
        while is_ahead(self.storage.engine.moment()) {
            sleep(FLUSH_POLL).await;
        }
    }

    pub(in crate::node) fn clock_check(&self) -> Option<Check> {
        let what = "a change of the system clock is not stored yet, so a restart would change TTLs";
        let lag_ms = self.unstored_lag()?;
        Some(("clock", Status::Warn, format!("{what}, lag_ms={lag_ms}")))
    }
}

#[cfg(test)]
mod tests {
    use emberkeep_storage::{
        Expiry, Write,
        internal::sim::{clock::SimClock, disk::SimDisk},
    };

    use super::*;
    use crate::node::Node;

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
            stored = node.config().store_clock_lag() => stored.unwrap(),
            () = commit => {}
        }
    }

    #[tokio::test]
    async fn a_ttl_counts_the_downtime_and_no_change_of_the_clock_before_it() {
        let (mut disk, clock) = (SimDisk::new(), SimClock::new());
        let mut node = Node::simulated_with(&disk, Arc::new(clock.clone()));
        clock.jump_wall(HOUR_MS);
        store(&node).await;
        let write = Write { expiry: Expiry::In(30 * MINUTE), ..Write::new(b"v") };
        node.engine.put("session", write).unwrap().wait().unwrap();
        for (restarts, jump_ms) in (1..).zip([0, HOUR_MS, -2 * HOUR_MS]) {
            clock.jump_wall(jump_ms);
            assert_eq!(node.config().clock_check().is_some(), jump_ms != 0);
            store(&node).await;
            assert!(node.config().clock_check().is_none());
            disk = disk.after_kill();
            clock.advance(MINUTE);
            node = Node::simulated_with(&disk, Arc::new(clock.clone()));
            let session = node.engine.get("session").wait().unwrap().expect("it has not expired");
            assert_eq!(session.deadline().unwrap().since(node.engine.now()), (30 - restarts) * MINUTE);
        }
    }

    #[tokio::test]
    async fn a_lag_of_some_seconds_is_reported_until_it_is_stored() {
        let clock = SimClock::new();
        let node = Node::simulated_with(&SimDisk::new(), Arc::new(clock.clone()));
        let write = Write { expiry: Expiry::In(MINUTE), ..Write::new(b"v") };
        node.engine.put("session", write).unwrap().wait().unwrap();
        clock.jump_wall(5000);
        assert!(node.config().clock_check().is_some());
        store(&node).await;
        assert!(node.config().clock_check().is_none());
        assert_eq!(node.config().clock_lag().span(), Duration::from_secs(5));
    }

    #[test]
    fn a_second_clock_can_only_lower_a_lag() {
        let confirmed = |ahead_ms| ClockLag(9000).confirmed_by(Duration::from_millis(ahead_ms)).0;
        assert_eq!([40, 5000, 9040].map(confirmed), [0, 5000, 9000]);
    }
}
