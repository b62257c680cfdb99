//! Compresses the messages between zones with zstd. Long ones take another thread, so that heartbeats do not wait.

use std::{cell::RefCell, io, ops::RangeInclusive};

use tokio::task::spawn_blocking;
use zstd::bulk::{Compressor, Decompressor};

use super::body::Body;

/// Shorter bodies gain nothing. A longer one is a single value, which the engine has compressed.
const LENS: RangeInclusive<usize> = 256..=8 << 20;
const INLINE_MAX: usize = 32 << 10;
const LEVEL: i32 = 1;

thread_local! {
    /// A new context would cost more than a short message.
    static COMPRESSOR: RefCell<Compressor<'static>> = RefCell::new(Compressor::new(LEVEL).expect("the level is valid"));
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The compressed bytes of a body, if it is compressible and they are fewer.
pub(super) async fn compress(body: &Body) -> io::Result<Option<Vec<u8>>> {
    if !body.is_compressible || !LENS.contains(&body.len()) {
        return Ok(None);
    }
    let (len, body) = (body.len(), body.clone());
    let packed = run(len, move || COMPRESSOR.with_borrow_mut(|zstd| zstd.compress(&body.to_vec()))).await?;
    Ok(Some(packed).filter(|packed| packed.len() < len))
}

/// # Errors
/// If the bytes are malformed, or would become longer than any body that is compressed.
pub(super) async fn decompress(packed: Vec<u8>) -> io::Result<Vec<u8>> {
    let len = zstd::zstd_safe::get_frame_content_size(&packed).ok().flatten();
    let len = len.and_then(|len| usize::try_from(len).ok()).filter(|len| LENS.contains(len));
    let len = len.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, "a compressed message has an invalid length")
    })?;
    run(len, move || DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(&packed, len))).await
}

async fn run(len: usize, work: impl FnOnce() -> io::Result<Vec<u8>> + Send + 'static) -> io::Result<Vec<u8>> {
    if len <= INLINE_MAX { work() } else { spawn_blocking(work).await? }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_set::message::{receive, send};

    #[tokio::test]
    async fn only_messages_to_another_zone_shrink_and_all_arrive_whole() {
        for (len, is_compressible, shrinks) in
            [(100, true, false), (1000, false, false), (1000, true, true), (1 << 20, true, true)]
        {
            let (body, mut sent) =
                (Body { head: vec![1], rest: vec![vec![7; len].into()], is_compressible }, Vec::new());
            send(&mut sent, 2, 3, body.clone()).await.unwrap();
            let message = receive(&mut &sent[..], None, |_| ()).await.unwrap();
            assert_eq!((sent.len() < len, message.tag, message.body.to_vec()), (shrinks, 2, body.to_vec()));
        }
    }

    #[tokio::test]
    async fn a_body_that_inflates_beyond_the_limit_is_refused() {
        let packed = |len| zstd::bulk::compress(&vec![0; len], LEVEL).unwrap();
        for bad in [packed(LENS.end() + 1), [packed(300), packed(1 << 20)].concat(), vec![1; 50]] {
            assert!(decompress(bad).await.is_err());
        }
    }
}
