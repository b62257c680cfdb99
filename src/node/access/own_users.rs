//! Merges the users of a node's flags and files into the stored ones. docs/security.md states the rules.
//!
//! The merge has three sides: the settings, the settings that this node applied last, and the stored users. Only a difference
//! between the first two changes the third. The stored digests add that an edit which reaches several nodes is applied once.
//!
//! Everything here is pure. `user_changes` stores the results.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::node::users::{DEFAULT_USER, Definitions, USERS_LEN_MAX, User, UserMap, Users, json_len};

const OPENED: &str = "the password of the user default was removed with its setting: clients need none now";
const KEPT: &str = "the settings of this node no longer protect the user default, but its stored login stays in effect: to open \
                    the server, run CONFIG SET requirepass \"\"";
const CLOSED: &str =
    "the user default needed no password, so this node has installed the one in its settings";

/// The settings of a node, and how far the stored users have taken them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OwnUsers {
    pub defined: Definitions,
    /// The definitions that this node applied last.
    pub applied: UserMap,
    /// The names whose merge is not stored yet. Until then it is in effect on this node only.
    pub pending: BTreeSet<String>,
    /// The users belong to a set, a cluster or a primary, so this node's settings never open them.
    pub is_shared: bool,
}

/// The result of a merge.
pub(super) struct Merged {
    pub users: Users,
    pub warnings: Vec<String>,
}

impl OwnUsers {
    pub fn new(defined: Definitions, applied: UserMap, is_shared: bool) -> OwnUsers {
        let pending = defined.users.keys().chain(applied.keys()).cloned().collect();
        OwnUsers { defined, applied, pending, is_shared }
    }

    /// The record of a node that has none. Its settings count as applied, unless they are too long to have been stored.
    pub fn adopted(defined: &Definitions, stored: &Users) -> UserMap {
        if defined.fits {
            return defined.users.clone();
        }
        let installed = stored
            .all
            .iter()
            .filter(|(name, _)| *name != DEFAULT_USER && stored.configured.contains_key(*name));
        let default = defined.users.get_key_value(DEFAULT_USER);
        installed.chain(default).map(|(name, user)| (name.clone(), user.clone())).collect()
    }

    /// `has_keys`: API keys close the server, so a `default` without a password is off.
    pub fn merge(&self, stored: &Users, has_keys: bool) -> Merged {
        let mut merged = Merged { users: stored.clone(), warnings: Vec::new() };
        let default = self.defined.users.get(DEFAULT_USER).filter(|_| self.pending.contains(DEFAULT_USER));
        let is_open = |users: &Users| users.default_user().admits_anybody(has_keys);
        // `default off` closes open data as a password does. Without the users that come with it, no client could log in.
        let switches_off = is_open(stored)
            && default
                .is_some_and(|user| !user.is_on && stored.applied_switch(DEFAULT_USER, user) != Some(false));
        for name in &self.pending {
            let is_new = stored.revision == 0
                || switches_off && (name == DEFAULT_USER || !stored.all.contains_key(name));
            match (self.applied.get(name).filter(|_| !is_new), self.defined.users.get(name)) {
                (old, new) if old == new => {}
                (old, new) if name == DEFAULT_USER => {
                    self.edit_default(&mut merged, old.unwrap_or(&User::open()), new)
                }
                (old, Some(new)) => merged.edit(name, old, new),
                (old, None) => old.into_iter().for_each(|old| self.remove(&mut merged, name, old)),
            }
        }
        if let Some(given) = default.filter(|user| !user.hashes.is_empty() && is_open(&merged.users)) {
            let mut user = merged.users.default_user();
            user.set_passwords(given.hashes.clone());
            merged.users.put(DEFAULT_USER, user);
            merged.users.configured.insert(DEFAULT_USER.to_owned(), given.digest());
            merged.warnings.push(CLOSED.to_owned());
        }
        merged
    }

    /// An edit that leaves `default` without a password counts as the removal of a setting.
    fn edit_default(&self, merged: &mut Merged, old: &User, new: Option<&User>) {
        let before = merged.users.default_user();
        let drops_passwords = !old.is_nopass && new.is_none_or(|new| new.is_nopass);
        match new {
            Some(new) if drops_passwords => merged.edit(
                DEFAULT_USER,
                Some(old),
                &User { is_nopass: false, hashes: old.hashes.clone(), ..new.clone() },
            ),
            Some(new) => merged.edit(DEFAULT_USER, Some(old), new),
            None if !self.is_shared && before.is_like(old) => merged.users.put(DEFAULT_USER, User::open()),
            None => {}
        }
        let mut user = merged.users.default_user();
        if drops_passwords
            && (user.remove_passwords_of(old) || old.hashes.is_empty())
            && user.hashes.is_empty()
        {
            user.is_nopass = true;
        }
        let opens = user.is_nopass && (!before.is_nopass || user.is_on && !before.is_on);
        if opens && self.is_shared {
            user = User { selectors: user.selectors, is_on: user.is_on && before.is_on, ..before.clone() };
        }
        if opens && !self.is_shared {
            merged.warnings.push(OPENED.to_owned());
        } else if opens || (drops_passwords || new.is_none()) && !user.is_open() {
            merged.warnings.push(KEPT.to_owned());
        }
        // While the digest stays, a forgotten flag that returns restores no outdated password.
        if (drops_passwords || new.is_none()) && (!self.is_shared || user.hashes != before.hashes) {
            merged.users.configured.remove(DEFAULT_USER);
        }
        merged.users.put(DEFAULT_USER, user);
    }

    /// Applies that the settings no longer define a user other than `default`.
    fn remove(&self, Merged { users, warnings }: &mut Merged, name: &str, old: &User) {
        let is_installed = users.configured.contains_key(name);
        let Some(user) = users.all.get_mut(name) else {
            // The digest keeps the user deleted on nodes that still have its line, or get their file back.
            if !self.is_shared || self.defined.has_list && self.defined.fits {
                users.configured.remove(name);
            }
            return;
        };
        let (is_unchanged, had_password) = (user.is_like(old), user.remove_passwords_of(old));
        if is_unchanged || self.defined.has_list && (is_installed || had_password) {
            users.all.remove(name);
        }
        if had_password || !self.is_shared || !users.all.contains_key(name) {
            users.configured.remove(name);
        }
        if users.all.contains_key(name) {
            warnings.push(format!("the user {name:?} is no longer in the settings, but keeps what commands gave it: see ACL DELUSER"));
        } else if !self.defined.has_list {
            warnings.push(format!("the user {name:?} was deleted with its setting"));
        }
    }

    /// Turns `wanted` into the users to store after `stored`. `merged` is `wanted` before the command, if there is one. Grants of the
    /// settings that exceed `room` are left out. Returns the state of this node once the result is stored.
    pub fn fit(&self, stored: &Users, merged: &Users, wanted: &mut Users, room: usize) -> OwnUsers {
        for (name, user) in &self.defined.users {
            if merged.all.get(name) != wanted.all.get(name) {
                wanted.configured.entry(name.clone()).or_insert_with(|| user.digest());
            }
        }
        for (name, user) in wanted.all.iter_mut().filter(|(name, _)| *name != DEFAULT_USER) {
            user.since = stored.all.get(name).map_or(stored.revision + 1, |old| old.since);
        }
        let is_too_long = |users: &Users| json_len(users) > room.min(USERS_LEN_MAX);
        if is_too_long(wanted) {
            // These digests protect no command's change.
            let Users { all, configured, .. } = wanted;
            configured.retain(|name, digest| {
                name == DEFAULT_USER || all.get(name).is_none_or(|user| user.digest() != *digest)
            });
        }
        let mut after = OwnUsers {
            applied: self.defined.users.clone(),
            pending: BTreeSet::new(),
            defined: self.defined.clone(),
            ..*self
        };
        if !is_too_long(wanted) {
            return after;
        }
        for name in self.pending.iter().filter(|name| *name != DEFAULT_USER) {
            let is_like = |users: &UserMap, new| users.get(name).is_some_and(|user| user.is_like(new));
            match (stored.all.get(name), wanted.all.get(name)) {
                (None, Some(new)) if is_like(&self.defined.users, new) => drop(after.applied.remove(name)),
                (Some(old), Some(new)) if is_like(&merged.all, new) && !new.adds_nothing_to(old) => {
                    copy_entry(name, &self.applied, &mut after.applied);
                    copy_entry(name, &stored.configured, &mut wanted.configured);
                }
                _ => continue,
            }
            copy_entry(name, &stored.all, &mut wanted.all);
            after.pending.insert(name.clone());
        }
        after
    }

    /// For a plain replica, which stores nothing: counts as applied what its primary's users have already.
    pub fn caught_up(&self, stored: &Users, has_keys: bool) -> OwnUsers {
        let (merged, mut after) = (self.merge(stored, has_keys).users, self.clone());
        for name in self.pending.iter().filter(|name| merged.all.get(*name) == stored.all.get(*name)) {
            copy_entry(name, &self.defined.users, &mut after.applied);
        }
        after
    }
}

impl Merged {
    /// Applies a new or edited definition. Its rules, its passwords and its switch count separately.
    fn edit(&mut self, name: &str, old: Option<&User>, new: &User) {
        let users = &mut self.users;
        let applied_switch = users.applied_switch(name, new);
        let mut user = match users.all.get(name) {
            Some(user) => user.clone(),
            None if name == DEFAULT_USER => User::open(),
            None if old.is_none() && applied_switch.is_none() => new.clone(),
            // No edit brings a deleted user back.
            None => return,
        };
        let sets_rules =
            old.is_none_or(|old| old.selectors != new.selectors) && !users.has_applied_rules(name, new);
        let sets_passwords = old
            .is_none_or(|old| (old.is_nopass, &old.hashes) != (new.is_nopass, &new.hashes))
            && applied_switch.is_none();
        let sets_switch = old.is_none_or(|old| old.is_on) != new.is_on && applied_switch != Some(new.is_on);
        if sets_rules {
            if user.selectors != new.selectors && old.is_none_or(|old| old.selectors != user.selectors) {
                self.warnings.push(format!(
                    "the rules of the user {name:?} in the settings have replaced other changes of its rules"
                ));
            }
            user.selectors.clone_from(&new.selectors);
        }
        if sets_passwords {
            user.set_passwords(merged_passwords(&user, old, new));
            user.is_nopass = new.is_nopass;
        }
        if sets_switch {
            user.is_on = new.is_on;
        }
        users.note_applied(name, new, (sets_rules, sets_passwords || sets_switch));
        users.put(name, user);
    }
}

/// A password that stays in the settings is not added again. Passwords of commands stay, unless the edit replaces a password.
fn merged_passwords(stored: &User, old: Option<&User>, new: &User) -> Vec<String> {
    let Some(old) = old.filter(|old| !old.is_nopass && !new.is_nopass) else { return new.hashes.clone() };
    let [has, had, wants] = [stored, old, new].map(|user| HashSet::<_>::from_iter(&user.hashes));
    let is_replacement = !wants.is_subset(&had) && !had.is_subset(&wants);
    let kept =
        stored.hashes.iter().filter(|hash| wants.contains(hash) || !is_replacement && !had.contains(hash));
    kept.chain(new.hashes.iter().filter(|hash| !had.contains(hash) && !has.contains(hash))).cloned().collect()
}

/// Copies an entry, or its absence.
fn copy_entry<T: Clone>(name: &str, from: &BTreeMap<String, T>, to: &mut BTreeMap<String, T>) {
    match from.get(name) {
        Some(entry) => to.insert(name.to_owned(), entry.clone()),
        None => to.remove(name),
    };
}
