//! The settings that belong to a replica set: the memory limit, the eviction policy and the keyspace notifications.
//!
//! They are in the configuration of the data set, so they survive a failover and a restart. As long as nothing was changed and
//! all members have the same flags, nothing is stored, and each member uses its flags. A stored value remembers the flag that it
//! overrides: when all members have another one, the operator has changed it, and it applies. `replica_set::settings` decides that.

use std::{
    fmt,
    pin::Pin,
    sync::{
        OnceLock, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use emberkeep_storage::{AckBarrier, Scope, Settings};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::policy::Policy;
use crate::{
    node::{
        Node,
        access::Caller,
        error::{Error, Result},
    },
    sync::{Mutex, MutexGuard},
};

/// Settings, of a member's flags or of a change. `None`: none, or unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Values {
    pub max_bytes: Option<u64>,
    /// The name of the policy, which includes its scope.
    pub eviction: Option<String>,
    /// The letters of `notify-keyspace-events`.
    pub notifications: Option<String>,
}

/// The settings in the configuration of the data set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stored {
    pub max_bytes: Option<Chosen<u64>>,
    pub eviction: Option<Chosen<String>>,
    pub notifications: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Chosen<T> {
    pub value: T,
    /// The value of the members' flags at that time.
    pub flag: T,
}

/// The answer of the primary to a change.
pub(crate) type Changed<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// Reaches the primary of the replica set.
pub(crate) trait ChangeSet: Send + Sync {
    /// Stores a change, and returns when this node has it. While a member runs a release that could not read it, this node holds it.
    fn change(&self, change: Values, by: Option<Caller>) -> Changed<'_>;

    /// The values that the members' flags have in common.
    fn common_flags(&self) -> Values;
}

/// The part of a node that concerns these settings.
pub(in crate::node) struct SetSettings {
    flags: Mutex<Values>,
    /// The eviction policy in `flags` is not just the default.
    has_eviction_flag: AtomicBool,
    /// Changes that apply to this member only, until all members can read them.
    held: Mutex<Values>,
    /// What was last given to the engine. The pressure of a container may have lowered its limit since.
    applied: Mutex<Values>,
    notifications: watch::Sender<String>,
    set: OnceLock<Weak<dyn ChangeSet>>,
}

impl fmt::Debug for SetSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SetSettings")
    }
}

impl SetSettings {
    pub fn new(settings: &Settings, scope: Scope) -> SetSettings {
        let flags = Values::of(settings, scope);
        SetSettings {
            flags: Mutex::new(flags.clone()),
            has_eviction_flag: AtomicBool::new(false),
            held: Mutex::default(),
            applied: Mutex::new(flags),
            notifications: watch::Sender::default(),
            set: OnceLock::new(),
        }
    }
}

impl Values {
    fn of(settings: &Settings, scope: Scope) -> Values {
        let eviction = Some(Policy { eviction: settings.eviction, scope }.name().to_owned());
        Values { max_bytes: settings.max_bytes, eviction, notifications: None }
    }

    /// Drops the settings that this change has replaced.
    pub fn forget(&mut self, change: &Values) {
        self.max_bytes.take_if(|_| change.max_bytes.is_some());
        self.eviction.take_if(|_| change.eviction.is_some());
        self.notifications.take_if(|_| change.notifications.is_some());
    }

    /// These values, and for the missing ones those of `others`.
    pub fn or(self, others: Values) -> Values {
        Values {
            max_bytes: self.max_bytes.or(others.max_bytes),
            eviction: self.eviction.or(others.eviction),
            notifications: self.notifications.or(others.notifications),
        }
    }
}

impl Stored {
    pub fn values(&self) -> Values {
        Values {
            max_bytes: self.max_bytes.as_ref().map(|chosen| chosen.value),
            eviction: self.eviction.as_ref().map(|chosen| chosen.value.clone()),
            notifications: self.notifications.clone(),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Stored::default()
    }

    /// Takes an operator's change. `flags`: those of the primary.
    pub fn change(&mut self, change: Values, flags: Values) {
        fn choose<T: Clone>(stored: &mut Option<Chosen<T>>, value: Option<T>, flag: Option<T>) {
            if let Some(value) = value {
                let flag = stored.take().map(|stored| stored.flag).or(flag).unwrap_or_else(|| value.clone());
                *stored = Some(Chosen { value, flag });
            }
        }
        let has_flag = flags.notifications.is_some();
        choose(&mut self.max_bytes, change.max_bytes, flags.max_bytes);
        choose(&mut self.eviction, change.eviction, flags.eviction);
        self.notifications = change
            .notifications
            .or(self.notifications.take())
            .filter(|letters| has_flag || !letters.is_empty());
    }
}

/// Whether two memory limits differ by a tenth at most.
pub(crate) fn is_nearly(one: u64, other: u64) -> bool {
    one.abs_diff(other) <= one.max(other) / 10
}

impl Node {
    /// Connects this member with its set, once.
    pub(crate) fn share_settings(&self, set: Weak<dyn ChangeSet>) {
        self.set_settings.set.get_or_init(|| set);
    }

    /// Changes settings of the whole set. False: this node is in none.
    pub(in crate::node) async fn change_set(&self, change: Values, by: Option<Caller>) -> Result<bool> {
        match self.set_settings.set.get().and_then(Weak::upgrade) {
            Some(set) if change != Values::default() => set.change(change, by).await.map(|()| true),
            _ => Ok(false),
        }
    }

    /// The changes that the set has not stored yet.
    pub(crate) fn held_settings(&self) -> MutexGuard<'_, Values> {
        lock(&self.set_settings.held)
    }

    /// The settings of this node's flags.
    pub(crate) fn flags(&self) -> Values {
        lock(&self.set_settings.flags).clone()
    }

    /// Notes that the operator has given `--eviction`.
    pub(crate) fn note_eviction_flag(&self) {
        self.set_settings.has_eviction_flag.store(true, Ordering::Relaxed);
    }

    /// The flags, without a default policy.
    pub(super) fn explicit_flags(&self) -> Values {
        let (flags, is_explicit) =
            (self.flags(), self.set_settings.has_eviction_flag.load(Ordering::Relaxed));
        Values { eviction: flags.eviction.filter(|_| is_explicit), ..flags }
    }

    /// Takes flags that were read again.
    pub(crate) fn change_flags(&self, change: Values) {
        let mut flags = lock(&self.set_settings.flags);
        *flags = change.or(flags.clone());
    }

    /// The settings that the set has stored.
    pub(crate) fn stored_settings(&self) -> Stored {
        self.document().map(|document| document.settings).unwrap_or_default()
    }

    /// # Errors
    /// The errors of a write.
    pub(crate) fn store_settings(&self, change: impl FnOnce(&mut Stored)) -> Result<AckBarrier> {
        let ((), barrier) = self.change_document(|document| {
            change(&mut document.settings);
            Ok(())
        })?;
        Ok(barrier)
    }

    /// Gives the engine of this member the settings of its set. Blocks while a primary evicts down to a new limit.
    ///
    /// # Errors
    /// `CacheFull`: they apply, but the policy evicts nothing. The errors of a write.
    pub(crate) fn apply_set_settings(&self) -> Result<()> {
        let mut applied = lock(&self.set_settings.applied);
        let set = self.set_settings.set.get().and_then(Weak::upgrade);
        let flags = set.map_or_else(|| self.flags(), |set| set.common_flags());
        let flags = Values { notifications: self.flags().notifications, ..flags };
        let wanted = self.held_settings().clone().or(self.stored_settings().values()).or(flags);
        let before = std::mem::replace(&mut *applied, wanted.clone());
        if wanted.notifications != before.notifications {
            self.set_notifications(wanted.notifications.unwrap_or_default());
        }
        if let Some(name) = wanted.eviction.filter(|name| Some(name) != before.eviction.as_ref()) {
            Policy::parse(&name)?.apply(&self.engine)?;
        }
        // A member that was started without a limit does not take one. `/health` says so.
        match (wanted.max_bytes, self.settings().max_bytes) {
            (Some(max), Some(_)) if wanted.max_bytes != before.max_bytes => {
                self.engine.set_max_bytes(max).map_err(Error::from_engine)
            }
            _ => Ok(()),
        }
    }

    /// The letters of `notify-keyspace-events`, now and after each change.
    pub(crate) fn notifications(&self) -> watch::Receiver<String> {
        self.set_settings.notifications.subscribe()
    }

    /// Sets the letters of the flag, which apply unless the replica set has stored others.
    pub(crate) fn start_notifications(&self, letters: &str) {
        self.change_flags(Values { notifications: Some(letters.to_owned()), ..Values::default() });
        self.set_notifications(letters.to_owned());
    }

    pub(in crate::node) fn set_notifications(&self, letters: String) {
        self.set_settings.notifications.send_replace(letters);
    }
}

fn lock(values: &Mutex<Values>) -> MutexGuard<'_, Values> {
    values.lock()
}
