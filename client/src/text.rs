//! Encodes keys and values, which are arbitrary bytes, for URLs and JSON.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// Bytes as base64url without padding.
pub(crate) fn encode64(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The bytes of a JSON field that is text (`key`) or base64url (`key64`). `None`: both are missing.
pub(crate) fn bytes_of(text: Option<String>, text64: Option<String>) -> Option<Bytes> {
    match text64 {
        Some(text64) => URL_SAFE_NO_PAD.decode(text64).ok().map(Bytes::from),
        None => text.map(Bytes::from),
    }
}

/// The path of a key: `/v1/keys/cart/17`, which is readable in logs. A key that would need many escapes is in base64url:
/// `/v1/keys64/_wA`.
pub(crate) fn key_path(collection: &str, key: &[u8]) -> String {
    let escaped = percent_encoded(key);
    // Servers and proxies resolve `.` and `..` in a path.
    match escaped.len() <= 2 * key.len() && ![&b"."[..], b".."].contains(&key) {
        true => format!("/v1/{collection}/{escaped}"),
        false => format!("/v1/{collection}64/{}", encode64(key)),
    }
}

/// Escapes bytes for the path of a URL. A `/` is kept.
pub(crate) fn percent_encoded(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':');
    percent_encode(bytes, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_has_a_path_and_text_stays_readable() {
        for (key, path) in [
            (&b"cart/17"[..], "/v1/keys/cart/17"),
            (b"user:1 name?", "/v1/keys/user:1%20name%3F"),
            (b"100%", "/v1/keys/100%25"),
            (b"a/../b", "/v1/keys/a/../b"),
            (b"..", "/v1/keys64/Li4"),
            (b".", "/v1/keys64/Lg"),
            (b"\xff\0", "/v1/keys64/_wA"),
            (b"", "/v1/keys/"),
        ] {
            assert_eq!(key_path("keys", key), path);
        }
    }
}
