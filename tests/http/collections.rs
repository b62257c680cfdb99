//! Collections that were written on the Redis port, read over HTTP.

use std::collections::BTreeSet;

use hyper::Method;
use serde_json::{Value, json};

use crate::{
    cluster::sets::Cluster,
    replication::fixture::Node,
    resp::fixture::redis_address,
    support::client::{Reply, connect, rest},
};

const LIST: &str = "application/vnd.emberkeep.list+json";

fn get(node: &mut Node, target: &str) -> Reply {
    node.request(Method::GET, target, &[], b"")
}

fn json_of(reply: &Reply) -> Value {
    serde_json::from_slice(&reply.body).unwrap()
}

/// The status and the code of an error.
fn error_of(reply: &Reply) -> String {
    format!("{} {}", reply.status, json_of(reply)["code"].as_str().unwrap_or_default())
}

/// `e0 e1 …`
fn words(count: usize) -> String {
    Vec::from_iter((0..count).map(|n| format!("e{n}"))).join(" ")
}

/// The elements of each page, by the links between them.
fn pages(mut get: impl FnMut(&str) -> Reply, path: &str, query: &str) -> Vec<Vec<Value>> {
    let (mut pages, mut query) = (Vec::new(), Some(query.to_owned()));
    while let Some(next) = query {
        let reply = get(&format!("{path}{next}"));
        let page = json_of(&reply);
        query = reply.header("link").map(|link| link[1..link.find('>').unwrap()].to_owned());
        assert_eq!(page["cursor"].is_string(), query.is_some(), "{page}");
        assert_eq!(page["complete"], pages.is_empty() && query.is_none(), "{page}");
        pages.push(page["elements"].as_array().unwrap().clone());
    }
    pages
}

#[test]
fn each_type_is_json_with_its_media_type() {
    let mut node = Node::start(&[]);
    let hash = json!([{"field": "f", "value64": "_w"}, {"field64": "_w", "value": ""}]);
    let zset = json!([
        {"member": "low", "score": "-inf"}, {"member64": "_w", "score": 0.1}, {"member": "high", "score": "inf"}
    ]);
    for (name, command, elements) in [
        (
            "list",
            r#"RPUSH list b "\xff" "a\n""#,
            json!([{"value": "b"}, {"value64": "_w"}, {"value": "a\n"}]),
        ),
        ("hash", r#"HSET hash "\xff" "" f "\xff""#, hash),
        ("set", r#"SADD set "\xff" m"#, json!([{"member": "m"}, {"member64": "_w"}])),
        ("zset", r#"ZADD zset inf high 0.1 "\xff" -inf low"#, zset),
    ] {
        let length = elements.as_array().unwrap().len();
        assert_eq!(node.redis(command), format!(":{length}"));
        let (path, media_type) =
            (format!("/v1/keys/{name}"), format!("application/vnd.emberkeep.{name}+json"));
        let reply = node.request(Method::GET, &path, &[("Accept-Encoding", "zstd, gzip")], b"");
        assert_eq!(
            (reply.header("content-type"), reply.header("content-encoding")),
            (Some(&*media_type), None)
        );
        let version = reply.header("etag").unwrap().trim_matches('"');
        let expected = json!({
            "type": name, "length": length, "version": version, "complete": true, "cursor": null, "elements": elements
        });
        assert_eq!(json_of(&reply), expected);
        let head = node.request(Method::HEAD, &format!("{path}?limit=3"), &[], b"");
        assert_eq!(head.header("content-length"), Some(&*reply.body.len().to_string()));
        assert_eq!(get(&mut node, &format!("/get?key={name}")).body, reply.body);

        let accept = [("Accept", "application/json")];
        let described = json_of(&node.request(Method::GET, &format!("/get?key={name}"), &accept, b""));
        let ops = json!({"ops": [{"op": "get", "key": name}]}).to_string();
        let batch = json_of(&node.request(Method::POST, "/v1/batch", &[], ops.as_bytes()));
        for result in [&described, &batch["results"][0]] {
            assert_eq!(result["value"].as_str().unwrap().as_bytes(), reply.body);
            assert_eq!(result["content_type"], media_type);
        }
        let listed = &json_of(&get(&mut node, &format!("/v1/keys?prefix={name}")))["keys"][0];
        assert_eq!((&listed["content_type"], &listed["length"]), (&json!(media_type), &json!(length)));
        let explained = json_of(&get(&mut node, &format!("/v1/explain/{name}")));
        assert!(explained["explanation"].as_str().unwrap().contains(&format!("{name} of length {length}")));
    }
    node.redis("HPEXPIREAT hash 9000000000000 FIELDS 1 f");
    let at = json_of(&get(&mut node, "/v1/keys/hash"))["elements"][0]["expires_at"].as_u64();
    assert_eq!(at, Some(9_000_000_000_000));
}

#[test]
fn pages_are_bounded_and_have_each_element_once() {
    let mut node = Node::start(&[]);
    for count in [7, 250] {
        node.redis(&format!("DEL l s\r\nRPUSH l {0}\r\nSADD s {0}", words(count)));
        for (path, query, limit) in
            [("/v1/keys/l", "", 100), ("/v1/keys/s", "?limit=3", 3), ("/get", "?key=s&limit=7", 7)]
        {
            let pages = pages(|target| get(&mut node, target), path, query);
            assert_eq!(pages.len(), count.div_ceil(limit), "{path}");
            assert!(pages.iter().all(|page| page.len() <= limit));
            let names = pages.iter().flatten().map(|one| one["value"].as_str().or(one["member"].as_str()));
            let mut names = Vec::from_iter(names.map(Option::unwrap));
            if !query.is_empty() {
                names.sort_by_key(|name| (name.len(), *name));
            }
            assert_eq!(names.join(" "), words(count));
        }
    }
    for len in [200_000, 200_000, 200_000, 600_000, 1] {
        node.redis(&format!("*3\r\n$5\r\nRPUSH\r\n$4\r\nlong\r\n${len}\r\n{}", "x".repeat(len)));
    }
    let pages = pages(|target| get(&mut node, target), "/v1/keys/long", "");
    assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [2, 1, 1, 1]);

    node.put("text", b"v");
    assert_eq!(get(&mut node, "/v1/keys/text?limit=5").body, b"v"[..]);
    for (target, expected) in [
        ("l?limit=0", "400 invalid-argument"),
        ("l?limit=1001", "400 invalid-argument"),
        ("l?cursor=7", "400 invalid-argument"),
        ("s?cursor=list.r1", "409 wrong-type"),
        ("text?cursor=list.r1", "409 wrong-type"),
        ("none?cursor=list.r1", "404 key-not-found"),
    ] {
        assert_eq!(error_of(&get(&mut node, &format!("/v1/keys/{target}"))), expected, "{target}");
    }
    let beyond = json_of(&get(&mut node, &format!("/v1/keys/l?cursor=list.r{}", usize::MAX)));
    assert_eq!((&beyond["elements"], &beyond["complete"]), (&json!([]), &json!(false)));
}

#[test]
fn a_set_that_grows_between_pages_loses_no_member() {
    let mut node = Node::start(&[]);
    node.redis(&format!("SADD s {}", words(20)));
    let growing = |target: &str| {
        let reply = get(&mut node, target);
        node.redis(&format!("SADD s {}", words(300)));
        reply
    };
    let pages = pages(growing, "/v1/keys/s", "?limit=15");
    assert_eq!(BTreeSet::from_iter(pages.iter().flatten().map(Value::to_string)).len(), 300);
}

#[test]
fn writes_replace_and_remove_but_a_page_cannot_be_written_back() {
    let mut node = Node::start(&[]);
    node.redis("RPUSH l a b");
    let first = get(&mut node, "/v1/keys/l?limit=1");
    let (etag, next) = (first.header("etag").unwrap(), "/v1/keys/l?cursor=list.r1");
    assert_eq!(node.request(Method::GET, next, &[("If-None-Match", etag)], b"").status, 304);
    assert_eq!(node.request(Method::GET, next, &[("If-Match", etag)], b"").status, 200);

    let typed = node.request(Method::PUT, "/v1/keys/l", &[("Content-Type", LIST)], b"{}");
    let untyped = node.request(Method::PUT, "/v1/keys/l", &[("If-Match", etag)], &first.body);
    let body = json!({"key": "l", "value": str::from_utf8(&first.body).unwrap()}).to_string();
    let set = node.request(Method::POST, "/set", &[], body.as_bytes());
    assert_eq!([&typed, &untyped, &set].map(error_of), ["400 invalid-argument"; 3]);
    node.put("copy", &first.body);

    assert_eq!(node.redis("RPUSH l c"), ":3");
    assert_eq!(node.request(Method::GET, next, &[("If-None-Match", etag)], b"").status, 200);
    assert_eq!(node.request(Method::GET, next, &[("If-Match", etag)], b"").status, 412);
    assert_eq!(node.request(Method::DELETE, "/v1/keys/l", &[("If-Match", etag)], b"").status, 412);
    node.put("l", b"text");
    assert_eq!(node.redis("GET l\r\nSADD s a"), "$4\r\ntext\r\n:1");
    assert_eq!(node.request(Method::DELETE, "/v1/keys/s", &[], b"").status, 204);
    assert_eq!(node.redis("EXISTS s"), ":0");
}

#[test]
fn any_node_of_a_cluster_serves_any_page() {
    let mut cluster = Cluster::of_one();
    // Their slots are in different halves.
    let keys = ["a", "b"];
    let mut redis = connect(redis_address(cluster.nodes[0].as_mut().unwrap())).unwrap();
    redis.send(format!("SADD a {0}\r\nSADD b {0}\r\nQUIT\r\n", words(200)).as_bytes()).unwrap();
    assert_eq!(rest(&mut redis).unwrap(), b":200\r\n:200\r\n+OK\r\n");
    cluster.join();
    cluster.settle(&[8192, 8192]);
    let mut turns = [0, 1].into_iter().cycle();
    let mut ask = |method, target: &str, body: &[u8]| {
        cluster.nodes[turns.next().unwrap()].as_mut().unwrap().request(method, target, body)
    };
    for key in keys {
        for (path, query) in [
            (format!("/v1/keys/{key}"), "?limit=60".to_owned()),
            ("/get".into(), format!("?key={key}&limit=60")),
        ] {
            let pages = pages(|target| ask(Method::GET, target, b""), &path, &query);
            assert_eq!(BTreeSet::from_iter(pages.iter().flatten().map(Value::to_string)).len(), 200);
        }
    }
    let ops = json!({"ops": keys.map(|key| json!({"op": "get", "key": key}))}).to_string();
    let results = &json_of(&ask(Method::POST, "/v1/batch", ops.as_bytes()))["results"];
    assert_eq!([0, 1].map(|at| &results[at]["content_type"]), ["application/vnd.emberkeep.set+json"; 2]);
}
