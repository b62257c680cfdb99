//! The types of requests and replies.

use std::{fmt, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue},
};
use bytes::Bytes;

use crate::{
    databases::DATABASES,
    error::{Code, Error, Result},
    node::{
        Condition, Expiry, Key, Level, Node,
        access::{Pass, Right},
    },
};

/// The content type of a value that was stored without one.
pub(crate) const BYTES: &str = "application/octet-stream";
/// The content types of a string in JSON, and of any other JSON value.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";
pub(crate) const JSON: &str = "application/json";

pub(crate) const UNCONDITIONAL: &str = "an increment takes no condition";

/// What a request does. This determines which node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Reads entries. Any node answers, but with the consistency level QUORUM or ALL only the primary does.
    Read,
    /// Changes entries. Only the primary answers.
    Write,
    /// Changes the members of the replica set, its primary, or the sets of the cluster. Only the primary answers.
    Arrange,
    /// Copies the entries into a file. The primary answers, because it is the node that loads the file.
    Save,
    /// Reports on this node.
    Report,
    /// Changes this node, or writes to its disk.
    Operate,
    /// Serves other nodes and backups.
    Peer,
}

impl Kind {
    pub(crate) fn changes_state(self) -> bool {
        matches!(self, Kind::Write | Kind::Arrange | Kind::Save | Kind::Operate)
    }

    /// The error for a request that has not ended in time.
    pub(super) fn timed_out(self, what: &str) -> Error {
        Error::new(if self.changes_state() { Code::OutcomeUnknown } else { Code::Overloaded }, what)
    }
}

/// How many members of a replica set must confirm a reply. A single node satisfies all levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    One,
    Quorum,
    All,
}

impl Consistency {
    pub(crate) const ALL: [Consistency; 3] = [Consistency::One, Consistency::Quorum, Consistency::All];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Consistency::One => "ONE",
            Consistency::Quorum => "QUORUM",
            Consistency::All => "ALL",
        }
    }
}

/// Names a write: its LSN, and in a cluster its replica set, because each has a log of its own. As text: `LSN` or `LSN.SET`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seq {
    pub lsn: u64,
    pub set: Option<u16>,
}

impl Seq {
    /// The sequence number of a write on this node.
    pub(crate) fn of(node: &Node, lsn: u64) -> Seq {
        Seq { lsn, set: node.topology().placement().map(|placement| placement.own) }
    }

    pub(crate) fn parse(text: &str) -> Option<Seq> {
        match text.split_once('.') {
            Some((lsn, set)) => Some(Seq { lsn: lsn.parse().ok()?, set: Some(set.parse().ok()?) }),
            None => Some(Seq { lsn: text.parse().ok()?, set: None }),
        }
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.lsn)?;
        self.set.map_or(Ok(()), |set| write!(f, ".{set}"))
    }
}

/// The service decides by these fields which node runs a request, and when its reply leaves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    pub kind: Kind,
    pub consistency: Option<Consistency>,
    /// The reply must include this write.
    pub min_seq: Option<Seq>,
    pub timeout: Duration,
}

impl Context {
    /// Whether a replica, whose data may be older, can answer a read.
    pub(super) fn allows_stale(self) -> bool {
        matches!(self.consistency, None | Some(Consistency::One))
    }
}

/// # Errors
/// `InvalidArgument` unless `number` names a database.
pub(crate) fn database(number: Option<u32>) -> Result<u16> {
    let known = number.and_then(|number| u16::try_from(number).ok()).filter(|number| *number < DATABASES);
    known.ok_or_else(|| Error::invalid(format!("the database must be a number from 0 to {}", DATABASES - 1)))
}

/// The pass that has admitted a request. It is checked again after each wait, during which it may have been revoked.
#[derive(Debug)]
pub(crate) struct Admission {
    pub node: Arc<Node>,
    pub pass: Pass,
}

impl Admission {
    /// Checks that the pass is still valid. `None` stands for a request that needs no pass.
    ///
    /// # Errors
    /// As `Access::check_pass`.
    pub(crate) fn check(admission: Option<&Arc<Admission>>) -> Result<()> {
        admission.map_or(Ok(()), |admission| admission.node.access().check_pass(&admission.pass))
    }
}

/// The client of an operation, and the levels that it asks for.
#[derive(Debug, Default)]
pub(crate) struct Call {
    /// The client's pass. `None`: the client may read and write every key.
    pub pass: Option<Pass>,
    pub admission: Option<Arc<Admission>>,
    /// The headers to forward to another node: the client's API key, the ids of the request, and who has forwarded it.
    pub headers: HeaderMap,
    pub database: u16,
    pub consistency: Option<Consistency>,
    pub durability: Option<Level>,
    pub min_seq: Option<Seq>,
    /// Set by a read whose result, even an absent key, may miss an acknowledged write.
    pub was_stale: std::sync::atomic::AtomicBool,
}

impl Call {
    /// Checks the client's right. The first node does so before it forwards anything, because another node may not require API keys.
    ///
    /// # Errors
    /// `PermissionDenied` unless the client has this right on this key or prefix.
    pub(super) fn check(&self, right: Right, key: &[u8]) -> Result<()> {
        let Some(grant) = self.pass.as_ref().map(Pass::grant) else { return Ok(()) };
        grant.check(right)?;
        grant.check_key(self.key(key))
    }

    pub(super) fn is_admin(&self) -> bool {
        self.pass.as_ref().is_none_or(|pass| pass.grant().right >= Right::Admin)
    }

    pub(super) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { namespace: self.database, bytes }
    }

    /// The operation, if it is valid and permitted.
    pub(super) fn admit<'o>(&self, op: &'o Result<Op>) -> Result<&'o Op> {
        let op = op.as_ref().map_err(Error::clone)?;
        if matches!(op.action, Action::Increment { .. }) && op.guard != Guard::Always {
            return Err(Error::invalid(UNCONDITIONAL));
        }
        self.check(if matches!(op.action, Action::Get) { Right::Reader } else { Right::Writer }, &op.key)
            .map(|()| op)
    }
}

/// An entry that was read. Times are milliseconds.
#[derive(Debug)]
pub(crate) struct Found {
    /// The value. It is streamed if it comes from another node.
    pub value: Body,
    pub len: u64,
    pub version: u64,
    pub content_type: String,
    pub expires_at: Option<u64>,
    /// If a replica answered, the maximum age of its data.
    pub staleness: Option<u64>,
}

/// A write that has reached its durability. Its LSN is the version of the entry.
#[derive(Debug)]
pub(crate) struct Receipt {
    pub seq: Seq,
    pub created: bool,
    pub durability: Option<Level>,
    pub expires_at: Option<u64>,
    /// How many nodes have the write, as `Service::acks` reports it.
    pub acks: Option<HeaderValue>,
}

/// An operation of a batch.
#[derive(Debug)]
pub(crate) struct Op {
    pub key: Bytes,
    pub action: Action,
    pub guard: Guard,
}

#[derive(Debug)]
pub(crate) enum Action {
    Get,
    /// The content type is [`BYTES`], [`TEXT`] or [`JSON`]. The expiry is `Never` or `In`.
    Put {
        value: Bytes,
        content_type: &'static str,
        expiry: Expiry,
    },
    Delete,
    /// The expiry is that of a new counter.
    Increment {
        by: i64,
        expiry: Expiry,
    },
    Touch(Expiry),
}

/// The condition of a write in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    Always,
    Absent,
    Version(u64),
}

impl Guard {
    pub(crate) fn condition(&self) -> Condition<'_> {
        match self {
            Guard::Always => Condition::Always,
            Guard::Absent => Condition::Absent,
            Guard::Version(version) => Condition::VersionIn(std::slice::from_ref(version)),
        }
    }
}

/// The result of an [`Op`].
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// With a media type, the value is the first page of a collection.
    Found {
        value: Bytes,
        version: u64,
        ttl_ms: Option<u64>,
        media_type: Option<String>,
    },
    Stored {
        version: u64,
        created: bool,
    },
    Deleted,
    Counted {
        value: i64,
        version: u64,
    },
}
