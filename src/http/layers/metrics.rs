//! Counts each request, and keeps slow ones for `/v1/slow`.

use std::sync::Arc;

use axum::extract::Request;
use futures_util::TryFutureExt;
use tokio::time::Instant;

use super::{Next, Reply, Scope, caller::Caller};
use crate::http::{App, endpoint::Timeout};

pub(crate) fn count<S: Next>(
    scope: &Arc<Scope<App>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let (scope, begun, client) = (scope.clone(), Instant::now(), Caller::of(&request).address);
    let (method, uri) = (request.method().clone(), request.uri().clone());
    next.call(request).inspect_ok(move |response| {
        let (Scope { state: app, endpoint }, took) = (&*scope, begun.elapsed());
        app.requests.add(
            endpoint.row,
            response.status().as_u16(),
            response.extensions().get().copied(),
            took,
        );
        let slow_log = &app.node.traffic().slow_log;
        if endpoint.policy.timeout == Timeout::Request && slow_log.is_slow(took) {
            // Without the query, which can hold a value.
            let words = [method.as_str(), uri.path()].map(str::as_bytes);
            slow_log.add(app.node.now().0 / 1000, took, words.into_iter(), client.to_string(), String::new());
        }
    })
}
