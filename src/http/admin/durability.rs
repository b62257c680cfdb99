//! `GET /v1/durability`: what a crash now would lose, and how long the restart would take.

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::http::{
    Shared,
    message::{error::Result, json::json_reply, query::Query},
};

/// The positions of the log, and the cost of a restart.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Durability {
    fsync: &'static str,
    applied_seq: String,
    os_seq: String,
    durable_seq: String,
    unsynced_bytes: u64,
    last_snapshot_seq: Option<String>,
    last_snapshot_at: Option<u64>,
    last_backup_at: Option<u64>,
    replay_estimate: ReplayEstimate,
}

#[derive(Serialize, JsonSchema)]
struct ReplayEstimate {
    bytes: u64,
    ms: u64,
    measured: bool,
}

/// `applied_seq` is the last LSN in the index, `os_seq` the last that survives a killed process, `durable_seq` the last that
/// survives a power failure. LSNs are strings, because a double may not hold them.
pub(crate) async fn durability(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (stats, restart) = (app.node.storage().reported_stats(), app.node.restart());
    Ok(json_reply(Durability {
        fsync: app.node.storage().settings().fsync.as_str(),
        applied_seq: stats.appended.to_string(),
        os_seq: stats.written.to_string(),
        durable_seq: stats.durable.to_string(),
        unsynced_bytes: stats.unsynced_bytes,
        last_snapshot_seq: stats.last_checkpoint.map(|lsn| lsn.to_string()),
        last_snapshot_at: stats.last_checkpoint_at.map(|at| at.0),
        last_backup_at: app.node.monitor().last_backup().map(|at| at.0),
        replay_estimate: ReplayEstimate {
            bytes: restart.bytes(),
            ms: restart.took.as_millis() as u64,
            measured: restart.measured,
        },
    }))
}
