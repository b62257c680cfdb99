//! What a write can do before it takes a place in the log: checks, compression, one copy.
//!
//! None of it needs a lock or depends on the state. So a write that waits for room does it only once,
//! and a caller with an event loop can do it in another thread.
//!
//! Nothing here is shared or logged, so a crash leaves no trace of it.

use crate::{
    compress::{self, Packed},
    engine::{
        core::{Core, Engine},
        ops::ack::Commit,
        value::{Condition, Expiry, PutOutcome, Write},
    },
    error::{Error, Result},
    format::op::{Key, Put},
    index::blob::Blob,
    limits::CONTENT_TYPE_LEN_MAX,
    settings::Level,
};

/// A key with its value, checked, compressed if that is worth it, and ready to be written.
#[derive(Clone, Debug)]
pub struct Prepared(pub(crate) Blob);

#[doc(hidden)]
impl Engine {
    /// Refuses a write that [`put`](Self::put) would refuse in any state. For callers that must know this before the value
    /// has arrived.
    ///
    /// # Errors
    /// `EmptyKey`, `KeyTooLong`, `ValueTooLong`; `Invalid` for a content type or a level.
    pub fn check_write<'k>(&self, key: impl Into<Key<'k>>, write: &Write<'_>) -> Result<()> {
        self.core.check_write(key.into(), write)?;
        self.core.level(write.level).map(|_| ())
    }

    /// As [`check_write`](Self::check_write), for the key alone. Reads of a refused key find nothing.
    ///
    /// # Errors
    /// `EmptyKey`, `KeyTooLong`.
    pub fn check_key<'k>(&self, key: impl Into<Key<'k>>) -> Result<()> {
        self.core.check_key(key.into())
    }

    /// Does the part of a put that is slow for a large value. Any thread may do it. Ignores the
    /// condition, expiry and level of `write`.
    ///
    /// # Errors
    /// `EmptyKey`, `KeyTooLong`, `ValueTooLong`; `Invalid` for a content type.
    pub fn prepare<'k>(&self, key: impl Into<Key<'k>>, write: &Write<'_>) -> Result<Prepared> {
        self.core.prepare(key.into(), write).map(Prepared)
    }

    /// As [`put`](Self::put), with the result of [`prepare`](Self::prepare) of this engine. May be
    /// repeated.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn put_prepared(
        &self,
        prepared: &Prepared,
        expiry: Expiry,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Commit<PutOutcome>> {
        self.core.put_blob(&prepared.0, expiry, condition, level, Core::commit)
    }

    /// The percentage by which a new value must shrink to be stored compressed. See
    /// [`OpenOptions::compress_min_gain`](crate::internal::OpenOptions::compress_min_gain).
    pub fn compress_min_gain(&self) -> u8 {
        self.core.min_gain
    }
}

impl Core {
    /// Creates the blob of a put.
    #[inline]
    pub(crate) fn prepare(&self, key: Key<'_>, write: &Write<'_>) -> Result<Blob> {
        self.check_write(key, write)?;
        let Packed { stored, encoding } =
            compress::pack_counted(&self.settings, self.min_gain, &self.counters.compression, write.value);
        Ok(Blob::new(&Put {
            key,
            type_tag: 0,
            deadline: None,
            version: None,
            encoding,
            content_type: write.content_type.unwrap_or_default().as_bytes(),
            value: &stored,
        }))
    }

    /// The limits apply to uncompressed values.
    #[inline]
    pub(crate) fn check_write(&self, key: Key<'_>, write: &Write<'_>) -> Result<()> {
        self.check_key(key)?;
        self.check_value_len(write.value.len())?;
        let content_type = write.content_type.unwrap_or_default().as_bytes();
        let valid = content_type.len() <= CONTENT_TYPE_LEN_MAX
            && content_type.iter().all(|b| (0x20..0x7f).contains(b));
        if !valid {
            return Err(Error::invalid("the content type must be visible ASCII of at most 255 bytes"));
        }
        Ok(())
    }
}
