//! Logins on the Redis port: as a user, or with an API key as the password.

use std::{net::IpAddr, sync::Arc};

use super::{Grant, OPERATOR, Pass, Right, Table, hash, keys, not_yet_known};
use crate::node::{
    Node,
    error::{Code, Error, Result},
    users::{DEFAULT_USER, User, UserMap, Users, hex_hash},
};

impl Node {
    /// A user as it is in effect. While API keys are required, `default` is off until it gets a password or an admin turns it on.
    pub(crate) fn user_in(&self, users: &Users, name: &str) -> Option<User> {
        let user = users.all.get(name).cloned();
        if name != DEFAULT_USER {
            return user;
        }
        let mut user = user.unwrap_or_else(User::open);
        user.is_on &= !user.is_nopass || user.overrides_keys || !self.has_closing_key();
        Some(user)
    }

    pub(crate) fn user(&self, name: &str) -> Option<User> {
        self.user_in(&self.keys().users, name)
    }

    pub(crate) fn users(&self) -> UserMap {
        let mut all = self.keys().users.all.clone();
        all.extend(self.user(DEFAULT_USER).map(|user| (DEFAULT_USER.to_owned(), user)));
        all
    }

    /// Whether a client of the Redis port must log in.
    pub(crate) fn requires_password(&self) -> bool {
        !self.user(DEFAULT_USER).is_some_and(|user| user.is_on && user.is_nopass)
    }

    /// Whether this member still copies the data, and so cannot tell whether its set has a password.
    pub(crate) fn awaits_users(&self) -> bool {
        self.is_incomplete() && !self.was_removed()
    }

    /// Whether protected mode turns this client of the Redis port away.
    pub(crate) fn is_protected_from(&self, from: IpAddr) -> bool {
        self.access.is_stranger(from) && !self.requires_password()
    }

    /// The pass of a client of the Redis port that has not logged in.
    pub(crate) fn default_pass(&self, from: IpAddr) -> Option<Pass> {
        // First, because the users may arrive meanwhile.
        let (is_provisional, table) = (self.may_lack_keys(), self.keys());
        let user = self.user_in(&table.users, DEFAULT_USER)?;
        (user.is_on && user.is_nopass && !self.access.is_stranger(from)).then(|| Pass {
            id: None,
            is_provisional,
            ..Pass::of_user(DEFAULT_USER, user, &table)
        })
    }

    /// # Errors
    /// As [`pass`](Self::pass). Wrong passwords are counted for each pair of address and user.
    pub(crate) fn log_in(&self, name: &str, password: &[u8], from: IpAddr) -> Result<Pass> {
        let refused =
            || Error::new(Code::Unauthenticated, "invalid username-password pair or user is disabled.");
        let is_meant = |key: &str| name == DEFAULT_USER || name == key;
        // Before the table, because the users may arrive meanwhile.
        let (may_lack_users, awaits_users) = (self.may_lack_keys(), self.awaits_users());
        let or_retry = |error| if may_lack_users { not_yet_known("password") } else { error };
        let table = self.keys();
        let user = self.user_in(&table.users, name).filter(|user| user.is_on);
        if password.starts_with(keys::BEGIN.as_bytes()) && self.requires_key() {
            match self.pass(Some(password), from) {
                Ok(pass) if is_meant(&pass.grant.name) => return Ok(pass),
                Err(error) if user.is_none() => return Err(error),
                _ => {}
            }
        }
        let guesser = (from, Some(hash(name.as_bytes())));
        self.check_guesses(&guesser).map_err(or_retry)?;
        if is_meant(OPERATOR)
            && let Some(pass) = self.operator_pass(password, &table)
        {
            return Ok(pass);
        }
        let hash = hex_hash(password);
        match user {
            Some(user) if user.is_nopass && name == DEFAULT_USER => match awaits_users {
                // The copy may bring a password, which would end this login.
                true => Err(not_yet_known("password")),
                false => self.default_pass(from).ok_or_else(refused),
            },
            Some(user) if user.is_nopass || user.hashes.contains(&hash) => {
                Ok(Pass::of_user(name, user, &table))
            }
            _ => {
                self.access.wrong.take(guesser, self.monotonic());
                // Other names are not limited in number, and would flood the log.
                if user.is_some() || is_meant(OPERATOR) {
                    tracing::warn!(%from, user = name, "a client has sent a wrong password or operator's key");
                }
                Err(or_retry(refused()))
            }
        }
    }

    /// As in Redis, a connection keeps its user when that gets a new password or is turned off. But the first API key ends the
    /// access of clients that never logged in.
    pub(super) fn renewed_user(&self, pass: &Pass, old: &User, table: &Table) -> Option<Pass> {
        let user = self.user_in(&table.users, &pass.grant.name).filter(|user| user.since == old.since)?;
        let may_stay = pass.id.is_some()
            || user.is_on && user.is_nopass
            || !pass.is_provisional && !self.has_closing_key();
        may_stay.then(|| Pass {
            at: table.at,
            is_unlimited: user.is_unlimited(),
            user: Some(Arc::new(user)),
            ..pass.clone()
        })
    }
}

impl Pass {
    /// Its grant has no right, because passwords open only the Redis port.
    fn of_user(name: &str, user: User, table: &Table) -> Pass {
        let grant =
            Grant { name: name.to_owned(), right: Right::Anyone, prefix: Vec::new(), databases: Vec::new() };
        let pass = Pass::new(Arc::new(grant), Some(format!("user {name}").into()), table.at);
        Pass { is_unlimited: user.is_unlimited(), user: Some(Arc::new(user)), ..pass }
    }

    /// `None` for an API key.
    pub(crate) fn user(&self) -> Option<&User> {
        self.user.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{
        access::{
            WRONG_MAX,
            tests::{HERE, OPERATOR_KEY},
        },
        replication::ReplicaSet,
    };

    #[test]
    fn a_copying_member_accepts_no_unknown_password() {
        let node = Node::simulated();
        node.engine().demote().unwrap();
        node.log_in("default", b"pw", HERE).unwrap();
        node.replication().set_complete(false);
        assert_eq!(node.log_in("default", b"pw", HERE).unwrap_err().code(), Code::Recovering);
    }

    #[test]
    fn a_replica_that_is_behind_limits_guesses_with_an_error_that_clients_retry() {
        let node = Node::simulated();
        node.protect(Some(OPERATOR_KEY), false);
        node.engine().demote().unwrap();
        let guess = || node.log_in(OPERATOR, b"pw", HERE).unwrap_err().code();
        let operator = || node.log_in(OPERATOR, OPERATOR_KEY.as_bytes(), HERE);
        operator().unwrap();
        (0..WRONG_MAX).for_each(|_| assert_eq!(guess(), Code::Recovering));
        assert_eq!(operator().unwrap_err().code(), Code::Recovering);
    }

    /// No copy will come, so a client that was told to retry would never stop.
    #[test]
    fn a_removed_member_waits_for_no_users() {
        let node = Node::simulated();
        node.engine().demote().unwrap();
        node.replication().set_members(ReplicaSet { is_removed: true, ..ReplicaSet::default() });
        assert_eq!(node.log_in("default", b"pw", HERE).unwrap().grant().name, "default");
    }
}
