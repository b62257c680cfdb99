//! The limits of the file formats and of the index. No setting can exceed them.

/// The longest key in bytes.
pub const KEY_LEN_MAX: usize = 16 * 1024;
/// The longest value in bytes.
pub const VALUE_LEN_MAX: usize = 512 << 20;
/// The fixed margins of memory and disk allow for entries up to this size: a value of the default maximum, with its key.
pub(crate) const USUAL_ENTRY_BYTES_MAX: u64 = 17 << 20;
/// The longest content type in bytes.
pub(crate) const CONTENT_TYPE_LEN_MAX: usize = 255;
/// The longest configuration of a data set in bytes. The MANIFEST holds it too.
pub const CONFIG_LEN_MAX: usize = 256 << 10;
/// The largest segment that can be set.
pub(crate) const SEGMENT_LEN_MAX: u64 = 1 << 30;
/// The largest staging buffer that can be set.
pub(crate) const STAGING_LEN_MAX: u64 = 1 << 30;

/// The staging buffer of the server, which has no setting for it.
pub(crate) const STAGING_LEN_DEFAULT: u64 = 16 << 20;

/// The bytes that may be staged when a frame of over half the buffer is admitted.
pub(crate) const fn staged_before_long_frame(staging_bytes: u64) -> u64 {
    staging_bytes / 4
}

/// The latest deadline, in milliseconds since 1970: 48 bits, which is the year 10889. A later one in
/// a request, a log or a snapshot counts as this.
pub const DEADLINE_MAX: u64 = (1 << 48) - 1;
