//! The error type of the server. Clients distinguish errors by their [`Code`], in every protocol.
//!
//! Only the protocols map a [`Code`] to an HTTP status or an exit code (`http::message::error`, `cli::exit`).

use std::fmt;

use emberkeep_storage::{Error as EngineError, ErrorKind};

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident $name:literal, $title:literal;)*) => {
        /// What went wrong, by name. The names are part of the API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Code {
            $($(#[$doc])* $code),*
        }

        impl Code {
            /// All codes. The index of each is its number.
            pub const EVERY: &[Code] = &[$(Code::$code),*];

            /// The first 44 of [`EVERY`](Self::EVERY): the length of this array cannot change.
            pub const ALL: [Code; 44] = *Code::EVERY.first_chunk().expect("there are more");

            /// The name for programs.
            pub fn as_str(self) -> &'static str {
                [$($name),*][self as usize]
            }

            /// The name for people.
            pub fn title(self) -> &'static str {
                [$($title),*][self as usize]
            }
        }
    };
}

codes! {
    /// There is no such key, or it has expired.
    KeyNotFound "key-not-found", "Key not found";
    /// There is no such export file.
    ExportNotFound "export-not-found", "Export file not found";
    /// There is no such route.
    RouteNotFound "not-found", "No such route";
    /// The route exists, the method does not.
    MethodNotAllowed "method-not-allowed", "Method not allowed";
    /// A condition of the request does not hold.
    PreconditionFailed "precondition-failed", "Precondition failed";
    /// The key is empty, or not encoded correctly.
    InvalidKey "invalid-key", "Invalid key";
    /// The lifetime is zero, negative, too large or not a number.
    InvalidTtl "invalid-ttl", "Invalid time to live";
    /// Something else about the request is wrong.
    InvalidArgument "invalid-argument", "Invalid request";
    /// Not one of ONE, QUORUM, ALL.
    InvalidConsistencyLevel "invalid-consistency-level", "Invalid consistency level";
    /// The message breaks a rule of its protocol, so the beginning of the next request is uncertain.
    MalformedRequest "malformed-request", "Malformed request";
    /// The key is longer than the limit.
    KeyTooLarge "key-too-large", "Key too large";
    /// The value is longer than the limit.
    ValueTooLarge "value-too-large", "Value too large";
    /// The request body is compressed, but bytes are stored as the client sends them.
    UnsupportedEncoding "unsupported-encoding", "Content encoding not supported";
    /// The client accepts none of the available forms of the value.
    NotAcceptable "not-acceptable", "No acceptable form";
    /// The request did not arrive in time.
    RequestTimeout "request-timeout", "Request took too long to arrive";
    /// A browser sent this write for a page of another site.
    CrossSiteWrite "cross-site-write", "Write from a browser page refused";
    /// The request is addressed to a host name that is not this server's.
    HostNotAllowed "host-not-allowed", "Host name not allowed";
    /// An export file is damaged; nothing was loaded.
    CorruptExport "corrupt-export", "Export file is damaged";
    /// The disk is full.
    StorageFull "storage-full", "Storage is full";
    /// The cache is full, and its policy evicts nothing.
    CacheFull "cache-full", "Cache is full";
    /// The write is larger than the whole cache.
    CacheTooSmall "cache-too-small", "Larger than the cache";
    /// The log stopped earlier: nothing is written until a restart.
    WalWriteFailed "wal-write-failed", "The log has stopped";
    /// The write may or may not have happened.
    OutcomeUnknown "outcome-unknown", "Outcome unknown";
    /// A snapshot is being taken already.
    SnapshotRunning "snapshot-running", "A snapshot is being taken";
    /// There is no capacity for the request at the moment.
    Overloaded "overloaded", "Overloaded";
    /// The server is still loading its data.
    Recovering "recovering", "Data is being loaded";
    /// The server is stopping.
    ShuttingDown "shutting-down", "Shutting down";
    /// Stored data is damaged.
    CorruptRecord "corrupt-record", "Stored data is damaged";
    /// Another process uses the data directory.
    Locked "locked", "Data directory is in use";
    /// The data is from a newer release, or not ours.
    Unsupported "unsupported", "Data directory cannot be used";
    /// Only a primary takes this request. This node is not one, and cannot forward it, for example without a quorum.
    ReadOnly "read-only-replica", "No primary is available";
    /// Another node answers this request, and the client has asked not to forward it.
    Misdirected "misdirected", "Another node answers this request";
    /// The key is moving to another replica set. Nothing was done.
    Moving "moving", "Key is moving to another replica set";
    /// This node does not yet have the write that the client wants to see.
    Behind "behind", "Not yet on this node";
    /// The write that the client wants to see was lost when another node was promoted.
    LostWrite "lost-write", "The write was lost";
    /// The other node has frames that are not in the history of this one.
    Fork "fork", "The histories differ";
    /// The log or the snapshot that the client needs was pruned.
    TooOld "too-old", "No longer in the log";
    /// The other node did not prove the peer key.
    NoPeer "no-peer", "For other nodes only";
    /// This node is not a member of a replica set.
    NoMember "no-member", "Not in a replica set";
    /// The client has shown no key, or a wrong one.
    Unauthenticated "unauthenticated", "API key required";
    /// The client's key does not allow this.
    PermissionDenied "permission-denied", "Not allowed with this key";
    /// The client has sent too many requests.
    RateLimited "rate-limited", "Too many requests";
    /// The address cannot be listened on.
    CannotListen "cannot-listen", "Cannot listen";
    /// The operating system refused.
    Io "io-error", "The operating system refused";
    /// The key holds another type than the request needs.
    WrongType "wrong-type", "Key holds another type";
    /// The format version cannot be raised, because a node cannot read the new one, or does not answer.
    NeedsUpgrade "needs-upgrade", "Data set cannot be upgraded now";
    /// An import follows another server, and clients cannot write until its cut-over.
    Importing "importing", "An import is running";
}

/// Ends the refusal of a key that is too long.
pub(crate) const KEY_SETTING: &str = "setting=--max-key-size";
/// Ends the refusal of a value that is too long.
pub(crate) const VALUE_SETTING: &str = "setting=--max-value-size";

/// An error with its code and a message: lower case, variables last.
#[derive(Clone, Debug)]
pub struct Error {
    code: Code,
    detail: String,
    current: Option<u64>,
    source: Option<Box<EngineError>>,
}

/// The result type of the server.
pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

const DETAIL_LEN_MAX: usize = 16 << 10;

impl Error {
    /// An error of our own.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let mut detail = detail.into();
        // The errors of parsers quote their input, of any length. The position comes at the end of the message.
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
            ErrorKind::Overloaded | ErrorKind::TierUnavailable => Code::Overloaded,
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
            ErrorKind::Importing => Code::Importing,
            ErrorKind::WrongType => Code::WrongType,
            _ => Code::Io,
        };
        let detail = match code {
            Code::Behind => {
                "the result depends on a write that a failover may have taken back: try again".to_owned()
            }
            Code::CacheFull => format!("{error} settings=--max-memory,--max-items,--eviction"),
            Code::KeyTooLarge => format!("{error} {KEY_SETTING}"),
            Code::ValueTooLarge => format!("{error} {VALUE_SETTING}"),
            _ => error.to_string(),
        };
        Error { source: Some(Box::new(error)), ..Self::new(code, detail) }
    }

    /// The error of a write that was already appended. Whatever the cause, the write may reappear after a restart, so it must not
    /// be reported as failed.
    pub fn from_commit(error: EngineError) -> Self {
        // Only reads return this kind.
        if error.kind() == ErrorKind::Loading {
            return Self::from_engine(error);
        }
        Error { source: Some(Box::new(error.clone())), ..Self::new(Code::OutcomeUnknown, error.to_string()) }
    }

    /// Names the setting behind the refusal of a request body whose limit follows from the longest value.
    pub(crate) fn naming_value_limit(mut self) -> Self {
        if self.code == Code::ValueTooLarge {
            self.detail = format!("{} {VALUE_SETTING}", self.detail);
        }
        self
    }

    /// The code of the error.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The message, for people.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// The file in which the engine has found damage.
    pub(crate) fn damaged_file(&self) -> Option<&std::path::Path> {
        Some(&self.source.as_ref()?.place()?.file)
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
    fn a_read_of_an_unconfirmed_write_gets_a_retryable_error() {
        let [read, write] =
            [Error::from_engine, Error::from_commit].map(|of| of(emberkeep_storage::internal::unconfirmed()));
        assert_eq!((read.code(), write.code()), (Code::Behind, Code::OutcomeUnknown));
        assert!(read.detail().ends_with("try again") && write.detail().ends_with("happened or not"));
    }

    #[test]
    fn each_code_is_in_the_list_at_its_number() {
        assert!(Code::EVERY.iter().enumerate().all(|(number, code)| *code as usize == number));
        assert_eq!(Code::Io as usize + 1, Code::ALL.len(), "the last one of that list");
    }
}
