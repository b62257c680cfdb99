//! Routes of a replica set.
//!
//! `/v1/set/hello` is for nodes that want to form a set with this node, `/v1/set/link` for the other members. Only peers may use
//! them (`net::peers`). Operators use `/cluster`.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, Uri, header},
    response::Response,
};
use emberkeep_client::Address;
use serde_json::{Value, json};

use super::{
    App, Shared, cluster, compat::json_reply, error::Result, guarded::take_over, log::remote_host,
    query::Query, upgrade, values::reply,
};
use crate::{
    node::{
        Greeting, Role, Status,
        access::Pass,
        error::{Code, Error},
        role_name,
    },
    placement::Placement,
    replica_set::{members::Members, message::PROTOCOL},
};

pub(super) async fn link(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["to"])?;
    // An admin's key is enough to read the log, but not for this: a member votes and writes, and its connection would outlive the
    // revocation of the key.
    if request.extensions().get::<Pass>().is_some_and(Pass::has_key) {
        let what = "the members of a replica set need the same --peer-key-file, a client's key is not enough";
        return Err(Error::new(Code::NoPeer, what).into());
    }
    let members = members(&app)?;
    // A node with an emptied disk has lost the votes of the old member at this address, and must not count as that member. The
    // proof of the peer key covers the target too, so it cannot be replayed to another member.
    if query.text("to")? != Some(&*members.own().id().to_string()) {
        return Err(Error::new(Code::NoMember, "another node has this address now").into());
    }
    upgrade::check(&request, PROTOCOL)?;
    Ok(upgrade::switch(&mut request, PROTOCOL, move |io| members.serve(move || take_over(io))))
}

pub(super) async fn hello(State(app): Shared, request: Request) -> Result<Response> {
    note_caller(app.node.greeting(), request.uri(), &remote_host(&request))?;
    greet(app.node.greeting())
}

/// Records the address of the node that sends a greeting. `host`: the source address of its connection.
pub(super) fn note_caller(greeting: &Greeting, uri: &Uri, host: &str) -> Result<()> {
    let query = Query::parse(uri.query(), &["from", "member"])?;
    let from = query.text("from")?.ok_or_else(|| Error::invalid("the parameter from is missing"))?;
    let caller = Address::named(from, host).map_err(Error::invalid)?;
    if query.flag("member")? {
        greeting.searchers().note(caller)
    } else {
        greeting.note(caller)
    }
    Ok(())
}

/// Describes this node to nodes that want to form a replica set with it.
pub(super) fn greet(greeting: &Greeting) -> Result<Response> {
    let text = greeting.text();
    if text.is_empty() {
        return Err(Error::new(Code::NoMember, "this node was not started with --peers").into());
    }
    let mut response = reply(StatusCode::OK, Body::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

pub(super) async fn status(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let mut status = match (&app.members, app.node.placement()) {
        (Some(members), _) => members.own().status().await,
        (None, Some(_)) => json!({}),
        (None, None) if expects_refusal(&request) => members(&app).map(|_| Value::Null)?,
        (None, None) => alone(&app, &request),
    };
    (status["self"], status["replica_set"]) = (app.node.name().into(), app.members.is_some().into());
    if let Some(placement) = app.node.placement() {
        let placement = as_reached(&app, &request, Arc::unwrap_or_clone(placement));
        status["cluster"] = cluster::describe(&placement, app.cluster.as_deref());
        status["cluster"]["problem"] = app.node.shortage().into();
    }
    let spares = app.cluster.as_ref().map(|cluster| cluster.spares()).unwrap_or_default();
    status["spares"] = spares.iter().map(Address::to_string).collect();
    Ok(json_reply(status))
}

/// The Rust client takes the refusal as the sign to keep the address that it was given, which may be that of a proxy. Unlike other
/// programs it sends neither of these headers, and proxies do not add them.
fn expects_refusal(request: &Request) -> bool {
    ![header::ACCEPT, header::USER_AGENT].iter().any(|name| request.headers().contains_key(name))
}

/// The status of a node that is in no replica set.
fn alone(app: &App, request: &Request) -> Value {
    let (node, role) = (&app.node, app.node.role());
    let own =
        Address::named(&node.names().http, asked_at(request).as_ref().map_or("localhost", Address::host))
            .ok();
    let checks = node.health().checks.into_iter();
    let problem =
        checks.filter(|(name, status, _)| ["log", "disk", "primary"].contains(name) && *status != Status::Ok);
    let problem = problem.map(|(name, _, text)| format!("{name}: {text}")).next();
    let primary = node.upstream().map_or_else(|| node.name(), |upstream| upstream.takes_writes().to_string());
    let state = if role == Role::Primary { "ready" } else { "following" };
    json!({
        "primary": primary,
        "term": node.stats().term,
        "nodes": [{ "id": node.name(), "url": own.map(|own| own.to_string()), "role": role_name(role), "state": state }],
        "writable": problem.is_none(),
        "problem": problem,
    })
}

/// The address by which the client has named this node.
fn asked_at(request: &Request) -> Option<Address> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.or(request.uri().authority().map(|authority| authority.as_str()))?.parse().ok()
}

/// Names a detached copy as the client has named it. Behind a published port, its own address may be that of a live node.
fn as_reached(app: &App, request: &Request, mut placement: Placement) -> Placement {
    if app.node.is_detached()
        && let Some(asked) = asked_at(request)
    {
        for node in placement.map.sets.values_mut().flat_map(|set| &mut set.nodes) {
            node.http = asked.clone().encrypted(node.http.is_encrypted());
        }
    }
    placement
}

pub(super) async fn add(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["url", "replaces"])?;
    let url = query.text("url")?.ok_or_else(|| {
        Error::invalid("the parameter url is missing: it is the address of the node to add")
    })?;
    let address = url.parse().map_err(Error::invalid)?;
    let replaces = query.text("replaces")?.map(str::to_owned);
    let members = members(&app)?;
    to_the_end(async move { members.own().add(address, replaces).await }).await?;
    Ok(json_reply(json!({ "added": url })))
}

pub(super) async fn remove(State(app): Shared, request: Request) -> Result<Response> {
    let name = request.uri().path().strip_prefix("/cluster/nodes/").unwrap_or_default();
    let (members, removed) = (members(&app)?, name.to_owned());
    to_the_end(async move { members.own().remove(removed).await }).await?;
    Ok(json_reply(json!({ "removed": name })))
}

pub(super) async fn transfer(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["name"])?;
    let name = query.text("name")?.ok_or_else(|| {
        Error::invalid("the parameter name is missing: it is the name of the node that becomes the primary")
    })?;
    let (members, next) = (members(&app)?, name.to_owned());
    to_the_end(async move { members.own().transfer(next).await }).await?;
    Ok(json_reply(json!({ "primary": name })))
}

/// Completes a change even if the client disconnects.
async fn to_the_end(
    change: impl Future<Output = crate::node::error::Result<()>> + Send + 'static,
) -> crate::node::error::Result<()> {
    let changed = tokio::spawn(change).await;
    changed.map_err(|panic| Error::new(Code::Io, format!("the change failed: {panic}")))?
}

fn members(app: &App) -> Result<Arc<Members>> {
    let no_member = || Error::new(Code::NoMember, "this node is not a member of a replica set");
    Ok(app.members.clone().ok_or_else(no_member)?)
}
