//! Databases, counters and TTLs through a follower of one set, for the keys of both sets, and the tools' one address.

use std::{net::SocketAddr, time::Duration};

use emberkeep_client::{Cache, ErrorKind};
use serde_json::json;

use crate::{
    grpc,
    grpc::messages::{BatchRequest, GetRequest, IncrementRequest, Operation, TouchRequest, operation::Kind},
    support::{Cluster, Node, ReplyExt, Run, endpoint::ONE},
};

#[tokio::test]
async fn every_protocol_and_tool_reaches_each_set_through_any_node() {
    let cluster = Cluster::of(&[3, 3], &[]);
    let node = (cluster.primary() + 1) % 3;
    for (name, key) in [("one", cluster.key_of_set(1)), ("two", cluster.key_of_set(2))] {
        over_http(&cluster[node], &key);
        over_grpc(cluster[node].http, &key).await;
        with_the_client(&cluster[node].peers.join(","), &key).await;
        assert_eq!(cluster[node].get(&key), Some(vec![]), "database 0 of set {name}");
    }
    let url = cluster[node].url();
    let run = |line: &str, variable: &str| {
        Run::of(cluster.site.tool(line).env("EMBERKEEP_URL", variable)).ok().expect(line);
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
    Run::of(
        cluster.site.tool("export b.rdb").env("EMBERKEEP_RESP_PORT", cluster[node].resp.port().to_string()),
    )
    .is(0, &[]);
    run("bench --fill --keys 500 --requests 500", &cluster[node].redis_url());
    let mut client = cluster[node].client();
    for number in 0..500 {
        client.ok("GET", &format!("/v1/keys/key:{number:012}"), &[ONE], b"").unwrap();
    }
}

fn over_http(node: &Node, key: &str) {
    let ask = |method, route, query, body: &str| {
        node.request(method, &format!("/v1/{route}/{key}?db=3{query}"), body.as_bytes())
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
    let reply = node.request("POST", "/v1/batch?db=3", ops.to_string().as_bytes()).json();
    assert_eq!(
        (&reply["results"][0]["value"], &reply["results"][2]["status"], ttl()),
        (&json!("10"), &json!(400), None)
    );
    assert_eq!(node.json(&format!("/v1/keys?db=3&key={key}"))["keys"][0]["bytes"], 2);
}

async fn over_grpc(address: SocketAddr, key: &str) {
    let (mut cache, key) = (grpc::client(address).await, || key.to_owned().into());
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
    let other = Node::start(&[]);
    let named = Node::start(&["--advertise-resp", &other.resp.to_string()]);
    let url = named.http.to_string();
    let run = |line| Run::of(named.site.tool(line).envs([("EMBERKEEP_URL", &*url), ("EMBERKEEP_PORT", "0")]));
    assert!(run("export a.rdb").err.contains("is not the same server"));
    assert!(run("health").err.contains("EMBERKEEP_PORT"));
}
