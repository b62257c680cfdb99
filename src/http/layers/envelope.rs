//! Completes every reply: its id, the body of an error in the format of the route, and the headers for an allowed web page.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::Request,
    http::{HeaderValue, StatusCode, header},
};
use emberkeep_client::internal::PeerKey;
use futures_util::TryFutureExt;

use super::{
    Next, Reply, Scope,
    cors::{self, Cors},
};
use crate::{
    error::{Code, Error},
    http::{
        api::watch,
        endpoint::Timeout,
        message::{
            error::{self, Failure},
            headers::{self, RequestIds},
        },
    },
    name,
    net::peers::Peers,
    node::{Node, traffic::Requests},
    settings::HttpSettings,
};

/// The state of the outer layers, which also run while the data is loaded.
pub(crate) struct Edge {
    pub ids: RequestIds,
    pub cors: Cors,
    pub peers: Peers,
    pub log_requests: bool,
    pub log_slow: Option<Duration>,
    /// The node and its counters; `None` while the data is loaded.
    pub served: Option<(Arc<Node>, Arc<Requests>)>,
}

impl Edge {
    pub(crate) fn new(
        settings: &HttpSettings,
        peer_key: Option<PeerKey>,
        served: Option<(Arc<Node>, Arc<Requests>)>,
    ) -> Arc<Edge> {
        let HttpSettings { log_requests, log_slow, .. } = *settings;
        let (ids, cors, peers) = (RequestIds::new(), Cors::new(&settings.cors_origins), Peers::new(peer_key));
        Arc::new(Edge { ids, cors, peers, log_requests, log_slow, served })
    }
}

pub(crate) fn complete<S: Next>(
    scope: &Arc<Scope<Edge>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let (edge, policy, map) = (&scope.state, scope.endpoint.policy, request.headers());
    let (id, origin) = (edge.ids.of(map), edge.cors.origin(map));
    let is_event_source = policy.timeout == Timeout::Stream && headers::accepts(map, watch::MEDIA_TYPE);
    let since = is_event_source.then(|| watch::since_of(&request).ok().flatten()).flatten();
    next.call(request).map_ok(move |mut response| {
        if let Some(Failure(error)) = response.extensions_mut().remove() {
            log_failure(&error, &id);
            error::render(&mut response, &error, policy.errors, id.to_str().unwrap_or_default());
            if is_event_source
                && [StatusCode::SERVICE_UNAVAILABLE, StatusCode::TOO_MANY_REQUESTS]
                    .contains(&response.status())
            {
                response = watch::try_again(&error, since);
                response.extensions_mut().insert(error.code());
                // The next connection may reach a server that is ready.
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
        }
        let map = response.headers_mut();
        map.insert(header::SERVER, HeaderValue::from_static(name::SERVER));
        map.insert(headers::REQUEST_ID, id);
        if let Some(origin) = origin {
            cors::allow(map, origin);
        }
        response
    })
}

/// Logs errors that concern the operator. Errors of clients are not logged.
fn log_failure(error: &Error, id: &HeaderValue) {
    let ours =
        matches!(error.code(), Code::CorruptRecord | Code::Io | Code::OutcomeUnknown | Code::WalWriteFailed);
    if ours {
        tracing::error!("{} code={} request_id={id:?}", error.detail(), error.code().as_str());
    }
}
