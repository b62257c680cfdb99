//! Requests with long values reuse their memory. Each page of a new mapping is a fault, so the faults count the mappings.

use axum::body::Bytes;

use crate::{
    grpc::{self, messages::PutRequest},
    support::{
        Node,
        book::{json_lines, noise},
        wait::eventually,
        wire::{Value, ValueExt},
    },
};

const REQUESTS: u64 = 20;

fn faults(server: &Node) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", server.process().id())).unwrap();
    stat.rsplit_once(')').unwrap().1.split_whitespace().nth(7).unwrap().parse().unwrap()
}

/// The first rounds fill the pools. One new mapping for each request would take at least four faults each in every round.
#[track_caller]
fn maps_nothing(server: &Node, what: &str, mut request: impl FnMut()) {
    let mut counts = Vec::new();
    while counts.last().is_none_or(|count| *count >= REQUESTS) {
        assert!(counts.len() < 30, "{what}: faults in each round: {counts:?}");
        let before = faults(server);
        (0..REQUESTS).for_each(|_| request());
        counts.push(faults(server) - before);
    }
}

#[test]
fn repeated_writes_and_reads_of_long_values_map_nothing_on_any_protocol() {
    let server = Node::start(&["--fsync", "never"]);
    let (mut redis, mut http) = (server.connect(), server.client());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut grpc = runtime.block_on(grpc::client(server.http));
    for value in [json_lines(1, 100_000), noise(1, 100_000), json_lines(1, 1_000_000)].map(Bytes::from) {
        maps_nothing(&server, "Redis", || {
            assert_eq!(redis.run(&[b"SET", &b"k"[..], &value]).text(), "OK");
            assert!(redis.say("GET k") == Value::Bulk(value.to_vec()));
        });
        maps_nothing(&server, "HTTP", || {
            assert!(http.ask("PUT", "/v1/keys/k", &[], &value).unwrap().status < 300);
            assert!(http.ask("GET", "/v1/keys/k", &[], b"").unwrap().body == value);
        });
        maps_nothing(&server, "gRPC", || {
            runtime.block_on(grpc.put(PutRequest { value: value.clone(), ..grpc::put("k", "") })).unwrap();
            assert!(runtime.block_on(grpc.get(grpc::get("k"))).unwrap().into_inner().value == value);
        });
    }
}

#[test]
fn idle_connections_and_the_allocator_keep_no_long_buffers() {
    let server = Node::start(&["--memory-only"]);
    let resident = || server.process().memory("RssAnon").unwrap();
    let (before, value) = (resident(), noise(1, 500_000));
    let mut clients = Vec::from_iter((0..60).map(|_| server.connect()));
    for (key, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.run(&[b"SET", key.to_string().as_bytes(), &value]).text(), "OK");
        assert!(client.say(&format!("GET {key}")) == Value::Bulk(value.clone()));
    }
    assert_eq!(clients[0].say("FLUSHALL").text(), "OK");
    eventually(|| resident() < before + (10 << 20));
}
