//! The gate of the format version on a single node with replicas.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use crate::support::{Node, ReplyExt, ports::free_address, wait::eventually};

/// Asks for the log as a release that reads up to this format version. Returns the status too.
fn follow_as(format_max: u16, primary: &Node, parameters: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(primary.http).unwrap();
    let headers = format!(
        "host: localhost\r\nconnection: upgrade\r\nupgrade: emberkeep-log/1\r\nemberkeep-format: {format_max}"
    );
    write!(stream, "GET /v1/log?after=0,0,0{parameters} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    (stream, String::from_utf8_lossy(&status[9..]).into_owned())
}

#[test]
fn an_old_replica_keeps_the_gate_closed_and_gets_nothing_once_it_is_open() {
    let primary = Node::start(&["--format-version=4"]);
    let replica = primary.start_replica(&[]);
    let address = free_address();
    let (old, status) = follow_as(4, &primary, &format!("&http={address}"));
    assert_eq!(status, "101");
    eventually(|| {
        primary.request("GET", "/v1/replication", b"").text().contains(&format!("\"http://{address}\""))
    });
    let refused = primary.request("POST", "/cluster/upgrade", b"");
    let why = refused.text();
    assert!(refused.status == 409 && why.contains(&format!("http://{address} runs an earlier")), "{why}");

    // An old backup does not keep the gate closed, and ends before the first frame of the new version.
    let (mut backup, _) = follow_as(4, &primary, "");
    drop(old);
    eventually(|| primary.request("POST", "/cluster/upgrade", b"").status == 200);
    assert_eq!(primary.say("LPUSH queue the-first-element"), ":1");
    let mut sent = Vec::new();
    backup.read_to_end(&mut sent).unwrap();
    let sent = String::from_utf8_lossy(&sent);
    assert!(sent.contains("format version 5") && !sent.contains("the-first-element"));

    assert_eq!(follow_as(4, &primary, &format!("&http={address}")).1, "400");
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
fn a_release_before_0_3_is_told_how_to_upgrade() {
    let node = Node::start(&["--format-version=4"]);
    for (target, protocol) in
        [("/v1/log?after=0,0,0", "emberkeep-log/1"), ("/v1/cluster/link", "emberkeep-set/1")]
    {
        let headers = [("connection", "upgrade"), ("upgrade", protocol), ("emberkeep-format", "3")];
        let refused = node.client().ok("GET", target, &headers, b"").unwrap_err();
        assert!(refused.contains("to 0.3.0 first, or stop all nodes"), "{refused}");
    }
}
