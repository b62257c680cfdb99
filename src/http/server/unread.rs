//! The rest of a request body that was not read before the reply, such as that of a refused write.
//!
//! hyper closes such a connection without saying so, and the client's next request on it would fail. So a short rest is read and
//! discarded, and otherwise the reply says `Connection: close`.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{HeaderValue, Request, header},
    response::Response,
};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::timeout,
};

/// The most bytes that are discarded. Reading more costs more than a new connection.
const DISCARDED_MAX: u64 = 256 << 10;
/// How long a reply waits for the rest of the request body, at most.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// Receives the body of a request if it is dropped before its end.
pub(super) struct Unread {
    rest: oneshot::Receiver<Incoming>,
    /// The client waits for `100 Continue`. Reading would ask it to send a body that is refused.
    expects_continue: bool,
}

struct Watched(Option<(Incoming, oneshot::Sender<Incoming>)>);

/// Wraps the body of a request, to get back its unread rest. Returns no `Unread` if the request has no body.
pub(super) fn watch(request: Request<Incoming>) -> (Request<Body>, Option<Unread>) {
    if request.body().is_end_stream() {
        return (request.map(Body::new), None);
    }
    let ((sender, rest), expects_continue) =
        (oneshot::channel(), request.headers().contains_key(header::EXPECT));
    (request.map(|body| Body::new(Watched(Some((body, sender))))), Some(Unread { rest, expects_continue }))
}

impl Unread {
    /// Makes the connection usable after this reply, or has the reply say that it ends.
    pub(super) async fn settle(mut self, reply: &mut Response) {
        let early = self.rest.try_recv();
        if matches!(early, Err(TryRecvError::Closed)) || reply.headers().contains_key(header::CONNECTION) {
            return;
        }
        // Boxed: otherwise the future of every request has the size of this one.
        if Box::pin(timeout(WAIT_MAX, self.discard(early.ok()))).await != Ok(true) {
            reply.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }

    /// Returns whether the body has ended. `dropped` is `None` while another task, such as a forward, still holds it.
    async fn discard(self, dropped: Option<Incoming>) -> bool {
        let dropped = if dropped.is_some() { dropped } else { self.rest.await.ok() };
        let Some(mut rest) = dropped else { return true };
        let mut discarded = 0u64;
        while !self.expects_continue && discarded.saturating_add(rest.size_hint().lower()) <= DISCARDED_MAX {
            match rest.frame().await {
                Some(Ok(frame)) => discarded += frame.data_ref().map_or(0, |data| data.len() as u64),
                end => return end.is_none(),
            }
        }
        false
    }
}

impl HttpBody for Watched {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some((body, _)) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(&mut *body).poll_frame(cx));
        if frame.is_none() || body.is_end_stream() {
            self.0 = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some((body, sender)) = self.0.take() {
            // Fails if the reply was already sent.
            sender.send(body).ok();
        }
    }
}
