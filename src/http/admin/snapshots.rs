//! `POST /v1/snapshots`: takes a snapshot now.
//!
//! Reads and writes continue meanwhile. The snapshot is completed even if the client disconnects.

use axum::{
    extract::{Request, State},
    http::StatusCode,
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    error::Error,
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
};

/// The verified snapshot.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Snapshot {
    begin: String,
    end: String,
    entries: u64,
    bytes: u64,
    pruned_segments: u64,
    took_ms: u64,
}

/// 201 when the snapshot is durable and verified, and the log before it is pruned; 409 while another one is being taken.
pub(crate) async fn create(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["wait"])?;
    if query.text("wait")?.is_some_and(|wait| wait != "true") {
        return Err(
            Error::invalid("wait can only be true: the reply comes when the snapshot is complete").into()
        );
    }
    let report = app.node.snapshot().await?;
    let mut response = json_reply(Snapshot {
        begin: report.begin.to_string(),
        end: report.end.to_string(),
        entries: report.entries,
        bytes: report.bytes,
        pruned_segments: report.pruned_segments,
        took_ms: report.took.as_millis() as u64,
    });
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}
