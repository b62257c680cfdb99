//! Copies bytes between a client and its tunnel, without parsing them.
//!
//! Bytes pass through a buffer of the thread, with one read and one write. A connection holds memory only for the rest of a read
//! that the other side has not taken, and reads no more from that side meanwhile.

use std::{
    cell::RefCell,
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

use crate::{
    net::{
        stream::Stream,
        tunnel::{GOODBYE, Tunnel},
    },
    resp::client::Client,
};

const READ_LEN: usize = 64 << 10;
/// After this many reads in a row, the other direction and other connections get their turn.
const READS_MAX: usize = 8;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_LEN]);
}

/// Copies until the primary closes the tunnel. If the client leaves or this server stops, the primary sees the end of the requests,
/// and still answers those that it has.
///
/// # Errors
/// `TimedOut` if replies wait, and the client neither reads nor sends for `stall_deadline`; other kinds if the client is lost.
pub(super) async fn run(
    stream: &mut Stream,
    tunnel: Tunnel,
    client: &Client,
    stall_deadline: Duration,
) -> io::Result<()> {
    let Tunnel { stream: mut primary, received, wants_goodbye } = tunnel;
    let (mut requests, mut replies) = (Pipe::default(), Pipe { unsent: received, ..Pipe::default() });
    let (mut have_requests_ended, mut is_shut_down, mut stall) = (false, false, None);
    let mut is_goodbye_due = false;
    poll_fn(|cx| {
        let sent_before = requests.sent + replies.sent;
        have_requests_ended |= client.is_stopping();
        if !have_requests_ended && requests.poll(cx, stream, &mut primary).is_ready() {
            (have_requests_ended, is_goodbye_due) = (true, wants_goodbye);
        }
        is_goodbye_due = is_goodbye_due && Pin::new(&mut primary).poll_write(cx, &[GOODBYE]).is_pending();
        if have_requests_ended && !is_goodbye_due && !is_shut_down {
            is_shut_down = Pin::new(&mut primary).poll_shutdown(cx).is_ready();
        }
        if let Poll::Ready(end) = replies.poll(cx, &mut primary, stream) {
            return Poll::Ready(end);
        }
        if !replies.is_writing || requests.sent + replies.sent > sent_before {
            stall = None;
        }
        if !replies.is_writing {
            return Poll::Pending;
        }
        let stall = stall.get_or_insert_with(|| Box::pin(sleep(stall_deadline)));
        stall.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

/// One direction of a tunnel.
#[derive(Default)]
struct Pipe {
    unsent: Bytes,
    /// The total of the bytes written.
    sent: u64,
    /// Bytes wait for the receiver, here or inside TLS.
    is_writing: bool,
}

impl Pipe {
    /// Ready when the sender has ended in any way and its bytes are written, or when a write fails.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        BUFFER.with_borrow_mut(|buffer| {
            for _ in 0..READS_MAX {
                ready!(self.poll_flush(cx, to))?;
                let mut read = ReadBuf::new(buffer);
                if ready!(Pin::new(&mut *from).poll_read(cx, &mut read)).is_err() || read.filled().is_empty()
                {
                    return Poll::Ready(Ok(()));
                }
                let len = match Pin::new(&mut *to).poll_write(cx, read.filled())? {
                    Poll::Ready(len) => len,
                    Poll::Pending => 0,
                };
                if len < read.filled().len() {
                    self.unsent = Bytes::copy_from_slice(&read.filled()[len..]);
                }
                self.sent += len as u64;
                self.is_writing = true;
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
    }

    fn poll_flush(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            self.is_writing = true;
            let len = ready!(Pin::new(&mut *to).poll_write(cx, &self.unsent))?;
            match len {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                // An emptied buffer would keep its memory.
                _ if len == self.unsent.len() => self.unsent = Bytes::new(),
                _ => self.unsent.advance(len),
            }
            self.sent += len as u64;
        }
        if self.is_writing {
            ready!(Pin::new(to).poll_flush(cx))?;
            self.is_writing = false;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{join, repeat, sink},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    #[tokio::test]
    async fn a_client_that_reads_nothing_is_disconnected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _reads_nothing = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, peer) = listener.accept().await.unwrap();
        let endless =
            Tunnel { stream: Box::new(join(repeat(0), sink())), received: Bytes::new(), wants_goodbye: true };
        let client = Client::new(1, peer, peer, Duration::ZERO);
        let end = run(&mut Stream::Plain(socket), endless, &client, Duration::from_millis(50)).await;
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
