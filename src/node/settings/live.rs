//! Changes settings while the server runs: all requested ones, or none.
//!
//! The memory limit and the eviction policy are stored with the data (`set_settings`). Other changes last until the next restart.

use std::{sync::Arc, time::Duration};

use emberkeep_storage::{Eviction, Scope, Settings};
use tracing::level_filters::LevelFilter;

use super::{LiveSettings, of_set::accept_excess};
use crate::node::{
    access::Caller,
    blocking::run_blocking,
    configuration::set_settings::Values,
    error::{Error, Result},
    storage::policy::Policy,
};

/// The settings to change. `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The eviction policy, with the standard scope.
    pub eviction: Option<Eviction>,
    /// Memory for entries, in bytes. `u64::MAX` is no limit.
    pub max_bytes: Option<u64>,
    /// Time between syncs, for a server that acknowledges writes before it syncs them.
    pub fsync_interval: Option<Duration>,
    /// Requests per second of each key, and of each address without one; 0 is no limit.
    pub rate_limit: Option<u32>,
    /// `off`, `error`, `warn`, `info`, `debug` or `trace`.
    pub log_level: Option<String>,
}

impl Change {
    /// Whether the request changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Change::default()
    }

    /// Takes out the settings that are stored with the data.
    fn take_stored(&mut self, scope: Scope) -> Values {
        let eviction = self.eviction.take().map(|eviction| Policy { eviction, scope }.name().to_owned());
        Values { max_bytes: self.max_bytes.take(), eviction, ..Values::default() }
    }
}

/// Sets the level of the log.
pub type SetLogLevel = fn(&str) -> Result<()>;

impl LiveSettings {
    /// Registers the function that sets the log level.
    pub fn on_log_level(&self, set: SetLogLevel) {
        self.set_log_level.get_or_init(|| set);
    }

    /// Changes settings.
    pub async fn change(self: &Arc<Self>, change: Change, by: &str) -> Result<()> {
        self.change_with(change, Scope::Standard, None, (by, None)).await
    }

    /// Changes settings like `LiveSettings::change`, with the scope of a new policy, and new letters of `notify-keyspace-events`. The
    /// primary of a set checks the `caller`.
    pub async fn change_with(
        self: &Arc<Self>,
        mut change: Change,
        scope: Scope,
        notifications: Option<String>,
        (by, caller): (&str, Option<Caller>),
    ) -> Result<()> {
        self.check_change(&change)?;
        let stored = change.take_stored(scope);
        // Applied first, because it can be refused.
        self.change_here(Change { fsync_interval: change.fsync_interval.take(), ..Change::default() }, by)
            .await?;
        // Outside a set, only inherited letters are stored: a restart would bring those back.
        let stores_letters = self.log.is_member() || self.inherited_letters().is_some();
        let stored = Values { notifications: notifications.clone().filter(|_| stores_letters), ..stored };
        self.change_stored(stored.clone(), caller).await.or_else(accept_excess)?;
        if stored != Values::default() {
            let Values { max_bytes, eviction: policy, notifications, .. } = stored;
            tracing::info!(target: "audit", policy, max_bytes, notifications, "settings were changed by={by}");
        }
        notifications
            .filter(|_| !self.log.is_member())
            .into_iter()
            .for_each(|letters| self.set_notifications(letters));
        self.change_here(change, by).await
    }

    /// Changes settings on this node only, until its restart. It ignores the eviction policy.
    pub async fn change_here(&self, change: Change, by: &str) -> Result<()> {
        self.check_change(&change)?;
        if change.is_empty() {
            return Ok(());
        }
        let Change { max_bytes, fsync_interval, rate_limit, log_level, .. } = change;
        if let Some(interval) = fsync_interval {
            // Applied first, because it can be refused.
            self.storage.engine.set_fsync_interval(interval).map_err(Error::from_engine)?;
        }
        let (interval_ms, level) =
            (fsync_interval.map(|interval| interval.as_millis() as u64), log_level.as_deref());
        tracing::info!(target: "audit", max_bytes, interval_ms, rate_limit, level, "settings were changed by={by}");
        if let (Some(level), Some(set)) = (&log_level, self.set_log_level.get()) {
            set(level)?;
        }
        if let Some(limit) = rate_limit {
            self.access.set_rate_limit(Some(limit).filter(|limit| *limit > 0));
        }
        let Some(max) = max_bytes else { return Ok(()) };
        let engine = self.storage.engine.clone();
        run_blocking(move || engine.set_max_bytes(max).map_err(Error::from_engine))
            .await
            .or_else(accept_excess)
    }

    /// Changes the resident limit of this node. `by`: the requester, for the log.
    ///
    /// # Errors
    /// `InvalidArgument` without a tier, and if the data that cannot spill does not fit.
    pub fn set_max_resident(&self, max_resident: u64, by: &str) -> Result<()> {
        self.storage.engine.set_max_resident(max_resident).map_err(Error::from_engine)?;
        tracing::info!(target: "audit", max_resident, "settings were changed by={by}");
        Ok(())
    }

    /// The time after which a change leads to a snapshot on the disk. `None`: there are no timed snapshots.
    pub fn checkpoint_interval(&self) -> Option<Duration> {
        self.storage.engine.checkpoint_interval().filter(|_| !self.storage.is_memory_only())
    }

    /// Changes the interval of timed snapshots on this node. `by`: the requester, for the log.
    pub fn set_checkpoint_interval(&self, interval: Option<Duration>, by: &str) {
        let checkpoint_interval_s = interval.map_or(0, |interval| interval.as_secs());
        tracing::info!(target: "audit", checkpoint_interval_s, "settings were changed by={by}");
        self.storage.engine.set_checkpoint_interval(interval);
    }

    pub fn check_change(&self, change: &Change) -> Result<()> {
        if change.eviction == Some(Eviction::Custom) {
            return Err(Error::invalid(
                "the eviction policy custom is only for programs that embed the engine",
            ));
        }
        if let Some(max) = change.max_bytes {
            let settings = Settings { max_bytes: Some(max), ..self.storage.settings().clone() };
            settings.validate().map_err(Error::from_engine)?;
        }
        match &change.log_level {
            Some(level) if level.parse::<LevelFilter>().is_err() => Err(Error::invalid(format!(
                "a log level is off, error, warn, info, debug or trace, got={level:?}"
            ))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_invalid_value_rejects_the_whole_change() {
        let live = LiveSettings::simulated();
        let right = Change {
            eviction: Some(Eviction::Lru),
            max_bytes: Some(1 << 20),
            rate_limit: Some(7),
            ..Change::default()
        };
        for wrong in [
            Change { max_bytes: Some(1), ..right.clone() },
            Change { log_level: Some("loud".into()), ..right.clone() },
            Change { eviction: Some(Eviction::Custom), ..right.clone() },
            // This node syncs before it acknowledges.
            Change { fsync_interval: Some(Duration::from_millis(50)), ..right.clone() },
        ] {
            live.change(wrong, "a test").await.unwrap_err();
            assert_eq!((live.storage.eviction(), live.access.rate_limit()), (Eviction::S3Fifo, None));
        }
        live.change(right, "a test").await.unwrap();
        assert_eq!((live.storage.eviction(), live.access.rate_limit()), (Eviction::Lru, Some(7)));
        assert_eq!(live.storage.stats().max_bytes, Some(1 << 20));
    }
}
