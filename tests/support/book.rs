//! The values that each key may have, by the answers that its writer got.
//!
//! An acknowledged write leaves one possible value, a refused one changes nothing, and one with an unknown outcome adds a value.

use std::{collections::BTreeMap, fmt, io};

use emberkeep::internal::tool::crash_test::random::Random;

use super::{
    Endpoint, ReplyExt,
    client::Reply,
    endpoint::{Header, Http, ONE, key_target},
    lanes::in_parts,
    wait::wait_for,
};

#[derive(Clone, Default)]
pub struct Book {
    possible: BTreeMap<String, Vec<State>>,
    /// The acknowledged writes, in the order of their answers.
    pub acknowledged: Vec<Ack>,
    pub refused: usize,
    pub unknown: usize,
}

/// An acknowledged write or delete.
#[derive(Clone, Debug)]
pub struct Ack {
    pub key: String,
    pub version: Option<u64>,
    /// The id of the set that took the write, in a cluster.
    pub set: Option<usize>,
}

/// The default is an absent key.
#[derive(Clone, Default)]
struct State {
    value: Option<Vec<u8>>,
    /// The version, known only from an answer.
    version: Option<u64>,
}

impl State {
    fn fits(&self, read: &Reply) -> bool {
        let Some(value) = &self.value else { return read.status == 404 };
        read.status == 200
            && read.body == *value
            && self.version.is_none_or(|own| read.version() == Some(own))
    }
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let Some(value) = &self.value else { return write!(out, "absent") };
        write!(out, "'{}' of {} bytes", value[..value.len().min(12)].escape_ascii(), value.len())?;
        self.version.map_or(Ok(()), |version| write!(out, " at version {version}"))
    }
}

impl Book {
    /// A book of these [writes](Self::fill).
    #[track_caller]
    pub fn filled<K: AsRef<str>, V: AsRef<[u8]>>(
        at: Endpoint,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Book {
        let mut book = Book::default();
        book.fill(at, entries);
        book
    }

    /// Writes these entries, and requires their acknowledgements. Retries a 503, and so follows a new primary.
    #[track_caller]
    pub fn fill<K: AsRef<str>, V: AsRef<[u8]>>(
        &mut self,
        at: Endpoint,
        entries: impl IntoIterator<Item = (K, V)>,
    ) {
        let mut client = at.client();
        for (key, value) in entries {
            let (key, value) = (key.as_ref(), value.as_ref());
            wait_for(key, || available(self.put(&mut client, key, value).unwrap())).ok().expect(key);
        }
    }

    /// Writes once.
    pub fn put(&mut self, client: &mut Http, key: &str, value: &[u8]) -> io::Result<Reply> {
        let reply = client.ask("PUT", &key_target(key), &[], value);
        self.record(key, Some(value), &reply);
        reply
    }

    /// Deletes once.
    pub fn delete(&mut self, client: &mut Http, key: &str) -> io::Result<Reply> {
        let reply = client.ask("DELETE", &key_target(key), &[], b"");
        self.record(key, None, &reply);
        reply
    }

    /// Records the answer to a write of `value`, or to a delete. Returns whether it is an acknowledgement.
    pub fn record(&mut self, key: &str, value: Option<&[u8]>, reply: &io::Result<Reply>) -> bool {
        let possible = self.possible.entry(key.to_owned()).or_insert_with(|| vec![State::default()]);
        let value = value.map(Vec::from);
        match reply {
            Ok(reply) if reply.status < 300 || reply.status == 404 && value.is_none() => {
                assert!(
                    reply.status < 300 || possible.iter().any(|state| state.fits(reply)),
                    "{key} is lost"
                );
                *possible = vec![State { value, version: reply.version() }];
                self.acknowledged.push(Ack {
                    key: key.to_owned(),
                    version: reply.version(),
                    set: set_of(reply),
                });
                return true;
            }
            Ok(Reply { status: 421 | 503 | 507, .. }) => self.refused += 1,
            // A detached copy whose forced command was refused.
            Ok(reply) if reply.status == 409 && reply.text().contains("detached copy") => self.refused += 1,
            Ok(Reply { status: 504, .. }) | Err(_) => {
                possible.push(State { value, version: None });
                self.unknown += 1;
            }
            Ok(reply) => panic!("{key}: an undocumented answer: {} {}", reply.status, reply.text()),
        }
        false
    }

    /// The keys that certainly exist.
    pub fn present(&self) -> Vec<String> {
        self.possible.keys().filter(|key| self.is_present(key)).cloned().collect()
    }

    /// Forgets the keys that a disaster may have taken.
    pub fn retain(&mut self, mut keeps: impl FnMut(&str) -> bool) {
        self.possible.retain(|key, _| keeps(key));
    }

    fn is_present(&self, key: &str) -> bool {
        self.possible[key].iter().all(|state| state.value.is_some())
    }

    /// Whether the reply to a read is a possible value of the key.
    pub fn judge(&self, key: &str, read: &Reply) -> Result<(), String> {
        let possible = &self.possible[key];
        if possible.iter().any(|state| state.fits(read)) {
            return Ok(());
        }
        let found = match read.status {
            200 => State { value: Some(read.body.clone()), version: read.version() }.to_string(),
            404 => State::default().to_string(),
            status => format!("not readable ({status} {})", read.text()),
        };
        let wanted = Vec::from_iter(possible.iter().map(State::to_string)).join(" or ");
        Err(format!("{key} is {found}, but must be {wanted}"))
    }

    /// Requires that a read is right, and makes its value the only possible one. No write may be in flight.
    #[track_caller]
    pub fn settle(&mut self, key: &str, read: &Reply) {
        self.judge(key, read).unwrap();
        self.possible.get_mut(key).unwrap().retain(|state| state.fits(read));
    }

    /// Reads every key once. Each answer must be right.
    #[track_caller]
    pub fn verify(&self, at: Endpoint, headers: &[Header]) {
        assert!(!self.possible.is_empty(), "nothing was written");
        let (mut client, url) = (at.client(), at.url());
        let wrong = Vec::from_iter(self.possible.keys().filter_map(|key| {
            self.judge(key, &client.ask("GET", &key_target(key), headers, b"").expect(&url)).err()
        }));
        assert!(
            wrong.is_empty(),
            "{} of {} keys are wrong at {url}: {}",
            wrong.len(),
            self.possible.len(),
            wrong[0]
        );
    }

    /// Waits until this very node, which may lag or still be starting, has every write.
    #[track_caller]
    pub fn wait_on(&self, at: Endpoint) {
        assert!(!self.possible.is_empty(), "nothing was written");
        let what = format!("replication to {}", at.url());
        // A key that may be absent comes last, because a node that lags would pass that check.
        let (present, others): (Vec<_>, Vec<_>) = self.possible.keys().partition(|key| self.is_present(key));
        let wait_for_keys = |keys: &[&String]| {
            let mut client = at.client();
            for key in keys {
                wait_for(&what, || {
                    let read = client.ask("GET", &key_target(key), &[ONE], b"");
                    self.judge(key, &read.map_err(|e| e.to_string())?)
                });
            }
        };
        in_parts(&present, wait_for_keys);
        in_parts(&others, wait_for_keys);
    }
}

fn available(reply: Reply) -> Result<Reply, String> {
    if reply.status == 503 { reply.ok() } else { Ok(reply) }
}

/// The id of the set that took a write, in a cluster.
pub fn set_of(reply: &Reply) -> Option<usize> {
    reply.header("emberkeep-seq")?.split_once('.')?.1.parse().ok()
}

/// Bytes that do not compress.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let (mut random, mut bytes) = (Random::new(seed), Vec::with_capacity(len + 8));
    while bytes.len() < len {
        bytes.extend_from_slice(&random.next().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

#[test]
fn a_lost_write_a_refused_write_and_another_version_are_found() {
    let reply = |status, version: u64, body: &str| Reply {
        status,
        headers: vec![("etag".to_owned(), format!("\"{version}\""))],
        body: body.into(),
    };
    let mut book = Book::default();
    for (value, status) in [("replaced", 201), ("acknowledged", 204), ("refused", 503), ("unknown", 504)] {
        book.record("key", Some(value.as_bytes()), &Ok(reply(status, 7, "")));
    }
    for (read, is_possible) in [
        (reply(200, 7, "acknowledged"), true),
        (reply(200, 8, "unknown"), true),
        (reply(200, 8, "acknowledged"), false),
        (reply(200, 7, "replaced"), false),
        (reply(200, 7, "refused"), false),
        (reply(404, 7, ""), false),
    ] {
        assert_eq!(book.judge("key", &read).is_ok(), is_possible, "{read:?}");
    }
    book.settle("key", &reply(200, 8, "unknown"));
    assert!(book.judge("key", &reply(200, 7, "acknowledged")).is_err());
}

/// Lines of JSON that depend on `seed`, and compress to about a quarter.
pub fn json_lines(seed: usize, len: usize) -> Vec<u8> {
    let mut text = Vec::new();
    while text.len() < len {
        let id = seed + text.len();
        text.extend_from_slice(
            format!("{{\"id\":{id},\"state\":\"open\",\"at\":{}}}\n", id * 7919).as_bytes(),
        );
    }
    text.truncate(len);
    text
}
