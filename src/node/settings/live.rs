//! Applies an operator's change of the stored values (`set_settings`), and the changes of this node that need more than the engine.

use std::{sync::Arc, time::Duration};

use super::{LiveSettings, of_set::accept_excess};
use crate::{
    error::{Error, Result},
    node::{access::Caller, blocking::run_blocking, configuration::set_settings::Values},
};

/// Sets the level of the log.
pub(crate) type SetLogLevel = fn(&str) -> Result<()>;

impl LiveSettings {
    /// Registers the function that sets the log level.
    pub(crate) fn on_log_level(&self, set: SetLogLevel) {
        self.set_log_level.get_or_init(|| set);
    }

    pub(crate) fn set_log_level(&self, level: &str) -> Result<()> {
        self.set_log_level.get().map_or(Ok(()), |set| set(level))
    }

    /// Stores checked values, and applies them. The primary of a set checks the `caller`. If the policy evicts nothing, the cache may
    /// stay above a new limit, and refuses writes until entries are deleted.
    pub(crate) async fn change_values(
        self: &Arc<Self>,
        mut change: Values,
        by: &str,
        caller: Option<Caller>,
    ) -> Result<()> {
        let own_letters = change.notifications.clone().filter(|_| !self.log.is_member());
        // Outside a set, only inherited letters are stored: a restart would bring those back.
        change.notifications.take_if(|_| !self.log.is_member() && self.inherited_letters().is_none());
        self.change_stored(change.clone(), caller).await.or_else(accept_excess)?;
        if change != Values::default() {
            let Values { max_bytes, eviction: policy, notifications, .. } = change;
            tracing::info!(target: "audit", policy, max_bytes, notifications, "settings were changed by={by}");
        }
        own_letters.into_iter().for_each(|letters| self.set_notifications(letters));
        Ok(())
    }

    /// Changes the memory limit of this node only, without storing it.
    pub(crate) async fn limit_memory_here(&self, max_bytes: u64, by: &str) -> Result<()> {
        tracing::info!(target: "audit", max_bytes, "settings were changed by={by}");
        let engine = self.storage.engine.clone();
        run_blocking(move || engine.set_max_bytes(max_bytes).map_err(Error::from_engine))
            .await
            .or_else(accept_excess)
    }

    /// The time after which a change leads to a snapshot on the disk. `None`: there are no timed snapshots.
    pub(crate) fn checkpoint_interval(&self) -> Option<Duration> {
        self.storage.engine.checkpoint_interval().filter(|_| !self.storage.is_memory_only())
    }
}
