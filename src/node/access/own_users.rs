//! Merges the users of a node's flags and files into the stored ones. docs/security.md states the rules.
//!
//! The merge has three sides: the settings, the settings that this node applied last, and the stored users. Only a difference
//! between the first two changes the third. An edit may reach this node long after the others, and must not undo what has happened
//! since. So the merge skips the definition that any node applied last, by its stored digest, and each password that this node has
//! seen come and go, or that the stored users list as revoked.
//!
//! Everything here is pure. `user_changes` stores the results.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde::{Deserialize, Serialize};

use crate::node::configuration::users::{
    DEFAULT_USER, Definitions, User, UserMap, Users, all_fingerprints, fingerprints, json_len,
};

/// The most passwords that a node remembers.
const SEEN_MAX: usize = 10_000;
/// The maximum length of the users that release 0.2.0 stored.
const RELEASED_LEN_MAX: usize = 96 << 10;

const OPENED: &str = "the settings no longer protect the user default: clients need no password now, unless the data has API keys or has had \
                      an operator's key";
const KEPT: &str = "the settings of this node no longer protect the user default, but its stored login stays in effect: to open \
                    the server, run CONFIG SET requirepass \"\", or ACL SETUSER default on nopass ~* &* +@all if that user is off or \
                    has rules";
const CLOSED: &str =
    "the user default needed no password, so this node has installed the one in its settings";

/// The settings of a node, and how much of them is merged into the stored users.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OwnUsers {
    pub defined: Definitions,
    pub record: Record,
    /// The names whose merge is not stored yet. Until then the merge is in effect on this node only.
    pub pending: BTreeSet<String>,
    /// The users belong to a set, a cluster or a primary, so this node's settings never open them.
    pub is_shared: bool,
}

/// The state of the merge that a node keeps across restarts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The definitions that the node applied last.
    pub applied: UserMap,
    /// The [`fingerprints`] of the other passwords that the stored users have had, the oldest first.
    seen: Vec<String>,
    /// The fingerprints of the passwords that this node's settings have had, the oldest first. An operator may go back to them.
    #[serde(default)]
    own: Vec<String>,
}

impl Record {
    /// Builds the record for a node that has none. Its settings count as applied, unless they were too long to be stored.
    /// `was_released`: release 0.2.0 has run here with settings for users.
    pub(super) fn adopted(defined: &Definitions, stored: &Users, was_released: bool) -> Record {
        let is_installed = |name: &String| stored.configured.contains_key(name);
        let mut together = stored.clone();
        for (name, user) in &defined.users {
            together.put(name, user.clone());
            together.configured.insert(name.clone(), user.digest());
        }
        // Release 0.2.0 kept such settings in effect without storing them. Only a later one stores users without their digests.
        let was_local = was_released
            && json_len(&together) > RELEASED_LEN_MAX
            && defined.users.keys().all(|name| is_installed(name) || !stored.all.contains_key(name));
        let mut applied = defined.users.clone();
        if was_local || !defined.fits {
            applied = stored.all.clone();
            applied.retain(|name, _| is_installed(name));
            if !was_local || !defined.users.contains_key(DEFAULT_USER) {
                copy_entry(DEFAULT_USER, &defined.users, &mut applied);
            }
        }
        Record { applied, ..Record::default() }
    }
}

/// The result of a merge.
pub(super) struct Merged {
    pub users: Users,
    pub warnings: Vec<String>,
}

impl OwnUsers {
    pub(super) fn new(defined: Definitions, record: Record, is_shared: bool) -> OwnUsers {
        let pending = defined.users.keys().chain(record.applied.keys()).cloned().collect();
        OwnUsers { defined, record, pending, is_shared }
    }

    /// Whether the list of users is missing on a node whose peers may still have it. That deletes no user.
    fn has_forgotten_list(&self) -> bool {
        self.is_shared && !self.defined.has_list
    }

    /// The applied definitions once all edits are stored.
    fn all_applied(&self) -> UserMap {
        let forgotten =
            self.record.applied.iter().filter(|(name, _)| self.has_forgotten_list() && *name != DEFAULT_USER);
        forgotten.chain(&self.defined.users).map(|(name, user)| (name.clone(), user.clone())).collect()
    }

    /// `has_keys`: API keys close the server, so a `default` without a password is off.
    pub(super) fn merge(&self, stored: &Users, has_keys: bool) -> Merged {
        let mut merged = Merged { users: stored.clone(), warnings: Vec::new() };
        let default = self.defined.users.get(DEFAULT_USER).filter(|_| self.pending.contains(DEFAULT_USER));
        let is_open = |users: &Users| users.default_user().admits_anybody(has_keys);
        // `default off` closes open data as a password does. Without the users that come with it, no client could log in.
        let switches_off = is_open(stored)
            && default
                .is_some_and(|user| !user.is_on && stored.applied_switch(DEFAULT_USER, user) != Some(false));
        let own = HashSet::<_>::from_iter(&self.record.own);
        let revoked = stored.revoked.iter().filter(|password| self.is_shared && !own.contains(password));
        let seen = HashSet::<_>::from_iter(self.record.seen.iter().chain(revoked));
        for name in &self.pending {
            let is_new = stored.revision == 0
                || switches_off && (name == DEFAULT_USER || !stored.all.contains_key(name));
            let (old, new) =
                (self.record.applied.get(name).filter(|_| !is_new), self.defined.users.get(name));
            let adds_revoked = || {
                let known = HashSet::<_>::from_iter(
                    fingerprints(name, old).chain(fingerprints(name, stored.all.get(name))),
                );
                fingerprints(name, new).any(|password| seen.contains(&password) && !known.contains(&password))
            };
            let is_deleted = || {
                !stored.all.contains_key(name)
                    && stored
                        .configured
                        .get(name)
                        .is_some_and(|digest| digest.is_empty() || !self.defined.fits)
            };
            match (old, new) {
                _ if old == new => {}
                _ if !is_new && !seen.is_empty() && adds_revoked() => merged.warnings.push(format!(
                    "the edit of the user {name:?} is ignored, because it adds a revoked password"
                )),
                _ if name == DEFAULT_USER => {
                    self.edit_default(&mut merged, old.unwrap_or(&User::open()), new)
                }
                (_, Some(new)) if !is_deleted() => merged.edit(name, old, new),
                (Some(old), None) if !self.has_forgotten_list() => self.remove(&mut merged, name, old),
                _ => {}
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
            None if !self.is_shared && self.defined.has_list && before.is_like(old) => {
                merged.users.put(DEFAULT_USER, User::open())
            }
            None => {}
        }
        let mut user = merged.users.default_user();
        if drops_passwords
            && (user.remove_passwords_of(old) || old.hashes.is_empty() && new.is_some())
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
        if (drops_passwords || new.is_none()) && !user.is_like(&before) {
            merged.users.configured.remove(DEFAULT_USER);
        }
        merged.users.put(DEFAULT_USER, user);
    }

    /// Handles a user other than `default` that the settings no longer define.
    fn remove(&self, Merged { users, warnings }: &mut Merged, name: &str, old: &User) {
        let is_installed = users.configured.contains_key(name);
        let Some(user) = users.all.get_mut(name) else {
            // The digest keeps the user deleted on nodes that still have its line, or get their file back.
            if self.defined.has_list && (!self.is_shared || self.defined.fits) {
                users.configured.remove(name);
            }
            return;
        };
        let (is_unchanged, had_password) = (user.is_like(old), user.remove_passwords_of(old));
        if is_unchanged || self.defined.has_list && (is_installed || had_password) {
            users.all.remove(name);
        }
        if had_password || !users.all.contains_key(name) {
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
    pub(super) fn fit(&self, stored: &Users, merged: &Users, wanted: &mut Users, room: usize) -> OwnUsers {
        for (name, user) in &self.defined.users {
            if merged.all.get(name) != wanted.all.get(name) {
                wanted.configured.entry(name.clone()).or_insert_with(|| user.digest());
            }
        }
        for (name, user) in wanted.all.iter_mut().filter(|(name, _)| *name != DEFAULT_USER) {
            // A user of a file that does not fit has existed before, and keeps its connections.
            let is_created = self.defined.fits || !merged.all.contains_key(name);
            user.since = stored
                .all
                .get(name)
                .map_or(if is_created { stored.revision + 1 } else { 0 }, |old| old.since);
        }
        let is_too_long = |users: &Users| json_len(users) > room.min(users.len_max());
        if is_too_long(wanted) {
            // These digests protect no command's change.
            let Users { all, configured, .. } = wanted;
            configured.retain(|name, digest| {
                name == DEFAULT_USER || all.get(name).is_none_or(|user| user.digest() != *digest)
            });
        }
        let mut after = self.clone();
        // This node may replace a password that has not reached it yet.
        after.note_own_passwords(stored);
        (after.record.applied, after.pending) = (self.all_applied(), BTreeSet::new());
        if !is_too_long(wanted) {
            return after;
        }
        for name in self.pending.iter().filter(|name| *name != DEFAULT_USER) {
            let is_like = |users: &UserMap, new| users.get(name).is_some_and(|user| user.is_like(new));
            match (stored.all.get(name), wanted.all.get(name)) {
                (None, Some(new)) if is_like(&self.defined.users, new) => {
                    drop(after.record.applied.remove(name))
                }
                (Some(old), Some(new)) if is_like(&merged.all, new) && !new.adds_nothing_to(old) => {
                    copy_entry(name, &self.record.applied, &mut after.record.applied);
                    copy_entry(name, &stored.configured, &mut wanted.configured);
                }
                _ => continue,
            }
            copy_entry(name, &stored.all, &mut wanted.all);
            after.pending.insert(name.clone());
        }
        if is_too_long(wanted) {
            // An empty digest is enough to keep a user deleted.
            let deleted = wanted
                .configured
                .iter_mut()
                .filter(|(name, _)| *name != DEFAULT_USER && !wanted.all.contains_key(*name));
            deleted.for_each(|(_, digest)| digest.clear());
        }
        after
    }

    /// Ends the pending edits that the stored users have already, or have overtaken with other passwords since `before`.
    pub(super) fn catch_up(&mut self, before: &Users, stored: &Users, has_keys: bool) {
        let (merged, all_applied) = (self.merge(stored, has_keys).users, self.all_applied());
        if stored.revision == 0 {
            // There was nothing to adopt.
            self.record.applied.clear();
        }
        for name in &self.pending {
            let [old, new] = [before, stored].map(|users| users.all.get(name).map(|user| &user.hashes));
            if merged.all.get(name) == stored.all.get(name) || old != new && all_applied.contains_key(name) {
                copy_entry(name, &all_applied, &mut self.record.applied);
            }
        }
    }

    /// Remembers the stored passwords. Those of its own settings are left out, so that an operator can go back to them.
    pub(super) fn observe(&mut self, stored: &Users) {
        let (mut known, seen) =
            (HashSet::<_>::from_iter(all_fingerprints(&self.record.applied)), &mut self.record.seen);
        seen.extend(all_fingerprints(&stored.all));
        seen.retain(|password| known.insert(password.clone()));
        seen.drain(..seen.len().saturating_sub(SEEN_MAX));
        self.note_own_passwords(stored);
    }

    /// Remembers the applied passwords that are in effect. A skipped edit counts as applied too, but its password never was.
    fn note_own_passwords(&mut self, stored: &Users) {
        let (in_effect, own) = (HashSet::<_>::from_iter(all_fingerprints(&stored.all)), &mut self.record.own);
        own.extend(all_fingerprints(&self.record.applied).filter(|password| in_effect.contains(password)));
        let mut known = HashSet::new();
        own.retain(|password| known.insert(password.clone()));
        own.drain(..own.len().saturating_sub(SEEN_MAX));
    }
}

impl Merged {
    /// Applies a new or edited definition. Rules, passwords and the on/off switch are merged separately.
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
            // This node has missed the edit of another one. The stored revocations may be too few to show their order.
            if users.configured.contains_key(name)
                && old.is_some_and(|old| users.applied_switch(name, old).is_none())
            {
                self.warnings.push(format!(
                    "the passwords of the user {name:?} in the settings override the edit of another node: if these \
                     settings are outdated, their passwords may be revoked ones, so update them and restart this node"
                ));
            }
            user.set_passwords(merged_passwords(&user, old, new));
            user.is_nopass = new.is_nopass;
        }
        if sets_switch {
            user.is_on = new.is_on;
        }
        users.note_applied(name, new, sets_rules, sets_passwords || sets_switch);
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
