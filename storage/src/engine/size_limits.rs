//! The longest key and value in force, and the limits that follow from them.
//!
//! The [`Settings`] are the floor. The configuration of the data set may raise them, so that all its copies take the same writes.
//! Only new writes are checked: replay and followers accept whatever the formats can hold.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::{
    limits::{KEY_LEN_MAX, VALUE_LEN_MAX},
    settings::Settings,
};

/// Reads the longest key and the longest value, in bytes, from the configuration of the data set.
pub(super) type SizesOf = fn(config: &[u8]) -> (usize, usize);

/// A shorter segment or staging buffer has no room for the removal of the longest key beside a write.
const ROOM_BYTES_MIN: u64 = 4 * KEY_LEN_MAX as u64;
/// The room that a transaction has beside its long values.
const OVERHEAD: usize = 1 << 20;

/// The limits in the configuration. They are zero if it has none.
#[derive(Debug, Default)]
pub(crate) struct SizeLimits {
    sizes_of: Option<SizesOf>,
    key_bytes: AtomicUsize,
    value_bytes: AtomicUsize,
}

impl SizeLimits {
    pub(super) fn new(sizes_of: Option<SizesOf>, config: &[u8]) -> SizeLimits {
        let limits = SizeLimits { sizes_of, ..SizeLimits::default() };
        limits.update(config);
        limits
    }

    pub(super) fn update(&self, config: &[u8]) {
        let (key_bytes, value_bytes) = self.sizes_of.map_or((0, 0), |sizes_of| sizes_of(config));
        self.key_bytes.store(key_bytes, Relaxed);
        self.value_bytes.store(value_bytes.min(VALUE_LEN_MAX), Relaxed);
    }

    #[inline]
    pub(super) fn key(&self, settings: &Settings) -> usize {
        self.key_bytes.load(Relaxed).min(self.key_ceiling(settings)).max(settings.max_key_bytes)
    }

    /// The longest key that any configuration can allow.
    #[inline]
    pub(super) fn key_ceiling(&self, settings: &Settings) -> usize {
        let can_rise =
            self.sizes_of.is_some() && settings.segment_bytes.min(settings.staging_bytes) >= ROOM_BYTES_MIN;
        if can_rise { KEY_LEN_MAX } else { settings.max_key_bytes }
    }

    #[inline]
    pub(super) fn value(&self, settings: &Settings) -> usize {
        self.value_bytes.load(Relaxed).max(settings.max_value_bytes)
    }

    /// A transaction is one frame, and all later writes wait for it. So a raised limit counts twice, not four times: enough for a
    /// field with its value, or for a result that is stored under two keys.
    #[inline]
    pub(super) fn transaction(&self, settings: &Settings) -> usize {
        let usual = 4 * settings.max_value_bytes.max(OVERHEAD);
        usual.max(2 * self.value(settings) + OVERHEAD).min(VALUE_LEN_MAX + OVERHEAD)
    }
}
