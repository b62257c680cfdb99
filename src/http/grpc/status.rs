//! The status of a call. It is in the trailers of the reply, or in its headers if there is no message.

use std::sync::Arc;

use axum::{
    extract::Request,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
};
use futures_util::TryFutureExt;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::{
    error::{Code, Error},
    http::{
        layers::{Next, Reply, Scope},
        message::error::Failure,
    },
    name,
};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
const CODE: HeaderName = HeaderName::from_static(name::header::CODE);
const VERSION: HeaderName = HeaderName::from_static(name::header::VERSION);
/// The characters that a status message escapes, in addition to all non-ASCII ones.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The outermost layer: turns a reply into a gRPC reply, and its error into a status.
pub(super) fn translate<S: Next>(
    _: &Arc<Scope<()>>,
    request: Request,
    next: &mut S,
) -> impl Future<Output = Reply> + use<S> {
    next.call(request).map_ok(|mut response| {
        if let Some(Failure(error)) = response.extensions_mut().remove() {
            response.headers_mut().extend(failed(&error));
        }
        *response.status_mut() = StatusCode::OK;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    })
}

pub(super) fn ok() -> HeaderMap {
    HeaderMap::from_iter([(STATUS, HeaderValue::from_static("0"))])
}

/// The status when the client's own deadline has passed, which is not a server error.
pub(super) fn expired() -> HeaderMap {
    let mut map = failed(&Error::new(
        Code::OutcomeUnknown,
        "the deadline of the call has passed; a write may still take effect",
    ));
    map.insert(CODE, HeaderValue::from_static("deadline-exceeded"));
    map
}

/// The status of an error, with its name.
pub(super) fn failed(error: &Error) -> HeaderMap {
    let message = HeaderValue::try_from(utf8_percent_encode(error.detail(), ESCAPED).to_string());
    let mut map = HeaderMap::from_iter([
        (STATUS, HeaderValue::from(number(error.code()))),
        (MESSAGE, message.expect("only visible ASCII is left")),
        (CODE, HeaderValue::from_static(error.code().as_str())),
    ]);
    map.extend(error.current().map(|version| (VERSION, HeaderValue::from(version))));
    if error.code() == Code::UnsupportedEncoding {
        map.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    }
    map
}

/// The number of the status.
pub(super) fn number(code: Code) -> i32 {
    match code {
        Code::InvalidKey
        | Code::InvalidTtl
        | Code::InvalidArgument
        | Code::InvalidConsistencyLevel
        | Code::MalformedRequest
        | Code::KeyTooLarge
        | Code::ValueTooLarge => 3, // INVALID_ARGUMENT
        Code::OutcomeUnknown => 4,                     // DEADLINE_EXCEEDED
        Code::KeyNotFound | Code::ExportNotFound => 5, // NOT_FOUND
        Code::CrossSiteWrite | Code::HostNotAllowed | Code::PermissionDenied => 7, // PERMISSION_DENIED
        Code::RateLimited | Code::StorageFull | Code::CacheFull | Code::CacheTooSmall => 8, // RESOURCE_EXHAUSTED
        Code::PreconditionFailed
        | Code::WrongType
        | Code::Importing
        | Code::LostWrite
        | Code::Misdirected
        | Code::NoMember => 9, // FAILED_PRECONDITION
        Code::TooOld => 11,                                                                 // OUT_OF_RANGE
        Code::RouteNotFound | Code::MethodNotAllowed | Code::UnsupportedEncoding => 12,     // UNIMPLEMENTED
        Code::WalWriteFailed
        | Code::Overloaded
        | Code::Recovering
        | Code::RequestTimeout
        | Code::ReadOnly
        | Code::Behind
        | Code::Moving
        | Code::ShuttingDown => 14, // UNAVAILABLE
        Code::CorruptRecord => 15,                                                          // DATA_LOSS
        Code::NoPeer | Code::Unauthenticated => 16,                                         // UNAUTHENTICATED
        _ => 13,                                                                            // INTERNAL
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_carries_any_text() {
        let map = failed(&Error::new(Code::KeyNotFound, "100 % für\n\"a\"\x7f"));
        assert_eq!([&map[STATUS], &map[MESSAGE]], ["5", "100 %25 f%C3%BCr%0A\"a\"%7F"]);
    }
}
