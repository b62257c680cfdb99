//! Turns errors into replies: the only place that knows status codes.
//!
//! A handler returns a [`Failure`]. It becomes a reply without a body that carries the error in its extensions. Then the layer
//! `envelope` writes the body in the format of the route: problem+json (RFC 9457), or the `{"status":"error",…}` of the compatible
//! endpoints.

use axum::{
    body::Body,
    http::{HeaderValue, Method, StatusCode, Uri, header},
    response::{IntoResponse, Response},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{json::to_json, representation};
use crate::{
    error::{Code, Error},
    name,
};

/// An error as the result of a handler.
#[derive(Clone, Debug)]
pub(crate) struct Failure(pub(crate) Error);

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = status(self.0.code());
        response.extensions_mut().insert(self);
        response
    }
}

/// The error for a path without a route.
pub(crate) fn no_route(uri: &Uri) -> Failure {
    Failure(Error::new(Code::RouteNotFound, format!("there is no such route, path={}", uri.path())))
}

/// The error for a method that the route does not have.
pub(crate) fn no_method(method: &Method) -> Failure {
    let what = format!("the route does not have this method, method={method}");
    Failure(Error::new(Code::MethodNotAllowed, what))
}

/// The format of an error body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// `application/problem+json`.
    Problem,
    /// `{"status":"error","message":…,"code":…}`.
    Compat,
    /// No body: `grpc` makes a status of the error.
    Grpc,
}

/// An error (RFC 9457).
#[derive(Serialize, JsonSchema)]
#[schemars(extend("required" = ["type", "title", "status", "detail", "code"]))]
pub(crate) struct Problem<'a> {
    r#type: String,
    title: &'a str,
    #[schemars(with = "i32")]
    status: u16,
    detail: &'a str,
    instance: &'a str,
    code: &'a str,
}

/// An error. After 503 with a `code` nothing was written; after 504, or a 5xx without a `code`, a write may have happened.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct CompatError<'a> {
    #[schemars(extend("const" = "error"))]
    status: &'a str,
    message: &'a str,
    code: &'a str,
}

/// Adds the body and the headers of an error to its reply.
pub(crate) fn render(response: &mut Response, error: &Error, dialect: Dialect, id: &str) {
    let code = error.code();
    // For the metrics and the log of requests.
    response.extensions_mut().insert(code);
    let (media_type, body) = match dialect {
        Dialect::Grpc => return drop(response.extensions_mut().insert(Failure(error.clone()))),
        Dialect::Compat => (
            "application/json",
            to_json(&CompatError { status: "error", message: error.detail(), code: code.as_str() }),
        ),
        Dialect::Problem => (
            "application/problem+json",
            to_json(&Problem {
                r#type: format!("/problems/{}", code.as_str()),
                title: code.title(),
                status: status(code).as_u16(),
                detail: error.detail(),
                instance: id,
                code: code.as_str(),
            }),
        ),
    };
    *response.body_mut() = Body::from(body);
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(version) = error.current() {
        map.insert(header::ETAG, representation::etag(version, None));
    }
    if code == Code::Unauthenticated {
        map.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(name::BEARER));
    }
    if let Some(seconds) = retry_after(code) {
        map.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    if ends_connection(code) {
        map.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}

pub(crate) fn status(code: Code) -> StatusCode {
    match code {
        Code::InvalidKey
        | Code::InvalidTtl
        | Code::InvalidArgument
        | Code::InvalidConsistencyLevel
        | Code::MalformedRequest => StatusCode::BAD_REQUEST,
        Code::CrossSiteWrite | Code::HostNotAllowed | Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::KeyNotFound | Code::ExportNotFound | Code::RouteNotFound => StatusCode::NOT_FOUND,
        Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
        Code::NotAcceptable => StatusCode::NOT_ACCEPTABLE,
        Code::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
        Code::SnapshotRunning
        | Code::LostWrite
        | Code::Fork
        | Code::NoMember
        | Code::WrongType
        | Code::Importing
        | Code::NeedsUpgrade => StatusCode::CONFLICT,
        Code::TooOld => StatusCode::GONE,
        Code::Misdirected => StatusCode::MISDIRECTED_REQUEST,
        Code::NoPeer | Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::RateLimited => StatusCode::TOO_MANY_REQUESTS,
        Code::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
        Code::KeyTooLarge | Code::ValueTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::UnsupportedEncoding => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        Code::CorruptExport => StatusCode::UNPROCESSABLE_ENTITY,
        Code::WalWriteFailed
        | Code::Overloaded
        | Code::Recovering
        | Code::ReadOnly
        | Code::Behind
        | Code::Moving
        | Code::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        Code::StorageFull | Code::CacheFull | Code::CacheTooSmall => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn retry_after(code: Code) -> Option<u16> {
    match code {
        Code::Overloaded
        | Code::Recovering
        | Code::Behind
        | Code::Moving
        | Code::ReadOnly
        | Code::RateLimited => Some(1),
        Code::ShuttingDown => Some(5),
        _ => None,
    }
}

/// Whether the connection must close: the end of the request is uncertain or overdue, or the next request has to reach the
/// server that takes over after recovery. `server::unread` decides about a body that is merely unread.
fn ends_connection(code: Code) -> bool {
    matches!(code, Code::Recovering | Code::MalformedRequest | Code::RequestTimeout)
}
