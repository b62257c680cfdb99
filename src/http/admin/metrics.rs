//! `GET /metrics` and `GET /metrics/json`: the list of all metrics, for monitoring.

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query, reply},
    },
    metrics,
};

pub(crate) async fn text(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let mut response = reply(StatusCode::OK, Body::from(metrics::text(&app.node)));
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static(metrics::TEXT_TYPE));
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

pub(crate) async fn json(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(metrics::json(&app.node)))
}
