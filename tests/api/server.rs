//! The wrappers of the server crate.

use std::{
    io::{BufReader, ErrorKind},
    path::Path,
    time::Duration,
};

use emberkeep::{
    node::{
        self, Condition, Eviction, Expiry, Fsync, IncrOutcome, Key, Node, Opening, UnixMillis,
        error::Code,
        expiry,
        precondition::Precondition,
        rests::Rests,
        tx::{Refused, Tx},
    },
    resp::parse::{Broken, Parser},
    tool::{
        crash_test::client::Client,
        import::resp::{Reply, write_command},
    },
};
use emberkeep_storage::{
    Background, Components, PutOutcome,
    sim::{clock::SimClock, disk::SimDisk},
};
use hyper::Method;

use super::{components, settings};
use crate::support;

fn open(components: Components) -> Node {
    Node::open(settings(Fsync::Always), components, Opening::Primary, &|_| ()).unwrap()
}

#[test]
fn deferred_operations_are_settled_together() {
    let node = open(components(&SimDisk::new(), &SimClock::new()));
    let (key, mut written, mut read) = (Key::from(b"n"), Rests::default(), Rests::default());
    let mut create = || node.write(key, b"40", Expiry::Never, Condition::Absent, &mut written).unwrap();
    assert_eq!(create(), PutOutcome::Created);
    assert!(matches!(create(), PutOutcome::Refused { .. }));
    assert_eq!(node.add(key, 2, &mut written).unwrap(), IncrOutcome::Value(42));
    for (counts, hits) in [(false, 0), (true, 1)] {
        assert_eq!(&*node.read(key, counts, &mut read).unwrap().value().unwrap(), b"42");
        assert_eq!(node.stats().hits, hits);
    }
    let all = [written, read, node.everything(), Rests::on_disk(node.stats().appended)];
    assert!(!node.settle_here(written, false).unwrap());
    assert_eq!(all.map(|rests| node.is_settled(rests)), [false; 4]);
    assert!(node.settle_here(written, true).unwrap());
    assert_eq!(all.map(|rests| node.is_settled(rests)), [true; 4]);
    assert_eq!(node.exports_dir(), Path::new("/data/exports"));
}

#[tokio::test]
async fn settle_waits_for_a_slow_disk() {
    let (disk, clock) = (SimDisk::new(), SimClock::new());
    let node = open(Components { background: Background::Threads, ..components(&disk, &clock) });
    assert!(node.syncs_are_short());
    disk.on_sync(Box::new(move || clock.advance(Duration::from_millis(200))));
    // Twice: the first sync is measured before the second one ends.
    for _ in 0..2 {
        let mut rests = Rests::default();
        node.room(64).await.unwrap();
        node.add(Key::from(b"n"), 1, &mut rests).unwrap();
        node.let_go(rests);
        node.settle(rests).await.unwrap();
        assert!(node.is_settled(rests));
    }
    assert!(!node.syncs_are_short());
    node.close().await.unwrap();
}

#[test]
fn deadlines_are_in_the_time_of_the_node_after_the_clock_was_set() {
    let clock = SimClock::new();
    let node = open(components(&SimDisk::new(), &clock));
    clock.jump_wall(-3_600_000);
    let (key, at, rests) = (Key::from(b"k"), node.now().after(Duration::from_secs(5)), &mut Rests::default());
    node.write(key, b"v", Expiry::At(at), Condition::Always, rests).unwrap();
    assert_eq!(node.read(key, true, rests).unwrap().deadline(), Some(at));
}

#[test]
fn a_transaction_is_sync_and_takes_errors_of_the_engine() {
    let _is_sync: for<'a> fn(&'a Tx<'a>) -> &'a dyn Sync = |tx| tx;
    let node = open(components(&SimDisk::new(), &SimClock::new()));
    let error = node.add(Key::from(b""), 1, &mut Rests::default()).unwrap_err();
    assert!(matches!(error.into(), Refused::Error(error) if error.code() == Code::InvalidKey));
}

#[test]
fn a_ttl_becomes_a_deadline() {
    use expiry::Expiry as Old;
    let (now, span) = (UnixMillis(1000), Old::parse_ttl("1.5").unwrap());
    assert_eq!((span, span.deadline()), (Old::In(Duration::from_millis(1500)), None));
    assert_eq!(span.resolved(now).unwrap().deadline(), Some(UnixMillis(2500)));
    for fixed in [Old::Never, Old::Keep, Old::parse_expires_at("1001", now).unwrap()] {
        assert_eq!(fixed.resolved(now).unwrap(), fixed);
    }
    assert_eq!(Old::parse_expires_at("1000", now).unwrap_err().code(), Code::InvalidTtl);
}

#[test]
fn a_precondition_keeps_its_meaning_as_a_condition() {
    for (old, holds) in [
        (Precondition::Always, [true, true, true]),
        (Precondition::Absent, [true, false, false]),
        (Precondition::Present, [false, true, true]),
        (Precondition::VersionIn(vec![1]), [false, true, false]),
        (Precondition::VersionNotIn(vec![1]), [true, false, true]),
        (Precondition::never(), [false, false, false]),
    ] {
        assert_eq!([None, Some(1), Some(2)].map(|version| Condition::from(&old).holds(version)), holds);
        assert_eq!(old.needs_entry(), !holds[0], "{old:?}");
    }
}

#[test]
fn policy_names_and_content_types_are_checked() {
    let all: Vec<_> = node::policy_names().split(' ').map(node::policy_by_name).collect();
    assert_eq!(all, Eviction::ALL.map(Some));
    assert_eq!(node::policy_by_name("custom"), None);
    assert!(node::valid_content_type("text/plain; charset=utf-8"));
    assert_eq!(["", "a\n", "é", &"a".repeat(256)].map(node::valid_content_type), [false; 4]);
}

#[test]
fn a_written_command_is_parsed() {
    let (words, mut bytes, mut parser) = ([&b"GET"[..], b"\r\n"], Vec::new(), Parser::new(64));
    write_command(&mut bytes, &words);
    assert_eq!(parser.next(&bytes), Ok(Some(bytes.len())));
    assert!(parser.args(&bytes).iter().eq(words));
    assert_eq!(Parser::new(64).next(b"POST / HTTP/1.1\r\n"), Err(Broken::Http));
    assert!(Parser::new(64).next(b"\x16\x03\x01\r\n").unwrap_err().to_string().contains("TLS"));
}

#[test]
fn replies_are_read_one_by_one_through_any_buffer() {
    let long = "x".repeat(5000);
    let bytes = format!("*3\r\n:-7\r\n$5000\r\n{long}\r\n$-1\r\n+OK\r\n-ERR no\r\n#t\r\n$3\r\nab");
    for capacity in [1, 2, 7, 8192] {
        let mut input = BufReader::with_capacity(capacity, bytes.as_bytes());
        for expected in [
            Ok(Reply::Array(vec![Reply::Integer(-7), Reply::Bulk(long.clone().into()), Reply::Null])),
            Ok(Reply::Status("OK".into())),
            Ok(Reply::Error("ERR no".into())),
            Err(ErrorKind::InvalidData),
            Err(ErrorKind::UnexpectedEof),
        ] {
            assert_eq!(Reply::read(&mut input).map_err(|e| e.kind()), expected, "capacity={capacity}");
        }
    }
    let mut endless = BufReader::new(std::io::repeat(b'+'));
    assert_eq!(Reply::read(&mut endless).unwrap_err().kind(), ErrorKind::InvalidData);
}

#[tokio::test]
async fn the_http_client_works_until_the_server_is_killed() {
    let mut server = support::Node::start(&[]);
    let mut client = Client::connect(server.http).await.unwrap();
    let headers = [("content-type", "text/csv")];
    let put = client.request(Method::PUT, "/v1/keys/k", &headers, b"a,b".to_vec()).await.unwrap();
    let got = client.request(Method::GET, "/v1/keys/k", &[], Vec::new()).await.unwrap();
    assert_eq!((put.status, got.status, &got.body[..]), (201, 200, &b"a,b"[..]));
    assert_eq!((got.header("content-type"), got.number("content-length")), (Some("text/csv"), Some(3)));
    assert_eq!(got.version().unwrap(), put.version().unwrap());
    server.kill();
    assert!(client.request(Method::GET, "/v1/keys/k", &[], Vec::new()).await.is_err());
}
