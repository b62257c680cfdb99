//! `GET /v1/history` and `GET /v1/slow`: recent load and slow requests, for the dashboard.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query},
    },
    node::traffic::{FIELDS, History, Slow},
};

/// Maximum number of slow requests in a reply.
const SLOW_MAX: usize = 50;

/// Each series by its name, oldest sample first.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "History")]
pub(crate) struct Series {
    every_ms: u64,
    end: Option<u64>,
    #[schemars(with = "BTreeMap<String, Vec<Option<u64>>>")]
    series: Map<String, Value>,
}

/// The slow requests, newest first.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SlowRequests {
    slower_than_us: Option<u64>,
    requests: Vec<SlowRequest>,
}

#[derive(Serialize, JsonSchema)]
struct SlowRequest {
    at: u64,
    us: u64,
    command: Vec<String>,
    client: String,
}

pub(crate) async fn history(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let (samples, end) = app.node.traffic().history.read();
    let series = FIELDS.iter().enumerate().map(|(at, name)| {
        let values: Vec<Value> = samples.iter().map(|sample| sample[at].into()).collect();
        ((*name).to_owned(), Value::Array(values))
    });
    Ok(json_reply(Series {
        every_ms: History::EVERY.as_millis() as u64,
        end: end.map(|end| end.0),
        series: series.collect(),
    }))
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
        SlowRequest { at: slow.at_secs, us: slow.micros, command, client: slow.client }
    };
    Ok(json_reply(SlowRequests {
        slower_than_us: u64::try_from(log.from_micros.load(Ordering::Relaxed)).ok(),
        requests: log.newest(SLOW_MAX).into_iter().map(shown).collect(),
    }))
}
