//! What an acknowledgement means on this port, and that both ports serve the same keys.

use std::sync::Arc;

use emberkeep_storage::{Components, Settings, internal::sim::disk::SimDisk};

use super::fixture::{Local, check};
use crate::support::{
    Node,
    wire::{Client, Value, ValueExt, field_of, request},
};

/// The operating system keeps what a killed process has written, so this holds in every mode.
#[test]
fn what_was_acknowledged_survives_a_kill_in_every_mode() {
    for mode in ["always", "interval", "never"] {
        let mut server = Node::start(&["--fsync", mode]);
        let mut client = server.connect();
        check(
            &mut client,
            &[("SET a 1", "+OK"), ("SETEX b 1000 2", "+OK"), ("DEL a", ":1"), ("SET c 3", "+OK")],
        );
        client.send((0..200).flat_map(|n| request(&["SET", &format!("p{n}"), "v"])).collect::<Vec<u8>>());
        (0..200).for_each(|_| assert_eq!(client.next().to_string(), "+OK", "{mode}"));
        server.restart();
        let mut client = server.connect();
        assert_eq!(client.say("MGET a b c").to_string(), "[nil, \"2\", \"3\"]", "{mode}");
        assert_eq!(client.say("DBSIZE"), Value::Int(202), "{mode}");
        assert!((990..=1000).contains(&client.say("TTL b").int()), "{mode}");
    }
}

/// One connection has the thread to itself or shares it with others that do nothing, or that read.
#[test]
fn a_batch_beside_other_connections_is_answered_in_every_mode() {
    for flags in
        [&["--fsync", "always"][..], &["--fsync", "interval"], &["--fsync", "never"], &["--memory-only"]]
    {
        let server = Node::start(flags);
        let mut others: Vec<Client> = (0..8).map(|_| server.connect()).collect();
        let mut client = server.connect();
        for others_read in [false, true] {
            client.send((0..200).flat_map(|n| request(&["SET", &format!("k{n}"), "v"])).collect::<Vec<u8>>());
            if others_read {
                others.iter_mut().for_each(|other| other.send(request(&["GET", "k7"])));
            }
            (0..200).for_each(|_| assert_eq!(client.next().to_string(), "+OK", "{flags:?}"));
            if others_read {
                others
                    .iter_mut()
                    .for_each(|other| assert_eq!(other.next().to_string(), "\"v\"", "{flags:?}"));
            }
            assert_eq!(client.say("SET last 1").to_string(), "+OK", "{flags:?}");
        }
    }
}

#[test]
fn in_memory_only_nothing_survives_and_the_server_says_so() {
    let mut server = Node::start(&["--memory-only"]);
    check(
        &mut server.connect(),
        &[
            ("SET a 1", "+OK"),
            ("WAITAOF 1 0 0", "-ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."),
        ],
    );
    assert_eq!(server.info("aof_enabled"), "0");
    assert_eq!(server.info("emberkeep_syncs"), "0");
    server.restart();
    check(&mut server.connect(), &[("DBSIZE", ":0")]);
}

#[test]
fn waitaof_answers_once_this_disk_has_everything() {
    let server = Node::start(&["--fsync", "interval", "--fsync-interval", "60s"]);
    let mut client = server.connect();
    client.say("SET a 1");
    assert_eq!(client.say("WAITAOF 1 0 0").to_string(), "[:1, :0]");
    let info = client.say("INFO persistence").text();
    let field = |name| field_of(&info, name);
    assert_eq!(field("emberkeep_appended_seq"), field("emberkeep_durable_seq"));
    assert_eq!(client.say("SAVE").to_string(), "+OK");
}

#[test]
fn http_and_the_redis_port_see_the_same_keys() {
    let server = Node::start(&[]);
    let mut client = server.connect();
    client.say("SETEX shared 100 from-redis");
    let reply = server.request("GET", "/v1/keys/shared", b"");
    assert_eq!((reply.status, &reply.body[..]), (200, &b"from-redis"[..]));
    assert_eq!(server.request("PUT", "/v1/keys/shared", b"from-http").status, 204);
    check(&mut client, &[("GET shared", "\"from-http\""), ("TTL shared", ":-1")]);
    check(&mut client, &[("WATCH shared", "+OK"), ("MULTI", "+OK"), ("GET shared", "+QUEUED")]);
    server.request("DELETE", "/v1/keys/shared", b"");
    check(&mut client, &[("EXEC", "nil-array")]);
    // Only this port reaches the other namespaces.
    check(&mut client, &[("SELECT 1", "+OK"), ("SET hidden 1", "+OK")]);
    assert_eq!(server.request("GET", "/v1/keys/hidden", b"").status, 404);
}

/// Starts a node without its own `--resp-port`, and returns what it reports about that port.
#[track_caller]
fn redis_line(node: &mut Node, flags: &[&str]) -> String {
    node.spawn_by(node.site.tool(&format!("--data-dir data --port {}", node.http.port())).args(flags));
    node.wait_serving();
    let output = node.output();
    output
        .lines()
        .find_map(|line| line.trim().strip_prefix("redis "))
        .expect("a line for it")
        .trim()
        .to_owned()
}

#[test]
fn the_port_can_be_off_and_a_taken_one_that_was_asked_for_is_an_error() {
    let mut node = Node::new(&[]);
    assert_eq!(redis_line(&mut node, &["--resp-port", "off"]), "off");
    node.kill();
    let _taken = std::net::TcpListener::bind(node.resp).unwrap();
    let said = node.refused().is(3, &["cannot listen", &node.resp.port().to_string(), "--resp-port"]).text();
    assert!(!said.contains("--port"), "{said}");
}

/// Regression: beside a Redis the server became ready, while its clients wrote to Redis.
#[test]
fn a_taken_default_port_stops_a_startup_without_port_flags() {
    // HTTP takes its default port too, so the server gets an address that no other test uses.
    let (mut node, address) = (Node::new(&[]), format!("127.63.79.{}", std::process::id() % 250 + 1));
    let _taken = std::net::TcpListener::bind((address.as_str(), 6379));
    node.spawn_by(&mut node.site.tool(&format!("--data-dir data --bind {address}")));
    node.end().is(3, &[&format!("cannot listen on {address}:6379"), "--resp-port off"]);
}

/// A further server on one machine needs only `--port`. The message says what it lacks.
#[test]
fn a_taken_default_port_does_not_stop_http_on_a_given_port() {
    // Another program may have it already.
    let _taken = std::net::TcpListener::bind("127.0.0.1:6379");
    let mut node = Node::new(&[]);
    let line = redis_line(&mut node, &[]);
    assert!(
        line.starts_with("NOT SERVED: cannot listen on 127.0.0.1:6379")
            && line.contains("with --resp-port")
            && line.contains("redis-cli on port 6379 talks to the other program"),
        "{line}"
    );
    assert_eq!(node.request("GET", "/health", b"").status, 200);
}

#[test]
fn a_stop_in_order_answers_what_runs_and_closes() {
    let mut server = Node::start(&[]);
    let mut client: Client = server.connect();
    client.say("SET k v");
    server.signal("TERM");
    assert!(client.is_closed());
    server.end().is(0, &[]);
}

#[test]
fn waitaof_does_not_count_a_disk_that_has_failed() {
    let disk = SimDisk::new();
    let components = Components { vfs: Arc::new(disk.clone()), ..Components::os().unwrap() };
    let server = Local::on(Settings::new("/data"), components);
    let (mut writer, mut other) = (server.connect(), server.connect());
    check(&mut other, &[("WAITAOF 0 0 0", "[:1, :0]")]);
    disk.set_read_only(true);
    assert!(writer.say("SET k v").is_error());
    check(&mut other, &[("WAITAOF 0 0 0", "[:0, :0]")]);
}
