//! The names of eviction policies: our own, and those of Redis.

use emberkeep_storage::{Engine, Eviction, internal::Scope};

use crate::{
    error::{Error, Result},
    sync::Mutex,
};

/// The policies of Redis that evict.
const OF_REDIS: [(&str, Policy); 7] = [
    ("allkeys-lfu", Policy { eviction: Eviction::S3Fifo, scope: Scope::All }),
    ("allkeys-lru", Policy { eviction: Eviction::Lru, scope: Scope::All }),
    ("allkeys-random", Policy { eviction: Eviction::Random, scope: Scope::All }),
    ("volatile-lfu", Policy { eviction: Eviction::S3Fifo, scope: Scope::Volatile }),
    ("volatile-lru", Policy { eviction: Eviction::Lru, scope: Scope::Volatile }),
    ("volatile-random", Policy { eviction: Eviction::Random, scope: Scope::Volatile }),
    ("volatile-ttl", Policy { eviction: Eviction::Ttl, scope: Scope::Volatile }),
];

/// A value of `--eviction`: the order of eviction, and the entries that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub eviction: Eviction,
    pub scope: Scope,
}

impl Policy {
    /// Parses the name of a policy, ignoring case.
    ///
    /// # Errors
    /// `InvalidArgument`, with the names that exist.
    pub(crate) fn parse(text: &str) -> Result<Policy> {
        let own = Eviction::ALL
            .map(|eviction| (policy_name(eviction), Policy { eviction, scope: Scope::Standard }));
        let known = || own.iter().chain(&OF_REDIS);
        known().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, policy)| *policy).ok_or_else(
            || {
                let got: String = text.chars().take(40).collect();
                let known = known().map(|(name, _)| *name).collect::<Vec<_>>().join(" ");
                Error::invalid(format!("unknown eviction policy, got={got:?} known=[{known}]"))
            },
        )
    }

    /// The name that selects this policy.
    pub(crate) fn name(self) -> &'static str {
        let of_redis = OF_REDIS.iter().find(|(_, policy)| *policy == self);
        of_redis.map_or(policy_name(self.eviction), |(name, _)| name)
    }

    /// The nearest policy of Redis that evicts at least the same keys. Clients read it to learn whether their keys are safe.
    pub(crate) fn redis_name(self) -> &'static str {
        match (self.scope, self.eviction) {
            (Scope::All | Scope::Volatile, _) | (_, Eviction::NoEviction) => self.name(),
            (_, Eviction::S3Fifo | Eviction::Lfu | Eviction::WTinyLfu) => "allkeys-lfu",
            (_, Eviction::Random) => "allkeys-random",
            (_, Eviction::Lru | Eviction::Ttl | Eviction::Sieve | Eviction::Fifo | Eviction::Custom) => {
                "allkeys-lru"
            }
        }
    }

    /// The name of the policy's scope.
    pub(crate) fn scope_name(self) -> &'static str {
        match self.scope {
            Scope::Standard => "standard",
            Scope::All => "all",
            Scope::Volatile => "volatile",
        }
    }

    /// Whether the policy never evicts.
    pub(crate) fn keeps_all(self) -> bool {
        self.eviction == Eviction::NoEviction
    }

    /// Ranks the policy. A higher rank evicts only a subset of the kinds of entries that a lower rank evicts.
    pub(crate) fn caution(self) -> u8 {
        match (self.eviction, self.scope) {
            (Eviction::NoEviction, _) => 3,
            (_, Scope::Volatile) => 2,
            (_, Scope::Standard) => 1,
            (_, Scope::All) => 0,
        }
    }

    pub(in crate::node) fn of(engine: &Engine) -> Policy {
        Policy { eviction: engine.eviction(), scope: engine.scope() }
    }

    /// Switches an engine to this policy. Blocks for some milliseconds per million entries.
    pub(in crate::node) fn apply(self, engine: &Engine) -> Result<()> {
        // Two changes at once must not leave the order of one with the scope of the other.
        static SWITCHING: Mutex<()> = Mutex::new(());
        let _turn = SWITCHING.lock();
        // Between the two steps, no entry may be evicted that both policies protect.
        let old = Policy::of(engine);
        if (Policy { scope: self.scope, ..old }).caution() >= old.caution()
            && self.eviction != Eviction::Custom
        {
            engine.set_scope(self.scope);
        }
        engine.set_eviction(self.eviction).map_err(Error::from_engine)?;
        engine.set_scope(self.scope);
        Ok(())
    }
}

/// The name of a policy in every protocol.
pub fn policy_name(eviction: Eviction) -> &'static str {
    match eviction {
        Eviction::S3Fifo => "s3fifo",
        Eviction::Lru => "lru",
        Eviction::Lfu => "lfu",
        Eviction::Ttl => "ttl",
        Eviction::Random => "random",
        Eviction::Sieve => "sieve",
        Eviction::WTinyLfu => "wtinylfu",
        Eviction::Fifo => "fifo",
        Eviction::NoEviction => "noeviction",
        Eviction::Custom => "custom",
    }
}

/// The policy with this name. A name of Redis selects the nearest policy, without its scope; upper and lower case are equal.
///
/// # Errors
/// `InvalidArgument`, with the names that exist. Also for `volatile-lru`, `-lfu` and `-random`, which need their scope.
pub fn parse_policy(text: &str) -> Result<Eviction> {
    match Policy::parse(text)? {
        Policy { eviction, scope: Scope::Volatile } if eviction != Eviction::Ttl => {
            Err(Error::invalid(format!(
                "without a scope no policy evicts only keys with a time to live, the nearest is ttl, got={text:?}"
            )))
        }
        policy => Ok(policy.eviction),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_selects_its_own_policy_and_only_volatile_ones_are_reported_as_such() {
        for name in Eviction::ALL.map(policy_name).into_iter().chain(OF_REDIS.map(|(name, _)| name)) {
            let policy = Policy::parse(name).unwrap();
            assert_eq!(policy.name(), name);
            assert_eq!(policy.scope == Scope::All, name.starts_with("allkeys-"), "{name}");
            assert_eq!(policy.scope == Scope::Volatile, name.starts_with("volatile-"), "{name}");
            assert!(Policy::parse(policy.redis_name()).unwrap().caution() <= policy.caution(), "{name}");
        }
    }

    #[test]
    fn names_of_redis_and_upper_case_are_understood() {
        for (text, policy) in [
            ("s3fifo", Eviction::S3Fifo),
            ("LRU", Eviction::Lru),
            ("allkeys-lru", Eviction::Lru),
            ("AllKeys-Random", Eviction::Random),
            ("noeviction", Eviction::NoEviction),
        ] {
            assert_eq!(parse_policy(text).unwrap(), policy, "{text}");
        }
        for (text, named) in [("volatile-lru", "nearest is ttl"), ("arc", "s3fifo lru"), ("custom", "s3fifo")]
        {
            assert!(parse_policy(text).unwrap_err().detail().contains(named), "{text}");
        }
    }
}
