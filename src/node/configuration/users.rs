//! The users of the Redis port, as the configuration of the data set stores them. That port gives their rules a meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The user of clients that name none.
pub(crate) const DEFAULT_USER: &str = "default";
/// The selector that permits everything.
pub(crate) const ALL_RULES: &str = "~* &* +@all";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct User {
    pub is_on: bool,
    /// Any password is right.
    pub is_nopass: bool,
    /// The SHA-256 of each password, in hexadecimal.
    pub hashes: Vec<String>,
    /// The rules of each selector, separated by spaces. The first is the root selector.
    pub selectors: Vec<String>,
    /// The revision that created it. Connections of a deleted user must not pass to a new one of that name.
    pub since: u64,
    /// Only for `default`: an admin has changed it while API keys were required, so `nopass` is deliberate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub overrides_keys: bool,
}

impl User {
    /// `default`, until it is changed.
    pub fn open() -> User {
        User { is_on: true, is_nopass: true, selectors: vec![ALL_RULES.to_owned()], ..User::default() }
    }

    pub fn is_unlimited(&self) -> bool {
        self.selectors.first().is_some_and(|root| root == ALL_RULES)
    }

    /// Whether anybody may do anything as this user.
    pub fn is_open(&self) -> bool {
        self.is_on && self.is_nopass && self.is_unlimited()
    }

    /// As `requirepass`: replaces all passwords. An empty one means none.
    pub fn require(&mut self, password: &[u8]) {
        (self.is_nopass, self.overrides_keys) = (password.is_empty(), false);
        self.hashes = Vec::from_iter((!self.is_nopass).then(|| hex_hash(password)));
    }
}

/// SHA-256, as `ACL LIST` shows it.
pub(crate) fn hex_hash(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Users by their names.
pub(crate) type UserMap = BTreeMap<String, User>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Users {
    /// Counts the changes.
    pub revision: u64,
    pub all: UserMap,
    /// A digest of each definition that was taken from a node's settings. While it stays the same, a restart keeps later changes.
    pub configured: BTreeMap<String, String>,
}

impl Users {
    pub fn is_empty(&self) -> bool {
        *self == Users::default()
    }

    /// Whether `default` has a password, has rules, or is off.
    pub fn restricts_default(&self) -> bool {
        self.all.get(DEFAULT_USER).is_some_and(|user| !user.is_open())
    }

    /// Creates or replaces a user.
    pub fn put(&mut self, name: &str, user: User) {
        let new = if name == DEFAULT_USER { 0 } else { self.revision + 1 };
        let since = self.all.get(name).map_or(new, |old| old.since);
        self.all.insert(name.to_owned(), User { since, ..user });
    }

    /// Takes the definitions that are new or have changed. Of the users that are no longer defined, deletes the chosen ones.
    pub fn configure(&mut self, defined: &UserMap, deletes: impl Fn(&str) -> bool) {
        for (name, _) in
            self.configured.extract_if(.., |name, _| !defined.contains_key(name) && deletes(name))
        {
            self.all.remove(&name);
        }
        for (name, user) in defined {
            let rules = hex_hash(user.selectors.join("\n").as_bytes());
            let login = format!("{} {} {}", user.is_on, user.is_nopass, user.hashes.join(" "));
            let digest = format!("{} {}", &rules[..32], &hex_hash(login.as_bytes())[..32]);
            match (self.configured.insert(name.clone(), digest.clone()), self.all.get(name)) {
                (Some(old), _) if old == digest => {}
                // A new password does not undo rules that were added by command.
                (Some(old), Some(stored)) if old.starts_with(&rules[..32]) => {
                    self.put(name, User { selectors: stored.selectors.clone(), ..user.clone() })
                }
                _ => self.put(name, user.clone()),
            }
        }
    }
}
