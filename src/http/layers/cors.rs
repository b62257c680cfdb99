//! Pages of other origins that the operator allows to use the cache (`--cors-origin`).
//!
//! Before a request that is not simple, a browser sends a *preflight* request to ask for permission. It shows a reply to the
//! page only if the reply names the page's origin. See the Fetch standard, section "CORS protocol".

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header},
    response::Response,
};

/// How long a browser may cache the reply to a preflight.
const PREFLIGHT_LIVES_SECS: &str = "600";
const METHODS: &str = "GET, HEAD, PUT, POST, PATCH, DELETE";
const ASKED_HEADERS: HeaderName = header::ACCESS_CONTROL_REQUEST_HEADERS;
const ASKED_PRIVATE: HeaderName = HeaderName::from_static("access-control-request-private-network");
const ALLOWED_PRIVATE: HeaderName = HeaderName::from_static("access-control-allow-private-network");

/// The origins that are allowed.
#[derive(Debug)]
pub(crate) struct Cors(Vec<String>);

impl Cors {
    pub(crate) fn new(origins: &[String]) -> Cors {
        Cors(origins.to_vec())
    }

    /// The origin of the page that sends a request, if it is allowed.
    pub(crate) fn origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        if self.0.is_empty() {
            return None;
        }
        let origin = request.get(header::ORIGIN)?;
        let is_allowed =
            self.0.iter().any(|allowed| allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes()));
        is_allowed.then(|| origin.clone())
    }

    /// The reply to a preflight; `None` for any other request.
    pub(crate) fn preflight(method: &Method, request: &HeaderMap) -> Option<Response> {
        if method != Method::OPTIONS || !request.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
            return None;
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let map = response.headers_mut();
        map.insert(header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
        // A page of an allowed origin may send any header.
        if let Some(headers) = request.get(ASKED_HEADERS) {
            map.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers.clone());
        }
        if request.contains_key(ASKED_PRIVATE) {
            map.insert(ALLOWED_PRIVATE, HeaderValue::from_static("true"));
        }
        map.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static(PREFLIGHT_LIVES_SECS));
        Some(response)
    }
}

/// Lets the page of this origin read the reply and all its headers.
pub(crate) fn allow(reply: &mut HeaderMap, origin: HeaderValue) {
    let names: Vec<&str> = reply.keys().map(HeaderName::as_str).collect();
    let exposed = HeaderValue::try_from(names.join(", ")).expect("names of headers are a valid header");
    reply.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    reply.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    reply.append(header::VARY, HeaderValue::from_static("origin"));
}
