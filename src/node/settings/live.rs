//! Changes settings while the server runs: all requested ones, or none.
//!
//! Changes last until the next restart. Then the flags, the environment and the configuration file apply again. The exception
//! are the settings of a replica set (`set_settings`).

use std::time::Duration;

use emberkeep_storage::{Eviction, Scope, Settings};
use tracing::level_filters::LevelFilter;

use super::LiveSettings;
use crate::node::{
    access::Caller,
    blocking::run_blocking,
    configuration::set_settings::Values,
    error::{Code, Error, Result},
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

    /// Takes out the settings that belong to a replica set.
    pub(crate) fn take_shared(&mut self, scope: Scope) -> Values {
        let eviction = self.eviction.take().map(|eviction| Policy { eviction, scope }.name().to_owned());
        Values { max_bytes: self.max_bytes.take(), eviction, notifications: None }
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
    pub async fn change(&self, change: Change, by: &str) -> Result<()> {
        self.change_with(change, Scope::Standard, None, (by, None)).await
    }

    /// Changes settings like `LiveSettings::change`, with the scope of a new policy, and new letters of `notify-keyspace-events`. The
    /// primary of a set checks the `caller`.
    pub async fn change_with(
        &self,
        change: Change,
        scope: Scope,
        notifications: Option<String>,
        (by, caller): (&str, Option<Caller>),
    ) -> Result<()> {
        self.check_change(&change)?;
        let mut rest = change.clone();
        let shared = Values { notifications: notifications.clone(), ..rest.take_shared(scope) };
        // A member syncs every write, so this change is refused below.
        let stored = if change.fsync_interval.is_some() {
            Ok(false)
        } else {
            self.change_set(shared.clone(), caller).await
        };
        match stored {
            Ok(false) => {
                self.change_here(change, scope, by).await?;
                notifications.into_iter().for_each(|letters| self.set_notifications(letters));
                self.replace_inherited(shared).await
            }
            Err(error) if error.code() != Code::CacheFull => Err(error),
            _ => {
                let Values { max_bytes, eviction: policy, notifications } = shared;
                tracing::info!(target: "audit", policy, max_bytes, notifications, "settings of the set were changed by={by}");
                self.change_here(rest, scope, by).await
            }
        }
    }

    /// As [`change_with`](Self::change_with), but on this node only.
    pub async fn change_here(&self, change: Change, scope: Scope, by: &str) -> Result<()> {
        self.check_change(&change)?;
        if change.is_empty() {
            return Ok(());
        }
        let Change { eviction, max_bytes, fsync_interval, rate_limit, log_level } = change;
        if let Some(interval) = fsync_interval {
            // Applied first, because it can be refused.
            self.storage.engine.set_fsync_interval(interval).map_err(Error::from_engine)?;
        }
        let eviction = eviction.map(|eviction| Policy { eviction, scope });
        let (policy, level) = (eviction.map(Policy::name), log_level.as_deref());
        let interval_ms = fsync_interval.map(|interval| interval.as_millis() as u64);
        tracing::info!(target: "audit", policy, max_bytes, interval_ms, rate_limit, level, "settings were changed by={by}");
        if let (Some(level), Some(set)) = (&log_level, self.set_log_level.get()) {
            set(level)?;
        }
        if let Some(limit) = rate_limit {
            self.access.set_rate_limit(Some(limit).filter(|limit| *limit > 0));
        }
        if let Some(eviction) = eviction {
            self.storage.set_policy(eviction).await?;
        }
        if let Some(max) = max_bytes {
            let engine = self.storage.engine.clone();
            match run_blocking(move || engine.set_max_bytes(max).map_err(Error::from_engine)).await {
                // The limit applies, and health says that the cache is full.
                Err(error) if error.code() == Code::CacheFull => {}
                evicted => evicted?,
            }
        }
        Ok(())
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
            // A set stores a limit together with the flag that it overrides.
            if self.log.is_member() && self.storage.settings().max_bytes.is_none() {
                let what = "this server was started without a memory limit: restart it with --max-memory";
                return Err(Error::invalid(what));
            }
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
