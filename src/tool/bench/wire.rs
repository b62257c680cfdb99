//! Encodes requests and decodes replies.
//!
//! Keys and values have fixed lengths, so the rest of a request is encoded only once. Staging a request copies its
//! parts, in both protocols.

use std::io;

use emberkeep_client::internal::{
    http1::{decode_status, write_request},
    resp::{Item, write_command},
};

use super::{
    Load,
    draw::Request,
    key::{KEY_LEN, key},
    target::{Protocol, Target},
    values::Values,
};
use crate::tool;

/// Stands in for the key while the parts of a request are split.
const KEY_MARK: &str = "\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01\x01";

/// The encoded parts of the requests of one load to one target.
#[derive(Debug)]
pub(super) struct Wire {
    protocol: Protocol,
    get: Around,
    set: Around,
    /// The bytes after the value.
    set_end: Vec<u8>,
}

/// The bytes before and after a key.
#[derive(Debug)]
struct Around {
    before: Vec<u8>,
    behind: Vec<u8>,
}

impl Around {
    fn key_in(request: &[u8]) -> Around {
        let at = request.windows(KEY_LEN).position(|window| window == KEY_MARK.as_bytes());
        let (before, rest) = request.split_at(at.expect("the key is in it"));
        Around { before: before.to_vec(), behind: rest[KEY_LEN..].to_vec() }
    }
}

/// What a reply says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Found,
    Missing,
    Stored,
    /// The kind of refusal: `HTTP 507`, `OOM`.
    Refused(String),
}

impl Wire {
    pub(super) fn new(target: &Target, load: &Load) -> Wire {
        let ttl = load.ttl.map(|ttl| ttl.as_millis().max(1).to_string());
        match target.protocol {
            Protocol::Http => Wire::http(&target.authority, load.value_len, ttl.as_deref()),
            Protocol::Resp => Wire::resp(load.value_len, ttl.as_deref()),
        }
    }

    fn http(host: &str, value_len: usize, ttl: Option<&str>) -> Wire {
        let headers = tool::headers(host);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let around = |method, query: &str, value: &[u8]| {
            let mut whole = Vec::new();
            write_request(&mut whole, method, &format!("/v1/keys/{KEY_MARK}{query}"), &headers, value);
            whole.truncate(whole.len() - value.len());
            Around::key_in(&whole)
        };
        let query = ttl.map_or(String::new(), |ms| format!("?ttl={ms}ms"));
        Wire {
            protocol: Protocol::Http,
            get: around("GET", "", b""),
            set: around("PUT", &query, &vec![0; value_len]),
            set_end: Vec::new(),
        }
    }

    fn resp(value_len: usize, ttl: Option<&str>) -> Wire {
        let around = |words: &[&[u8]]| {
            let mut whole = Vec::new();
            write_command(&mut whole, words);
            Around::key_in(&whole)
        };
        let value = vec![0; value_len];
        let mut words: Vec<&[u8]> = vec![b"SET", KEY_MARK.as_bytes(), &value];
        if let Some(ms) = ttl {
            words.extend([&b"PX"[..], ms.as_bytes()]);
        }
        let mut set = around(&words);
        // The CRLF after the key, and the length of the value with its own CRLF.
        let value_at = 2 + format!("${value_len}\r\n").len();
        let set_end = set.behind.split_off(value_at + value_len);
        set.behind.truncate(value_at);
        Wire { protocol: Protocol::Resp, get: around(&[b"GET", KEY_MARK.as_bytes()]), set, set_end }
    }

    /// Writes a request.
    pub(super) fn stage(&self, out: &mut Vec<u8>, request: Request, values: &Values) {
        let around = if request.is_read { &self.get } else { &self.set };
        out.extend_from_slice(&around.before);
        out.extend_from_slice(&key(request.key));
        out.extend_from_slice(&around.behind);
        if !request.is_read {
            out.extend_from_slice(values.of(request.key));
            out.extend_from_slice(&self.set_end);
        }
    }

    /// The first reply, and its length in bytes; `None` if it is incomplete. Only the low-level decoders are used:
    /// building a value for each reply would add to the latency.
    ///
    /// # Errors
    /// If this is not a reply of this protocol.
    pub(super) fn answer(&self, input: &[u8], is_read: bool) -> io::Result<Option<(Answer, usize)>> {
        Ok(match self.protocol {
            Protocol::Http => decode_status(input)?.map(|(status, len)| (of_status(status, is_read), len)),
            Protocol::Resp => Item::decode(input)?.map(|(item, len)| (of_item(item, is_read), len)),
        })
    }
}

fn of_status(status: u16, is_read: bool) -> Answer {
    match (is_read, status) {
        (true, 200) => Answer::Found,
        (true, 404) => Answer::Missing,
        (false, 200 | 201 | 204) => Answer::Stored,
        _ => Answer::Refused(format!("HTTP {status}")),
    }
}

fn of_item(item: Item<'_>, is_read: bool) -> Answer {
    match (is_read, item) {
        (true, Item::Bulk(_)) => Answer::Found,
        (true, Item::Nil) => Answer::Missing,
        (false, Item::Simple(b"OK")) => Answer::Stored,
        // By convention the first word is the kind: ERR, OOM, LOADING.
        (_, Item::Error(text)) => {
            let word = text.split(|&byte| byte == b' ').next().unwrap_or_default();
            Answer::Refused(String::from_utf8_lossy(&word[..word.len().min(32)]).into_owned())
        }
        _ => Answer::Refused("unexpected reply".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        super::{ValueKind, draw::tests::load},
        *,
    };
    use crate::tool::crash_test::random::Random;

    fn staged(address: &str, ttl: Option<Duration>, is_read: bool) -> String {
        let load = Load { value_len: 3, ttl, ..load() };
        let target: Target = address.parse().unwrap();
        let values = Values::new(ValueKind::Random, 3, Random::new(1));
        let mut out = Vec::new();
        Wire::new(&target, &load).stage(&mut out, Request { is_read, key: 7 }, &values);
        let value = values.of(7);
        // Replaces the random bytes of the value.
        if let Some(at) = out.windows(3).position(|window| window == value) {
            out.splice(at..at + 3, *b"VAL");
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn requests_are_what_the_protocols_ask_for() {
        let ttl = Some(Duration::from_millis(1500));
        for (address, ttl, is_read, expected) in [
            ("http://h:80", None, true, "GET /v1/keys/key:000000000007 HTTP/1.1\r\nhost: h:80\r\n\r\n"),
            (
                "http://h:80",
                None,
                false,
                "PUT /v1/keys/key:000000000007 HTTP/1.1\r\nhost: h:80\r\ncontent-length: 3\r\n\r\nVAL",
            ),
            (
                "http://h:80",
                ttl,
                false,
                "PUT /v1/keys/key:000000000007?ttl=1500ms HTTP/1.1\r\nhost: h:80\r\ncontent-length: 3\r\n\r\nVAL",
            ),
            ("redis://h", None, true, "*2\r\n$3\r\nGET\r\n$16\r\nkey:000000000007\r\n"),
            ("redis://h", None, false, "*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$3\r\nVAL\r\n"),
            (
                "redis://h",
                ttl,
                false,
                "*5\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$3\r\nVAL\r\n$2\r\nPX\r\n$4\r\n1500\r\n",
            ),
        ] {
            assert_eq!(staged(address, ttl, is_read), expected);
        }
    }

    #[test]
    fn a_reply_is_an_answer_or_a_refusal_by_its_kind() {
        let refused = |kind: &str| Answer::Refused(kind.to_owned());
        for (address, reply, is_read, expected) in [
            ("http://h", "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\nv", true, Answer::Found),
            ("http://h", "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", true, Answer::Missing),
            ("http://h", "HTTP/1.1 201 Created\r\ncontent-length: 0\r\n\r\n", false, Answer::Stored),
            ("http://h", "HTTP/1.1 204 No Content\r\n\r\n", false, Answer::Stored),
            ("http://h", "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n", false, refused("HTTP 404")),
            ("http://h", "HTTP/1.1 507 Full\r\ncontent-length: 0\r\n\r\n", false, refused("HTTP 507")),
            ("redis://h", "$1\r\nv\r\n", true, Answer::Found),
            ("redis://h", "$-1\r\n", true, Answer::Missing),
            ("redis://h", "+OK\r\n", false, Answer::Stored),
            ("redis://h", "-OOM command not allowed\r\n", false, refused("OOM")),
            ("redis://h", "-LOADING\r\n", true, refused("LOADING")),
            ("redis://h", "+OK\r\n", true, refused("unexpected reply")),
            ("redis://h", ":1\r\n", false, refused("unexpected reply")),
        ] {
            let wire = Wire::new(&address.parse().unwrap(), &load());
            let answer = wire.answer(reply.as_bytes(), is_read).unwrap();
            assert_eq!(answer, Some((expected, reply.len())), "{address} {reply}");
        }
    }

    #[test]
    fn a_server_of_the_other_protocol_is_noticed() {
        let http = Wire::new(&"http://h".parse().unwrap(), &load());
        let resp = Wire::new(&"redis://h".parse().unwrap(), &load());
        assert!(http.answer(b"-ERR unknown command 'GET'\r\n", true).is_err());
        assert!(resp.answer(b"HTTP/1.1 400 Bad Request\r\n\r\n", true).is_err());
    }
}
