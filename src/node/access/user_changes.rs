//! Changes users, by commands and by the settings of a node.
//!
//! Any member takes a change, and the primary of the first set stores it if no other came between. The users of a node's settings
//! are in effect there from its startup, and are stored as soon as that is possible. `exports/.users` lists their names, so that the
//! next startup can tell a removed setting from a node that never had it.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, MutexGuard, PoisonError, Weak, atomic::Ordering},
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::Table;
use crate::{
    node::{
        Node, Role, Status,
        configuration::document::refuse_if_fenced,
        error::{Code, Error, Result},
        run_blocking,
        users::{DEFAULT_USER, UserMap, Users},
    },
    placement::FIRST,
};

const NAMES_FILE: &str = ".users";
/// The part of the data set's configuration that users may take.
const STORED_LEN_MAX: usize = 96 << 10;
/// How often a change is made again because another one came first.
const ATTEMPTS: usize = 100;
/// A node waits for a change that it has forwarded in this many steps of this length.
const ARRIVAL_POLLS: usize = 1000;
const ARRIVAL_POLL: Duration = Duration::from_millis(5);
const RETRY_EVERY: Duration = Duration::from_millis(250);
pub(crate) const NEEDS_PEER_KEY: &str = "a password or a rule for the user default also closes the log to the other nodes: first start \
                                         all nodes with the same --peer-key-file";

/// The way to the node that stores users.
pub(crate) trait ForwardUsers: Send + Sync {
    /// [`Node::store_users`] there.
    fn forward(self: Arc<Self>, next: Users) -> BoxFuture<'static, Result<Users>>;
}

/// The users of this node's settings, until they are stored.
#[derive(Clone, Debug)]
pub(super) struct Configured {
    defined: UserMap,
    /// The settings of the last startup had `default`. Only then may its absence remove the password.
    had_default: bool,
}

impl Node {
    pub(crate) fn forward_users_by(&self, way: Weak<dyn ForwardUsers>) {
        self.access.forward.get_or_init(|| way);
    }

    /// Takes the users of the settings, before the first request. `None`: there is no such setting.
    pub(crate) fn configure_users(&self, defined: Option<UserMap>, has_peer_key: bool) -> Result<()> {
        self.access.has_peer_key.store(has_peer_key, Ordering::Relaxed);
        let before = self.add_configured_names(defined.iter().flat_map(UserMap::keys))?;
        if defined.is_some() || !before.is_empty() {
            *self.configured() = Some(Configured {
                defined: defined.unwrap_or_default(),
                had_default: before.contains(DEFAULT_USER),
            });
            *self.access.table.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(Table::of(self));
        }
        Ok(())
    }

    /// Returns the names that the file had before.
    fn add_configured_names<'n>(&self, names: impl Iterator<Item = &'n String>) -> Result<BTreeSet<String>> {
        let text =
            if self.is_memory_only() { None } else { self.read_note(NAMES_FILE).map_err(names_failed)? };
        let before: BTreeSet<_> = text.unwrap_or_default().lines().map(str::to_owned).collect();
        let all: BTreeSet<_> = names.cloned().chain(before.clone()).collect();
        if all != before {
            self.write_configured_names(all.iter())?;
        }
        Ok(before)
    }

    fn write_configured_names<'n>(&self, names: impl Iterator<Item = &'n String>) -> Result<()> {
        if self.is_memory_only() {
            return Ok(());
        }
        self.write_note(NAMES_FILE, &names.map(|name| format!("{name}\n")).collect::<String>())
            .map_err(names_failed)
    }

    fn configured(&self) -> MutexGuard<'_, Option<Configured>> {
        self.access.configured.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_plain_replica(&self) -> bool {
        self.role() == Role::Replica && !self.is_member()
    }

    /// The stored users, with those of this node's settings.
    pub(super) fn with_configured(&self, mut users: Users) -> Users {
        if let Some(Configured { defined, had_default }) = &*self.configured() {
            users.configure(defined, |name| {
                !self.is_plain_replica() && (name != DEFAULT_USER || *had_default)
            });
        }
        users
    }

    /// Retries until the users of the settings are stored. A plain replica keeps them to itself until it is promoted.
    pub(crate) async fn store_configured_users(self: Arc<Self>) {
        while self.configured().is_some() {
            if let Err(error) = self.change_users(|_| Ok::<_, Error>(())).await {
                *self.access.unstored.lock().unwrap_or_else(PoisonError::into_inner) =
                    error.detail().to_owned();
                sleep(RETRY_EVERY).await;
            }
        }
    }

    pub(in crate::node) fn users_check(&self) -> Option<(&'static str, Status, String)> {
        let differs = self.keys().users != self.cached_document().users && self.configured().is_some();
        let why = self.access.unstored.lock().unwrap_or_else(PoisonError::into_inner);
        (differs && !why.is_empty())
            .then(|| ("users", Status::Warn, format!("the users of this node's settings apply only here, not on other nodes or in backups: {why}")))
    }

    /// Replaces all users with those of a file.
    pub(crate) async fn load_users(self: &Arc<Self>, defined: UserMap) -> Result<()> {
        let (node, names) = (self.clone(), defined.clone());
        run_blocking(move || node.add_configured_names(names.keys())).await?;
        self.change_users(|users| {
            users.all.retain(|name, _| defined.contains_key(name));
            users.configured.clear();
            users.configure(&defined, |_| true);
            Ok(())
        })
        .await
    }

    /// Returns when the change is durable, and in effect on this node. `change` may run several times.
    pub(crate) async fn change_users<T, E: From<Error>>(
        self: &Arc<Self>,
        change: impl Fn(&mut Users) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        if self.is_plain_replica() {
            return Err(
                Error::new(Code::ReadOnly, "a replica does not change the users of its primary").into()
            );
        }
        let mut current = self.document()?.users;
        for _ in 0..ATTEMPTS {
            let mut next = self.with_configured(current.clone());
            let outcome = change(&mut next)?;
            next.revision += u64::from(next != current);
            current = match self.access.forward.get().and_then(Weak::upgrade) {
                Some(way) => way.forward(next.clone()).await?,
                None => self.store_users(next.clone()).await?,
            };
            if current == next {
                self.await_users(next.revision).await?;
                return Ok(outcome);
            }
        }
        Err(Error::new(Code::Overloaded, "other clients keep changing the users: try again").into())
    }

    /// Waits for a stored revision, which includes the users of the settings.
    async fn await_users(self: &Arc<Self>, revision: u64) -> Result<()> {
        let mut polls = 0..ARRIVAL_POLLS;
        while self.cached_document().users.revision < revision {
            polls.next().ok_or_else(|| {
                Error::new(Code::Behind, "the change is stored, but has not reached this node yet")
            })?;
            sleep(ARRIVAL_POLL).await;
        }
        let (Some(Configured { defined, .. }), node) = (self.configured().take(), self.clone()) else {
            return Ok(());
        };
        run_blocking(move || node.write_configured_names(defined.keys())).await
    }

    /// On the primary of the first set: stores these users if theirs is the next revision. Returns the committed ones.
    pub(crate) async fn store_users(&self, next: Users) -> Result<Users> {
        let has_peers =
            self.is_member() || self.placement().is_some() || !self.answering_replicas().is_empty();
        let (users, barrier) = self.change_document(|document| {
            if next.revision != document.users.revision + 1 {
                return Ok(document.users.clone());
            }
            refuse_if_fenced(document.is_fenced || self.distrusts_map())?;
            self.require_latest_format("stored users")?;
            if next.restricts_default()
                && has_peers
                && !self.is_detached()
                && !self.access.has_peer_key.load(Ordering::Relaxed)
            {
                return Err(Error::invalid(NEEDS_PEER_KEY));
            }
            let len = serde_json::to_vec(&next).expect("texts are valid JSON").len();
            if len > STORED_LEN_MAX {
                return Err(Error::invalid(format!(
                    "the users are too long together, len={len} max={STORED_LEN_MAX}"
                )));
            }
            if let Some(placement) = &mut document.placement {
                self.refuse_detached("the users belong to its cluster")?;
                if placement.own != FIRST {
                    return Err(Error::new(Code::Behind, "this set is joining a cluster: try again"));
                }
                // The other sets copy the users together with the map.
                placement.map.epoch += 1;
            }
            document.users = next.clone();
            Ok(next)
        })?;
        self.wait_for(barrier).await?;
        Ok(users)
    }

    pub(crate) fn has_stored_users(&self) -> bool {
        !self.cached_document().users.is_empty()
    }
}

fn names_failed(error: io::Error) -> Error {
    Error::new(Code::Io, format!("cannot use the file exports/{NAMES_FILE}: {error}"))
}
