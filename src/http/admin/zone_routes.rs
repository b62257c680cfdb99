//! `/cluster/zones`, `/cluster/switch` and `/cluster/recover`: replica sets in several data centres.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    response::Response,
};

use super::replica_set::to_the_end;
use crate::{
    cluster::{Cluster, recovery::Consent},
    error::{Code, Error},
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    placement::zone_policy::{ZonePolicy, parse_zone},
    replies::cluster::Recovery,
};

pub(crate) async fn set(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["primary", "voting"])?;
    let primary = query.text("primary")?.map(parse_zone).transpose().map_err(Error::invalid)?;
    let voting = query.text("voting")?.into_iter().flat_map(|zones| zones.split(',')).map(parse_zone);
    let voting = voting.collect::<std::result::Result<_, _>>().map_err(Error::invalid)?;
    store(&app, ZonePolicy { primary, voting, ..ZonePolicy::default() }).await
}

pub(crate) async fn switch(State(app): Shared, request: Request) -> Result<Response> {
    let zone = zone_of(&Query::parse(request.uri().query(), &["zone"])?)?;
    store(&app, app.node.topology().stored_zones().policy.switched_to(&zone)).await
}

pub(crate) async fn recover(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["zone", "accept_data_loss", "allow_missing"])?;
    let (zone, cluster) = (zone_of(&query)?, cluster_of(&app)?);
    let (accepts_loss, allows_missing) = (query.flag("accept_data_loss")?, query.flag("allow_missing")?);
    let consent = Consent { accepts_loss, allows_missing };
    let report = to_the_end(async move { cluster.recover(&zone, consent).await }).await?;
    let revision = report.revision + u64::from(accepts_loss);
    Ok(json_reply(Recovery { recovered: accepts_loss, revision, sets: report.sets }))
}

async fn store(app: &App, policy: ZonePolicy) -> Result<Response> {
    let cluster = cluster_of(app)?;
    Ok(json_reply(to_the_end(async move { cluster.set_zone_policy(policy).await }).await?))
}

fn zone_of(query: &Query) -> Result<String> {
    let zone = query.text("zone")?.ok_or_else(|| Error::invalid("the parameter zone is missing"))?;
    Ok(parse_zone(zone).map_err(Error::invalid)?)
}

fn cluster_of(app: &App) -> Result<Arc<Cluster>> {
    app.node.topology().refuse_detached("it has no part in the zones")?;
    let cluster = app
        .cluster
        .clone()
        .filter(|_| app.set.members().is_some() || app.node.topology().placement().is_some());
    Ok(cluster.ok_or_else(|| {
        Error::new(Code::NoMember, "zones need a replica set: start the nodes with --peers")
    })?)
}
