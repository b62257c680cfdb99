//! What reads and writes return.

use std::{str::Utf8Error, time::Duration};

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, ETAG};

use crate::{
    error::{Error, ErrorKind, Result},
    headers,
    levels::{Acks, Durability},
    reply::Reply,
    session::Position,
};

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DataType {
    /// Elements in the order that their writers chose.
    List,
    /// Fields with a value.
    Hash,
    /// Distinct members.
    Set,
    /// Distinct members in the order of their scores.
    SortedSet,
    /// Entries in the order of their ids.
    Stream,
}

impl DataType {
    /// The type that a content type stands for, such as that of a [`Key`](crate::Key). `None`: a string.
    pub fn of_media_type(media_type: &str) -> Option<DataType> {
        match media_type.strip_prefix("application/vnd.emberkeep.")?.strip_suffix("+json")? {
            "list" => Some(DataType::List),
            "hash" => Some(DataType::Hash),
            "set" => Some(DataType::Set),
            "zset" => Some(DataType::SortedSet),
            "stream" => Some(DataType::Stream),
            _ => None,
        }
    }
}

/// A value and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The value. Of a [collection](Self::data_type): its first page as JSON.
    pub value: Bytes,
    /// Grows with each write to the key, also after a failover.
    pub version: u64,
    /// Time until the entry expires. `None`: it never does.
    pub ttl: Option<Duration>,
    /// The media type, if the writer gave one, or that of a collection. In a batch only collections have one.
    pub content_type: Option<String>,
    /// Maximum age of the data of the replica that has answered. `None`: the primary has answered.
    pub staleness: Option<Duration>,
}

impl Entry {
    /// The value as text.
    ///
    /// # Errors
    /// If it is not UTF-8.
    pub fn text(&self) -> Result<&str, Utf8Error> {
        std::str::from_utf8(&self.value)
    }

    /// The type of the collection that the key holds; `None` for a string. [`Cache::collection`](crate::Cache::collection) reads
    /// all of its elements.
    pub fn data_type(&self) -> Option<DataType> {
        DataType::of_media_type(self.content_type.as_deref()?)
    }

    pub(crate) fn of(reply: Reply) -> Result<Entry> {
        let version =
            reply.header(&ETAG).and_then(|tag| tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok());
        Ok(Entry {
            version: version.ok_or_else(|| unintelligible("a value has no version"))?,
            ttl: reply.number(&headers::TTL_MS).map(Duration::from_millis),
            content_type: reply.header(&CONTENT_TYPE).map(str::to_owned),
            staleness: reply.number(&headers::STALENESS_MS).map(Duration::from_millis),
            value: reply.body,
        })
    }
}

/// A confirmed write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// The new version of the entry. Each later write to the key has a higher one, so it is also a fencing token.
    pub version: u64,
    /// The level that the write has reached.
    pub durability: Durability,
    /// How many nodes have the write, if the request had a [`Consistency`](crate::Consistency).
    pub acks: Option<Acks>,
}

impl Written {
    pub(crate) fn of(reply: &Reply) -> Result<(Written, Position)> {
        let at = reply.header(&headers::SEQ).and_then(Position::parse);
        let at = at.ok_or_else(|| unintelligible("a confirmed write has no number"))?;
        let durability = reply.header(&headers::DURABILITY).and_then(Durability::parse);
        let durability = durability.ok_or_else(|| unintelligible("a confirmed write has no durability"))?;
        let acks = reply.header(&headers::ACKS).and_then(Acks::parse);
        Ok((Written { version: at.seq, durability, acks }, at))
    }
}

/// A success without a necessary header.
fn unintelligible(what: &str) -> Error {
    Error::new(ErrorKind::Invalid, format!("{what}: is this an emberkeep server?"))
}
