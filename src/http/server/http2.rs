//! Serves one HTTP/2 connection with hyper, for gRPC and for HTTP clients. The API sees each request as HTTP/1.1.
//!
//! A connection has many requests at a time, so hyper alone would not hold the limits of HTTP/1.1:
//!
//! | setting | effect here |
//! |---|---|
//! | `connections_max` | also the maximum number of requests over HTTP/2, on all connections. Others get `REFUSED_STREAM`, which clients retry |
//! | `header_deadline`, then the idle timeout | closes a connection without a request |
//! | `stall_deadline` | closes a connection whose client reads none of its replies |
//!
//! A request counts until the last byte of its reply is sent. Otherwise a client could keep its flow-control window closed, and
//! any number of replies in memory.

use std::{cell::Cell, future::pending, mem, rc::Rc, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{HeaderValue, Request, Version, header},
    response::Response,
};
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::{
    body::{Buf, Incoming},
    rt::Executor,
    server::conn::http2,
    service::service_fn,
};
use tokio::{
    sync::OwnedSemaphorePermit,
    task::spawn_local,
    time::{Instant, sleep, timeout},
};
use tower::ServiceExt;

use super::{
    HEADER_BYTES_MAX, Http, Thread,
    guarded::Guarded,
    unsent::{Counted, UnsentBytes},
    without_empty_length,
};
use crate::{
    http::{grpc, layers::caller::Caller, message::body::Peeked},
    net::{budget::SMALL, port::Stop, stream::Stream},
};

/// Maximum number of concurrent requests on one connection.
const REQUESTS_MAX: u32 = 100;
/// Flow-control window of a request body.
const BODY_WINDOW: u32 = 256 << 10;
/// Flow-control window of a connection. If it were smaller, bodies that wait for memory could block the one that has it.
const CONNECTION_WINDOW: u32 = REQUESTS_MAX * BODY_WINDOW;
/// A client must take at least this much of its replies within the deadline for stalled clients.
const SENT_MIN: usize = 16 << 10;
/// How long a request waits for its short body before it is checked.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// Time for an idle client to confirm that the connection closes.
const GOODBYE_MAX: Duration = Duration::from_millis(250);

/// Whether the client begins with HTTP/2. `None` if it sends nothing in time, or the connection is lost.
pub(crate) async fn is_spoken(stream: &Stream, within: Duration) -> Option<bool> {
    timeout(within, stream.begins_with_http2()).await.ok()?.ok()
}

/// Serves one connection until either side closes it.
pub(super) async fn run(
    stream: Stream,
    caller: Arc<Caller>,
    counter: &Arc<UnsentBytes>,
    thread: Rc<Thread>,
    mut stop: Stop,
) {
    let Http { settings, .. } = &thread.port.0;
    // A stream may be silent for hours, so nothing else would notice a client that has vanished.
    emberkeep_client::internal::probe_when_silent(stream.socket()).ok();
    let io = Guarded::new(stream, settings);
    let load = Rc::new(Load::new());
    let handler = service_fn(|request| {
        let (thread, caller, load, counter) = (thread.clone(), caller.clone(), load.clone(), counter.clone());
        async move {
            let Ok(room) = thread.port.1.clone().try_acquire_owned() else {
                return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
            };
            let exchange = Exchange::begin(load, room);
            let response = respond(&thread, request, &caller).await;
            let unsent = move |frame: Frame<Bytes>| {
                frame.map_data(|bytes| Unsent::new(counter.count(bytes), exchange.clone()))
            };
            Ok(response.map(|body| body.map_frame(unsent)))
        }
    });
    let connection = http2::Builder::new(InThisThread)
        .max_concurrent_streams(REQUESTS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .initial_stream_window_size(BODY_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .serve_connection(io, handler);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => Some(ended),
        () = stop.begun() => None,
        () = load.is_over(settings.idle_timeout, settings.stall_deadline) => None,
        () = load.stays_unused(settings.header_deadline) => None,
    };
    let ended = match ended {
        Some(ended) => ended,
        None => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                biased;
                ended = connection => ended,
                () = load.is_over(GOODBYE_MAX, settings.stall_deadline) => Ok(()),
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!("connection ended: {error}");
    }
}

async fn respond(thread: &Thread, request: Request<Incoming>, caller: &Arc<Caller>) -> Response {
    let mut request = request.map(Body::new);
    make_http1(&mut request);
    let is_short = request.body().size_hint().exact().is_some_and(|len| (1..=SMALL).contains(&len));
    // A reply before the end of its request resets the stream, and curl 7.88 then drops the reply.
    if is_short && !request.headers().contains_key(header::EXPECT) {
        let within = DRAIN_MAX.min(thread.port.0.settings.body_deadline);
        *request.body_mut() =
            Body::new(Peeked::read(mem::take(request.body_mut()), usize::MAX, within).await);
    }
    let router = if grpc::is_call(request.headers()) { &thread.routers.grpc } else { &thread.routers.http };
    request.extensions_mut().insert(caller.clone());
    let Ok(response) = router.clone().oneshot(request).await;
    without_empty_length(response)
}

/// Moves the host from the target to its header, where the API and other nodes look for it.
fn make_http1(request: &mut Request<Body>) {
    *request.version_mut() = Version::HTTP_11;
    let target = mem::take(request.uri_mut()).into_parts();
    let host = target.authority.and_then(|authority| HeaderValue::try_from(authority.as_str()).ok());
    if let Some(host) = host {
        request.headers_mut().insert(header::HOST, host);
    }
    *request.uri_mut() = target.path_and_query.map(Into::into).unwrap_or_default();
}

/// Spawns requests on the thread of their connection.
#[derive(Clone, Copy)]
struct InThisThread;

impl<F: Future<Output: 'static> + 'static> Executor<F> for InThisThread {
    fn execute(&self, future: F) {
        spawn_local(future);
    }
}

/// The work of one connection.
struct Load {
    requests: Cell<usize>,
    was_used: Cell<bool>,
    /// Pieces of replies that are not sent yet.
    unsent: Cell<usize>,
    /// When a request ended, a piece of a reply was added, or enough of the replies was sent.
    moved_at: Cell<Instant>,
    /// Bytes sent since then.
    sent: Cell<usize>,
}

impl Load {
    fn new() -> Load {
        Load {
            requests: Cell::default(),
            was_used: Cell::default(),
            unsent: Cell::default(),
            moved_at: Cell::new(Instant::now()),
            sent: Cell::default(),
        }
    }

    fn has_moved(&self) {
        self.moved_at.set(Instant::now());
        self.sent.set(0);
    }

    /// A client that takes a byte now and then would keep the places of its requests from others for ever.
    fn has_sent(&self, bytes: usize) {
        self.sent.update(|sent| sent + bytes);
        if self.sent.get() >= SENT_MIN {
            self.has_moved();
        }
    }

    /// Ends if no first request arrives in this time.
    async fn stays_unused(&self, time: Duration) {
        sleep(time).await;
        if self.was_used.get() {
            pending::<()>().await;
        }
    }

    /// Waits until there was no request for `idle_max`, or nothing of the replies could be sent for `stall_max`.
    async fn is_over(&self, idle_max: Duration, stall_max: Duration) {
        loop {
            sleep(idle_max.min(stall_max)).await;
            let (is_idle, still) = (self.requests.get() == 0, self.moved_at.get().elapsed());
            if is_idle && still >= idle_max || self.unsent.get() > 0 && still >= stall_max {
                return;
            }
        }
    }
}

/// A request and its reply. Counts until it is dropped with the last byte of the reply.
struct Exchange {
    load: Rc<Load>,
    _room: OwnedSemaphorePermit,
}

impl Exchange {
    fn begin(load: Rc<Load>, room: OwnedSemaphorePermit) -> Rc<Exchange> {
        load.requests.update(|requests| requests + 1);
        load.was_used.set(true);
        Rc::new(Exchange { load, _room: room })
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        self.load.requests.update(|requests| requests - 1);
        self.load.has_moved();
    }
}

/// A piece of a reply that is not sent yet.
struct Unsent {
    bytes: Counted,
    exchange: Rc<Exchange>,
}

impl Unsent {
    fn new(bytes: Counted, exchange: Rc<Exchange>) -> Unsent {
        exchange.load.unsent.update(|unsent| unsent + 1);
        exchange.load.has_moved();
        Unsent { bytes, exchange }
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.remaining()
    }

    fn chunk(&self) -> &[u8] {
        self.bytes.chunk()
    }

    fn advance(&mut self, sent: usize) {
        self.exchange.load.has_sent(sent);
        self.bytes.advance(sent);
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.exchange.load.unsent.update(|unsent| unsent - 1);
    }
}
