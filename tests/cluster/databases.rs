//! Databases, counters and TTLs through a follower of one set, for the keys of both sets, and the tools' one address.

use std::{process::Command, time::Duration};

use emberkeep_client::{Cache, ErrorKind};
use serde_json::{Value, json};

use super::Set;
use crate::{
    grpc::{
        self,
        messages::{BatchRequest, GetRequest, IncrementRequest, Operation, TouchRequest, operation::Kind},
    },
    support::process::binary,
};

#[tokio::test]
async fn every_protocol_and_tool_reaches_each_set_through_any_node() {
    let first = Set::start();
    let _second = first.join(&[]);
    let node = (first.primary() + 1) % 3;
    for (name, key) in [("one", first.key_of_set(1)), ("two", first.key_of_set(2))] {
        over_http(&first, node, &key);
        over_grpc(first.ports[node].0, &key).await;
        with_the_client(&first.urls(), &key).await;
        assert_eq!(first.get(node, &key), Some(vec![]), "database 0 of set {name}");
    }
    let dir = tempfile::tempdir().unwrap();
    let url = format!("http://localhost:{}", first.ports[node].0);
    let run = |line: &str, variable: &str| {
        let ran = Command::new(binary())
            .args(line.split(' '))
            .env("EMBERKEEP_URL", variable)
            .current_dir(&dir)
            .output()
            .unwrap();
        assert!(ran.status.success(), "{line}: {ran:?}");
    };
    for line in [
        "health",
        "cluster status",
        "key list",
        "replication",
        "backup copy",
        "export a.rdb",
        "import a.rdb",
        "bench --requests 9",
    ] {
        run(line, &url);
        run(&format!("{line} --url {url}"), "unused");
    }
    let by_port = Command::new(binary())
        .args(["export", "b.rdb"])
        .env("EMBERKEEP_RESP_PORT", first.ports[node].1.to_string())
        .current_dir(&dir)
        .output()
        .unwrap();
    assert!(by_port.status.success(), "{by_port:?}");
    run("bench --fill --keys 500 --requests 500", &format!("redis://localhost:{}", first.ports[node].1));
    assert!((0..500).all(|number| first.get(node, &format!("key:{number:012}")).is_some()));
}

fn over_http(set: &Set, node: usize, key: &str) {
    let ask = |method, route, query, body: &str| {
        set.ask(node, method, &format!("/v1/{route}/{key}?db=3{query}"), &[], body.as_bytes()).unwrap()
    };
    let ttl = || {
        ask("GET", "keys", "", "")
            .header("emberkeep-ttl-ms")
            .map(|ms| ms.parse::<u64>().unwrap().div_ceil(3_600_000))
    };
    assert_eq!(ask("PATCH", "keys", "&ttl=1h", "").status, 404);
    assert_eq!(ask("POST", "incr", "&ttl=1h", "").body, b"1");
    assert_eq!((ask("POST", "incr", "&by=-5&ttl=9h", "").body, ttl()), (b"-4".into(), Some(1)));
    assert_eq!((ask("PATCH", "keys", "&ttl=2h", "").status, ttl()), (204, Some(2)));
    let refused = [
        ask("POST", "incr", "", "5"),
        ask("PATCH", "keys", "", ""),
        ask("GET", "keys", "0", ""),
        ask("POST", "incr", "&by=-9223372036854775807", ""),
    ];
    assert_eq!(refused.map(|reply| reply.status), [400, 400, 400, 409]);
    let ops = json!({"ops": [{"op": "incr", "key": key, "by": 14}, {"op": "touch", "key": key, "ttl": "none"}, {"op": "incr", "key": key, "if_absent": true}]});
    let reply: Value = serde_json::from_slice(
        &set.ask(node, "POST", "/v1/batch?db=3", &[], ops.to_string().as_bytes()).unwrap().body,
    )
    .unwrap();
    assert_eq!(
        (&reply["results"][0]["value"], &reply["results"][2]["status"], ttl()),
        (&json!("10"), &json!(400), None)
    );
    assert_eq!(set.json(node, &format!("/v1/keys?db=3&key={key}"))["keys"][0]["bytes"], 2);
}

async fn over_grpc(port: u16, key: &str) {
    let (mut cache, key) = (grpc::client(([127, 0, 0, 1], port).into()).await, || key.to_owned().into());
    let add = |by| IncrementRequest { key: key(), by, database: 3, ..Default::default() };
    let counted = cache.increment(add(None)).await.unwrap().into_inner();
    let touch = TouchRequest {
        key: key(),
        ttl_ms: Some(900_000),
        if_version: Some(counted.version),
        database: 3,
        ..Default::default()
    };
    let touched = cache.touch(touch.clone()).await.unwrap().into_inner();
    let refusals =
        [cache.touch(touch).await.unwrap_err(), cache.increment(add(Some(i64::MAX))).await.unwrap_err()];
    assert_eq!(refusals.map(|status| status.code()), [tonic::Code::FailedPrecondition; 2]);
    let read =
        cache.get(GetRequest { key: key(), database: 3, ..Default::default() }).await.unwrap().into_inner();
    assert_eq!(
        (counted.value, &*read.value, read.version, read.expires_at_ms.is_some()),
        (11, &b"11"[..], touched.version, true)
    );
    let op = |kind: Kind, by, no_ttl| Operation {
        kind: kind.into(),
        key: key(),
        by,
        no_ttl,
        ..Default::default()
    };
    let operations = vec![
        op(Kind::Increment, None, false),
        op(Kind::Touch, None, false),
        op(Kind::Get, None, false),
        op(Kind::Touch, None, true),
        op(Kind::Increment, Some(-1), false),
        op(Kind::Get, None, false),
    ];
    let batch = cache
        .batch(BatchRequest { operations, database: 3, ..Default::default() })
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        Vec::from_iter(batch.outcomes.iter().map(|one| (one.status, one.count, one.ttl_ms.is_some()))),
        [(0, 12, false), (3, 0, false), (0, 0, true), (0, 0, false), (0, 11, false), (0, 0, false)]
    );
}

async fn with_the_client(urls: &str, key: &str) {
    let cache = Cache::new(urls).unwrap().with_database(3).with_timeout(Duration::from_secs(30));
    let mut watch = cache.watch(key).await.unwrap();
    assert_eq!(cache.increment(key, 2, None).await.unwrap(), 13);
    tokio::time::timeout(Duration::from_secs(30), watch.next()).await.unwrap().unwrap();
    let version = cache.put(key, "text").await.unwrap().version;
    assert_eq!(cache.increment(key, 1, None).await.unwrap_err().kind(), ErrorKind::WrongType);
    assert!(
        cache.touch_if_version(key, Some(Duration::from_secs(900)), version).await.unwrap().version > version
    );
    assert_eq!(cache.touch_if_version(key, None, version).await.unwrap_err().kind(), ErrorKind::Conflict);
    assert!(cache.delete(key).await.unwrap().is_some() && cache.touch(key, None).await.unwrap().is_none());
}

#[test]
fn a_tool_does_not_take_another_server_for_the_named_one() {
    let (other, dir) = (crate::resp::fixture::Server::start(), tempfile::tempdir().unwrap());
    let mapped = other.connect().stream().peer_addr().unwrap().to_string();
    let mut named = crate::resp::fixture::Server::with(&["--advertise-resp", &mapped]);
    let url = named.process.address().unwrap().to_string();
    let run = |line: &str| {
        Command::new(binary())
            .args(line.split(' '))
            .envs([("EMBERKEEP_URL", &*url), ("EMBERKEEP_PORT", "0")])
            .current_dir(&dir)
            .output()
            .unwrap()
    };
    assert!(String::from_utf8_lossy(&run("export a.rdb").stderr).contains("is not the same server"));
    assert!(String::from_utf8_lossy(&run("health").stderr).contains("EMBERKEEP_PORT"));
}
