//! Clients that wait for elements: who gets one, and that none is lost to a client that has gone.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::fixture::{Local, check, wait_info};
use crate::support::{
    Node, budget,
    wait::wait_for,
    wire::{Client, ValueExt, request, words},
};

/// A new client that is blocked in this command.
#[track_caller]
pub fn blocked(address: SocketAddr, line: &str) -> Client {
    let [mut observer, mut client] = [address; 2].map(Client::connect);
    let before: usize = observer.info("blocked_clients").parse().unwrap();
    client.send(request(&words(line)));
    wait_info(&mut observer, "blocked_clients", &(before + 1).to_string());
    client
}

#[test]
fn the_client_that_has_waited_longest_gets_the_next_element() {
    let server = Node::start(&[]);
    let mut clients = ["BLPOP other jobs 0", "BRPOP jobs 0", "BLMOVE jobs taken LEFT LEFT 0"]
        .map(|line| blocked(server.resp, line));
    let mut pusher = server.connect();
    pusher.say("RPUSH jobs a");
    assert_eq!(clients[0].next().to_string(), r#"["jobs", "a"]"#);
    // One write serves several clients.
    pusher.say("RPUSH jobs b c d");
    assert_eq!(clients[1].next().to_string(), r#"["jobs", "d"]"#);
    assert_eq!(clients[2].next().to_string(), r#""b""#);
    check(&mut pusher, &[("LRANGE jobs 0 -1", r#"["c"]"#), ("LRANGE taken 0 -1", r#"["b"]"#)]);
    assert_eq!(server.info("blocked_clients"), "0");
}

#[test]
fn a_new_client_does_not_overtake_one_that_waits() {
    let server = Local::in_memory();
    let (mut first, mut second) = (blocked(server.address, "BLPOP jobs 0"), server.connect());
    second.send([request(&["RPUSH", "jobs", "a", "b"]), request(&["BLPOP", "jobs", "0"])].concat());
    assert_eq!(first.next().to_string(), r#"["jobs", "a"]"#);
    assert_eq!([(); 2].map(|()| second.next().to_string()), [":2", r#"["jobs", "b"]"#]);
}

#[test]
fn a_client_waits_for_its_own_type_whichever_command_brings_it() {
    let server = Local::in_memory();
    let (mut of_sorted_set, mut of_list) =
        (blocked(server.address, "BZPOPMIN k 0"), blocked(server.address, "BLPOP k 0"));
    let mut other = server.connect();
    for line in
        ["SET k text", "FLUSHALL", "MULTI", "RPUSH k never", "DEL k", "EXEC", "RPUSH from a", "RENAME from k"]
    {
        assert!(!other.say(line).is_error(), "{line}");
    }
    assert_eq!(of_list.next().to_string(), r#"["k", "a"]"#);
    other.say("ZADD k 1 m");
    assert_eq!(of_sorted_set.next().to_string(), r#"["k", "m", "1"]"#);
}

#[test]
fn a_client_that_has_gone_takes_no_element() {
    let server = Node::start(&[]);
    let (mut gone, mut next) = (blocked(server.resp, "BLPOP jobs 0"), blocked(server.resp, "BLPOP jobs 0"));
    // The end of the connection is behind a long pipeline.
    gone.send(request(&["PING"]).repeat(50_000));
    drop(gone);
    wait_info(&mut server.connect(), "blocked_clients", "1");
    server.connect().say("RPUSH jobs a b");
    assert_eq!(next.next().to_string(), r#"["jobs", "a"]"#);
    check(&mut next, &[("LRANGE jobs 0 -1", r#"["b"]"#)]);
}

#[test]
fn a_timeout_ends_the_wait_and_the_pipeline_goes_on() {
    let server = Local::in_memory();
    let mut client = server.connect();
    client.send(
        [request(&["PING"]), request(&["BLPOP", "none", "0.01"]), request(&["ECHO", "after"])].concat(),
    );
    assert_eq!([(); 3].map(|()| client.next().to_string()), ["+PONG", "nil-array", r#""after""#]);
    check(
        &mut client,
        &[
            ("BLPOP none -1", "-ERR timeout is negative"),
            ("MULTI", "+OK"),
            ("BLPOP none 0", "+QUEUED"),
            ("BRPOPLPUSH none other 0", "+QUEUED"),
            ("EXEC", "[nil-array, nil]"),
        ],
    );
}

#[test]
fn a_key_of_another_type_does_not_turn_a_timeout_into_an_error() {
    let server = Local::in_memory();
    let mut client = blocked(server.address, "BLPOP k 1");
    server.connect().say("SET k text");
    assert_eq!(client.next().to_string(), "nil-array");
}

#[test]
fn an_operator_ends_a_wait() {
    let server = Local::in_memory();
    let mut operator = server.connect();
    for (how, reply) in
        [("TIMEOUT", "nil-array"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")]
    {
        let mut client = blocked(server.address, "BLPOP jobs 0");
        let list = operator.say("CLIENT LIST").text();
        let line = list.lines().find(|line| line.contains(" flags=b ")).unwrap();
        let unblock = format!("CLIENT UNBLOCK {} {how}", &line["id=".len()..line.find(' ').unwrap()]);
        assert_eq!((operator.say(&unblock).int(), client.next().to_string()), (1, reply.to_owned()));
        assert_eq!(operator.say(&unblock).int(), 0);
    }
}

#[test]
fn each_job_reaches_exactly_one_of_many_workers() {
    let server = Node::start(&["--memory-only", "--resp-threads", "3"]);
    let (address, workers, jobs) = (server.resp, 6, 600);
    let mut done: Vec<usize> = std::thread::scope(|scope| {
        let work = move || {
            let mut client = Client::connect(address);
            std::iter::from_fn(|| client.say("BRPOP idle jobs 0").items()[1].text().parse().ok())
                .collect::<Vec<usize>>()
        };
        let running: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        let mut pusher = server.connect();
        (0..jobs).for_each(|job| assert!(pusher.say(&format!("LPUSH jobs {job}")).int() > 0));
        pusher.say(&format!("LPUSH jobs{}", " stop".repeat(workers)));
        running.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    done.sort_unstable();
    assert_eq!(done, Vec::from_iter(0..jobs));
}

#[test]
fn a_blocked_client_does_not_delay_a_shutdown() {
    let mut server = Node::start(&[]);
    let _client = blocked(server.resp, "BLPOP jobs 0");
    server.stop();
}

/// Runs a pipeline. Fails if it took so long that one of its writes may have stopped waiting for the blocked clients.
#[expect(clippy::disallowed_methods, reason = "the server waits in real time")]
fn prompt_pipeline(server: &Node, lines: &[&str]) -> Result<(), String> {
    const WRITE_WAITS: Duration = Duration::from_millis(100);
    let (mut client, begun) = (server.connect(), Instant::now());
    client.send(lines.join("\r\n") + "\r\n");
    lines.iter().for_each(|line| assert!(!client.next().is_error(), "{line}"));
    let took = begun.elapsed();
    if took < WRITE_WAITS { Ok(()) } else { Err(format!("it took {took:?}")) }
}

#[test]
fn a_blocked_client_is_served_between_the_commands_of_a_pipeline() {
    // Before the first deadline begins.
    budget::reserve(3);
    for threads in ["1", "3"] {
        let served = |waiting: &[&str], lines: &[&str]| {
            wait_for("a pipeline without a stall", || {
                let server = Node::start(&["--resp-threads", threads]);
                server.connect().say("XGROUP CREATE jobs g $ MKSTREAM");
                let mut clients = Vec::from_iter(waiting.iter().map(|line| blocked(server.resp, line)));
                prompt_pipeline(&server, lines)
                    .map(|()| Vec::from_iter(clients.iter_mut().map(|client| client.next().to_string())))
            })
        };
        let readers = ["XREAD BLOCK 9000 STREAMS x $", "BLPOP list 9"];
        assert_eq!(
            served(&readers, &["XADD x 1 end 1", "DEL x", "RPUSH list a", "FLUSHDB"]),
            [r#"[["x", [["1-0", ["end", "1"]]]]]"#, r#"["list", "a"]"#]
        );
        let consumers =
            [1, 2, 3, 4].map(|n| format!("XREADGROUP GROUP g c{n} COUNT 10 BLOCK 9000 STREAMS jobs >"));
        let replies = served(&consumers.each_ref().map(String::as_str), &["XADD jobs * task 1"; 4]);
        assert_eq!(Vec::from_iter(replies.iter().map(|reply| reply.matches("task").count())), [1; 4]);
    }
}
