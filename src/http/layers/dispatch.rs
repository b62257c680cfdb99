//! Takes a request through the two steps of the service: it is forwarded unchanged, or its handler runs here.

use std::{
    borrow::Cow,
    pin::{Pin, pin},
    sync::Arc,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::{HeaderValue, header, request::Parts},
    response::{IntoResponse, Response},
};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde::Deserialize;

use super::{Next, Reply, Scope, caller::check_key};
use crate::{
    error::{Code, Error, Result},
    http::{
        App,
        api::{
            compat::query_key,
            key,
            listing::{self, Page},
            watch,
        },
        endpoint::{Subject, Timeout},
        message::{
            error::Failure,
            headers,
            json::{body_key, body_len_max},
            pending,
            query::Query,
        },
    },
    name::header::NO_PAST_VALUES,
    node::access::{Pass, Right},
    service::{
        call::{Admission, Context, Kind},
        forward::{self, Hop},
        routing::{Route, Target},
    },
};

/// Longer requests are not copied. If their keys move meanwhile, the client has to retry.
const COPIED_MAX: u64 = 1 << 20;

pub(crate) fn dispatch<S: Next>(
    scope: &Arc<Scope<App>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let (scope, admission) = (scope.clone(), request.extensions().get::<Arc<Admission>>().cloned());
    let step = context(&scope, &request).map(|cx| {
        let service = &scope.state.service;
        if service.is_sharded(cx) || service.needs_primary(cx) || service.must_catch_up(cx) {
            return (cx, Dispatch::Route(Box::pin(anywhere(scope.clone(), cx, request, next.clone()))));
        }
        let is_from_member = cx.kind.changes_state() && forward::is_from_member(request.headers());
        (cx, Dispatch::Here { is_from_member, handler: next.call(request) })
    });
    // Boxed: otherwise each outer layer copies it.
    Box::pin(async move {
        let (cx, replied) = match step {
            Ok((cx, Dispatch::Here { is_from_member, handler })) => {
                let is_stale = scope.state.service.may_be_stale(cx);
                (cx, here(&scope.state, cx, admission, (is_from_member, is_stale), handler).await)
            }
            Ok((cx, Dispatch::Route(anywhere))) => (cx, anywhere.await),
            Err(error) => return Ok(Failure(error).into_response()),
        };
        let mut response = replied.unwrap_or_else(|error| Failure(error).into_response());
        if let Some(level) = cx.consistency {
            response.headers_mut().insert(headers::CONSISTENCY, HeaderValue::from_static(level.as_str()));
        }
        Ok(response)
    })
}

enum Dispatch<H, R> {
    /// This node answers, whatever the key.
    Here { is_from_member: bool, handler: H },
    /// Boxed: otherwise the future of every request has the size of this one.
    Route(Pin<Box<R>>),
}

fn context(Scope { state: app, endpoint }: &Scope<App>, request: &Request) -> Result<Context> {
    let (kind, map) = (endpoint.policy.kind, request.headers());
    let timeout = match endpoint.policy.timeout {
        Timeout::Request | Timeout::Peers | Timeout::Stream => app.settings.request_deadline,
        Timeout::Export => app.settings.export_deadline,
    };
    let mut cx = Context { kind, consistency: None, min_seq: None, timeout };
    // Most requests have none of our headers, and a search by name would hash each of them.
    if kind == Kind::Peer
        || map.keys().any(|name| name.as_str().starts_with("emberkeep-") || name == headers::CONSISTENCY)
    {
        (cx.consistency, cx.min_seq) = (headers::consistency(map)?, headers::min_seq(map)?);
        forward::check_received(app.node.topology(), kind, map)?;
    }
    Ok(cx)
}

/// Runs the handler, which does nothing before it is polled, and holds back its reply.
async fn here(
    app: &App,
    cx: Context,
    admission: Option<Arc<Admission>>,
    (is_from_member, is_stale): (bool, bool),
    handler: impl Future<Output = Reply>,
) -> Result<Response> {
    let (writes, staleness) = (cx.kind.changes_state(), app.node.log().staleness());
    let work = pin!(async {
        let Ok(reply) = handler.await;
        Ok(pending::of(reply, writes))
    });
    let mut response = app.service.run_local(cx, admission.as_ref(), work).await?;
    let (status, map) = (response.status(), response.headers_mut());
    if writes && is_from_member && !status.is_server_error() {
        app.service.cover(cx, map);
    }
    if let Some(staleness) = staleness {
        map.insert(headers::STALENESS_MS, HeaderValue::from(staleness.as_millis() as u64));
    }
    headers::mark_stale(map, is_stale);
    put_acks(app, cx, &mut response);
    Ok(response)
}

/// Reports how many nodes have a write, if its client asked for a consistency level.
fn put_acks(app: &App, cx: Context, response: &mut Response) {
    if cx.kind.changes_state() && cx.consistency.is_some() && response.status().is_success() {
        let acks = app.service.acks(cx, pending::is_single_write(response));
        response.headers_mut().extend(acks.map(|acks| (headers::ACKS, acks)));
    }
}

/// Answers here or forwards, and retries if the key moves meanwhile.
async fn anywhere(
    scope: Arc<Scope<App>>,
    cx: Context,
    mut request: Request,
    mut next: impl Next,
) -> Result<Response> {
    let (app, service) = (&*scope.state, &scope.state.service);
    let subject = scope.endpoint.policy.subject;
    // The handler checks the keys, but it may run on a node that asks for no API key.
    let is_restricted = request.extensions().get::<Pass>().is_some();
    loop {
        let (mut copy, mut target) = (None, Target::Any);
        if service.is_sharded(cx) {
            copy = copy_of(app, &mut request).await?;
        }
        if service.is_sharded(cx) || is_restricted {
            target = target_of(app, &mut request, subject).await?;
        }
        if let Target::Key(_, key) = &target
            && cx.kind.changes_state()
        {
            // The length is only the client's claim.
            let len = request.body().size_hint().lower().min(app.node.value_len_max());
            service.wait_for_turn(key, len as usize).await?;
        }
        let route = service.route_current(cx, &target, request.headers()).await?;
        let is_stale = matches!(route, Route::Here { is_stale: true });
        if let Route::Forward(hop) = route {
            if is_restricted && subject == Subject::Batch {
                // With the context, the handler itself forwards the operations that are permitted.
                request.extensions_mut().insert(cx);
                let Ok(mut reply) = next.call(request).await;
                put_acks(app, cx, &mut reply);
                return Ok(reply);
            }
            let uri = request.uri().clone();
            return service.forward(cx, &hop, request).await.or_else(|error| redirect(error, &hop, &uri));
        }
        let admission = request.extensions().get().cloned();
        let reply = here(
            app,
            cx,
            admission,
            (forward::is_from_member(request.headers()), is_stale),
            next.call(request),
        )
        .await?;
        let has_left = reply.extensions().get().is_some_and(|Failure(error)| error.code() == Code::Moving);
        let Some((parts, body)) = copy.filter(|_| has_left) else { return Ok(reply) };
        request = Request::from_parts(parts, Body::from(body));
    }
}

/// Redirects a client that wants to contact the right node itself.
fn redirect(error: Error, hop: &Hop, uri: &axum::http::Uri) -> Result<Response> {
    if error.code() != Code::Misdirected {
        return Err(error);
    }
    let mut response = Failure(error).into_response();
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    // A client may send UTF-8 unescaped, which a header cannot hold.
    let location = HeaderValue::try_from(format!("{}{}", hop.to, utf8_percent_encode(target, CONTROLS)));
    response.headers_mut().extend(location.ok().map(|location| (header::LOCATION, location)));
    Ok(response)
}

/// Copies a short request while slots move.
async fn copy_of(app: &App, request: &mut Request) -> Result<Option<(Parts, Bytes)>> {
    if !app.service.may_retry() || request.body().size_hint().exact().is_none_or(|len| len > COPIED_MAX) {
        return Ok(None);
    }
    buffer(app, request, COPIED_MAX).await.map(Some)
}

/// Reads the body, and puts it back. Returns a copy of the request.
async fn buffer(app: &App, request: &mut Request, limit: u64) -> Result<(Parts, Bytes)> {
    let (mut parts, body) = std::mem::take(request).into_parts();
    let body = app
        .bodies
        .read(&parts, body, limit, app.settings.body_deadline)
        .await
        .map_err(Error::naming_value_limit)?
        .again(&mut parts.extensions);
    *request = Request::from_parts(parts.clone(), Body::from(body.clone()));
    Ok((parts, body))
}

/// The replica set that must answer a request. Also checks that the client's API key covers its key or prefix.
async fn target_of(app: &App, request: &mut Request, subject: Subject) -> Result<Target> {
    let (query, is_in_cluster) = (request.uri().query(), app.node.topology().placement().is_some());
    let mut database = 0;
    // The handler reports errors in keys and bodies.
    let key = match subject {
        Subject::Path => {
            database = Query::database_in(query)?;
            key::of_path(request.uri().path()).ok()
        }
        Subject::Field if query.is_none_or(str::is_empty) => key_in_body(app, request).await?,
        Subject::Field => {
            Query::parse(query, &["key", "key64", "value", "value64", "ttl", "cursor", "limit"])
                .and_then(|query| query_key(&query))
                .ok()
        }
        Subject::Watch => {
            let query = Query::parse(query, &watch::PARAMETERS)?;
            check_key(request.extensions(), query.database()?, &listing::prefix_of(&query)?)?;
            if request.extensions().get::<Pass>().is_some_and(|pass| pass.grant().right < Right::Admin) {
                request.headers_mut().insert(NO_PAST_VALUES, HeaderValue::from_static("1"));
            }
            return watch::set_of(&query).map(Target::Watched);
        }
        Subject::Listing => {
            // The node checks only its own pages, and a stale map must not choose another set.
            app.node.topology().refuse_fenced()?;
            let query = Query::parse(query, &listing::PARAMETERS)?;
            check_key(request.extensions(), query.database()?, &listing::prefix_of(&query)?)?;
            if let Some(key) = query.bytes("key") {
                return Ok(Target::Key(query.database()?, Bytes::copy_from_slice(key)));
            }
            let page = query.text("cursor")?.map(Page::parse).transpose()?;
            return Ok(page.map_or(Target::First, |page| Target::Set(page.set)));
        }
        Subject::Cluster if is_in_cluster => {
            // A change would raise the epoch, and win over the live map if the copy is attached later.
            app.node
                .topology()
                .refuse_detached("the API keys and the sets of its cluster cannot change here")?;
            return Ok(Target::First);
        }
        Subject::File if is_in_cluster => {
            return Err(Error::invalid(
                "the keys are spread over several replica sets, so an export cannot be loaded here: `emberkeep import` copies it",
            ));
        }
        Subject::Here | Subject::Batch | Subject::Cluster | Subject::File => None,
    };
    key.map_or(Ok(Target::Any), |key| {
        check_key(request.extensions(), database, &key).map(|()| Target::Key(database, key.into()))
    })
}

#[derive(Deserialize)]
struct AnyBody<'a> {
    #[serde(borrow, default)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    key64: Option<Cow<'a, str>>,
}

async fn key_in_body(app: &App, request: &mut Request) -> Result<Option<Vec<u8>>> {
    let (_, body) = buffer(app, request, body_len_max(&app.node)).await?;
    let body = serde_json::from_slice(emberkeep_client::internal::input::without_bom(&body));
    Ok(body.ok().and_then(|body: AnyBody<'_>| body_key(body.key, body.key64).ok()))
}
