//! `GET /v1/durability`: what a crash now would lose, and how long the restart would take.

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde_json::json;

use crate::http::{
    Shared,
    message::{error::Result, json::json_reply, query::Query},
};

/// `applied_seq` is the last LSN in the index, `os_seq` the last that survives a killed process, `durable_seq` the last that
/// survives a power failure. LSNs are strings, because a double may not hold them.
pub(crate) async fn durability(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (stats, restart) = (app.node.storage().reported_stats(), app.node.restart());
    Ok(json_reply(json!({
        "fsync": app.node.settings().fsync,
        "applied_seq": stats.appended.to_string(),
        "os_seq": stats.written.to_string(),
        "durable_seq": stats.durable.to_string(),
        "unsynced_bytes": stats.unsynced_bytes,
        "last_snapshot_seq": stats.last_checkpoint.map(|lsn| lsn.to_string()),
        "last_snapshot_at": stats.last_checkpoint_at.map(|at| at.0),
        "last_backup_at": app.node.monitor().last_backup().map(|at| at.0),
        "replay_estimate": {
            "bytes": restart.bytes(),
            "ms": restart.took.as_millis() as u64,
            "measured": restart.measured,
        },
    })))
}
