//! The one error type of the crate. A kind exists only where the caller acts differently.

use std::{any::Any, fmt, io, path::PathBuf, sync::Arc};

/// What the caller can do about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request itself is wrong; repeating it cannot help.
    Invalid,
    /// The key is empty.
    EmptyKey,
    /// The key is longer than the limit.
    KeyTooLong,
    /// The value is longer than the limit.
    ValueTooLong,
    /// There is no room at the moment. Wait with [`Engine::ready`](crate::Engine::ready) and repeat.
    Overloaded,
    /// Another operation of this kind is running. Retry when it has ended.
    Busy,
    /// The disk is full. Deletes still work, and writes work again once there is space.
    DiskFull,
    /// The cache is full, and none of its entries may be evicted. Deletes make room.
    CacheFull,
    /// The write is larger than the whole cache. It can never succeed.
    TooLarge,
    /// Another process has the data directory open.
    Locked,
    /// The data is from a newer format, or the directory belongs to something else.
    Unsupported,
    /// Durable data is damaged. The engine does not start and changes nothing.
    Corrupt,
    /// The operating system returned an error before anything was changed.
    Io,
    /// The log has stopped, because a write or sync of it failed or a thread panicked: the outcome is
    /// unknown until a restart recovers.
    Halted,
    /// Another node has become the leader, and a majority may or may not have the write: the outcome is unknown.
    Unconfirmed,
    /// The engine was closed.
    Closed,
    /// This node is a replica: only its primary writes.
    NotPrimary,
    /// The index is being reloaded. Retry the read when that has ended.
    Loading,
    /// Another data set serves this key, or is about to.
    Elsewhere,
    /// The log does not reach back that far any more. Begin with a snapshot.
    Pruned,
    /// Two histories differ: what one has, the other never had.
    Conflict,
    /// The key holds another type than the operation needs.
    WrongType,
    /// The value is in the tier: [load](crate::Engine::load) or [pin](crate::internal::Pins) it, and repeat the call.
    Cold,
    /// The disk of the tier hangs. Nothing was changed; retry later.
    TierUnavailable,
    /// Only an [import](crate::internal::Share::is_importing) may write.
    Importing,
}

/// Where damage was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The file.
    pub file: PathBuf,
    /// Byte offset in it.
    pub offset: u64,
    /// The LSNs that are at risk: from the first one that cannot be read, to the last one known;
    /// `u64::MAX` if the last one is unknown.
    pub lsns: Option<(u64, u64)>,
}

/// An error of the storage engine. Cheap to clone: one failed sync is reported to many waiters.
#[derive(Clone)]
pub struct Error(Box<Details>);

/// Boxed, so that a result without an error is cheap to return.
#[derive(Clone)]
struct Details {
    kind: ErrorKind,
    message: String,
    place: Option<Place>,
    source: Option<Arc<io::Error>>,
}

/// The result type of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Error(Box::new(Details { kind, message: message.into(), place: None, source: None }))
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn cold() -> Self {
        Self::new(ErrorKind::Cold, "the value is in the tier, and was not loaded")
    }

    pub(crate) fn wrong_type() -> Self {
        Self::new(ErrorKind::WrongType, "the key holds a value of another type")
    }

    pub(crate) fn io(message: impl Into<String>, source: io::Error) -> Self {
        let kind = match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorKind::DiskFull,
            _ => ErrorKind::Io,
        };
        let mut error = Self::new(kind, message);
        error.0.source = Some(Arc::new(source));
        error
    }

    pub(crate) fn corrupt(file: impl Into<PathBuf>, offset: u64, message: impl Into<String>) -> Self {
        let mut error = Self::new(ErrorKind::Corrupt, message);
        error.0.place = Some(Place { file: file.into(), offset, lsns: None });
        error
    }

    /// Adds the LSNs that are at risk. Does nothing if the error is not about damage.
    pub(crate) fn with_lsns(mut self, first: u64, last: u64) -> Self {
        if let Some(place) = &mut self.0.place {
            // The last known LSN may be before the damage.
            place.lsns = Some((first, last.max(first)));
        }
        self
    }

    /// Puts `context` before the message.
    pub(crate) fn in_context(mut self, context: &str) -> Self {
        self.0.message = format!("{context}: {}", self.0.message);
        self
    }

    pub(crate) fn halted(cause: &Error) -> Self {
        const STOPPED: &str = "outcome unknown, the log has stopped: ";
        // The cause may be such an error of the ledger.
        let text = cause.to_string();
        Error(Box::new(Details {
            kind: ErrorKind::Halted,
            message: format!("{STOPPED}{}", text.trim_start_matches(STOPPED)),
            place: None,
            source: cause.0.source.clone(),
        }))
    }

    /// A panic of the current thread, with its message.
    pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<&str>().copied();
        let text =
            text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message");
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("unnamed");
        Self::new(ErrorKind::Halted, format!("a thread panicked thread={name} panic={text:?}"))
    }

    /// Whether the cause is a missing file.
    pub(crate) fn is_not_found(&self) -> bool {
        self.0.source.as_ref().is_some_and(|e| e.kind() == io::ErrorKind::NotFound)
    }

    /// Whether a read has failed because of its file, and not for lack of memory or of file descriptors.
    pub(crate) fn is_damage(&self) -> bool {
        const EIO: i32 = 5;
        let is_of_file =
            |e: &Arc<io::Error>| e.kind() == io::ErrorKind::UnexpectedEof || e.raw_os_error() == Some(EIO);
        self.kind() == ErrorKind::Corrupt
            || self.kind() == ErrorKind::Io
                && (self.is_not_found() || self.0.source.as_ref().is_some_and(is_of_file))
    }

    /// The error of the operating system, for a log line; empty if there is none.
    pub(crate) fn why(&self) -> String {
        std::error::Error::source(self).map(ToString::to_string).unwrap_or_default()
    }

    /// What the caller can do about it.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Where damage was found, if this is about damage.
    pub fn place(&self) -> Option<&Place> {
        self.0.place.as_ref()
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { kind, message, place, source } = &*self.0;
        f.debug_struct("Error")
            .field("kind", kind)
            .field("message", message)
            .field("place", place)
            .field("source", source)
            .finish()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        if let Some(place) = &self.0.place {
            write!(f, " file={} offset={}", place.file.display(), place.offset)?;
            if let Some((first, last)) = place.lsns {
                match last {
                    u64::MAX => write!(f, " lsns={first}..")?,
                    last => write!(f, " lsns={first}..={last}")?,
                }
            }
        }
        Ok(())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|e| e as _)
    }
}
