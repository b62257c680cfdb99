//! `POST /v1/snapshots`: takes a snapshot now.
//!
//! Reads and writes continue meanwhile. The snapshot is completed even if the client disconnects.

use axum::{
    extract::{Request, State},
    http::StatusCode,
    response::Response,
};
use serde_json::json;

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::error::Error,
};

/// 201 when the snapshot is durable and verified, and the log before it is pruned; 409 while another one is being taken.
pub(crate) async fn create(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["wait"])?;
    if query.text("wait")?.is_some_and(|wait| wait != "true") {
        return Err(
            Error::invalid("wait can only be true: the reply comes when the snapshot is complete").into()
        );
    }
    let report = app.node.snapshot().await?;
    let mut response = json_reply(json!({
        "begin": report.begin.to_string(),
        "end": report.end.to_string(),
        "entries": report.entries,
        "bytes": report.bytes,
        "pruned_segments": report.pruned_segments,
        "took_ms": report.took.as_millis() as u64,
    }));
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}
