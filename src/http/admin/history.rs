//! `GET /v1/history` and `GET /v1/slow`: recent load and slow requests, for the dashboard.

use std::sync::atomic::Ordering;

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde_json::{Map, Value, json};

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::traffic::{FIELDS, History, Slow},
};

/// Maximum number of slow requests in a reply.
const SLOW_MAX: usize = 50;

pub(crate) async fn history(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (samples, end) = app.node.traffic().history.read();
    let series = FIELDS.iter().enumerate().map(|(at, name)| {
        let values: Vec<Value> = samples.iter().map(|sample| sample[at].into()).collect();
        ((*name).to_owned(), Value::Array(values))
    });
    Ok(json_reply(json!({
        "every_ms": History::EVERY.as_millis() as u64,
        "end": end.map(|end| end.0),
        "series": series.collect::<Map<_, _>>(),
    })))
}

pub(crate) async fn slow(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let log = &app.node.traffic().slow_log;
    let shown = |slow: Slow| {
        let command: Vec<String> = slow
            .args
            .iter()
            .map(|arg| str::from_utf8(arg).map_or_else(|_| arg.escape_ascii().to_string(), str::to_owned))
            .collect();
        json!({ "at": slow.at_secs, "us": slow.micros, "command": command, "client": slow.client })
    };
    Ok(json_reply(json!({
        "slower_than_us": u64::try_from(log.from_micros.load(Ordering::Relaxed)).ok(),
        "requests": log.newest(SLOW_MAX).into_iter().map(shown).collect::<Vec<_>>(),
    })))
}
