//! What both ports answer while the server loads its data, and that they serve it afterwards.

use std::{
    fs::File,
    net::{Shutdown, SocketAddr},
    path::PathBuf,
    process::Command,
};

use emberkeep_storage::internal::vfs::{Vfs, os::OsVfs};

use super::fixture::check;
use crate::support::{
    Node, Security, Site,
    ports::free_address,
    wait::{eventually, rounds, wait_for},
    wire::{Client, ValueExt, field_of},
};

/// Holds a node at the end of its load: the file with its eviction order is a pipe, and opening that blocks.
pub struct Load(PathBuf);

#[expect(clippy::disallowed_methods, reason = "a pipe, and no data")]
impl Load {
    pub fn restart(node: &mut Node) -> Load {
        node.kill();
        let pipe = node.data_dir.join("exports/.access-state");
        std::fs::create_dir_all(pipe.parent().unwrap()).unwrap();
        std::fs::remove_file(&pipe).ok();
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        node.spawn();
        Load(pipe)
    }

    pub fn finish(self, node: &mut Node) {
        let _writer = File::options().read(true).write(true).open(&self.0).unwrap();
        std::fs::remove_file(&self.0).unwrap();
        node.wait_serving();
    }
}

/// Connects as soon as the port listens.
fn connect(node: &Node) -> Client {
    wait_for("the port", || node.connect_with(None))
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
        match client.say("GET key99999").to_string() {
            text if text == "\"99999\"" => break,
            text => assert!(text.starts_with("-LOADING "), "{text}"),
        }
    }
    node.wait_serving();
    assert!(node.output().contains(&node.http.to_string()));
    assert_eq!(client.say("DBSIZE").to_string(), ":100000");
}

/// Regression: `AUTH` got `-LOADING`, at which ioredis fails all queued commands, and `HELLO` accepted any password.
#[test]
fn a_login_during_the_load_waits_for_the_stored_users() {
    for security in [Security::Keys, Security::TlsAndKeys] {
        let mut node = Site::with(security).start("data", &[]);
        for rules in ["app on >old ~* &* +@all", "app <old >new"] {
            assert_eq!(node.say(&format!("ACL SETUSER {rules}")), "+OK");
        }
        let load = Load::restart(&mut node);
        let with_key = format!("AUTH {}", security.admin_key().unwrap());
        let logins = [
            ("AUTH app new", ["+OK", "nil"]),
            (&with_key, ["+OK", "nil"]),
            ("HELLO 3 AUTH app new", ["{", "nil"]),
            ("AUTH app old", ["-WRONGPASS", "-NOAUTH"]),
            ("HELLO 3 AUTH app old", ["-WRONGPASS", "-NOAUTH"]),
            ("SUBSCRIBE news", ["-NOAUTH", "-NOAUTH"]),
        ];
        let clients = logins.map(|(login, replies)| {
            let mut client = connect(&node);
            client.send(format!("PING\r\n{login}\r\nGET k\r\n"));
            assert!(client.next().text().starts_with("LOADING"));
            (client, login, replies)
        });
        load.finish(&mut node);
        for (mut client, login, [first, later]) in clients {
            for (reply, wanted) in
                [(client.next(), first), (client.next(), later), (client.say("GET k"), later)]
            {
                assert!(reply.to_string().starts_with(wanted), "{login}: {reply}");
            }
        }
    }
}

#[test]
fn a_connection_keeps_its_state_after_the_load_and_one_that_gave_up_writes_nothing() {
    let mut node = Node::start(&[]);
    let load = Load::restart(&mut node);
    let [mut idle, mut listener, mut gone] = [(); 3].map(|()| connect(&node));
    check(&mut idle, &[("HELLO 3 SETNAME app", "{…"), ("SELECT 2", "+OK"), ("SELECT 99", "-ERR DB index…")]);
    listener.send("SUBSCRIBE news\r\n");
    gone.send("MULTI\r\nSET late 1\r\nEXEC\r\n");
    gone.stream().shutdown(Shutdown::Write).unwrap();
    assert_eq!(gone.read_all(), "");
    load.finish(&mut node);
    assert_eq!(listener.next().items()[0].text(), "subscribe");
    check(
        &mut idle,
        &[("CLIENT GETNAME", "\"app\""), ("HGETALL h", "{}"), ("SET k v", "+OK"), ("PUBLISH news a", ":1")],
    );
    assert_eq!(listener.next().items()[2].text(), "a");
    check(&mut node.connect(), &[("DBSIZE", ":0"), ("SELECT 2", "+OK"), ("GET k", "\"v\"")]);
}

#[test]
fn a_long_pipeline_behind_a_request_that_waits_is_refused_and_never_runs() {
    let mut node = Node::start(&[]);
    let load = Load::restart(&mut node);
    let mut client = connect(&node);
    client.send(format!("AUTH default pw\r\n{}", "INCR n\r\n".repeat(9000)));
    assert!(client.next().text().starts_with("LOADING"));
    assert!(client.is_closed());
    drop(client);
    load.finish(&mut node);
    assert_eq!(node.say("GET n"), "nil");
}

#[test]
fn a_password_that_was_revoked_while_a_replica_was_down_reads_no_later_write() {
    let primary = Site::with(Security::Keys).start("data", &[]);
    let (mut replica, mut admin) = (primary.start_replica(&[]), primary.connect());
    check(&mut admin, &[("ACL SETUSER app on >old >kept ~* +@all", "+OK"), ("SET k early", "+OK")]);
    eventually(|| replica.say("GET k") == "\"early\"");
    replica.signal("STOP");
    check(&mut admin, &[("ACL SETUSER app <old", "+OK"), ("SET k late", "+OK")]);
    let load = Load::restart(&mut replica);
    let [mut revoked, mut valid] = ["old", "kept"].map(|password| {
        let mut client = connect(&replica);
        client.send(format!("ROLE\r\nAUTH app {password}\r\n"));
        assert_eq!(client.next().items()[0].text(), "slave");
        client
    });
    load.finish(&mut replica);
    assert_eq!(valid.next().text(), "OK");
    eventually(|| valid.say("GET k").text() == "late");
    // A replica that is slow to reach its primary accepts the login, and ends it later.
    let read = revoked.value().and_then(|_| revoked.command(&["GET", "k"]));
    assert!(read.ok().is_none_or(|reply| reply.text().starts_with("NOAUTH")));
}

/// Regression: the port was silent, so a client without a timeout never asked the next sentinel.
#[test]
fn the_sentinel_port_turns_clients_away_during_the_load() {
    let sentinel = free_address();
    let mut node = Node::start(&["--sentinel-port", &sentinel.port().to_string()]);
    let _load = Load::restart(&mut node);
    check(&mut connect(&node), &[("PING", "-LOADING…")]);
    assert!(said(sentinel, "SENTINEL MASTERS\r\n").starts_with("-LOADING "));
}
