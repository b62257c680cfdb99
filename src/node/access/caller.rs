//! The client behind a change. The node that took its request may lag, so the node that carries out the change checks it again.

use serde::{Deserialize, Serialize};

use super::{Access, OPERATOR, Pass, login::Claim};
use crate::{
    error::{Code, Error, Result},
    node::configuration::users::{DEFAULT_USER, User, Users},
};

/// A [`Pass`], as it travels to another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub name: String,
    credential: Credential,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Credential {
    None,
    /// The id of an API key.
    Key(String),
    /// A user's login, with a digest of the rules that permitted the request.
    User(Claim, String),
}

impl Pass {
    pub(crate) fn caller(&self) -> Caller {
        let credential = match (&self.login, &self.id) {
            (Some(login), _) => Credential::User(login.claim(self.has_key()), login.user.rules_digest()),
            (None, Some(id)) => Credential::Key(id.to_string()),
            (None, None) => Credential::None,
        };
        Caller { name: self.grant.name.clone(), credential }
    }
}

impl Access {
    /// # Errors
    /// `PermissionDenied` unless the users and keys of this node admit the caller.
    pub(crate) fn check_caller(&self, caller: &Caller) -> Result<()> {
        self.check_as(caller, self.keys().users.get(&caller.name).map(|user| &**user))
    }

    /// Checks the caller against `users` instead of the users of this node.
    pub(super) fn check_user(&self, caller: &Caller, users: &Users) -> Result<()> {
        let default = (caller.name == DEFAULT_USER).then(|| users.default_user());
        self.check_as(caller, default.as_ref().or_else(|| users.all.get(&caller.name)))
    }

    fn check_as(&self, caller: &Caller, user: Option<&User>) -> Result<()> {
        let is_admitted = match &caller.credential {
            Credential::None => !self.requires_key(),
            // The operator's key belongs to the node that has accepted it.
            Credential::Key(id) => id == OPERATOR || self.keys().keys.contains_key(id.as_str()),
            Credential::User(claim, rules) => user.is_some_and(|user| {
                self.keeps_login(&caller.name, user, claim) && user.rules_digest() == *rules
            }),
        };
        let what = "the access of this client was changed or revoked on the primary, so nothing was done: log in again";
        if is_admitted { Ok(()) } else { Err(Error::new(Code::PermissionDenied, what)) }
    }
}
