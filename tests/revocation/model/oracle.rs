//! The expected state of each credential, derived from the acknowledged changes.
//!
//! Time is the number of the step. Names and secrets are never reused, so a revocation is final.

use std::collections::BTreeSet;

pub const DEFAULT: &str = "default";

/// A password or an API key. An anonymous client is `default` with an empty secret.
#[derive(Clone, Debug, Default)]
pub struct Credential {
    pub name: String,
    pub secret: String,
    /// The step that barred new logins.
    pub revoked: Option<u64>,
    /// The step that barred established logins too.
    pub deleted: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum Change {
    /// Creates the identity, or replaces its password.
    Secret(String),
    Off,
    Delete,
}

#[derive(Default)]
pub struct Oracle {
    pub credentials: Vec<Credential>,
    /// Identities with an unacknowledged change, which may still apply at any time. Only their earlier revocations count.
    pub unknown: BTreeSet<String>,
}

impl Credential {
    pub fn is_key(&self) -> bool {
        self.secret.starts_with("ek_")
    }

    pub fn opens_http(&self) -> bool {
        self.is_key() || self.secret.is_empty()
    }

    pub fn is_named_user(&self) -> bool {
        !self.is_key() && self.name != DEFAULT
    }

    /// The arguments of `AUTH`.
    pub fn login(&self) -> String {
        if self.secret.is_empty() { String::new() } else { format!("{} {}", self.name, self.secret) }
    }
}

impl Oracle {
    pub fn acknowledge(&mut self, step: u64, name: &str, change: &Change) {
        if self.unknown.contains(name) {
            return;
        }
        let mut last = Credential { name: name.into(), ..Credential::default() };
        for credential in self.credentials.iter_mut().filter(|credential| credential.name == name) {
            last = credential.clone();
            credential.revoked.get_or_insert(step);
            if matches!(change, Change::Delete) {
                credential.deleted.get_or_insert(step);
            }
        }
        if let Change::Secret(secret) = change {
            // A new password neither switches a user on nor brings it back.
            self.credentials.push(Credential { secret: secret.clone(), ..last });
        }
    }

    /// The credentials of identities that certainly exist.
    pub fn existing(&self) -> impl Iterator<Item = &Credential> {
        self.credentials.iter().filter(|found| found.deleted.is_none() && !self.unknown.contains(&found.name))
    }

    pub fn valid(&self) -> impl Iterator<Item = &Credential> {
        self.existing().filter(|credential| credential.revoked.is_none())
    }

    pub fn revoked(&self) -> impl Iterator<Item = &Credential> {
        self.credentials.iter().filter(|credential| credential.revoked.is_some())
    }
}
