//! A pool of buffers for the connections of a thread. A connection has one only while it has bytes, so an idle connection has
//! none.
//!
//! The pool saves allocations. The allocator maps a buffer of 16 KiB or more separately, as it does large values. To map it,
//! fault in its pages and unmap it for each batch costs more than the batch.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

use crate::{net::stream::Stream, node::group_commit::HELD_LEN_MAX};

/// A buffer that has grown beyond this leaves the pool.
pub(super) const KEPT_LEN_MAX: usize = 64 << 10;
/// Buffers that a thread keeps: 8 MiB at most.
const KEPT_MAX: usize = 128;
/// A thread also keeps one buffer of up to this capacity, for long replies.
const LONG_LEN_MAX: usize = 4 << 20;

thread_local! {
    static KEPT: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
    static LONG: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Replaces a buffer without memory with one from the pool, if there is one.
pub(super) fn lend(buffer: &mut Vec<u8>) {
    if buffer.capacity() == 0
        && let Some(kept) = KEPT.with_borrow_mut(Vec::pop)
    {
        *buffer = kept;
    }
}

/// As [`lend`], but prefers the long buffer.
pub(super) fn lend_for_replies(buffer: &mut Vec<u8>) {
    if buffer.capacity() == 0 {
        *buffer = LONG.take();
    }
    lend(buffer);
}

/// Moves short replies out of the long buffer, so that other connections can use it while these wait.
pub(super) fn release_long(replies: &mut Vec<u8>) {
    if replies.capacity() > KEPT_LEN_MAX && replies.len() <= HELD_LEN_MAX {
        let mut long = std::mem::take(replies);
        lend(replies);
        replies.extend_from_slice(&long);
        take_back(&mut long);
    }
}

/// Returns a buffer to the pool, and discards its bytes.
pub(super) fn take_back(buffer: &mut Vec<u8>) {
    let mut buffer = std::mem::take(buffer);
    buffer.clear();
    KEPT.with_borrow_mut(|kept| {
        if (1..=KEPT_LEN_MAX).contains(&buffer.capacity()) && kept.len() < KEPT_MAX {
            kept.push(buffer);
        } else if (LONG.with_borrow(Vec::capacity) + 1..=LONG_LEN_MAX).contains(&buffer.capacity()) {
            LONG.set(buffer);
        }
    });
}

/// Bytes per read, into a buffer that the connections of a thread share.
const READ_LEN: usize = 64 << 10;
/// An argument that lacks this many bytes is worth [`read_long`].
pub(super) const DIRECT_MIN: usize = 16 << 10;

thread_local! {
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_LEN]);
}

/// Reads into the thread's shared buffer and passes the bytes to `keep`, so an idle connection holds no buffer. The cooperative
/// budget of tokio lets other connections run in between.
pub(super) fn poll_read(
    stream: &mut Stream,
    cx: &mut Context<'_>,
    keep: impl FnOnce(&[u8]),
) -> Poll<io::Result<usize>> {
    READ_BUFFER.with_borrow_mut(|buffer| {
        let mut read = ReadBuf::new(buffer);
        let polled = Pin::new(stream).poll_read(cx, &mut read);
        if !read.filled().is_empty() {
            keep(read.filled());
        }
        polled.map_ok(|()| read.filled().len())
    })
}

/// Reads a long request straight into its buffer: the `missing` bytes of an argument, and a little of what follows. The request's
/// share of the budget covers them.
pub(super) async fn read_long(
    stream: &mut Stream,
    pending: &mut Vec<u8>,
    missing: usize,
) -> io::Result<usize> {
    // Memory grows with the bytes that have arrived, not with those that are only announced.
    let len = missing.min(32 * pending.len()) + DIRECT_MIN;
    pending.reserve(len);
    stream.read_buf(&mut pending.limit(len)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_goes_from_one_buffer_to_the_next_unless_it_is_much() {
        let mut one = vec![b'x'; 20_000];
        let memory = one.as_ptr();
        take_back(&mut one);
        assert_eq!(one.capacity(), 0);
        let mut other = Vec::new();
        lend(&mut other);
        assert_eq!((other.as_ptr(), other.len()), (memory, 0));
        // One that has memory keeps it.
        lend(&mut other);
        assert_eq!(other.as_ptr(), memory);
        let mut large = vec![0; KEPT_LEN_MAX + 1];
        take_back(&mut large);
        lend(&mut large);
        assert_eq!(large.capacity(), 0);
    }

    #[test]
    fn a_short_reply_leaves_the_long_buffer_to_the_next_connection() {
        let (mut one, mut next) = (Vec::with_capacity(LONG_LEN_MAX), Vec::new());
        one.extend_from_slice(b"+OK");
        release_long(&mut one);
        lend_for_replies(&mut next);
        assert_eq!((&one[..], next.capacity()), (&b"+OK"[..], LONG_LEN_MAX));
    }

    #[test]
    fn a_thread_keeps_so_many_and_no_more() {
        for _ in 0..2 * KEPT_MAX {
            take_back(&mut vec![1]);
        }
        assert_eq!(KEPT.with_borrow(Vec::len), KEPT_MAX);
    }
}
