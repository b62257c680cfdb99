//! The types of the change stream.

use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::{
    error::{Error, Result},
    node::changes::ChangePlace,
};

/// The changes that a client subscribes to.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub prefix: Vec<u8>,
    /// The position to resume from. `None` starts from now.
    pub since: Option<ChangePlace>,
    pub kinds: Vec<EventKind>,
    /// Whether events include the values, unless they are long.
    pub values: bool,
    /// Treats the client as no admin, because the node that forwards its request has found so. This node may not require API keys.
    pub hides_past_values: bool,
    /// The replica set, in a cluster.
    pub set: Option<u16>,
}

/// Reads the position in a request. It may be the sequence number of a write, which has its replica set after a dot.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn parse_since(text: &str) -> Result<ChangePlace> {
    let position = text.split_once('.').map_or(text, |(lsn, _)| lsn);
    position.parse().map_err(Error::from_engine)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventKind {
    Put,
    Touch,
    Delete,
    Expire,
    Evict,
    Flush,
}

impl EventKind {
    pub(crate) const ALL: [EventKind; 6] =
        [Self::Put, Self::Touch, Self::Delete, Self::Expire, Self::Evict, Self::Flush];

    pub(crate) fn as_str(self) -> &'static str {
        ["put", "touch", "delete", "expire", "evict", "flush"][self as usize]
    }

    pub(crate) fn parse(name: &str) -> Option<EventKind> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }
}

/// A change, or only a position: the log after an old one may be pruned, so it advances even while nothing matches.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Event {
    /// Where another stream continues after this event.
    pub position: Option<ChangePlace>,
    /// The kind of change; `None` if the event is only a position.
    pub kind: Option<EventKind>,
    /// The time of the change, in milliseconds since 1970 like `expires_at`.
    pub at: u64,
    /// The changed key; `None` for a flush, and with `written_before`.
    pub key: Option<Bytes>,
    /// The deadline after a put or a touch.
    pub expires_at: Option<u64>,
    pub put: Option<PutEvent>,
    /// Set for an eviction at startup: every string with a lower version is gone.
    pub written_before: Option<u64>,
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct PutEvent {
    pub version: u64,
    pub content_type: Option<String>,
    /// The length of the value; 0 for a collection, which comes without a value.
    pub len: u64,
    pub value: Option<Bytes>,
}

/// Events in groups that are sent together, beginning with a position. Ends with an error that says why.
pub(crate) type Events = BoxStream<'static, Result<Vec<Event>>>;
