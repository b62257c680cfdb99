//! The parts of requests and replies, each with its translation. Nothing here knows a route.

pub(super) mod body;
pub(super) mod error;
pub(super) mod headers;
pub(super) mod json;
pub(super) mod query;
pub(super) mod representation;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};

use crate::service::call::TEXT;

/// Number of headers that a reply with a value usually has.
const HEADERS_USUAL: usize = 12;

pub(crate) fn reply(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    // The headers of a value fit, so the map does not grow.
    response.headers_mut().reserve(HEADERS_USUAL);
    response
}

pub(crate) fn text(body: impl Into<Body>) -> Response {
    let mut response = reply(StatusCode::OK, body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
    response
}
