//! `/cluster`: the state of a replica set, and changes of its members.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::header,
    response::Response,
};
use emberkeep_client::internal::Address;
use futures_util::FutureExt;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster;
use crate::{
    error::{Code, Error},
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    name::header::MAP_ONLY,
    node::{Role, Status, role_name},
    placement::Placement,
    replies::{cluster::Status as ClusterStatus, node::AnyVerdict, overview::Overview},
};

/// The status of a node that is in no replica set. It has only some fields of a `SetStatus`, and in another order.
#[derive(Serialize)]
struct Alone {
    primary: String,
    term: u64,
    nodes: [OnlyMember; 1],
    writable: bool,
    problem: Option<String>,
}

#[derive(Serialize)]
struct OnlyMember {
    id: String,
    url: Option<String>,
    role: &'static str,
    state: &'static str,
    zone: Option<String>,
}

/// The node was added.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Added<'a> {
    added: &'a str,
}

/// The node was removed.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Removed<'a> {
    removed: &'a str,
}

/// The new primary.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Transferred<'a> {
    primary: &'a str,
}

pub(crate) async fn status(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let wants_only_map = request.headers().get(MAP_ONLY).is_some_and(|value| value == "1");
    if !wants_only_map {
        app.node.topology().until_surveyed().await;
    }
    let set = match (app.set.members(), app.node.topology().placement()) {
        (Some(members), _) => members.own().status().await,
        (None, Some(_)) => json!({}),
        // The Rust client takes the refusal as the sign to keep the address that it was given, which may be that of a proxy.
        (None, None) if wants_only_map => app.members().map(|_| Value::Null)?,
        (None, None) => json!(alone(&app, &request)),
    };
    let placement = app
        .node
        .topology()
        .placement()
        .map(|placement| as_reached(&app, &request, Arc::unwrap_or_clone(placement)));
    let zones = app.node.monitor().zones_of_sets();
    let spares = app.cluster.as_ref().map(|cluster| cluster.spares()).unwrap_or_default();
    let status = ClusterStatus {
        set,
        own_name: app.node.log().name(),
        replica_set: app.set.members().is_some(),
        verdict: Some(AnyVerdict::Known(app.node.monitor().verdict())),
        operations: Some(app.node.monitor().all_operations()),
        format_version: Some(app.node.config().format_version()),
        cluster: placement.map(|placement| cluster::describe(&app, &placement, &zones)),
        zones: cluster::describe_zones(app.node.topology(), &zones),
        autoscale: cluster::describe_size(app.node.topology()),
        spares: spares.iter().map(Address::to_string).collect(),
    };
    Ok(json_reply(status))
}

pub(crate) async fn overview(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let asked = asked_at(&request).unwrap_or_else(|| Address::new("localhost", 80));
    let own = Address::named(&app.node.log().names().http, asked.host()).unwrap_or(asked);
    let overview = crate::cluster::overview::overview(&app.node, app.cluster.as_deref(), own).await;
    Ok(json_reply(Overview { autoscale: cluster::describe_size(app.node.topology()), ..overview }))
}

fn alone(app: &App, request: &Request) -> Alone {
    let (node, role) = (&app.node, app.node.log().role());
    let own = Address::named(
        &node.log().names().http,
        asked_at(request).as_ref().map_or("localhost", Address::host),
    )
    .ok();
    let checks = node.monitor().health().checks.into_iter();
    let problem =
        checks.filter(|(name, status, _)| ["log", "disk", "primary"].contains(name) && *status != Status::Ok);
    let problem = problem.map(|(name, _, text)| format!("{name}: {text}")).next();
    let primary = node
        .log()
        .upstream()
        .map_or_else(|| node.log().name(), |upstream| upstream.takes_writes().to_string());
    let state = if role == Role::Primary { "ready" } else { "following" };
    let member = OnlyMember {
        id: node.log().name(),
        url: own.map(|own| own.to_string()),
        role: role_name(role),
        state,
        zone: node.topology().zone().map(|zone| zone.to_string()),
    };
    Alone {
        primary,
        term: node.storage().stats().term,
        nodes: [member],
        writable: problem.is_none(),
        problem,
    }
}

/// The address that the client used to reach this node.
fn asked_at(request: &Request) -> Option<Address> {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    host.or(request.uri().authority().map(|authority| authority.as_str()))?.parse().ok()
}

/// Gives a detached copy the address that the client used. Behind a published port, its own may be that of a live node.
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
    let nodes: Vec<Address> =
        url.split(',').map(str::parse).collect::<std::result::Result<_, _>>().map_err(Error::invalid)?;
    let replaces = query.text("replaces")?.map(str::to_owned);
    if replaces.is_some() && nodes.len() > 1 {
        return Err(Error::invalid("one node replaces another: name one in the parameter url").into());
    }
    if app.set.members().is_none() && replaces.is_none() {
        let (set, node) = (app.set.clone(), app.node.clone());
        to_the_end(async move { set.found(&node, &nodes).await }).await?;
    } else {
        let members = app.members()?;
        to_the_end(async move {
            for node in nodes {
                members.own().add(node, replaces.clone()).await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(json_reply(Added { added: url }))
}

pub(crate) async fn remove(State(app): Shared, request: Request) -> Result<Response> {
    let name = request.uri().path().strip_prefix("/cluster/nodes/").unwrap_or_default();
    let (members, removed) = (app.members()?, name.to_owned());
    to_the_end(async move { members.own().remove(removed).await }).await?;
    Ok(json_reply(Removed { removed: name }))
}

pub(crate) async fn transfer(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["name"])?;
    let name = query.text("name")?.ok_or_else(|| {
        Error::invalid("the parameter name is missing: it is the name of the node that becomes the primary")
    })?;
    let (members, next) = (app.members()?, name.to_owned());
    to_the_end(async move { members.own().transfer(next).await }).await?;
    Ok(json_reply(Transferred { primary: name }))
}

/// Completes a change even if the client disconnects.
pub(super) async fn to_the_end<T: Send + 'static>(
    change: impl Future<Output = crate::error::Result<T>> + Send + 'static,
) -> crate::error::Result<T> {
    let changed = tokio::spawn(change.boxed()).await;
    changed.map_err(|panic| Error::new(Code::Io, format!("the change failed: {panic}")))?
}
