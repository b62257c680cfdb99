//! The error type of the server. Clients distinguish errors by their [`Code`], in every protocol.
//!
//! Only the protocols map a [`Code`] to an HTTP status or an exit code (`http::message::error`, `cli::exit`).

use std::fmt;

use emberkeep_storage::{Error as EngineError, ErrorKind};

/// What went wrong, by name. The names are part of the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Code {
    /// There is no such key, or it has expired.
    KeyNotFound,
    /// There is no such export file.
    ExportNotFound,
    /// There is no such route.
    RouteNotFound,
    /// The route exists, the method does not.
    MethodNotAllowed,
    /// A condition of the request does not hold.
    PreconditionFailed,
    /// The key is empty, or not encoded correctly.
    InvalidKey,
    /// The lifetime is zero, negative, too large or not a number.
    InvalidTtl,
    /// Something else about the request is wrong.
    InvalidArgument,
    /// Not one of ONE, QUORUM, ALL.
    InvalidConsistencyLevel,
    /// The message breaks a rule of its protocol, so the beginning of the next request is uncertain.
    MalformedRequest,
    /// The key is longer than the limit.
    KeyTooLarge,
    /// The value is longer than the limit.
    ValueTooLarge,
    /// The request body is compressed, but bytes are stored as the client sends them.
    UnsupportedEncoding,
    /// The client accepts none of the available forms of the value.
    NotAcceptable,
    /// The request did not arrive in time.
    RequestTimeout,
    /// A browser sent this write for a page of another site.
    CrossSiteWrite,
    /// The request is addressed to a host name that is not this server's.
    HostNotAllowed,
    /// An export file is damaged; nothing was loaded.
    CorruptExport,
    /// The disk is full.
    StorageFull,
    /// The cache is full, and its policy evicts nothing.
    CacheFull,
    /// The write is larger than the whole cache.
    CacheTooSmall,
    /// The log stopped earlier: nothing is written until a restart.
    WalWriteFailed,
    /// The write may or may not have happened.
    OutcomeUnknown,
    /// A snapshot is being taken already.
    SnapshotRunning,
    /// There is no capacity for the request at the moment.
    Overloaded,
    /// The server is still loading its data.
    Recovering,
    /// The server is stopping.
    ShuttingDown,
    /// Stored data is damaged.
    CorruptRecord,
    /// Another process uses the data directory.
    Locked,
    /// The data is from a newer release, or not ours.
    Unsupported,
    /// This node is a replica, and only its primary takes writes.
    ReadOnly,
    /// Another node answers this request, and the client has asked not to forward it.
    Misdirected,
    /// The key is moving to another replica set. Nothing was done.
    Moving,
    /// This node does not yet have the write that the client wants to see.
    Behind,
    /// The write that the client wants to see was lost when another node was promoted.
    LostWrite,
    /// The other node has frames that are not in the history of this one.
    Fork,
    /// The log or the snapshot that the client needs was pruned.
    TooOld,
    /// The other node did not prove the peer key.
    NoPeer,
    /// This node is not a member of a replica set.
    NoMember,
    /// The client has shown no key, or a wrong one.
    Unauthenticated,
    /// The client's key does not allow this.
    PermissionDenied,
    /// The client has sent too many requests.
    RateLimited,
    /// The address cannot be listened on.
    CannotListen,
    /// The operating system refused.
    Io,
}

impl Code {
    /// All codes. The index of each is its number.
    pub const ALL: [Code; 44] = [
        Code::KeyNotFound,
        Code::ExportNotFound,
        Code::RouteNotFound,
        Code::MethodNotAllowed,
        Code::PreconditionFailed,
        Code::InvalidKey,
        Code::InvalidTtl,
        Code::InvalidArgument,
        Code::InvalidConsistencyLevel,
        Code::MalformedRequest,
        Code::KeyTooLarge,
        Code::ValueTooLarge,
        Code::UnsupportedEncoding,
        Code::NotAcceptable,
        Code::RequestTimeout,
        Code::CrossSiteWrite,
        Code::HostNotAllowed,
        Code::CorruptExport,
        Code::StorageFull,
        Code::CacheFull,
        Code::CacheTooSmall,
        Code::WalWriteFailed,
        Code::OutcomeUnknown,
        Code::SnapshotRunning,
        Code::Overloaded,
        Code::Recovering,
        Code::ShuttingDown,
        Code::CorruptRecord,
        Code::Locked,
        Code::Unsupported,
        Code::ReadOnly,
        Code::Misdirected,
        Code::Moving,
        Code::Behind,
        Code::LostWrite,
        Code::Fork,
        Code::TooOld,
        Code::NoPeer,
        Code::NoMember,
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::RateLimited,
        Code::CannotListen,
        Code::Io,
    ];

    /// The name for programs.
    pub fn as_str(self) -> &'static str {
        self.texts().0
    }

    /// The name for people.
    pub fn title(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Code::KeyNotFound => ("key-not-found", "Key not found"),
            Code::ExportNotFound => ("export-not-found", "Export file not found"),
            Code::RouteNotFound => ("not-found", "No such route"),
            Code::MethodNotAllowed => ("method-not-allowed", "Method not allowed"),
            Code::PreconditionFailed => ("precondition-failed", "Precondition failed"),
            Code::InvalidKey => ("invalid-key", "Invalid key"),
            Code::InvalidTtl => ("invalid-ttl", "Invalid time to live"),
            Code::InvalidArgument => ("invalid-argument", "Invalid request"),
            Code::InvalidConsistencyLevel => ("invalid-consistency-level", "Invalid consistency level"),
            Code::MalformedRequest => ("malformed-request", "Malformed request"),
            Code::KeyTooLarge => ("key-too-large", "Key too large"),
            Code::ValueTooLarge => ("value-too-large", "Value too large"),
            Code::UnsupportedEncoding => ("unsupported-encoding", "Content encoding not supported"),
            Code::NotAcceptable => ("not-acceptable", "No acceptable form"),
            Code::RequestTimeout => ("request-timeout", "Request took too long to arrive"),
            Code::CrossSiteWrite => ("cross-site-write", "Write from a browser page refused"),
            Code::HostNotAllowed => ("host-not-allowed", "Host name not allowed"),
            Code::CorruptExport => ("corrupt-export", "Export file is damaged"),
            Code::StorageFull => ("storage-full", "Storage is full"),
            Code::CacheFull => ("cache-full", "Cache is full"),
            Code::CacheTooSmall => ("cache-too-small", "Larger than the cache"),
            Code::WalWriteFailed => ("wal-write-failed", "The log has stopped"),
            Code::OutcomeUnknown => ("outcome-unknown", "Outcome unknown"),
            Code::SnapshotRunning => ("snapshot-running", "A snapshot is being taken"),
            Code::Overloaded => ("overloaded", "Overloaded"),
            Code::Recovering => ("recovering", "Data is being loaded"),
            Code::ShuttingDown => ("shutting-down", "Shutting down"),
            Code::CorruptRecord => ("corrupt-record", "Stored data is damaged"),
            Code::Locked => ("locked", "Data directory is in use"),
            Code::Unsupported => ("unsupported", "Data directory cannot be used"),
            Code::ReadOnly => ("read-only-replica", "This node is a replica"),
            Code::Misdirected => ("misdirected", "Another node answers this request"),
            Code::Moving => ("moving", "Key is moving to another replica set"),
            Code::Behind => ("behind", "Not yet on this node"),
            Code::LostWrite => ("lost-write", "The write was lost"),
            Code::Fork => ("fork", "The histories differ"),
            Code::TooOld => ("too-old", "No longer in the log"),
            Code::NoPeer => ("no-peer", "For other nodes only"),
            Code::NoMember => ("no-member", "Not in a replica set"),
            Code::Unauthenticated => ("unauthenticated", "API key required"),
            Code::PermissionDenied => ("permission-denied", "Not allowed with this key"),
            Code::RateLimited => ("rate-limited", "Too many requests"),
            Code::CannotListen => ("cannot-listen", "Cannot listen"),
            Code::Io => ("io-error", "The operating system refused"),
        }
    }
}

/// An error with its code and a message: lower case, variables last.
#[derive(Clone, Debug)]
pub struct Error {
    code: Code,
    detail: String,
    current: Option<u64>,
    source: Option<Box<EngineError>>,
}

/// The result type of the server.
pub type Result<T, E = Error> = std::result::Result<T, E>;

const DETAIL_LEN_MAX: usize = 16 << 10;

impl Error {
    /// An error of our own.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        // The errors of parsers quote their input, of any length. Its place is at their end.
        if detail.len() > DETAIL_LEN_MAX {
            let (head, tail) =
                (detail.floor_char_boundary(400), detail.ceil_char_boundary(detail.len() - 400));
            detail = format!("{}…{}", &detail[..head], &detail[tail..]);
        }
        Error { code, detail, current: None, source: None }
    }

    /// The request is wrong.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, detail)
    }

    /// The budget for large requests has no room.
    pub(crate) fn no_room() -> Self {
        Self::new(Code::Overloaded, "the memory for large requests is used up, try again")
    }

    /// There is no such key.
    pub fn key_not_found() -> Self {
        Self::new(Code::KeyNotFound, "key not found")
    }

    /// A condition does not hold; `current` is the current version.
    pub fn precondition_failed(current: Option<u64>) -> Self {
        let detail = match current {
            Some(version) => format!("a condition of the request does not hold, current_version={version}"),
            None => "a condition of the request does not hold, the key is absent".to_owned(),
        };
        Error { current, ..Self::new(Code::PreconditionFailed, detail) }
    }

    /// The error of a read, or of a write that was refused: nothing was written.
    pub fn from_engine(error: EngineError) -> Self {
        let code = match error.kind() {
            ErrorKind::Invalid => Code::InvalidArgument,
            ErrorKind::EmptyKey => Code::InvalidKey,
            ErrorKind::KeyTooLong => Code::KeyTooLarge,
            ErrorKind::ValueTooLong => Code::ValueTooLarge,
            ErrorKind::Overloaded => Code::Overloaded,
            ErrorKind::DiskFull => Code::StorageFull,
            ErrorKind::CacheFull => Code::CacheFull,
            ErrorKind::TooLarge => Code::CacheTooSmall,
            ErrorKind::Locked => Code::Locked,
            ErrorKind::Unsupported => Code::Unsupported,
            ErrorKind::Corrupt => Code::CorruptRecord,
            ErrorKind::Halted => Code::WalWriteFailed,
            ErrorKind::Closed => Code::ShuttingDown,
            ErrorKind::Loading => Code::Recovering,
            ErrorKind::NotPrimary => Code::ReadOnly,
            ErrorKind::Elsewhere => Code::Moving,
            // The result depends on a write that may be lost. The next primary decides that.
            ErrorKind::Unconfirmed => Code::Behind,
            ErrorKind::Pruned => Code::TooOld,
            ErrorKind::Conflict => Code::Fork,
            _ => Code::Io,
        };
        Error { source: Some(Box::new(error.clone())), ..Self::new(code, error.to_string()) }
    }

    /// The error of a write that was already appended. Whatever the cause, the write may reappear after a restart, so it must not
    /// be reported as failed.
    pub fn from_commit(error: EngineError) -> Self {
        // Only reads return this kind.
        if error.kind() == ErrorKind::Loading {
            return Self::from_engine(error);
        }
        Error { code: Code::OutcomeUnknown, ..Self::from_engine(error) }
    }

    /// The code of the error.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The message, for people.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// The current version, if a condition on it failed.
    pub fn current(&self) -> Option<u64> {
        self.current
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        // The engine's own message is already in `detail`, so the cause is the error behind it.
        self.source.as_deref().and_then(std::error::Error::source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: reads were answered with status 500 while a replica set changed its primary.
    #[test]
    fn a_read_of_a_write_that_may_be_lost_is_to_be_repeated() {
        assert_eq!(Error::from_engine(emberkeep_storage::unconfirmed()).code(), Code::Behind);
        assert_eq!(Error::from_commit(emberkeep_storage::unconfirmed()).code(), Code::OutcomeUnknown);
    }

    #[test]
    fn each_code_is_in_the_list_at_its_number() {
        assert!(Code::ALL.iter().enumerate().all(|(number, code)| *code as usize == number));
        assert_eq!(Code::Io as usize + 1, Code::ALL.len(), "the last one");
    }
}
