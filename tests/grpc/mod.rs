//! gRPC to the real binary, with a client that others have written.

mod collections;

use std::time::Duration;

use axum::body::Bytes;
use tonic::{Code, Request, Status, Streaming};

use self::messages::{
    BatchRequest, Consistency, DeleteRequest, Durability, Event, GetRequest, Operation, PutRequest,
    WatchRequest, WatchResponse,
    operation::Kind,
    put_request::{Condition, Lifetime},
};
use crate::{
    http::fixture::{Server, VALUE_MAX},
    support::{
        Cluster, Node, ReplyExt, Security, Site,
        book::noise,
        endpoint::QUORUM,
        faults::others,
        grpc::{channel, client, get, messages, put},
        security::ADMIN_KEY,
        wait::{eventually, rounds},
    },
};

fn delete(key: &'static str) -> DeleteRequest {
    DeleteRequest { key: Bytes::from_static(key.as_bytes()), ..DeleteRequest::default() }
}

/// Its status, and the name of what went wrong.
fn why<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.unwrap_err();
    let code = status.metadata().get("emberkeep-code").map(|code| code.to_str().unwrap().to_owned());
    (status.code(), code.unwrap_or_default())
}

#[tokio::test]
async fn each_call_means_the_same_as_its_request_over_http() {
    let server = Node::start(&[]);
    let mut cache = client(server.http).await;
    let lifetime = Some(Lifetime::TtlMs(90_000));
    let request = PutRequest {
        content_type: "text/plain".into(),
        lifetime,
        durability: Durability::Disk.into(),
        consistency: Consistency::All.into(),
        ..put("cart/17", "three")
    };
    let written = cache.put(request).await.unwrap().into_inner();
    assert!(written.created && written.durability() == Durability::Disk);
    let over_http = server.request("GET", "/v1/keys/cart/17", b"");
    assert_eq!((&over_http.body[..], over_http.header("content-type")), (&b"three"[..], Some("text/plain")));
    assert_eq!(over_http.header("etag").unwrap(), format!("\"{}\"", written.version));
    assert_eq!(over_http.header("emberkeep-expires-at").unwrap(), written.expires_at_ms.unwrap().to_string());

    let keep = PutRequest { lifetime: Some(Lifetime::KeepTtl(true)), ..put("cart/17", "four") };
    let kept = cache.put(keep).await.unwrap().into_inner();
    assert_eq!((kept.created, kept.expires_at_ms), (false, written.expires_at_ms));
    let read = GetRequest { min_seq: kept.seq, consistency: Consistency::Quorum.into(), ..get("cart/17") };
    let read = cache.get(read).await.unwrap().into_inner();
    assert_eq!(
        (&read.value[..], read.version, read.expires_at_ms),
        (&b"four"[..], kept.version, kept.expires_at_ms)
    );

    // What HTTP has written. An empty value is a value.
    server.request("PUT", "/v1/keys/empty", b"");
    let empty = cache.get(get("empty")).await.unwrap().into_inner();
    assert!(empty.value.is_empty() && empty.version > kept.version && empty.expires_at_ms.is_none());
    cache.delete(DeleteRequest { if_version: Some(empty.version), ..delete("empty") }).await.unwrap();
    assert_eq!(server.request("GET", "/v1/keys/empty", b"").status, 404);
}

#[tokio::test]
async fn a_forwarded_call_means_the_same() {
    let primary = Node::start(&[]);
    let replica = primary.start_replica(&[]);
    let mut cache = client(replica.http).await;
    replica.insist("PUT", "/v1/keys/ready", b"");
    let (lifetime, condition) = (Some(Lifetime::TtlMs(90_000)), Some(Condition::IfAbsent(true)));
    let request = PutRequest { content_type: "text/plain".into(), lifetime, condition, ..put("a", "1") };
    let written = cache.put(request.clone()).await.unwrap().into_inner();
    assert!(
        written.created
            && written.durability() == Durability::Disk
            && written.seq == written.version.to_string()
    );
    let refused = cache.put(request).await.unwrap_err();
    assert_eq!(refused.metadata().get("emberkeep-version").unwrap(), &written.seq);
    let of_primary = |key| GetRequest { consistency: Consistency::Quorum.into(), ..get(key) };
    let read = cache.get(of_primary("a")).await.unwrap().into_inner();
    assert_eq!((&*read.value, &*read.content_type, read.version), (&b"1"[..], "text/plain", written.version));
    assert!(
        read.expires_at_ms.is_some()
            && read.expires_at_ms == written.expires_at_ms
            && read.staleness_ms.is_none()
    );
    let operation =
        |kind: Kind, ttl_ms| Operation { kind: kind.into(), key: "b".into(), ttl_ms, ..Operation::default() };
    let operations =
        vec![operation(Kind::Put, Some(0)), operation(Kind::Put, Some(90_000)), operation(Kind::Get, None)];
    let outcomes = cache
        .batch(BatchRequest { operations, ..BatchRequest::default() })
        .await
        .unwrap()
        .into_inner()
        .outcomes;
    assert_eq!(Vec::from_iter(outcomes.iter().map(|outcome| &*outcome.code)), ["invalid-ttl", "", ""]);
    assert!(
        outcomes[1].created && outcomes[1].version == outcomes[2].version && outcomes[2].ttl_ms.is_some()
    );
    let delete = |version| DeleteRequest { if_version: Some(version), ..delete("a") };
    assert_eq!(why(cache.delete(delete(1)).await).0, Code::FailedPrecondition);
    cache.delete(delete(written.version)).await.unwrap();
    assert_eq!(why(cache.get(of_primary("a")).await), (Code::NotFound, "key-not-found".into()));
    cache.put(put("empty", "")).await.unwrap();
    assert!(cache.get(of_primary("empty")).await.unwrap().into_inner().value.is_empty());
}

#[tokio::test]
async fn a_value_of_megabytes_arrives_whole() {
    // One that can be compressed, and one that cannot. They are made first: the server closes a connection that stays silent.
    let values = [vec![b'x'; 16_000_000], noise(1, 16_000_000)].map(Bytes::from);
    let server = Node::start(&[]);
    let mut cache = client(server.http).await.max_decoding_message_size(64 << 20);
    for value in values {
        cache.put(PutRequest { value: value.clone(), ..put("large", "") }).await.unwrap();
        assert!(cache.get(get("large")).await.unwrap().into_inner().value == value);
    }
}

#[tokio::test]
async fn a_failed_call_has_a_status_and_the_name_of_what_went_wrong() {
    let server = Node::start(&[]);
    let mut cache = client(server.http).await;
    let named = |code, name: &str| (code, name.to_owned());
    assert_eq!(why(cache.get(get("none")).await), named(Code::NotFound, "key-not-found"));
    assert_eq!(why(cache.delete(delete("none")).await), named(Code::NotFound, "key-not-found"));
    assert_eq!(why(cache.get(get("")).await), named(Code::InvalidArgument, "invalid-key"));
    let long = PutRequest { key: vec![b'k'; 50_000].into(), ..put("", "v") };
    assert_eq!(why(cache.put(long).await), named(Code::InvalidArgument, "key-too-large"));
    let gone = PutRequest { lifetime: Some(Lifetime::TtlMs(0)), ..put("a", "1") };
    assert_eq!(why(cache.put(gone).await), named(Code::InvalidArgument, "invalid-ttl"));
    let strange = PutRequest { consistency: 9, ..put("a", "1") };
    assert_eq!(why(cache.put(strange).await), named(Code::InvalidArgument, "invalid-consistency-level"));

    let version = cache.put(put("a", "1")).await.unwrap().into_inner().version;
    for condition in [Condition::IfAbsent(true), Condition::IfVersion(version - 1)] {
        let status = cache.put(PutRequest { condition: Some(condition), ..put("a", "2") }).await.unwrap_err();
        assert_eq!(status.metadata().get("emberkeep-version").unwrap(), &version.to_string());
        assert_eq!(why::<()>(Err(status)), named(Code::FailedPrecondition, "precondition-failed"));
    }
    let present = PutRequest { condition: Some(Condition::IfPresent(true)), ..put("b", "2") };
    assert_eq!(why(cache.put(present).await), named(Code::FailedPrecondition, "precondition-failed"));
    let right = PutRequest { condition: Some(Condition::IfVersion(version)), ..put("a", "2") };
    assert!(!cache.put(right).await.unwrap().into_inner().created);
    assert_eq!(server.request("GET", "/v1/keys/a", b"").body, b"2");
}

#[tokio::test]
async fn a_call_needs_the_key_that_http_needs() {
    let server = Site::with(Security::Keys).start("data", &[]);
    let (mut http, bearer) = (server.client().with_key(None), format!("Bearer {ADMIN_KEY}"));
    let board = br#"{"name":"board","role":"read","prefix":"shop/"}"#;
    let made = http.ask("POST", "/v1/api-keys", &[("authorization", &bearer)], board).unwrap().json();
    let mut cache = client(server.http).await;
    let with = |request: PutRequest, key: &str| {
        let mut request = Request::new(request);
        request.metadata_mut().insert("authorization", format!("Bearer {key}").parse().unwrap());
        request
    };
    assert_eq!(why(cache.put(put("a", "1")).await), (Code::Unauthenticated, "unauthenticated".into()));
    // Before its value is read.
    let large = PutRequest { value: vec![0; 10 << 20].into(), ..put("a", "") };
    assert_eq!(why(cache.put(with(large, "wrong")).await).0, Code::Unauthenticated);
    cache.put(with(put("a", "1"), ADMIN_KEY)).await.unwrap();
    let reader = made["key"].as_str().unwrap_or_else(|| panic!("{made}"));
    let denied = (Code::PermissionDenied, "permission-denied".to_owned());
    assert_eq!(why(cache.put(with(put("shop/a", "1"), reader)).await), denied);
    let read = with(put("", ""), reader).map(|_| get("a"));
    assert_eq!(why(cache.get(read).await), denied, "it is for a part of the data");

    // A batch is checked per operation, in both protocols.
    cache.put(with(put("shop/a", "1"), ADMIN_KEY)).await.unwrap();
    let operations =
        [(Kind::Get, "shop/a"), (Kind::Put, "shop/a"), (Kind::Delete, "shop/a"), (Kind::Get, "a")]
            .map(|(kind, key)| Operation { kind: kind.into(), key: key.into(), ..Operation::default() });
    let batch = with(put("", ""), reader)
        .map(|_| BatchRequest { operations: operations.into(), ..BatchRequest::default() });
    let outcomes = cache.batch(batch).await.unwrap().into_inner().outcomes;
    assert_eq!(Vec::from_iter(outcomes.iter().map(|outcome| outcome.status)), [0, 7, 7, 7]);
    let ops = br#"{"ops":[{"op":"put","key":"shop/a","value":"2"},{"op":"delete","key":"shop/a"},{"op":"get","key":"shop/a"}]}"#;
    let reply = http.ask("POST", "/v1/batch", &[("x-api-key", reader)], ops).unwrap();
    let results = reply.json()["results"].take();
    assert!(
        results[0]["status"] == 403 && results[1]["status"] == 403 && results[2]["value"] == "1",
        "{results}"
    );
}

#[tokio::test]
async fn a_batch_answers_each_operation() {
    let server = Node::start(&[]);
    let mut cache = client(server.http).await;
    let operation = |kind: Kind, key: &'static [u8], value: &'static [u8]| Operation {
        kind: kind.into(),
        key: Bytes::from_static(key),
        value: Bytes::from_static(value),
        ttl_ms: (kind == Kind::Put).then_some(60_000),
        ..Operation::default()
    };
    let operations = vec![
        operation(Kind::Put, b"a", b"\xff\0"),
        operation(Kind::Get, b"a", b""),
        operation(Kind::Get, b"none", b""),
        operation(Kind::Delete, b"a", b""),
        Operation {
            condition: Some(messages::operation::Condition::IfVersion(7)),
            ..operation(Kind::Put, b"a", b"2")
        },
    ];
    let request = BatchRequest { operations, ..BatchRequest::default() };
    let outcomes = cache.batch(request).await.unwrap().into_inner().outcomes;
    let seen: Vec<(i32, &str)> = outcomes.iter().map(|outcome| (outcome.status, &*outcome.code)).collect();
    assert_eq!(seen, [(0, ""), (0, ""), (5, "key-not-found"), (0, ""), (9, "precondition-failed")]);
    assert!(outcomes[0].created && outcomes[0].version == outcomes[1].version);
    assert!(&*outcomes[1].value == b"\xff\0" && outcomes[1].ttl_ms.is_some_and(|ms| ms > 50_000));
    let nothing = BatchRequest { operations: vec![Operation::default()], ..BatchRequest::default() };
    assert_eq!(why(cache.batch(nothing).await), (Code::InvalidArgument, "invalid-argument".into()));
    let many = BatchRequest { operations: vec![Operation::default(); 10_001], ..BatchRequest::default() };
    assert!(cache.batch(many).await.unwrap_err().message().ends_with("got=10001"));
}

#[tokio::test]
async fn values_are_as_long_as_over_http_and_large_ones_take_turns_in_memory() {
    // Room for one message of the longest kind, which is read, and then stored from the same memory.
    let server = Server::with(|settings| settings.request_bytes_max = VALUE_MAX as u64 + (64 << 10));
    let cache = client(server.address).await;
    let value = Bytes::from(vec![7; VALUE_MAX]);
    let writes = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|key| {
        let (mut cache, value) = (cache.clone(), value.clone());
        tokio::spawn(async move { cache.put(PutRequest { value, ..put(key, "") }).await })
    });
    for write in writes {
        write.await.unwrap().unwrap();
    }
    assert_eq!(server.get("/v1/keys/h").body, value);
    let longer = PutRequest { value: vec![7; VALUE_MAX + 1].into(), ..put("a", "") };
    assert_eq!(why(cache.clone().put(longer).await), (Code::InvalidArgument, "value-too-large".into()));
}

#[tokio::test]
async fn a_call_that_its_client_gives_up_leaves_nothing_behind() {
    // Room for two connections, and so for two calls; and in memory for one value.
    let server = Server::with(|settings| {
        settings.http.connections_max = 2;
        settings.request_bytes_max = VALUE_MAX as u64;
    });
    let mut greedy = server.connect();
    greedy.send(format!("PUT /v1/keys/b HTTP/1.1\r\nHost: localhost\r\nContent-Length: {VALUE_MAX}\r\n\r\n"));
    let mut cache = client(server.address).await;
    cache.put(put("a", "1")).await.unwrap();
    for _ in 0..4 {
        let mut request = Request::new(PutRequest { value: vec![7; VALUE_MAX].into(), ..put("a", "") });
        request.set_timeout(Duration::from_millis(100));
        let given_up = cache.put(request).await.unwrap_err().code();
        assert!(matches!(given_up, Code::DeadlineExceeded | Code::Cancelled), "{given_up}");
    }
    assert_eq!(cache.get(get("a")).await.unwrap().into_inner().value, &b"1"[..]);
}

#[tokio::test]
async fn a_call_that_does_not_exist_is_not_implemented() {
    let server = Node::start(&[]);
    let mut grpc = tonic::client::Grpc::new(channel(server.http).await);
    grpc.ready().await.unwrap();
    let path = "/emberkeep.v1.Cache/Steal".parse().unwrap();
    let codec = tonic_prost::ProstCodec::<GetRequest, GetRequest>::default();
    let (code, name) = why(grpc.unary(Request::new(get("a")), path, codec).await);
    assert_eq!((code, &*name), (Code::Unimplemented, "not-found"));
}

#[tokio::test]
async fn changes_arrive_and_the_stream_resumes_where_it_was_left() {
    let server = Server::start();
    let mut cache = client(server.address).await;
    let watch = |since: &str| WatchRequest {
        prefix: Bytes::from_static(b"cart/"),
        since: since.to_owned(),
        values: true,
        ..WatchRequest::default()
    };
    let mut changes = cache.watch(watch("")).await.unwrap().into_inner();
    let begin = changes.message().await.unwrap().unwrap();
    assert_eq!(begin.event(), Event::Unspecified);
    cache.put(PutRequest { content_type: "text/plain".into(), ..put("cart/1", "three") }).await.unwrap();
    cache.put(put("other", "1")).await.unwrap();
    cache.delete(delete("cart/1")).await.unwrap();
    let first = next(&mut changes).await;
    assert_eq!(
        (first.event(), &*first.key, first.value.as_deref()),
        (Event::Put, &b"cart/1"[..], Some(&b"three"[..]))
    );
    assert_eq!((&*first.content_type, first.bytes, first.expires_at_ms), ("text/plain", 5, None));
    let second = next(&mut changes).await;
    assert_eq!((second.event(), &*second.key), (Event::Delete, &b"cart/1"[..]));
    drop(changes);
    for (position, expected) in [(&begin.position, &first), (&first.position, &second)] {
        let mut resumed = cache.watch(watch(position)).await.unwrap().into_inner();
        assert_eq!(&next(&mut resumed).await, expected);
    }
    let only = WatchRequest { events: vec![Event::Delete.into()], ..watch(&begin.position) };
    assert_eq!(next(&mut cache.watch(only).await.unwrap().into_inner()).await, second);

    let (code, _) = why(cache.watch(watch("999999999999999")).await.map(|_| ()));
    assert_eq!(code, Code::FailedPrecondition, "a place that this server has never had");
    let (code, _) = why(cache.watch(watch("yesterday")).await.map(|_| ()));
    assert_eq!(code, Code::InvalidArgument);
}

/// The next change. Messages in between only move the position.
async fn next(changes: &mut Streaming<WatchResponse>) -> WatchResponse {
    for _ in rounds("a change") {
        let message = changes.message().await.unwrap().unwrap();
        if message.event() != Event::Unspecified {
            return message;
        }
    }
    unreachable!()
}

/// Only `emberkeep-code` tells a refusal from a lost connection, after which a write may have happened.
#[tokio::test]
async fn a_refusal_has_a_code_and_a_lost_connection_has_none() {
    let mut set = Cluster::set(&[]);
    let last = (set.primary() + 1) % 3;
    others(last).into_iter().for_each(|node| set[node].kill());
    set[last].says("nothing can be written");
    let mut cache = client(set[last].http).await;
    assert_eq!(why(cache.put(put("key", "1")).await), (Code::Unavailable, "read-only-replica".into()));
    set[last].kill();
    assert_eq!(why(cache.put(put("key", "1")).await).1, "");
}

#[tokio::test]
async fn a_watch_ends_with_a_status_when_the_server_stops() {
    let mut server = Server::start();
    let mut cache = client(server.address).await;
    let mut changes = cache.watch(WatchRequest::default()).await.unwrap().into_inner();
    changes.message().await.unwrap();
    server.ask_to_stop();
    for _ in rounds("the end of the stream") {
        let message = changes.message().await;
        if !matches!(message, Ok(Some(_))) {
            assert_eq!(why(message), (Code::Unavailable, "shutting-down".into()));
            break;
        }
    }
}

#[tokio::test]
async fn a_replica_checks_keys_before_it_forwards_to_a_primary_that_asks_for_none() {
    let primary = Node::start(&["--insecure-no-auth"]);
    let add = |body: &[u8]| {
        primary.request("POST", "/v1/api-keys", body).json()["key"].as_str().unwrap().to_owned()
    };
    add(br#"{"name":"a","role":"admin"}"#);
    let (reader, shop) =
        (add(br#"{"name":"r","role":"read"}"#), add(br#"{"name":"s","role":"write","prefix":"shop/"}"#));
    let replica = primary.start_replica(&[]);
    let ask = |key: &str, method, target, body: &[u8]| {
        replica.ask(method, target, &[("x-api-key", key), QUORUM], body).unwrap()
    };
    eventually(|| {
        ask("ek_none", "GET", "/stats", b"").status == 401
            && ask(&shop, "PUT", "/v1/keys/shop/a", b"1").status < 300
    });
    for (method, target, body) in [
        ("PUT", "/v1/keys/a", ""),
        ("POST", "/set", r#"{"key":"a","value":1}"#),
        ("GET", "/set?key=a&value=1", ""),
        ("GET", "/v1/keys", ""),
    ] {
        assert_eq!(ask(&shop, method, target, body.as_bytes()).status, 403, "{target}");
    }
    let mut cache = client(replica.http).await;
    for key in [&reader, &shop] {
        let reply = ask(
            key,
            "POST",
            "/v1/batch",
            br#"{"ops":[{"op":"put","key":"a","value":1},{"op":"get","key":"shop/a"}]}"#,
        );
        let results = reply.json()["results"].take();
        assert!(results[0]["status"] == 403 && results[1]["value"] == "1", "{results}");
        let operations = vec![Operation { kind: Kind::Put.into(), key: "a".into(), ..Operation::default() }];
        let (mut batch, mut put) = (
            Request::new(BatchRequest { operations, ..BatchRequest::default() }),
            Request::new(put("a", "1")),
        );
        for metadata in [batch.metadata_mut(), put.metadata_mut()] {
            metadata.insert("x-api-key", key.parse().unwrap());
        }
        assert_eq!(cache.batch(batch).await.unwrap().into_inner().outcomes[0].code, "permission-denied");
        assert_eq!(why(cache.put(put).await).0, Code::PermissionDenied);
    }
    assert_eq!(primary.request("GET", "/v1/keys/a", b"").status, 404);
}
