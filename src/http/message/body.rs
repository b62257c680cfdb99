//! Reads request bodies. Their length and time are limited, and their memory comes out of a budget that both ports share.
//!
//! A body with a `Content-Length` above the limit is refused unread, a chunked one as soon as it exceeds the limit. A body
//! that ends early is an error, so no part of it is stored.
//!
//! Some bodies are read twice: first to find their key, or to keep a copy. They keep their share of the budget in
//! between and take no second one, so no request waits for memory while it holds some.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{Extensions, request::Parts},
};
use futures_util::stream::iter;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::time::{Instant, timeout_at};

use super::headers;
use crate::{
    error::{Code, Error, Result},
    net::budget::{Budget, Share},
    service::call::Admission,
};

/// Reads bodies within the budget for requests.
pub(crate) struct Bodies(pub(crate) Arc<Budget>);

/// A whole body. It keeps its share of the budget until it is dropped.
pub(crate) struct Received {
    pub(crate) bytes: Bytes,
    pub(crate) share: Share,
}

/// Marks a request whose body was read before, and still holds its share of the budget.
#[derive(Clone, Copy)]
struct Counted;

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Received {
    /// The bytes, for a request whose body is read again. They hold the share until their last copy is dropped.
    pub(crate) fn again(self, request: &mut Extensions) -> Bytes {
        if self.share.is_empty() {
            return self.bytes;
        }
        request.insert(Counted);
        self.share.hold(self.bytes)
    }
}

/// A body whose beginning was read ahead.
pub(crate) struct Peeked {
    pub first: Bytes,
    rest: Body,
    /// The length of all of it.
    pub len: SizeHint,
}

impl Peeked {
    /// Reads at least `len` bytes, unless the body ends before or takes too long: its reader then meets the same.
    pub(crate) async fn read(body: Body, len: usize, within: Duration) -> Peeked {
        let (give_up, mut first) = (Instant::now() + within, Vec::new());
        let mut peeked = Peeked { first: Bytes::new(), len: body.size_hint(), rest: body };
        while first.len() < len && !peeked.rest.is_end_stream() {
            match timeout_at(give_up, peeked.rest.frame()).await {
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) if first.is_empty() && data.len() >= len => {
                        return Peeked { first: data, ..peeked };
                    }
                    data => first.extend_from_slice(&data.unwrap_or_default()),
                },
                Ok(Some(Err(error))) => {
                    peeked.rest = Body::from_stream(iter([Err::<Bytes, _>(error)]));
                    break;
                }
                Ok(None) | Err(_) => break,
            }
        }
        Peeked { first: first.into(), ..peeked }
    }
}

impl HttpBody for Peeked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.first.is_empty() {
            false => Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.first))))),
            true => Pin::new(&mut self.rest).poll_frame(cx),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.len
    }
}

impl Bodies {
    /// Reads a whole body.
    ///
    /// # Errors
    /// `ValueTooLarge`, `UnsupportedEncoding`, `RequestTimeout`, `Overloaded`; `InvalidArgument`
    /// if it ends early; `Unauthenticated` if the client's key was revoked while it arrived.
    pub(crate) async fn read(
        &self,
        request: &Parts,
        body: Body,
        limit: u64,
        within: Duration,
    ) -> Result<Received> {
        let received = self.receive(request, body, limit, within).await?;
        Admission::check(request.extensions.get()).map(|()| received)
    }

    async fn receive(
        &self,
        request: &Parts,
        mut body: Body,
        limit: u64,
        within: Duration,
    ) -> Result<Received> {
        headers::refuse_encoded(&request.headers)?;
        let give_up = Instant::now() + within;
        let announced = body.size_hint().exact();
        check(announced.unwrap_or(0), limit)?;
        let mut share = Share::default();
        let uncounted = announced.filter(|_| request.extensions.get::<Counted>().is_none());
        if let Some(len) = uncounted.filter(|len| !self.0.extend(&mut share, *len)) {
            share = Box::pin(timeout_at(give_up, self.0.share(len))).await.map_err(|_| Error::no_room())?;
        }
        let Some(first) = next(&mut body, give_up).await? else {
            return Ok(Received { bytes: Bytes::new(), share });
        };
        if announced == Some(first.len() as u64) {
            return Ok(Received { bytes: first, share });
        }
        // The share covers what was announced, so it covers this allocation.
        let mut whole = Vec::with_capacity(announced.map_or(2 * first.len(), |len| len as usize));
        whole.extend_from_slice(&first);
        while let Some(part) = next(&mut body, give_up).await? {
            let len = (whole.len() + part.len()) as u64;
            check(len, limit)?;
            if !self.0.extend(&mut share, len) {
                return Err(Error::no_room());
            }
            whole.extend_from_slice(&part);
        }
        Ok(Received { bytes: whole.into(), share })
    }
}

/// The next bytes; `None` at the end.
async fn next(body: &mut Body, give_up: Instant) -> Result<Option<Bytes>> {
    loop {
        match timeout_at(give_up, body.frame()).await {
            Err(_) => {
                return Err(Error::new(
                    Code::RequestTimeout,
                    "the body did not arrive in time, nothing was stored",
                ));
            }
            Ok(None) => return Ok(None),
            Ok(Some(Err(error))) => {
                return Err(Error::invalid(format!(
                    "the body ended early or is malformed, nothing was stored: {error}"
                )));
            }
            // Trailers are ignored.
            Ok(Some(Ok(frame))) => {
                if let Ok(data) = frame.into_data() {
                    return Ok(Some(data));
                }
            }
        }
    }
}

fn check(len: u64, limit: u64) -> Result<()> {
    if len > limit {
        return Err(Error::new(
            Code::ValueTooLarge,
            format!("the body is longer than the limit, max={limit}"),
        ));
    }
    Ok(())
}
