//! The ranges of `--max-key-size` and `--max-value-size`. Their values are stored among the `key_rules`.
//!
//! A limit never falls, because the data may already hold an entry of that size, which must stay writable and able to move.

use crate::error::{Error, Result};

/// The highest `--max-value-size`. A value is replicated in one piece, and all later writes of its set wait for it.
pub(crate) const VALUE_SIZE_MAX: u64 = 64 << 20;

pub(crate) const KEY_SIZE: SizeLimit =
    SizeLimit { name: "max-key-size", default: 4 << 10, max: 16 << 10, range: "4KiB to 16KiB" };
pub(crate) const VALUE_SIZE: SizeLimit =
    SizeLimit { name: "max-value-size", default: 16 << 20, max: VALUE_SIZE_MAX, range: "16MiB to 64MiB" };

/// One of the two settings. Sizes are in bytes.
pub(crate) struct SizeLimit {
    name: &'static str,
    pub default: u64,
    pub max: u64,
    range: &'static str,
}

impl SizeLimit {
    /// # Errors
    /// `InvalidArgument` outside of the range.
    pub(crate) fn check(&self, bytes: u64) -> Result<u64> {
        match (self.default..=self.max).contains(&bytes) {
            true => Ok(bytes),
            false => Err(Error::invalid(format!("{} must be from {}, got={bytes}", self.name, self.range))),
        }
    }

    /// Checks an operator's change of the limit that is `in_force`.
    pub(crate) fn check_change(&self, in_force: usize, bytes: u64) -> Result<u64> {
        if bytes < in_force as u64 {
            let what = "is stored with the data, and never falls";
            return Err(Error::invalid(format!("{} {what}, current={in_force} got={bytes}", self.name)));
        }
        if bytes == in_force as u64 { Ok(bytes) } else { self.check(bytes) }
    }

    /// The value to store after a change. The default is not stored, so it needs no new format.
    pub(super) fn raised(&self, stored: Option<u64>, change: Option<u64>) -> Option<u64> {
        stored.max(change.filter(|bytes| *bytes > self.default))
    }
}
