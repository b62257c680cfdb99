//! Collections that were written on the Redis port, read over HTTP.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::{Cluster, Node, ReplyExt, client::Reply, wire::ValueExt};

const LIST: &str = "application/vnd.emberkeep.list+json";

fn get(node: &Node, target: &str) -> Reply {
    node.request("GET", target, b"")
}

/// The status and the code of an error.
fn error_of(reply: &Reply) -> String {
    format!("{} {}", reply.status, reply.json()["code"].as_str().unwrap_or_default())
}

/// Returns `e0 e1 …`.
fn words(count: usize) -> String {
    Vec::from_iter((0..count).map(|n| format!("e{n}"))).join(" ")
}

/// The elements of each page, by the links between them.
fn pages(mut get: impl FnMut(&str) -> Reply, path: &str, query: &str) -> Vec<Vec<Value>> {
    let (mut pages, mut query) = (Vec::new(), Some(query.to_owned()));
    while let Some(next) = query {
        let reply = get(&format!("{path}{next}"));
        let page = reply.json();
        query = reply.header("link").map(|link| link[1..link.find('>').unwrap()].to_owned());
        assert_eq!(page["cursor"].is_string(), query.is_some(), "{page}");
        assert_eq!(page["complete"], pages.is_empty() && query.is_none(), "{page}");
        pages.push(page["elements"].as_array().unwrap().clone());
    }
    pages
}

#[test]
fn each_type_is_json_with_its_media_type() {
    let node = Node::start(&[]);
    let mut redis = node.connect();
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
        // The server decodes the escapes of an inline command.
        redis.send(format!("{command}\r\n"));
        assert_eq!(redis.next().int(), length as i64);
        let (path, media_type) =
            (format!("/v1/keys/{name}"), format!("application/vnd.emberkeep.{name}+json"));
        let reply = node.ask("GET", &path, &[("Accept-Encoding", "zstd, gzip")], b"").unwrap();
        assert_eq!(
            (reply.header("content-type"), reply.header("content-encoding")),
            (Some(&*media_type), None)
        );
        let version = reply.header("etag").unwrap().trim_matches('"');
        let expected = json!({
            "type": name, "length": length, "version": version, "complete": true, "cursor": null, "elements": elements
        });
        assert_eq!(reply.json(), expected);
        let head = node.request("HEAD", &format!("{path}?limit=3"), b"");
        assert_eq!(head.header("content-length"), Some(&*reply.body.len().to_string()));
        assert_eq!(get(&node, &format!("/get?key={name}")).body, reply.body);

        let accept = [("Accept", "application/json")];
        let described = node.ask("GET", &format!("/get?key={name}"), &accept, b"").unwrap().json();
        let ops = json!({"ops": [{"op": "get", "key": name}]}).to_string();
        let batch = node.request("POST", "/v1/batch", ops.as_bytes()).json();
        for result in [&described, &batch["results"][0]] {
            assert_eq!(result["value"].as_str().unwrap().as_bytes(), reply.body);
            assert_eq!(result["content_type"], media_type);
        }
        let listed = &get(&node, &format!("/v1/keys?prefix={name}")).json()["keys"][0];
        assert_eq!((&listed["content_type"], &listed["length"]), (&json!(media_type), &json!(length)));
        let explained = get(&node, &format!("/v1/explain/{name}")).json();
        assert!(explained["explanation"].as_str().unwrap().contains(&format!("{name} of length {length}")));
    }
    node.say("HPEXPIREAT hash 9000000000000 FIELDS 1 f");
    let at = get(&node, "/v1/keys/hash").json()["elements"][0]["expires_at"].as_u64();
    assert_eq!(at, Some(9_000_000_000_000));
}

#[test]
fn pages_are_bounded_and_have_each_element_once() {
    let node = Node::start(&[]);
    for count in [7, 250] {
        node.say("DEL l s");
        node.say(&format!("RPUSH l {}", words(count)));
        node.say(&format!("SADD s {}", words(count)));
        for (path, query, limit) in
            [("/v1/keys/l", "", 100), ("/v1/keys/s", "?limit=3", 3), ("/get", "?key=s&limit=7", 7)]
        {
            let pages = pages(|target| get(&node, target), path, query);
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
        node.connect().run(&["RPUSH", "long", &"x".repeat(len)]);
    }
    let pages = pages(|target| get(&node, target), "/v1/keys/long", "");
    assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [2, 1, 1, 1]);

    node.put("text", b"v");
    assert_eq!(get(&node, "/v1/keys/text?limit=5").body, b"v"[..]);
    for (target, expected) in [
        ("l?limit=0", "400 invalid-argument"),
        ("l?limit=1001", "400 invalid-argument"),
        ("l?cursor=7", "400 invalid-argument"),
        ("s?cursor=list.r1", "409 wrong-type"),
        ("text?cursor=list.r1", "409 wrong-type"),
        ("none?cursor=list.r1", "404 key-not-found"),
    ] {
        assert_eq!(error_of(&get(&node, &format!("/v1/keys/{target}"))), expected, "{target}");
    }
    let beyond = get(&node, &format!("/v1/keys/l?cursor=list.r{}", usize::MAX)).json();
    assert_eq!((&beyond["elements"], &beyond["complete"]), (&json!([]), &json!(false)));
}

#[test]
fn a_set_that_grows_between_pages_loses_no_member() {
    let node = Node::start(&[]);
    node.say(&format!("SADD s {}", words(20)));
    let growing = |target: &str| {
        let reply = get(&node, target);
        node.say(&format!("SADD s {}", words(300)));
        reply
    };
    let pages = pages(growing, "/v1/keys/s", "?limit=15");
    assert_eq!(BTreeSet::from_iter(pages.iter().flatten().map(Value::to_string)).len(), 300);
}

#[test]
fn writes_replace_and_remove_but_a_page_cannot_be_written_back() {
    let node = Node::start(&[]);
    node.say("RPUSH l a b");
    let first = get(&node, "/v1/keys/l?limit=1");
    let (etag, next) = (first.header("etag").unwrap(), "/v1/keys/l?cursor=list.r1");
    assert_eq!(node.ask("GET", next, &[("If-None-Match", etag)], b"").unwrap().status, 304);
    assert_eq!(node.ask("GET", next, &[("If-Match", etag)], b"").unwrap().status, 200);

    let typed = node.ask("PUT", "/v1/keys/l", &[("Content-Type", LIST)], b"{}").unwrap();
    let untyped = node.ask("PUT", "/v1/keys/l", &[("If-Match", etag)], &first.body).unwrap();
    let body = json!({"key": "l", "value": str::from_utf8(&first.body).unwrap()}).to_string();
    let set = node.request("POST", "/set", body.as_bytes());
    assert_eq!([&typed, &untyped, &set].map(error_of), ["400 invalid-argument"; 3]);
    node.put("copy", &first.body);

    assert_eq!(node.say("RPUSH l c"), ":3");
    assert_eq!(node.ask("GET", next, &[("If-None-Match", etag)], b"").unwrap().status, 200);
    assert_eq!(node.ask("GET", next, &[("If-Match", etag)], b"").unwrap().status, 412);
    assert_eq!(node.ask("DELETE", "/v1/keys/l", &[("If-Match", etag)], b"").unwrap().status, 412);
    node.put("l", b"text");
    assert_eq!(node.say("GET l"), r#""text""#);
    assert_eq!(node.say("SADD s a"), ":1");
    assert_eq!(node.request("DELETE", "/v1/keys/s", b"").status, 204);
    assert_eq!(node.say("EXISTS s"), ":0");
}

#[test]
fn any_node_of_a_cluster_serves_any_page() {
    let mut cluster = Cluster::of(&[1], &[]);
    // The slots of these keys are in different halves.
    let keys = ["a", "b"];
    for key in keys {
        assert_eq!(cluster[0].say(&format!("SADD {key} {}", words(200))), ":200");
    }
    cluster.join(1, &[]);
    cluster.wait_for_slots(&[8192, 8192]);
    for key in keys {
        for (path, query) in [
            (format!("/v1/keys/{key}"), "?limit=60".to_owned()),
            ("/get".into(), format!("?key={key}&limit=60")),
        ] {
            for order in [[0, 1], [1, 0]] {
                let mut turns = order.into_iter().cycle();
                let pages = pages(|target| get(&cluster[turns.next().unwrap()], target), &path, &query);
                assert_eq!(BTreeSet::from_iter(pages.iter().flatten().map(Value::to_string)).len(), 200);
            }
        }
    }
    let ops = json!({"ops": keys.map(|key| json!({"op": "get", "key": key}))}).to_string();
    let results = &cluster[0].request("POST", "/v1/batch", ops.as_bytes()).json()["results"];
    assert_eq!([0, 1].map(|at| &results[at]["content_type"]), ["application/vnd.emberkeep.set+json"; 2]);
}
