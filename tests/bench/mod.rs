//! `emberkeep bench` as a user calls it: over HTTP against the real server, over RESP also against a scripted one.

mod scripted;

use std::{fs, time::Duration};

use self::scripted::Scripted;
use crate::support::{Node, Run, Site, budget, ports::free_address};

fn bench(url: &str, flags: &str) -> Run {
    Site::new().run(&format!("bench -url {url} {flags}"))
}

#[test]
fn a_run_over_http_answers_every_request_and_tells_the_mode_of_the_server() {
    budget::reserve(3);
    let server = Node::start(&[]);
    let run = bench(&server.url(), "--requests 2000 -c 7 -keys 100 -size 33 --fill --json --threads 2");
    let json = run.is(0, &[]).json();
    assert_eq!(json["server"]["durability"], "always");
    assert!(json["server"]["product"].as_str().unwrap().starts_with("emberkeep "), "{json}");
    assert_eq!((&json["requests"], &json["failed"], &json["unsent"]), (&2000.into(), &0.into(), &0.into()));
    assert_eq!(json["errors"], serde_json::json!({}));
    let count = |kind: &str| json["latency_us"][kind]["count"].as_u64().unwrap();
    assert_eq!(count("reads") + count("writes"), 2000);
    // Every key was stored before.
    assert_eq!((&json["reads"]["found"], &json["reads"]["missing"]), (&count("reads").into(), &0.into()));
    let stored = server.request("GET", "/v1/keys/key:000000000099", b"");
    assert_eq!((stored.status, stored.body.len()), (200, 33));
    assert_eq!(run.err, "", "no progress without a terminal");
}

#[test]
fn a_run_over_resp_in_pipelines_is_answered_by_the_real_server_too() {
    let server = Node::start(&["--fsync", "never"]);
    let run =
        bench(&server.redis_url(), "--ttl 60s --requests 2000 -c 3 -keys 100 --fill --pipeline 16 --json");
    let json = run.is(0, &[]).json();
    assert_eq!((&json["requests"], &json["reads"]["missing"]), (&2000.into(), &0.into()));
    assert_eq!(json["server"]["durability"], "never");
    assert!(json["server"]["product"].as_str().unwrap().starts_with("emberkeep "), "{json}");
    let stored = server.request("GET", "/v1/keys/key:000000000099", b"");
    assert_eq!((stored.status, stored.body.len()), (200, 100));
    assert!(stored.number("emberkeep-ttl-ms").is_some_and(|ms| ms <= 60_000), "{stored:?}");
}

#[test]
fn the_fill_and_the_load_write_values_of_the_chosen_kind() {
    let server = Node::start(&["--fsync", "never"]);
    for (len, flags) in [(2000, "--fill -read 1"), (3000, "-read 0")] {
        let flags = format!("--values json -size {len} -keys 1 -c 1 --requests 1 --json {flags}");
        assert_eq!(bench(&server.redis_url(), &flags).is(0, &[]).json()["values"], "json");
        let stored = server.request("GET", "/v1/keys/key:000000000000", b"").body;
        assert_eq!(stored.len(), len);
        assert!(serde_json::from_slice::<serde_json::Value>(&stored).unwrap().is_object());
    }
}

#[test]
fn the_seed_selects_the_keys() {
    let server = Node::start(&["--fsync", "never"]);
    let run = |flags: &str| {
        let flags = format!("-keys 1000000000 -c 1 --requests 10 --json {flags}");
        bench(&server.redis_url(), &flags).is(0, &[]).json()
    };
    run("-read 0 --seed 1");
    assert_eq!(run("-read 1 --seed 1")["reads"]["found"], 10);
    assert_eq!(run("-read 1 --seed 2")["reads"]["found"], 0);
}

#[test]
fn a_run_over_resp_counts_refusals_by_kind_and_ends_with_1() {
    let server = Scripted::serve("always", |n, command| match command {
        "SET" if n % 10 == 9 => b"-OOM command not allowed\r\n".to_vec(),
        "SET" => b"+OK\r\n".to_vec(),
        _ => b"$-1\r\n".to_vec(),
    });
    let run = bench(&server.url(), "--requests 1000 -c 1 --pipeline 16 -read 0 --json");
    let json = run.is(1, &[]).json();
    assert_eq!((&json["requests"], &json["failed"]), (&900.into(), &100.into()));
    assert_eq!(json["errors"], serde_json::json!({ "OOM": 100 }));
    assert_eq!(json["server"]["product"], "redis 7.2.0");
    let text = bench(&server.url(), "--requests 10 -c 1 -read 1").out;
    assert!(text.contains("durability: always") && text.contains("0.0 % of the reads found"), "{text}");
}

#[test]
fn a_connection_that_is_closed_is_counted_and_opened_again() {
    let server = Scripted::serve("always", |n, _| match n {
        5 => Vec::new(),
        _ => b"+OK\r\n".to_vec(),
    });
    let run = bench(&server.url(), "--requests 10 -c 1 -read 0 --json");
    let json = run.is(1, &[]).json();
    assert_eq!((&json["requests"], &json["errors"]["connection closed"]), (&9.into(), &1.into()));
}

/// Guards against this failure: a stall is counted once, because no request is sent meanwhile.
#[test]
fn with_a_rate_everything_that_was_due_while_the_server_stalled_was_slow() {
    const STALL: Duration = Duration::from_millis(600);
    let server = Scripted::serve("always", |n, _| {
        if n == 0 {
            std::thread::sleep(STALL);
        }
        b"+OK\r\n".to_vec()
    });
    let run = bench(&server.url(), "--rate 1000 --requests 400 -c 1 -read 0 --json");
    let json = run.is(0, &[]).json();
    // Request 200 was due after 200 ms, and nothing was answered before 600 ms.
    let p50 = json["latency_us"]["writes"]["p50"].as_f64().unwrap();
    assert!(p50 >= 390_000.0, "{json:#}");
}

#[test]
fn a_refused_login_ends_the_run_unless_the_server_needs_none() {
    for (refusal, ends) in
        [("WRONGPASS no", true), ("LOADING later", true), ("ERR no password is set", false)]
    {
        let server = Scripted::serve("always", move |_, command| match command {
            "AUTH" => format!("-{refusal}\r\n").into_bytes(),
            _ => b"+OK\r\n".to_vec(),
        });
        let line = format!("bench --url {} --requests 10 -c 1 -read 0", server.url());
        let run = Run::of(Site::new().tool(&line).env("EMBERKEEP_KEY", "secret"));
        assert_eq!((run.code != Some(0), run.err.contains(refusal)), (ends, ends), "{refusal}: {}", run.err);
    }
}

#[test]
fn two_servers_that_promise_different_things_are_not_compared_and_not_touched() {
    let durable = Node::start(&[]);
    let other = Scripted::serve("no", |_, _| b"+OK\r\n".to_vec());
    let run = bench(&durable.url(), &format!("--compare {} --requests 10 --fill", other.url()));
    assert_eq!((run.code, run.out.as_str()), (Some(2), ""), "{}", run.err);
    for words in ["has durability always", "has never", &durable.url(), &other.url()] {
        assert!(run.err.contains(words), "{words:?} is not in: {}", run.err);
    }
    assert_eq!(durable.request("GET", "/v1/keys/key:000000000000", b"").status, 404);
    assert_eq!(other.commands(), 0);
}

#[test]
fn two_servers_that_promise_the_same_get_one_table() {
    let ours = Node::start(&[]);
    let other = Scripted::serve("always", |_, command| match command {
        "SET" => b"+OK\r\n".to_vec(),
        _ => b"$1\r\nv\r\n".to_vec(),
    });
    let flags = "--requests 400 -c 2 --fill -keys 20 --svg latency.svg";
    let run = ours.run(&format!("bench --compare {} {flags}", other.url()));
    run.is(0, &[]);
    for words in ["A  http://", "B  redis://", "A / B", "requests/s", "reads p99.9 us", "writes max us"] {
        assert!(run.out.contains(words), "{words:?} is not in: {}", run.out);
    }
    // Every key once, and the requests.
    assert_eq!(other.commands(), 420);
    assert!(fs::read_to_string(ours.site.path("latency.svg")).unwrap().contains("durability: always"));
}

#[test]
fn nobody_there_and_a_server_of_another_kind_end_with_3() {
    let free = free_address();
    let run = bench(&format!("http://{free}"), "--requests 1");
    run.is(3, &[]);
    assert!(run.err.contains(&format!("cannot connect to http://{free}")), "{}", run.err);

    let server = Node::start(&[]);
    let address = server.url().replace("http", "redis");
    let run = bench(&address, "--requests 1");
    run.is(3, &[]);
    assert!(run.err.contains(&address), "{}", run.err);
}
