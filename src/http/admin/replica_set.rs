//! `/cluster`: the state of a replica set, and changes of its members.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::header,
    response::Response,
};
use emberkeep_client::Address;
use futures_util::FutureExt;
use serde_json::{Value, json};

use super::cluster;
use crate::{
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::{
        Role, Status,
        error::{Code, Error},
        role_name,
    },
    placement::Placement,
};

pub(crate) async fn status(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    // The Rust client needs only the map.
    if !expects_refusal(&request) {
        app.node.topology().until_surveyed().await;
    }
    let mut status = match (&app.members, app.node.placement()) {
        (Some(members), _) => members.own().status().await,
        (None, Some(_)) => json!({}),
        (None, None) if expects_refusal(&request) => app.members().map(|_| Value::Null)?,
        (None, None) => alone(&app, &request),
    };
    (status["self"], status["replica_set"]) = (app.node.log().name().into(), app.members.is_some().into());
    status["verdict"] = json!(app.node.monitor().verdict());
    status["operations"] = json!(app.node.monitor().all_operations());
    status["format_version"] = app.node.config().format_version().into();
    if let Some(placement) = app.node.placement() {
        let placement = as_reached(&app, &request, Arc::unwrap_or_clone(placement));
        status["cluster"] = cluster::describe(&placement, app.cluster.as_deref());
        status["cluster"]["problem"] = app.node.topology().shortage().into();
    }
    cluster::describe_zones(&app.node, &mut status);
    status["autoscale"] = cluster::describe_size(&app.node).into();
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
    let primary =
        node.upstream().map_or_else(|| node.log().name(), |upstream| upstream.takes_writes().to_string());
    let state = if role == Role::Primary { "ready" } else { "following" };
    json!({
        "primary": primary,
        "term": node.stats().term,
        "nodes": [{ "id": node.log().name(), "url": own.map(|own| own.to_string()), "role": role_name(role), "state": state, "zone": node.topology().zone() }],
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
    if app.node.topology().is_detached()
        && let Some(asked) = asked_at(request)
    {
        for node in placement.map.sets.values_mut().flat_map(|set| &mut set.nodes) {
            node.http = asked.clone().encrypted(node.http.is_encrypted());
        }
    }
    placement
}

pub(crate) async fn add(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["url", "replaces"])?;
    let url = query.text("url")?.ok_or_else(|| {
        Error::invalid("the parameter url is missing: it is the address of the node to add")
    })?;
    let address = url.parse().map_err(Error::invalid)?;
    let replaces = query.text("replaces")?.map(str::to_owned);
    let members = app.members()?;
    to_the_end(async move { members.own().add(address, replaces).await }).await?;
    Ok(json_reply(json!({ "added": url })))
}

pub(crate) async fn remove(State(app): Shared, request: Request) -> Result<Response> {
    let name = request.uri().path().strip_prefix("/cluster/nodes/").unwrap_or_default();
    let (members, removed) = (app.members()?, name.to_owned());
    to_the_end(async move { members.own().remove(removed).await }).await?;
    Ok(json_reply(json!({ "removed": name })))
}

pub(crate) async fn transfer(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["name"])?;
    let name = query.text("name")?.ok_or_else(|| {
        Error::invalid("the parameter name is missing: it is the name of the node that becomes the primary")
    })?;
    let (members, next) = (app.members()?, name.to_owned());
    to_the_end(async move { members.own().transfer(next).await }).await?;
    Ok(json_reply(json!({ "primary": name })))
}

/// Completes a change even if the client disconnects.
pub(super) async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = crate::node::error::Result<T>> + Send + 'static,
) -> crate::node::error::Result<T> {
    let changed = tokio::spawn(change.boxed()).await;
    changed.map_err(|panic| Error::new(Code::Io, format!("the change failed: {panic}")))?
}
