//! Replies while the data is loaded: 503 with the code `recovering`, except to probes and to nodes that form a replica set.

use std::{io, net::TcpListener, sync::Arc, time::Duration};

use axum::{
    body::Body,
    http::{HeaderValue, Request, StatusCode, header},
    response::{IntoResponse, Response},
};
use emberkeep_client::PeerKey;
use hyper::body::Incoming;

use super::{
    caller::Caller,
    error::{self, Failure},
    headers::{REQUEST_ID, RequestIds},
    probes::Loading,
    replica_set,
    routes::{Does, Place},
    server::Http,
    service::Answers,
    ui,
};
use crate::{
    config::HttpSettings,
    name,
    net::{
        peers::{Peers, Verdict},
        port::Port,
        tls::Tls,
    },
    node::{
        error::{Code, Error},
        group_commit::GroupCommit,
    },
};

/// How long open connections may delay the hand-over to the server that is ready.
const HAND_OVER: Duration = Duration::from_millis(100);

/// Replies that the server is not ready, until [`Port::stop`]. `loading` holds the progress.
///
/// # Errors
/// If the system refuses a thread.
pub fn serve_recovering(
    listener: TcpListener,
    settings: HttpSettings,
    loading: Arc<Loading>,
    peer_key: Option<PeerKey>,
    tls: Option<Arc<Tls>>,
) -> io::Result<Port> {
    let settings = HttpSettings { threads: 1, drain_deadline: HAND_OVER, ..settings };
    Http::serve(
        listener,
        Recovering { ids: RequestIds::new(), loading, peers: Peers::new(peer_key) },
        settings,
        tls,
    )
}

struct Recovering {
    ids: RequestIds,
    loading: Arc<Loading>,
    peers: Peers,
}

impl Recovering {
    /// Nodes prove the peer key to each other before they form a replica set. A node without it would become a member that
    /// cannot reach the others.
    fn check_peer(&self, request: &Request<Incoming>, caller: &Caller, response: &mut Response) {
        let verdict = self.peers.judge_request(request, caller.address);
        if matches!(verdict, Verdict::Challenged(_)) {
            *response.status_mut() = StatusCode::UNAUTHORIZED;
            *response.body_mut() = Body::empty();
        }
        response.headers_mut().extend(verdict.into_header());
    }
}

impl Answers for Recovering {
    async fn handle(
        &self,
        request: Request<Incoming>,
        place: Place,
        caller: &Caller,
        _: &GroupCommit,
    ) -> Response {
        let id = self.ids.of(request.headers());
        if let Some(mut response) = self.loading.answer(&request) {
            if place.terms.does == Does::Peer {
                self.check_peer(&request, caller, &mut response);
                // A node that has passed the check may want to form a replica set with this one.
                if response.status().is_success() {
                    let host = caller.address.to_canonical().to_string();
                    replica_set::note_caller(&self.loading.greeting, request.uri(), &host).ok();
                }
            }
            response.headers_mut().insert(header::SERVER, HeaderValue::from_static(name::SERVER));
            response.headers_mut().insert(REQUEST_ID, id);
            return response;
        }
        if let Some(mut page) = ui::file(request.uri().path()) {
            // The server that is ready takes the next connection.
            page.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            return page;
        }
        let what = "this node does not serve its data yet";
        let error = Error::new(Code::Recovering, format!("{what}: {}", self.loading.progress()));
        let mut response = Failure(error.clone()).into_response();
        *response.body_mut() = Body::empty();
        error::render(&mut response, &error, place.terms.errors, id.to_str().unwrap_or_default());
        response.headers_mut().insert(header::SERVER, HeaderValue::from_static(name::SERVER));
        response.headers_mut().insert(REQUEST_ID, id);
        response
    }
}
