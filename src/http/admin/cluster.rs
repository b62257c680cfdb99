//! `/cluster/sets`: the replica sets of a cluster.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    extract::{Request, State},
    response::Response,
};
use emberkeep_client::internal::Address;

use crate::{
    cluster::{Cluster, Hint},
    error::{Code, Error},
    http::{
        App, Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::{Topology, upgrade::FORMAT_MAX},
    placement::{Advertised, Move, Placement, Set, zone_policy::ZoneState},
    replies::cluster::{
        self as reply, Autoscale, Forgotten, ListedNode, ListedSet, Seat, SeatLag, SlotMove, Upgraded,
        Weight, Zones,
    },
};

/// The zones of each set, by its number.
type SetZones = BTreeMap<u16, ZoneState>;

/// The cluster as this node knows it.
pub(super) fn describe(app: &App, placement: &Placement, zones: &SetZones) -> reply::Cluster {
    let cluster = app.cluster.as_deref();
    let hints: BTreeMap<String, Hint> =
        cluster.iter().flat_map(|cluster| cluster.hints()).map(|hint| (hint.node.clone(), hint)).collect();
    let node = |node: &Advertised| {
        let url = node.http.to_string();
        let is_up = cluster.and_then(|cluster| cluster.is_up(&node.http));
        let hint = hints.get(&url);
        ListedNode {
            redis: node.resp.as_ref().map(Address::authority),
            state: is_up.map(|is_up| if is_up { "up" } else { "silent" }.to_owned()),
            epoch: hint.map(|hint| hint.epoch),
            reads_per_second: hint.map(|hint| hint.reads),
            bytes: hint.map(|hint| hint.bytes),
            seat: zones.values().find_map(|set| set.at(&url)).map(|member| Seat {
                zone: member.zone.clone(),
                votes: member.votes,
                lag: member.lag.map(|(ms, bytes)| SeatLag { ms, bytes }),
            }),
            url,
        }
    };
    let set = |(number, set): (&u16, &Set)| ListedSet {
        number: *number,
        weight: set.weight,
        slots: set.slots.len(),
        ranges: set.slots.to_string(),
        nodes: set.nodes.iter().map(node).collect(),
    };
    let listed = |listed: &Move| SlotMove { from: listed.from, to: listed.to, slots: listed.slots.len() };
    reply::Cluster {
        own: placement.own,
        epoch: placement.map.epoch,
        sets: placement.map.sets.iter().map(set).collect(),
        moves: placement.map.moves.values().map(listed).collect(),
        problem: app.node.topology().shortage(),
    }
}

/// The advice of the autoscaler.
pub(super) fn describe_size(topology: &Topology) -> Option<Autoscale> {
    let (wanted_nodes, sizing) = (topology.wanted_nodes()?, topology.cluster_sizing()?);
    let advice = sizing.advice?;
    Some(Autoscale {
        automatic: sizing.is_automatic,
        wanted_nodes,
        advised_sets: advice.sets,
        reason: advice.reason,
    })
}

/// The zone policy, and the sets that do not follow it yet. `None` if no set uses zones.
pub(super) fn describe_zones(topology: &Topology, sets: &SetZones) -> Option<Zones> {
    if sets.values().all(|set| set.members.is_empty()) {
        return None;
    }
    let policy = &topology.stored_zones().policy;
    let pending = |(number, set): (&u16, &ZoneState)| {
        let what = match set.policy.revision < policy.revision {
            true => "it does not answer, or does not have the setting yet".to_owned(),
            false => {
                policy.pending(&set.members).filter(|_| policy.revision > 0 && !set.members.is_empty())?
            }
        };
        Some(Zones::label(*number) + &what)
    };
    Some(Zones { policy: policy.clone(), pending: sets.iter().filter_map(pending).collect() })
}

/// Changes the weight of a set, which determines its share of the slots.
pub(crate) async fn weigh(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["weight"])?;
    let (cluster, number) = set_of(&app, &request)?;
    let weight = query.text("weight")?.and_then(|weight| weight.parse().ok());
    let weight = weight.ok_or_else(|| Error::invalid("the parameter weight must be a number"))?;
    cluster.weigh(number, weight).await?;
    Ok(json_reply(Weight { set: number, weight }))
}

/// Removes a set that is lost for good.
pub(crate) async fn forget(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (cluster, number) = set_of(&app, &request)?;
    cluster.forget(number).await?;
    Ok(json_reply(Forgotten { forgotten: number }))
}

/// Upgrades the format of all sets, or of a single node.
pub(crate) async fn upgrade(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["to"])?;
    let version = query.text("to")?.map_or(Some(FORMAT_MAX), |text| text.parse().ok());
    let version = version.filter(|version| (2..=FORMAT_MAX).contains(version));
    let version = version
        .ok_or_else(|| Error::invalid(format!("to must be a format version from 2 to {FORMAT_MAX}")))?;
    match &app.cluster {
        Some(cluster) => cluster.upgrade_format(version).await?,
        None => app.node.config().upgrade_format_to(version).await?,
    }
    Ok(json_reply(Upgraded { format_version: app.node.config().format_version() }))
}

fn set_of(app: &App, request: &Request) -> Result<(Arc<Cluster>, u16)> {
    let number = request.uri().path().strip_prefix("/cluster/sets/").and_then(|number| number.parse().ok());
    let number = number.ok_or_else(|| {
        Error::invalid("a replica set is named by its number, as `cluster status` shows it")
    })?;
    let cluster =
        app.cluster.clone().ok_or_else(|| Error::new(Code::NoMember, "this node is not in a cluster"))?;
    Ok((cluster, number))
}
