//! What all calls share: their message, their levels and their deadline.
//!
//! The layers have checked the client before, so one without a key cannot make the server read a large message.

use std::{future::pending, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderMap, HeaderName, header},
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream::try_unfold};
use http_body::SizeHint;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep_until},
};

use super::{
    messages,
    wire::{HEAD_LEN, frame_len, only_message},
};
use crate::{
    http::{
        App,
        layers::{access_log::TRACEPARENT, caller::API_KEY},
        message::{body::Peeked, headers::REQUEST_ID},
    },
    node::{
        Level,
        error::{Code, Error, Result},
    },
    service::call::{Call, Consistency},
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
    Ok((Call { pass: parts.extensions.remove(), headers, ..Call::default() }, only_message(message)?))
}

/// A place for a stream that needs no key.
pub(super) fn open_stream(app: &App) -> Result<OwnedSemaphorePermit> {
    let permit = app.open_streams.clone().try_acquire_owned();
    permit.map_err(|_| Error::new(Code::Overloaded, "too many streams of health and reflection are open"))
}

/// Adds the levels in a message to its call.
pub(super) fn with_levels(call: Call, durability: i32, consistency: i32) -> Result<Call> {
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
    Ok(Call { durability, consistency, ..call })
}

/// When the client gives up a call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline(Option<Instant>);

impl Deadline {
    /// # Errors
    /// `InvalidArgument` for a malformed `grpc-timeout`.
    pub(super) fn of(request: &HeaderMap) -> Result<Deadline> {
        let Some(text) = request.get("grpc-timeout") else { return Ok(Deadline(None)) };
        let wrong =
            || Error::invalid(format!("grpc-timeout must be up to 8 digits and a unit, got={text:?}"));
        Ok(Deadline(
            Instant::now().checked_add(text.to_str().ok().and_then(parse_timeout).ok_or_else(wrong)?),
        ))
    }

    /// Stops the work when the deadline has passed, and does not begin it after that.
    pub(super) async fn run<T>(self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let passed = async {
            match self.0 {
                Some(at) if at > Instant::now() => sleep_until(at).await,
                Some(_) => {}
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = passed => Err(Error::new(Code::OutcomeUnknown, "the deadline of the call has passed; a write may still take effect")),
            done = work => done,
        }
    }

    /// The same for a stream.
    pub(super) fn limit<T>(self, items: impl Stream<Item = Result<T>>) -> impl Stream<Item = Result<T>> {
        try_unfold(Box::pin(items), move |mut items| async move {
            Ok(self.run(async { items.next().await.transpose() }).await?.map(|item| (item, items)))
        })
    }
}

fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let count: u64 =
        (digits.len() <= 8 && digits.bytes().all(|b| b.is_ascii_digit())).then(|| digits.parse().ok())??;
    match unit {
        "H" => Some(Duration::from_secs(3600 * count)),
        "M" => Some(Duration::from_secs(60 * count)),
        "S" => Some(Duration::from_secs(count)),
        "m" => Some(Duration::from_millis(count)),
        "u" => Some(Duration::from_micros(count)),
        "n" => Some(Duration::from_nanos(count)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_up_to_eight_digits_and_a_unit() {
        let millis = |text| parse_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(
            ["2H", "2M", "2S", "2m", "2000u", "99999999n"].map(millis),
            [7_200_000, 120_000, 2000, 2, 2, 99].map(Some)
        );
        assert_eq!(["", "S", "1", "1s", "+1S", "100000000n", "1é"].map(millis), [None; 7]);
    }
}
