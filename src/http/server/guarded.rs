//! The stream of a connection, with a write timeout and a graceful close.
//!
//! A client that reads nothing of its reply until the timeout is disconnected. At the end of a connection, further input is
//! read and discarded (`net::discard`), so that the client can still read a reply such as 413.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use hyper::{
    rt::{Read, ReadBufCursor, Write},
    upgrade::{Parts, Upgraded},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Sleep, sleep},
};

use crate::{
    net::{discard::Discard, stream::Stream},
    settings::HttpSettings,
};

/// A socket with a write timeout and a graceful close.
pub(crate) struct Guarded {
    io: TokioIo<Stream>,
    stall_deadline: Duration,
    /// Runs while a write waits for the client.
    stall: Option<Pin<Box<Sleep>>>,
    discard_deadline: Duration,
    /// Set once our side is closed.
    discard: Option<Discard>,
}

impl Guarded {
    pub(crate) fn new(stream: Stream, settings: &HttpSettings) -> Guarded {
        // Writes do not notice a vanished client while the kernel's send buffer has room.
        let limit = settings.stall_deadline;
        if let Err(error) = emberkeep_client::internal::close_when_unacknowledged(stream.socket(), limit) {
            tracing::debug!("cannot set TCP_USER_TIMEOUT: {error}");
        }
        Guarded {
            io: TokioIo::new(stream),
            stall_deadline: settings.stall_deadline,
            stall: None,
            discard_deadline: settings.body_deadline,
            discard: None,
        }
    }

    fn written(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if result.is_ready() {
            self.stall = None;
            return result;
        }
        let stall_deadline = self.stall_deadline;
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(stall_deadline)));
        ready!(stall.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl Read for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl Write for Guarded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write(cx, buf);
        self.written(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.written(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if this.discard.is_none() {
            ready!(Pin::new(&mut this.io).poll_shutdown(cx))?;
        }
        let discard = this.discard.get_or_insert_with(|| Discard::new(this.discard_deadline));
        discard.poll(this.io.inner_mut(), cx).map(Ok)
    }
}

/// Moves the socket of an upgraded connection to the runtime of this thread. Its events then no longer wake the HTTP
/// thread that accepted it.
///
/// # Errors
/// If the system refuses, or the client has sent something before the upgrade was confirmed.
pub(crate) fn take_over(upgraded: Upgraded) -> io::Result<impl AsyncRead + AsyncWrite + Send + use<>> {
    let mut guarded = leave_http(upgraded)?;
    guarded.io.inner_mut().move_here()?;
    Ok(TokioIo::new(guarded))
}

/// The bare stream of an upgraded connection, for a protocol that has its own deadlines.
///
/// # Errors
/// As [`take_over`].
pub(crate) fn into_stream(upgraded: Upgraded) -> io::Result<Stream> {
    Ok(leave_http(upgraded)?.io.into_inner())
}

fn leave_http(upgraded: Upgraded) -> io::Result<Guarded> {
    let Parts { io: guarded, read_buf, .. } = upgraded
        .downcast::<Guarded>()
        .map_err(|_| io::Error::other("a connection that this port has not accepted"))?;
    if !read_buf.is_empty() {
        return Err(io::Error::other("the client did not wait for the upgrade"));
    }
    // From now on the connection may be idle for hours.
    emberkeep_client::internal::probe_when_silent(guarded.io.inner().socket())?;
    Ok(Guarded { stall: None, discard: None, ..guarded })
}
