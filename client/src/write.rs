//! Writes one key, also under a condition.

use std::{
    future::{Future, IntoFuture},
    pin::Pin,
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    HeaderMap, Method,
    header::{CONTENT_TYPE, HeaderValue, IF_MATCH, IF_NONE_MATCH},
};

use crate::{
    cache::Cache,
    entry::Written,
    error::{Error, ErrorKind, Result},
    reply::Reply,
    retry::Effect,
    router::Call,
    slot::slot_of,
    text::key_path,
};

/// The condition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Always,
    /// There is no entry.
    Absent,
    /// The entry has this version.
    Version(u64),
}

impl Condition {
    pub(crate) fn effect(self) -> Effect {
        match self {
            Condition::Version(_) => Effect::CompareAndSet,
            // The entry can be deleted or expire between two attempts, and the second one would restore it.
            Condition::Always | Condition::Absent => Effect::Write,
        }
    }

    pub(crate) fn put_into(self, headers: &mut HeaderMap) {
        match self {
            Condition::Always => {}
            Condition::Absent => drop(headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"))),
            Condition::Version(version) => {
                let tag = HeaderValue::try_from(format!("\"{version}\"")).expect("digits are a valid header");
                headers.insert(IF_MATCH, tag);
            }
        }
    }
}

/// A lifetime in the form of the server, rounded up to a millisecond.
pub(crate) fn ttl_text(ttl: Duration) -> String {
    format!("{}ms", ttl.as_nanos().div_ceil(1_000_000))
}

impl Cache {
    /// Stores a value when the returned [`Put`] is awaited. Without [`ttl`](Put::ttl) the entry never expires.
    ///
    /// ```no_run
    /// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
    /// # use std::time::Duration;
    /// cache.put("session/42", "Ada").ttl(Duration::from_secs(1800)).await?;
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Put<'_> {
        Put::new(self, key.as_ref(), value.as_ref())
    }

    /// Deletes a key when the returned [`Delete`] is awaited.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Delete<'_> {
        Delete::new(self, key.as_ref())
    }

    /// Sends a write to an existing key. `None`: there is none.
    pub(crate) async fn change(&self, call: &Call, slot: u16) -> Result<Option<Written>> {
        let reply = self.shared.router.send(call, &self.terms, &self.session).await?.reply;
        (reply.status != 404).then(|| self.confirmed(&reply, slot)).transpose()
    }

    /// Makes later reads of the session include the write.
    pub(crate) fn confirmed(&self, reply: &Reply, slot: u16) -> Result<Written> {
        let (written, at) = Written::of(reply)?;
        self.session.has_written(slot, Some(at));
        Ok(written)
    }
}

/// A write that happens when it is awaited. Created by [`Cache::put`].
///
/// If the reply is lost, the write ends with [`ErrorKind::OutcomeUnknown`]: a retry could undo a later write of another client.
/// Only a write with [`if_version`](Self::if_version) is retried then, because it cannot happen twice.
#[derive(Clone, Debug)]
#[must_use = "a write happens when it is awaited"]
pub struct Put<'c> {
    cache: &'c Cache,
    key: Vec<u8>,
    value: Bytes,
    /// The query of the URL.
    lifetime: Option<String>,
    content_type: Option<String>,
    condition: Condition,
}

impl<'c> Put<'c> {
    pub(crate) fn new(cache: &'c Cache, key: &[u8], value: &[u8]) -> Put<'c> {
        let value = cache.shared.seal.seal(key, value);
        let condition = Condition::Always;
        Put { cache, key: key.to_owned(), value, lifetime: None, content_type: None, condition }
    }

    /// The entry expires after this time.
    pub fn ttl(self, ttl: Duration) -> Put<'c> {
        Put { lifetime: Some(format!("?ttl={}", ttl_text(ttl))), ..self }
    }

    /// The entry keeps the expiry time of the old one.
    pub fn keep_ttl(self) -> Put<'c> {
        Put { lifetime: Some("?keepttl=true".to_owned()), ..self }
    }

    /// Writes only if there is no entry. Otherwise the error is a [`Conflict`](ErrorKind::Conflict).
    pub fn if_absent(self) -> Put<'c> {
        Put { condition: Condition::Absent, ..self }
    }

    /// Writes only if the entry has this [`version`](crate::Entry::version), so that no change of another client is lost.
    /// Otherwise the error is a [`Conflict`](ErrorKind::Conflict).
    pub fn if_version(self, version: u64) -> Put<'c> {
        Put { condition: Condition::Version(version), ..self }
    }

    /// The media type of the value, for example `application/json`. The server returns it to all readers.
    pub fn content_type(self, content_type: impl Into<String>) -> Put<'c> {
        Put { content_type: Some(content_type.into()), ..self }
    }

    async fn send(self) -> Result<Written> {
        let Put { cache, key, value, lifetime, content_type, condition } = self;
        let (slot, target) = (slot_of(&key), key_path("keys", &key) + &lifetime.unwrap_or_default());
        let mut call = Call::new(&cache.terms, Method::PUT, target, slot, condition.effect())?;
        condition.put_into(&mut call.headers);
        if let Some(content_type) = content_type {
            let value = HeaderValue::try_from(content_type)
                .map_err(|e| Error::new(ErrorKind::Invalid, format!("the content type is no header: {e}")))?;
            call.headers.insert(CONTENT_TYPE, value);
        }
        call.body = value;
        let answered = cache.shared.router.send(&call, &cache.terms, &cache.session).await?;
        cache.confirmed(&answered.reply, slot)
    }
}

/// # Errors
/// All kinds but `Undecryptable` and `Gap`.
impl<'c> IntoFuture for Put<'c> {
    type Output = Result<Written>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Written>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

/// A deletion that happens when it is awaited. Created by [`Cache::delete`]. Returns `None` if there was no entry.
///
/// If the reply is lost, the same rules apply as for a [`Put`].
#[derive(Clone, Debug)]
#[must_use = "a deletion happens when it is awaited"]
pub struct Delete<'c> {
    cache: &'c Cache,
    key: Vec<u8>,
    condition: Condition,
}

impl<'c> Delete<'c> {
    pub(crate) fn new(cache: &'c Cache, key: &[u8]) -> Delete<'c> {
        Delete { cache, key: key.to_owned(), condition: Condition::Always }
    }

    /// Deletes only if the entry has this [`version`](crate::Entry::version). If it has another one, the error is a
    /// [`Conflict`](ErrorKind::Conflict).
    pub fn if_version(self, version: u64) -> Delete<'c> {
        Delete { condition: Condition::Version(version), ..self }
    }

    async fn send(self) -> Result<Option<Written>> {
        let Delete { cache, key, condition } = self;
        let slot = slot_of(&key);
        let mut call =
            Call::new(&cache.terms, Method::DELETE, key_path("keys", &key), slot, condition.effect())?;
        condition.put_into(&mut call.headers);
        cache.change(&call, slot).await
    }
}

/// # Errors
/// All kinds but `Undecryptable` and `Gap`.
impl<'c> IntoFuture for Delete<'c> {
    type Output = Result<Option<Written>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Option<Written>>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}
