//! Lists keys.

use std::{
    collections::VecDeque,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use hyper::Method;
use serde::Deserialize;

use crate::{
    cache::Cache,
    error::{Error, ErrorKind, Result},
    retry::Effect,
    router::{Call, Terms},
    text::{bytes_of, encode64},
};

/// Keys for each request, the maximum of the server.
const PAGE_LEN: usize = 1000;
/// How often a list may begin again, so that it ends even if nodes fail again and again.
const RESTARTS_MAX: u32 = 3;

/// A key and the metadata of its entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Key {
    /// The key.
    pub key: Bytes,
    /// The length of the stored value in bytes. Encryption adds 33 bytes. Of a collection: about its memory.
    pub len: u64,
    /// As [`Entry::version`](crate::Entry::version).
    pub version: u64,
    /// When the entry expires, by the clock of the server. `None`: never.
    pub expires_at: Option<SystemTime>,
    /// The media type, if the writer gave one, or that of a [collection](crate::DataType::of_media_type).
    pub content_type: Option<String>,
}

/// All keys with a prefix, fetched page by page. Created by [`Cache::keys`].
#[derive(Clone, Debug)]
pub struct Keys {
    cache: Cache,
    prefix64: String,
    page: VecDeque<Key>,
    next: NextPage,
    /// How often the list has begun again.
    restarts: u32,
}

#[derive(Clone, Debug)]
enum NextPage {
    First,
    At(String),
    None,
}

#[derive(Deserialize)]
struct JsonPage {
    keys: Vec<JsonKey>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct JsonKey {
    key: Option<String>,
    key64: Option<String>,
    bytes: u64,
    version: String,
    expires_at: Option<u64>,
    content_type: Option<String>,
}

/// An instant in milliseconds since 1970.
pub(crate) fn instant(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}

impl Cache {
    /// Lists the keys that begin with these bytes, of all nodes, in no particular order. A key that exists during the whole list
    /// is returned at least once, and again if a node fails or reloads its data meanwhile. A key that is created or deleted
    /// meanwhile may be missing.
    ///
    /// ```no_run
    /// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
    /// let mut keys = cache.keys("cart/");
    /// while let Some(key) = keys.next().await? {
    ///     println!("{:?}: {} bytes", key.key, key.len);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn keys(&self, prefix: impl AsRef<[u8]>) -> Keys {
        let prefix64 = encode64(prefix.as_ref());
        Keys { cache: self.clone(), prefix64, page: VecDeque::new(), next: NextPage::First, restarts: 0 }
    }
}

impl Keys {
    /// The next key. `None`: that was the last one. After an error, the next call requests the same page again.
    ///
    /// # Errors
    /// `Unavailable`, `Denied`.
    pub async fn next(&mut self) -> Result<Option<Key>> {
        loop {
            if let Some(key) = self.page.pop_front() {
                return Ok(Some(key));
            }
            let cursor = match &self.next {
                NextPage::First => String::new(),
                NextPage::At(cursor) => format!("&cursor={cursor}"),
                NextPage::None => return Ok(None),
            };
            let target = format!("/v1/keys?prefix64={}&limit={PAGE_LEN}{cursor}", self.prefix64);
            let mut call = Call::new(&self.cache.terms, Method::GET, target, 0, Effect::Read)?;
            call.is_for_several = true;
            let Cache { shared, session, terms } = &self.cache;
            // Only the process that has returned a cursor accepts it, so all pages come from the primary.
            let terms = Terms { reads_replicas: false, ..*terms };
            let reply = match shared.router.send(&call, &terms, session).await {
                // There is a new primary, or it was restarted.
                Err(error)
                    if error.kind() == ErrorKind::Invalid
                        && matches!(self.next, NextPage::At(_))
                        && self.restarts < RESTARTS_MAX =>
                {
                    (self.next, self.restarts) = (NextPage::First, self.restarts + 1);
                    continue;
                }
                answered => answered?.reply,
            };
            let page: JsonPage = serde_json::from_slice(&reply.body).map_err(|e| unintelligible(&e))?;
            self.page = page.keys.into_iter().map(key_of).collect::<Result<_>>()?;
            self.next = page.cursor.map_or(NextPage::None, NextPage::At);
        }
    }
}

fn key_of(key: JsonKey) -> Result<Key> {
    let JsonKey { key, key64, bytes, version, expires_at, content_type } = key;
    let key = bytes_of(key, key64).ok_or_else(|| unintelligible(&"a key is missing"))?;
    let version = version.parse().map_err(|e| unintelligible(&e))?;
    Ok(Key { key, len: bytes, version, expires_at: expires_at.map(instant), content_type })
}

fn unintelligible(why: &dyn std::fmt::Display) -> Error {
    Error::new(
        ErrorKind::Invalid,
        format!("this client does not understand the list of keys of the server: {why}"),
    )
}
