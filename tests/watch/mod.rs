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

use emberkeep::internal::tool::crash_test::random::Random;
use serde_json::Value;

use crate::support::grpc::{self, messages::WatchRequest};
use crate::support::{
    Node, ReplyExt, Security, Site, Writer, budget,
    client::{Connection, connect},
    endpoint::QUORUM,
    security::ADMIN_KEY,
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
        let last = if place.is_empty() { String::new() } else { format!("Last-Event-ID: {place}\r\n") };
        Ok(Watcher { place: place.to_owned(), ..Watcher::open_with(address, query, &last)? })
    }

    /// Opens a stream with these lines of headers.
    fn open_with(address: SocketAddr, query: &str, headers: &str) -> io::Result<Watcher> {
        let connection = connect(address)?;
        connection
            .send(format!("GET /v1/watch?{query} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").as_bytes())?;
        let mut watcher = Watcher { connection, place: String::new() };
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

/// The values of the next puts. A put without a value is `-`.
fn values(watcher: &mut Watcher, count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|_| watcher.change().2["value"].as_str().unwrap_or("-").to_owned()))
}

/// Regression: a key with the role `read` could fetch every value in the log.
#[tokio::test]
async fn only_an_admin_gets_values_that_were_gone_before_the_connection() {
    let server = Site::with(Security::Keys).start("data", &[]);
    let long = "compressed".repeat(5000);
    let (mut client, set_long) = (server.connect(), format!("SET long {long}"));
    for line in
        ["SET f flushed", "FLUSHALL", "SET d deleted", "DEL d", "SET e expired PX 1", "SET r replaced"]
    {
        client.say(line);
    }
    for line in ["SET r replacer", "EXPIRE r 1000", "MULTI", "SET t first", "SET t later", "EXEC", &set_long]
    {
        client.say(line);
    }
    eventually(|| server.get("e").is_none());
    server.put("last", b"last");
    let open =
        |headers: &str| Watcher::open_with(server.http, "since=0&values=true&events=put", headers).unwrap();
    let mut admin = open(&format!("x-api-key: {ADMIN_KEY}\r\n"));
    let mut all = Vec::<String>::new();
    while all.last().is_none_or(|value| value != "last") {
        all.extend(values(&mut admin, 1));
    }
    assert_eq!(all[..5], ["flushed", "deleted", "expired", "replaced", "replacer"]);
    let is_current = |value: &str| ["replacer", "later", &long, "last"].contains(&value);
    let current =
        Vec::from_iter(all.iter().map(|value| if is_current(value) { value.as_str() } else { "-" }));

    // A node that forwards a stream says so if its client is no admin.
    let mut forwarded = open(&format!("x-api-key: {ADMIN_KEY}\r\nemberkeep-no-past-values: 1\r\n"));
    let mut watchers = vec![];
    for role in ["read", "write"] {
        let request = format!(r#"{{"name":"{role}","role":"{role}"}}"#);
        let created = server.insist("POST", "/v1/api-keys", request.as_bytes()).json();
        let key = created["key"].as_str().unwrap();
        let mut watcher = open(&format!("x-api-key: {key}\r\n"));
        assert_eq!(values(&mut watcher, all.len()), current, "{role}");
        watchers.push(watcher);

        let mut request =
            tonic::Request::new(WatchRequest { since: "0".into(), values: true, ..WatchRequest::default() });
        request.metadata_mut().insert("x-api-key", key.parse().unwrap());
        let mut cache = grpc::client(server.http).await;
        let (mut changes, mut seen) =
            (cache.watch(request).await.unwrap().into_inner(), Vec::<String>::new());
        while seen.last().is_none_or(|value| value != "last") {
            let value = changes.message().await.unwrap().unwrap().value;
            seen.extend(value.map(|value| String::from_utf8(value.to_vec()).unwrap()));
        }
        assert_eq!(seen, ["replacer", "later", &long, "last"], "{role}");
    }
    assert_eq!(values(&mut forwarded, all.len()), current);

    // A connected client could have read this value.
    client.say("SET brief seen");
    client.say("DEL brief");
    for watcher in &mut watchers {
        assert_eq!(values(watcher, 1), ["seen"]);
    }
}

/// Regression: a client that follows the HTML standard took the absent id for its position, and missed all writes until it reconnected.
#[test]
fn the_reply_that_asks_an_event_source_to_retry_repeats_its_position() {
    let mut primary = Node::start(&[]);
    let replica = primary.start_replica(&[]);
    replica.wait_ready();
    primary.kill();
    for (query, last, id) in
        [("", "7-2", "id: 7-2\n"), ("since=5", "7", "id: 7\n"), ("since=5", "", "id: 5\n"), ("", "", "")]
    {
        let headers = [("accept", "text/event-stream"), ("last-event-id", last), QUORUM];
        let text = replica.ask("GET", &format!("/v1/watch?{query}"), &headers, b"").unwrap().text();
        let expected = format!("retry: 1000\n{id}event: end\ndata: ");
        assert!(text.starts_with(&expected), "{text}");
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
