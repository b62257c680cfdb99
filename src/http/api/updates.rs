//! `PATCH /v1/keys/{key}` changes a TTL, and `POST /v1/incr/{key}` adds to a counter.

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::Response,
};

use super::{
    conditional,
    values::{Named, expiry, put_reply},
};
use crate::{
    error::{Code, Error},
    http::{
        App, Shared,
        message::{error::Result, headers, reply},
    },
    node::Condition,
    service::{
        call::{TEXT, UNCONDITIONAL},
        local::Pending,
    },
};

pub(crate) async fn touch(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let (query, named) = Named::of(&request, &["db", "ttl", "expires_at"])?;
    if query.bytes("ttl").or(query.bytes("expires_at")).is_none() {
        return Err(Error::invalid("the query needs ttl or expires_at; ttl=none removes the TTL").into());
    }
    let (parts, mut versions) = (without_body(&app, request).await?, Vec::new());
    let (condition, level) =
        (conditional::of_write(&parts.headers, &mut versions)?, headers::durability(&parts.headers)?);
    let written = app.node.touch(named.key(), expiry(&query, &app.node)?, condition, level).await?;
    Ok(put_reply(&app, reply(StatusCode::NO_CONTENT, Body::empty()), &written))
}

pub(crate) async fn increment(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let (query, named) = Named::of(&request, &["db", "by", "ttl", "expires_at"])?;
    let by = query
        .text("by")?
        .map_or(Ok(1), str::parse)
        .map_err(|_| Error::invalid("by must be an integer of 64 bits"))?;
    let parts = without_body(&app, request).await?;
    if conditional::of_write(&parts.headers, &mut Vec::new())? != Condition::Always {
        return Err(Error::invalid(UNCONDITIONAL).into());
    }
    let (expiry, level) = (expiry(&query, &app.node)?, headers::durability(&parts.headers)?);
    let (value, written) = app.node.increment(named.key(), by, expiry, level).await?;
    let mut response = reply(StatusCode::OK, Body::from(value.to_string()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
    Ok(put_reply(&app, response, &written))
}

/// Refuses a request with a body. If the body were ignored, `curl -d 5` would add 1.
async fn without_body(app: &App, request: Request) -> Result<Parts> {
    let (parts, body) = request.into_parts();
    match app.bodies.read(&parts, body, 0, app.settings.body_deadline).await {
        Ok(_) => Ok(parts),
        Err(error) if error.code() == Code::ValueTooLarge => {
            Err(Error::invalid("this request takes no body: its arguments are in the query").into())
        }
        Err(error) => Err(error.into()),
    }
}
