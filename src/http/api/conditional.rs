//! If-Match and If-None-Match (RFC 9110, section 13).
//!
//! The strong ETag of an entry is its version, such as `"7"`, and `"7-zstd"` for a compressed form. Conditions compare
//! versions, so the form does not matter. If-Match uses the strong comparison: a weak tag never matches. If-None-Match uses
//! the weak one: `W/"7"` equals `"7"`. If both are given, If-Match is evaluated first.
//!
//! The engine evaluates the condition of a write atomically with the write, and takes only one. So both headers are combined
//! into one condition. `If-Match: *` with a list in If-None-Match cannot be combined and is refused: evaluating one half here
//! would not be atomic.

use axum::http::{HeaderMap, HeaderName, header};

use crate::{
    error::{Error, Result},
    http::message::representation,
    node::Condition,
};

/// The tags in a header.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    /// `*`
    Any,
    /// Versions, each with whether its tag is weak. Other tags are left out: they match nothing.
    List(Vec<(u64, bool)>),
}

/// The result of the conditions of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precondition {
    /// The entry.
    Send,
    /// 304: the client has it.
    NotModified,
    /// 412.
    Failed,
}

/// Evaluates the conditions of a read against the version that was found.
///
/// # Errors
/// `InvalidArgument` if a header is malformed.
pub(crate) fn judge_read(request: &HeaderMap, current: Option<u64>) -> Result<Precondition> {
    if let Some(tags) = tags(request, &header::IF_MATCH)? {
        let matches = match tags {
            Tags::Any => current.is_some(),
            Tags::List(list) => current.is_some_and(|version| list.contains(&(version, false))),
        };
        if !matches {
            return Ok(Precondition::Failed);
        }
    }
    let matches = match tags(request, &header::IF_NONE_MATCH)? {
        None => false,
        Some(Tags::Any) => current.is_some(),
        Some(Tags::List(list)) => list.iter().any(|(version, _)| Some(*version) == current),
    };
    Ok(if matches { Precondition::NotModified } else { Precondition::Send })
}

/// No entry has version 0, so neither an entry nor its absence meets this.
const NEVER: Condition<'_> = Condition::VersionIn(&[0]);

/// The condition of a write. Its versions are stored in `versions`.
///
/// # Errors
/// `InvalidArgument` if a header is malformed, or for the one combination that is not atomic.
pub(crate) fn of_write<'v>(request: &HeaderMap, versions: &'v mut Vec<u64>) -> Result<Condition<'v>> {
    let wanted = tags(request, &header::IF_MATCH)?;
    let unwanted = tags(request, &header::IF_NONE_MATCH)?;
    // Weak tags match in If-None-Match only.
    let strong =
        |list: Vec<(u64, bool)>| list.into_iter().filter(|(_, weak)| !weak).map(|(version, _)| version);
    let any = |list: Vec<(u64, bool)>| list.into_iter().map(|(version, _)| version);
    match (wanted, unwanted) {
        (None, None) => Ok(Condition::Always),
        (None, Some(Tags::Any)) => Ok(Condition::Absent),
        (None, Some(Tags::List(list))) => {
            versions.extend(any(list));
            Ok(if versions.is_empty() { Condition::Always } else { Condition::VersionNotIn(versions) })
        }
        (Some(Tags::Any), None) => Ok(Condition::Present),
        (Some(Tags::Any), Some(Tags::List(list))) if list.is_empty() => Ok(Condition::Present),
        (Some(Tags::Any), Some(Tags::List(_))) => Err(Error::invalid(
            "if-match: * together with a list in if-none-match is not supported on a write",
        )),
        // Contradictory: the entry must both exist and be absent.
        (Some(_), Some(Tags::Any)) => Ok(NEVER),
        (Some(Tags::List(list)), unwanted) => {
            let unwanted: Vec<u64> = match unwanted {
                Some(Tags::List(unwanted)) => any(unwanted).collect(),
                _ => Vec::new(),
            };
            versions.extend(strong(list).filter(|version| !unwanted.contains(version)));
            Ok(if versions.is_empty() { NEVER } else { Condition::VersionIn(versions) })
        }
    }
}

/// The tags in all lines of a header.
fn tags(request: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>> {
    let malformed = || Error::invalid(format!("header must be * or a list of quoted tags, name={name}"));
    let (mut list, mut lines, mut any) = (Vec::new(), 0, false);
    for line in request.get_all(name) {
        lines += 1;
        let text = line.as_bytes().trim_ascii();
        if text == b"*" {
            any = true;
        } else {
            parse_list(text, &mut list).ok_or_else(malformed)?;
        }
    }
    match (lines, any) {
        (0, _) => Ok(None),
        (1, true) => Ok(Some(Tags::Any)),
        (_, true) => Err(malformed()),
        (_, false) => Ok(Some(Tags::List(list))),
    }
}

/// `"1", W/"2", "anything"`. Empty elements are allowed, as in every list of HTTP.
fn parse_list(mut text: &[u8], out: &mut Vec<(u64, bool)>) -> Option<()> {
    let mut seen = false;
    loop {
        while let [b' ' | b'\t' | b',', rest @ ..] = text {
            text = rest;
        }
        if text.is_empty() {
            return seen.then_some(());
        }
        let (weak, rest) = match text.strip_prefix(b"W/") {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let rest = rest.strip_prefix(b"\"")?;
        let end = rest.iter().position(|b| *b == b'"')?;
        let (tag, rest) = (&rest[..end], rest[end + 1..].trim_ascii_start());
        if tag.iter().any(|b| *b <= 0x20 || *b == 0x7f) || !(rest.is_empty() || rest[0] == b',') {
            return None;
        }
        out.extend(representation::version_of(tag).map(|version| (version, weak)));
        seen = true;
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn request(lines: &[(HeaderName, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in lines {
            map.append(name, HeaderValue::from_str(value).unwrap());
        }
        map
    }

    fn write(lines: &[(HeaderName, &str)]) -> Condition<'static> {
        of_write(&request(lines), Box::leak(Box::default())).unwrap()
    }

    const MATCH: HeaderName = header::IF_MATCH;
    const NONE: HeaderName = header::IF_NONE_MATCH;

    #[test]
    fn one_header_becomes_one_condition() {
        assert_eq!(write(&[]), Condition::Always);
        assert_eq!(write(&[(NONE, "*")]), Condition::Absent);
        assert_eq!(write(&[(MATCH, "*")]), Condition::Present);
        assert_eq!(write(&[(MATCH, "\"7\", \"9\"")]), Condition::VersionIn(&[7, 9]));
        assert_eq!(write(&[(MATCH, "\"7\""), (MATCH, "\"9\"")]), Condition::VersionIn(&[7, 9]));
        assert_eq!(write(&[(MATCH, "\"7-zstd\", \"9-gzip\"")]), Condition::VersionIn(&[7, 9]));
        assert_eq!(write(&[(NONE, "W/\"9-zstd\"")]), Condition::VersionNotIn(&[9]));
        assert_eq!(write(&[(NONE, "\"7\", W/\"9\"")]), Condition::VersionNotIn(&[7, 9]));
    }

    #[test]
    fn weak_and_foreign_tags_never_match() {
        for tag in [
            "W/\"7\"",
            "W/\"7-zstd\"",
            "\"7-br\"",
            "\"abc\"",
            "\"007\"",
            "\"0\"",
            "\"\"",
            "\"99999999999999999999\"",
        ] {
            assert_eq!(write(&[(MATCH, tag)]), NEVER, "{tag}");
        }
        assert_eq!(write(&[(NONE, "\"abc\"")]), Condition::Always);
    }

    #[test]
    fn two_headers_become_one_condition_or_are_refused() {
        assert_eq!(write(&[(MATCH, "\"7\""), (NONE, "*")]), NEVER);
        assert_eq!(write(&[(MATCH, "*"), (NONE, "*")]), NEVER);
        assert_eq!(write(&[(MATCH, "\"7\", \"8\""), (NONE, "\"8\"")]), Condition::VersionIn(&[7]));
        assert_eq!(write(&[(MATCH, "*"), (NONE, "\"x\"")]), Condition::Present);
        assert!(of_write(&request(&[(MATCH, "*"), (NONE, "\"8\"")]), &mut Vec::new()).is_err());
    }

    #[test]
    fn malformed_headers_are_refused() {
        for text in ["", "7", "\"7", "\"7\" \"8\"", "*, \"7\"", "w/\"7\"", "W/7", ",", "\"a b\""] {
            assert!(of_write(&request(&[(MATCH, text)]), &mut Vec::new()).is_err(), "{text}");
        }
    }

    #[test]
    fn a_read_judges_if_match_first() {
        let precondition =
            |lines: &[(HeaderName, &str)], current| judge_read(&request(lines), current).unwrap();
        assert_eq!(precondition(&[], None), Precondition::Send);
        assert_eq!(precondition(&[(NONE, "\"7\"")], Some(7)), Precondition::NotModified);
        assert_eq!(precondition(&[(NONE, "W/\"7\"")], Some(7)), Precondition::NotModified);
        assert_eq!(precondition(&[(NONE, "\"7-gzip\"")], Some(7)), Precondition::NotModified);
        assert_eq!(precondition(&[(MATCH, "\"7-zstd\"")], Some(7)), Precondition::Send);
        assert_eq!(precondition(&[(NONE, "*")], Some(7)), Precondition::NotModified);
        assert_eq!(precondition(&[(NONE, "*")], None), Precondition::Send);
        assert_eq!(precondition(&[(NONE, "\"8\"")], Some(7)), Precondition::Send);
        assert_eq!(precondition(&[(MATCH, "\"8\""), (NONE, "\"7\"")], Some(7)), Precondition::Failed);
        assert_eq!(precondition(&[(MATCH, "\"7\""), (NONE, "\"7\"")], Some(7)), Precondition::NotModified);
        assert_eq!(precondition(&[(MATCH, "*")], None), Precondition::Failed);
    }
}
