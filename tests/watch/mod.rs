//! `/v1/watch` and `/v1/explain` on the real binary.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests look at a real server from outside, in real time"
)]

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::random::Random;
use serde_json::Value;

use crate::support::{
    Node, ReplyExt, Writer, budget,
    client::{Connection, connect},
    size::seed,
    wait::{eventually, rounds},
};

/// A client that follows the changes.
struct Watcher {
    connection: Connection,
    /// Behind the last block.
    place: String,
}

/// One change: its place, its kind and its data.
type Event = (String, String, Value);

impl Watcher {
    /// Continues behind `place`, or begins now if it is empty.
    fn open(address: SocketAddr, query: &str, place: &str) -> io::Result<Watcher> {
        let connection = connect(address)?;
        let last = if place.is_empty() { String::new() } else { format!("Last-Event-ID: {place}\r\n") };
        connection
            .send(format!("GET /v1/watch?{query} HTTP/1.1\r\nHost: localhost\r\n{last}\r\n").as_bytes())?;
        let mut watcher = Watcher { connection, place: place.to_owned() };
        let head = watcher.line()?;
        if !head.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(head));
        }
        while !watcher.line()?.starts_with("transfer-encoding") {}
        Ok(watcher)
    }

    fn line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.connection.received().iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8(self.connection.received()[..end].to_vec()).expect("it is text");
                self.connection.take(end + 1);
                return Ok(line);
            }
            self.connection.receive()?;
        }
    }

    /// The next block: a change, or `None` if only the place has moved.
    fn next(&mut self) -> io::Result<Option<Event>> {
        let (mut place, mut kind, mut data) = (None, None, None);
        loop {
            let line = self.line()?;
            match line.split_once(": ") {
                // The sizes of the pieces in between end in a carriage return, which no line of an event has.
                _ if line.ends_with('\r') => {}
                None if line.is_empty() => break,
                Some(("id", text)) => place = Some(text.to_owned()),
                Some(("event", text)) => kind = Some(text.to_owned()),
                Some(("data", text)) => data = Some(serde_json::from_str(text).expect("it is JSON")),
                _ => {}
            }
        }
        let Some(place) = place else { return Ok(None) };
        self.place.clone_from(&place);
        Ok(kind.zip(data).map(|(kind, data)| (place, kind, data)))
    }

    /// The next change.
    fn change(&mut self) -> Event {
        rounds("a change").find_map(|_| self.next().unwrap()).unwrap()
    }
}

#[test]
fn a_change_of_a_collection_is_a_put_with_its_media_type_and_no_value() {
    let node = Node::start(&[]);
    let mut watcher = Watcher::open(node.http, "values=true", "").unwrap();
    for command in ["RPUSH l a", "RPUSH l b", "LPOP l"] {
        node.say(command);
        let (_, kind, data) = watcher.change();
        let read = node.request("HEAD", "/v1/keys/l", b"");
        assert_eq!((&*kind, data["content_type"].as_str()), ("put", read.header("content-type")));
        assert_eq!(Some(&*data["version"].to_string()), read.header("etag"));
        assert_eq!((data.get("value"), data.get("value64")), (None, None));
    }
    node.say("LPOP l");
    assert_eq!(watcher.change().1, "delete");
}

#[test]
fn changes_come_in_order_with_what_a_client_asked_for() {
    let server = Node::start(&[]);
    let address = server.http;
    let mut all = Watcher::open(address, "prefix=a&values=true", "").unwrap();
    assert_eq!(all.next().unwrap(), None, "first the place where it begins");
    let begin = all.place.clone();
    server.request("PUT", "/v1/keys/a1?ttl=1h", b"one");
    server.request("PUT", "/v1/keys/b1", b"not seen");
    server.request("DELETE", "/v1/keys/a1", b"");
    server.request("PUT", "/v1/keys/a2", &[0xff]);
    let seen = [all.change(), all.change(), all.change()];
    let kinds: Vec<(&str, &str)> =
        seen.iter().map(|(_, kind, data)| (&**kind, data["key"].as_str().unwrap())).collect();
    assert_eq!(kinds, [("put", "a1"), ("delete", "a1"), ("put", "a2")]);
    assert_eq!((&seen[0].2["value"], &seen[2].2["value64"]), (&"one".into(), &"_w".into()));
    assert!(seen[0].2["expires_at"].as_u64().is_some_and(|at| at > seen[0].2["at"].as_u64().unwrap()));

    let mut deletes = Watcher::open(address, &format!("events=delete&since={begin}"), "").unwrap();
    assert_eq!(deletes.change(), seen[1]);
    for (query, status) in
        [("since=x", 400), ("since=99999999999999999", 409), ("events=set", 400), ("prefx=a", 400)]
    {
        let refused = Watcher::open(address, query, "").err().expect(query).to_string();
        assert!(refused.contains(&status.to_string()), "{query}: {refused}");
    }
}

#[test]
fn a_server_that_stops_ends_the_stream_and_does_not_wait_for_its_clients() {
    let mut server = Node::start(&[]);
    let mut watcher = Watcher::open(server.http, "", "").unwrap();
    watcher.next().unwrap();
    server.stop();
    assert!(watcher.next().is_ok(), "it says why it ends");
    assert!(watcher.next().is_err());
}

/// The server is killed and the client cut off at random, again and again. Each acknowledged write is seen exactly once, and
/// no write twice. `EMBERKEEP_SEED` repeats a run.
#[test]
fn a_client_misses_nothing_and_sees_nothing_twice_whoever_is_killed() {
    budget::reserve(3);
    let (mut random, mut server) = (Random::new(seed()), Node::start(&[]));
    let address = server.http;
    let mut first = Watcher::open(address, "", "").unwrap();
    first.next().unwrap();
    drop(first.connection);

    // Two clients, so that a write is in flight while one of them pauses.
    let writer = Writer::start("key", [server.client(), server.client()], &[], 1);
    writer.load.set_pause(Duration::from_millis(1));
    let (mut seen, mut place) = (Vec::new(), first.place);
    let mut follow = |until: Instant, last: Option<&str>| {
        let Ok(mut watcher) = Watcher::open(address, "events=put", &place) else { return false };
        for _ in rounds("the last key").take_while(|_| last.is_some() || Instant::now() < until) {
            let Ok(next) = watcher.next() else { break };
            place.clone_from(&watcher.place);
            if let Some((id, _, data)) = next {
                let key = data["key"].as_str().unwrap().to_owned();
                if last == Some(&*key) {
                    return true;
                }
                seen.push((id.parse::<u64>().unwrap(), key));
            }
        }
        false
    };
    for round in 1..=12 {
        eventually(|| writer.book().acknowledged.len() >= 5 * round);
        for _ in 0..random.within(1..4) {
            follow(Instant::now() + Duration::from_millis(random.within(0..60)), None);
        }
        server.restart();
    }
    let acknowledged = writer.finish().acknowledged;
    server.put("last", b"v");
    assert!(follow(Instant::now(), Some("last")));

    assert!(acknowledged.len() > 50, "hardly anything was written: this has tested nothing");
    assert!(seen.is_sorted_by(|(a, _), (b, _)| a < b), "each place comes once");
    let keys = BTreeSet::from_iter(seen.iter().map(|(_, key)| key));
    assert_eq!(keys.len(), seen.len(), "a change came twice");
    let missing = Vec::from_iter(acknowledged.iter().filter(|ack| !keys.contains(&ack.key)));
    assert!(missing.is_empty(), "these were acknowledged and never seen: {missing:?}");
}

#[test]
fn a_key_that_is_gone_is_explained_also_after_a_crash() {
    let mut server = Node::start(&["--max-items", "2"]);
    for key in ["a", "b"] {
        server.request("PUT", &format!("/v1/keys/{key}"), b"v");
    }
    server.request("DELETE", "/v1/keys/a", b"");
    for key in ["c", "d", "e"] {
        server.request("PUT", &format!("/v1/keys/{key}"), b"v");
    }
    server.set_flags(&[]).restart();
    let state = |key: &str| {
        let json = server.request("GET", &format!("/v1/explain/{key}"), b"").json();
        assert!(json["explanation"].as_str().is_some_and(|text| text.ends_with('.')), "{json}");
        (json["state"].as_str().unwrap().to_owned(), json["limit"].as_str().map(str::to_owned))
    };
    assert_eq!(state("a").0, "deleted");
    assert_eq!(state("none").0, "never_seen");
    let states = ["b", "c", "d", "e"].map(state);
    let evicted = states.iter().filter(|state| **state == ("evicted".to_owned(), Some("items".to_owned())));
    let present = states.iter().filter(|state| state.0 == "present");
    assert_eq!((evicted.count(), present.count()), (2, 2), "{states:?}");
}

#[test]
fn all_keys_are_listed_page_by_page() {
    let mut server = Node::start(&[]);
    let expected: Vec<String> = (10..60).map(|n| format!("a/{n}")).collect();
    for key in expected.iter().map(|key| &**key).chain(["b"]) {
        server.request("PUT", &format!("/v1/keys/{key}"), b"value");
    }
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = server.request("GET", &format!("/v1/keys?prefix=a/&limit=7{cursor}"), b"").json();
        for key in page["keys"].as_array().unwrap() {
            assert_eq!(key["bytes"], 5);
            found.push(key["key"].as_str().unwrap().to_owned());
        }
        match page["cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    found.sort();
    assert_eq!(found, expected);
    server.restart();
    let stale = server.request("GET", "/v1/keys?cursor=0-0badcafe-7", b"");
    assert_eq!(stale.status, 400, "a cursor of another process has no meaning here");
}
