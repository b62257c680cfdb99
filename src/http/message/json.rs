//! JSON in requests and replies. Bytes that are not UTF-8 are base64url, in a field whose name ends in `64`.

use std::borrow::Cow;

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use emberkeep_client::internal::input;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use super::reply;
use crate::{
    error::{Code, Error, Result},
    node::{Expiry, Node, expiry::parse_ttl},
    service::call::{BYTES, JSON, TEXT},
    text::{Base64, decode64, either},
};

/// Room for names and numbers around a key and a value.
pub(crate) const JSON_OVERHEAD: u64 = 64 << 10;

/// Keeps `null` as a value: only a missing field is `None`.
pub(crate) fn present<'de, D: Deserializer<'de>>(json: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(json).map(Some)
}

/// The value in a body, and its type.
pub(crate) fn body_value(
    value: Option<&RawValue>,
    value64: Option<Cow<'_, str>>,
) -> Result<(Vec<u8>, &'static str)> {
    match (value, value64) {
        (Some(json), None) => json_value(json),
        (None, Some(text)) => Ok((decoded(text.as_bytes(), "value64")?, BYTES)),
        _ => Err(exactly_one("value", "value64")),
    }
}

/// A lifetime: a number of seconds, or a span as text.
pub(crate) fn expiry_of(ttl: Option<&RawValue>) -> Result<Expiry> {
    match ttl.map(RawValue::get) {
        None => Ok(Expiry::Never),
        Some(text) if text.starts_with('"') => parse_ttl(&string(text)?),
        Some(number) => parse_ttl(number),
    }
}

/// Stores a string as its text, and any other value as the JSON that the client sent.
fn json_value(json: &RawValue) -> Result<(Vec<u8>, &'static str)> {
    let text = json.get();
    if text.starts_with('"') {
        return Ok((string(text)?.into_bytes(), TEXT));
    }
    Ok((text.as_bytes().to_vec(), JSON))
}

pub(crate) fn body_key(key: Option<Cow<'_, str>>, key64: Option<Cow<'_, str>>) -> Result<Vec<u8>> {
    match (key, key64) {
        (Some(key), None) => Ok(key.into_owned().into_bytes()),
        (None, Some(text)) => decoded(text.as_bytes(), "key64"),
        _ => Err(exactly_one("key", "key64")),
    }
}

/// The longest JSON body. Base64 makes a value a third longer, escapes more: twice is generous.
pub(crate) fn body_len_max(node: &Node) -> u64 {
    2 * node.value_len_max() + JSON_OVERHEAD
}

/// Returns a body that should be JSON, without its byte order mark.
pub(crate) fn json_bytes(bytes: &[u8]) -> Result<&[u8]> {
    match input::kind_of(bytes) {
        Some(kind) => Err(Error::invalid(format!("the body must be a JSON object, and it is {kind}"))),
        None => Ok(input::without_bom(bytes)),
    }
}

/// A JSON object. serde would also accept an array of the fields in order, so that is refused first.
pub(crate) fn object<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T> {
    let bytes = json_bytes(bytes)?;
    if bytes.trim_ascii_start().first() != Some(&b'{') {
        return Err(Error::invalid("the body must be a JSON object"));
    }
    serde_json::from_slice(bytes)
        .map_err(|e| Error::invalid(format!("the body is not the expected JSON: {e}")))
}

fn string(json: &str) -> Result<String> {
    serde_json::from_str(json)
        .map_err(|e| Error::invalid(format!("the body has a string that is not valid JSON: {e}")))
}

pub(crate) fn decoded(text: impl AsRef<[u8]>, name: &str) -> Result<Vec<u8>> {
    let code = if name == "key64" { Code::InvalidKey } else { Code::InvalidArgument };
    decode64(text).ok_or_else(|| Error::new(code, format!("{name} is not base64url without padding")))
}

pub(crate) fn exactly_one(plain: &str, encoded: &str) -> Error {
    Error::invalid(format!("exactly one of {plain} and {encoded} must be given"))
}

/// A key in a reply: as text if it is UTF-8, else in base64url.
#[derive(Serialize, JsonSchema)]
pub(crate) struct KeyText<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Base64")]
    key64: Option<Cow<'a, str>>,
}

impl<'a> From<&'a [u8]> for KeyText<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        let (key, key64) = either(bytes);
        KeyText { key, key64 }
    }
}

/// A value in a reply: as text if it is UTF-8, else in base64url.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct ValueText<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Base64")]
    value64: Option<Cow<'a, str>>,
}

impl<'a> From<&'a [u8]> for ValueText<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        let (value, value64) = either(bytes);
        ValueText { value, value64 }
    }
}

impl From<i64> for ValueText<'_> {
    fn from(counter: i64) -> Self {
        ValueText { value: Some(counter.to_string().into()), value64: None }
    }
}

pub(crate) fn to_json(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("the keys of a reply are strings")
}

pub(crate) fn json_reply(body: impl Serialize) -> Response {
    json_text(to_json(&body))
}

/// Builds a reply like [`json_reply`] from a body that is already serialized.
pub(crate) fn json_text(body: impl Into<Body>) -> Response {
    let mut response = reply(StatusCode::OK, body.into());
    let map = response.headers_mut();
    map.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    map.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
