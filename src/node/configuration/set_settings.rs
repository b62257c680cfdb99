//! The settings that belong to a replica set: the memory limit, the eviction policy and the keyspace notifications.
//!
//! These settings are in the configuration of the data set, so they survive a failover and a restart. As long as nothing was
//! changed and all members have the same flags, nothing is stored, and each member uses its flags. A stored value remembers the
//! flag that it overrides: when all members have another one, the operator has changed it, and it applies. `replica_set::settings`
//! decides that.

use emberkeep_storage::{Scope, Settings};
use serde::{Deserialize, Serialize};

use crate::node::storage::policy::Policy;

/// The settings in a member's flags or in a change. `None` means unset, or unchanged.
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
    /// The value of the members' flags when this setting was stored.
    pub flag: T,
}

impl Values {
    pub fn of(settings: &Settings, scope: Scope) -> Values {
        let eviction = Some(Policy { eviction: settings.eviction, scope }.name().to_owned());
        Values { max_bytes: settings.max_bytes, eviction, notifications: None }
    }

    /// Drops the settings that this change has replaced.
    pub fn forget(&mut self, change: &Values) {
        self.max_bytes.take_if(|_| change.max_bytes.is_some());
        self.eviction.take_if(|_| change.eviction.is_some());
        self.notifications.take_if(|_| change.notifications.is_some());
    }

    /// Fills in the missing values from `others`.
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

    /// Applies an operator's change. `flags` are the primary's flags.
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
