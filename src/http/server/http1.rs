//! Serves one HTTP/1.1 connection with hyper, and closes it if no request arrives in time.
//!
//! A request with both `Transfer-Encoding` and `Content-Length` is read as chunked and its
//! connection then closes (RFC 9112, section 6.1), which prevents request smuggling.

use std::{cell::Cell, future::pending, pin::pin, sync::Arc};

use axum::http::{HeaderName, HeaderValue, Request, header};
use futures_util::{TryFutureExt, future::Either};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioTimer;
use tokio::time::sleep;
use tower::Service as _;

use super::{
    HEADER_BYTES_MAX, Http, Thread, guarded::Guarded, unread, unsent::UnsentBytes, without_empty_length,
};
use crate::{
    http::layers::caller::Caller,
    net::{port::Stop, stream::Stream},
};

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Serves one connection until either side closes it.
pub(super) async fn run(
    stream: Stream,
    caller: &Arc<Caller>,
    unsent: &Arc<UnsentBytes>,
    thread: &Thread,
    mut stop: Stop,
) {
    let Http { settings, .. } = &thread.port.0;
    let keep_alive = &HeaderValue::try_from(format!("timeout={}", settings.idle_timeout.as_secs()))
        .expect("digits are valid");
    let has_request = Cell::new(false);
    let handler = service_fn(|request: Request<Incoming>| {
        has_request.set(true);
        let (mut request, unread) = unread::watch(request);
        request.extensions_mut().insert(caller.clone());
        // Clients that read the `Keep-Alive` header of a reply send `Connection: keep-alive` (RFC 2068, section 19.7.1).
        let wants_keep_alive = request
            .headers()
            .get(header::CONNECTION)
            .is_some_and(|token| token.as_bytes().eq_ignore_ascii_case(b"keep-alive"));
        let reply = match thread.routers.shortcut.find(&request) {
            Some(mut service) => Either::Left(service.call(request)),
            None => Either::Right(Box::pin(
                thread.routers.http.clone().call(request).map_ok(without_empty_length),
            )),
        };
        reply.and_then(move |mut response| async move {
            if let Some(unread) = unread {
                unread.settle(&mut response).await;
            }
            if wants_keep_alive && !response.headers().contains_key(header::CONNECTION) {
                response.headers_mut().insert(KEEP_ALIVE, keep_alive.clone());
            }
            Ok(response.map(|body| unsent.count_body(body)))
        })
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This timeout starts at the end of the last reply.
        .header_read_timeout(settings.idle_timeout)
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
