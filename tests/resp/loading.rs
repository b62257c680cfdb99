//! What both ports answer while the server loads its data, and that they serve it afterwards.

use std::{net::SocketAddr, process::Command};

use emberkeep_storage::vfs::{Vfs, os::OsVfs};

use super::answers::check;
use crate::support::{
    Node,
    wait::{rounds, wait_for},
    wire::{Client, ValueExt, field_of},
};

/// Connects as soon as the port listens.
fn connect(node: &Node) -> Client {
    wait_for("the port", || node.try_connect())
}

/// Sends a request, and returns all that the server says until it closes the connection.
fn said(address: SocketAddr, request: &str) -> String {
    let mut client = Client::connect(address);
    client.send(request);
    client.read_all()
}

/// A starting node with a key. Its log is a pipe, so it waits until something is written to that.
fn stuck() -> Node {
    let mut node = Node::start(&[]);
    assert_eq!(node.put("k", b"v").status, 201);
    node.kill();
    let log = node.data_dir.join("wal");
    let files = OsVfs.list(&log).unwrap();
    // There are prepared files beside it, but a start does not wait for those.
    let segment = log.join(&files.iter().find(|file| file.name.ends_with(".wal")).unwrap().name);
    OsVfs.remove_file(&segment).unwrap();
    assert!(Command::new("mkfifo").arg(&segment).status().unwrap().success());
    node.spawn();
    node
}

#[test]
fn while_the_data_is_read_both_ports_say_so() {
    let node = stuck();
    let (http, redis, mut client) = (node.http, node.resp, connect(&node));
    let loading = "-LOADING Emberkeep is loading the dataset in memory";
    check(
        &mut client,
        &[
            ("PING", loading),
            ("GET k", loading),
            ("SET k w", loading),
            ("HELLO 3", "{\"server\": \"redis\"…"),
            ("HELLO 4", "-NOPROTO unsupported protocol version"),
        ],
    );
    let info = client.say("INFO persistence").text();
    assert_eq!(field_of(&info, "loading"), "1");
    // All pipelined commands are answered. Anything but a short request ends the connection.
    client.send("PING\r\n".repeat(1000));
    (0..1000).for_each(|_| assert_eq!(client.next().to_string(), loading));
    assert_eq!(client.say("QUIT").to_string(), "+OK");
    assert!(client.is_closed());
    let mut long = Client::connect(redis);
    long.send(format!("*2\r\n$3\r\nGET\r\n$70000\r\n{}", "x".repeat(70_000)));
    assert!(long.next().is_error());

    for (target, kind) in [("/readyz", "application/problem+json"), ("/health", "application/json")] {
        let reply = said(http, &format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n"));
        assert!(reply.starts_with("HTTP/1.1 503 "), "{reply}");
        let lower = reply.to_lowercase();
        assert!(lower.contains(&format!("content-type: {kind}\r\n")), "{reply}");
        assert!(lower.contains("retry-after: 1\r\n") && lower.contains("connection: close\r\n"), "{reply}");
        assert!(reply.contains("\"code\":\"recovering\""), "{reply}");
    }
    // Regression: a member told its peers that it was not started with --peers.
    let hello = said(http, "GET /v1/set/hello HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(hello.contains("this node is still starting"), "{hello}");
    let alive = said(http, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(alive.starts_with("HTTP/1.1 200 "), "{alive}");
    let unready = said(http, "GET /readyz?verbose HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert!(unready.starts_with("HTTP/1.1 503 ") && unready.contains("retry-after: 1\r\n"), "{unready}");
    assert!(unready.contains("\r\n\r\n[-]loading "), "{unready}");
    node.site.run(&format!("health --url {http}")).is(0, &[]);
    node.site.run(&format!("health --url {http} --ready")).is(1, &[]);
    let write = said(http, "PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nw");
    assert!(write.starts_with("HTTP/1.1 503 "), "{write}");
    assert!(said(redis, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").contains("HTTP has a port of its own"));
}

/// A starting node with so much data that reading it takes a moment.
fn filled() -> Node {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    for from in (0..100_000).step_by(1000) {
        let pairs = (from..from + 1000).flat_map(|n| [format!("key{n}"), n.to_string()]);
        let words: Vec<String> = std::iter::once("MSET".into()).chain(pairs).collect();
        assert_eq!(client.run(&words).to_string(), "+OK");
    }
    node.kill();
    node.spawn();
    node
}

#[test]
fn whoever_asks_all_the_while_gets_loading_and_then_the_value_and_nothing_else() {
    let mut node = filled();
    let mut client = connect(&node);
    for _ in rounds("the value") {
        match client.command(&["GET", "key99999"]).map(|value| value.to_string()) {
            Ok(text) if text == "\"99999\"" => break,
            Ok(text) => assert!(text.starts_with("-LOADING "), "{text}"),
            // The end of the loading ends its connections.
            Err(_) => client = connect(&node),
        }
    }
    node.wait_serving();
    assert!(node.output().contains(&node.http.to_string()));
    assert_eq!(client.say("DBSIZE").to_string(), ":100000");
}
