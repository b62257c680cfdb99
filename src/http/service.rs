//! The steps that all requests share: an id, the checks of key, host and origin, the total deadline, and an error body in the
//! format of the route.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Request, header},
    response::{IntoResponse, Response},
};
use hyper::body::Incoming;
use tokio::time::{Instant, error::Elapsed, timeout};

use super::{
    App, Others,
    caller::Caller,
    cors::{self, Cors},
    error::{self, Failure},
    find_set::{Copy, find_set},
    forward,
    headers::{self, Consistency},
    levels::Promise,
    log::Remote,
    origin::{self, Hosts},
    routes::{self, Does, Place, Terms, Within},
};
use crate::{
    config::HttpSettings,
    name,
    net::budget::Budget,
    net::peers::{Peers, Verdict},
    node::{
        AckBarrier, Node,
        access::Right,
        error::{Code, Error, Result},
        group_commit::GroupCommit,
        traffic::{Connected, Requests},
    },
};

/// How long a read waits until this node has a write that the client has seen on another node.
const SEQ_WAIT: Duration = Duration::from_secs(5);

/// Answers the requests of a listener.
pub(super) trait Answers: Send + Sync + 'static {
    /// Answers one request. Errors become replies.
    fn handle(
        &self,
        request: Request<Incoming>,
        place: Place,
        caller: &Caller,
        group_commit: &GroupCommit,
    ) -> impl Future<Output = Response>;

    /// Counts a connection until the returned value is dropped.
    fn connect(&self) -> Option<Connected> {
        None
    }

    /// The commit loop of a thread that serves connections.
    fn commit(&self, _group_commit: &GroupCommit) -> impl Future<Output = ()> {
        std::future::pending()
    }

    /// Runs a thread that serves connections.
    fn run_thread(&self, run: impl FnOnce()) {
        run();
    }
}

/// The API: all routes, with the checks that they share.
pub(super) struct Service {
    app: Arc<App>,
    hosts: Hosts,
    cors: Cors,
    peers: Peers,
    requests: Arc<Requests>,
}

impl Answers for Service {
    async fn handle(
        &self,
        mut request: Request<Incoming>,
        place: Place,
        caller: &Caller,
        group_commit: &GroupCommit,
    ) -> Response {
        let begun = Instant::now();
        let terms = place.terms;
        let id = self.app.ids.of(request.headers());
        let peer = (terms.does == Does::Peer).then(|| {
            request.extensions_mut().insert(Remote(caller.address));
            self.peers.judge_request(&request, caller.address)
        });
        let uri = request.uri().clone();
        let method = request.method().clone();
        let origin = self.cors.origin(request.headers());
        let preflight = origin.as_ref().and_then(|_| Cors::preflight(request.method(), request.headers()));
        let (mut response, consistency) = match preflight {
            Some(preflight) => (preflight, None),
            None => {
                let admitted = self.admit(&mut request, terms, peer.as_ref(), caller, origin.is_some());
                let admitted = match (admitted, place.unpack) {
                    (Ok(consistency), None) => Ok((request.map(Body::new), consistency)),
                    (Ok(_), Some(unpack)) => unpack(&self.app, request).await.and_then(|request| {
                        let consistency = headers::consistency(request.headers())?;
                        Ok((request, consistency))
                    }),
                    (Err(refused), _) => Err(refused),
                };
                match admitted {
                    Ok((request, consistency)) => {
                        (self.respond(request, place, consistency, group_commit).await, consistency)
                    }
                    Err(refused) => (Failure(refused).into_response(), None),
                }
            }
        };
        let failure = response.extensions_mut().remove::<Failure>();
        let code = failure.as_ref().map(|Failure(error)| error.code());
        if let Some(Failure(error)) = failure {
            log_failure(&error, &id);
            error::render(&mut response, &error, terms.errors, id.to_str().unwrap_or_default());
        }
        let map = response.headers_mut();
        if let Some((name, value)) = peer.and_then(Verdict::into_header) {
            map.insert(name, value);
        }
        map.insert(header::SERVER, HeaderValue::from_static(name::SERVER));
        map.insert(headers::REQUEST_ID, id);
        if let Some(consistency) = consistency {
            map.insert(headers::CONSISTENCY, HeaderValue::from_static(consistency.as_str()));
        }
        if let Some(origin) = origin {
            cors::allow(map, origin);
        }
        let took = begun.elapsed();
        self.requests.add(place.row, response.status().as_u16(), code, took);
        let slow_log = &self.app.node.traffic().slow_log;
        if terms.within == Within::Request && slow_log.is_slow(took) {
            // Without the query, which can hold a value.
            let words = [method.as_str(), uri.path()].map(str::as_bytes);
            let at_secs = self.app.node.now().0 / 1000;
            slow_log.add(at_secs, took, words.into_iter(), caller.address.to_string(), String::new());
        }
        response
    }

    fn connect(&self) -> Option<Connected> {
        Some(self.requests.connect())
    }

    async fn commit(&self, group_commit: &GroupCommit) {
        group_commit.run(&self.app.node).await;
    }

    fn run_thread(&self, run: impl FnOnce()) {
        self.app.node.run_thread(run);
    }
}

impl Service {
    pub(super) fn new(
        node: Arc<Node>,
        requests: Arc<Budget>,
        settings: HttpSettings,
        hosts: Hosts,
        peers: Peers,
        others: Others,
    ) -> Self {
        let cors = Cors::new(&settings.cors_origins);
        let counted = node.traffic().serve_http(routes::endpoints);
        let app = App::new(node, requests, settings, others);
        Service { app, hosts, cors, peers, requests: counted }
    }

    /// Checks the conditions that apply to all requests. Returns the consistency level to echo. `is_allowed_page`: the request
    /// comes from a page whose origin the operator has allowed.
    fn admit(
        &self,
        request: &mut Request<Incoming>,
        terms: Terms,
        peer: Option<&Verdict>,
        caller: &Caller,
        is_allowed_page: bool,
    ) -> Result<Option<Consistency>> {
        let (node, map) = (&self.app.node, request.headers());
        headers::check_message(request.version(), map)?;
        match peer {
            // No web page has the peer key, and nodes may connect by any host name. So the checks below are not needed.
            Some(Verdict::Proven(_)) => return Ok(None),
            // An admin's key is accepted too, for backups.
            Some(Verdict::Challenged(_)) => {
                let Ok((true, pass)) = caller.admit(node, map, Right::Admin, false) else {
                    let what = "this route needs the same --peer-key-file on both nodes, or an admin's key";
                    return Err(Error::new(Code::NoPeer, what));
                };
                if let Some(pass) = pass {
                    request.extensions_mut().insert(pass);
                }
                return Ok(None);
            }
            Some(Verdict::Foreign) => {
                let what = "without --peer-key-file, only nodes on the same machine can use this route";
                return Err(Error::new(Code::NoPeer, what));
            }
            Some(Verdict::Local) => origin::refuse_foreign_write(map)?,
            None => {}
        }
        let (has_key, pass) = match terms.needs {
            Right::Anyone => (false, None),
            needs => caller.admit(node, map, needs, terms.within == Within::Stream).map_err(|e| match (peer, e.code()) {
                (Some(_), Code::Unauthenticated) => {
                    let what = "this server requires API keys, so replicas need the same --peer-key-file on both sides; for a backup an \
                                admin's key in EMBERKEEP_KEY is enough";
                    Error::new(Code::Unauthenticated, what)
                }
                _ => e,
            })?,
        };
        if !has_key {
            // A page that reaches this server by DNS rebinding has no key.
            self.hosts.check(map, request.uri())?;
        }
        if terms.does.changes_state() && !is_allowed_page {
            origin::refuse_foreign_write(map)?;
        }
        let consistency = headers::consistency(map)?;
        if let Some(pass) = pass {
            request.extensions_mut().insert(pass);
        }
        Ok(consistency)
    }

    /// Answers here, or forwards the request to the replica set that has the key.
    async fn respond(
        &self,
        mut request: Request<Body>,
        place: Place,
        consistency: Option<Consistency>,
        group_commit: &GroupCommit,
    ) -> Response {
        if let Err(error) = forward::refuse_on_copy(&self.app.node, &request, place.terms.does) {
            return Failure(error).into_response();
        }
        if let Some(of) = request.headers().get(forward::CLUSTER)
            && self.app.node.placement().is_none_or(|placement| *of != *placement.map.cluster)
        {
            let what =
                "the request was forwarded by another cluster than that of this node, and nothing was done";
            return Failure(Error::new(Code::Behind, what)).into_response();
        }
        let is_about_keys = matches!(place.terms.does, Does::Read | Does::Write | Does::Arrange);
        if !is_about_keys || self.app.node.placement().is_none() {
            return self.respond_here(request, place, consistency, group_commit).await;
        }
        // Boxed, like other rare paths here: otherwise the future of every request has the size of the largest path.
        Box::pin(async {
            loop {
                let copy = match Copy::of(&self.app, &mut request).await {
                    Ok(copy) => copy,
                    Err(error) => return Failure(error).into_response(),
                };
                let found = timeout(self.deadline(place.terms), find_set(&self.app, request, place));
                request = match found.await {
                    Ok(Ok(own)) => own,
                    Ok(Err(reply)) => return reply,
                    Err(_) => {
                        let what = "the replica set that has this key does not answer";
                        return late(place.terms.does.changes_state(), what);
                    }
                };
                let reply = self.respond_here(request, place, consistency, group_commit).await;
                match copy.and_then(|copy| copy.again(&reply)) {
                    Some(again) => request = again,
                    None => return reply,
                }
            }
        })
        .await
    }

    /// Answers here, or forwards the request to the primary.
    async fn respond_here(
        &self,
        request: Request<Body>,
        place: Place,
        consistency: Option<Consistency>,
        group_commit: &GroupCommit,
    ) -> Response {
        let (node, writes) = (&self.app.node, place.terms.does.changes_state());
        if forward::is_for_primary(node, place.terms.does, consistency) {
            // The replica set may be electing a primary, perhaps this node.
            Box::pin(node.wait_for_election()).await;
        }
        if forward::is_for_primary(node, place.terms.does, consistency) {
            let reply = Box::pin(self.app.forward.send(node, request, place.terms.does));
            let reply = timeout(self.deadline(place.terms), reply).await;
            return reply.unwrap_or_else(|_| late(writes, "the primary of this node does not answer"));
        }
        if let Err(error) = self.wait_for_seq(request.headers()).await {
            return Failure(error).into_response();
        }
        let staleness = node.staleness();
        let promise = match Promise::begin(self.app.members.as_deref(), consistency, place.terms.does) {
            Ok(promise) => promise,
            Err(refused) => return Failure(refused).into_response(),
        };
        let is_from_member = writes && forward::is_from_member(&request);
        let mut response = self.run(request, place, group_commit).await;
        if let Some(promise) = promise
            && let Err(broken) = Box::pin(promise.keep(&response)).await
        {
            return Failure(broken).into_response();
        }
        if is_from_member && !response.status().is_server_error() {
            forward::cover(node, &mut response);
        }
        if let Some(staleness) = staleness {
            response
                .headers_mut()
                .insert(headers::STALENESS_MS, HeaderValue::from(staleness.as_millis() as u64));
        }
        if writes && consistency.is_some() && response.status().is_success() {
            let (most, of) = node.replication().acks();
            let reached = if consistency == Some(Consistency::All) { of } else { most };
            let acks = HeaderValue::try_from(format!("{reached}/{of}")).expect("digits are a valid header");
            response.headers_mut().insert(headers::ACKS, acks);
        }
        response
    }

    /// Read your own writes: waits until this node has the write that the request names.
    async fn wait_for_seq(&self, request: &HeaderMap) -> Result<()> {
        match headers::min_seq(request)? {
            // The write was in another replica set.
            Some((_, Some(set))) if self.app.node.placement().is_some_and(|own| own.own != set) => Ok(()),
            Some((seq, _)) => Box::pin(self.app.node.wait_for_seq(seq, SEQ_WAIT)).await,
            None => Ok(()),
        }
    }

    fn deadline(&self, terms: Terms) -> Duration {
        match terms.within {
            Within::Request | Within::Stream => self.app.settings.request_deadline,
            Within::Export => self.app.settings.export_deadline,
        }
    }

    async fn run(&self, request: Request<Body>, place: Place, group_commit: &GroupCommit) -> Response {
        let terms = place.terms;
        let writes = terms.does.changes_state();
        let replied = async {
            let mut response = without_panic(place.run(request, self.app.clone())).await;
            // **When may a reply leave?** When all writes that it depends on have reached their durability level. All
            // waiting requests of this thread share one commit.
            if let Some(response) = &mut response
                && let Some(barrier) = response.extensions_mut().remove::<AckBarrier>()
                && let Err(error) = group_commit.wait_for(&self.app.node, barrier).await
            {
                *response = Failure(error).into_response();
            }
            response
        };
        match within(self.deadline(terms), replied).await {
            Ok(Some(response)) => response,
            Ok(None) if writes => {
                let detail = "the server failed while it handled this write, which may or may not be stored";
                Failure(Error::new(Code::OutcomeUnknown, detail)).into_response()
            }
            Ok(None) => Failure(Error::new(Code::Io, "the server failed while it handled this request"))
                .into_response(),
            Err(_) if writes => {
                let detail = "the request took too long, and it may still take effect";
                Failure(Error::new(Code::OutcomeUnknown, detail)).into_response()
            }
            Err(_) => Failure(Error::new(Code::Overloaded, "the request took too long")).into_response(),
        }
    }
}

/// The reply if another node does not answer in time.
fn late(writes: bool, what: &str) -> Response {
    let code = if writes { Code::OutcomeUnknown } else { Code::Overloaded };
    Failure(Error::new(code, what)).into_response()
}

/// Runs a future with a time limit. Most replies are ready at the first poll and need no timer.
async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    let mut future = pin!(future);
    match poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await {
        Poll::Ready(output) => Ok(output),
        Poll::Pending => timeout(limit, future).await,
    }
}

/// The output of a future; `None` if it panics. A panic fails one request, not the connection.
async fn without_panic<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
        Ok(polled) => polled.map(Some),
        Err(_) => Poll::Ready(None),
    })
    .await
}

/// Logs errors that concern the operator. Errors of clients are not logged.
fn log_failure(error: &Error, id: &HeaderValue) {
    let ours =
        matches!(error.code(), Code::CorruptRecord | Code::Io | Code::OutcomeUnknown | Code::WalWriteFailed);
    if ours {
        tracing::error!("{} code={} request_id={id:?}", error.detail(), error.code().as_str());
    }
}
