//! `Watch`: each event becomes a message.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use futures_util::TryStreamExt;

use super::{
    deadline::Deadline,
    messages::{self, WatchRequest, WatchResponse},
    request::{read, with_options},
    wire::{SHORT_MAX, decode, framed, stream},
};
use crate::{
    error::{Error, Result},
    http::App,
    service::event::{Event, EventKind, PutEvent, Subscription, parse_since},
};

pub(super) async fn watch(app: Arc<App>, request: Request) -> Result<Response> {
    let deadline = Deadline::of(request.headers())?;
    let (call, message) = read(&app, request, SHORT_MAX).await?;
    let WatchRequest { prefix, since, events, values, set, database } = decode(message)?;
    let call = with_options(call, database, 0, 0)?;
    let kinds: Vec<_> = EventKind::ALL
        .into_iter()
        .filter(|kind| events.is_empty() || events.contains(&number_of(*kind)))
        .collect();
    if events.iter().any(|event| !kinds.iter().any(|kind| number_of(*kind) == *event)) {
        return Err(Error::invalid("each event must be a value of the enum, and not EVENT_UNSPECIFIED"));
    }
    let wanted = Subscription {
        prefix: prefix.into(),
        since: (!since.is_empty()).then(|| parse_since(&since)).transpose()?,
        kinds,
        values,
        hides_past_values: false,
        set: set
            .map(u16::try_from)
            .transpose()
            .map_err(|_| Error::invalid("set must be the number of a replica set"))?,
    };
    let frames = |events: Vec<Event>| {
        Vec::from_iter(events.into_iter().map(|event| framed(&event_message(event)))).concat().into()
    };
    Ok(stream(app.service.watch(&call, &wanted).await?.map_ok(frames), deadline))
}

fn number_of(kind: EventKind) -> i32 {
    i32::from(match kind {
        EventKind::Put => messages::Event::Put,
        EventKind::Touch => messages::Event::Touch,
        EventKind::Delete => messages::Event::Delete,
        EventKind::Expire => messages::Event::Expire,
        EventKind::Evict => messages::Event::Evict,
        EventKind::Flush => messages::Event::Flush,
    })
}

fn event_message(event: Event) -> WatchResponse {
    let PutEvent { version, content_type, len, value } = event.put.unwrap_or_default();
    WatchResponse {
        position: event.position.map(|position| position.to_string()).unwrap_or_default(),
        event: event.kind.map_or(0, number_of),
        at_ms: event.at,
        key: event.key.unwrap_or_default(),
        expires_at_ms: event.expires_at,
        version,
        content_type: content_type.unwrap_or_default(),
        bytes: len,
        value,
        written_before: event.written_before,
    }
}
