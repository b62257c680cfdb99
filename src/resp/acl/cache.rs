//! Parsed permissions, so that the cost of a login does not grow with the rules of its user.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use super::rules::Permissions;
use crate::{
    node::{access::Pass, users::User},
    sync::Mutex,
};

type ByName = HashMap<String, (Weak<User>, Arc<Permissions>)>;

#[derive(Debug, Default)]
pub(crate) struct PermissionCache(Mutex<ByName>);

impl PermissionCache {
    pub(crate) fn of(&self, pass: &Pass) -> Arc<Permissions> {
        let Some(user) = pass.user() else { return Arc::new(Permissions::of_key(pass.grant().clone())) };
        let name = &pass.grant().name;
        if let Some((_, known)) = self.0.lock().get(name).filter(|(of, _)| of.as_ptr() == Arc::as_ptr(user)) {
            return known.clone();
        }
        let parsed = Arc::new(Permissions::of_user(name, user));
        self.0.lock().insert(name.clone(), (Arc::downgrade(user), parsed.clone()));
        parsed
    }

    /// Drops the entries of users that no longer exist.
    pub(crate) fn prune(&self) {
        self.0.lock().retain(|_, (user, _)| user.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Node, users::Definitions};

    #[test]
    fn rules_are_parsed_once_after_each_change() {
        let (node, cache) = (Node::simulated(), PermissionCache::default());
        let define = |rules: &str| {
            let users =
                [("ann".to_owned(), User { selectors: vec![rules.to_owned()], ..User::open() })].into();
            node.access().configure_users(Definitions { users, ..Definitions::default() }, false).unwrap();
        };
        let log_in = || cache.of(&node.access().log_in("ann", b"", [127, 0, 0, 1].into()).unwrap());
        define("~a");
        assert!(Arc::ptr_eq(&log_in(), &log_in()));
        define("~b");
        assert_eq!(log_in().selectors[0].describe()[1], "~b");
    }
}
