//! Replicas on a network that loses packets and is cut, under a client that writes all the time.
//!
//! At the end of each test the primary is killed, and everything that the replica must have is read from it. The tests are
//! ignored unless asked for, because they need namespaces: `.ci/run network`.

mod writer;

use std::{io::Write, net::TcpStream};

use hyper::Method;
use serde_json::Value;

use self::writer::Writer;
use super::fixture::{Node, eventually};
use crate::support::lan::{Host, Lan, cut, heal};

/// Two hosts, a key that their nodes share, and what the second one needs to follow the first.
struct Pair {
    a: Host,
    b: Host,
    key: String,
    follows_a: String,
    _key_file: tempfile::NamedTempFile,
}

impl Pair {
    fn new() -> Pair {
        let mut lan = Lan::new();
        let (a, b) = (lan.host(), lan.host());
        let key_file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(key_file.path(), "0123456789abcdef").unwrap();
        let key = format!("--peer-key-file={}", key_file.path().display());
        let follows_a = format!("--replica-of=http://{}", a.address());
        Pair { a, b, key, follows_a, _key_file: key_file }
    }

    fn start(&self, flags: &[&str]) -> (Node, Node) {
        let flags = [&[&*self.key], flags].concat();
        let primary = serve(&self.a, &flags);
        (primary, serve(&self.b, &[&flags[..], &[&*self.follows_a]].concat()))
    }

    /// Stops the writer and kills the primary. The replica must have every write that was acknowledged.
    #[track_caller]
    fn loses_primary(&self, writer: Writer, mut primary: Node, replica: &mut Node) {
        let book = writer.stop();
        book.reaches(replica);
        primary.kill();
        book.is_at(self.b.address());
    }
}

fn serve(host: &Host, flags: &[&str]) -> Node {
    Node::elsewhere(host.serve(flags), host.address())
}

fn report(node: &mut Node) -> Value {
    serde_json::from_slice(&node.request(Method::GET, "/v1/replication", &[], b"").body).unwrap()
}

fn replica_count(primary: &mut Node) -> usize {
    report(primary)["replicas"].as_array().unwrap().len()
}

/// The age of the data, as the replica reports it to a client.
fn staleness_ms(replica: &mut Node) -> u64 {
    let reply = replica.request(Method::GET, "/v1/keys/w0", &[], b"");
    assert_eq!(reply.status, 200, "reads go on");
    reply.header("emberkeep-staleness-ms").unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_keeps_up_while_packets_are_lost() {
    let pair = Pair::new();
    let (primary, mut replica) = pair.start(&[]);
    let writer = Writer::start(pair.a.address(), 1000, &[]);
    writer.goes_on(1);
    pair.a.loses_percent_of(&pair.b, 8);
    pair.b.loses_percent_of(&pair.a, 8);
    for _ in 0..5 {
        writer.goes_on(100);
        writer.pause().reaches(&mut replica);
    }
    pair.loses_primary(writer, primary, &mut replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_that_was_cut_off_for_longer_than_the_log_is_kept_copies_a_snapshot() {
    let pair = Pair::new();
    let (mut primary, mut replica) =
        pair.start(&["--replica-log", "0", "--segment-size", "4MiB", "--checkpoint-size", "4MiB"]);
    let writer = Writer::start(pair.a.address(), 20_000, &[]);
    writer.goes_on(1);
    writer.pause().reaches(&mut replica);
    cut(&pair.a, &pair.b);
    // The primary keeps the log for a replica that it considers connected.
    eventually(|| replica_count(&mut primary) == 0);
    // More than a segment, so that the log behind the replica is in files that can be deleted.
    writer.goes_on(300);
    // The primary may be taking a snapshot by itself.
    eventually(|| primary.request(Method::POST, "/v1/snapshots?wait=true", &[], b"").status == 201);
    assert!(!pair.b.has_snapshot());
    heal(&pair.a, &pair.b);
    writer.goes_on(1);
    writer.pause().reaches(&mut replica);
    assert!(pair.b.has_snapshot(), "it was copied, because the log before it is gone");
    pair.loses_primary(writer, primary, &mut replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_notices_that_one_direction_is_cut_and_connects_again() {
    let pair = Pair::new();
    let (mut primary, mut replica) = pair.start(&[]);
    let writer = Writer::start(pair.a.address(), 1000, &[]);
    writer.goes_on(1);
    writer.pause().reaches(&mut replica);
    for (deaf, to) in [(&pair.b, &pair.a), (&pair.a, &pair.b)] {
        eventually(|| report(&mut replica)["primary"]["state"] == "following");
        deaf.is_deaf_to(to);
        eventually(|| report(&mut replica)["primary"]["state"] == "connecting");
        let before = staleness_ms(&mut replica);
        eventually(|| staleness_ms(&mut replica) > before + 1000);
        deaf.hears_all();
        writer.goes_on(1);
        writer.pause().reaches(&mut replica);
        eventually(|| staleness_ms(&mut replica) < before);
        assert_eq!(replica_count(&mut primary), 1, "the old connection of the same replica does not count");
    }
    pair.loses_primary(writer, primary, &mut replica);
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_primary_that_was_cut_off_during_a_promotion_steps_down_and_keeps_what_it_has() {
    let pair = Pair::new();
    let (old, mut new) = pair.start(&[]);
    let to_old = Writer::start(pair.a.address(), 1000, &[("emberkeep-no-forward", "1")]);
    to_old.goes_on(100);
    let shared = {
        let book = to_old.pause();
        book.reaches(&mut new);
        cut(&pair.a, &pair.b);
        book.clone()
    };
    to_old.goes_on(100);
    let reply = new.request(Method::POST, "/v1/promote", &[], b"");
    let text = String::from_utf8(reply.body.to_vec()).unwrap();
    assert!(reply.status == 200 && text.contains("\"handed_over\":false"), "{text}");
    new.put("new", b"1");
    // It still remembers that when it is restarted before it can notify the old primary.
    new.kill();
    let mut new = serve(&pair.b, &[&pair.key]);
    to_old.goes_on(100);
    heal(&pair.a, &pair.b);

    eventually(|| !to_old.pause().refused.is_empty());
    let book = to_old.stop();
    let mut old = old;
    let mut put = || old.request(Method::PUT, "/v1/keys/x", &[("emberkeep-no-forward", "1")], b"1");
    // While it syncs the end of its log, it refuses writes but does not name its successor yet.
    let mut refused = put();
    eventually(|| {
        if refused.status == 503 {
            refused = put();
        }
        refused.status != 503
    });
    let successor = format!("http://{}/v1/keys/x", pair.b.address());
    assert_eq!((refused.status, refused.header("location")), (421, Some(&*successor)));
    assert_eq!(old.request(Method::PUT, "/v1/keys/y", &[], b"2").status, 201, "forwarded");
    assert_eq!(new.get("y"), Some(b"2".to_vec()));
    eventually(|| old.health().contains("frames that are not in the history"));

    shared.is_at(pair.b.address());
    new.kill();
    book.is_at(pair.a.address());
    old.kill();
    old = serve(&pair.a, &[&pair.key]);
    assert_eq!(report(&mut old)["role"], "replica");
    book.is_at(pair.a.address());
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_replica_that_is_cut_off_serves_reads_and_refuses_writes() {
    let pair = Pair::new();
    let (mut primary, mut replica) = pair.start(&[]);
    // Through the replica.
    let writer = Writer::start(pair.b.address(), 1000, &[]);
    writer.goes_on(100);
    cut(&pair.a, &pair.b);
    let before = staleness_ms(&mut replica);
    eventually(|| staleness_ms(&mut replica) > before + 1000);
    eventually(|| writer.pause().refused.len() >= 3);
    heal(&pair.a, &pair.b);
    writer.goes_on(100);
    let book = writer.stop();
    book.reaches(&mut replica);
    book.is_at(pair.a.address());
    primary.kill();
    book.is_at(pair.b.address());
}

#[test]
#[ignore = "needs namespaces: .ci/run network"]
fn a_promotion_waits_for_what_a_slow_network_still_has_to_bring() {
    let pair = Pair::new();
    let (mut old, mut new) = pair.start(&[]);
    let writer = Writer::start(pair.a.address(), 50_000, &[("emberkeep-no-forward", "1")]);
    writer.goes_on(1);
    writer.pause().reaches(&mut new);
    pair.b.hears_slowly(&pair.a, 500);
    writer.goes_on(100);
    // The operator cancels the request.
    let mut operator = TcpStream::connect(pair.b.address()).unwrap();
    write!(operator, "POST /v1/promote HTTP/1.1\r\nHost: {}\r\n\r\n", pair.b.address()).unwrap();
    eventually(|| report(&mut old)["role"] == "replica");
    drop(operator);
    eventually(|| report(&mut new)["role"] == "primary");
    let book = writer.stop();
    assert!(!book.refused.is_empty());
    old.kill();
    book.is_at(pair.b.address());
}
