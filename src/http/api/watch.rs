//! `GET /v1/watch`: the events of `service::watch` as server-sent events (WHATWG HTML, section 9.2).

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use futures_util::StreamExt;
use serde::Serialize;

use super::listing::prefix_of;
use crate::{
    error::{Error, Result as NodeResult},
    http::{
        Shared,
        message::{
            error::Result,
            headers,
            json::{KeyText, ValueText, to_json},
            query::Query,
            reply,
        },
    },
    name::header::NO_PAST_VALUES,
    node::changes::ChangePlace,
    service::{
        call::Call,
        event::{Event, EventKind, Subscription, parse_since},
    },
};

pub(crate) const MEDIA_TYPE: &str = "text/event-stream";
pub(crate) const PARAMETERS: [&str; 7] = ["db", "prefix", "prefix64", "since", "events", "values", "set"];
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// How long a client waits before it reconnects.
const RETRY: &str = "retry: 1000\n";

pub(crate) async fn watch(State(app): Shared, mut request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &PARAMETERS)?;
    let wanted = Subscription {
        prefix: prefix_of(&query)?,
        since: since_of(&request)?,
        kinds: kinds_of(query.text("events")?)?,
        values: query.flag("values")?,
        hides_past_values: request.headers().contains_key(NO_PAST_VALUES),
        set: set_of(&query)?,
    };
    let is_event_source = headers::accepts(request.headers(), MEDIA_TYPE);
    let call =
        Call { pass: request.extensions_mut().remove(), database: query.database()?, ..Call::default() };
    let (mut first, mut since) = (RETRY, wanted.since);
    let pieces = app.service.watch_here(&call, &wanted).await?.map(move |events| {
        let (mut piece, since) = (std::mem::take(&mut first).to_owned(), since.take());
        match events {
            Ok(events) => piece.extend(events.into_iter().map(|event| format_event(event, is_event_source))),
            Err(error) => piece.push_str(&end(&error, since)),
        }
        Ok::<_, !>(piece)
    });
    Ok(stream(Body::from_stream(pieces)))
}

/// The reply to an EventSource that has to try again later. It would give up at any status but 200.
pub(crate) fn try_again(error: &Error, since: Option<ChangePlace>) -> Response {
    stream(Body::from([RETRY, &end(error, since)].concat()))
}

/// The position at which a request resumes.
pub(crate) fn since_of(request: &Request) -> NodeResult<Option<ChangePlace>> {
    let query = Query::parse(request.uri().query(), &PARAMETERS)?;
    // An EventSource reconnects to the same URL, so the header is newer than the parameter.
    let last = headers::single(request.headers(), &LAST_EVENT_ID)?.filter(|id| !id.is_empty());
    last.or(query.text("since")?).map(parse_since).transpose()
}

/// The replica set that a request names.
pub(crate) fn set_of(query: &Query) -> NodeResult<Option<u16>> {
    let wrong = |_| Error::invalid("set must be the number of a replica set, as `cluster status` shows it");
    query.text("set")?.map(|number| number.parse().map_err(wrong)).transpose()
}

fn kinds_of(text: Option<&str>) -> NodeResult<Vec<EventKind>> {
    let Some(text) = text else { return Ok(EventKind::ALL.to_vec()) };
    let wrong = |name| {
        Error::invalid(format!(
            "events are {}, got={name:?}",
            EventKind::ALL.map(EventKind::as_str).join(",")
        ))
    };
    text.split(',').map(|name| EventKind::parse(name).ok_or_else(|| wrong(name))).collect()
}

fn stream(body: Body) -> Response {
    let mut response = reply(StatusCode::OK, body);
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Otherwise nginx holds the events back.
    map.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// The data of an event. It has only the fields of its kind, and some of those can be null.
#[derive(Serialize)]
struct EventData<'a> {
    #[serde(flatten)]
    key: Option<KeyText<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<Option<&'a str>>,
    #[serde(flatten)]
    value: Option<ValueText<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_before: Option<String>,
    at: u64,
}

#[derive(Serialize)]
struct EndData<'a> {
    code: &'a str,
    detail: &'a str,
}

/// The last event. If it is also the first, it repeats the client's position `since`: each stream begins with an empty last event id,
/// which an event without an id would publish.
fn end(error: &Error, since: Option<ChangePlace>) -> String {
    let id = since.map(|since| format!("id: {since}\n")).unwrap_or_default();
    format!(
        "{id}event: end\ndata: {}\n\n",
        to_json(&EndData { code: error.code().as_str(), detail: error.detail() })
    )
}

fn format_event(event: Event, is_event_source: bool) -> String {
    let id = event.position.map_or_else(|| ":".to_owned(), |position| format!("id: {position}"));
    let Some(kind) = event.kind else {
        // Some libraries ignore an id without data, and would reconnect without a position.
        return id + if is_event_source { "\nevent: position\ndata: {}\n\n" } else { "\n\n" };
    };
    let put = event.put.as_ref();
    let data = EventData {
        key: event.key.as_deref().map(KeyText::from),
        version: put.map(|put| put.version.to_string()),
        bytes: put.map(|put| put.len),
        expires_at: (put.is_some() || kind == EventKind::Touch).then_some(event.expires_at),
        content_type: put.map(|put| put.content_type.as_deref()),
        value: put.and_then(|put| put.value.as_deref()).map(ValueText::from),
        written_before: event.written_before.map(|lsn| lsn.to_string()),
        at: event.at,
    };
    format!("{id}\nevent: {}\ndata: {}\n\n", kind.as_str(), to_json(&data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_event_kind_is_named_in_the_error() {
        assert_eq!(kinds_of(Some("put,evict")).unwrap(), [EventKind::Put, EventKind::Evict]);
        assert_eq!(kinds_of(None).unwrap(), EventKind::ALL);
        assert!(kinds_of(Some("put,set")).unwrap_err().detail().contains("\"set\""));
    }
}
