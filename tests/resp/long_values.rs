//! Long strings, which other threads compress and decompress, and the gain that makes them worth it.

use std::thread;

use crate::support::{
    Node, Security, Site,
    book::{json_lines, noise},
    wire::{Client, Value, ValueExt, request},
};

const LEN: usize = 300_000;

/// Sends a line in which `@1` stands for the long value with the seed 1.
fn send(client: &mut Client, line: &str) {
    let word = |word: &str| {
        word.strip_prefix('@').map_or(word.into(), |seed| json_lines(seed.parse().unwrap(), LEN))
    };
    client.send(request(&Vec::from_iter(line.split(' ').map(word))));
}

/// A reply in the notation of [`send`]. An error is its code.
fn shown(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) if bytes.len() == LEN => {
            let seed = usize::from(bytes[6] - b'0');
            assert!(*bytes == json_lines(seed, LEN));
            format!("@{seed}")
        }
        Value::Array(items) => Vec::from_iter(items.iter().map(shown)).join(" "),
        Value::Error(text) => text.split(' ').next().unwrap().to_owned(),
        Value::Int(number) => number.to_string(),
        Value::Nil => "nil".to_owned(),
        other => other.text().to_owned(),
    }
}

#[test]
fn commands_on_long_values_answer_in_order_and_their_writes_survive_a_kill() {
    let mut server = Node::start(&[]);
    let steps = [
        ("SET a @1", "OK"),
        // A value that was compressed and not written must not reach the next command.
        ("SET a @2 NX", "nil"),
        ("SET a @3 WRONG", "ERR"),
        ("SET a @4 GET", "@1"),
        ("SETEX b 1000 @5", "OK"),
        ("SET b @6 KEEPTTL", "OK"),
        ("GETEX b EX 2000", "@6"),
        ("PERSIST b", "1"),
        ("MSET c @1 d short c @7 e @8", "OK"),
        ("MSET d @2 d short", "OK"),
        ("MSET c @1 d", "ERR"),
        ("MSETNX f @1 c @1", "0"),
        ("RPUSH list x", "1"),
        ("GETEX list EX 1", "WRONGTYPE"),
        ("CLIENT REPLY SKIP", ""),
        ("GET e", ""),
        ("MGET c list d f e c", "@7 nil short nil @8 @7"),
        ("SELECT 1", "OK"),
        ("GETSET a @9", "nil"),
        ("MULTI", "OK"),
        ("SET b @2", "QUEUED"),
        ("MGET a b", "QUEUED"),
        ("EXEC", "OK @9 @2"),
    ];
    let mut client = server.connect();
    steps.iter().for_each(|(line, _)| send(&mut client, line));
    for (line, wanted) in steps.iter().filter(|(_, wanted)| !wanted.is_empty()) {
        assert_eq!(shown(&client.next()), *wanted, "{line}");
    }
    server.kill();
    server.serve();
    assert_eq!(shown(&server.connect().say("MGET a b c e")), "@4 @6 @7 @8");
}

#[test]
fn mget_sees_all_of_an_mset_or_nothing_and_never_an_older_one() {
    let server = Node::start(&["--fsync", "never", "--resp-threads", "2"]);
    let (mut writer, mut reader) = (server.connect(), server.connect());
    let keys = Vec::from_iter((0..40).map(|key| key.to_string()));
    let mut mset = |round: usize| {
        let value = format!("{round:04}").repeat([1, 500, 2500][round % 3]);
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        assert_eq!(writer.run(&Vec::from_iter(["MSET"].into_iter().chain(pairs))).text(), "OK");
    };
    mset(0);
    thread::scope(|scope| {
        let (writing, mut last) = (scope.spawn(|| (1..300).for_each(mset)), String::new());
        while !writing.is_finished() {
            let reply = reader.say(&format!("MGET {}", keys.join(" ")));
            let values = reply.items();
            assert!(values.iter().all(|value| *value == values[0]) && values[0].text()[..4] >= *last);
            last = values[0].text()[..4].to_owned();
        }
    });
}

#[test]
fn the_minimum_gain_is_30_percent_unless_the_flag_sets_it() {
    let base64 = Vec::from_iter(noise(1, 100_000).iter().map(|byte| b'0' + byte % 64));
    let stored_as = |server: &Node| {
        let mut client = server.connect();
        assert_eq!(client.run(&[&b"SET"[..], b"k", &base64]).text(), "OK");
        format!(
            "{} {}",
            client.say("OBJECT ENCODING k").text(),
            server.json("/v1/stats")["compression"]["min_gain_percent"]
        )
    };
    let mut server = Node::start(&["--compress-min-gain", "8"]);
    assert_eq!(stored_as(&server), "zstd 8");
    server.set_flags(&[]).restart();
    assert!(server.get("k").unwrap() == base64);
    assert_eq!(stored_as(&server), "raw 30");
    server.set_flags(&["--compress-min-gain", "10%"]).restart();
    assert_eq!(stored_as(&server), "zstd 10");
    assert_eq!(stored_as(&Node::start(&["--memory-only"])), "raw 30");
}

#[test]
fn a_reply_that_exceeds_the_socket_buffer_arrives_whole_with_and_without_tls() {
    for security in [Security::Plain, Security::TlsAndKeys] {
        let site = Site::with(security);
        let server = site.start("node", &["--memory-only"]);
        let mut client = server.connect();
        for value in [noise(1, 40_000), noise(2, 12 << 20), json_lines(3, 100_000)] {
            assert_eq!(client.run(&[&b"SET"[..], b"k", &value]).text(), "OK");
            client.send("PING\r\nGET k\r\n");
            assert!(client.next().text() == "PONG" && client.next() == Value::Bulk(value));
        }
    }
}
