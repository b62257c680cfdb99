//! A job, or an element that `--redeliver` covers, comes back if its reply may be lost, and only then.

#![expect(clippy::disallowed_methods, reason = "a reply counts as delivered after a real second")]

use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_linger;

use super::fixture::check;
use crate::support::{
    Endpoint, Node,
    wait::eventually,
    wire::{Client, ValueExt, request},
};

#[test]
fn a_kill_redelivers_only_pops_that_no_later_request_confirmed() {
    let mut server = Node::start(&["--redeliver", "q,jobs"]);
    let [mut done, mut left, mut right, mut other] = [(); 4].map(|()| server.connect());
    check(
        &mut done,
        &[("RPUSH q a b c d e", ":5"), ("RPUSH other x y", ":2"), ("LPOP q", "\"a\""), ("DBSIZE", ":2")],
    );
    let begun = Instant::now();
    check(&mut left, &[("LPOP q 2", "[\"b\", \"c\"]")]);
    check(&mut right, &[("BRPOP q 0", "[\"q\", \"e\"]")]);
    check(&mut other, &[("LPOP other", "\"x\"")]);
    server.kill();
    // After a second an element counts as delivered.
    let wanted = if begun.elapsed().as_secs() == 0 { r#"["b", "c", "d", "e"]"# } else { r#""d""# };
    server.restart();
    let mut client = server.connect();
    eventually(|| client.say("LRANGE q 0 -1").to_string().contains(wanted));
    check(&mut client, &[("LRANGE other 0 -1", "[\"y\"]"), ("LPOS q a", "nil")]);
}

#[test]
fn a_connection_that_ends_without_another_request_gives_its_element_back() {
    let server = Node::start(&["--memory-only", "--redeliver", "q"]);
    let (mut client, mut reader, mut leaver) = (server.connect(), server.connect(), server.connect());
    client.say("RPUSH q read unread");
    check(&mut reader, &[("BLPOP q 0", "[\"q\", \"read\"]"), ("QUIT", "+OK")]);
    leaver.send(
        [request(&["BLPOP", "q", "0"]), request(&["SET", "q", "in the way"]), request(&["QUIT"])].concat(),
    );
    assert!(leaver.read_all().contains("unread"));
    check(&mut client, &[("GETDEL q", "\"in the way\"")]);
    eventually(|| client.say("LLEN q").int() > 0);
    check(&mut client, &[("LRANGE q 0 -1", "[\"unread\"]")]);
}

#[test]
fn a_full_cache_still_pops() {
    let server =
        Node::start(&["--memory-only", "--redeliver", "q", "--eviction", "noeviction", "--max-items", "2"]);
    check(
        &mut server.connect(),
        &[("RPUSH q a b", ":2"), ("SET k v", "+OK"), ("LPOP q", "\"a\""), ("LLEN q", ":1")],
    );
}

/// A message as Celery writes it.
const TASK: &str = r#"{"body": "", "properties": {"delivery_tag": "1"}}"#;

/// Starts a node, and returns its primary port too. There no time settles a pop.
fn with_primary_port(flags: &[&str]) -> (Node, Endpoint) {
    let mut node = Node::new(flags);
    let port = node.add_primary_port();
    node.serve();
    (node, port)
}

/// Sends a pop on a new connection, and returns that.
#[track_caller]
fn pop(port: Endpoint, line: &str) -> Client {
    let mut worker = port.connect();
    assert!(!matches!(worker.say(line).to_string().as_bytes()[0], b'-' | b'n'), "{line}");
    worker
}

/// Kills and restarts a node, and waits until it has returned the leftovers of all queues.
fn kill_and_recover(node: &mut Node, port: Endpoint) {
    node.say("RPUSH queue:last 1 2");
    let _worker = pop(port, "BRPOP queue:last 0");
    node.kill();
    node.restart();
    eventually(|| node.say("LLEN queue:last") == ":2");
    // This copy is returned in a later round.
    let _worker = pop(port, "BRPOP queue:last 0");
    node.say("CLIENT KILL SKIPME YES");
    eventually(|| node.say("LLEN queue:last") == ":2");
    node.say("DEL queue:last");
}

#[test]
fn without_flags_a_kill_returns_only_jobs_of_blocking_pops() {
    let (mut node, port) = with_primary_port(&[]);
    let mut client = node.connect();
    for key in ["queue:sidekiq", "rq:queue:rq", "queue:lpop", "queue:lmpop", "tokens", "mail"] {
        client.run(&["RPUSH", key, "plain"]);
    }
    ["mail", "rpop"].iter().for_each(|key| drop(client.run(&["RPUSH", key, TASK])));
    let _workers = [
        "BRPOP queue:sidekiq 0",
        "BLPOP none rq:queue:rq 0",
        "BLMPOP 0 1 mail RIGHT COUNT 2",
        "LPOP queue:lpop",
        "LMPOP 1 queue:lmpop LEFT",
        "RPOP rpop",
        "BRPOP tokens 0",
    ]
    .map(|line| pop(port, line));
    check(&mut client, &[("DBSIZE", ":0")]);
    kill_and_recover(&mut node, port);
    let mut client = node.connect();
    check(&mut client, &[("EXISTS queue:sidekiq rq:queue:rq", ":2"), ("LLEN mail", ":1"), ("DBSIZE", ":3")]);
    assert_eq!(client.say("LINDEX mail 0").text(), TASK);
}

#[test]
fn a_client_that_closes_after_its_reply_keeps_its_job() {
    let (mut node, port) = with_primary_port(&[]);
    let mut client = node.connect();
    client.say("RPUSH queue:q 1 2 3 4 5 6");
    for port in [node.at, port] {
        drop(pop(port, "BRPOP queue:q 0"));
        let resets = pop(port, "BRPOP queue:q 0");
        set_socket_linger(resets.stream(), Some(Duration::ZERO)).unwrap();
        drop(resets);
        let mut quits = port.connect();
        quits.send("BRPOP queue:q 0\r\nQUIT\r\n");
        assert!(quits.read_all().contains("queue:q"));
    }
    eventually(|| client.info("connected_clients") == "1");
    kill_and_recover(&mut node, port);
    assert_eq!(node.say("DBSIZE"), ":0");
}

#[test]
fn a_job_returns_if_its_worker_gave_up_before_the_reply() {
    let node = Node::start(&[]);
    let mut worker = node.connect();
    worker.say("RPUSH queue:q job");
    node.signal("STOP");
    worker.send("BRPOP queue:q 0\r\n");
    drop(worker);
    node.signal("CONT");
    node.says("popped elements are pushed back");
    assert_eq!(node.say("LRANGE queue:q 0 -1"), r#"["job"]"#);
}

#[test]
fn the_switch_stops_new_copies_and_earlier_ones_still_return() {
    let (mut node, port) = with_primary_port(&[]);
    node.say("RPUSH queue:q job");
    let _worker = pop(port, "BRPOP queue:q 0");
    node.kill();
    node.flags.extend(["--redeliver-jobs=off", "--redeliver=queue:last"].map(str::to_owned));
    node.restart();
    let _worker = pop(port, "BRPOP queue:q 0");
    kill_and_recover(&mut node, port);
    assert_eq!(node.say("DBSIZE"), ":0");
}

#[test]
fn a_flush_deletes_the_copies_of_its_database() {
    let (mut node, port) = with_primary_port(&[]);
    let _workers = ["0", "1"].map(|database| {
        let mut worker = port.connect_until(&["SELECT", database]);
        check(&mut worker, &[("RPUSH queue:q job", ":1"), ("BRPOP queue:q 0", r#"["queue:q", "job"]"#)]);
        worker
    });
    assert_eq!(node.say("FLUSHDB"), "+OK");
    kill_and_recover(&mut node, port);
    check(&mut node.connect(), &[("DBSIZE", ":0"), ("SELECT 1", "+OK"), ("LLEN queue:q", ":1")]);
}

#[test]
fn a_full_store_hands_out_a_job_and_takes_it_back() {
    let (node, port) = with_primary_port(&["--memory-only", "--eviction=noeviction", "--max-items=1"]);
    let mut client = node.connect();
    check(&mut client, &[("RPUSH queue:q a b", ":2"), ("SET k v", "-OOM…")]);
    let _worker = pop(port, "BRPOP queue:q 0");
    client.say("CLIENT KILL SKIPME YES");
    eventually(|| client.say("LLEN queue:q").int() == 2);
}

#[test]
fn a_pop_succeeds_even_if_its_copies_would_exceed_the_limit_of_a_transaction() {
    let node = Node::start(&["--memory-only"]);
    let (mut client, job) = (node.connect(), "x".repeat(13 << 20));
    (1..=5).for_each(|len| assert_eq!(client.run(&["RPUSH", "queue:q", &job]).int(), len));
    assert_eq!(client.say("BLMPOP 0 1 queue:q LEFT COUNT 5").items()[1].items().len(), 5);
}
