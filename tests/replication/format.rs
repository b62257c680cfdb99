//! The gate of the format version on a single node with replicas.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use hyper::Method;

use super::fixture::{Node, eventually};

/// Asks for the log as release 84258ad does: without the header that names a format. Returns the status too.
fn follow_as_old(primary: &Node, parameters: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(primary.url().trim_start_matches("http://")).unwrap();
    let headers = "host: localhost\r\nconnection: upgrade\r\nupgrade: emberkeep-log/1";
    write!(stream, "GET /v1/log?after=0,0,0{parameters} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    (stream, String::from_utf8_lossy(&status[9..]).into_owned())
}

#[test]
fn an_old_replica_keeps_the_gate_closed_and_gets_nothing_once_it_is_open() {
    let mut primary = Node::start(&["--format-version", "1"]);
    let mut replica = Node::replica_of(&mut primary, &[]);
    let (old, status) = follow_as_old(&primary, "&http=localhost:1");
    assert_eq!(status, "101");
    eventually(|| is_listed(&mut primary));
    let refused = primary.redis("LPUSH queue job");
    assert!(refused.starts_with('-') && refused.contains("http://localhost:1 runs an earlier"), "{refused}");
    assert_eq!(primary.request(Method::POST, "/cluster/upgrade", &[], b"").status, 409);

    // An old backup does not keep it closed, and ends before the first collection.
    let (mut backup, _) = follow_as_old(&primary, "");
    drop(old);
    eventually(|| primary.redis("LPUSH queue the-first-element") == ":1");
    let mut sent = Vec::new();
    backup.read_to_end(&mut sent).unwrap();
    let sent = String::from_utf8_lossy(&sent);
    assert!(sent.contains("format version 2") && !sent.contains("the-first-element"));

    assert_eq!(follow_as_old(&primary, "&http=localhost:1").1, "400");
    assert_eq!(primary.request(Method::GET, "/v1/log/snapshot", &[], b"").status, 400);
    eventually(|| replica.redis("LLEN queue") == ":1");
}

#[test]
fn a_replica_is_upgraded_by_a_function() {
    let mut primary = Node::start(&["--format-version", "1"]);
    let mut replica = Node::replica_of(&mut primary, &[]);
    let snapshot_for_old = |node: &mut Node| node.request(Method::GET, "/v1/log/snapshot", &[], b"").status;
    assert_ne!(snapshot_for_old(&mut replica), 400);
    let load =
        r##"FUNCTION LOAD "#!lua name=shop\nredis.register_function('one', function() return 1 end)""##;
    assert!(primary.redis(load).ends_with("shop"));
    eventually(|| replica.redis("FUNCTION LIST").contains("shop"));
    assert_eq!(snapshot_for_old(&mut replica), 400);
}

fn is_listed(primary: &mut Node) -> bool {
    let report = primary.request(Method::GET, "/v1/replication", &[], b"");
    String::from_utf8_lossy(&report.body).contains("\"http://localhost:1\"")
}
