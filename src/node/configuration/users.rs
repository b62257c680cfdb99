//! The users of the Redis port, as the configuration of the data set stores them. The Redis port interprets their rules.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The user of clients that send no user name.
pub(crate) const DEFAULT_USER: &str = "default";
/// The selector that permits everything.
pub(crate) const ALL_RULES: &str = "~* &* +@all";
/// Grants may fill this part of the configuration. A primary of release 0.2.0 refuses every change at 2 KiB more.
pub(crate) const USERS_LEN_MAX: usize = 94 << 10;
/// Narrower rules may be this much longer than those that they replace.
const NARROWED_GROWTH_MAX: usize = 1 << 10;
/// The maximum number of revoked passwords that are stored. That many fit into the room that the configuration keeps for
/// revocations.
const REVOKED_MAX: usize = 128;
/// The length of each half of a [`User::digest`].
const HALF_LEN: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct User {
    pub is_on: bool,
    /// Any password is accepted.
    pub is_nopass: bool,
    /// The SHA-256 of each password, in hexadecimal.
    pub hashes: Vec<String>,
    /// The rules of each selector, separated by spaces. The first is the root selector.
    pub selectors: Vec<String>,
    /// The revision that created the user; 0 until it is stored. Connections of a deleted user must not pass to a new one of that
    /// name.
    pub since: u64,
    /// Only for `default`: an admin has changed it while API keys were required, so `nopass` is deliberate.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub overrides_keys: bool,
}

impl User {
    /// The initial definition of `default`.
    pub(crate) fn open() -> User {
        User { is_on: true, is_nopass: true, selectors: vec![ALL_RULES.to_owned()], ..User::default() }
    }

    pub(crate) fn is_unlimited(&self) -> bool {
        self.selectors.first().is_some_and(|root| root == ALL_RULES)
    }

    /// Whether any client may run any command as this user.
    pub(crate) fn is_open(&self) -> bool {
        self.is_on && self.is_nopass && self.is_unlimited()
    }

    /// For `default`: whether API keys leave it on. They turn it off until it gets a password or an admin turns it on.
    pub(crate) fn is_on_beside(&self, has_keys: bool) -> bool {
        self.is_on && (!self.is_nopass || self.overrides_keys || !has_keys)
    }

    /// For `default`: whether clients need no login.
    pub(crate) fn admits_anybody(&self, has_keys: bool) -> bool {
        self.is_nopass && self.is_on_beside(has_keys)
    }

    /// Whether both have the same definition.
    pub(crate) fn is_like(&self, other: &User) -> bool {
        (self.is_on, self.is_nopass, &self.hashes, &self.selectors)
            == (other.is_on, other.is_nopass, &other.hashes, &other.selectors)
    }

    /// Replaces all passwords. Without any, none is needed.
    pub(crate) fn set_passwords(&mut self, hashes: Vec<String>) {
        (self.is_nopass, self.overrides_keys, self.hashes) = (hashes.is_empty(), false, hashes);
    }

    /// Removes the passwords that `other` has too, which includes `nopass`. Returns whether there were any.
    pub(crate) fn remove_passwords_of(&mut self, other: &User) -> bool {
        let (before, theirs) = ((self.is_nopass, self.hashes.len()), HashSet::<_>::from_iter(&other.hashes));
        self.is_nopass &= !other.is_nopass;
        self.hashes.retain(|hash| !theirs.contains(hash));
        before != (self.is_nopass, self.hashes.len())
    }

    /// Whether a change from `old` may be a revocation: it adds no password, and permitting rules only in place of others.
    pub(crate) fn adds_nothing_to(&self, old: &User) -> bool {
        let [has, had] = [self, old].map(|user| {
            let rules = user.selectors.iter().flat_map(|rules| rules.split(' '));
            HashSet::<_>::from_iter(rules.filter(|rule| rule.starts_with(['+', '~', '%', '&'])))
        });
        self.hashes.len() <= old.hashes.len().max(1)
            && (has.is_subset(&had) && self.selectors.len() <= old.selectors.len()
                || !had.is_subset(&has) && json_len(self) <= json_len(old) + NARROWED_GROWTH_MAX)
    }

    /// The entry of this definition in [`Users::configured`].
    pub(crate) fn digest(&self) -> String {
        format!("{} {}", self.rules_digest(), self.login_digest(self.is_on))
    }

    pub(crate) fn rules_digest(&self) -> String {
        hex_hash(self.selectors.join("\n").as_bytes())[..HALF_LEN].to_owned()
    }

    fn login_digest(&self, is_on: bool) -> String {
        hex_hash(format!("{is_on} {} {}", self.is_nopass, self.hashes.join(" ")).as_bytes())[..HALF_LEN]
            .to_owned()
    }
}

/// SHA-256, as `ACL LIST` shows it.
pub(crate) fn hex_hash(bytes: &[u8]) -> String {
    let hash: [u8; 32] = Sha256::digest(bytes).into();
    hash.as_chunks().0.iter().map(|half| format!("{:032x}", u128::from_be_bytes(*half))).collect()
}

/// Identifies each password of a user, and `nopass` as if it were one. `default` has rules of its own against opening.
pub(crate) fn fingerprints(name: &str, user: Option<&User>) -> impl Iterator<Item = String> {
    let nopass = user.is_some_and(|user| user.is_nopass && name != DEFAULT_USER).then_some("nopass");
    let hashes = user.into_iter().flat_map(|user| &user.hashes).map(String::as_str);
    hashes.chain(nopass).map(move |hash| hex_hash(format!("{name} {hash}").as_bytes())[..16].to_owned())
}

/// The [`fingerprints`] of all these users.
pub(crate) fn all_fingerprints(users: &UserMap) -> impl Iterator<Item = String> {
    users.iter().flat_map(|(name, user)| fingerprints(name, Some(user)))
}

/// The bytes that a value takes in the configuration.
pub(crate) fn json_len(value: &impl Serialize) -> usize {
    serde_json::to_vec(value).expect("texts and numbers are valid JSON").len()
}

/// The users of a node's flags and files.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Definitions {
    pub users: UserMap,
    /// There is an ACL file or a `user` line, so a missing name was deleted, not forgotten with its flag.
    pub has_list: bool,
    /// The ACL file or a `user` line defines `default`.
    pub lists_default: bool,
    /// The definitions fit within [`USERS_LEN_MAX`].
    pub fits: bool,
}

/// Users by their names.
pub(crate) type UserMap = BTreeMap<String, User>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Users {
    /// Counts the changes.
    pub revision: u64,
    pub all: UserMap,
    /// A digest of the definition that was last taken from any node's settings. No node applies that definition again.
    pub configured: BTreeMap<String, String>,
    /// The [`fingerprints`] of the last removed passwords, the oldest first, for nodes that were down meanwhile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<String>,
}

impl Users {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Users::default()
    }

    /// The length to which grants may fill these users. The revoked passwords take none of that room.
    pub(crate) fn len_max(&self) -> usize {
        let revoked =
            if self.revoked.is_empty() { 0 } else { r#","revoked":"#.len() + json_len(&self.revoked) };
        USERS_LEN_MAX + revoked
    }

    /// Extends the revoked passwords of `before` with those that these users no longer have.
    pub(crate) fn note_revoked(&mut self, before: &Users) {
        let current = HashSet::<_>::from_iter(all_fingerprints(&self.all));
        self.revoked = before.revoked.iter().cloned().chain(all_fingerprints(&before.all)).collect();
        self.revoked.retain(|password| !current.contains(password));
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_MAX));
    }

    /// Whether `default` has a password, has rules, or is off.
    pub(crate) fn restricts_default(&self) -> bool {
        self.all.get(DEFAULT_USER).is_some_and(|user| !user.is_open())
    }

    pub(crate) fn default_user(&self) -> User {
        self.all.get(DEFAULT_USER).cloned().unwrap_or_else(User::open)
    }

    /// Creates or replaces a user. An unchanged `default` is not stored.
    pub(crate) fn put(&mut self, name: &str, user: User) {
        let user = User { since: self.all.get(name).map_or(0, |old| old.since), ..user };
        if name == DEFAULT_USER && user == User::open() {
            self.all.remove(name);
        } else {
            self.all.insert(name.to_owned(), user);
        }
    }

    /// Replaces all users, as `ACL LOAD` does. `default` stays unless the list defines it.
    pub(crate) fn load(&mut self, defined: &Definitions) {
        let stays = |name: &str| name == DEFAULT_USER || defined.users.contains_key(name);
        self.all.retain(|name, _| stays(name));
        // Without its digest, a deleted user would return on the other nodes whose file does not fit.
        self.configured.retain(|name, _| stays(name) || !defined.fits);
        for (name, user) in
            defined.users.iter().filter(|(name, _)| *name != DEFAULT_USER || defined.lists_default)
        {
            self.put(name, user.clone());
            self.configured.insert(name.clone(), user.digest());
        }
    }

    /// The users that are created, changed or deleted in `next`.
    pub(crate) fn changed_names<'u>(&'u self, next: &'u Users) -> Vec<&'u str> {
        let names = BTreeSet::from_iter(self.all.keys().chain(next.all.keys()).map(String::as_str));
        let differs = |name: &&str| match *name {
            DEFAULT_USER => self.default_user() != next.default_user(),
            name => self.all.get(name) != next.all.get(name),
        };
        names.into_iter().filter(differs).collect()
    }

    /// Whether a user that remains in `next` refuses a login there that it accepts here.
    pub(crate) fn loses_a_password_in(&self, next: &Users) -> bool {
        let loses = |old: &User, new: &User| {
            let drops_one = || old.is_nopass || !new.hashes.starts_with(&old.hashes);
            old.is_on && (!new.is_on || !new.is_nopass && drops_one())
        };
        loses(&self.default_user(), &next.default_user())
            || self.all.iter().any(|(name, old)| next.all.get(name).is_some_and(|new| loses(old, new)))
    }

    fn digests(&self, name: &str) -> Option<(&str, &str)> {
        self.configured.get(name)?.split_once(' ')
    }

    /// Whether the rules of this definition are the last that were taken from any settings.
    pub(crate) fn has_applied_rules(&self, name: &str, user: &User) -> bool {
        self.digests(name).is_some_and(|(rules, _)| rules == user.rules_digest())
    }

    /// Whether the user was enabled in this definition. `None` unless its passwords are the last that were applied from any
    /// settings.
    pub(crate) fn applied_switch(&self, name: &str, user: &User) -> Option<bool> {
        let (_, login) = self.digests(name)?;
        [true, false].into_iter().find(|is_on| login == user.login_digest(*is_on))
    }

    /// Notes that the rules or the login of this definition were taken.
    pub(crate) fn note_applied(&mut self, name: &str, user: &User, has_rules: bool, has_login: bool) {
        let old = self.digests(name);
        let rules = old.filter(|_| !has_rules).map_or_else(|| user.rules_digest(), |old| old.0.to_owned());
        let login =
            old.filter(|_| !has_login).map_or_else(|| user.login_digest(user.is_on), |old| old.1.to_owned());
        self.configured.insert(name.to_owned(), format!("{rules} {login}"));
    }
}
