//! In a cluster of several replica sets: finds the set that has the key of a request, and forwards the request there.
//!
//! Clients can send any request to any node. The node uses the cluster map in its own log, which may be slightly stale: a set
//! that no longer has the key knows the new one and forwards the request. While a slot moves, requests for it wait.

use std::{borrow::Cow, sync::atomic::Ordering};

use axum::{
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::request::Parts,
    response::{IntoResponse, Response},
};
use emberkeep_client::slot_of;
use serde::Deserialize;

use super::{
    App,
    compat::{body_key, body_len_max, query_key},
    error::{self, Failure},
    headers::{self, Consistency},
    key,
    listing::{self, Page},
    query::Query,
    routes::{Does, Place},
    watch,
};
use crate::{
    node::error::{Code, Error, Result},
    placement::{FIRST, Owner},
};

/// Longer requests are not copied. If their keys move meanwhile, the client has to repeat them.
const COPIED_MAX: u64 = 1 << 20;

/// Which set answers a request.
enum Target {
    /// The one that has this key.
    Key(Vec<u8>),
    /// The one with this number.
    Set(u16),
    /// The set of this node.
    Any,
}

/// Returns the request if this set has to answer it, else the reply of the other set.
pub(super) async fn find_set(app: &App, mut request: Request, place: Place) -> Result<Request, Response> {
    let failed = |error: Error| Failure(error).into_response();
    let (node, does) = (&app.node, place.terms.does);
    let (key, asked) = match target(app, &mut request, place).await.map_err(failed)? {
        Target::Any => return Ok(request),
        Target::Set(number) => (None, number),
        Target::Key(key) => (Some(key), FIRST),
    };
    let placement = match &key {
        None => node.placement(),
        Some(key) => node.wait_for_owner(slot_of(key)).await.map_err(failed)?,
    };
    let Some(placement) = placement else { return Ok(request) };
    let number = match key.as_ref().map(|key| placement.owner(slot_of(key))) {
        None => asked,
        Some(Owner::Other(number, _)) => number,
        Some(Owner::Own | Owner::Undecided) => return Ok(request),
    };
    if number == placement.own {
        return Ok(request);
    }
    if !placement.map.sets.contains_key(&number) {
        let known: Vec<String> = placement.map.sets.keys().map(u16::to_string).collect();
        let what = format!("there is no replica set {number}, known=[{}]", known.join(" "));
        return Err(failed(Error::invalid(what)));
    }
    let mut nodes = placement.map.nodes(number).to_vec();
    if let (Some(key), Does::Read) = (key, does) {
        let (hot_keys, now) = (&node.traffic().hot_keys, node.monotonic());
        hot_keys.add(0, &key, now);
        let may_be_old = headers::consistency(request.headers())
            .is_ok_and(|level| !level.is_some_and(Consistency::needs_primary));
        // Any node of the set can answer. Reads of a hot key are spread over all of them.
        if may_be_old && hot_keys.is_hot(0, &key, now) && !nodes.is_empty() {
            let next = app.next_node.fetch_add(1, Ordering::Relaxed) % nodes.len();
            nodes.rotate_left(next);
        }
    }
    Err(app.forward.send_to_set(node, request, does.changes_state(), &nodes).await)
}

/// A copy of a request, to repeat it if its key moves while it runs.
pub(super) struct Copy {
    parts: Parts,
    body: Bytes,
}

impl Copy {
    /// Copies a short request while slots move.
    pub(super) async fn of(app: &App, request: &mut Request) -> Result<Option<Copy>> {
        let is_short = request.body().size_hint().exact().is_some_and(|len| len <= COPIED_MAX);
        let is_changing = app.node.placement().is_some_and(|placement| placement.is_changing());
        // A fenced set refuses with the same code, and its move cannot end: the request would be repeated for ever.
        if !is_short || !is_changing || app.node.is_fenced() {
            return Ok(None);
        }
        let (mut parts, body) = std::mem::take(request).into_parts();
        let received = app.bodies.read(&parts, body, COPIED_MAX, app.settings.body_deadline).await?;
        let body = received.again(&mut parts.extensions);
        *request = Request::from_parts(parts.clone(), Body::from(body.clone()));
        Ok(Some(Copy { parts, body }))
    }

    /// The request to repeat, if the reply says that its key has moved.
    pub(super) fn again(&self, reply: &Response) -> Option<Request> {
        let has_left = error::of(reply).is_some_and(|error| error.code() == Code::Moving);
        has_left.then(|| Request::from_parts(self.parts.clone(), Body::from(self.body.clone())))
    }
}

async fn target(app: &App, request: &mut Request, place: Place) -> Result<Target> {
    let by_key = |key: Option<Vec<u8>>| key.map_or(Target::Any, Target::Key);
    // The handler reports errors in keys and bodies.
    match place.path {
        "/v1/keys/{*key}" | "/v1/keys64/{*key}" | "/v1/explain/{*key}" | "/v1/explain64/{*key}" => {
            Ok(by_key(key::of_path(request.uri().path()).ok()))
        }
        "/set" | "/get" | "/delete" => {
            let query = request.uri().query().unwrap_or_default();
            if query.is_empty() && place.terms.does == Does::Write {
                return Ok(by_key(key_in_body(app, request).await?));
            }
            let query = Query::parse(Some(query), &["key", "key64", "value", "value64", "ttl"]);
            Ok(by_key(query.and_then(|query| query_key(&query)).ok()))
        }
        "/v1/keys" | "/v1/watch" => of_one_set(app, request, place),
        "/v1/api-keys" | "/v1/api-keys/{name}" | "/cluster/sets/{number}" => {
            // A change would raise the epoch, and win over the live map if the copy is attached later.
            if place.terms.does.changes_state() {
                app.node.refuse_detached("the API keys and the sets of its cluster cannot change here")?;
            }
            Ok(first_set(app))
        }
        "/load" => Err(Error::invalid(
            "the keys are spread over several replica sets, so an export cannot be loaded here: `emberkeep import` copies it",
        )),
        _ => Ok(Target::Any),
    }
}

/// A detached copy knows no set but its own.
fn first_set(app: &App) -> Target {
    if app.node.is_detached() { Target::Any } else { Target::Set(FIRST) }
}

/// Each replica set lists its own keys and reports its own changes.
fn of_one_set(app: &App, request: &Request, place: Place) -> Result<Target> {
    app.node.refuse_fenced()?;
    let sets = app.node.placement().map_or(0, |placement| placement.map.sets.len());
    let query = request.uri().query();
    if place.path == "/v1/keys" {
        let query = Query::parse(query, &listing::PARAMETERS)?;
        let page = query.text("cursor")?.map(Page::parse).transpose()?;
        return Ok(page.map_or_else(|| first_set(app), |page| Target::Set(page.set)));
    }
    match Query::parse(query, &watch::PARAMETERS)?.text("set")?.map(str::parse) {
        Some(Ok(number)) => Ok(Target::Set(number)),
        Some(Err(_)) => {
            Err(Error::invalid("set must be the number of a replica set, as `cluster status` shows it"))
        }
        None if sets < 2 => Ok(Target::Any),
        None => Err(Error::invalid(format!(
            "each of the {sets} replica sets of this cluster reports its own changes: watch each one with &set=NUMBER"
        ))),
    }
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
