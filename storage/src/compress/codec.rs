//! The two codecs, from memory to memory. Contexts are kept per thread: making one costs more than
//! compressing a small value.
//!
//! This file writes the gzip framing (RFC 1952) itself: the header is always the same ten bytes, and
//! raw deflate contexts can be reused.
//!
//! ```text
//! [10] header     1f 8b 08 00 00 00 00 00 00 ff: deflate, no name, no time, unknown system
//! [u8] deflate stream
//! u32  CRC-32 of the value
//! u32  length of the value
//! ```

use std::cell::RefCell;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};
use zstd::{
    bulk::Decompressor,
    zstd_safe::{CCtx, get_frame_content_size},
};

use crate::settings::Codec;

/// A context grows with its level and its values. One of the levels 1 to 3 stays below this size. A larger one is dropped, which costs
/// little beside its compression.
const CONTEXT_BYTES_MAX: usize = 2 << 20;

const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
const GZIP_TRAILER_LEN: usize = 8;

thread_local! {
    static ZSTD_IN: RefCell<Option<CCtx<'static>>> = const { RefCell::new(None) };
    static ZSTD_OUT: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
    static GZIP_IN: RefCell<Option<(u32, Compress)>> = const { RefCell::new(None) };
    static GZIP_OUT: RefCell<Option<Decompress>> = const { RefCell::new(None) };
}

/// The value compressed into at most `len_max` bytes; `None` if it does not fit.
pub(super) fn compress(codec: Codec, level: u32, raw: &[u8], len_max: usize) -> Option<Vec<u8>> {
    let out = match codec {
        Codec::Zstd => zstd(level, raw, len_max),
        Codec::Gzip => gzip(level, raw),
    };
    out.filter(|out| out.len() <= len_max)
}

/// The length of the value as recorded in the stream.
pub(super) fn announced(codec: Codec, stored: &[u8]) -> Option<u32> {
    match codec {
        Codec::Zstd => get_frame_content_size(stored).ok()?.and_then(|len| u32::try_from(len).ok()),
        Codec::Gzip => stored.last_chunk().copied().map(u32::from_le_bytes),
    }
}

/// Inflates into the capacity of `out`, which never grows; `None` if the bytes are not one whole stream.
pub(super) fn inflate_into(out: &mut Vec<u8>, codec: Codec, stored: &[u8]) -> Option<()> {
    match codec {
        Codec::Zstd => unzstd(out, stored),
        Codec::Gzip => ungzip(out, stored),
    }
}

/// Stops as soon as the output is longer than `len_max`.
fn zstd(level: u32, raw: &[u8], len_max: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len_max);
    ZSTD_IN.with_borrow_mut(|kept| {
        let fits = kept.get_or_insert_with(CCtx::create).compress(&mut out, raw, level as i32).is_ok();
        kept.take_if(|context| context.sizeof() > CONTEXT_BYTES_MAX);
        fits.then_some(out)
    })
}

fn unzstd(out: &mut Vec<u8>, stored: &[u8]) -> Option<()> {
    ZSTD_OUT.with_borrow_mut(|kept| {
        let context = kept.get_or_insert_with(|| Decompressor::new().expect("it needs no dictionary"));
        context.decompress_to_buffer(stored, out).ok().map(drop)
    })
}

/// The buffer holds even the longest output: a context of zlib-rs 0.6.8 that runs out of room keeps
/// bytes that its reset misses, and panics some values later. The output is inflated again and
/// compared before it is used, which costs a fifth of the compression.
fn gzip(level: u32, raw: &[u8]) -> Option<Vec<u8>> {
    // At worst nine bits per byte.
    let mut out = Vec::with_capacity(raw.len() + raw.len() / 8 + 128);
    out.extend_from_slice(&GZIP_HEADER);
    let ended = GZIP_IN.with_borrow_mut(|kept| {
        let (_, context) = match kept {
            Some(known) if known.0 == level => known,
            _ => kept.insert((level, Compress::new(Compression::new(level), false))),
        };
        context.reset();
        let ended =
            matches!(context.compress_vec(raw, &mut out, FlushCompress::Finish), Ok(Status::StreamEnd));
        if !ended {
            *kept = None;
        }
        ended
    });
    if !ended || out.len() >= raw.len() {
        return None;
    }
    out.extend_from_slice(&crc32fast::hash(raw).to_le_bytes());
    out.extend_from_slice(&(raw.len() as u32).to_le_bytes());
    let mut again = Vec::with_capacity(raw.len());
    (ungzip(&mut again, &out).is_some() && again == raw).then_some(out)
}

fn ungzip(out: &mut Vec<u8>, stored: &[u8]) -> Option<()> {
    let rest = stored.strip_prefix(&GZIP_HEADER)?;
    let (deflated, trailer) = rest.split_at(rest.len().checked_sub(GZIP_TRAILER_LEN)?);
    GZIP_OUT.with_borrow_mut(|kept| {
        let context = kept.get_or_insert_with(|| Decompress::new(false));
        context.reset(false);
        let ended = context.decompress_vec(deflated, out, FlushDecompress::Finish);
        let whole = matches!(ended, Ok(Status::StreamEnd)) && context.total_in() == deflated.len() as u64;
        whole.then_some(())
    })?;
    (trailer[..4] == crc32fast::hash(out).to_le_bytes()).then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_is_kept_after_a_long_value_unless_the_level_makes_it_large() {
        for (level, is_kept) in [(1, true), (3, true), (12, false)] {
            assert!(zstd(level, &vec![7; 4 << 20], 1 << 20).is_some());
            assert_eq!(ZSTD_IN.with_borrow(Option::is_some), is_kept, "level={level}");
        }
    }
}
