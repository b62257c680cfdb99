//! Takes a request through the two steps of the service: it is forwarded unchanged, or its handler runs here.

use std::{borrow::Cow, pin::pin, sync::Arc};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use serde::Deserialize;

use super::{Next, Reply, Scope};
use crate::{
    http::{
        App,
        api::{
            compat::query_key,
            key,
            listing::{self, Page},
            watch,
        },
        endpoint::{Endpoint, Timeout},
        message::{
            error::Failure,
            headers,
            json::{body_key, body_len_max},
            query::Query,
        },
    },
    node::{
        AckBarrier, Written,
        error::{Code, Error, Result},
    },
    service::{
        call::{Consistency, Context, Kind},
        forward::{self, Hop},
        local::{Effect, Pending},
        routing::Target,
    },
};

/// Longer requests are not copied. If their keys move meanwhile, the client has to retry.
const COPIED_MAX: u64 = 1 << 20;

pub(crate) fn dispatch<S: Next>(
    scope: &Arc<Scope<App>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let scope = scope.clone();
    let step = context(&scope, &request).map(|cx| {
        let service = &scope.state.service;
        match service.is_sharded(cx) || service.needs_primary(cx) {
            // Boxed: otherwise the future of every request has the size of this one.
            true => (cx, Err(Box::pin(anywhere(scope.clone(), cx, request, next.clone())))),
            false => (cx, Ok((forward::is_from_member(request.headers()), next.call(request)))),
        }
    });
    async move {
        let (cx, step) = match step {
            Ok(step) => step,
            Err(error) => return Ok(Failure(error).into_response()),
        };
        let replied = match step {
            Ok((is_from_member, handler)) => here(&scope.state, cx, is_from_member, handler).await,
            Err(anywhere) => anywhere.await,
        };
        let mut response = replied.unwrap_or_else(|error| Failure(error).into_response());
        if let Some(level) = cx.consistency {
            response.headers_mut().insert(headers::CONSISTENCY, HeaderValue::from_static(level.as_str()));
        }
        Ok(response)
    }
}

fn context(Scope { state: app, endpoint }: &Scope<App>, request: &Request) -> Result<Context> {
    let (kind, map) = (endpoint.policy.kind, request.headers());
    let timeout = match endpoint.policy.timeout {
        Timeout::Request | Timeout::Stream => app.settings.request_deadline,
        Timeout::Export => app.settings.export_deadline,
    };
    let cx =
        Context { kind, consistency: headers::consistency(map)?, min_seq: headers::min_seq(map)?, timeout };
    forward::check_received(&app.node, kind, map).map(|()| cx)
}

/// Runs the handler, which does nothing before it is polled, and holds back its reply.
async fn here(
    app: &App,
    cx: Context,
    is_from_member: bool,
    handler: impl Future<Output = Reply>,
) -> Result<Response> {
    let (node, writes, staleness) = (&app.node, cx.kind.changes_state(), app.node.staleness());
    let work = pin!(async {
        let Ok(reply) = handler.await;
        Ok(pending(reply, writes))
    });
    let mut response = app.service.run_local(cx, work).await?;
    let (status, map) = (response.status(), response.headers_mut());
    if writes && is_from_member && !status.is_server_error() {
        forward::cover(node, map);
    }
    if let Some(staleness) = staleness {
        map.insert(headers::STALENESS_MS, HeaderValue::from(staleness.as_millis() as u64));
    }
    if writes && cx.consistency.is_some() && status.is_success() {
        let (most, of) = node.replication().acks();
        let reached = if cx.consistency == Some(Consistency::All) { of } else { most };
        map.insert(
            headers::ACKS,
            HeaderValue::try_from(format!("{reached}/{of}")).expect("digits are a valid header"),
        );
    }
    Ok(response)
}

/// A handler says in the extensions of its reply what it has done.
fn pending(reply: Response, writes: bool) -> Pending<Response> {
    let (said, status) = (reply.extensions(), reply.status());
    if let Some(written) = said.get::<Written>() {
        return Pending { effect: Effect::Wrote, barrier: Some(written.barrier), reply };
    }
    let effect = match said.get::<Failure>() {
        Some(Failure(error)) => Effect::of_error(error),
        None if !status.is_success() && status != StatusCode::NOT_MODIFIED => Effect::None,
        None => said.get().copied().unwrap_or(if writes { Effect::Mixed } else { Effect::Read }),
    };
    Pending { effect, barrier: said.get::<AckBarrier>().copied(), reply }
}

/// Answers here or forwards, and retries if the key moves meanwhile.
async fn anywhere(
    scope: Arc<Scope<App>>,
    cx: Context,
    mut request: Request,
    mut next: impl Next,
) -> Result<Response> {
    let (app, service) = (&*scope.state, &scope.state.service);
    loop {
        let (mut copy, mut target) = (None, Target::Any);
        if service.is_sharded(cx) {
            copy = copy_of(app, &mut request).await?;
            target = target_of(app, &mut request, scope.endpoint).await?;
        }
        if let Some(hop) = service.route(cx, &target, request.headers()).await? {
            let uri = request.uri().clone();
            return service.forward(cx, &hop, request).await.or_else(|error| redirect(error, &hop, &uri));
        }
        let reply = here(app, cx, forward::is_from_member(request.headers()), next.call(request)).await?;
        let has_left = reply.extensions().get().is_some_and(|Failure(error)| error.code() == Code::Moving);
        let Some((parts, body)) = copy.filter(|_| has_left) else { return Ok(reply) };
        request = Request::from_parts(parts, Body::from(body));
    }
}

/// Tells a client that wants to contact the right node itself where that is.
fn redirect(error: Error, hop: &Hop, uri: &axum::http::Uri) -> Result<Response> {
    if error.code() != Code::Misdirected {
        return Err(error);
    }
    let mut response = Failure(error).into_response();
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    let location = HeaderValue::try_from(format!("{}{target}", hop.to));
    response.headers_mut().extend(location.ok().map(|location| (header::LOCATION, location)));
    Ok(response)
}

/// Copies a short request while slots move.
async fn copy_of(app: &App, request: &mut Request) -> Result<Option<(Parts, Bytes)>> {
    if !app.service.may_retry() || request.body().size_hint().exact().is_none_or(|len| len > COPIED_MAX) {
        return Ok(None);
    }
    let (mut parts, body) = std::mem::take(request).into_parts();
    let received = app.bodies.read(&parts, body, COPIED_MAX, app.settings.body_deadline).await?;
    let body = received.again(&mut parts.extensions);
    *request = Request::from_parts(parts.clone(), Body::from(body.clone()));
    Ok(Some((parts, body)))
}

async fn target_of(app: &App, request: &mut Request, endpoint: Endpoint) -> Result<Target> {
    // The handler reports errors in keys and bodies.
    let by_key = |key: Option<Vec<u8>>| key.map_or(Target::Any, |key| Target::Key(key.into()));
    let (query, kind) = (request.uri().query(), endpoint.policy.kind);
    Ok(match endpoint.path {
        path if path.ends_with("{*key}") => by_key(key::of_path(request.uri().path()).ok()),
        "/set" | "/delete" if query.is_none_or(str::is_empty) => by_key(key_in_body(app, request).await?),
        "/set" | "/get" | "/delete" => {
            let query = Query::parse(query, &["key", "key64", "value", "value64", "ttl"]);
            by_key(query.and_then(|query| query_key(&query)).ok())
        }
        "/v1/watch" => Target::Watched(watch::set_of(&Query::parse(query, &watch::PARAMETERS)?)?),
        // Each replica set lists its own keys.
        "/v1/keys" => {
            app.node.refuse_fenced()?;
            let query = Query::parse(query, &listing::PARAMETERS)?;
            query
                .text("cursor")?
                .map(Page::parse)
                .transpose()?
                .map_or(Target::First, |page| Target::Set(page.set))
        }
        "/v1/api-keys" | "/v1/api-keys/{name}" | "/cluster/sets/{number}" => {
            // A change would raise the epoch, and win over the live map if the copy is attached later.
            if kind != Kind::Read {
                app.node.refuse_detached("the API keys and the sets of its cluster cannot change here")?;
            }
            Target::First
        }
        "/load" => {
            return Err(Error::invalid(
                "the keys are spread over several replica sets, so an export cannot be loaded here: `emberkeep import` copies it",
            ));
        }
        _ => Target::Any,
    })
}

#[derive(Deserialize)]
struct AnyBody<'a> {
    #[serde(borrow, default)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    key64: Option<Cow<'a, str>>,
}

/// Reads the body, finds the key in it, and leaves the body as it was.
async fn key_in_body(app: &App, request: &mut Request) -> Result<Option<Vec<u8>>> {
    let (mut parts, body) = std::mem::take(request).into_parts();
    let (limit, within) = (body_len_max(&app.node), app.settings.body_deadline);
    let received = app.bodies.read(&parts, body, limit, within).await?;
    let body = serde_json::from_slice(emberkeep_client::input::without_bom(&received.bytes));
    let key = body.ok().and_then(|body: AnyBody<'_>| body_key(body.key, body.key64).ok());
    let body = received.again(&mut parts.extensions);
    *request = Request::from_parts(parts, Body::from(body));
    Ok(key)
}
