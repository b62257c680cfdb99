//! The wire-compatible endpoints: `/set`, `/get` and `/delete`.
//!
//! Existing clients determine their form: GET writes, JSON in, `{"status":"ok",…}` out, raw values from `/get` unless the
//! client accepts JSON. The layer `admit` refuses such a GET from pages of other sites. Bytes that are not UTF-8 are sent as
//! `key64` and `value64`.

use std::borrow::Cow;

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Number, value::RawValue};

use super::{
    pages::{self, Read},
    values,
};
use crate::{
    error::{Error, Result as NodeResult},
    http::{
        App, Shared,
        layers::caller::check_key,
        message::{
            error::Result,
            headers,
            json::{
                JSON_OVERHEAD, KeyText, ValueText, body_key, body_len_max, body_value, decoded, exactly_one,
                expiry_of, json_reply, json_text, object, present, to_json,
            },
            query::Query,
            reply,
        },
    },
    node::{Condition, Entry, Expiry, Put, UnixMillis, expiry::parse_ttl, level_name, run_for},
    service::{
        call::{BYTES, JSON, TEXT},
        local::{Effect, Pending},
    },
    text::Base64,
};

/// The body of `POST /set`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SetRequest")]
pub(crate) struct SetBody<'a> {
    #[serde(borrow, default)]
    #[schemars(with = "String")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    #[schemars(with = "Base64")]
    key64: Option<Cow<'a, str>>,
    /// A string is stored as text, anything else as JSON.
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(borrow, default)]
    #[schemars(with = "Base64")]
    value64: Option<Cow<'a, str>>,
    /// Seconds, or a duration such as 5m.
    #[serde(borrow, default)]
    #[schemars(extend("type" = ["number", "string", "null"]))]
    ttl: Option<&'a RawValue>,
}

/// The body of `POST /delete`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "DeleteRequest")]
pub(crate) struct KeyBody<'a> {
    #[serde(borrow, default)]
    #[schemars(with = "String")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    #[schemars(with = "Base64")]
    key64: Option<Cow<'a, str>>,
}

/// The value was stored.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Stored<'a> {
    status: &'a str,
    message: &'a str,
    #[serde(flatten)]
    key: KeyText<'a>,
    version: String,
    ttl: Option<Number>,
    durability: &'a str,
}

/// Whether the key existed.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Deleted {
    status: &'static str,
    deleted: bool,
}

/// The reply to `/get` for a client that accepts JSON.
#[derive(Serialize)]
struct Found<'a> {
    status: &'a str,
    #[serde(flatten)]
    key: KeyText<'a>,
    #[serde(flatten)]
    value: ValueText<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    ttl: Option<Number>,
    version: String,
}

/// An entry to store.
struct Set {
    key: Vec<u8>,
    value: Vec<u8>,
    content_type: &'static str,
    expiry: Expiry,
}

pub(crate) async fn set_by_query(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let query = Query::parse(request.uri().query(), &["key", "key64", "value", "value64", "ttl"])?;
    let (value, content_type) = query_value(&query)?;
    let entry = Set {
        key: query_key(&query)?,
        value,
        content_type,
        expiry: query.text("ttl")?.map_or(Ok(Expiry::Never), parse_ttl)?,
    };
    check_key(request.extensions(), 0, &entry.key)?;
    let mut pending = store(&app, request.headers(), entry).await?;
    // Names the method that clients should use for writes.
    pending.reply.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
    Ok(pending)
}

pub(crate) async fn set_by_body(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    Query::parse(request.uri().query(), &[])?;
    let (parts, body) = request.into_parts();
    let limit = body_len_max(&app.node);
    let received = app
        .bodies
        .read(&parts, body, limit, app.settings.body_deadline)
        .await
        .map_err(Error::naming_value_limit)?;
    // Holds its share of the budget until it is parsed, also if the client has gone.
    let set = run_for(received.bytes.len(), move || parse_set(received.as_ref())).await?;
    check_key(&parts.extensions, 0, &set.key)?;
    store(&app, &parts.headers, set).await
}

pub(crate) async fn get(State(app): Shared, request: Request) -> Result<Response> {
    let query = Query::parse(request.uri().query(), &["key", "key64", "cursor", "limit"])?;
    let (key, paging) = (query_key(&query)?, pages::paging_of(&query)?);
    check_key(request.extensions(), 0, &key)?;
    let found = app.node.get(&key).await?;
    if !headers::accepts(request.headers(), JSON) {
        let read = Read { uri: request.uri(), headers: request.headers(), paging: &paging, is_head: false };
        return values::answer(&app, read, found).await;
    }
    let entry = found.ok_or_else(Error::key_not_found)?;
    let value = app.service.render_value(&entry, &paging).await?;
    let (now, described_entry) = (app.node.storage().now(), entry.clone());
    let json = run_for(value.len(), move || Ok(to_json(&described(&described_entry, &value, now)))).await?;
    let mut response = json_text(json);
    headers::put_version(response.headers_mut(), &entry, None, &app.node);
    Ok(response)
}

pub(crate) async fn delete(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["key", "key64"])?;
    let key = if parts.uri.query().is_some_and(|query| !query.is_empty()) {
        query_key(&query)?
    } else {
        let received = app.bodies.read(&parts, body, JSON_OVERHEAD, app.settings.body_deadline).await?;
        let body: KeyBody<'_> = object(&received.bytes)?;
        body_key(body.key, body.key64)?
    };
    check_key(&parts.extensions, 0, &key)?;
    let level = headers::durability(&parts.headers)?;
    let deleted = app.node.delete(&key, Condition::Always, level).await?;
    let reply = json_reply(Deleted { status: "ok", deleted: deleted.is_some() });
    Ok(match deleted {
        Some(written) => headers::put_written(reply, &written, &app.node),
        None => Pending { reply, effect: Effect::Read, barrier: None },
    })
}

async fn store(app: &App, request: &axum::http::HeaderMap, set: Set) -> Result<Pending<Response>> {
    let written = app
        .node
        .put(&Put {
            key: &set.key,
            value: set.value.into(),
            content_type: Some(set.content_type),
            expiry: set.expiry,
            condition: Condition::Always,
            level: headers::durability(request)?,
        })
        .await?;
    let ttl = match set.expiry {
        Expiry::In(span) => seconds(span.as_millis() as u64),
        _ => None,
    };
    let body = Body::from(to_json(&Stored {
        status: "ok",
        message: "stored",
        key: KeyText::from(&set.key[..]),
        version: written.seq.to_string(),
        ttl,
        durability: level_name(written.level),
    }));
    let mut pending = values::put_reply(app, reply(StatusCode::OK, body), &written);
    pending.reply.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    Ok(pending)
}

fn parse_set(bytes: &[u8]) -> NodeResult<Set> {
    let body: SetBody<'_> = object(bytes)?;
    let (value, content_type) = body_value(body.value, body.value64)?;
    let expiry = expiry_of(body.ttl)?;
    Ok(Set { key: body_key(body.key, body.key64)?, value, content_type, expiry })
}

pub(crate) fn query_key(query: &Query) -> NodeResult<Vec<u8>> {
    match (query.bytes("key"), query.bytes("key64")) {
        (Some(key), None) => Ok(key.to_vec()),
        (None, Some(text)) => decoded(text, "key64"),
        _ => Err(exactly_one("key", "key64")),
    }
}

fn query_value(query: &Query) -> NodeResult<(Vec<u8>, &'static str)> {
    match (query.bytes("value"), query.bytes("value64")) {
        (Some(value), None) if std::str::from_utf8(value).is_ok() => Ok((value.to_vec(), TEXT)),
        (Some(value), None) => Ok((value.to_vec(), BYTES)),
        (None, Some(text)) => Ok((decoded(text, "value64")?, BYTES)),
        _ => Err(exactly_one("value", "value64")),
    }
}

fn described<'a>(entry: &'a Entry, value: &'a [u8], now: UnixMillis) -> Found<'a> {
    Found {
        status: "ok",
        key: entry.key().bytes.into(),
        value: value.into(),
        content_type: entry.data_type().map(|of| of.media_type()),
        ttl: entry.deadline().and_then(|at| seconds(at.0.saturating_sub(now.0))),
        version: entry.version().to_string(),
    }
}

/// Converts milliseconds to seconds, as an integer if possible.
fn seconds(ms: u64) -> Option<Number> {
    if ms.is_multiple_of(1000) { Some((ms / 1000).into()) } else { Number::from_f64(ms as f64 / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(json: &str) -> NodeResult<Set> {
        parse_set(json.as_bytes())
    }

    #[test]
    fn strings_are_stored_as_text_and_the_rest_as_it_was_written() {
        let table: [(&str, &[u8], &str); 6] = [
            (r#""John""#, b"John", TEXT),
            (r#""\u00e9\n""#, "é\n".as_bytes(), TEXT),
            (r#"{"b": 1,  "a":[1.0]}"#, br#"{"b": 1,  "a":[1.0]}"#, JSON),
            ("12345678901234567890123", b"12345678901234567890123", JSON),
            ("null", b"null", JSON),
            ("false", b"false", JSON),
        ];
        for (json, value, content_type) in table {
            let set = set(&format!(r#"{{"key":"k","value":{json}}}"#)).unwrap();
            assert_eq!((&*set.value, set.content_type), (value, content_type), "{json}");
        }
    }

    #[test]
    fn ttl_is_seconds_or_a_span() {
        for (ttl, ms) in [("3600", 3_600_000), ("1.5", 1_500), (r#""5m""#, 300_000)] {
            let set = set(&format!(r#"{{"key":"k","value":"v","ttl":{ttl}}}"#)).unwrap();
            assert_eq!(set.expiry, Expiry::In(std::time::Duration::from_millis(ms)), "{ttl}");
        }
        assert_eq!(set(r#"{"key":"k","value":"v","ttl":null}"#).unwrap().expiry, Expiry::Never);
        for ttl in ["0", "-1", "1e3", "true", "[]", r#""""#, "1e999", "99999999999999999999"] {
            assert!(set(&format!(r#"{{"key":"k","value":"v","ttl":{ttl}}}"#)).is_err(), "{ttl}");
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for json in [
            "",
            "{",
            "[]",
            "null",
            r#"["k",null,"v"]"#,
            r#"{"key":"k"}"#,
            r#"{"value":"v"}"#,
            r#"{"key":1,"value":"v"}"#,
            r#"{"key":"k","value":"v","tll":1}"#,
            r#"{"key":"k","key":"k","value":"v"}"#,
            r#"{"key":"k","key64":"aw","value":"v"}"#,
            r#"{"key":"k","value":"v","value64":"dg"}"#,
            r#"{"key":"k","value64":"dg=="}"#,
            r#"{"key":"k","value":"v"} x"#,
            r#"{"key":"k","value":"\ud800"}"#,
        ] {
            assert!(set(json).is_err(), "{json}");
        }
    }
}
