//! Replies while the data is loaded: 503 with the code `recovering`, except to probes and to nodes that form a replica set.

use std::{future::ready, io, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use emberkeep_client::internal::PeerKey;
use tower::{ServiceBuilder, service_fn};

use super::{Http, Routers};
use crate::{
    error::{Code, Error},
    http::{
        admin::probes::Loading,
        endpoint::{Endpoint, Handler},
        grpc,
        layers::{
            caller::Caller,
            cors::Cors,
            envelope::{self, Edge},
            layer, observe,
        },
        message::{error::Failure, json::json_text},
        peer::{links, log},
        router, ui,
    },
    net::{listeners::Listeners, peers::Verdict, port::Port, tls::Tls},
    node::authority::Answer,
    service::call::Kind,
    settings::HttpSettings,
};

/// How long open connections may delay the hand-over to the server that is ready.
const HAND_OVER: Duration = Duration::from_millis(100);

/// Replies that the server is not ready, until [`Port::stop`]. `loading` holds the progress.
///
/// # Errors
/// If the system refuses a thread.
pub fn serve_recovering(
    listener: Listeners,
    settings: HttpSettings,
    loading: Arc<Loading>,
    peer_key: Option<PeerKey>,
    tls: Option<Arc<Tls>>,
) -> io::Result<Port> {
    let edge = Edge::new(&settings, peer_key, None);
    let shared = edge.clone();
    let stack = move |endpoint: Endpoint, _: Handler| {
        let state = (edge.clone(), loading.clone());
        ServiceBuilder::new()
            .layer(layer(&edge, endpoint, observe::observe))
            .layer(layer(&edge, endpoint, envelope::complete))
            .service(service_fn(move |request| ready(Ok(answer(&state.0, &state.1, endpoint, &request)))))
    };
    let routers = Box::new(move || Routers {
        http: router::of(&stack),
        shortcut: router::Shortcut::of(&stack),
        grpc: grpc::router(&stack),
    });
    let settings = HttpSettings {
        threads: 1,
        drain_deadline: HAND_OVER,
        idle_timeout: settings.header_deadline,
        ..settings
    };
    Http { routers, edge: shared, settings, tls }.serve(listener)
}

fn answer(edge: &Edge, loading: &Loading, endpoint: Endpoint, request: &Request) -> Response {
    if let Some(mut response) = loading.answer(request) {
        if endpoint.policy.kind == Kind::Peer {
            // Nodes prove the peer key to each other before they form a replica set. A node without it would become a member that
            // cannot reach the others.
            add_verdict(edge.peers.judge_request(request, Caller::of(request).address), &mut response);
            // A node that has passed the check may want to form a replica set with this one.
            if response.status().is_success() {
                links::note_caller(&loading.greeting, request.uri(), &log::remote_host(request)).ok();
            }
        }
        return response;
    }
    if request.uri().path() == "/v1/log/status"
        && let Some(response) = exchange_news(edge, loading, request)
    {
        return response;
    }
    // An EventSource of another origin asks first before it sends its last id.
    let preflight = edge
        .cors
        .origin(request.headers())
        .and_then(|_| Cors::preflight(request.method(), request.headers()));
    if let Some(mut response) = preflight.or_else(|| ui::file(request.uri().path())) {
        // The server that is ready takes the next connection.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    let what = format!("this node does not serve its data yet: {}", loading.progress());
    Failure(Error::new(Code::Recovering, what)).into_response()
}

/// Exchanges news with a peer, so that neither misses a forced command while this node loads its data.
fn exchange_news(edge: &Edge, loading: &Loading, request: &Request) -> Option<Response> {
    let (caller, news) = log::news_in(request).ok()??;
    let own = loading.news.lock().clone().filter(|own| own.concerns(&news));
    let verdict = edge.peers.judge_request(request, Caller::of(request).address);
    // Without a peer key the caller may lack an API key, and those are not loaded yet.
    if let (Verdict::Proven(_), Some(caller)) = (&verdict, caller) {
        loading.hear(news.told_by(&caller));
    }
    let news = own.filter(|_| matches!(verdict, Verdict::Proven(_) | Verdict::Local));
    let mut response = json_text(serde_json::to_string(&Answer { news, map: None }).ok()?);
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    add_verdict(verdict, &mut response);
    Some(response)
}

/// Adds this node's proof to `response`, or replaces it with a challenge.
fn add_verdict(verdict: Verdict, response: &mut Response) {
    if matches!(verdict, Verdict::Challenged(_)) {
        *response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response.headers_mut().extend(verdict.into_header());
}
