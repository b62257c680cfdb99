//! The log of a server whose stderr is not a terminal: JSON, without keys and values.

use std::{thread, time::Duration};

use emberkeep::internal::{
    observe,
    settings::log::{LogFormat, LogSettings},
};
use serde_json::Value;
use tracing::{Level, enabled};

use crate::support::{
    Node,
    client::connect,
    wait::{eventually, wait_up_to},
};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// Lines of the log that are JSON objects. The start-up block is not JSON.
fn log(server: &Node) -> Vec<Value> {
    let said = server.output();
    let objects = said.lines().filter(|line| line.starts_with('{'));
    objects.map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"))).collect()
}

/// Waits for a line of the log.
#[track_caller]
fn logged(server: &Node, is_it: impl Fn(&Value) -> bool) -> Value {
    wait_up_to(Duration::from_secs(30), "a line of the log", || {
        log(server).into_iter().find(&is_it).ok_or("there is none")
    })
}

#[test]
fn a_request_is_a_line_without_its_key_and_value_if_the_operator_wants_it() {
    let server = Node::start(&["--log-requests"]);
    let mut client = connect(server.http).unwrap();
    let headers = [("traceparent", PARENT), ("request-id", "quote\"and\\slash")];
    let stored = client.request("PUT", "/v1/keys/secretkey", &headers, b"secretvalue").unwrap();
    assert_eq!(stored.status, 201);
    client.request("GET", "/get?key=secretmissing", &[("traceparent", "nonsense")], b"").unwrap();

    let put = logged(&server, |line| line["method"] == "PUT");
    assert_eq!((&put["message"], &put["level"]), (&"request".into(), &"info".into()));
    assert_eq!((&put["route"], &put["status"]), (&"/v1/keys/{*key}".into(), &201.into()));
    assert_eq!((&put["bytes_in"], &put["client"]), (&11.into(), &"127.0.0.1".into()));
    assert_eq!((&put["trace_id"], &put["request_id"]), (&TRACE.into(), &"quote\"and\\slash".into()));
    assert!(put["micros"].is_u64() && put["time"].is_string(), "{put}");

    let get = logged(&server, |line| line["method"] == "GET");
    assert_eq!(
        (&get["route"], &get["status"], &get["code"]),
        (&"/get".into(), &404.into(), &"key-not-found".into())
    );
    assert!(get.get("trace_id").is_none(), "{get}");
    assert!(!server.output().contains("secret"), "{}", server.output());
}

#[test]
fn only_slow_requests_are_logged_otherwise() {
    let server = Node::start(&["--log-slow", "2s"]);
    let mut client = connect(server.http).unwrap();
    client.request("GET", "/v1/keys/k", &[], b"").unwrap();
    client.send(b"PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n").unwrap();
    assert_eq!(client.reply(false).unwrap().status, 100);
    thread::sleep(Duration::from_secs(2));
    client.send(b"b").unwrap();
    assert_eq!(client.reply(false).unwrap().status, 201);
    let slow = logged(&server, |line| line["message"] == "slow request");
    assert!(slow["micros"].as_u64().unwrap() >= 2_000_000, "{slow}");
    assert!(log(&server).iter().all(|line| line["method"] != "GET"), "{}", server.output());
}

#[test]
fn a_client_that_goes_away_before_the_reply_is_logged_too() {
    let server = Node::start(&["--log-requests"]);
    let client = connect(server.http).unwrap();
    client.send(b"PUT /v1/keys/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\na").unwrap();
    drop(client);
    let gone = logged(&server, |line| line["method"] == "PUT");
    assert!(gone["status"] != 201, "{gone}");
}

#[test]
fn the_trace_of_a_forwarded_write_is_in_the_log_of_the_primary() {
    let primary = Node::start(&["--log-requests"]);
    let replica = primary.start_replica(&[]);
    let stored = replica.ask("PUT", "/v1/keys/k", &[("traceparent", PARENT)], b"v").unwrap();
    assert_eq!(stored.status, 201, "{}", replica.output());
    assert_eq!(logged(&primary, |line| line["method"] == "PUT")["trace_id"], TRACE);
}

#[test]
fn the_first_refused_command_of_each_kind_names_its_client() {
    let server = Node::start(&["--script-memory", "16MiB", "--script-time", "60s"]);
    let mut client = server.connect();
    client.command(&["CLIENT", "SETNAME", "web\"7"]).unwrap();
    for _ in 0..3 {
        for words in [
            &["DEBUG", "OBJECT", "secret"][..],
            &["secretnonsense"],
            &["EVAL", "string.rep('secret', 1e9)", "0"],
        ] {
            client.command(words).unwrap();
        }
        client.command(&["othernonsense"]).unwrap();
    }
    // It is logged last, so the others are there by then.
    client.command(&["PSYNC", "secret"]).unwrap();
    let refused = logged(&server, |line| line["refused"] == "psync");
    assert_eq!(refused["client_name"], "web\"7");
    assert!(refused["client"].as_str().unwrap().starts_with("127.0.0.1:"), "{refused}");
    let kinds: Vec<_> = log(&server).iter().filter_map(|line| Some(line.get("refused")?.clone())).collect();
    assert_eq!(kinds, ["debug", "unknown command", "aborted script", "psync"]);
    assert!(!server.output().contains("secret"), "{}", server.output());
}

#[test]
fn a_slow_command_is_logged_by_its_name_alone() {
    let server = Node::start(&["--log-format", "text"]);
    let mut client = server.connect();
    client.command(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]).unwrap();
    client.command(&["SET", "secretkey", "secretvalue"]).unwrap();
    eventually(|| {
        client.say("GET secretkey");
        server.output().contains("slow command")
    });
    assert!(!server.output().contains("secret"), "{}", server.output());
    assert!(log(&server).is_empty(), "it is text: {}", server.output());
}

#[test]
fn the_level_changes_while_the_process_runs() {
    let settings = LogSettings { format: LogFormat::Text, level: Some("error".to_owned()) };
    observe::init_log(&settings).unwrap();
    assert!(enabled!(Level::ERROR) && !enabled!(Level::WARN));
    observe::set_log_level("warn").unwrap();
    assert!(enabled!(Level::WARN) && !enabled!(Level::INFO));
    assert!(observe::set_log_level("loud").is_err());
    observe::set_log_level("off").unwrap();
    assert!(!enabled!(Level::ERROR));
    assert!(enabled!(target: "audit", Level::INFO), "changes of keys and settings are always logged");
}
