//! Serves one HTTP/1.1 connection with hyper, and closes it if no request arrives in time.
//!
//! A request with both `Transfer-Encoding` and `Content-Length` is read as chunked and its
//! connection then closes (RFC 9112, section 6.1), which prevents request smuggling.

use std::{cell::Cell, future::pending, pin::pin, sync::Arc};

use axum::{
    body::Body,
    http::{HeaderName, HeaderValue, Request, header},
};
use futures_util::TryFutureExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioTimer;
use tokio::time::sleep;

use super::{HEADER_BYTES_MAX, Http, Thread, answer, guarded::Guarded};
use crate::{
    http::layers::caller::Caller,
    net::{port::Stop, stream::Stream},
};

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Serves one connection until either side closes it.
pub(super) async fn run(stream: Stream, caller: &Arc<Caller>, thread: &Thread, mut stop: Stop) {
    let Http { settings, idle_timeout, .. } = &thread.port.0;
    let keep_alive =
        &HeaderValue::try_from(format!("timeout={}", idle_timeout.as_secs())).expect("digits are valid");
    let has_request = Cell::new(false);
    let handler = service_fn(|request: Request<Incoming>| {
        has_request.set(true);
        answer(&thread.routers.http, request.map(Body::new), caller).map_ok(|mut response| {
            if !response.status().is_informational() && !response.headers().contains_key(header::CONNECTION) {
                response.headers_mut().insert(KEEP_ALIVE, keep_alive.clone());
            }
            response
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // It begins at the end of the last reply.
        .header_read_timeout(*idle_timeout)
        .max_header_size(HEADER_BYTES_MAX)
        .serve_connection(Guarded::new(stream, settings), handler)
        .with_upgrades();
    let first_is_late = async {
        sleep(settings.header_deadline).await;
        if has_request.get() {
            pending::<()>().await;
        }
    };
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = first_is_late => return,
        () = stop.begun() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!("connection ended: {error}");
    }
}
