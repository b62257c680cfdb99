//! Counters, and changes of a TTL.

use std::time::Duration;

use hyper::Method;

use crate::{
    cache::Cache,
    entry::Written,
    error::{Error, ErrorKind, Result},
    retry::Effect,
    router::Call,
    slot::slot_of,
    text::key_path,
    write::{Condition, ttl_text},
};

impl Cache {
    /// Adds to a counter, and returns its new value. A new counter begins at 0 and gets `ttl`; an existing one keeps its own.
    ///
    /// # Errors
    /// As a [`Put`](crate::Put); after `OutcomeUnknown` it has counted once or not at all. `WrongType` if the value or the sum is
    /// not an integer of 64 bits. `Invalid` if this client encrypts.
    pub async fn increment(&self, key: impl AsRef<[u8]>, by: i64, ttl: Option<Duration>) -> Result<i64> {
        if self.shared.seal.encrypts() {
            return Err(Error::new(ErrorKind::Invalid, "a server cannot add to an encrypted value"));
        }
        let (slot, target) =
            (slot_of(key.as_ref()), format!("{}&by={by}", target("incr", key.as_ref(), ttl)));
        let call = Call::new(&self.terms, Method::POST, target, slot, Effect::Write)?;
        let reply = self.shared.router.send(&call, &self.terms, &self.session).await?.reply;
        self.confirmed(&reply, slot)?;
        serde_json::from_slice(&reply.body).map_err(|e| Error::sent(format!("the reply is no number: {e}")))
    }

    /// Changes only the TTL of a key; `None` removes it. Returns `None` if there is no such key.
    ///
    /// # Errors
    /// As a [`Put`](crate::Put).
    pub async fn touch(&self, key: impl AsRef<[u8]>, ttl: Option<Duration>) -> Result<Option<Written>> {
        self.touch_under(key.as_ref(), ttl, Condition::Always).await
    }

    /// Like [`touch`](Self::touch), but only if the entry has this version. The entry gets a new version. Use it to renew a lock
    /// that is still held.
    ///
    /// # Errors
    /// Also `Conflict`, if the entry has another version or is gone.
    pub async fn touch_if_version(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Option<Duration>,
        version: u64,
    ) -> Result<Written> {
        let touched = self.touch_under(key.as_ref(), ttl, Condition::Version(version)).await?;
        touched.ok_or_else(|| Error::new(ErrorKind::Conflict, "the key is gone"))
    }

    async fn touch_under(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        condition: Condition,
    ) -> Result<Option<Written>> {
        let mut call = Call::new(
            &self.terms,
            Method::PATCH,
            target("keys", key, ttl),
            slot_of(key),
            condition.effect(),
        )?;
        condition.put_into(&mut call.headers);
        self.change(&call, slot_of(key)).await
    }
}

fn target(route: &str, key: &[u8], ttl: Option<Duration>) -> String {
    format!("{}?ttl={}", key_path(route, key), ttl.map_or_else(|| "none".to_owned(), ttl_text))
}
