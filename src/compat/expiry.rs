//! Earlier names in `node::expiry`. A re-export is not enough: the engine's type cannot have methods that return
//! the server's errors.

use std::time::Duration;

use crate::node::{Expiry as EngineExpiry, UnixMillis, error::Result, expiry};

/// When an entry expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated(note = "use `node::Expiry` and the functions of `node::expiry`")]
pub enum Expiry {
    /// Never.
    Never,
    /// After this span.
    In(Duration),
    /// At this instant.
    At(UnixMillis),
    /// The entry keeps the deadline that it had before the write.
    Keep,
}

impl Expiry {
    /// Reads `ttl=`.
    ///
    /// # Errors
    /// As [`expiry::parse_ttl`].
    pub fn parse_ttl(text: &str) -> Result<Expiry> {
        expiry::parse_ttl(text).map(Expiry::of)
    }

    /// Reads `expires_at=`.
    ///
    /// # Errors
    /// As [`expiry::parse_expires_at`].
    pub fn parse_expires_at(text: &str, now: UnixMillis) -> Result<Expiry> {
        expiry::parse_expires_at(text, now).map(Expiry::of)
    }

    /// Turns a span into a deadline.
    ///
    /// # Errors
    /// As [`expiry::resolved`].
    pub fn resolved(self, now: UnixMillis) -> Result<Expiry> {
        expiry::resolved(self.into(), now).map(Expiry::of)
    }

    /// The deadline, if this is an instant.
    pub fn deadline(self) -> Option<UnixMillis> {
        match self {
            Expiry::At(at) => Some(at),
            _ => None,
        }
    }

    fn of(expiry: EngineExpiry) -> Expiry {
        match expiry {
            EngineExpiry::Never => Expiry::Never,
            EngineExpiry::In(span) => Expiry::In(span),
            EngineExpiry::At(at) => Expiry::At(at),
            EngineExpiry::Keep => Expiry::Keep,
        }
    }
}

impl From<Expiry> for EngineExpiry {
    fn from(expiry: Expiry) -> EngineExpiry {
        match expiry {
            Expiry::Never => EngineExpiry::Never,
            Expiry::In(span) => EngineExpiry::In(span),
            Expiry::At(at) => EngineExpiry::At(at),
            Expiry::Keep => EngineExpiry::Keep,
        }
    }
}
