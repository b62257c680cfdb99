//! Bytes in JSON: a string if they are UTF-8, else base64url without padding in a field whose name ends in `64`.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

/// Bytes as base64url without padding.
pub fn encode64(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The bytes of base64url without padding, in its one canonical spelling; `None` for any other.
pub fn decode64(text: impl AsRef<[u8]>) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

/// Decodes a part of a URL; `None` if a `%` has no two hexadecimal digits after it.
pub(crate) fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    if !text.as_bytes().contains(&b'%') {
        return Some(text.into());
    }
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    // The library leaves a broken escape as it is, which would name another key.
    text.split('%').skip(1).all(is_escape).then(|| Cow::from(percent_decode_str(text)).into_owned())
}

/// The schema of the fields whose name ends in `64`.
pub(crate) enum Base64 {}

impl JsonSchema for Base64 {
    fn schema_name() -> Cow<'static, str> {
        "Base64".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^([A-Za-z0-9_-]{4})*([A-Za-z0-9_-][AQgw]|[A-Za-z0-9_-]{2}[AEIMQUYcgkosw048])?$",
            "description": "base64url without padding.",
        })
    }
}

/// The form of bytes in JSON.
pub(crate) enum Text<'a> {
    /// Valid UTF-8.
    Plain(&'a str),
    /// Anything else.
    Encoded(String),
}

impl<'a> From<&'a [u8]> for Text<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Text::Plain(text),
            Err(_) => Text::Encoded(encode64(bytes)),
        }
    }
}

/// Bytes as the two fields of a JSON object: as text, or else in base64url.
pub(crate) fn either(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<Cow<'_, str>>) {
    match Text::from(bytes) {
        Text::Plain(text) => (Some(Cow::Borrowed(text)), None),
        Text::Encoded(text) => (None, Some(Cow::Owned(text))),
    }
}

/// The inverse of `either`. `None` unless exactly one field is present and valid.
pub(crate) fn bytes_of<'a>(
    plain: Option<Cow<'a, str>>,
    encoded: Option<Cow<'a, str>>,
) -> Option<Cow<'a, [u8]>> {
    match (plain, encoded) {
        (Some(Cow::Borrowed(text)), None) => Some(Cow::Borrowed(text.as_bytes())),
        (Some(Cow::Owned(text)), None) => Some(Cow::Owned(text.into_bytes())),
        (None, Some(text)) => decode64(&*text).map(Cow::Owned),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_spelling_decodes() {
        assert_eq!(decode64("_wA").unwrap(), [0xff, 0]);
        for text in ["_wA=", "_wB", "/wA", "_w A", "_"] {
            assert_eq!(decode64(text), None, "{text}");
        }
    }
}
