//! `GET /v1/replication`: the primary, the replicas and their lag. `POST /v1/promote`: promotes a replica to primary.

use axum::{extract::State, response::Response};

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply},
    },
    node::{
        Node, Role,
        replication::{self, AGE_UNKNOWN, Link, Upstream},
        role, role_name,
    },
    replies::node::{Lag, Primary, Promotion, Replica, Replication},
};

pub(crate) async fn get(State(app): Shared) -> Result<Response> {
    Ok(json_reply(report(&app.node)))
}

pub(crate) async fn promote(State(app): Shared) -> Result<Response> {
    Ok(promoted(&app.node.promote(false).await?))
}

pub(crate) async fn force_promotion(State(app): Shared) -> Result<Response> {
    Ok(promoted(&app.node.promote(true).await?))
}

fn promoted(promotion: &role::Promotion) -> Response {
    json_reply(Promotion {
        role: role_name(Role::Primary).to_owned(),
        position: Some(promotion.position.to_string()),
        handed_over: promotion.is_handed_over,
        behind_ms: promotion.behind.map(|behind| behind.as_millis() as u64),
    })
}

pub(crate) fn report(node: &Node) -> Replication {
    let replica = |replica: replication::Replica| Replica {
        url: replica.at.http.to_string(),
        redis: replica.at.resp.map(|resp| resp.authority()),
        seq: replica.lsn.to_string(),
        lag: Lag {
            frames: replica.behind_frames,
            bytes: replica.behind_bytes,
            ms: replica.behind.map(|behind| behind.as_millis() as u64),
        },
    };
    Replication {
        role: role_name(node.log().role()).to_owned(),
        seq: node.storage().stats().appended.to_string(),
        staleness_ms: node
            .log()
            .staleness()
            .filter(|age| *age != AGE_UNKNOWN)
            .map(|age| age.as_millis() as u64),
        primary: node.log().upstream().map(|upstream| primary(node, &upstream)),
        replicas: node.log().replicas().into_iter().map(replica).collect(),
    }
}

fn primary(node: &Node, upstream: &Upstream) -> Primary {
    let (state, detail) = match &upstream.link {
        Link::Connecting(why) => ("connecting", Some(why.clone())),
        Link::Copying(done, total) => ("copying", Some(format!("{done} of {total} bytes of the snapshot"))),
        Link::Following => ("following", None),
        Link::Refused(why) | Link::OtherData(why) => ("refused", Some(why.clone())),
    };
    Primary {
        url: upstream.primary.to_string(),
        redis: upstream.resp.as_ref().map(|resp| resp.authority()),
        state: state.to_owned(),
        detail,
        heard_ms_ago: upstream.heard_at.map(|at| node.storage().uptime_since(at).as_millis() as u64),
    }
}
