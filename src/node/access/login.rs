//! Logins on the Redis port: as a user, or with an API key as the password.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use serde::{Deserialize, Serialize};

use super::{Access, Grant, OPERATOR, Pass, Right, Table, confirm::Answer, hash, keys, not_yet_known};
use crate::{
    error::{Code, Error, Result},
    node::{
        configuration::users::{DEFAULT_USER, User, Users, hex_hash},
        report::{Check, Status},
    },
};

/// The login of a connection as a user.
#[derive(Clone, Debug)]
pub(super) struct Login {
    /// The user as of the last check.
    pub user: Arc<User>,
    proof: Arc<Proof>,
}

#[derive(Debug)]
struct Proof {
    /// The hash of the client's password.
    hash: Option<String>,
    /// The last revision of the users that has accepted the password.
    accepted_at: AtomicU64,
    /// The revision that confirms the login. `None`: it needs no confirmation.
    answer: Option<Answer>,
}

/// The facts that decide whether a login lasts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Claim {
    since: u64,
    hash: Option<String>,
    is_confirmed: bool,
    /// False if the client is `default` because that needed no password.
    has_logged_in: bool,
}

impl Login {
    pub(super) fn claim(&self, has_logged_in: bool) -> Claim {
        let Proof { hash, accepted_at, answer } = &*self.proof;
        let confirms = |answer: &Answer| {
            answer.get().is_some_and(|revision| *revision <= accepted_at.load(Ordering::Relaxed))
        };
        Claim {
            since: self.user.since,
            hash: hash.clone(),
            is_confirmed: answer.as_ref().is_none_or(confirms),
            has_logged_in,
        }
    }
}

impl Access {
    /// Returns the effective user, taking the API keys into account.
    pub(crate) fn user_in(&self, users: &Users, name: &str) -> Option<User> {
        let user = if name == DEFAULT_USER { users.default_user() } else { users.all.get(name)?.clone() };
        Some(User { is_on: self.is_on(name, &user), ..user })
    }

    pub(crate) fn user(&self, name: &str) -> Option<User> {
        self.keys().users.get(name).map(|user| User { is_on: self.is_on(name, user), ..User::clone(user) })
    }

    pub(crate) fn user_names(&self) -> Vec<String> {
        self.keys().users.keys().cloned().collect()
    }

    fn is_on(&self, name: &str, user: &User) -> bool {
        user.is_on_beside(name == DEFAULT_USER && self.has_closing_key())
    }

    /// Whether a new login with this password succeeds.
    fn accepts(&self, name: &str, user: &User, hash: Option<&String>) -> bool {
        self.is_on(name, user) && (user.is_nopass || hash.is_some_and(|hash| user.hashes.contains(hash)))
    }

    /// Warns if the data requires keys, but no key or user exists with which a client could log in.
    pub(in crate::node) fn lockout_check(&self) -> Option<Check> {
        let admits = |(name, user): (&String, &Arc<User>)| {
            self.is_on(name, user) && (user.is_nopass || !user.hashes.is_empty())
        };
        let is_locked = self.has_closing_key()
            && !self.has_keys()
            && !self.may_lack_keys()
            && !self.keys().users.iter().any(admits);
        let what = "this node serves no client, because its data requires an API key and it has none: start it with \
                    --admin-key-file, or open it with --insecure-no-auth";
        is_locked.then(|| ("access", Status::Warn, what.to_owned()))
    }

    /// Whether a client of the Redis port must log in.
    pub(crate) fn requires_password(&self) -> bool {
        !self.accepts(DEFAULT_USER, &self.keys().users[DEFAULT_USER], None)
    }

    /// Whether this member still copies the data, and so cannot tell whether its set has a password.
    pub(crate) fn awaits_users(&self) -> bool {
        self.log.awaits_data()
    }

    /// Whether protected mode turns this client of the Redis port away.
    pub(crate) fn is_protected_from(&self, from: IpAddr) -> bool {
        self.is_stranger(from) && !self.requires_password()
    }

    /// The pass of a client of the Redis port that has not logged in.
    pub(crate) fn default_pass(&self, from: IpAddr) -> Option<Pass> {
        if self.requires_password() { None } else { self.user_pass(DEFAULT_USER, None, from) }
    }

    /// The pass of a user that accepts this password. The grant is empty, because passwords open only the Redis port.
    fn user_pass(&self, name: &str, hash: Option<String>, from: IpAddr) -> Option<Pass> {
        let (answer, table) = (self.ask_for_revision(), self.keys());
        let user = table.users.get(name).filter(|user| self.accepts(name, user, hash.as_ref()))?.clone();
        let is_anybody = name == DEFAULT_USER && user.is_nopass;
        if is_anybody && self.is_stranger(from) {
            return None;
        }
        let grant =
            Grant { name: name.to_owned(), right: Right::Anyone, prefix: Vec::new(), databases: Vec::new() };
        let pass = Pass::new(Arc::new(grant), (!is_anybody).then(|| format!("user {name}").into()), table.at);
        let proof = Arc::new(Proof { hash, accepted_at: table.stored.revision.into(), answer });
        Some(Pass { is_unlimited: user.is_unlimited(), login: Some(Login { user, proof }), ..pass })
    }

    /// # Errors
    /// As [`pass`](Self::pass). Wrong passwords are counted for each pair of address and user.
    pub(crate) fn log_in(&self, name: &str, password: &[u8], from: IpAddr) -> Result<Pass> {
        let refused =
            || Error::new(Code::Unauthenticated, "invalid username-password pair or user is disabled.");
        let is_meant = |key: &str| name == DEFAULT_USER || name == key;
        // Read before the table, because the users may arrive meanwhile.
        let (may_lack_users, awaits_users) = (self.may_lack_keys(), self.awaits_users());
        let or_retry = |error| if may_lack_users { not_yet_known("password") } else { error };
        let table = self.keys();
        let user = table.users.get(name).filter(|user| self.is_on(name, user));
        if password.starts_with(keys::BEGIN.as_bytes()) && self.requires_key() {
            match self.pass(Some(password), from) {
                Ok(pass) if is_meant(&pass.grant.name) => return Ok(pass),
                Err(error) if user.is_none() => return Err(error),
                _ => {}
            }
        }
        let guesser = (from, Some(hash(name.as_bytes())));
        self.guesses.check(&guesser, self.storage.monotonic()).map_err(or_retry)?;
        if is_meant(OPERATOR)
            && let Some(pass) = self.operator_pass(password, &table)
        {
            return Ok(pass);
        }
        if awaits_users && name == DEFAULT_USER && user.is_some_and(|user| user.is_nopass) {
            // The copy may bring another password, which would end this login.
            return Err(not_yet_known("password"));
        }
        self.user_pass(name, Some(hex_hash(password)), from).ok_or_else(|| {
            // Other names are not limited in number, and would flood the log.
            if self.guesses.count(guesser, password, self.storage.monotonic())
                && (user.is_some() || is_meant(OPERATOR))
            {
                tracing::warn!(%from, user = name, "a client has sent a wrong password or operator's key");
            }
            or_retry(refused())
        })
    }

    /// As in Redis, a confirmed login outlives its password and `off`. But the first API key ends the access of clients that never
    /// logged in.
    pub(super) fn keeps_login(&self, name: &str, user: &User, claim: &Claim) -> bool {
        let is_same_user = claim.since == user.since;
        match self.accepts(name, user, claim.hash.as_ref()) {
            // A user of the settings gets its `since` revision when it is stored.
            true => is_same_user || claim.since == 0,
            false => is_same_user && claim.is_confirmed && (claim.has_logged_in || !self.has_closing_key()),
        }
    }

    /// Whether the primary had newer users at this login than this node has now, and they are not about to arrive.
    #[inline]
    pub(crate) fn lacks_users_for(&self, pass: &Pass) -> bool {
        let Some(Proof { accepted_at, answer: Some(answer), .. }) =
            pass.login.as_ref().map(|login| &*login.proof)
        else {
            return false;
        };
        answer.get().is_some_and(|revision| *revision > accepted_at.load(Ordering::Relaxed))
            && self.may_lack_keys()
    }

    pub(super) fn renewed_user(&self, pass: &Pass, login: &Login, table: &Table) -> Option<Pass> {
        let (name, proof) = (&pass.grant.name, login.proof.clone());
        let user = table
            .users
            .get(name)
            .filter(|user| self.keeps_login(name, user, &login.claim(pass.has_key())))?
            .clone();
        if self.accepts(name, &user, proof.hash.as_ref()) {
            proof.accepted_at.fetch_max(table.stored.revision, Ordering::Relaxed);
        }
        Some(Pass {
            at: table.at,
            is_unlimited: user.is_unlimited(),
            login: Some(Login { user, proof }),
            ..pass.clone()
        })
    }
}

impl Pass {
    /// `None` for an API key.
    pub(crate) fn user(&self) -> Option<&Arc<User>> {
        self.login.as_ref().map(|login| &login.user)
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.login.iter().flat_map(|login| &login.proof.answer).any(|answer| answer.get().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{
        access::{
            guesses::WRONG_MAX,
            tests::{HERE, OPERATOR_KEY},
        },
        replication::ReplicaSet,
    };

    #[test]
    fn a_copying_member_accepts_no_unknown_password() {
        let access = Access::simulated();
        access.storage.engine.demote().unwrap();
        access.log_in("default", b"pw", HERE).unwrap();
        access.log.replication.set_complete(false);
        assert_eq!(access.log_in("default", b"pw", HERE).unwrap_err().code(), Code::Recovering);
    }

    #[test]
    fn a_replica_that_is_behind_limits_guesses_with_an_error_that_clients_retry() {
        let access = Access::simulated();
        access.protect(Some(OPERATOR_KEY), false);
        access.storage.engine.demote().unwrap();
        let guess = |n: u32| access.log_in(OPERATOR, &n.to_le_bytes(), HERE).unwrap_err().code();
        let operator = || access.log_in(OPERATOR, OPERATOR_KEY.as_bytes(), HERE);
        operator().unwrap();
        (0..WRONG_MAX).for_each(|n| assert_eq!(guess(n), Code::Recovering));
        assert_eq!(operator().unwrap_err().code(), Code::Recovering);
    }

    /// No copy will come, so a client that was told to retry would never stop.
    #[test]
    fn a_removed_member_waits_for_no_users() {
        let access = Access::simulated();
        access.storage.engine.demote().unwrap();
        access.log.replication.set_members(ReplicaSet { is_removed: true, ..ReplicaSet::default() });
        assert_eq!(access.log_in("default", b"pw", HERE).unwrap().grant().name, "default");
    }
}
