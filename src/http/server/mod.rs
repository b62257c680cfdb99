//! Serves the HTTP port: connections and their deadlines. Each request goes to a router.
//!
//! | file | holds |
//! |---|---|
//! | `http1`, `http2` | one connection |
//! | `guarded` | its stream |
//! | `unsent` | the memory of its replies |
//! | `recovering` | the replies while the data is loaded |

pub(super) mod guarded;
mod http1;
mod http2;
pub(super) mod recovering;
mod unread;
mod unsent;

use std::{io, net::SocketAddr, rc::Rc, sync::Arc};

use axum::{
    Router,
    http::{StatusCode, header},
    response::Response,
};
use tokio::sync::Semaphore;

use super::{
    layers::{caller::Caller, envelope::Edge},
    router::Shortcut,
};
use crate::{
    net::{
        listeners::Listeners,
        port::{Limits, Port, Protocol, Stop},
        stream::Stream,
        tls::Tls,
    },
    node::group_commit::GroupCommit,
    settings::HttpSettings,
};

/// The largest header block. The longest key fits, even with every byte escaped.
const HEADER_BYTES_MAX: usize = 64 << 10;

/// The routes of a port.
pub(super) struct Routers {
    pub http: Router,
    pub shortcut: Shortcut,
    pub grpc: Router,
}

/// The HTTP protocol.
pub(super) struct Http {
    /// Builds the routers for a thread.
    pub routers: Box<dyn Fn() -> Routers + Send + Sync>,
    pub edge: Arc<Edge>,
    pub settings: HttpSettings,
    pub tls: Option<Arc<Tls>>,
}

/// A running port, with one permit for each request over HTTP/2. Over HTTP/1.1 a connection has one request at a time.
struct Serving(Http, Arc<Semaphore>);

/// The state that the connections of a thread share.
struct Thread {
    port: Arc<Serving>,
    routers: Routers,
}

impl Http {
    pub(super) fn serve(self, listener: Listeners) -> io::Result<Port> {
        let HttpSettings { threads, connections_max, drain_deadline, .. } = self.settings;
        let serving = Arc::new(Serving(self, Arc::new(Semaphore::new(connections_max))));
        Port::serve_on("http", listener, &serving, Limits { threads, connections_max, drain_deadline })
    }
}

/// Removes the `Content-Length` that the router adds to every reply, if the status allows no body.
fn without_empty_length(mut response: Response) -> Response {
    if matches!(response.status(), StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    response
}

impl Protocol for Serving {
    type Thread = Thread;

    const WANTS_TLS: &'static [u8] =
        b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 47\r\n\
        connection: close\r\n\r\nThis port is encrypted: use https:// in the URL\n";

    fn tls(&self) -> Option<&Tls> {
        self.0.tls.as_deref()
    }

    fn begin_thread(self: Arc<Self>) -> Thread {
        Thread { routers: (self.0.routers)(), port: self }
    }

    async fn serve(thread: Rc<Thread>, stream: Stream, client: SocketAddr, mut stop: Stop) {
        let http = &thread.port.0;
        let _counted = http.edge.served.as_ref().map(|(_, requests)| requests.connect());
        let is_http2 = tokio::select! {
            biased;
            is_http2 = http2::is_spoken(&stream, http.settings.header_deadline) => is_http2,
            () = stop.begun() => return,
        };
        let caller = Arc::new(Caller::new(client.ip()));
        let unsent = unsent::UnsentBytes::new(client);
        let serve = async {
            match is_http2 {
                Some(true) => http2::run(stream, caller, &unsent, thread.clone(), stop).await,
                Some(false) => http1::run(stream, &caller, &unsent, &thread, stop).await,
                None => {}
            }
        };
        let Some((node, _)) = &http.edge.served else { return serve.await };
        tokio::select! {
            biased;
            () = serve => {}
            () = unsent.exceeds(&node.traffic().unread) => {}
        }
    }

    async fn background(thread: Rc<Thread>) {
        match &thread.port.0.edge.served {
            Some((node, _)) => tokio::select! {
                () = GroupCommit::run_on_this_thread(node) => {}
                () = node.monitor().feed_watchdog() => {}
            },
            None => std::future::pending().await,
        }
    }

    fn run_thread(&self, run: impl FnOnce()) {
        match &self.0.edge.served {
            Some((node, _)) => node.run_thread(run),
            None => run(),
        }
    }
}
