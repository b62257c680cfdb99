//! Counts the long replies that a client has not read against `--max-unread`. Each keeps its value in memory, also after its key has
//! changed.

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::body::{Body, Bytes, HttpBody};
use bytes::Buf;
use http_body::{Frame, SizeHint};
use tokio::{sync::Notify, time::sleep};

use crate::node::traffic::unread::{SlowReader, Unread};

/// The shortest piece that is counted. Shorter ones fit into the buffers that every connection has.
const COUNTED_MIN: usize = 64 << 10;
/// A client that takes [`SENT_MIN`] bytes in this time is reading, and does not count.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const SENT_MIN: usize = 16 << 10;

/// The unsent replies of one connection.
#[derive(Debug)]
pub(super) struct UnsentBytes {
    client: SocketAddr,
    bytes: AtomicUsize,
    /// Bytes sent since the last count.
    sent: AtomicUsize,
    added: Notify,
    disconnected: Notify,
}

impl UnsentBytes {
    pub(super) fn new(client: SocketAddr) -> Arc<UnsentBytes> {
        Arc::new(UnsentBytes {
            client,
            bytes: AtomicUsize::new(0),
            sent: AtomicUsize::new(0),
            added: Notify::new(),
            disconnected: Notify::new(),
        })
    }

    /// Counts a piece of a reply until the result is dropped.
    pub(super) fn count(self: &Arc<Self>, bytes: Bytes) -> Counted {
        let len = bytes.len();
        if len < COUNTED_MIN {
            return Counted(bytes, None);
        }
        self.bytes.fetch_add(len, Relaxed);
        self.added.notify_one();
        Counted(bytes, Some((self.clone(), len)))
    }

    /// Counts each piece of a body.
    pub(super) fn count_body(self: &Arc<Self>, body: Body) -> CountedBody {
        CountedBody(body, self.clone())
    }

    /// Reports to the budget. Resolves when the connection must end.
    pub(super) async fn exceeds(self: &Arc<Self>, budget: &Unread) {
        loop {
            self.added.notified().await;
            let _reported = Reported(self, budget);
            // The socket takes the beginning of a reply whether or not the client reads.
            sleep(COUNT_EVERY / 10).await;
            self.sent.store(0, Relaxed);
            while self.bytes.load(Relaxed) > 0 {
                tokio::select! {
                    biased;
                    () = self.disconnected.notified() => return,
                    () = sleep(COUNT_EVERY) => {}
                }
                budget.set(
                    self.clone(),
                    if self.sent.swap(0, Relaxed) < SENT_MIN { self.bytes.load(Relaxed) } else { 0 },
                );
            }
        }
    }
}

impl SlowReader for UnsentBytes {
    fn identity(&self) -> (SocketAddr, String) {
        (self.client, String::new())
    }

    fn disconnect(&self) {
        self.disconnected.notify_one();
    }
}

/// A body whose pieces are counted. Unlike `map_frame`, it keeps the length of the body.
pub(super) struct CountedBody(Body, Arc<UnsentBytes>);

impl HttpBody for CountedBody {
    type Data = Counted;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Counted>, axum::Error>>> {
        Pin::new(&mut self.0).poll_frame(cx).map_ok(|frame| frame.map_data(|bytes| self.1.count(bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// A piece of a reply, and the length that is counted for it.
pub(super) struct Counted(Bytes, Option<(Arc<UnsentBytes>, usize)>);

impl Buf for Counted {
    fn remaining(&self) -> usize {
        self.0.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.0
    }

    fn advance(&mut self, sent: usize) {
        if let Some((unsent, _)) = &self.1 {
            unsent.sent.fetch_add(sent, Relaxed);
        }
        self.0.advance(sent);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        if let Some((unsent, len)) = &self.1 {
            unsent.bytes.fetch_sub(*len, Relaxed);
        }
    }
}

/// Takes a connection out of the budget, however it ends.
struct Reported<'a>(&'a Arc<UnsentBytes>, &'a Unread);

impl Drop for Reported<'_> {
    fn drop(&mut self) {
        self.1.set(self.0.clone(), 0);
    }
}
