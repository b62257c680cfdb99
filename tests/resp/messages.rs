//! Publishing and listening, events on keys, and `MONITOR`.

use super::fixture::{Local, check};
use crate::support::{
    wait::eventually,
    wire::{Client, Value, ValueExt},
};

#[track_caller]
fn hears(client: &mut Client, expected: &[&str]) {
    for text in expected {
        assert_eq!(client.next().to_string(), *text);
    }
}

#[test]
fn a_message_reaches_those_who_listen_by_name_and_by_pattern() {
    let server = Local::in_memory();
    let (mut by_name, mut by_pattern, mut sender) =
        (server.connect(), Client::connect3(server.address), server.connect());
    assert_eq!(by_name.say("SUBSCRIBE news other").to_string(), "[\"subscribe\", \"news\", :1]");
    hears(&mut by_name, &["[\"subscribe\", \"other\", :2]"]);
    assert_eq!(by_pattern.say("PSUBSCRIBE n?ws").to_string(), ">[\"psubscribe\", \"n?ws\", :1]");
    check(
        &mut sender,
        &[
            ("PUBLISH news hello", ":2"),
            ("PUBLISH nobody hello", ":0"),
            ("PUBSUB NUMSUB news nobody", "[\"news\", :1, \"nobody\", :0]"),
            ("PUBSUB NUMPAT", ":1"),
            ("PUBSUB CHANNELS n*", "[\"news\"]"),
        ],
    );
    hears(&mut by_name, &["[\"message\", \"news\", \"hello\"]"]);
    hears(&mut by_pattern, &[">[\"pmessage\", \"n?ws\", \"news\", \"hello\"]"]);
    // A subscribed client may send few commands in the old protocol, and all of them in the new one.
    check(
        &mut by_name,
        &[
            (
                "GET k",
                "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            ),
            ("PING", "[\"pong\", \"\"]"),
            ("PING x", "[\"pong\", \"x\"]"),
            ("UNSUBSCRIBE news", "[\"unsubscribe\", \"news\", :1]"),
            ("UNSUBSCRIBE", "[\"unsubscribe\", \"other\", :0]"),
            ("UNSUBSCRIBE", "[\"unsubscribe\", nil, :0]"),
            ("GET k", "nil"),
        ],
    );
    check(&mut by_pattern, &[("GET k", "nil"), ("PUNSUBSCRIBE", ">[\"punsubscribe\", \"n?ws\", :0]")]);
    check(&mut sender, &[("PUBLISH news hello", ":0")]);
}

#[test]
fn a_connection_that_goes_listens_no_more() {
    let server = Local::in_memory();
    let mut listener = server.connect();
    listener.say("SUBSCRIBE c");
    let mut sender = server.connect();
    check(&mut sender, &[("PUBLISH c 1", ":1")]);
    listener.say("QUIT");
    drop(listener);
    eventually(|| sender.say("PUBLISH c 1") == Value::Int(0));
}

#[test]
fn changes_of_keys_are_told_to_those_who_asked() {
    let server = Local::in_memory();
    let (mut listener, mut client) = (Client::connect3(server.address), server.connect());
    check(
        &mut client,
        &[
            ("CONFIG SET notify-keyspace-events KEA", "+OK"),
            ("CONFIG GET notify-keyspace-events", "[\"notify-keyspace-events\", \"AKE\"]"),
        ],
    );
    listener.say("PSUBSCRIBE __key*@0__:*");
    let mut told = |command: &str, events: &[(&str, &str)]| {
        client.say(command);
        for (key, event) in events {
            let space = format!(">[\"pmessage\", \"__key*@0__:*\", \"__keyspace@0__:{key}\", \"{event}\"]");
            let named = format!(">[\"pmessage\", \"__key*@0__:*\", \"__keyevent@0__:{event}\", \"{key}\"]");
            hears(&mut listener, &[&space, &named]);
        }
    };
    told("SET k v", &[("k", "set")]);
    told("SETEX k 100 v", &[("k", "set"), ("k", "expire")]);
    told("PERSIST k", &[("k", "persist")]);
    told("APPEND k x", &[("k", "append")]);
    told("SETRANGE k 0 y", &[("k", "setrange")]);
    told("RENAME k j", &[("k", "rename_from"), ("j", "rename_to")]);
    told("COPY j c", &[("c", "copy_to")]);
    told("INCR n", &[("n", "incrby")]);
    told("INCRBYFLOAT n 1", &[("n", "incrbyfloat")]);
    told("DEL none n", &[("n", "del")]);
    told("GETDEL j", &[("j", "del")]);
    told("EXPIRE c 0", &[("c", "del")]);
    told("MSET a 1 b 2", &[("a", "set"), ("b", "set")]);
}

#[test]
fn monitor_shows_what_others_send() {
    let server = Local::in_memory();
    let (mut monitor, mut client) = (server.connect(), server.connect());
    assert_eq!(monitor.say("MONITOR").to_string(), "+OK");
    client.run(&[&b"SET"[..], b"k", b"a\"b\xff"]);
    let peer = client.stream().local_addr().unwrap();
    let line = monitor.next().text();
    assert!(line.ends_with(&format!("[0 {peer}] \"SET\" \"k\" \"a\\\"b\\xff\"")), "{line}");
    // Counts of commands, names and secrets of the administration are not shown.
    client.say("CONFIG GET port");
    client.say("PING");
    assert!(monitor.next().text().ends_with("\"PING\""));
}

#[test]
fn passwords_are_shown_neither_to_monitors_nor_in_the_slow_log() {
    let server = Local::in_memory();
    let (mut monitor, mut client) = (server.connect(), server.connect());
    monitor.say("MONITOR");
    client.say("CONFIG SET slowlog-log-slower-than 0");
    client.say("AUTH default secret-1");
    client.say("HELLO 2 AUTH default secret-2 SETNAME me");
    client.say("CONFIG SET requirepass secret-3");
    client.say("ACL SETUSER ada on >secret-4");
    client.say("PING");
    let seen: Vec<String> = (0..3).map(|_| monitor.next().text()).collect();
    assert!(seen[0].ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\""), "{seen:?}");
    let hello = "\"HELLO\" \"2\" \"AUTH\" \"(redacted)\" \"(redacted)\" \"SETNAME\" \"me\"";
    assert!(seen[1].ends_with(hello), "{seen:?}");
    assert!(seen[2].ends_with("\"PING\""), "{seen:?}");
    let slow = client.say("SLOWLOG GET -1").to_string();
    for command in ["AUTH", "HELLO", "SETUSER", "PING"] {
        assert!(slow.contains(command), "no {command} in {slow}");
    }
    assert!(!slow.contains("secret"), "{slow}");
}

#[test]
fn the_slow_log_lists_reads_and_writes_of_strings() {
    let server = Local::in_memory();
    let mut client = server.connect();
    client.say("CONFIG SET slowlog-log-slower-than 0");
    client.say("SLOWLOG RESET");
    for command in ["SET k 1", "GET k", "INCR k"] {
        client.say(command);
    }
    let slow = client.say("SLOWLOG GET").to_string();
    for command in ["[\"SET\", \"k\", \"1\"]", "[\"GET\", \"k\"]", "[\"INCR\", \"k\"]"] {
        assert!(slow.contains(command), "no {command} in {slow}");
    }
}
