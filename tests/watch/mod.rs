//! `/v1/watch` and `/v1/explain` on the real binary.

#![expect(
    clippy::disallowed_methods,
    reason = "these tests look at a real server from outside, in real time"
)]

use std::{
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use emberkeep::tool::crash_test::fresh_seed;
use hyper::Method;
use serde_json::Value;

use crate::{
    replication::fixture::Node,
    support::{
        client::{Connection, connect},
        process::Process,
        wait::{Deadline, eventually},
    },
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
        let deadline = Deadline::start();
        loop {
            deadline.check();
            if let Some(event) = self.next().unwrap() {
                return event;
            }
        }
    }
}

fn serve(dir: &Path) -> Process {
    Process::serve(dir, &[])
}

#[test]
fn a_change_of_a_collection_is_a_put_with_its_media_type_and_no_value() {
    let mut node = Node::start(&[]);
    let port: u16 = node.url().rsplit(':').next().unwrap().parse().unwrap();
    let mut watcher = Watcher::open(([127, 0, 0, 1], port).into(), "values=true", "").unwrap();
    for command in ["RPUSH l a", "RPUSH l b", "LPOP l"] {
        node.redis(command);
        let (_, kind, data) = watcher.change();
        let read = node.request(Method::HEAD, "/v1/keys/l", &[], b"");
        assert_eq!((&*kind, data["content_type"].as_str()), ("put", read.header("content-type")));
        assert_eq!(Some(&*data["version"].to_string()), read.header("etag"));
        assert_eq!((data.get("value"), data.get("value64")), (None, None));
    }
    node.redis("LPOP l");
    assert_eq!(watcher.change().1, "delete");
}

#[test]
fn changes_come_in_order_with_what_a_client_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = serve(dir.path());
    let address = server.address().unwrap();
    let mut all = Watcher::open(address, "prefix=a&values=true", "").unwrap();
    assert_eq!(all.next().unwrap(), None, "first the place where it begins");
    let begin = all.place.clone();
    server.request(Method::PUT, "/v1/keys/a1?ttl=1h", b"one");
    server.request(Method::PUT, "/v1/keys/b1", b"not seen");
    server.request(Method::DELETE, "/v1/keys/a1", b"");
    server.request(Method::PUT, "/v1/keys/a2", &[0xff]);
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
    let dir = tempfile::tempdir().unwrap();
    let mut server = serve(dir.path());
    let mut watcher = Watcher::open(server.address().unwrap(), "", "").unwrap();
    watcher.next().unwrap();
    server.signal("TERM");
    assert!(server.wait().success());
    assert!(watcher.next().is_ok(), "it says why it ends");
    assert!(watcher.next().is_err());
}

/// The server is killed and the client cut off at random, again and again. Each acknowledged write is seen exactly once, and
/// no write twice. `EMBERKEEP_SEED` repeats a run.
#[test]
fn a_client_misses_nothing_and_sees_nothing_twice_whoever_is_killed() {
    let seed = std::env::var("EMBERKEEP_SEED").map_or_else(|_| fresh_seed(), |seed| seed.parse().unwrap());
    eprintln!("again: EMBERKEEP_SEED={seed} cargo test --test main whoever_is_killed -- --nocapture");
    let mut state = seed | 1;
    let mut random = move |below: u64| {
        // xorshift64: enough to spread the kills.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % below
    };
    let dir = tempfile::tempdir().unwrap();
    let mut server = serve(dir.path());
    let address = Arc::new(Mutex::new(server.address().unwrap()));
    let is_over = Arc::new(AtomicBool::new(false));
    let begin = Watcher::open(*address.lock().unwrap(), "", "").and_then(|mut watcher| {
        watcher.next()?;
        Ok(watcher.place)
    });

    let written = Arc::new(AtomicUsize::new(0));
    let writer = thread::spawn({
        let (address, is_over, written) = (address.clone(), is_over.clone(), written.clone());
        move || {
            let (mut acknowledged, mut number) = (Vec::new(), 0);
            while !is_over.load(Ordering::SeqCst) {
                let at = *address.lock().unwrap();
                let Ok(mut connection) = connect(at) else { continue };
                while let Ok(reply) = connection.request("PUT", &format!("/v1/keys/{number}"), &[], b"v") {
                    if reply.status / 100 == 2 {
                        acknowledged.push(number);
                        written.fetch_add(1, Ordering::SeqCst);
                    }
                    number += 1;
                    if is_over.load(Ordering::SeqCst) {
                        break;
                    }
                }
                // Its outcome is unknown.
                number += 1;
            }
            acknowledged
        }
    });
    let (mut seen, mut place) = (Vec::new(), begin.unwrap());
    let mut follow = |address: SocketAddr, until: Instant, last: Option<&str>| {
        let Ok(mut watcher) = Watcher::open(address, "events=put", &place) else { return false };
        while last.is_some() || Instant::now() < until {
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
        eventually(|| written.load(Ordering::SeqCst) >= 5 * round);
        for _ in 0..=random(3) {
            // Not while the address is locked: the writer needs it.
            let at = *address.lock().unwrap();
            follow(at, Instant::now() + Duration::from_millis(random(60)), None);
        }
        server.kill();
        server = serve(dir.path());
        *address.lock().unwrap() = server.address().unwrap();
    }
    is_over.store(true, Ordering::SeqCst);
    let acknowledged = writer.join().unwrap();
    server.request(Method::PUT, "/v1/keys/last", b"v");
    let at = *address.lock().unwrap();
    assert!(follow(at, Instant::now(), Some("last")));

    assert!(acknowledged.len() > 50, "hardly anything was written: this has tested nothing");
    assert!(seen.is_sorted_by(|(a, _), (b, _)| a < b), "each place comes once");
    let mut keys: Vec<u64> = seen.iter().map(|(_, key)| key.parse().unwrap()).collect();
    keys.sort_unstable();
    let count = keys.len();
    keys.dedup();
    assert_eq!(keys.len(), count, "a change came twice");
    let missing: Vec<u64> = acknowledged.into_iter().filter(|key| keys.binary_search(key).is_err()).collect();
    assert_eq!(missing, [0; 0], "these were acknowledged and never seen");
}

#[test]
fn a_key_that_is_gone_is_explained_also_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Process::serve(dir.path(), &["--max-items", "2"]);
    for key in ["a", "b"] {
        server.request(Method::PUT, &format!("/v1/keys/{key}"), b"v");
    }
    server.request(Method::DELETE, "/v1/keys/a", b"");
    for key in ["c", "d", "e"] {
        server.request(Method::PUT, &format!("/v1/keys/{key}"), b"v");
    }
    server.kill();
    let mut server = serve(dir.path());
    let mut state = |key: &str| {
        let reply = server.request(Method::GET, &format!("/v1/explain/{key}"), b"");
        let json: Value = serde_json::from_slice(&reply.body).unwrap();
        assert!(json["explanation"].as_str().is_some_and(|text| text.ends_with('.')), "{json}");
        (json["state"].as_str().unwrap().to_owned(), json["limit"].as_str().map(str::to_owned))
    };
    assert_eq!(state("a").0, "deleted");
    assert_eq!(state("none").0, "never_seen");
    let states = ["b", "c", "d", "e"].map(&mut state);
    let evicted = states.iter().filter(|state| **state == ("evicted".to_owned(), Some("items".to_owned())));
    let present = states.iter().filter(|state| state.0 == "present");
    assert_eq!((evicted.count(), present.count()), (2, 2), "{states:?}");
}

#[test]
fn all_keys_are_listed_page_by_page() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = serve(dir.path());
    let expected: Vec<String> = (10..60).map(|n| format!("a/{n}")).collect();
    for key in expected.iter().map(|key| &**key).chain(["b"]) {
        server.request(Method::PUT, &format!("/v1/keys/{key}"), b"value");
    }
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let reply = server.request(Method::GET, &format!("/v1/keys?prefix=a/&limit=7{cursor}"), b"");
        let page: Value = serde_json::from_slice(&reply.body).unwrap();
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
    server.kill();
    let mut server = serve(dir.path());
    let stale = server.request(Method::GET, "/v1/keys?cursor=0-0badcafe-7", b"");
    assert_eq!(stale.status, 400, "a cursor of another process has no meaning here");
}
