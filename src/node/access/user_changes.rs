//! Changes users.
//!
//! Any member takes a change, and the primary of the first set stores it if no other came between and its own users admit the
//! caller. Each change also carries the edits of this node's settings that are not stored yet.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use emberkeep_storage::internal::Role;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::{Access, Caller, Pass, own_users::OwnUsers};
use crate::{
    error::{Code, Error, Result},
    node::configuration::{
        document::refuse_if_fenced,
        users::{DEFAULT_USER, Definitions, USERS_LEN_MAX, Users, json_len},
    },
    placement::FIRST,
};

/// How often a change is retried after a conflict with another one.
const ATTEMPTS: usize = 100;
/// How often, and at what interval, a node polls for a change from its primary.
const ARRIVAL_POLLS: usize = 1000;
const ARRIVAL_POLL: Duration = Duration::from_millis(5);
const ON_REPLICA: &str = "a replica does not change the users of its primary";
pub(crate) const NEEDS_PEER_KEY: &str = "a password or a rule for the user default also closes the log to the other nodes: first start \
                                         all nodes with the same --peer-key-file";

/// Forwards requests to the node that stores the users.
pub(crate) trait ForwardUsers: Send + Sync {
    /// Runs `Access::store_users` on that node.
    fn forward(self: Arc<Self>, next: Users, by: Option<Caller>) -> BoxFuture<'static, Result<Users>>;

    /// Requests the revision of that node's users.
    fn revision(self: Arc<Self>) -> BoxFuture<'static, Result<u64>>;
}

impl Access {
    pub(crate) fn forward_users_by(&self, way: Weak<dyn ForwardUsers>) {
        self.forward.get_or_init(|| way);
    }

    pub(super) fn way_to_users(&self) -> Option<Arc<dyn ForwardUsers>> {
        self.forward.get().and_then(Weak::upgrade)
    }

    pub(super) fn is_plain_replica(&self) -> bool {
        self.log.role() == Role::Replica && !self.log.is_member()
    }

    fn has_peers(&self) -> bool {
        self.log.is_member()
            || self.topology.placement().is_some()
            || !self.log.answering_replicas().is_empty()
    }

    pub(super) fn lacks_peer_key(&self) -> bool {
        self.has_peers() && !self.topology.is_detached() && !self.has_peer_key.load(Ordering::Relaxed)
    }

    /// Returns when the change is durable, and in effect on this node. `change` may run several times.
    pub(crate) async fn change_users<T, E: From<Error>>(
        self: &Arc<Self>,
        by: &Pass,
        change: impl Fn(&mut Users) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let _turn = self.changing.lock().await;
        self.commit_users(Some(by), &self.keys().own, change).await
    }

    /// Replaces all users with those of a file. A plain replica applies the edits of its file, and succeeds if that has the same effect.
    pub(crate) async fn load_users(self: &Arc<Self>, by: &Pass, defined: Definitions) -> Result<()> {
        let _turn = self.changing.lock().await;
        let before = self.keys();
        if before.own.defined.fits && !defined.fits {
            return Err(too_long(json_len(&defined.users)));
        }
        let mut own = OwnUsers::new(defined, before.own.record.clone(), before.own.is_shared);
        if !own.defined.lists_default && !before.own.pending.contains(DEFAULT_USER) {
            own.pending.remove(DEFAULT_USER);
        }
        if !self.is_plain_replica() {
            let load = |users: &mut Users| {
                users.load(&own.defined);
                Ok(())
            };
            return self.commit_users(Some(by), &own, load).await;
        }
        self.set_own_users(own);
        let merged = |table: &super::Table| table.own.merge(&table.stored, self.has_closing_key()).users;
        audit(&merged(&before), &merged(&self.keys()), Some(&by.caller()));
        // The operator may have just loaded this file on the primary too.
        if let Some(way) = self.way_to_users()
            && let Ok(revision) = way.revision().await
            && self.await_users(revision).await.is_ok()
        {
            self.observe_users(Some(&mut None)).await;
        }
        let table = self.keys();
        let (current, mut loaded) = (merged(&table), merged(&table));
        loaded.load(&table.own.defined);
        if current.changed_names(&loaded).is_empty() {
            return Ok(());
        }
        let what =
            "the edits of the file apply here, but other users differ from it: run ACL LOAD on the primary";
        Err(Error::new(Code::ReadOnly, format!("{ON_REPLICA}; {what}")))
    }

    /// Stores the merge of `own`, with a change on top. The caller holds `changing`. `by` is `None` for the settings alone.
    pub(super) async fn commit_users<T, E: From<Error>>(
        self: &Arc<Self>,
        by: Option<&Pass>,
        own: &OwnUsers,
        change: impl Fn(&mut Users) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        if self.is_plain_replica() {
            return Err(Error::new(Code::ReadOnly, ON_REPLICA).into());
        }
        let document = self.config.document()?;
        let (room, mut stored) = (document.room_for_users(), document.users);
        let mut has_paused = !self.has_peers();
        for _ in 0..ATTEMPTS {
            let (table, has_keys) = (self.keys(), self.has_closing_key());
            let (before, merged) = (table.own.merge(&stored, has_keys).users, own.merge(&stored, has_keys));
            let mut next = merged.users.clone();
            let outcome = change(&mut next)?;
            let wanted = next.clone();
            let after = own.fit(&stored, &merged.users, &mut next, room);
            next.revision += u64::from(next != stored);
            if !has_paused && stored.loses_a_password_in(&next) {
                self.let_logins_be_confirmed(by).await;
                has_paused = true;
            }
            let caller = by.map(Pass::caller);
            // The node that stores them checks again.
            caller.iter().try_for_each(|caller| self.check_user(caller, &before))?;
            let current = match self.way_to_users() {
                Some(way) => way.forward(next.clone(), caller.clone()).await?,
                None => self.store_users(next.clone(), caller.as_ref()).await?,
            };
            // The node that stores users adds the revoked passwords.
            next.revoked.clone_from(&current.revoked);
            if current == next {
                merged.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                // The node that stores users logs what it has stored.
                if by.is_some() && (!self.stores_users() || !after.pending.is_empty()) {
                    audit(&before, &wanted, caller.as_ref());
                }
                self.await_users(next.revision).await?;
                self.record_own_users(after).await;
                return Ok(outcome);
            }
            stored = current;
        }
        Err(Error::new(Code::Overloaded, "other clients keep changing the users: try again").into())
    }

    async fn await_users(&self, revision: u64) -> Result<()> {
        let mut polls = 0..ARRIVAL_POLLS;
        while self.users_revision() < revision {
            polls.next().ok_or_else(|| {
                Error::new(Code::Behind, "the change is stored, but has not reached this node yet")
            })?;
            sleep(ARRIVAL_POLL).await;
        }
        Ok(())
    }

    /// On the primary of the first set: stores these users if they have the next revision. Returns the committed ones.
    pub(crate) async fn store_users(&self, mut next: Users, by: Option<&Caller>) -> Result<Users> {
        // A deposed primary must not confirm that there is nothing to revoke.
        self.log.wait_for_lease().await;
        if self.log.role() != Role::Primary {
            return Err(Error::new(Code::Behind, "the primary has changed, and nothing was done: try again"));
        }
        let needs_peer_key = self.lacks_peer_key();
        let (users, barrier) = self.config.change_document(|document| {
            by.into_iter().try_for_each(|caller| self.check_caller(caller))?;
            if next.revision != document.users.revision + 1 {
                return Ok((document.users.clone(), None));
            }
            refuse_if_fenced(document.is_fenced || self.topology.distrusts_map())?;
            if next.restricts_default() && needs_peer_key {
                return Err(Error::invalid(NEEDS_PEER_KEY));
            }
            if let Some(placement) = &mut document.placement {
                self.topology.refuse_detached("the users belong to its cluster")?;
                if placement.own != FIRST {
                    return Err(Error::new(Code::Behind, "this set is joining a cluster: try again"));
                }
                // The other sets copy the users together with the map.
                placement.map.epoch += 1;
            }
            next.revoked.clone_from(&document.users.revoked);
            let grants_more = self.grants_more(&document.users, &next);
            next.note_revoked(&document.users);
            let before = std::mem::replace(&mut document.users, next.clone());
            if grants_more {
                if json_len(&next) > next.len_max() {
                    return Err(too_long(json_len(&next)));
                }
                document.check_room()?;
            }
            Ok((next, Some(before)))
        })?;
        let (users, before) = users;
        before.iter().for_each(|before| audit(before, &users, by));
        self.log.wait_for(barrier).await?;
        Ok(users)
    }

    /// Whether a change needs room for anything but a revocation.
    fn grants_more(&self, stored: &Users, next: &Users) -> bool {
        let table = self.keys();
        let known = |name| stored.all.get(name).or_else(|| table.users.get(name).map(|user| &**user));
        json_len(next) > json_len(stored)
            && next.all.iter().any(|(name, user)| known(name).is_none_or(|old| !user.adds_nothing_to(old)))
    }

    /// Whether this node is the primary that stores the users, and so always has the current ones.
    pub(crate) fn stores_users(&self) -> bool {
        let is_first = self
            .topology
            .placement()
            .is_none_or(|placement| placement.own == FIRST && !placement.is_awaited());
        self.topology.is_detached()
            || self.log.role() == Role::Primary
                && self.log.has_lease()
                && is_first
                && !self.topology.is_fenced()
    }

    pub(crate) fn users_revision(&self) -> u64 {
        self.keys().stored.revision
    }

    pub(crate) fn has_stored_users(&self) -> bool {
        !self.config.cached_document().users.is_empty()
    }
}

fn audit(before: &Users, after: &Users, by: Option<&Caller>) {
    let mut names = before.changed_names(after);
    // The name of a user has no spaces.
    let users = names.join(" ");
    names.retain(|name| *name != DEFAULT_USER && !after.all.contains_key(*name));
    if !users.is_empty() {
        let by = by.map_or("a node's settings", |caller| &caller.name);
        tracing::info!(target: "audit", users, deleted = names.join(" "), by, "users were changed");
    }
}

fn too_long(len: usize) -> Error {
    Error::invalid(format!("the users are too long together, len={len} max={USERS_LEN_MAX}"))
}
