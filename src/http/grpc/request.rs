//! Reads the message of a call, and the durability and consistency levels in it.
//!
//! The layers have checked the client before, so one without a key cannot make the server read a large message.

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderName, header},
};
use bytes::Bytes;
use http_body::SizeHint;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::{
    messages,
    wire::{HEAD_LEN, frame_len, only_message},
};
use crate::{
    error::{Code, Error, Result},
    http::{
        App,
        layers::{caller::API_KEY, observe::TRACEPARENT},
        message::{body::Peeked, headers::REQUEST_ID},
    },
    node::Level,
    service::call::{self, Call, Consistency},
};

/// Metadata that goes with a call to another node.
const FORWARDED: [HeaderName; 5] =
    [header::AUTHORIZATION, API_KEY, REQUEST_ID, TRACEPARENT, HeaderName::from_static("tracestate")];

/// Reads the one message of a call. It keeps its share of the budget as long as any part of it lives.
pub(super) async fn read(app: &App, request: Request, len_max: u64) -> Result<(Call, Bytes)> {
    let ((mut parts, body), within) = (request.into_parts(), app.settings.body_deadline);
    let give_up = Instant::now() + within;
    // Clients send no `Content-Length`, and without a length the memory for a large message could not be reserved.
    let mut body = Peeked::read(body, HEAD_LEN, within).await;
    body.len = frame_len(&body.first)?.map(SizeHint::with_exact).unwrap_or_default();
    let left = give_up.saturating_duration_since(Instant::now());
    let message = app.bodies.read(&parts, Body::new(body), len_max, left).await?.again(&mut parts.extensions);
    let headers =
        FORWARDED.into_iter().filter_map(|name| Some((name.clone(), parts.headers.remove(name)?))).collect();
    Ok((
        Call {
            pass: parts.extensions.remove(),
            admission: parts.extensions.remove(),
            headers,
            ..Call::default()
        },
        only_message(message)?,
    ))
}

/// A place for a stream that needs no key.
pub(super) fn open_stream(app: &App) -> Result<OwnedSemaphorePermit> {
    let permit = app.open_streams.clone().try_acquire_owned();
    permit.map_err(|_| Error::new(Code::Overloaded, "too many streams of health and reflection are open"))
}

/// Adds the database and the levels in a message to its call.
pub(super) fn with_options(call: Call, database: u32, durability: i32, consistency: i32) -> Result<Call> {
    let durability = match messages::Durability::try_from(durability) {
        Ok(messages::Durability::Unspecified) => None,
        Ok(messages::Durability::Memory) => Some(Level::Memory),
        Ok(messages::Durability::Os) => Some(Level::Os),
        Ok(messages::Durability::Disk) => Some(Level::Disk),
        Err(_) => {
            return Err(Error::invalid(format!("durability must be a value of the enum, got={durability}")));
        }
    };
    let consistency = match messages::Consistency::try_from(consistency) {
        Ok(messages::Consistency::Unspecified) => None,
        Ok(messages::Consistency::One) => Some(Consistency::One),
        Ok(messages::Consistency::Quorum) => Some(Consistency::Quorum),
        Ok(messages::Consistency::All) => Some(Consistency::All),
        Err(_) => {
            let what = format!("consistency must be a value of the enum, got={consistency}");
            return Err(Error::new(Code::InvalidConsistencyLevel, what));
        }
    };
    Ok(Call { database: call::database(Some(database))?, durability, consistency, ..call })
}
