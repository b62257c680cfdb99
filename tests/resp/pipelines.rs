//! Clients that send a whole pipeline before they read a reply.

use std::io::Write;

use crate::support::{
    Node,
    wait::eventually,
    wire::{ValueExt, request},
};

#[test]
fn a_pipeline_that_exceeds_all_socket_buffers_completes_in_order() {
    const PAIRS: i64 = 40_000;
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    let text = "t".repeat(1000);
    client.send([request(&["ECHO", &text]), request(&["INCR", "n"])].concat().repeat(PAIRS as usize));
    for number in 1..=PAIRS {
        assert!(client.next().text() == text && client.next().int() == number, "{number}");
    }
    assert_eq!(client.say("PING").text(), "PONG");
    assert_eq!(server.info("emberkeep_unread_bytes"), "0");
}

#[test]
fn beyond_the_budget_the_client_that_holds_the_most_is_disconnected() {
    let server = Node::start(&["--memory-only", "--max-unread", "48MiB"]);
    let (mut modest, mut greedy) = (server.connect(), server.connect());
    modest.run(&[&b"SET"[..], b"big", &vec![b'x'; 1 << 20]]);
    greedy.say("CLIENT SETNAME greedy");
    let before = server.process().memory("VmRSS").unwrap();
    modest.send(request(&["GET", "big"]).repeat(30));
    eventually(|| server.info("emberkeep_unread_bytes") != "0");
    // This client asks for terabytes of replies.
    let requests = request(&["GET", "big"]).repeat(100_000);
    assert!((0..100).any(|_| greedy.stream().write_all(&requests).is_err()), "it is still connected");
    let grown = server.process().memory("VmRSS").unwrap().saturating_sub(before);
    assert!(grown < 96 << 20, "{grown}");
    assert!((0..30).all(|_| modest.next().text().len() == 1 << 20));
    eventually(|| {
        server.output().lines().any(|line| line.contains("--max-unread") && line.contains("greedy"))
    });
    assert_eq!(server.info("client_output_buffer_limit_disconnections"), "1");
}
