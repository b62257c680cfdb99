//! Applies the settings that belong to a replica set (`configuration::set_settings`), and passes changes to its primary.

use std::{
    pin::Pin,
    sync::{Weak, atomic::Ordering},
};

use emberkeep_storage::AckBarrier;
use tokio::sync::watch;

use super::LiveSettings;
use crate::{
    node::{
        access::Caller,
        configuration::set_settings::{Stored, Values},
        error::{Error, Result},
        storage::policy::Policy,
    },
    sync::MutexGuard,
};

/// The primary's answer to a change.
pub(crate) type Changed<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// Reaches the primary of the replica set.
pub(crate) trait ChangeSet: Send + Sync {
    /// Stores a change, and returns when this node has it. While a member's release cannot read the change, only this node holds it.
    fn change(&self, change: Values, by: Option<Caller>) -> Changed<'_>;

    /// The values that the members' flags have in common.
    fn common_flags(&self) -> Values;
}

impl LiveSettings {
    /// Connects this member with its set, once.
    pub fn share_settings(&self, set: Weak<dyn ChangeSet>) {
        self.set.get_or_init(|| set);
    }

    /// Changes settings of the whole set. Returns false if this node is in no set.
    pub(in crate::node) async fn change_set(&self, change: Values, by: Option<Caller>) -> Result<bool> {
        match self.set.get().and_then(Weak::upgrade) {
            Some(set) if change != Values::default() => set.change(change, by).await.map(|()| true),
            _ => Ok(false),
        }
    }

    /// The changes that the set has not stored yet.
    pub fn held_settings(&self) -> MutexGuard<'_, Values> {
        self.held.lock()
    }

    /// The settings of this node's flags.
    pub fn flags(&self) -> Values {
        self.flags.lock().clone()
    }

    /// Notes that the operator has given `--eviction`.
    pub fn note_eviction_flag(&self) {
        self.has_eviction_flag.store(true, Ordering::Relaxed);
    }

    /// The flags, without a default policy.
    pub(super) fn explicit_flags(&self) -> Values {
        let (flags, is_explicit) = (self.flags(), self.has_eviction_flag.load(Ordering::Relaxed));
        Values { eviction: flags.eviction.filter(|_| is_explicit), ..flags }
    }

    /// Adopts flags that were read again.
    pub fn change_flags(&self, change: Values) {
        let mut flags = self.flags.lock();
        *flags = change.or(flags.clone());
    }

    /// The settings that the set has stored.
    pub fn stored_settings(&self) -> Stored {
        self.config.document().map(|document| document.settings).unwrap_or_default()
    }

    /// # Errors
    /// The errors of a write.
    pub fn store_settings(&self, change: impl FnOnce(&mut Stored)) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            change(&mut document.settings);
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Gives the engine of this member the settings of its set. Blocks while a primary evicts down to a new limit.
    ///
    /// # Errors
    /// `CacheFull`: they apply, but the policy evicts nothing. The errors of a write.
    pub fn apply_set_settings(&self) -> Result<()> {
        let mut applied = self.applied.lock();
        let set = self.set.get().and_then(Weak::upgrade);
        let flags = set.map_or_else(|| self.flags(), |set| set.common_flags());
        let flags = Values { notifications: self.flags().notifications, ..flags };
        let wanted = self.held_settings().clone().or(self.stored_settings().values()).or(flags);
        let before = std::mem::replace(&mut *applied, wanted.clone());
        if wanted.notifications != before.notifications {
            self.set_notifications(wanted.notifications.unwrap_or_default());
        }
        if let Some(name) = wanted.eviction.filter(|name| Some(name) != before.eviction.as_ref()) {
            Policy::parse(&name)?.apply(&self.storage.engine)?;
        }
        // A member that was started without a limit does not take one. `/health` says so.
        match (wanted.max_bytes, self.storage.settings().max_bytes) {
            (Some(max), Some(_)) if wanted.max_bytes != before.max_bytes => {
                self.storage.engine.set_max_bytes(max).map_err(Error::from_engine)
            }
            _ => Ok(()),
        }
    }

    /// The letters of `notify-keyspace-events`, now and after each change.
    pub fn notifications(&self) -> watch::Receiver<String> {
        self.notifications.subscribe()
    }

    /// Sets the letters of the flag, which apply unless the replica set has stored others.
    pub fn start_notifications(&self, letters: &str) {
        self.change_flags(Values { notifications: Some(letters.to_owned()), ..Values::default() });
        self.set_notifications(letters.to_owned());
    }

    pub(in crate::node) fn set_notifications(&self, letters: String) {
        self.notifications.send_replace(letters);
    }
}
