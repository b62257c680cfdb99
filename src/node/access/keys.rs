//! Creates, stores and revokes the API keys of the data set.
//!
//! A key is `ek_ID_SECRET`: 8 and 32 hexadecimal digits. The configuration of the data set stores its hash and its rights:
//!
//! ```json
//! {"keys":[{"id":"1f0c2a99","name":"shop","role":"write","prefix64":"YXBwOg","databases":[0,3],"sha256":"…","created_ms":1760000000000}]}
//! ```

use std::sync::Arc;

use emberkeep_client::internal::peer::nonce;
use emberkeep_storage::AckBarrier;

use super::{Access, Grant, Right, hash};
use crate::{
    databases::DATABASES,
    error::{Code, Error, Result},
    node::configuration::document::{StoredKey, refuse_if_fenced},
    placement::FIRST,
    text::{decode64, encode64},
};

/// More keys would not fit into the configuration of the data set.
const KEYS_MAX: usize = 500;
const NAME_LEN_MAX: usize = 64;
const PREFIX_LEN_MAX: usize = 128;
const ID_LEN: usize = 8;
/// The prefix of every key, by which secret scanners recognise leaked keys.
pub(super) const BEGIN: &str = "ek_";

/// A key to create.
#[derive(Clone, Debug)]
pub(crate) struct NewKey {
    /// The unique name of the key: 1 to 64 letters, digits, `.`, `_` and `-`.
    pub name: String,
    /// The rights of the key.
    pub right: Right,
    /// As [`Grant::prefix`].
    pub prefix: Vec<u8>,
    /// As [`Grant::databases`].
    pub databases: Vec<u16>,
}

/// A key without its secret.
#[derive(Clone, Debug)]
pub(crate) struct KeyInfo {
    /// The `ID` in the key.
    pub id: String,
    /// The rights of the key.
    pub grant: Grant,
    /// When the key was created, in milliseconds since 1970.
    pub created_ms: u64,
}

/// The hash and the rights of a stored key. `None` if they are invalid: the key is then ignored.
pub(super) fn grant(key: &StoredKey) -> Option<([u8; 32], Arc<Grant>)> {
    let grant = Grant {
        name: key.name.clone(),
        right: Right::parse(&key.role).ok()?,
        prefix: decode64(&key.prefix64)?,
        databases: key.databases.clone(),
    };
    Some((decode64(&key.sha256)?.try_into().ok()?, Arc::new(grant)))
}

/// The `ID` in a key.
pub(super) fn id_of(secret: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(secret).ok()?;
    text.strip_prefix(BEGIN)?.split_once('_').map(|(id, _)| id)
}

impl Access {
    /// Records in the data set that clients need keys.
    pub(crate) fn mark_protected(&self) -> Result<()> {
        let ((), barrier) = self.config.change_document(|document| {
            let is_new = !std::mem::replace(&mut document.is_protected, true);
            // A stale map with a raised epoch could win over the current one. The end of the fence raises it.
            let may_be_stale =
                document.is_fenced || self.topology.distrusts_map() || self.topology.is_detached();
            if let Some(placement) = document.placement.as_mut().filter(|placement| placement.own == FIRST) {
                placement.map.epoch += u64::from(is_new && !may_be_stale);
            }
            Ok(())
        })?;
        self.log.request(barrier);
        Ok(())
    }

    /// Creates a key and returns it.
    pub(crate) fn add_key(&self, key: NewKey, by: &str) -> Result<(String, AckBarrier)> {
        check(&key)?;
        if self.user(&key.name).is_some() {
            return Err(Error::invalid(format!("a user of the Redis port has this name, name={}", key.name)));
        }
        let (random, secret) = (nonce(), nonce());
        let id = &random[..ID_LEN];
        let secret = format!("{BEGIN}{id}_{secret}");
        let stored = StoredKey {
            id: id.to_owned(),
            name: key.name.clone(),
            role: key.right.name().to_owned(),
            prefix64: encode64(&key.prefix),
            databases: key.databases.clone(),
            sha256: encode64(&hash(secret.as_bytes())),
            created_ms: self.storage.now().0,
        };
        let barrier = self.change_keys(|keys| {
            if keys.iter().any(|known| known.name == key.name) {
                return Err(Error::invalid(format!(
                    "a key with this name already exists, name={}",
                    key.name
                )));
            }
            if keys.len() >= KEYS_MAX {
                return Err(Error::invalid(format!("the maximum number of keys is reached, max={KEYS_MAX}")));
            }
            keys.push(stored);
            Ok(())
        })?;
        tracing::info!(target: "audit", "a key was created name={} role={} by={by}", key.name, key.right.name());
        Ok((secret, barrier))
    }

    /// Revokes the key with this name or id.
    pub(crate) fn revoke_key(&self, name: &str, by: &str) -> Result<AckBarrier> {
        let barrier = self.change_keys(|keys| {
            let at = keys.iter().position(|key| key.name == name || key.id == name);
            let at = at.ok_or_else(|| {
                Error::new(Code::KeyNotFound, format!("no key has this name, name={name:?}"))
            })?;
            keys.remove(at);
            Ok(())
        })?;
        tracing::info!(target: "audit", "a key was revoked name={name} by={by}");
        Ok(barrier)
    }

    /// All keys, in the order of their creation.
    pub(crate) fn list_keys(&self) -> Result<Vec<KeyInfo>> {
        let keys = self.config.document()?.keys;
        let shown = |key: StoredKey| {
            let (_, grant) = grant(&key)?;
            Some(KeyInfo { id: key.id, grant: (*grant).clone(), created_ms: key.created_ms })
        };
        Ok(keys.into_iter().filter_map(shown).collect())
    }

    /// Changes the keys. Refuses a change that would leave no key with the right to change them again.
    fn change_keys(&self, change: impl FnOnce(&mut Vec<StoredKey>) -> Result<()>) -> Result<AckBarrier> {
        let ((), barrier) = self.config.change_document(|document| {
            refuse_if_fenced(document.is_fenced || self.topology.distrusts_map())?;
            let count = document.keys.len();
            change(&mut document.keys)?;
            if document.keys.len() > count {
                document.check_room()?;
            }
            let has_admin = document.keys.iter().any(|key| key.role == Right::Admin.name());
            if !has_admin && self.rules().operator.is_none() {
                let what = "no admin key would be left: first create a key with the role admin, or start the server with \
                            --admin-key-file";
                return Err(Error::invalid(what));
            }
            if let Some(placement) = &mut document.placement {
                if placement.own != FIRST {
                    let what = "the first replica set manages the keys of a cluster: change them over HTTP, on any node";
                    return Err(Error::invalid(what));
                }
                // The other sets of the cluster copy the keys together with the map.
                placement.map.epoch += 1;
            }
            Ok(())
        })?;
        Ok(barrier)
    }
}

fn check(key: &NewKey) -> Result<()> {
    let NewKey { name, right, prefix, databases } = key;
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    if !(1..=NAME_LEN_MAX).contains(&name.len()) || !name.bytes().all(is_plain) {
        let what = format!("a name has 1 to {NAME_LEN_MAX} letters, digits, dots, dashes and underscores");
        return Err(Error::invalid(format!("{what}, got={name:?}")));
    }
    if ["default", super::OPERATOR].contains(&name.as_str()) {
        return Err(Error::invalid(format!(
            "`default` and `operator` are reserved names, choose another, name={name}"
        )));
    }
    if prefix.len() > PREFIX_LEN_MAX {
        return Err(Error::invalid(format!(
            "a prefix has at most {PREFIX_LEN_MAX} bytes, got={}",
            prefix.len()
        )));
    }
    if prefix.iter().any(|b| b"*?[\\".contains(b)) {
        return Err(Error::invalid("a prefix is not a pattern: it cannot contain *, ?, [ or \\"));
    }
    if let Some(database) = databases.iter().find(|database| **database >= DATABASES) {
        return Err(Error::invalid(format!("databases are 0 to {}, got={database}", DATABASES - 1)));
    }
    if *right == Right::Admin && (!prefix.is_empty() || !databases.is_empty()) {
        let what = "an admin changes the whole server: a key with this role has no prefix and no databases";
        return Err(Error::invalid(what));
    }
    Ok(())
}
