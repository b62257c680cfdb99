//! The state of the server: `/`, `/health`, and the manual of its Redis port.

use axum::{
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use serde_json::json;

use crate::{
    http::{
        Shared,
        message::{error::Result, json::json_reply, query::Query, text},
        ui,
    },
    name,
    node::{Status, role_name},
    replies::node::{AnyVerdict, Check, Health, status_name},
};

pub(crate) async fn root(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let accepts = request.headers().get(header::ACCEPT).map_or(b"" as &[u8], HeaderValue::as_bytes);
    if accepts.starts_with(b"text/html") {
        return Ok(ui::redirect("ui"));
    }
    Ok(text(format!(
        "{} {}\nstatus: {}\nitems: {}\n\ncurl -X PUT -d hello '/v1/keys/greeting?ttl=1h'\ncurl '/v1/keys/greeting'\n\n\
         What the Redis port supports: {}\n",
        name::PRODUCT,
        name::VERSION,
        status_name(app.node.monitor().health().status),
        app.node.storage().stats().items,
        name::REDIS_MANUAL_PATH,
    )))
}

/// The commands of this build. Errors of the Redis port name the address of this page.
pub(crate) async fn redis_manual(State(app): Shared) -> Response {
    match app.node.redis_manual.get() {
        Some(render) => text(render()),
        None => text("This program serves no Redis port. COMPAT.md in the sources lists the commands.\n"),
    }
}

/// Replies with 200 for `ok` and `warn`, 503 for `fail`.
pub(crate) async fn health(State(app): Shared, request: Request) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    let health = app.node.monitor().health();
    let checks = health.checks.iter().map(|(name, status, text)| {
        ((*name).to_owned(), json!(Check { status: status_name(*status).to_owned(), output: text.clone() }))
    });
    let report = Health {
        status: status_name(health.status).to_owned(),
        verdict: Some(AnyVerdict::Known(app.node.monitor().verdict_with(&health))),
        node_id: app.node.log().name(),
        role: role_name(app.node.log().role()).to_owned(),
        uptime_seconds: app.node.uptime().as_secs(),
        version: name::VERSION.to_owned(),
        checks: Some(checks.collect()),
    };
    let mut response = json_reply(report);
    if health.status == Status::Fail {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(response)
}
