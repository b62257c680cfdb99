//! The error type of this crate. Its [`ErrorKind`] says what a caller can do next.

use std::fmt;

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a request has failed.
#[derive(Clone, Debug)]
pub struct Error {
    kind: ErrorKind,
    what: String,
    is_rejection: bool,
}

/// What went wrong. Each kind needs another reaction of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Nothing was done, and the same request can succeed later: the nodes do not answer, are overloaded, or elect a primary.
    /// This client has already retried it.
    Unavailable,
    /// The write may have happened or not. Read the key to find out, or repeat the write if it is idempotent.
    OutcomeUnknown,
    /// The condition of a write does not hold: the key exists already, or has another version. Nothing was done.
    Conflict,
    /// The disk is full, or the cache is full and evicts nothing. Nothing was done; deletes still work.
    Full,
    /// The request can never succeed as it is. The message says what would be right.
    Invalid,
    /// The API key is missing, wrong, or does not allow this.
    Denied,
    /// The value cannot be decrypted: it was encrypted with another key, for another cache key, or not at all.
    Undecryptable,
    /// The servers no longer have all changes that a watch has missed: start a new watch, and read the keys again.
    Gap,
    /// The key holds a string where a collection is needed, or the reverse. Nothing was done.
    WrongType,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, what: impl Into<String>) -> Error {
        Error { kind, what: what.into(), is_rejection: false }
    }

    /// Nothing of the request was sent.
    pub(crate) fn not_sent(what: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unavailable, what)
    }

    /// The request was sent, at least in part.
    pub(crate) fn sent(what: impl Into<String>) -> Error {
        Error::new(ErrorKind::OutcomeUnknown, what)
    }

    /// Returns this error with another kind.
    pub(crate) fn with_kind(self, kind: ErrorKind) -> Error {
        Error { kind, ..self }
    }

    pub(crate) fn rejection_if(self, is_rejection: bool) -> Error {
        Error { is_rejection, ..self }
    }

    /// Whether a server has answered, and TLS or the proof of the peer key has failed.
    pub fn is_rejection(&self) -> bool {
        self.is_rejection
    }

    /// The kind, which says what a caller can do next.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Whether the server may have executed the request, so that its outcome is unknown.
    pub fn may_have_arrived(&self) -> bool {
        self.kind == ErrorKind::OutcomeUnknown
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl std::error::Error for Error {}
