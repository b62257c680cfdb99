//! Reads a list, a hash, a set, a sorted set or a stream, page by page.

use std::{fmt::Display, time::SystemTime};

use bytes::Bytes;
use hyper::{
    Method,
    header::{CONTENT_TYPE, HeaderValue, IF_MATCH},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    cache::Cache,
    entry::DataType,
    error::{Error, ErrorKind, Result},
    keys::instant,
    retry::Effect,
    router::{Call, Terms},
    slot::slot_of,
    text::{bytes_of, key_path, percent_encoded},
};

/// Default number of elements in a page, the maximum of the server.
const PAGE_LEN: usize = 1000;

/// An element of a collection.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Element {
    /// An element of a list.
    Value(Bytes),
    /// A field of a hash.
    Field {
        /// The name of the field.
        name: Bytes,
        /// The value of the field.
        value: Bytes,
        /// When the field expires, by the clock of the server. `None`: never.
        expires_at: Option<SystemTime>,
    },
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, with its score.
    Scored {
        /// The member.
        member: Bytes,
        /// The score. May be infinite, and is never NaN.
        score: f64,
    },
    /// An entry of a stream.
    Entry {
        /// The id of the entry, as `MILLIS-SEQ`.
        id: String,
        /// The name and the value of each field.
        fields: Vec<(Bytes, Bytes)>,
    },
}

/// Some elements of a collection.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Page {
    /// The type of the collection.
    pub data_type: DataType,
    /// The number of elements in the whole collection.
    pub len: u64,
    /// The version of the collection, like [`Entry::version`](crate::Entry::version).
    pub version: u64,
    /// The elements of this page, in order for a list, a sorted set or a stream. A page may have none although more follow.
    pub elements: Vec<Element>,
}

/// The pages of a collection. Created by [`Cache::collection`].
#[derive(Clone, Debug)]
#[must_use = "nothing is read before `next`"]
pub struct Pages {
    cache: Cache,
    key: Vec<u8>,
    limit: usize,
    allows_changes: bool,
    next: NextPage,
}

#[derive(Clone, Debug)]
enum NextPage {
    First,
    At { cursor: String, version: u64 },
    None,
}

#[derive(Deserialize)]
struct JsonPage<'a> {
    length: u64,
    version: String,
    cursor: Option<String>,
    #[serde(borrow)]
    elements: Vec<JsonElement<'a>>,
}

#[derive(Deserialize)]
struct JsonElement<'a> {
    field: Option<String>,
    field64: Option<String>,
    member: Option<String>,
    member64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    /// Kept as text, because `serde_json` may round a number wrongly in its last digit.
    #[serde(borrow)]
    score: Option<&'a RawValue>,
    expires_at: Option<u64>,
    id: Option<String>,
    #[serde(borrow)]
    fields: Option<Vec<JsonElement<'a>>>,
}

impl Cache {
    /// Reads a collection that clients of the Redis port have written. An absent key has no pages. Elements come as they are
    /// stored: a client that encrypts its values neither decrypts nor authenticates them.
    ///
    /// ```no_run
    /// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
    /// let mut pages = cache.collection("scores");
    /// while let Some(page) = pages.next().await? {
    ///     println!("{} of {}: {:?}", page.elements.len(), page.len, page.elements);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn collection(&self, key: impl AsRef<[u8]>) -> Pages {
        let key = key.as_ref().to_owned();
        Pages { cache: self.clone(), key, limit: PAGE_LEN, allows_changes: false, next: NextPage::First }
    }
}

impl Pages {
    /// Elements per page: from 1 to 1000, which is the default. A page of long elements has fewer.
    pub fn limit(self, limit: usize) -> Pages {
        Pages { limit, ..self }
    }

    /// Continues when the collection changes between two pages, and ends when it is removed. A field of a hash or a member of a
    /// set that exists all the time then comes at least once. Elements of a list or a sorted set may be skipped or repeated.
    pub fn allow_changes(self) -> Pages {
        Pages { allows_changes: true, ..self }
    }

    /// The next page. `None`: that was the last one. After an error, the next call requests the same page again.
    ///
    /// # Errors
    /// `Conflict` if the collection has changed since the first page: begin again, or [allow that](Self::allow_changes).
    /// `WrongType` if the key holds a string. `Unavailable`, `Denied`, `Invalid`.
    pub async fn next(&mut self) -> Result<Option<Page>> {
        let mut target = format!("{}?limit={}", key_path("keys", &self.key), self.limit);
        let mut wanted = None;
        match &self.next {
            NextPage::First => {}
            NextPage::At { cursor, version } => {
                target = format!("{target}&cursor={}", percent_encoded(cursor.as_bytes()));
                wanted = (!self.allows_changes).then(|| format!("\"{version}\""));
            }
            NextPage::None => return Ok(None),
        }
        let mut call = Call::new(&self.cache.terms, Method::GET, target, slot_of(&self.key), Effect::Read)?;
        if let Some(tag) = wanted {
            call.headers.insert(IF_MATCH, HeaderValue::try_from(tag).expect("digits are a valid header"));
        }
        let Cache { shared, session, terms } = &self.cache;
        // Replicas may have different versions, so all pages come from the primary.
        let reply =
            shared.router.send(&call, &Terms { reads_replicas: false, ..*terms }, session).await?.reply;
        if reply.status != 200 {
            self.next = NextPage::None;
            return Ok(None);
        }
        let Some(data_type) = reply.header(&CONTENT_TYPE).and_then(DataType::of_media_type) else {
            let what = "the key holds no collection: read it with `get`";
            return Err(Error::new(ErrorKind::WrongType, what));
        };
        let page: JsonPage<'_> = serde_json::from_slice(&reply.body).map_err(unintelligible)?;
        let version = page.version.parse().map_err(unintelligible)?;
        let elements = page.elements.into_iter().map(|json| element_of(data_type, json));
        let elements =
            elements.collect::<Option<_>>().ok_or_else(|| unintelligible("an element is invalid"))?;
        self.next = page.cursor.map_or(NextPage::None, |cursor| NextPage::At { cursor, version });
        Ok(Some(Page { data_type, len: page.length, version, elements }))
    }
}

fn element_of(data_type: DataType, json: JsonElement<'_>) -> Option<Element> {
    let JsonElement { field, field64, member, member64, value, value64, score, expires_at, id, fields } =
        json;
    let (member, value) = (bytes_of(member, member64), bytes_of(value, value64));
    Some(match data_type {
        DataType::List => Element::Value(value?),
        DataType::Hash => Element::Field {
            name: bytes_of(field, field64)?,
            value: value?,
            expires_at: expires_at.map(instant),
        },
        DataType::Stream => {
            let pair =
                |of: JsonElement<'_>| bytes_of(of.field, of.field64).zip(bytes_of(of.value, of.value64));
            Element::Entry { id: id?, fields: fields?.into_iter().map(pair).collect::<Option<_>>()? }
        }
        DataType::Set => Element::Member(member?),
        DataType::SortedSet => {
            Element::Scored { member: member?, score: score?.get().trim_matches('"').parse().ok()? }
        }
    })
}

fn unintelligible(why: impl Display) -> Error {
    Error::new(ErrorKind::Invalid, format!("this client does not understand the page of the server: {why}"))
}
