//! `--primary-port`: every node connects its clients to the primary.
//!
//! Tests of a connection's state relay through a plain replica, because an election may close connections at any moment.

mod admission;
mod failures;

use crate::support::{
    Cluster, Endpoint, Node, Security, Site,
    wait::eventually,
    wire::{Client, Value, ValueExt, request},
};

/// Starts a replica, and waits until it follows. Also returns its primary port.
fn replica_of(primary: &Node, site: &Site) -> (Node, Endpoint) {
    let mut replica = site.node("replica", &["--replica-of", &primary.url()]);
    let port = replica.add_primary_port();
    replica.serve();
    replica.says("this replica follows");
    (replica, port)
}

/// Starts planned sets. Also returns the primary ports.
fn start(mut nodes: Cluster) -> (Cluster, Vec<Endpoint>) {
    let ports = nodes.iter_mut().map(Node::add_primary_port).collect();
    (nodes.start(), ports)
}

#[track_caller]
fn check(client: &mut Client, steps: &[(&str, &str)]) {
    for (line, wanted) in steps {
        let reply = client.say(line).to_string();
        assert!(reply.starts_with(wanted), "{line}: {reply}");
    }
}

#[test]
fn a_connection_has_the_state_of_one_to_the_redis_port_of_the_primary() {
    let mut primary = Site::with(Security::MutualTls).node("primary", &["--redeliver=q"]);
    let own = primary.add_primary_port();
    primary.serve();
    primary.says(&format!("port {} always leads to the primary", own.resp.port()));
    let (replica, relayed) = replica_of(&primary, &primary.site);
    eventually(|| replica.say("SET k v").contains("--primary-port"));
    let mut direct = primary.connect();
    check(&mut direct, &[("ACL SETUSER reader on >secret ~* +get", "+OK")]);
    for port in [own, relayed] {
        let mut client = port.connect_until(&["SET", "k", "1"]);
        check(&mut client, &[("ROLE", "[\"master\""), ("WATCH k", "+OK")]);
        check(&mut direct, &[("INCR k", ":2")]);
        check(&mut client, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", "nil")]);
        check(&mut client, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", "[:3]")]);
        check(&mut client, &[("EVAL return(redis.call('incr',KEYS[1])) 1 k", ":4")]);

        check(&mut client, &[("HELLO 3", "{"), ("CLIENT TRACKING ON", "+OK"), ("GET k", "\"4\"")]);
        direct.say("DEL k");
        assert_eq!(client.next().items()[0].text(), "invalidate");
        client.say("SUBSCRIBE news");
        direct.say("PUBLISH news hello");
        assert_eq!(client.next().items()[2].text(), "hello");

        let mut worker = port.connect();
        worker.send("BLPOP q 0\r\nQUIT\r\n");
        eventually(|| direct.info("blocked_clients") == "1");
        direct.say("RPUSH q job");
        assert_eq!(worker.next().items()[1].text(), "job");
        // No later request has confirmed that pop.
        check(&mut direct, &[("BLPOP q 0", "[\"q\", \"job\"]"), ("LLEN q", ":0")]);

        check(
            &mut port.connect_with(None).unwrap(),
            &[("GET k", "-NOAUTH"), ("AUTH reader secret", "+OK"), ("GET k", "nil"), ("SET k v", "-NOPERM")],
        );
    }
}

#[test]
fn a_pipeline_longer_than_the_socket_buffers_is_answered_after_its_client_has_stopped_sending() {
    for security in [Security::Plain, Security::TlsAndKeys] {
        let primary = Site::with(security).start("primary", &[]);
        let (_replica, port) = replica_of(&primary, &primary.site);
        let values = Vec::from_iter((0..24).map(|n| format!("{n:07}").repeat(150_000)));
        let mut client = port.connect_until(&["PING"]);
        values.iter().for_each(|value| client.send(request(&["ECHO", value])));
        client.stream().shutdown(std::net::Shutdown::Write).unwrap();
        for value in values {
            assert!(client.next() == Value::Bulk(value.into()));
        }
        assert!(client.is_closed());
    }
}

#[test]
fn only_the_primary_decides_that_a_client_is_idle() {
    let primary = Node::start(&[]);
    let (replica, port) = replica_of(&primary, &primary.site);
    let (mut relayed, mut own) = (port.connect_until(&["PING"]), replica.connect());
    check(&mut own, &[("CONFIG SET timeout 1", "+OK")]);
    assert!(own.is_closed());
    check(&mut relayed, &[("CONFIG SET timeout 1", "+OK")]);
    assert!(relayed.is_closed());
}

#[test]
fn with_several_sets_moved_passes_through_and_health_warns() {
    let nodes = Cluster::of(&[1, 1], &[]);
    let (replica, port) = replica_of(&nodes[0], &nodes.site);
    assert!(!replica.health().contains("MOVED"), "the port has had no client");
    let mut client = port.connect_until(&["SET", &nodes.key_of_set(1), "v"]);
    check(&mut client, &[(&format!("GET {}", nodes.key_of_set(2)), "-MOVED")]);
    eventually(|| replica.health().contains("MOVED"));
}

#[test]
fn the_port_must_be_a_further_one() {
    let site = Site::new();
    for (flags, why) in [
        ("--primary-port 6379", "a fixed port of its own"),
        ("--primary-port 0", "a fixed port of its own"),
        ("--primary-port 7379 --resp-port off", "no meaning with --resp-port off"),
    ] {
        site.run(&format!("config check {flags}")).is(2, &[why]);
    }
}
