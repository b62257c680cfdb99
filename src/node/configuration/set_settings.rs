//! The settings that are stored with the data: the limits, the eviction policy, and in a replica set the keyspace notifications.
//!
//! These rules hold for one node as for a set, whose members must agree on a flag:
//!
//! 1. The first primary stores its policy. Without `--eviction`, that is `s3fifo` if it was given a limit, and otherwise `noeviction`.
//!    So a limit that comes later never turns eviction on.
//! 2. An absent flag means "as stored". A stored value remembers the flag of its time, and only another flag replaces it.
//! 3. Until a memory limit is given, none is stored, and the smallest machine with a copy of the data sets it.
//! 4. The flags of a promoted replica replace a stored value only if they evict less.

use emberkeep_storage::{Eviction, Settings, internal::Scope};
use serde::{Deserialize, Serialize};

use crate::node::storage::policy::Policy;

/// The value of a limit that is `none`.
pub(crate) const NO_LIMIT: u64 = u64::MAX;
/// The share of its memory that a node fills if no limit was given.
pub(crate) const DERIVED_PERCENT: u8 = 60;

/// The settings in a node's flags or in a change. `None` means absent, or unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Values {
    pub max_bytes: Option<u64>,
    pub max_items: Option<u64>,
    /// The name of the policy, which includes its scope.
    pub eviction: Option<String>,
    /// The letters of `notify-keyspace-events`.
    pub notifications: Option<String>,
    /// Only in flags: the memory limit that suits the node while none is given.
    pub derived_bytes: Option<u64>,
}

/// The settings in the configuration of the data set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Stored {
    pub max_bytes: Option<Chosen<u64>>,
    pub eviction: Option<Chosen<String>>,
    pub notifications: Option<String>,
    /// Only in format version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_items: Option<Chosen<u64>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Chosen<T> {
    pub value: T,
    /// The value of the flag when this setting was stored. Zero or empty if it was absent.
    pub flag: T,
}

impl Values {
    /// The flags of a program that opens a node with these settings.
    pub(crate) fn of(settings: &Settings, scope: Scope) -> Values {
        Values {
            max_bytes: Some(settings.max_bytes.unwrap_or(NO_LIMIT)),
            max_items: settings.max_items,
            eviction: Some(Policy { eviction: settings.eviction, scope }.name().to_owned()),
            ..Values::default()
        }
    }

    /// The flags of a set: the median memory limit, the highest limit of items, and the safest policy. Absent flags do not count.
    pub(crate) fn common(flags: &[Values]) -> Values {
        let policies = flags.iter().filter_map(|flags| flags.eviction.clone());
        Values {
            max_bytes: median(flags.iter().filter_map(|flags| flags.max_bytes).collect()),
            max_items: flags.iter().filter_map(|flags| flags.max_items).max(),
            eviction: policies.max_by_key(|name| (caution(name), name.clone())),
            ..Values::default()
        }
    }

    /// As [`common`](Self::common), with only the limits that all members have, and a policy only if all have the same.
    fn given_to_all(flags: &[Values]) -> Values {
        let common = Values::common(flags);
        Values {
            max_bytes: common.max_bytes.filter(|_| flags.iter().all(|own| own.max_bytes.is_some())),
            max_items: common.max_items.filter(|_| flags.iter().all(|own| own.max_items.is_some())),
            eviction: common
                .eviction
                .filter(|name| flags.iter().all(|own| own.eviction.as_ref() == Some(name))),
            ..Values::default()
        }
    }

    /// Drops the settings that this change has replaced.
    pub(crate) fn forget(&mut self, change: &Values) {
        self.max_bytes.take_if(|_| change.max_bytes.is_some());
        self.max_items.take_if(|_| change.max_items.is_some());
        self.eviction.take_if(|_| change.eviction.is_some());
        self.notifications.take_if(|_| change.notifications.is_some());
    }

    /// The limits and the policy that differ from those of `others`.
    pub(crate) fn without(&self, others: &Values) -> Values {
        Values {
            max_bytes: self.max_bytes.filter(|_| self.max_bytes != others.max_bytes),
            max_items: self.max_items.filter(|_| self.max_items != others.max_items),
            eviction: self.eviction.clone().filter(|_| self.eviction != others.eviction),
            ..Values::default()
        }
    }

    /// Fills in the missing values from `others`.
    pub(crate) fn or(self, others: Values) -> Values {
        Values {
            max_bytes: self.max_bytes.or(others.max_bytes),
            max_items: self.max_items.or(others.max_items),
            eviction: self.eviction.or(others.eviction),
            notifications: self.notifications.or(others.notifications),
            derived_bytes: self.derived_bytes.or(others.derived_bytes),
        }
    }

    /// The memory limit, given or derived.
    pub(crate) fn limit(&self) -> u64 {
        self.max_bytes.or(self.derived_bytes).unwrap_or(NO_LIMIT)
    }

    /// Writes the limits and the policy into the settings of an engine.
    pub(crate) fn write_to(&self, settings: &mut Settings, scope: &mut Scope) {
        settings.max_bytes = Some(self.limit()).filter(|max| *max != NO_LIMIT);
        settings.max_items = self.max_items.filter(|max| *max != NO_LIMIT);
        // A custom policy has no name to parse.
        if let Ok(policy) = Policy::parse(self.policy()) {
            (settings.eviction, *scope) = (policy.eviction, policy.scope);
        }
    }

    /// The limits and the policy as flags, for messages.
    pub(crate) fn show(&self) -> String {
        let limit = |max: u64| if max == NO_LIMIT { "none".to_owned() } else { max.to_string() };
        let flags = [
            self.max_bytes.map(|max| format!("--max-memory {}", limit(max))),
            self.max_items.map(|max| format!("--max-items {}", limit(max))),
            self.eviction.as_ref().map(|name| format!("--eviction {name}")),
        ];
        let flags = Vec::from_iter(flags.into_iter().flatten());
        if flags.is_empty() { "no flag".to_owned() } else { flags.join(" ") }
    }

    /// The policy of new data with these flags.
    fn policy(&self) -> &str {
        let has_limit = [self.max_bytes, self.max_items].into_iter().flatten().any(|max| max != NO_LIMIT);
        let eviction = if has_limit { Eviction::default() } else { Eviction::NoEviction };
        self.eviction.as_deref().unwrap_or(Policy { eviction, scope: Scope::Standard }.name())
    }
}

impl Stored {
    pub(crate) fn values(&self) -> Values {
        Values {
            max_bytes: self.max_bytes.as_ref().map(|chosen| chosen.value),
            max_items: self.max_items.as_ref().map(|chosen| chosen.value),
            eviction: self.eviction.as_ref().map(|chosen| chosen.value.clone()),
            notifications: self.notifications.clone(),
            derived_bytes: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Stored::default()
    }

    /// The settings that apply to nodes with these flags.
    pub(crate) fn in_force(mut self, flags: &[Values]) -> Values {
        self.complete(flags);
        let derived_bytes = flags.iter().filter_map(|flags| flags.derived_bytes).min();
        Values { derived_bytes, ..self.values() }
    }

    /// The flags that would replace a stored value, or that have none yet.
    pub(crate) fn changed_flags(&self, flags: &Values) -> Values {
        Values {
            max_bytes: flags
                .max_bytes
                .filter(|flag| is_changed(&self.max_bytes, flag, |a, b| is_nearly(*a, *b))),
            max_items: flags.max_items.filter(|flag| is_changed(&self.max_items, flag, PartialEq::eq)),
            eviction: flags.eviction.clone().filter(|flag| is_changed(&self.eviction, flag, PartialEq::eq)),
            ..Values::default()
        }
    }

    /// Takes the changed flags that all members agree on. `flags` are those of all members.
    pub(crate) fn follow(&mut self, flags: &[Values]) {
        let mut agreed = Values::given_to_all(flags);
        agreed.max_bytes.take_if(|max| flags.iter().any(|own| !is_nearly(own.limit(), *max)));
        agreed.max_items.take_if(|max| flags.iter().any(|own| own.max_items != Some(*max)));
        self.choose(self.changed_flags(&agreed), agreed);
        self.complete(flags);
    }

    /// As [`follow`](Self::follow) while some members have not reported. Their flags could not make the policy any safer.
    pub(crate) fn follow_some(&mut self, flags: &[Values]) {
        let policy = Stored::default().in_force(flags).eviction;
        if let Some(value) = policy.filter(|name| Policy::parse(name).is_ok_and(Policy::keeps_all)) {
            self.eviction.get_or_insert(Chosen { value, flag: String::new() });
        }
    }

    /// Takes the flags of a node that has got its data from another one, where they evict less than the stored values.
    pub(crate) fn adopt(&mut self, flags: &Values) {
        let (changed, stored) = (self.changed_flags(flags), self.values());
        let policies = stored.eviction.into_iter().chain(changed.eviction.clone());
        let safer = Values {
            max_bytes: changed.max_bytes.and(changed.max_bytes.max(stored.max_bytes)),
            max_items: changed.max_items.and(changed.max_items.max(stored.max_items)),
            eviction: changed.eviction.and(policies.max_by_key(|name| caution(name))),
            ..Values::default()
        };
        self.choose(safer, flags.clone());
        self.complete(std::slice::from_ref(flags));
    }

    /// Applies an operator's change. `flags` are those that it overrides.
    pub(crate) fn change(&mut self, change: Values, flags: Values) {
        let has_flag = flags.notifications.is_some();
        self.notifications = (change.notifications.clone())
            .or(self.notifications.take())
            .filter(|letters| has_flag || !letters.is_empty());
        self.choose(change, flags);
    }

    fn choose(&mut self, values: Values, flags: Values) {
        fn choose<T: Default>(stored: &mut Option<Chosen<T>>, value: Option<T>, flag: Option<T>) {
            if let Some(value) = value {
                let flag = flag.or(stored.take().map(|stored| stored.flag)).unwrap_or_default();
                *stored = Some(Chosen { value, flag });
            }
        }
        choose(&mut self.max_bytes, values.max_bytes, flags.max_bytes);
        choose(&mut self.max_items, values.max_items, flags.max_items);
        choose(&mut self.eviction, values.eviction, flags.eviction);
    }

    /// Fills in what is not stored yet: the limits that all nodes were given, and the safest of their policies.
    fn complete(&mut self, flags: &[Values]) {
        let given = Values::given_to_all(flags);
        let policy = flags.iter().map(Values::policy).max_by_key(|name| (caution(name), *name));
        let mut missing = Values { eviction: policy.map(str::to_owned), ..given.clone() };
        missing.forget(&self.values());
        self.choose(missing, given);
    }
}

/// Whether `flag` replaces the stored value. A machine with slightly different memory must not undo a live change.
fn is_changed<T: PartialEq>(stored: &Option<Chosen<T>>, flag: &T, is_alike: fn(&T, &T) -> bool) -> bool {
    stored.as_ref().is_none_or(|stored| match stored.value == stored.flag {
        true => *flag != stored.flag,
        false => !is_alike(flag, &stored.flag),
    })
}

fn caution(policy: &str) -> u8 {
    Policy::parse(policy).map_or(0, Policy::caution)
}

/// The lowest of limits that are alike, else the median. Of two, that is the higher limit, which evicts nothing.
fn median(mut limits: Vec<u64>) -> Option<u64> {
    limits.sort_unstable();
    let are_alike = is_nearly(*limits.first()?, *limits.last()?);
    Some(limits[if are_alike { 0 } else { limits.len() / 2 }])
}

/// Whether two memory limits differ by a tenth at most.
pub(crate) fn is_nearly(one: u64, other: u64) -> bool {
    one.abs_diff(other) <= one.max(other) / 10
}

#[cfg(test)]
mod tests;
