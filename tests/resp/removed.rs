//! Events on keys that the server removes by itself.

use std::net::SocketAddr;

use super::fixture::{Local, check};
use crate::support::{
    Node,
    wait::rounds,
    wire::{Client, ValueExt},
};

fn listening(address: SocketAddr, classes: &str, channel: &str) -> (Client, Client) {
    let (mut listener, mut client) = (Client::connect3(address), Client::connect(address));
    listener.say(&format!("SUBSCRIBE {channel}"));
    check(&mut client, &[(&format!("CONFIG SET notify-keyspace-events {classes}"), "+OK")]);
    (listener, client)
}

#[test]
fn an_expired_key_is_told_also_if_nobody_looks_at_it() {
    let server = Local::in_memory();
    let (mut listener, mut client) = listening(server.address, "Ex", "__keyevent@2__:expired");
    check(&mut client, &[("SELECT 2", "+OK"), ("SET k v PX 1", "+OK"), ("SET j v", "+OK")]);
    assert_eq!(listener.next().to_string(), ">[\"message\", \"__keyevent@2__:expired\", \"k\"]");
}

#[test]
fn an_expired_key_is_told_once_if_a_write_meets_it() {
    let server = Local::in_memory();
    let (mut listener, mut client) = listening(server.address, "Kx", "__keyspace@0__:k");
    for _ in 0..20 {
        client.say("SET k v PX 1");
        // Either this SET removes the expired key or the expirer does, not both.
        rounds("the deadline").find(|_| client.say("SET k v NX PX 1").to_string() != "nil");
        rounds("the next deadline").find(|_| client.say("EXISTS k").int() == 0);
        client.say("DEL k");
        for _ in 0..2 {
            assert_eq!(listener.next().to_string(), ">[\"message\", \"__keyspace@0__:k\", \"expired\"]");
        }
    }
    client.say("PUBLISH __keyspace@0__:k end");
    assert_eq!(listener.next().to_string(), ">[\"message\", \"__keyspace@0__:k\", \"end\"]");
}

#[test]
fn an_evicted_key_is_told_and_is_gone() {
    let server = Node::start(&["--memory-only", "--max-items", "100"]);
    let (mut listener, mut client) = listening(server.resp, "Ee", "__keyevent@0__:evicted");
    for n in 0..120 {
        client.say(&format!("SET key{n} v"));
    }
    let mut gone: Vec<String> = (0..20).map(|_| listener.next().items()[2].text()).collect();
    gone.sort();
    gone.dedup();
    assert_eq!(gone.len(), 20, "{gone:?}");
    for key in gone {
        assert_eq!(client.say(&format!("EXISTS {key}")).to_string(), ":0", "{key}");
    }
}

#[test]
fn only_the_classes_that_were_asked_for_are_told() {
    let server = Node::start(&["--memory-only", "--max-items", "10"]);
    let (mut listener, mut client) = (Client::connect3(server.resp), server.connect());
    listener.say("PSUBSCRIBE __key*");
    check(
        &mut client,
        &[
            ("CONFIG SET notify-keyspace-events Ee", "+OK"),
            ("CONFIG GET notify-keyspace-events", "[\"notify-keyspace-events\", \"Ee\"]"),
            ("CONFIG SET notify-keyspace-events A", "+OK"),
        ],
    );
    for n in 0..30 {
        client.say(&format!("SET a{n} v PX 100000"));
    }
    check(&mut client, &[("CONFIG SET notify-keyspace-events Ex", "+OK"), ("SET short v PX 1", "+OK")]);
    // Evicted keys are not reported, neither those from before nor those from now on.
    let told = listener.next().to_string();
    assert!(told.ends_with("\"__keyevent@0__:expired\", \"short\"]"), "{told}");
}

#[test]
fn every_key_of_a_burst_is_told_from_the_start() {
    let server = Node::start(&["--memory-only", "--notify-keyspace-events", "Ex"]);
    let (mut listener, mut client) = (server.connect(), server.connect());
    listener.say("SUBSCRIBE __keyevent@0__:expired");
    for first in (1..20_000).step_by(2000) {
        client.run(&[
            "EVAL",
            &format!("for n = {first}, {first} + 1999 do redis.call('set', n, 1, 'px', 1) end"),
            "0",
        ]);
    }
    let mut keys: Vec<u32> =
        (0..20_000).map(|_| listener.next().items()[2].text().parse().unwrap()).collect();
    keys.sort_unstable();
    assert!(keys.into_iter().eq(1..=20_000));
}

#[test]
fn writes_over_http_and_expired_fields_are_told_too() {
    let server = Node::start(&[]);
    let (mut listener, mut client) = listening(server.resp, "KAnm", "__keyspace@0__:k");
    for (method, target) in [("PUT", "/v1/keys/k?ttl=1h"), ("DELETE", "/v1/keys/k")] {
        assert!(server.request(method, target, b"").status < 300);
    }
    for line in ["GET k", "HSET k a 1 b 2", "HPEXPIRE k 50 FIELDS 1 a"] {
        client.say(line);
    }
    let wanted = ["new", "set", "expire", "del", "keymiss", "new", "hset", "hexpire", "hexpired"];
    assert_eq!(wanted.map(|_| listener.next().items()[2].text()), wanted);
}
