//! The gate of the format version on a single node with replicas.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use crate::support::{Node, ReplyExt, ports::free_address, wait::eventually};

/// Asks for the log as preview 2 does: without the header that names a format. Returns the status too.
fn follow_as_old(primary: &Node, parameters: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(primary.http).unwrap();
    let headers = "host: localhost\r\nconnection: upgrade\r\nupgrade: emberkeep-log/1";
    write!(stream, "GET /v1/log?after=0,0,0{parameters} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    (stream, String::from_utf8_lossy(&status[9..]).into_owned())
}

#[test]
fn an_old_replica_keeps_the_gate_closed_and_gets_nothing_once_it_is_open() {
    let primary = Node::start(&["--format-version", "1"]);
    let replica = primary.start_replica(&[]);
    let address = free_address();
    let (old, status) = follow_as_old(&primary, &format!("&http={address}"));
    assert_eq!(status, "101");
    eventually(|| {
        primary.request("GET", "/v1/replication", b"").text().contains(&format!("\"http://{address}\""))
    });
    let refused = primary.say("LPUSH queue job");
    assert!(
        refused.starts_with('-') && refused.contains(&format!("http://{address} runs an earlier")),
        "{refused}"
    );
    assert_eq!(primary.request("POST", "/cluster/upgrade?to=2", b"").status, 409);

    // An old backup does not keep the gate closed, and ends before the first collection.
    let (mut backup, _) = follow_as_old(&primary, "");
    drop(old);
    eventually(|| primary.say("LPUSH queue the-first-element") == ":1");
    let mut sent = Vec::new();
    backup.read_to_end(&mut sent).unwrap();
    let sent = String::from_utf8_lossy(&sent);
    assert!(sent.contains("format version 2") && !sent.contains("the-first-element"));

    assert_eq!(follow_as_old(&primary, &format!("&http={address}")).1, "400");
    assert_eq!(primary.request("GET", "/v1/log/snapshot", b"").status, 400);
    eventually(|| replica.say("LLEN queue") == ":1");
}

#[test]
fn a_reader_of_version_4_gets_nothing_of_version_5() {
    let primary = Node::start(&["--format-version=4"]);
    let ask = || primary.client().ask("GET", "/v1/log/snapshot", &[("emberkeep-format", "4")], b"").unwrap();
    assert_ne!(ask().status, 400);
    primary.run("cluster upgrade --to 5").is(0, &[]);
    let refused = ask().ok().unwrap_err();
    assert!(refused.contains("format version 5, which release 0.3.0 cannot read"), "{refused}");
}

#[test]
fn a_replica_is_upgraded_by_a_function() {
    let primary = Node::start(&["--format-version", "1"]);
    let replica = primary.start_replica(&[]);
    let snapshot_for_old = |node: &Node| node.request("GET", "/v1/log/snapshot", b"").status;
    assert_ne!(snapshot_for_old(&replica), 400);
    let library = "#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(primary.connect().run(&["FUNCTION", "LOAD", library]).to_string(), "\"shop\"");
    eventually(|| replica.say("FUNCTION LIST").contains("shop"));
    assert_eq!(snapshot_for_old(&replica), 400);
}
