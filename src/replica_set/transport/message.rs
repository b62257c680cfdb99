//! The messages between members. Requests and answers have the same layout. Integers are little-endian.
//!
//! | offset | size | meaning |
//! |---|---|---|
//! | 0 | 4 | length of the body; the top bit is set if it is one frame of zstd, which only members that report a zone are sent |
//! | 4 | 1 | request: its kind, chosen by the caller; answer: its status, [`ANSWERED`] or [`REFUSED`] |
//! | 5 | 8 | number of the request; its answer has the same |
//! | 13 | | body |
//!
//! There is no checksum: TCP and TLS have their own, and frames carry theirs with them.

use std::{
    io::{self, IoSlice},
    sync::Arc,
};

use bytes::{Buf, BufMut, Bytes};
use emberkeep_storage::internal::allocator::reserve_resident;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    body::Body,
    compression::{compress, decompress},
};
use crate::replica_set::timing::MESSAGE_SILENCE_MAX;

/// The name and version of this layout, in the `Upgrade` header. A release with a newer one offers both, and uses the one that
/// the reply names. Unknown fields are ignored, and unknown requests are refused.
pub(crate) const PROTOCOL: &str = "emberkeep-set/1";
/// The longest body: two values of the maximum length, and some overhead.
pub(crate) const BODY_LEN_MAX: usize = (1 << 30) + (1 << 20);

/// The status of an answer whose body is the result.
pub(crate) const ANSWERED: u8 = 0;
/// The status of an answer whose body is an error text.
pub(crate) const REFUSED: u8 = 1;

const HEAD_LEN: usize = 13;
const COMPRESSED: u32 = 1 << 31;
/// Shorter messages do not count towards [`memory`]: the number of connections limits them.
const LONG: usize = 64 << 10;
/// The first allocation for a longer body.
const READ_LEN: usize = 64 << 10;

/// A request or an answer.
#[derive(Debug)]
pub(crate) struct Message {
    /// The kind of a request, or the status of an answer.
    pub(crate) tag: u8,
    pub(crate) number: u64,
    pub(crate) body: Bytes,
    /// Its part of the memory for long messages.
    pub(crate) memory: Option<OwnedSemaphorePermit>,
}

/// The memory that all long messages share: enough for the longest one.
pub(crate) fn memory() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(BODY_LEN_MAX / LONG))
}

/// Sends a message.
///
/// # Errors
/// `InvalidInput` if the body is too long; else the system's.
pub(crate) async fn send(
    to: &mut (impl AsyncWrite + Unpin),
    tag: u8,
    number: u64,
    body: Body,
) -> io::Result<()> {
    if body.len() > BODY_LEN_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, too_long(body.len())));
    }
    let (body, flag) = compress(&body).await?.map_or((body, 0), |packed| (packed.into(), COMPRESSED));
    let mut head = [0; HEAD_LEN];
    head[..4].copy_from_slice(&(body.len() as u32 | flag).to_le_bytes());
    head[4] = tag;
    head[5..].copy_from_slice(&number.to_le_bytes());
    // One system call for a short message, and no copy of a long one.
    let mut slices: Vec<_> = [&head[..]].into_iter().chain(body.pieces()).map(IoSlice::new).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match to.write_vectored(rest).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut rest, written),
        }
    }
    to.flush().await
}

/// Waits for the next message. A long one waits until `memory` has room for it. `receiving` is called with the tag whenever a
/// part has arrived that is not the last.
///
/// # Errors
/// `UnexpectedEof` if the connection was closed; `InvalidData` if the body would be too long; `TimedOut` if its rest does not
/// arrive; else the system's.
pub(crate) async fn receive(
    from: &mut (impl AsyncRead + Unpin),
    memory: Option<&Arc<Semaphore>>,
    receiving: impl Fn(u8),
) -> io::Result<Message> {
    let mut head = [0; HEAD_LEN];
    from.read_exact(&mut head)
        .await
        .map_err(|e| if e.kind() == io::ErrorKind::UnexpectedEof { closed() } else { e })?;
    let mut head = &head[..];
    let (len, tag, number) = (head.get_u32_le(), head.get_u8(), head.get_u64_le());
    let (is_compressed, len) = (len & COMPRESSED != 0, (len & !COMPRESSED) as usize);
    if len > BODY_LEN_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, too_long(len)));
    }
    let memory = match memory {
        Some(memory) => memory.clone().acquire_many_owned((len / LONG) as u32).await.ok(),
        None => None,
    };
    let mut body = Vec::new();
    while body.len() < len {
        if body.len() == body.capacity() {
            // Grows with the received bytes: an announced length alone takes no more than `READ_LEN`.
            let more = (len - body.len()).min(body.len().max(READ_LEN));
            reserve_resident(&mut body, more);
        }
        let left = len - body.len();
        if timeout(MESSAGE_SILENCE_MAX, from.read_buf(&mut (&mut body).limit(left))).await?? == 0 {
            return Err(closed());
        }
        if body.len() < len {
            receiving(tag);
        }
    }
    let body = if is_compressed { decompress(body).await? } else { body };
    Ok(Message { tag, number, body: body.into(), memory })
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the other side has closed the connection")
}

/// Why a body is refused.
pub(crate) fn too_long(len: usize) -> String {
    format!("the message is too long, len={len} max={BODY_LEN_MAX}")
}
