//! API keys: what they allow, that they survive a crash, and that a revoked one stops working at once.

use emberkeep::internal::replication::record::PROTOCOL;
use emberkeep_client::internal::resp::Value;
use emberkeep_storage::internal::format::FORMAT_VERSION_LATEST;

use super::{add, ask, request_as, run_as, with_key};
use crate::support::{
    Node, Run,
    client::{connect, is_closed, rest},
    security::ADMIN_KEY,
};

#[test]
fn without_a_key_or_with_a_wrong_one_nothing_but_the_state_of_the_server_is_told() {
    let server = with_key();
    for key in [None, Some("wrong"), Some("ek_00000000_00000000000000000000000000000000")] {
        for (method, target) in
            [("GET", "/v1/keys/a"), ("PUT", "/v1/keys/a"), ("GET", "/stats"), ("GET", "/v1/log/status")]
        {
            let reply = request_as(&server, key, method, target, b"");
            assert_eq!(reply.status, 401, "{method} {target} {key:?}");
            assert_eq!(reply.header("www-authenticate"), Some("Bearer realm=\"emberkeep\""));
        }
        for target in ["/", "/health", "/livez", "/readyz"] {
            assert_eq!(request_as(&server, key, "GET", target, b"").status, 200, "{target}");
        }
    }
    let mut redis = server.connect();
    assert!(ask(&mut redis, "GET a").starts_with("NOAUTH "));
    assert!(ask(&mut redis, "HELLO 3").starts_with("NOAUTH "));
    assert!(ask(&mut redis, "AUTH wrong").starts_with("WRONGPASS "));
    assert!(ask(&mut redis, "AUTH shop wrong").starts_with("WRONGPASS "));
    assert_eq!(ask(&mut redis, &format!("AUTH {ADMIN_KEY}")), "+OK");
    assert_eq!(ask(&mut redis, "SET a 1"), "+OK");
    assert_eq!(ask(&mut redis, "ACL WHOAMI"), "\"operator\"");
    assert_eq!(server.ask("GET", "/v1/keys/a", &[("x-api-key", ADMIN_KEY)], b"").unwrap().body, b"1");
}

#[test]
fn a_key_allows_its_role_after_a_crash_too_and_nothing_once_it_is_revoked() {
    let mut server = with_key();
    let writer = add(&server, "--name shop --role write");
    let reader = add(&server, "--name board --role read");
    assert!(writer.starts_with("ek_") && writer != reader);
    server.restart();
    assert_eq!(request_as(&server, Some(&writer), "PUT", "/v1/keys/a", b"1").status, 201);
    assert_eq!(request_as(&server, Some(&reader), "GET", "/v1/keys/a", b"").body, b"1");
    let refused = request_as(&server, Some(&reader), "PUT", "/v1/keys/a", b"2");
    assert_eq!(refused.status, 403);
    let why = String::from_utf8(refused.body).unwrap();
    assert!(why.contains("permission-denied") && why.contains("role write"), "{why}");
    assert_eq!(request_as(&server, Some(&writer), "POST", "/v1/snapshots?wait=true", b"").status, 403);

    let mut redis = server.connect();
    assert!(ask(&mut redis, &format!("HELLO 2 AUTH shop {writer}")).contains("proto"));
    assert_eq!(ask(&mut redis, "SET a 3"), "+OK");
    assert!(ask(&mut redis, "CONFIG SET maxmemory 1gb").starts_with("NOPERM "));
    assert!(ask(&mut redis, "CLIENT LIST").starts_with("NOPERM "));

    let mut listener = server.connect_with(Some(&writer)).unwrap();
    ask(&mut listener, "SUBSCRIBE news");

    let list = run_as(&server, ADMIN_KEY, "key list").is(0, &[]).text();
    assert!(list.contains("shop") && list.contains("board") && !list.contains(&writer), "{list}");
    run_as(&server, ADMIN_KEY, "key revoke shop").is(0, &[]);
    if let Ok(reply) = redis.command(&["SET", "a", "4"]) {
        assert!(matches!(reply, Value::Error(why) if why.starts_with("NOAUTH ")) && is_closed(&mut redis));
    }
    server.connect_with(Some(ADMIN_KEY)).unwrap().say("PUBLISH news secret");
    assert!(listener.value().is_err(), "it receives nothing any more");
    assert_eq!(request_as(&server, Some(&writer), "GET", "/v1/keys/a", b"").status, 401);
    assert_eq!(request_as(&server, Some(&reader), "GET", "/v1/keys/a", b"").body, b"3");
    assert!(run_as(&server, &reader, "key list").ok().is_err());
}

#[test]
fn a_key_for_a_part_of_the_data_is_held_to_it_by_each_endpoint() {
    let server = with_key();
    let key = add(&server, "--name shop --role write --prefix app: --databases 0");
    for (method, target, body) in [
        ("PUT", "/v1/keys/KEY", "v"),
        ("GET", "/v1/keys/KEY", ""),
        ("HEAD", "/v1/keys/KEY", ""),
        ("GET", "/get?key=KEY", ""),
        ("GET", "/set?key=KEY&value=v", ""),
        ("POST", "/set", r#"{"key":"KEY","value":"v"}"#),
        ("DELETE", "/v1/keys/KEY", ""),
        ("POST", "/delete?key=KEY", ""),
        ("POST", "/delete", r#"{"key":"KEY"}"#),
        ("DELETE", "/delete?key=KEY", ""),
    ] {
        let status = |name: &str| {
            let (target, body) = (target.replace("KEY", name), body.replace("KEY", name));
            request_as(&server, Some(&key), method, &target, body.as_bytes()).status
        };
        assert!(status("app:1") < 300, "{method} {target}");
        assert_eq!(status("other"), 403, "{method} {target}");
    }
    // "other" in base64url.
    assert_eq!(request_as(&server, Some(&key), "GET", "/v1/keys64/b3RoZXI", b"").status, 403);
    for (method, target) in [("GET", "/save"), ("GET", "/load"), ("GET", "/v1/api-keys")] {
        assert_eq!(request_as(&server, Some(&key), method, target, b"").status, 403, "{target}");
    }
    let mut redis = server.connect();
    ask(&mut redis, &format!("AUTH {key}"));
    assert_eq!(ask(&mut redis, "SET app:1 v"), "+OK");
    for line in ["SET other v", "FLUSHALL", "SCAN 0", "SELECT 1", "MGET app:1 other", "PSUBSCRIBE __key*"] {
        assert!(ask(&mut redis, line).starts_with("NOPERM "), "{line}");
    }
    ask(&mut redis, "MULTI");
    assert!(ask(&mut redis, "GET other").starts_with("NOPERM "));
    assert!(ask(&mut redis, "EXEC").starts_with("EXECABORT "));
}

/// A connection remembers the key of its last request, and a proxy sends the requests of many clients over one connection.
#[test]
fn each_request_of_a_connection_counts_for_its_own_key() {
    let server = with_key();
    let reader = add(&server, "--name board --role read");
    let mut shared = connect(server.http).unwrap();
    let mut put = |key: &str| {
        let headers = [("authorization", "Basic proxy"), ("x-api-key", key)];
        shared.request("PUT", "/v1/keys/a", &headers, b"1").unwrap().status
    };
    assert_eq!([put(ADMIN_KEY), put(&reader), put("wrong"), put(ADMIN_KEY)], [201, 403, 401, 204]);
}

/// A backup reads the log with an admin's key, for hours.
#[test]
fn a_revoked_key_gets_nothing_more_of_the_log() {
    let server = with_key();
    let admin = add(&server, "--name ada --role admin");
    let mut log = connect(server.http).unwrap();
    let headers = format!(
        "host: localhost\r\nauthorization: Bearer {admin}\r\nconnection: upgrade\r\nupgrade: {PROTOCOL}\r\nemberkeep-format: {FORMAT_VERSION_LATEST}"
    );
    log.send(format!("GET /v1/log HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    log.receive().unwrap();
    assert!(log.received().starts_with(b"HTTP/1.1 101 "), "{}", log.received().escape_ascii());
    run_as(&server, ADMIN_KEY, "key revoke ada").is(0, &[]);
    // The server sends its position again and again while the connection lasts.
    assert!((0..100).any(|_| log.receive().is_err()));
}

#[test]
fn a_key_that_is_revoked_while_its_body_arrives_changes_nothing() {
    let server = with_key();
    let (admin, body) = (add(&server, "--name ada --role admin"), r#"{"name":"heir","role":"admin"}"#);
    let requests = ["POST /v1/api-keys", "PUT /v1/keys/a"].map(|line| {
        let mut slow = connect(server.http).unwrap();
        let headers = format!(
            "host: localhost\r\nx-api-key: {admin}\r\nexpect: 100-continue\r\ncontent-length: {}",
            body.len()
        );
        slow.send(format!("{line} HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n").as_bytes()).unwrap();
        slow.receive().unwrap();
        assert!(slow.received().starts_with(b"HTTP/1.1 100 "));
        slow
    });
    run_as(&server, ADMIN_KEY, "key revoke ada").is(0, &[]);
    for mut slow in requests {
        slow.send(body.as_bytes()).unwrap();
        let replies = String::from_utf8(rest(&mut slow).unwrap()).unwrap();
        assert!(replies.contains("HTTP/1.1 401 "), "{replies}");
    }
    assert!(!run_as(&server, ADMIN_KEY, "key list").is(0, &[]).text().contains("heir"));
    assert_eq!(request_as(&server, Some(ADMIN_KEY), "GET", "/v1/keys/a", b"").status, 404);
}

/// Clients without a key could occupy the memory for large requests.
#[test]
fn a_large_request_before_the_key_is_refused_before_it_has_arrived() {
    let server = with_key();
    let mut redis = server.connect();
    redis.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\nxxx");
    assert!(matches!(redis.value().unwrap(), Value::Error(why) if why.starts_with("NOAUTH")));
    assert!(redis.value().is_err());
}

/// Regression: `RESET` forgets the key. On a server that needs none, the next large request was refused for the lack of one.
#[test]
fn after_a_reset_a_client_needs_no_key_where_nobody_needs_one() {
    let server = Node::start(&[]);
    let mut redis = server.connect();
    assert_eq!(ask(&mut redis, "RESET"), "+RESET");
    redis.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$10000\r\n");
    redis.send([b'x'; 10_000]);
    redis.send(b"\r\n");
    assert_eq!(redis.value().unwrap().to_string(), "+OK");
}

/// The first key closes the server to clients without one, so it must allow to create more.
#[test]
fn on_a_server_without_any_key_the_first_must_be_an_admin() {
    let server = Node::start(&[]);
    assert!(run_as(&server, "", "key add --name shop --role write").err.contains("role admin"));
    assert_eq!(request_as(&server, None, "GET", "/stats", b"").status, 200);
    let admin = run_as(&server, "", "key add --name ada --role admin").is(0, &[]).text().trim().to_owned();
    assert_eq!(request_as(&server, None, "GET", "/stats", b"").status, 401);
    assert!(run_as(&server, &admin, "key revoke ada").err.contains("no admin key would be left"));
}

#[test]
fn a_server_that_others_reach_starts_with_a_key_or_a_deliberate_word() {
    let mut server = Node::new(&["--bind", "0.0.0.0"]);
    let refused = Run::of(&mut server.command());
    let why = &refused.is(2, &[]).err;
    assert!(why.contains("--admin-key-file") && why.contains("--insecure-no-auth"), "{why}");
    assert!(Run::of(server.command().env("EMBERKEEP_ADMIN_KEY", "short")).err.contains("at least 16"));
    server = server.with_variables(&[("EMBERKEEP_ADMIN_KEY", ADMIN_KEY)]);
    server.set_flags(&["--bind", "127.0.0.1"]).serve();
    assert_eq!(request_as(&server, Some(ADMIN_KEY), "GET", "/stats", b"").status, 200);
}

#[test]
fn too_many_requests_are_refused_with_the_time_to_wait() {
    let server = Node::start(&["--rate-limit", "3"]);
    let replies: Vec<_> = (0..20).map(|_| request_as(&server, None, "GET", "/stats", b"")).collect();
    let refused = replies.iter().find(|reply| reply.status == 429).expect("one of them is too many");
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(request_as(&server, None, "GET", "/health", b"").status, 200, "probes are not counted");
    let mut redis = server.connect();
    let refused = (0..20).map(|_| redis.command(&["GET", "a"]).unwrap());
    assert!(
        refused.filter(|reply| matches!(reply, Value::Error(why) if why.contains("per second"))).count() > 0
    );
}

#[test]
fn a_key_reaches_only_its_databases_and_its_prefix_over_http() {
    let server = with_key();
    let key = add(&server, "--name shop --role write --prefix shop: --databases 2");
    request_as(&server, Some(ADMIN_KEY), "PUT", "/v1/keys/other:a?db=2", b"1");
    let ask = |method, target: &str| request_as(&server, Some(&key), method, &format!("/v1/{target}"), b"");
    for (method, target) in [
        ("POST", "incr/shop:a?"),
        ("PATCH", "keys/shop:a?ttl=1h&"),
        ("GET", "keys/shop:a?"),
        ("GET", "explain/shop:a?"),
        ("GET", "keys?key=shop:a&"),
        ("GET", "keys?match=shop:*&"),
    ] {
        let targets = [
            format!("{target}db=2"),
            format!("{target}db=1"),
            target.to_owned(),
            target.replace("shop", "other") + "db=2",
        ];
        assert!(
            matches!(targets.map(|target| ask(method, &target).status), [200 | 204, 403, 403, 403]),
            "{target}"
        );
    }
    assert_eq!(
        ["keys?db=2&match=*", "watch?db=1&prefix=shop:"].map(|target| ask("GET", target).status),
        [403; 2]
    );
    let text = |target| String::from_utf8(ask("GET", target).body).unwrap();
    assert!(!text("keys?db=2&prefix=shop:&match=*a&largest=true").contains("other"));
    assert!(text("stats").contains(r#""databases":[{"db":2,"items":2}]"#));
}
