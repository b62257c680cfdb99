//! What standard clients, proxies and tools expect.

use std::{net::TcpListener, sync::Arc, thread, time::Duration};

use emberkeep::internal::{http::serve_recovering, settings::HttpSettings};
use serde_json::Value;

use super::fixture::{Client, Server};
use crate::support::{Node, client::connect};

#[test]
fn the_openapi_document_has_the_parameters_that_each_handler_takes() {
    let server = Server::start();
    let document = server.get("/openapi.json").is(200).json();
    let resolve = |part: &Value| {
        let found = document.pointer(&part["$ref"].as_str().unwrap()[1..]);
        found.unwrap_or_else(|| panic!("{part} does not exist")).clone()
    };
    let mut compared = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            assert_ne!(operation["description"].as_str().unwrap(), "", "{method} {path}");
            operation["responses"]
                .as_object()
                .unwrap()
                .values()
                .chain(operation.get("requestBody"))
                .for_each(|part| drop(resolve(part)));
            let parameters = operation["parameters"].as_array().unwrap().iter().map(resolve);
            let names: Vec<_> = parameters
                .filter(|one| one["in"] == "query")
                .map(|one| one["name"].as_str().unwrap().to_owned())
                .collect();
            // The refusal of an unknown parameter lists the known ones. Some routes have none, and ignore all.
            let target = path.split_once('{').map_or(path.clone(), |(prefix, _)| format!("{prefix}YQ"));
            // A reply to HEAD has no text, and it takes the parameters of GET.
            let asked = if method == "head" { "GET".to_owned() } else { method.to_uppercase() };
            let reply = server.request(&asked, &format!("{target}?nonesuch"), &[], b"");
            match reply.text().split_once("known=[") {
                Some((_, known)) => {
                    let expected = if names.is_empty() { "none".to_owned() } else { names.join(" ") };
                    assert_eq!(known.split_once(']').unwrap().0, expected, "{method} {path}");
                    compared += 1;
                }
                None => assert!(names.is_empty(), "{method} {path}"),
            }
        }
    }
    assert!(compared > 35, "{compared}");
}

#[test]
fn an_event_source_continues_after_its_last_event_and_not_at_its_url() {
    let server = Server::start();
    let [first, second, _] =
        ["a", "b", "c"].map(|key| server.put(&format!("/v1/keys/{key}"), b"1").etag().replace('"', ""));
    let mut watcher = connect(server.address).unwrap();
    let request =
        format!("GET /v1/watch?since={first} HTTP/1.1\r\nHost: localhost\r\nLast-Event-ID: {second}\r\n\r\n");
    watcher.send(request.as_bytes()).unwrap();
    while !String::from_utf8_lossy(watcher.received()).contains(r#""key":"c""#) {
        watcher.receive().unwrap();
    }
    let received = String::from_utf8_lossy(watcher.received());
    assert!(
        !received.contains(r#""key":"b""#) && received.contains("x-accel-buffering: no\r\n"),
        "{received}"
    );
}

#[test]
fn an_event_source_gets_its_first_position_as_an_event_and_only_of_a_set_that_exists() {
    let server = Server::start();
    let mut watcher = connect(server.address).unwrap();
    watcher
        .send(b"GET /v1/watch?set=1 HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n")
        .unwrap();
    while !String::from_utf8_lossy(watcher.received()).contains("\n\n") {
        watcher.receive().unwrap();
    }
    let received = String::from_utf8_lossy(watcher.received());
    assert!(
        received.contains("\nid: ") && received.contains("\nevent: position\ndata: {}\n\n"),
        "{received}"
    );
    server.request("HEAD", "/v1/watch?set=2", &[], b"").is(400);
}

#[test]
fn an_event_source_is_told_to_retry_while_the_data_is_loaded() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let port =
        serve_recovering(listener.into(), HttpSettings::default(), Arc::default(), None, None).unwrap();
    let watch = |accept| Client::connect(address).request("GET", "/v1/watch", &[("accept", accept)], b"");
    let reply = watch("text/event-stream");
    assert_eq!(reply.is(200).header("content-type"), Some("text/event-stream"));
    assert!(
        reply.text().starts_with("retry: 1000\nevent: end\ndata: {\"code\":\"recovering\""),
        "{}",
        reply.text()
    );
    watch("*/*").is_error(503, "recovering");
    drop(port.stop());
}

#[test]
fn an_idle_connection_outlives_the_header_deadline_until_the_idle_timeout() {
    let servers = [Node::start(&[]), Node::start(&["--idle-timeout", "1s"])];
    let [mut usual, mut short] = servers.each_ref().map(|server| Client::connect(server.http));
    assert_eq!(
        usual.request("GET", "/livez", &[("connection", "keep-alive")], b"").header("keep-alive"),
        Some("timeout=75")
    );
    assert_eq!(
        short.request("GET", "/livez", &[("connection", "keep-alive")], b"").header("keep-alive"),
        Some("timeout=1")
    );
    thread::sleep(HttpSettings::default().header_deadline + Duration::from_secs(1));
    assert!(short.is_closed());
    usual.request("GET", "/livez", &[], b"").is(200);
}

#[test]
fn a_reply_without_a_body_has_no_length() {
    let server = Server::start();
    let tag = server.put("/v1/keys/a", b"1").etag();
    let unchanged = server.request("HEAD", "/v1/keys/a", &[("if-none-match", &tag)], b"");
    assert_eq!(unchanged.is(304).header("content-length"), None);
}
