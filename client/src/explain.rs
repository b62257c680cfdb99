//! Why a key is present or absent.

use std::{fmt, time::SystemTime};

use hyper::Method;
use serde::Deserialize;

use crate::{
    cache::Cache,
    error::{Error, ErrorKind, Result},
    keys::instant,
    retry::Effect,
    router::Call,
    slot::slot_of,
    text::key_path,
};

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// It has an entry.
    Present,
    /// The entry has expired.
    Expired,
    /// The server has evicted the entry to free memory.
    Evicted,
    /// A client has deleted it.
    Deleted,
    /// The log of the server has no write to this key.
    NeverSeen,
}

/// The result of [`Cache::explain`]. Its `Display` is a sentence for people.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explanation {
    /// What has happened to the key.
    pub state: State,
    /// A sentence for people, with the reason.
    pub text: String,
    /// When that happened, by the clock of the server, if it is known.
    pub at: Option<SystemTime>,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[derive(Deserialize)]
struct JsonExplanation {
    state: State,
    explanation: String,
    at: Option<u64>,
}

impl Cache {
    /// Explains why a key is present or absent: whether it has expired, was evicted or deleted, and when.
    ///
    /// # Errors
    /// `Unavailable`, `Denied`, `Invalid`.
    pub async fn explain(&self, key: impl AsRef<[u8]>) -> Result<Explanation> {
        let key = key.as_ref();
        let call = Call::new(&self.terms, Method::GET, key_path("explain", key), slot_of(key), Effect::Read)?;
        let reply = self.shared.router.send(&call, &self.terms, &self.session).await?.reply;
        let JsonExplanation { state, explanation, at } =
            serde_json::from_slice(&reply.body).map_err(|e| {
                Error::new(
                    ErrorKind::Invalid,
                    format!("this client does not understand the explanation of the server: {e}"),
                )
            })?;
        Ok(Explanation { state, text: explanation, at: at.map(instant) })
    }
}
