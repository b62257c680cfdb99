//! Connections that leave HTTP for another protocol (`Upgrade`, RFC 9110, section 7.8).

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use hyper::upgrade::Upgraded;

use crate::{
    error::{Error, Result},
    http::message::reply,
};

/// Checks that the client offers `protocol`. A newer release may offer several, and uses the one in the reply.
///
/// # Errors
/// `InvalidArgument` if it does not.
pub(crate) fn check(request: &Request, protocol: &str) -> Result<()> {
    let asked = request.headers().get(header::UPGRADE).and_then(|asked| asked.to_str().ok());
    match asked.is_some_and(|asked| asked.split(',').any(|one| one.trim() == protocol)) {
        true => Ok(()),
        false => Err(Error::invalid(format!("this route needs the header upgrade: {protocol}"))),
    }
}

/// Confirms the upgrade, and then passes the connection to `serve`. That runs in the thread that accepted the connection, so it
/// must hand the connection to another thread (`guarded::take_over`).
pub(crate) fn switch(
    request: &mut Request,
    protocol: &'static str,
    serve: impl FnOnce(Upgraded) + Send + 'static,
) -> Response {
    let upgraded = hyper::upgrade::on(request);
    tokio::spawn(async move {
        match upgraded.await {
            Ok(io) => serve(io),
            Err(error) => tracing::debug!("a node disconnected before its upgrade was complete: {error}"),
        }
    });
    let mut response = reply(StatusCode::SWITCHING_PROTOCOLS, Body::empty());
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(protocol));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    response
}
