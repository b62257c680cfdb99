//! A connection as the protocols see it: a stream of bytes, encrypted or not.

use std::{
    future::poll_fn,
    io,
    os::fd::AsFd,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::server::TlsStream;

/// An accepted connection. Small writes are sent at once (`TCP_NODELAY`).
#[derive(Debug)]
pub enum Stream {
    /// Not encrypted.
    Plain(TcpStream),
    /// Encrypted; see `net::tls`.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// The socket, for its options.
    pub fn socket(&self) -> &TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(tls) => tls.get_ref().0,
        }
    }

    /// The socket, mutable.
    pub fn socket_mut(&mut self) -> &mut TcpStream {
        match self {
            Stream::Plain(socket) => socket,
            Stream::Tls(tls) => tls.get_mut().0,
        }
    }

    /// Whether the client has closed its side. Unlike a peek, this sees a close behind unread requests.
    pub(crate) fn is_read_closed(&self) -> bool {
        matches!(self.socket().ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
    }

    /// Moves the socket to the runtime of this thread. Its events then no longer wake the thread that accepted it.
    pub(crate) fn move_here(&mut self) -> io::Result<()> {
        let socket = self.socket_mut();
        // The TLS state cannot leave its stream, so the socket inside is replaced by a duplicate of its descriptor.
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }

    /// Whether the client begins with HTTP/2. With TLS the handshake has decided that. Otherwise this waits for the first bytes,
    /// and leaves them unread.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn begins_with_http2(&self) -> io::Result<bool> {
        match self {
            // From `PRI * HTTP/2.0`. No method of HTTP/1.1 begins like this, and clients send the line in one packet.
            Stream::Plain(socket) => {
                let mut first = [0; 3];
                Ok(socket.peek(&mut first).await? == first.len() && first == *b"PRI")
            }
            Stream::Tls(tls) => Ok(tls.get_ref().1.alpn_protocol() == Some(b"h2")),
        }
    }
}

/// Calls the same method of whichever stream it is.
macro_rules! delegate {
    ($self:ident, $method:ident($($arg:expr),*)) => {
        match $self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).$method($($arg),*),
            Stream::Tls(tls) => Pin::new(tls).$method($($arg),*),
        }
    };
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match bufs {
            // `send` is cheaper than `writev`, which goes through the kernel's VFS layer.
            [buf] => self.poll_write(cx, buf),
            _ => delegate!(self, poll_write_vectored(cx, bufs)),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Stream::Plain(socket) => socket.is_write_vectored(),
            Stream::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_shutdown(cx))
    }
}

/// Sends all bytes.
///
/// # Errors
/// `TimedOut` if the client reads nothing for `stall_deadline`; other kinds if the connection is lost.
pub(crate) async fn send_all(stream: &mut Stream, bytes: &[u8], stall_deadline: Duration) -> io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        let mut write = pin!(stream.write(&bytes[sent..]));
        // Most writes do not wait, and a timer costs more than such a write.
        let written = match poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx))).await {
            Poll::Ready(written) => written?,
            Poll::Pending => timeout(stall_deadline, write).await??,
        };
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        sent += written;
    }
    stream.flush().await
}
