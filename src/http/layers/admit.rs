//! Decides whether a request may run: its API key or peer key, its host, and the web page that sends it.

use std::{future::ready, sync::Arc};

use axum::{extract::Request, response::IntoResponse};
use futures_util::{TryFutureExt, future::Either};

use super::{Next, Reply, Scope, caller::Caller, cors::Cors, origin};
use crate::{
    error::{Code, Error, Result},
    http::{
        App,
        endpoint::Timeout,
        message::{error::Failure, headers},
    },
    net::peers::{PUBLIC_KEY_REFUSED, Verdict},
    node::access::Right,
    service::call::{Admission, Kind},
};

const PEER_NEEDS_KEY: &str = "this server requires API keys, so replicas need the same --peer-key-file on both sides; for a backup an \
                              admin's key in EMBERKEEP_KEY is enough, such as the one in the server's --admin-key-file";

pub(crate) fn admit<S: Next>(
    scope: &Arc<Scope<App>>,
    mut request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let edge = &scope.state.edge;
    let is_for_peers = scope.endpoint.policy.kind == Kind::Peer;
    let peer = is_for_peers.then(|| edge.peers.judge_request(&request, Caller::of(&request).address));
    let is_allowed_page = edge.cors.origin(request.headers()).is_some();
    let admitted =
        match is_allowed_page.then(|| Cors::preflight(request.method(), request.headers())).flatten() {
            Some(preflight) => Err(preflight),
            None => check(scope, &request, peer.as_ref(), is_allowed_page)
                .map_err(|error| Failure(error).into_response()),
        };
    let reply = match admitted {
        Ok(admission) => {
            if let Some(admission) = admission {
                let (grant, policy) = (admission.pass.grant(), scope.endpoint.policy);
                // Handlers get the pass if they must check keys against it, log its name, or end a stream when it is revoked.
                if grant.is_limited()
                    || grant.right < Right::Writer
                    || policy.needs == Right::Admin
                    || policy.timeout == Timeout::Stream
                {
                    request.extensions_mut().insert(admission.pass.clone());
                }
                request.extensions_mut().insert(admission);
            }
            Either::Left(next.call(request))
        }
        Err(reply) => Either::Right(ready(Ok(reply))),
    };
    reply.map_ok(move |mut response| {
        if let Some((name, value)) = peer.and_then(Verdict::into_header) {
            response.headers_mut().insert(name, value);
        }
        response
    })
}

/// Returns `None` if the request needs no pass. `is_allowed_page`: the operator has allowed the origin of the request.
fn check(
    scope: &Scope<App>,
    request: &Request,
    peer: Option<&Verdict>,
    is_allowed_page: bool,
) -> Result<Option<Arc<Admission>>> {
    let (app, policy, caller, map) =
        (&scope.state, scope.endpoint.policy, Caller::of(request), request.headers());
    let node = &app.node;
    let changes_state = policy.kind.changes_state() || !request.method().is_safe() && peer.is_none();
    headers::check_message(request.version(), map)?;
    match peer {
        Some(Verdict::Proven(_)) if node.access().refuses_peers() => {
            return Err(Error::new(Code::NoPeer, PUBLIC_KEY_REFUSED));
        }
        // No web page has the peer key, and nodes may connect by any host name. So the checks below are not needed.
        Some(Verdict::Proven(_)) => return Ok(None),
        // An admin's key is accepted too, for backups.
        Some(Verdict::Challenged(_)) => {
            let Some(admission) = caller.admit(node, map, Right::Admin).ok().filter(|it| it.pass.has_key())
            else {
                let what = "this route needs the same --peer-key-file on both nodes, or an admin's key, such as \
                            the one in the server's --admin-key-file";
                return Err(Error::new(Code::NoPeer, what));
            };
            return Ok(Some(admission));
        }
        Some(Verdict::Foreign) => {
            let what = "without --peer-key-file, only nodes on the same machine can use this route";
            return Err(Error::new(Code::NoPeer, what));
        }
        Some(Verdict::Local) => origin::refuse_foreign_write(map)?,
        None => {}
    }
    let explained = |error: Error| match (peer, error.code()) {
        (Some(_), Code::Unauthenticated) => Error::new(Code::Unauthenticated, PEER_NEEDS_KEY),
        _ => error,
    };
    let admission = (policy.needs != Right::Anyone).then(|| caller.admit(node, map, policy.needs));
    let admission = admission.transpose().map_err(explained)?;
    if !admission.as_ref().is_some_and(|admission| admission.pass.has_key()) {
        // A page that reaches this server by DNS rebinding has no key.
        app.hosts.check(map, request.uri())?;
    }
    if changes_state && !is_allowed_page {
        origin::refuse_foreign_write(map)?;
    }
    // Browsers prefetch only with `GET`.
    if changes_state && request.method().is_safe() {
        origin::refuse_prefetch(map)?;
    }
    Ok(admission)
}
