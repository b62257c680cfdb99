//! Compression of single values, and bounded decompression.
//!
//! [`pack`] decides whether compression is worth it; the writer's own thread calls it before it takes
//! a lock. [`inflate`] returns exactly the recorded number of bytes, or an error. It never allocates
//! more, whatever the stored bytes claim. The log, the index and the snapshots keep stored bytes as
//! they are, each with its codec, so values stay readable after a change of the settings.
//!
//! Only [`pack`] marks a value as compressed: a client cannot supply compressed bytes as such.
//!
//! Not here: the blocks of a snapshot (`format::snapshot`), which form a client gets (`http`).

mod codec;
mod sniff;
mod tally;

use std::borrow::Cow;

use self::sniff::Noise;
pub(crate) use self::tally::Tally;
pub use self::tally::{CodecStats, CompressionStats};
use crate::{
    allocator::reserve_resident,
    error::{Error, ErrorKind, Result},
    format::op::Encoding,
    limits::VALUE_LEN_MAX,
    settings::{Codec, Settings},
};

/// The percentage by which a value must shrink, unless an operator chooses another. A smaller gain is not worth inflating at each read.
pub const MIN_GAIN_DEFAULT: u8 = 30;
/// Base64 of noise shrinks by at most this percentage.
const BASE64_GAIN: u8 = 25;
/// From this length on, pieces of the value are tried first.
const PROBED_MIN: usize = 32 << 10;
/// Length of such a piece.
const PROBE_LEN: usize = 4 << 10;

/// The numbers in the format, see `format::op`.
const ZSTD: u8 = 1;
const GZIP: u8 = 2;

/// A value as it is to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packed<'a> {
    /// The bytes.
    pub stored: Cow<'a, [u8]>,
    /// How they were compressed; `None`: not at all.
    pub encoding: Option<Encoding>,
}

/// Compresses a value as the settings say, if that makes it smaller by [`MIN_GAIN_DEFAULT`] at least.
pub fn pack<'a>(settings: &Settings, value: &'a [u8]) -> Packed<'a> {
    pack_counted(settings, MIN_GAIN_DEFAULT, &Tally::default(), value)
}

/// As [`pack`] with any minimum gain in percent, and counts the result.
pub(crate) fn pack_counted<'a>(
    settings: &Settings,
    min_gain: u8,
    tally: &Tally,
    value: &'a [u8],
) -> Packed<'a> {
    let as_it_is = Packed { stored: Cow::Borrowed(value), encoding: None };
    let Some(codec) = settings.compress.filter(|_| value.len() >= settings.compress_threshold) else {
        return as_it_is;
    };
    let level = settings.compress_level.unwrap_or(codec.level_default());
    match smaller(codec, level, min_gain, value) {
        Some(stored) => {
            tally.compressed(codec, value.len(), stored.len());
            let raw_len = u32::try_from(value.len()).expect("checked before: at most 512 MiB");
            let encoding = Encoding { codec: number_of(codec), raw_len };
            Packed { stored: Cow::Owned(stored), encoding: Some(encoding) }
        }
        None => {
            tally.left_raw();
            as_it_is
        }
    }
}

/// The value that was stored: exactly `encoding.raw_len` bytes.
///
/// Allocates that many bytes, and only if the stream itself announces the same number.
///
/// # Errors
/// `Corrupt` if the stored bytes are not such a stream or inflate to another length;
/// `Unsupported` for a codec of a newer release; `Overloaded` if there is no memory.
pub fn inflate(stored: &[u8], encoding: Encoding) -> Result<Vec<u8>> {
    let Some(codec) = codec_of(encoding) else {
        let what = format!("the codec of a value is not known to this release, codec={}", encoding.codec);
        return Err(Error::new(ErrorKind::Unsupported, what));
    };
    let raw_len = encoding.raw_len as usize;
    let announced = if raw_len <= VALUE_LEN_MAX { codec::announced(codec, stored) } else { None };
    if announced != Some(encoding.raw_len) {
        return Err(damaged(codec, stored, encoding));
    }
    let mut raw = Vec::new();
    if raw.try_reserve_exact(raw_len).is_err() {
        let what = format!("there is no memory to inflate a value, bytes={raw_len}");
        return Err(Error::new(ErrorKind::Overloaded, what));
    }
    reserve_resident(&mut raw, raw_len);
    let inflated = codec::inflate_into(&mut raw, codec, stored);
    if inflated.is_none() || raw.len() != raw_len {
        return Err(damaged(codec, stored, encoding));
    }
    Ok(raw)
}

/// The codec of stored bytes; `None` for one of a newer release.
pub fn codec_of(encoding: Encoding) -> Option<Codec> {
    match encoding.codec {
        ZSTD => Some(Codec::Zstd),
        GZIP => Some(Codec::Gzip),
        _ => None,
    }
}

fn number_of(codec: Codec) -> u8 {
    match codec {
        Codec::Zstd => ZSTD,
        Codec::Gzip => GZIP,
    }
}

/// The value compressed, if that is worth it.
fn smaller(codec: Codec, level: u32, min_gain: u8, value: &[u8]) -> Option<Vec<u8>> {
    let is_tried = !sniff::is_compressed(value) && may_gain(min_gain, value);
    is_tried.then(|| codec::compress(codec, level, value, kept_max(min_gain, value.len())))?
}

/// The probe: whether a value is worth the attempt.
fn may_gain(min_gain: u8, value: &[u8]) -> bool {
    let is_hopeless =
        |noise| noise == Some(Noise::Bytes) || noise == Some(Noise::Base64) && min_gain > BASE64_GAIN;
    if value.len() < PROBED_MIN {
        return !is_hopeless(sniff::noise_in(value));
    }
    // A piece shrinks less than the whole, so it cannot rule out a high gain.
    let len_max = kept_max(min_gain.min(MIN_GAIN_DEFAULT), PROBE_LEN);
    // The middle comes first: media often begins with text, which shrinks. But a page may have an image in base64 there.
    for sixths in [3, 1, 5] {
        let probe = &value[value.len() * sixths / 6..][..PROBE_LEN];
        match sniff::noise_in(probe) {
            Some(Noise::Bytes) if sixths == 3 => return false,
            noise if is_hopeless(noise) => {}
            // Levels below 1 omit the entropy coding, which is what shrinks hex and base64.
            _ if codec::compress(Codec::Zstd, 1, probe, len_max).is_some() => {
                return true;
            }
            _ => {}
        }
    }
    false
}

fn kept_max(min_gain: u8, raw_len: usize) -> usize {
    raw_len * usize::from(100 - min_gain) / 100
}

fn damaged(codec: Codec, stored: &[u8], encoding: Encoding) -> Error {
    let what = format!(
        "a stored value cannot be inflated, codec={} stored_bytes={} raw_bytes={}",
        codec.as_str(),
        stored.len(),
        encoding.raw_len
    );
    Error::new(ErrorKind::Corrupt, what)
}

#[cfg(test)]
mod tests;
