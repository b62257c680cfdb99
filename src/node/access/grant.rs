//! The roles of keys, and the part of the data that a key covers.

use emberkeep_storage::Key;

use crate::error::{Code, Error, Result};

/// The permission level of a client. Each right includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    /// See whether the server works. No key is needed.
    Anyone,
    /// Read entries and numbers.
    Reader,
    /// Also write entries.
    Writer,
    /// Also change the server, its settings and its keys.
    Admin,
}

impl Right {
    /// The name of the role on the command line and in replies.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Right::Anyone => "none",
            Right::Reader => "read",
            Right::Writer => "write",
            Right::Admin => "admin",
        }
    }

    /// The right of a role.
    ///
    /// # Errors
    /// `InvalidArgument`, with the valid roles.
    pub(crate) fn parse(name: &str) -> Result<Right> {
        let known =
            [Right::Reader, Right::Writer, Right::Admin].into_iter().find(|right| right.name() == name);
        known.ok_or_else(|| Error::invalid(format!("a role is read, write or admin, got={name:?}")))
    }
}

/// The role of an API key, and the data that the key may access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    /// The name of the key.
    pub name: String,
    /// The role of the key.
    pub right: Right,
    /// Restricts the grant to cache keys with this prefix. Empty: no restriction.
    pub prefix: Vec<u8>,
    /// Restricts the grant to these databases. Empty: no restriction.
    pub databases: Vec<u16>,
}

impl Grant {
    /// Whether the grant is restricted to a part of the data.
    pub(crate) fn is_limited(&self) -> bool {
        !self.prefix.is_empty() || !self.databases.is_empty()
    }

    /// Checks that the grant includes a right.
    ///
    /// # Errors
    /// `PermissionDenied`, with the role that is needed.
    pub(crate) fn check(&self, right: Right) -> Result<()> {
        if self.right >= right {
            return Ok(());
        }
        Err(denied(format!(
            "this needs the role {}, the key of {} has {}",
            right.name(),
            self.name,
            self.right.name()
        )))
    }

    /// Checks that the grant covers this key of the cache.
    ///
    /// # Errors
    /// `PermissionDenied`, with the part of the data that it covers.
    pub(crate) fn check_key(&self, key: Key<'_>) -> Result<()> {
        self.check_database(key.namespace)?;
        self.check_name(key.bytes)
    }

    /// Checks that the grant covers this name of a key or a channel.
    ///
    /// # Errors
    /// As [`check_key`](Self::check_key).
    pub(crate) fn check_name(&self, name: &[u8]) -> Result<()> {
        if name.starts_with(&self.prefix) {
            return Ok(());
        }
        let prefix = self.prefix.escape_ascii();
        Err(denied(format!("the key of {} is only for names that begin with {prefix}", self.name)))
    }

    /// Checks that the grant covers this database.
    ///
    /// # Errors
    /// As [`check_key`](Self::check_key).
    pub(crate) fn check_database(&self, database: u16) -> Result<()> {
        if self.databases.is_empty() || self.databases.contains(&database) {
            return Ok(());
        }
        let only = self.databases.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
        Err(denied(format!("the key of {} is only for databases {only}, this is {database}", self.name)))
    }
}

fn denied(why: String) -> Error {
    Error::new(Code::PermissionDenied, why)
}
