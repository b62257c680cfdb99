//! The replies that a client has not read yet, and the requests that it has sent meanwhile.
//!
//! A client that reads slowly gets backpressure. But some send a whole pipeline before they read, and would wait for ever. So while
//! a client reads nothing, its requests are still received. They run as long as they take more memory than the replies do, so the
//! backlog is about twice the smaller of the two. It counts against the budget of [`Unread`](crate::node::traffic::unread::Unread).

use std::{
    collections::VecDeque,
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{io::AsyncWrite, time::timeout};

use super::buffers::{poll_read, take_back};
use crate::{
    net::stream::Stream,
    node::traffic::unread::SlowReader,
    resp::{client::Client, shared::Shared},
};

/// A client is stuck if it has read nothing for this long.
const STUCK_AFTER: Duration = Duration::from_millis(100);
/// Up to this many bytes of requests always wait until the replies are sent.
const AHEAD_MIN: usize = 1 << 20;
/// Requests are kept in pieces of about this many bytes.
const PIECE_LEN: usize = 64 << 10;

/// When [`Backlog::send`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    /// All replies are sent.
    Sent,
    /// All replies are sent, or requests have arrived that should run first.
    SentOrAhead,
}

impl SlowReader for Client {
    fn identity(&self) -> (SocketAddr, String) {
        (self.peer, self.about().name.clone())
    }

    fn is_spared(&self) -> bool {
        self.about().no_evict
    }

    fn disconnect(&self) {
        self.kill();
    }
}

#[derive(Debug)]
pub(super) struct Backlog {
    shared: Arc<Shared>,
    client: Arc<Client>,
    replies: VecDeque<Vec<u8>>,
    /// Bytes of the first reply buffer that are already sent.
    sent: usize,
    reply_bytes: usize,
    requests: VecDeque<Vec<u8>>,
    request_bytes: usize,
    /// The client has closed its side.
    has_ended: bool,
    is_stuck: bool,
    was_stuck: bool,
}

/// Sends `bytes` from `sent` on, as far as the stream takes them.
pub(super) fn poll_send(
    stream: &mut Stream,
    bytes: &[u8],
    sent: &mut usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    while *sent < bytes.len() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, &bytes[*sent..]))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            len => *sent += len,
        }
    }
    Pin::new(stream).poll_flush(cx)
}

impl Backlog {
    /// Begins with replies of which `sent` bytes are sent.
    pub(super) fn new(shared: Arc<Shared>, client: Arc<Client>, first: Vec<u8>, sent: usize) -> Backlog {
        let (requests, request_bytes, has_ended, is_stuck, was_stuck) = Default::default();
        let (reply_bytes, replies) = (first.len(), [first].into());
        Backlog {
            shared,
            client,
            replies,
            sent,
            reply_bytes,
            requests,
            request_bytes,
            has_ended,
            is_stuck,
            was_stuck,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.requests.is_empty()
    }

    /// Moves replies to the end of the backlog.
    pub(super) fn add(&mut self, replies: &mut Vec<u8>) {
        if !replies.is_empty() {
            self.reply_bytes += replies.len();
            self.replies.push_back(std::mem::take(replies));
            self.replies.back_mut().into_iter().for_each(Vec::shrink_to_fit);
            self.count();
        }
    }

    /// Moves the oldest requests to `pending`. Returns their length; `None` if there are none.
    pub(super) fn take_requests(&mut self, pending: &mut Vec<u8>) -> Option<usize> {
        let piece = self.requests.pop_front()?;
        self.request_bytes -= piece.len();
        pending.extend_from_slice(&piece);
        Some(piece.len())
    }

    /// Sends replies up to `until`. Receives requests meanwhile only if `may_receive`, which means that the client has authenticated.
    ///
    /// # Errors
    /// `TimedOut` if no byte moves for the stall deadline; other kinds if the connection is lost.
    pub(super) async fn send(
        &mut self,
        stream: &mut Stream,
        until: Until,
        may_receive: bool,
    ) -> io::Result<()> {
        self.count();
        while !self.replies.is_empty() {
            if until == Until::SentOrAhead
                && self.is_stuck
                && self.request_bytes > self.reply_bytes.max(AHEAD_MIN)
            {
                break;
            }
            let stall_deadline = self.shared.settings.stall_deadline;
            let patience =
                if self.is_stuck { stall_deadline.saturating_sub(STUCK_AFTER) } else { STUCK_AFTER };
            match timeout(patience, poll_fn(|cx| self.poll_progress(stream, may_receive, cx))).await {
                Ok(moved) => moved?,
                Err(late) if self.is_stuck => return Err(late.into()),
                Err(_) => {
                    // The budget counts lengths, and the first buffer may be the long one of the pool.
                    self.replies[0].shrink_to_fit();
                    (self.is_stuck, self.was_stuck) = (true, true);
                }
            }
            self.count();
        }
        Ok(())
    }

    /// Ready when bytes have moved in either direction.
    fn poll_progress(
        &mut self,
        stream: &mut Stream,
        may_receive: bool,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let before = self.sent;
        let is_sent = poll_send(stream, &self.replies[0], &mut self.sent, cx)?.is_ready();
        if is_sent || self.sent > before {
            self.is_stuck = false;
            if is_sent {
                self.reply_bytes -= std::mem::take(&mut self.sent);
                self.replies.pop_front().iter_mut().for_each(take_back);
            }
            return Poll::Ready(Ok(()));
        }
        if !self.is_stuck || !may_receive || self.has_ended {
            return Poll::Pending;
        }
        let mut piece = Vec::new();
        let len = ready!(poll_read(stream, cx, |bytes| piece.extend_from_slice(bytes)))?;
        (self.has_ended, self.request_bytes) = (len == 0, self.request_bytes + len);
        match self.requests.back_mut().filter(|last| last.len() + len <= PIECE_LEN) {
            Some(last) => last.extend(piece),
            None => self.requests.extend((len > 0).then_some(piece)),
        }
        Poll::Ready(Ok(()))
    }

    /// Reports the backlog to the budget, if the client was stuck. A client that keeps reading holds only one batch, briefly.
    fn count(&self) {
        if self.was_stuck {
            let bytes = if self.client.is_killed() { 0 } else { self.reply_bytes + self.request_bytes };
            self.shared.node.traffic().unread.set(self.client.clone(), bytes);
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        (self.reply_bytes, self.request_bytes) = (0, 0);
        self.count();
    }
}
