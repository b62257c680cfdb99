//! The parts of requests and replies, each with its translation. Nothing here knows a route.

pub(super) mod body;
pub(super) mod error;
pub(super) mod headers;
pub(super) mod json;
pub(super) mod pending;
pub(super) mod query;
pub(super) mod representation;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header, request::Parts},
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

/// A reply without a body, in the emptied maps of its request. hyper parses the next request into the same map of headers.
pub(crate) fn reply_reusing(mut request: Parts, status: StatusCode) -> Response {
    request.headers.clear();
    request.extensions.clear();
    let mut response = Response::default();
    *response.status_mut() = status;
    (*response.headers_mut(), *response.extensions_mut()) = (request.headers, request.extensions);
    response
}

pub(crate) fn text(body: impl Into<Body>) -> Response {
    let mut response = reply(StatusCode::OK, body.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
    response
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn a_reply_keeps_nothing_of_the_request_whose_maps_it_uses() {
        let request =
            Request::put("/").header("authorization", "Bearer k").header("cookie", "a").header("cookie", "b");
        let (parts, ()) = request.extension(1).body(()).unwrap().into_parts();
        let reply = reply_reusing(parts, StatusCode::CREATED);
        assert_eq!(
            (reply.status(), reply.headers().len(), reply.extensions().len()),
            (StatusCode::CREATED, 0, 0)
        );
    }
}
