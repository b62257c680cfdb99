//! Counts each request, and logs one line for a slow one, or for every one with `--log-requests`.
//!
//! A line has the route but never the key or the query: both are user data, and other people read the log.
//!
//! The logged duration ends when the reply begins. A request whose connection ends before that is logged without a status.

use std::{net::IpAddr, sync::Arc, time::Duration};

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Uri},
    response::Response,
};
use futures_util::TryFutureExt;
use http_body::Body;
use tokio::time::Instant;

use super::{Next, Reply, Scope, caller::Caller, envelope::Edge};
use crate::{
    error::Code,
    http::{endpoint::Timeout, message::headers::REQUEST_ID},
};

/// W3C Trace Context. A replica passes it on to its primary, as it does with all headers that concern more than one
/// connection.
pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

pub(crate) fn observe<S: Next>(
    scope: &Arc<Scope<Edge>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    let mut entry = Entry {
        scope: scope.clone(),
        client: Caller::of(&request).address,
        method: request.method().clone(),
        uri: request.uri().clone(),
        trace: trace_id(request.headers()),
        bytes_in: request.body().size_hint().exact(),
        begun: Instant::now(),
        is_over: false,
    };
    next.call(request).inspect_ok(move |response| entry.end(response))
}

/// The facts about a request that are known before its reply.
struct Entry {
    scope: Arc<Scope<Edge>>,
    client: IpAddr,
    method: Method,
    uri: Uri,
    trace: Option<HeaderValue>,
    /// `None`: the length of the body is not known in advance.
    bytes_in: Option<u64>,
    begun: Instant,
    is_over: bool,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if !self.is_over {
            // The connection ended before there was a reply.
            self.log(None, self.begun.elapsed());
        }
    }
}

impl Entry {
    fn end(&mut self, response: &Response) {
        self.is_over = true;
        let (endpoint, took) = (&self.scope.endpoint, self.begun.elapsed());
        if let Some((node, requests)) = &self.scope.state.served {
            requests.add(
                endpoint.row,
                response.status().as_u16(),
                response.extensions().get().copied(),
                took,
            );
            let slow_log = &node.traffic().slow_log;
            if endpoint.policy.timeout == Timeout::Request && slow_log.is_slow(took) {
                // For admins, so with the key, but without the query, which can hold a value.
                let words = [self.method.as_str(), self.uri.path()].map(str::as_bytes);
                slow_log.add(
                    node.storage().now().0 / 1000,
                    took,
                    words.into_iter(),
                    self.client.to_string(),
                    String::new(),
                );
            }
        }
        self.log(Some(response), took);
    }

    fn log(&self, response: Option<&Response>, took: Duration) {
        let edge = &self.scope.state;
        let is_slow = edge.log_slow.is_some_and(|slow| took >= slow);
        if !is_slow && !edge.log_requests {
            return;
        }
        let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
        let id = response.and_then(|response| response.headers().get(REQUEST_ID)).map(text);
        let code =
            response.and_then(|response| response.extensions().get::<Code>()).map(|code| code.as_str());
        let message = match (response, is_slow) {
            (Some(_), false) => "request",
            (Some(_), true) => "slow request",
            (None, _) => "request without a reply: its connection has ended",
        };
        tracing::info!(
            method = method_name(&self.method),
            route = self.scope.endpoint.path,
            status = response.map(|response| response.status().as_u16()),
            code,
            micros = took.as_micros() as u64,
            bytes_in = self.bytes_in,
            bytes_out = response.and_then(|response| response.body().size_hint().exact()),
            request_id = id,
            client = %self.client,
            trace_id = self.trace.as_ref().map(text),
            "{message}"
        );
    }
}

/// A client can send any word as a method, so the log names only known ones.
fn method_name(method: &Method) -> &str {
    let known = [
        Method::GET,
        Method::HEAD,
        Method::PUT,
        Method::POST,
        Method::DELETE,
        Method::PATCH,
        Method::OPTIONS,
    ];
    if known.contains(method) { method.as_str() } else { "other" }
}

/// The trace ID of a request; `None` if the header is missing or malformed.
fn trace_id(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut parents = headers.get_all(TRACEPARENT).iter();
    let (parent, None) = (parents.next()?.as_bytes(), parents.next()) else { return None };
    let id = trace_id_of(parent)?;
    HeaderValue::from_bytes(id).ok()
}

/// `<version>-<trace id>-<parent id>-<flags>` in lower-case hexadecimal digits. Later versions may add parts.
fn trace_id_of(parent: &[u8]) -> Option<&[u8]> {
    let mut parts = parent.split(|b| *b == b'-');
    let mut part = |len: usize| {
        let is_hex = |b: &u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
        parts.next().filter(|part| part.len() == len && part.iter().all(is_hex))
    };
    let (version, trace, parent, _flags) = (part(2)?, part(32)?, part(16)?, part(2)?);
    let is_zero = |id: &[u8]| id.iter().all(|b| *b == b'0');
    let is_whole = version != b"00" || parts.next().is_none();
    (version != b"ff" && is_whole && !is_zero(trace) && !is_zero(parent)).then_some(trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn a_trace_is_taken_from_a_valid_traceparent_and_from_no_other() {
        let of =
            |text: String| trace_id_of(text.as_bytes()).map(|id| String::from_utf8(id.to_vec()).unwrap());
        for valid in
            [format!("00-{TRACE}-00f067aa0ba902b7-01"), format!("01-{TRACE}-00f067aa0ba902b7-01-more")]
        {
            assert_eq!(of(valid.clone()).as_deref(), Some(TRACE), "{valid}");
        }
        for wrong in [
            String::new(),
            TRACE.to_owned(),
            format!("00-{TRACE}-00f067aa0ba902b7"),
            format!("00-{TRACE}-00f067aa0ba902b7-01-more"),
            format!("ff-{TRACE}-00f067aa0ba902b7-01"),
            format!("00-{}-00f067aa0ba902b7-01", TRACE.to_uppercase()),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{TRACE}-{}-01", "0".repeat(16)),
            format!("00-{TRACE}-00f067aa0ba902b7-0\n"),
        ] {
            assert_eq!(of(wrong.clone()), None, "{wrong}");
        }
    }

    #[test]
    fn two_parents_are_none() {
        let parent = HeaderValue::try_from(format!("00-{TRACE}-00f067aa0ba902b7-01")).unwrap();
        let mut headers = HeaderMap::new();
        headers.append(TRACEPARENT, parent.clone());
        assert_eq!(trace_id(&headers).unwrap(), TRACE);
        headers.append(TRACEPARENT, parent);
        assert_eq!(trace_id(&headers), None);
    }
}
