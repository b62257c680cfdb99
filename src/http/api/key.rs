//! Keys in paths. A key is all bytes after the prefix, percent-decoded, including slashes.
//!
//! `/v1/keys/a/b`, `/v1/keys/a%2Fb` are the key `a/b`; `+` is a plus; `%00` and `%FF` are bytes.
//! `.` and `..` are refused, because clients and proxies remove them from paths. `/v1/keys64/` accepts any key, as base64url
//! without padding.

use crate::{
    error::{Code, Error, Result},
    text::{decode64, percent_decoded},
};

/// The key in a path: all bytes after the route, as in `/v1/keys/…`, decoded from base64url if the name of the route ends in
/// `64`. It may be empty or too long: the node checks that.
///
/// # Errors
/// `InvalidKey` for a `%` without two hexadecimal digits, a key `.` or `..` that is not in `keys64`, or base64url that is not
/// in its canonical form.
pub fn of_path(path: &str) -> Result<Vec<u8>> {
    let (route, text) = path.strip_prefix("/v1/").and_then(|path| path.split_once('/')).unwrap_or_default();
    if route.ends_with("64") {
        return decode64(text).ok_or_else(|| invalid("the key is not base64url without padding"));
    }
    let key =
        percent_decoded(text).ok_or_else(|| invalid("the key has a % without two hexadecimal digits"))?;
    if key == b"." || key == b".." {
        return Err(invalid(
            "clients remove . and .. from paths: send such a key as /v1/keys64/{base64url without padding}",
        ));
    }
    Ok(key)
}

fn invalid(why: &str) -> Error {
    Error::new(Code::InvalidKey, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_every_byte_behind_the_prefix() {
        let table: [(&str, &[u8]); 11] = [
            ("/v1/keys/a", b"a"),
            ("/v1/keys/a/b", b"a/b"),
            ("/v1/keys/a%2Fb", b"a/b"),
            ("/v1/keys//lead", b"/lead"),
            ("/v1/keys/a//b/", b"a//b/"),
            ("/v1/keys/%ff%00x", b"\xff\x00x"),
            ("/v1/keys/a+b", b"a+b"),
            ("/v1/keys/a/../b", b"a/../b"),
            ("/v1/keys64/_wA", b"\xff\x00"),
            ("/v1/keys64/Li4", b".."),
            ("/v1/explain/a/b", b"a/b"),
        ];
        for (path, key) in table {
            assert_eq!(of_path(path).unwrap(), key, "{path}");
        }
    }

    #[test]
    fn what_cannot_be_spelt_that_way_is_refused() {
        for path in [
            "/v1/keys/.",
            "/v1/keys/..",
            "/v1/keys/%2e%2E",
            "/v1/keys/%",
            "/v1/keys/%4",
            "/v1/keys/%zz",
            "/v1/keys64/a=",
            "/v1/keys64/+/",
        ] {
            assert_eq!(of_path(path).unwrap_err().code(), Code::InvalidKey, "{path}");
        }
        assert!(of_path("/v1/keys/..").unwrap_err().detail().contains("keys64"));
    }

    #[test]
    fn an_empty_key_is_left_to_the_node() {
        assert_eq!(of_path("/v1/keys/").unwrap(), b"");
        assert_eq!(of_path("/v1/keys64/").unwrap(), b"");
    }
}
