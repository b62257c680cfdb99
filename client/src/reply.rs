//! The reply of a server, and the outcome of the request that follows from it.

use bytes::Bytes;
use hyper::{HeaderMap, header::HeaderName};
use serde::Deserialize;

use crate::{
    error::{Error, ErrorKind},
    retry::Outcome,
};

/// A whole reply.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// The body of an error. Paths outside of `/v1` call the text `message`.
#[derive(Deserialize)]
struct Problem {
    code: String,
    #[serde(alias = "message")]
    detail: String,
}

impl Reply {
    /// A header as text.
    pub(crate) fn header(&self, name: &HeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// A header as a number.
    pub(crate) fn number(&self, name: &HeaderName) -> Option<u64> {
        self.header(name)?.parse().ok()
    }

    /// The outcome of the request.
    pub(crate) fn outcome(self) -> Outcome<Reply> {
        if self.status < 400 {
            return Outcome::Done(self);
        }
        match serde_json::from_slice::<Problem>(&self.body) {
            Ok(Problem { code, detail }) => outcome(&code, detail, self),
            // From a proxy, or from another service at this address.
            Err(_) => {
                let what = format!("the reply is not from an emberkeep server, status={}", self.status);
                match self.status {
                    ..500 => Outcome::Refused(Error::new(ErrorKind::Invalid, what)),
                    500.. => Outcome::Unknown(Error::sent(what)),
                }
            }
        }
    }
}

/// The outcome that an error code of the server stands for.
pub(crate) fn outcome<T>(code: &str, detail: String, answer: T) -> Outcome<T> {
    let refused = |kind| Outcome::Refused(Error::new(kind, detail.clone()));
    match code {
        "key-not-found" => Outcome::Nothing(answer),
        "precondition-failed" => refused(ErrorKind::Conflict),
        "storage-full" | "cache-full" => refused(ErrorKind::Full),
        "too-old" => refused(ErrorKind::Gap),
        "wrong-type" => refused(ErrorKind::WrongType),
        "unauthenticated" | "permission-denied" | "host-not-allowed" | "cross-site-write" | "no-peer" => {
            refused(ErrorKind::Denied)
        }
        "invalid-key"
        | "invalid-ttl"
        | "invalid-argument"
        | "invalid-consistency-level"
        | "key-too-large"
        | "value-too-large"
        | "cache-too-small"
        | "malformed-request"
        | "unsupported-encoding"
        | "not-acceptable"
        | "not-found"
        | "method-not-allowed"
        | "needs-upgrade"
        | "no-member" => refused(ErrorKind::Invalid),
        // A retry would count against the same limit.
        "rate-limited" => refused(ErrorKind::Unavailable),
        // An import lasts longer than any retry.
        "importing" => refused(ErrorKind::Unavailable),
        "moving" | "behind" | "fork" | "misdirected" | "read-only-replica" | "lost-write" | "recovering"
        | "shutting-down" | "overloaded" | "request-timeout" | "wal-write-failed" => {
            Outcome::NotDone(Error::new(ErrorKind::Unavailable, detail))
        }
        // `outcome-unknown`, a failure of the server, or a code of a later release.
        _ => Outcome::Unknown(Error::sent(detail)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(status: u16, body: &str) -> String {
        let reply =
            Reply { status, headers: HeaderMap::new(), body: Bytes::copy_from_slice(body.as_bytes()) };
        match reply.outcome() {
            Outcome::Done(_) => "done".to_owned(),
            Outcome::Nothing(_) => "nothing".to_owned(),
            Outcome::Refused(error) => format!("refused {:?} {error}", error.kind()),
            Outcome::NotDone(error) => format!("not done {error}"),
            Outcome::Unknown(error) => format!("unknown {error}"),
        }
    }

    #[test]
    fn only_codes_which_say_that_nothing_was_done_allow_another_attempt() {
        let problem = |code: &str| format!(r#"{{"title":"T","status":1,"code":"{code}","detail":"why"}}"#);
        for (status, code, expected) in [
            (404, "key-not-found", "nothing"),
            (409, "importing", "refused Unavailable why"),
            (412, "precondition-failed", "refused Conflict why"),
            (503, "moving", "not done why"),
            (503, "read-only-replica", "not done why"),
            (429, "rate-limited", "refused Unavailable why"),
            (504, "outcome-unknown", "unknown why"),
            (500, "io-error", "unknown why"),
            (500, "of-a-later-release", "unknown why"),
        ] {
            assert_eq!(outcome(status, &problem(code)), expected, "{code}");
        }
        assert_eq!(outcome(204, ""), "done");
        let compat = r#"{"status":"error","message":"why","code":"no-member"}"#;
        assert_eq!(outcome(409, compat), "refused Invalid why");
        // A proxy that has lost the server cannot know what the server has done.
        assert!(outcome(502, "<html>").starts_with("unknown"));
        assert!(outcome(404, "").starts_with("refused Invalid"));
    }
}
