//! Clients that send malformed requests, announce bytes that do not come, or do not read their replies.
//!
//! The memory of the server is the resident memory of its process (`VmRSS`). A broken limit would cost a hundred megabytes or
//! more, so the tests allow some tens.

use std::{
    io::{self, Write},
    time::Duration,
};

use super::fixture::Local;
use crate::support::{
    Node,
    wait::{eventually, wait_up_to},
    wire::{Client, Value, ValueExt, request},
};

const MIB: u64 = 1 << 20;

/// Writes until the server has taken everything, or takes nothing more for a while. Returns how much it took.
fn push(client: &mut Client, bytes: &[u8]) -> usize {
    client.stream().set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let mut sent = 0;
    while sent < bytes.len() {
        match client.stream().write(&bytes[sent..]) {
            Ok(len) => sent += len,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    sent
}

#[test]
fn bytes_that_are_no_request_get_one_error_and_the_end() {
    let server = Node::start(&["--memory-only"]);
    for (bytes, error) in [
        (&b"*2\r\n+OK\r\n"[..], "-ERR Protocol error: expected '$', got '+'\r\n"),
        (b"*9999999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        (b"*1\n$4\nPING\n", "-ERR Protocol error: invalid multibulk length\r\n"),
        (b"*1\r\n$4\r\nPINGxx", "-ERR Protocol error: an argument must end with CR LF\r\n"),
        (b"*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length\r\n"),
        (
            b"*1\r\n$999999999999\r\n",
            "-ERR Protocol error: invalid bulk length, len=999999999999 max=16842752 setting=--max-value-size\r\n",
        ),
        (b"SET k \"open\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"),
        (
            b"SET k \0\r\n",
            "-ERR Protocol error: control byte 0x00 in an inline command; quote it as \"\\x00\" or send an array\r\n",
        ),
    ] {
        let mut client = server.connect();
        client.send([&request(&["PING"]), bytes].concat());
        assert_eq!(client.read_all(), format!("+PONG\r\n{error}"), "{}", bytes.escape_ascii());
    }
}

/// An attacker who makes a browser connect here with TLS also chooses the session ticket that it sends.
#[test]
fn a_tls_handshake_runs_no_commands() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    let hello =
        [&b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..], &[b'r'; 32], b"\r\nSET smuggled 1\r\n\0"];
    client.send(hello.concat());
    assert_eq!(
        client.read_all(),
        "-ERR this port has no TLS: connect without it, with redis:// instead of rediss://\r\n"
    );
    assert_eq!(server.connect().say("EXISTS smuggled"), Value::Int(0));
}

/// The client is still sending when the server refuses. It must get the error all the same.
#[test]
fn what_is_far_too_long_is_answered_with_an_error() {
    let server = Node::start(&["--memory-only"]);
    let long = vec![b'a'; 64 << 20];
    let set = [&b"SET"[..], b"k", &long];
    let said = server.connect().run(&set).to_string();
    assert!(said.starts_with("-ERR Protocol error: invalid bulk length, len=67108864 max="), "{said}");
    let mut client = server.connect();
    client.send(&long);
    assert_eq!(client.read_all(), "-ERR Protocol error: too big inline request\r\n");
}

#[test]
fn a_browser_gets_one_line_that_helps_and_the_end() {
    let server = Node::start(&["--memory-only"]);
    for head in ["GET / HTTP/1.1\r\n", "POST /v1 HTTP/1.0\r\n", "Host: localhost\r\n", "post\r\n"] {
        let mut client = server.connect();
        client.send(head);
        let said = client.read_all();
        assert!(said.lines().count() == 1 && said.contains("HTTP has a port of its own"), "{said}");
    }
}

#[test]
fn memory_does_not_grow_with_lengths_that_are_only_announced() {
    let server = Node::start(&["--memory-only"]);
    let announced = "*1048576\r\n$3\r\nSET\r\n$16777216\r\nx";
    let read = || server.info("total_net_input_bytes").parse::<usize>().unwrap();
    let (before, read_before) = (server.process().memory("VmData").unwrap(), read());
    let clients: Vec<Client> = (0..200)
        .map(|_| {
            let mut client = server.connect();
            client.send(announced);
            client
        })
        .collect();
    eventually(|| read() >= read_before + clients.len() * announced.len());
    // Memory that is asked for and not touched is not resident.
    let grown = server.process().memory("VmData").unwrap().saturating_sub(before);
    assert!(grown < 64 * MIB, "{grown} bytes for {} clients", clients.len());
}

#[test]
fn a_listener_that_never_reads_is_disconnected_at_the_bound() {
    let server = Node::start(&["--memory-only"]);
    let mut listener = server.connect();
    assert!(!listener.say("SUBSCRIBE c").is_error());
    let mut sender = server.connect();
    let before = server.process().memory("VmRSS").unwrap();
    let payload = vec![b'x'; 256 << 10];
    let mut sent = 0u64;
    while sender.run(&[&b"PUBLISH"[..], b"c", &payload]) == Value::Int(1) {
        sent += payload.len() as u64;
        assert!(sent < 256 * MIB, "it still gets messages");
    }
    let grown = server.process().memory("VmRSS").unwrap().saturating_sub(before);
    assert!(grown < 96 * MIB, "{grown}");
    assert_eq!(server.info("client_output_buffer_limit_disconnections"), "1");
}

#[test]
fn half_a_request_is_cut_off_even_if_it_trickles() {
    let server = Local::with(|settings| settings.request_deadline = Duration::from_secs(1));
    let mut silent = server.connect();
    silent.send("*1\r\n$4\r\nPI");
    assert!(silent.is_closed());
    let mut trickles = server.connect();
    let byte = |client: &mut Client| client.stream().write_all(b"x").is_ok();
    trickles.send("*2\r\n$4\r\nECHO\r\n$100000\r\n");
    let mut bytes = 0;
    while byte(&mut trickles) {
        bytes += 1;
        assert!(bytes < 200, "it may go on for ever");
        std::thread::sleep(Duration::from_millis(50));
    }
    // Clients that have sent nothing, or only whole requests, may stay.
    let mut idle = server.connect();
    idle.say("PING");
    std::thread::sleep(Duration::from_millis(1500));
    assert_eq!(idle.say("PING").to_string(), "+PONG");
}

#[test]
fn a_client_that_takes_no_byte_of_a_reply_is_cut_off() {
    let server = Local::with(|settings| settings.stall_deadline = Duration::from_millis(300));
    let mut client = server.connect();
    client.run(&[&b"SET"[..], b"big", &vec![b'x'; 8 << 20]]);
    client.send(request(&["GET", "big"]).repeat(4));
    let mut other = server.connect();
    eventually(|| other.say("CLIENT LIST").text().lines().count() == 1);
}

#[test]
fn more_connections_than_may_be_are_told_so() {
    let server = Local::with(|settings| settings.connections_max = 2);
    let mut kept = [server.connect(), server.connect()];
    kept.iter_mut().for_each(|client| assert_eq!(client.say("PING").to_string(), "+PONG"));
    assert_eq!(server.connect().read_all(), "-ERR max number of clients reached\r\n");
    assert_eq!(kept[0].say("PING").to_string(), "+PONG");
}

/// At 20 KiB each, 10,000 connections cost 200 MiB. They are used before they are idle.
#[test]
fn an_idle_connection_costs_less_than_twenty_kibibytes() {
    const COUNT: u64 = 400;
    let server = Node::start(&["--memory-only"]);
    // The first connections have costs that do not grow with their number.
    let warm: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    let before = server.process().memory("VmRSS").unwrap();
    let mut clients: Vec<Client> = (0..COUNT).map(|_| server.connect()).collect();
    let value = "x".repeat(10_000);
    for client in &mut clients {
        client.run(&["SET", "k", &value]);
        client.say("GET k");
    }
    let each = server.process().memory("VmRSS").unwrap().saturating_sub(before) / COUNT;
    assert!(each < 20 << 10, "{each} bytes for a connection");
    drop(warm);
}

/// As much as the longest transaction, and no more: five of the longest values.
#[test]
fn a_request_and_a_reply_have_a_longest_length() {
    let server = Node::start(&["--memory-only"]);
    let max = 5 * 16 * MIB as usize;
    let mut client = server.connect();
    let value = vec![b'v'; MIB as usize];
    assert_eq!(client.run(&[&b"SET"[..], b"k", &value]), Value::Simple("OK".into()));
    let mut mget = vec![&b"MGET"[..]];
    mget.resize(max / MIB as usize + 2, b"k");
    let Value::Error(text) = client.run(&mget) else { panic!("a reply without bound") };
    assert!(text.starts_with("ERR the reply would be too long"), "{text}");
    assert_eq!(client.run(&["PING"]), Value::Simple("PONG".into()));

    let mut client = server.connect();
    let pair =
        [format!("$1\r\nk\r\n${MIB}\r\n").into_bytes(), vec![b'v'; MIB as usize], b"\r\n".to_vec()].concat();
    client.send(b"*1001\r\n$4\r\nMSET\r\n");
    (0..200).for_each(|_| client.send(&pair));
    assert!(server.process().memory("VmRSS").unwrap() < 3 * max as u64);
    assert!(client.read_all().starts_with("-ERR Protocol error: too big a request, max="));
}

/// Regression: 60 connections, each with half a request of 16 MiB or more, took 1.0 to 4.9 GB.
#[test]
fn half_sent_requests_of_all_clients_share_one_memory_budget() {
    let server = Local::within(4 * MIB, |_| ());
    let mut half = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048576\r\n".to_vec();
    half.resize(900_000, b'x');
    let mut clients: Vec<_> = (0..20).map(|_| server.connect()).collect();
    for client in &mut clients {
        push(client, &half);
    }
    // Small requests are served meanwhile.
    let mut small = server.connect();
    wait_up_to(Duration::from_secs(20), "17 refusals", || {
        let refused: u64 = small.info("total_error_replies").parse().unwrap();
        (refused >= 17).then_some(()).ok_or(refused)
    });
    let arrived: u64 = small.info("total_net_input_bytes").parse().unwrap();
    assert!(arrived < 4 * MIB + 20 * (128 << 10), "{arrived}");
    drop(clients);
    let value = vec![b'x'; MIB as usize];
    assert_eq!(server.connect().run(&[&b"SET"[..], b"k", &value]).to_string(), "+OK");
}

#[test]
fn commands_behind_a_multi_count_for_the_memory_budget() {
    let server = Local::within(4 * MIB, |_| ());
    let value = vec![b'x'; MIB as usize];
    let mut client = server.connect();
    assert_eq!(client.say("MULTI").to_string(), "+OK");
    for reply in ["+QUEUED", "+QUEUED", "-ERR overloaded: "] {
        let got = client.run(&[&b"SET"[..], b"k", &value]).to_string();
        assert!(got.starts_with(reply), "{got}");
    }
    assert!(client.say("EXEC").to_string().starts_with("-EXECABORT"));
    assert_eq!(client.run(&[&b"SET"[..], b"k", &value]).to_string(), "+OK");
}
