//! The client of an application.

use std::{sync::Arc, time::Duration};

use hyper::Method;

use crate::{
    address::Address,
    directory::Directory,
    entry::Entry,
    error::{Error, ErrorKind, Result},
    levels::{Consistency, Durability},
    retry::Effect,
    router::{Call, Router, Terms},
    seal::{EncryptionKey, Seal},
    session::Session,
    slot::slot_of,
    text::key_path,
};

/// How long a request may take, with all attempts.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
/// A year. A much longer timeout could not be added to an instant.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A client for one server, a replica set, or a whole cluster.
///
/// It discovers the nodes, sends each request to the node that has the key, and adapts when a primary fails or keys move. Clones
/// are cheap and share the connections. The methods that begin with `with_` return a clone with other settings, for one call or
/// for many:
///
/// ```no_run
/// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
/// use std::time::Duration;
/// use emberkeep_client::Consistency;
///
/// let price = cache.with_timeout(Duration::from_millis(50)).get("price/7").await?;
/// let balance = cache.with_consistency(Consistency::Quorum).get("balance/42").await?;
/// # Ok(()) }
/// ```
///
/// A request needs a running runtime of tokio.
#[derive(Clone, Debug)]
pub struct Cache {
    pub(crate) shared: Arc<Shared>,
    pub(crate) session: Arc<Session>,
    pub(crate) terms: Terms,
}

/// Shared by all clones.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) router: Router,
    pub(crate) seal: Seal,
}

/// The settings of a [`Cache`] that cannot change later.
#[derive(Clone, Debug)]
#[must_use = "nothing happens before `build`"]
pub struct Builder {
    urls: String,
    api_key: Option<String>,
    zone: Option<String>,
    /// `None`: values are not encrypted.
    keys: Option<Vec<EncryptionKey>>,
}

impl Builder {
    /// Sends this API key with each request.
    pub fn api_key(self, api_key: impl Into<String>) -> Builder {
        Builder { api_key: Some(api_key.into()), ..self }
    }

    /// Names the zone of this application, as `--zone` does for a server. The reads of [`Cache::with_replicas`] prefer its nodes.
    /// If they have no vote, their values are as old as the last contact between the zones.
    pub fn zone(self, zone: impl Into<String>) -> Builder {
        Builder { zone: Some(zone.into()), ..self }
    }

    /// Encrypts all values in the application, with the first of these keys. All of the keys decrypt: to replace a key, put the
    /// new one first, and remove the old one when no value needs it any more. Reading an unencrypted value is an error.
    pub fn encrypt_with(self, keys: impl IntoIterator<Item = EncryptionKey>) -> Builder {
        Builder { keys: Some(keys.into_iter().collect()), ..self }
    }

    /// Creates the client. It connects at the first request.
    ///
    /// # Errors
    /// `Invalid` if a URL or the API key is malformed.
    pub fn build(self) -> Result<Cache> {
        let invalid = |what: String| Error::new(ErrorKind::Invalid, what);
        let urls = self.urls.split(',').map(str::trim).filter(|url| !url.is_empty());
        let seeds: Vec<Address> = urls.map(str::parse).collect::<Result<_, String>>().map_err(invalid)?;
        if seeds.is_empty() {
            return Err(invalid("a client needs the URL of a server, as http://localhost:8080".to_owned()));
        }
        if self
            .api_key
            .as_ref()
            .is_some_and(|key| key.is_empty() || !key.bytes().all(|b| b.is_ascii_graphic()))
        {
            return Err(invalid("an API key is visible ASCII without spaces".to_owned()));
        }
        if self.keys.as_ref().is_some_and(Vec::is_empty) {
            return Err(invalid("encryption needs a key".to_owned()));
        }
        let shared = Shared {
            router: Router::new(Directory::new(seeds, self.api_key).in_zone(self.zone)),
            seal: Seal::new(self.keys.unwrap_or_default()),
        };
        let terms = Terms {
            timeout: TIMEOUT_DEFAULT,
            consistency: None,
            durability: None,
            reads_replicas: false,
            database: 0,
        };
        Ok(Cache { shared: Arc::new(shared), session: Arc::default(), terms })
    }
}

impl Cache {
    /// A client for the servers at these URLs, separated by commas. One node is enough to find the others. Name several in case
    /// one is down when the application starts.
    ///
    /// # Errors
    /// `Invalid` if a URL is malformed. It does not connect yet, so a server that is down is no error here.
    pub fn new(urls: &str) -> Result<Cache> {
        Cache::builder(urls).build()
    }

    /// As [`new`](Self::new), with an API key or encryption.
    pub fn builder(urls: &str) -> Builder {
        Builder { urls: urls.to_owned(), api_key: None, zone: None, keys: None }
    }

    /// The maximum time of a request, with all attempts. Default 2 s; longer than a year counts as a year.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Cache {
        self.with(Terms { timeout: timeout.min(TIMEOUT_MAX), ..self.terms })
    }

    /// How many nodes must confirm a read or a write. By default most nodes have a confirmed write on disk, and the primary
    /// answers reads.
    #[must_use]
    pub fn with_consistency(&self, consistency: Consistency) -> Cache {
        self.with(Terms { consistency: Some(consistency), ..self.terms })
    }

    /// A write is confirmed when it has reached this level. The default is the level of the server (`--fsync`), which refuses
    /// lower ones.
    #[must_use]
    pub fn with_durability(&self, durability: Durability) -> Cache {
        self.with(Terms { durability: Some(durability), ..self.terms })
    }

    /// Replicas may answer reads of single keys; healthy and fast nodes are preferred. Such a value can be some milliseconds old,
    /// but never older than the last write of this client and its clones.
    #[must_use]
    pub fn with_replicas(&self) -> Cache {
        self.with(Terms { reads_replicas: true, ..self.terms })
    }

    /// The database of all keys, from 0 to 15, as after `SELECT` on the Redis port. The default is 0.
    #[must_use]
    pub fn with_database(&self, database: u16) -> Cache {
        self.with(Terms { database, ..self.terms })
    }

    /// A client with a session of its own. Reads from replicas then include its own writes, but not always those of the other
    /// clones, so replicas have to wait less often.
    #[must_use]
    pub fn new_session(&self) -> Cache {
        Cache { session: Arc::default(), ..self.clone() }
    }

    fn with(&self, terms: Terms) -> Cache {
        Cache { terms, ..self.clone() }
    }

    /// Reads the entry of a key. `None`: there is none, or it has expired. Of a collection it returns only the first page, as
    /// JSON: see [`collection`](Self::collection).
    ///
    /// # Errors
    /// `Unavailable`, `Denied`, `Invalid`, `Undecryptable`; `WrongType` for a collection, if this client encrypts.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = key.as_ref();
        let call = Call::new(&self.terms, Method::GET, key_path("keys", key), slot_of(key), Effect::Read)?;
        let reply = self.shared.router.send(&call, &self.terms, &self.session).await?.reply;
        if reply.status != 200 {
            return Ok(None);
        }
        self.opened(key, Entry::of(reply)?).map(Some)
    }

    /// The entry with its value decrypted.
    pub(crate) fn opened(&self, key: &[u8], entry: Entry) -> Result<Entry> {
        // Returning the page would let a server pass off any bytes as an authenticated value.
        if self.shared.seal.encrypts() && entry.data_type().is_some() {
            let what = "the key holds a collection, which is never encrypted: read it with `collection`";
            return Err(Error::new(ErrorKind::WrongType, what));
        }
        Ok(Entry { value: self.shared.seal.open(key, entry.value)?, ..entry })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_before_the_first_request() {
        assert!(Cache::new("http://a:1, https://b:2").is_ok());
        for urls in ["", ",", "localhost", "http://a:1,b"] {
            let error = Cache::new(urls).unwrap_err();
            assert!(error.kind() == ErrorKind::Invalid && error.to_string().contains("http://"), "{error}");
        }
        assert!(Cache::builder("http://a:1").api_key("two words").build().is_err());
        // A list of keys that is empty by mistake must not mean clear text.
        assert!(Cache::builder("http://a:1").encrypt_with([]).build().is_err());
    }
}
