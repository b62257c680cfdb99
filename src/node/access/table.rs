//! The keys and users that are in effect on a node, parsed once after each change.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, atomic::Ordering},
};

use emberkeep_storage::Lsn;

use super::{Access, Grant, Pass, hash, keys, own_users::OwnUsers};
use crate::node::configuration::{
    document::Document,
    users::{DEFAULT_USER, User, Users},
};

/// Changes whenever access may have: the LSN of the configuration, and the number of changes of this node's own users.
pub(crate) type AccessVersion = (Lsn, u64);

pub(super) struct Table {
    pub at: AccessVersion,
    pub keys: HashMap<Arc<str>, ([u8; 32], Arc<Grant>)>,
    /// There are keys, or they cannot be read, or the primary has an operator's key.
    pub needs_keys: bool,
    pub stored: Users,
    pub own: Arc<OwnUsers>,
    /// The stored users merged with those of this node's settings. Always includes `default`.
    pub users: Arc<BTreeMap<String, Arc<User>>>,
    /// The merge differs from the stored users.
    pub has_local_users: bool,
}

impl Default for Table {
    fn default() -> Table {
        let (at, keys, stored, own) = Default::default();
        Table {
            at,
            keys,
            needs_keys: false,
            stored,
            own,
            users: shared(Users::default()),
            has_local_users: false,
        }
    }
}

impl Access {
    #[inline]
    pub(crate) fn access_version(&self) -> AccessVersion {
        (self.storage.engine.config_lsn(), self.own_changes.load(Ordering::Acquire))
    }

    pub(super) fn keys(&self) -> Arc<Table> {
        let mut current = self.table.lock();
        if current.at != self.access_version() {
            *current = Arc::new(current.next(self, current.own.clone()));
        }
        current.clone()
    }

    pub(super) fn set_own_users(&self, own: OwnUsers) {
        let mut current = self.table.lock();
        self.own_changes.fetch_add(1, Ordering::Release);
        *current = Arc::new(current.next(self, Arc::new(own)));
    }
}

impl Table {
    /// The pass for a client's key.
    pub(super) fn find(&self, secret: &[u8]) -> Option<Pass> {
        let (id, (stored, grant)) = self.keys.get_key_value(keys::id_of(secret)?)?;
        (*stored == hash(secret)).then(|| Pass::new(grant.clone(), Some(id.clone()), self.at))
    }

    fn next(&self, access: &Access, own: Arc<OwnUsers>) -> Table {
        let config = access.storage.engine.config();
        let at = (config.lsn, access.access_version().1);
        let Document { keys, is_protected, users: stored, .. } = match Document::parse(&config.bytes) {
            Ok(document) => document,
            Err(error) => {
                tracing::error!("no key of the data set is accepted: {}", error.detail());
                // Not even `--insecure-no-auth` opens data whose passwords cannot be read.
                let stored =
                    Users { all: [(DEFAULT_USER.to_owned(), User::default())].into(), ..Users::default() };
                return Table {
                    at,
                    needs_keys: true,
                    users: shared(stored.clone()),
                    stored,
                    own,
                    ..Table::default()
                };
            }
        };
        let keys = HashMap::from_iter(
            keys.iter().filter_map(|key| Some((key.id.as_str().into(), keys::grant(key)?))),
        );
        let needs_keys = is_protected || !keys.is_empty();
        // Most changes of the configuration move slots.
        let (users, has_local_users) =
            if (at.1, needs_keys, &stored) == (self.at.1, self.needs_keys, &self.stored) {
                (self.users.clone(), self.has_local_users)
            } else {
                let has_keys = access.rules.get().map_or(needs_keys, |rules| rules.closes(needs_keys));
                let merged = own.merge(&stored, has_keys).users;
                let differs = !stored.changed_names(&merged).is_empty();
                (shared(merged), differs)
            };
        Table { at, keys, needs_keys, stored, own, users, has_local_users }
    }
}

fn shared(Users { mut all, .. }: Users) -> Arc<BTreeMap<String, Arc<User>>> {
    all.entry(DEFAULT_USER.to_owned()).or_insert_with(User::open);
    Arc::new(all.into_iter().map(|(name, user)| (name, Arc::new(user))).collect())
}
