//! Runs an operation on another node. Nodes use the HTTP API for this, because every release speaks it.

use std::borrow::Cow;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header},
};
use bytes::Bytes;
use emberkeep_client::internal::events::{self, Decoder};
use futures_util::{StreamExt, stream::try_unfold};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    Service,
    call::{Action, Call, Found, Guard, JSON, Kind, Op, Outcome, Receipt, Seq, TEXT},
    event::{Event, EventKind, Events, PutEvent, Subscription},
    forward::Hop,
    reply::{field, incomplete, read},
};
use crate::{
    error::{Code, Error, KEY_SETTING, Result},
    name::header::{
        ACKS, CONSISTENCY, DURABILITY, EXPIRES_AT, MIN_SEQ, NO_PAST_VALUES, POSSIBLY_STALE, SEQ, STALENESS_MS,
    },
    node::{Condition, Expiry, Level, Put, level_name, store::page::Paging},
    text::{decode64, encode64},
};

/// Maximum length of an error, and of a result of a batch without its value.
const ERROR_LEN_MAX: u64 = 128 << 10;
const RESULT_LEN_MAX: u64 = 1000;

/// Method, target and body of a request, and its headers beside those of the call.
type Message = (Method, String, Bytes, Vec<(HeaderName, String)>);

impl Service {
    pub(super) async fn remote_get(
        &self,
        call: &Call,
        hop: Hop,
        key: &[u8],
        paging: &Paging,
    ) -> Result<Found> {
        let query = match (&paging.cursor, paging.limit) {
            (None, None) => String::new(),
            (None, Some(limit)) => format!("?limit={limit}"),
            (Some(cursor), None) => format!("?cursor={cursor}"),
            (Some(cursor), Some(limit)) => format!("?cursor={cursor}&limit={limit}"),
        };
        let message = (Method::GET, path(key) + &query, Bytes::new(), vec![]);
        let (parts, body) = self.request(call, &hop, message).await?.into_parts();
        let map = &parts.headers;
        let len = field(map, header::CONTENT_LENGTH.as_str());
        Ok(Found {
            value: body,
            len: len.ok_or_else(|| incomplete(Kind::Read, "it has no length"))?,
            version: version_in(map).unwrap_or_default(),
            content_type: field(map, header::CONTENT_TYPE.as_str()).unwrap_or_default(),
            expires_at: field(map, EXPIRES_AT),
            staleness: field(map, STALENESS_MS),
        })
    }

    pub(super) async fn remote_put(&self, call: &Call, hop: Hop, put: &Put<'_>) -> Result<Receipt> {
        let query = query_of(put.expiry);
        let mut headers = headers_of(put.condition);
        headers.extend(put.content_type.map(|text| (header::CONTENT_TYPE, text.to_owned())));
        receipt(
            &self
                .request(call, &hop, (Method::PUT, path(put.key) + &query, put.value.clone(), headers))
                .await?,
        )
    }

    pub(super) async fn remote_delete(
        &self,
        call: &Call,
        hop: Hop,
        key: &[u8],
        condition: Condition<'_>,
    ) -> Result<Receipt> {
        receipt(
            &self
                .request(call, &hop, (Method::DELETE, path(key), Bytes::new(), headers_of(condition)))
                .await?,
        )
    }

    pub(super) async fn remote_increment(
        &self,
        call: &Call,
        hop: Hop,
        key: &[u8],
        by: i64,
        expiry: Expiry,
    ) -> Result<(i64, Receipt)> {
        let target = format!("/v1/incr64/{}{}&by={by}", encode64(key), query_of(expiry));
        let reply = self.request(call, &hop, (Method::POST, target, Bytes::new(), vec![])).await?;
        let (receipt, body) = (receipt(&reply)?, reply.into_body());
        let value = serde_json::from_slice(&read(body, RESULT_LEN_MAX, Kind::Write).await?);
        Ok((value.map_err(|e| incomplete(Kind::Write, e))?, receipt))
    }

    pub(super) async fn remote_touch(
        &self,
        call: &Call,
        hop: Hop,
        key: &[u8],
        expiry: Expiry,
        condition: Condition<'_>,
    ) -> Result<Receipt> {
        let message = (Method::PATCH, path(key) + &query_of(expiry), Bytes::new(), headers_of(condition));
        receipt(&self.request(call, &hop, message).await?)
    }

    /// Returns one result for each operation. `values_max`: the total length of the values in them.
    pub(super) async fn remote_batch(
        &self,
        call: &Call,
        hop: &Hop,
        ops: &[&Op],
        values_max: u64,
    ) -> Result<Vec<Result<Outcome>>> {
        #[derive(Serialize)]
        struct Ops<'a> {
            ops: Vec<WireOp<'a>>,
        }
        #[derive(Deserialize)]
        struct Results {
            results: Vec<Fields>,
        }
        let body = serde_json::to_vec(&Ops { ops: ops.iter().copied().map(WireOp::of).collect() });
        let message = (Method::POST, "/v1/batch".to_owned(), body.expect("it is JSON").into(), vec![]);
        let reply = self.request(call, hop, message).await?;
        // JSON escapes some bytes as six characters.
        let body =
            read(reply.into_body(), 6 * values_max + RESULT_LEN_MAX * ops.len() as u64, Kind::Write).await?;
        let Results { results } = serde_json::from_slice(&body).map_err(|e| incomplete(Kind::Write, e))?;
        if results.len() != ops.len() {
            return Err(incomplete(Kind::Write, "it lacks results"));
        }
        Ok(results.into_iter().zip(ops).map(|(result, op)| result.outcome(op)).collect())
    }

    pub(super) async fn remote_watch(&self, call: &Call, hop: Hop, wanted: &Subscription) -> Result<Events> {
        let kinds: Vec<_> = wanted.kinds.iter().map(|kind| kind.as_str()).collect();
        let mut target = format!(
            "/v1/watch?values={}&events={}&prefix64={}",
            wanted.values,
            kinds.join(","),
            encode64(&wanted.prefix)
        );
        target.extend(wanted.since.map(|since| format!("&since={since}")));
        target.extend(wanted.set.map(|set| format!("&set={set}")));
        let more = (!call.is_admin()).then(|| (HeaderName::from_static(NO_PAST_VALUES), "1".to_owned()));
        let reply =
            self.request(call, &hop, (Method::GET, target, Bytes::new(), Vec::from_iter(more))).await?;
        Ok(events_in(reply.into_body()))
    }

    /// Returns a successful reply; any other one becomes its error.
    async fn request(
        &self,
        call: &Call,
        hop: &Hop,
        (method, mut target, body, more): Message,
    ) -> Result<Response<Body>> {
        let kind = if method == Method::GET { Kind::Read } else { Kind::Write };
        if call.database != 0 {
            target += &format!("{}db={}", if target.contains('?') { '&' } else { '?' }, call.database);
        }
        let mut request = Request::new(Body::from(body));
        // Only a key that is too long can make the URI invalid: nothing has limited its length yet.
        *request.uri_mut() = target
            .parse()
            .map_err(|_| Error::new(Code::KeyTooLarge, format!("the key is too long, {KEY_SETTING}")))?;
        (*request.method_mut(), *request.headers_mut()) = (method, call.headers.clone());
        request.headers_mut().remove(header::CONTENT_LENGTH);
        let levels = [
            (CONSISTENCY, call.consistency.map(|level| level.as_str().to_owned())),
            (DURABILITY, call.durability.map(|level| level_name(level).to_owned())),
            (MIN_SEQ, call.min_seq.map(|seq| seq.to_string())),
        ];
        let levels =
            levels.into_iter().filter_map(|(name, text)| Some((HeaderName::from_static(name), text?)));
        for (name, text) in levels.chain(more) {
            let wrong = |_| Error::invalid(format!("a text must not have control characters, field={name}"));
            let value = HeaderValue::try_from(text.into_bytes()).map_err(wrong)?;
            request.headers_mut().insert(name, value);
        }
        let reply = self.forward(self.context(call, kind), hop, request).await?;
        call.was_stale
            .store(reply.headers().contains_key(POSSIBLY_STALE), std::sync::atomic::Ordering::Relaxed);
        if reply.status().is_success() {
            return Ok(reply);
        }
        let (parts, body) = reply.into_parts();
        let problem = serde_json::from_slice::<Fields>(&read(body, ERROR_LEN_MAX, kind).await?);
        match problem.map_err(|_| incomplete(kind, parts.status))?.error(kind) {
            error if error.code() == Code::PreconditionFailed => {
                Err(Error::precondition_failed(version_in(&parts.headers)))
            }
            error => Err(error),
        }
    }
}

fn path(key: &[u8]) -> String {
    ["/v1/keys64/", &encode64(key)].concat()
}

fn query_of(expiry: Expiry) -> String {
    match expiry {
        Expiry::Never => "?ttl=none".to_owned(),
        Expiry::In(ttl) => format!("?ttl={}ms", ttl.as_millis()),
        Expiry::At(at) => format!("?expires_at={}", at.0),
        Expiry::Keep => "?keepttl=true".to_owned(),
    }
}

fn headers_of(condition: Condition<'_>) -> Vec<(HeaderName, String)> {
    let tags =
        |versions: &[u64]| Vec::from_iter(versions.iter().map(|version| format!("\"{version}\""))).join(",");
    match condition {
        Condition::Always => vec![],
        Condition::Absent => vec![(header::IF_NONE_MATCH, "*".to_owned())],
        Condition::Present => vec![(header::IF_MATCH, "*".to_owned())],
        Condition::VersionIn(versions) => vec![(header::IF_MATCH, tags(versions))],
        Condition::VersionNotIn(versions) => vec![(header::IF_NONE_MATCH, tags(versions))],
    }
}

fn version_in(map: &HeaderMap) -> Option<u64> {
    map.get(header::ETAG)?.to_str().ok()?.trim_matches('"').parse().ok()
}

fn receipt(reply: &Response<Body>) -> Result<Receipt> {
    let map = reply.headers();
    let seq = map.get(SEQ).and_then(|seq| Seq::parse(seq.to_str().ok()?));
    let is_reached = |level: &Level| map.get(DURABILITY).is_some_and(|name| name == level_name(*level));
    Ok(Receipt {
        seq: seq.ok_or_else(|| incomplete(Kind::Write, "it has no sequence number"))?,
        created: reply.status() == StatusCode::CREATED,
        durability: [Level::Memory, Level::Os, Level::Disk].into_iter().find(is_reached),
        expires_at: field(map, EXPIRES_AT),
        acks: map.get(ACKS).cloned(),
    })
}

/// An operation in `/v1/batch`. The form of its value determines its content type.
#[derive(Default, Serialize)]
struct WireOp<'a> {
    op: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<WireValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_version: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    if_absent: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum WireValue<'a> {
    Text(Cow<'a, str>),
    Json(&'a RawValue),
}

impl WireOp<'_> {
    fn of(op: &Op) -> WireOp<'_> {
        // Sends the key as text unless that needs escapes, because the other node has the same limit on the length of a batch.
        let key =
            str::from_utf8(&op.key).ok().filter(|key| !key.contains(|c| matches!(c, ..' ' | '"' | '\\')));
        let if_version =
            if let Guard::Version(version) = op.guard { Some(version.to_string()) } else { None };
        let wire = WireOp {
            key,
            key64: key.is_none().then(|| encode64(&op.key)),
            if_version,
            if_absent: op.guard == Guard::Absent,
            ..WireOp::default()
        };
        let ttl_of = |expiry: &Expiry| {
            if let Expiry::In(ttl) = expiry { Some(format!("{}ms", ttl.as_millis())) } else { None }
        };
        match &op.action {
            Action::Get => WireOp { op: "get", ..wire },
            Action::Delete => WireOp { op: "delete", ..wire },
            Action::Increment { by, expiry } => {
                WireOp { op: "incr", by: Some(*by), ttl: ttl_of(expiry), ..wire }
            }
            Action::Touch(expiry) => {
                WireOp { op: "touch", ttl: ttl_of(expiry).or_else(|| Some("none".to_owned())), ..wire }
            }
            Action::Put { value: bytes, content_type, expiry } => {
                let value = match *content_type {
                    TEXT => Some(WireValue::Text(String::from_utf8_lossy(bytes))),
                    JSON => serde_json::from_slice(bytes).ok().map(WireValue::Json),
                    _ => None,
                };
                let ttl = ttl_of(expiry);
                WireOp { op: "put", value64: value.is_none().then(|| encode64(bytes)), value, ttl, ..wire }
            }
        }
    }
}

/// The fields of an error, a result of a batch, or an event.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    status: u16,
    code: String,
    detail: String,
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    version: String,
    ttl_ms: Option<u64>,
    at: u64,
    bytes: u64,
    expires_at: Option<u64>,
    content_type: Option<String>,
    written_before: String,
}

impl Fields {
    fn error(self, kind: Kind) -> Error {
        match Code::EVERY.iter().copied().find(|known| known.as_str() == self.code) {
            Some(code) => Error::new(code, self.detail),
            // A node of a later release may send other names.
            None => incomplete(kind, format_args!("{}, code={:?}", self.detail, self.code)),
        }
    }

    fn outcome(self, op: &Op) -> Result<Outcome> {
        let version = self.version.parse().unwrap_or_default();
        match op.action {
            _ if !self.code.is_empty() => Err(self.error(Kind::Write)),
            Action::Get => {
                let value = bytes_of(self.value, self.value64)
                    .ok_or_else(|| incomplete(Kind::Read, "it has no value"))?;
                Ok(Outcome::Found { value, version, ttl_ms: self.ttl_ms, media_type: self.content_type })
            }
            Action::Increment { .. } => {
                let value = self.value.and_then(|text| text.parse().ok());
                Ok(Outcome::Counted {
                    value: value.ok_or_else(|| incomplete(Kind::Write, "it has no value"))?,
                    version,
                })
            }
            Action::Put { .. } | Action::Touch(_) => {
                Ok(Outcome::Stored { version, created: self.status == StatusCode::CREATED })
            }
            Action::Delete => Ok(Outcome::Deleted),
        }
    }
}

fn bytes_of(text: Option<String>, base64: Option<String>) -> Option<Bytes> {
    text.map(Bytes::from).or_else(|| decode64(base64?).map(Bytes::from))
}

/// Decodes a stream of server-sent events.
fn events_in(body: Body) -> Events {
    let state = (body.into_data_stream(), Decoder::default(), Ok(()));
    let next = |(mut pieces, mut decoder, mut end): (axum::body::BodyDataStream, Decoder, Result<()>)| async move {
        loop {
            // Fails only now, so that the events before the end are delivered first.
            end?;
            let lost = || Error::new(Code::Behind, "the connection to the node with the changes was lost");
            let piece = pieces.next().await.and_then(Result::ok).ok_or_else(lost)?;
            let (mut raw, mut events) = (Vec::new(), Vec::new());
            let decoded = decoder.decode(&piece, &mut raw).map_err(|e| incomplete(Kind::Read, e));
            end = raw
                .into_iter()
                .try_for_each(|raw| event_of(raw).map(|event| events.push(event)))
                .and(decoded);
            if !events.is_empty() {
                return Ok(Some((events, (pieces, decoder, end))));
            }
        }
    };
    try_unfold(state, next).boxed()
}

fn event_of(raw: events::Event) -> Result<Event> {
    let data: Fields = match raw.data.is_empty() {
        true => Fields::default(),
        false => serde_json::from_str(&raw.data).map_err(|e| incomplete(Kind::Read, e))?,
    };
    if raw.name == "end" {
        return Err(data.error(Kind::Read));
    }
    let kind = EventKind::parse(&raw.name);
    let put = PutEvent {
        version: data.version.parse().unwrap_or_default(),
        content_type: data.content_type,
        len: data.bytes,
        value: bytes_of(data.value, data.value64),
    };
    Ok(Event {
        position: raw.id.and_then(|id| id.parse().ok()),
        kind,
        at: data.at,
        key: bytes_of(data.key, data.key64),
        expires_at: data.expires_at,
        put: (kind == Some(EventKind::Put)).then_some(put),
        written_before: data.written_before.parse().ok(),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::stream::iter;

    use super::*;

    #[tokio::test]
    async fn events_arrive_before_their_end_however_they_are_cut() {
        let text = "retry: 1000\nid: 7\n\n:\n\nid: 8-2\nevent: put\ndata: {\"key64\":\"_wA\",\"version\":\"8\",\"bytes\":1,\
                    \"expires_at\":null,\"content_type\":null,\"value\":\"é\",\"at\":5}\n\nid: 9\nevent: flush\ndata: {\"at\":6}\n\n\
                    event: end\ndata: {\"code\":\"shutting-down\",\"detail\":\"x\"}\n\n";
        let at = |position: &str, kind, at| Event {
            position: position.parse().ok(),
            kind,
            at,
            ..Event::default()
        };
        let put = PutEvent { version: 8, content_type: None, len: 1, value: Some("é".into()) };
        let put = Event {
            key: Some(Bytes::from_static(b"\xff\0")),
            put: Some(put),
            ..at("8-2", Some(EventKind::Put), 5)
        };
        let expected = [at("7", None, 0), put, at("9", Some(EventKind::Flush), 6)];
        for piece_len in [1, 2, 3, 10, 1000] {
            let pieces = text.as_bytes().chunks(piece_len).map(Ok::<_, Error>);
            let mut groups: Vec<_> = events_in(Body::from_stream(iter(pieces))).collect().await;
            assert_eq!(groups.pop().unwrap().unwrap_err().code(), Code::ShuttingDown);
            assert_eq!(groups.into_iter().flat_map(Result::unwrap).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_forwarded_value_keeps_its_bytes_and_its_content_type() {
        let sent = |content_type| {
            let action = Action::Put { value: "[1.0, 2]".into(), content_type, expiry: Expiry::Never };
            serde_json::to_string(&WireOp::of(&Op { key: "a".into(), action, guard: Guard::Always })).unwrap()
        };
        let values = [r#""value":"[1.0, 2]""#, r#""value":[1.0, 2]"#, r#""value64":"WzEuMCwgMl0""#];
        let expected = values.map(|value| format!(r#"{{"op":"put","key":"a",{value}}}"#));
        assert_eq!([TEXT, JSON, crate::service::call::BYTES].map(sent), expected);
    }
}
