//! The metrics of the real binary after known requests to both of its ports, in every form that they have.

use super::fixture::SOON;
use crate::support::{
    Node,
    wait::wait_up_to,
    wire::{ValueExt, field_of, request},
};

/// The text that Prometheus scrapes.
#[track_caller]
fn scraped(server: &Node) -> String {
    let reply = server.request("GET", "/metrics", b"");
    assert_eq!(reply.status, 200);
    assert_eq!(reply.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    String::from_utf8(reply.body.to_vec()).unwrap()
}

/// The value of a metric with its labels; 0 if it is not there.
fn value(text: &str, metric: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' '));
    line.map_or(0, |value| value.parse().expect("a whole number"))
}

#[track_caller]
fn check(text: &str, expected: &[(&str, u64)]) {
    for (metric, count) in expected {
        assert_eq!(value(text, metric), *count, "{metric} in:\n{text}");
    }
}

#[test]
fn known_requests_are_counted_and_every_form_says_the_same() {
    let server = Node::start(&[]);
    for (method, target, status) in [
        ("PUT", "/v1/keys/secret-a", 201),
        ("PUT", "/v1/keys/secret-b", 201),
        ("GET", "/v1/keys/secret-a", 200),
        ("GET", "/v1/keys/secret-c", 404),
        ("GET", "/secret-d", 404),
        ("POST", "/stats", 405),
    ] {
        assert_eq!(server.request(method, target, b"v").status, status, "{target}");
    }
    let mut client = server.connect();
    assert_eq!(client.say("SET k text").to_string(), "+OK");
    assert!(
        ["INCR k", "GET", "CONFIG SET port x", "NOSUCH"]
            .map(|line| client.say(line))
            .iter()
            .all(|r| r.is_error())
    );
    // A pipeline of more commands than are processed together, with one in the middle that waits.
    let pipeline: Vec<u8> = (0..50)
        .flat_map(|n| match n {
            25 => request(&["CONFIG", "GET", "port"]),
            n if n % 5 == 0 => request(&["EXISTS", "k"]),
            _ => request(&["GET", "k"]),
        })
        .collect();
    client.send(pipeline);
    (0..50).for_each(|_| drop(client.next()));

    let text = scraped(&server);
    check(
        &text,
        &[
            ("emberkeep_http_requests_total{method=\"PUT\",route=\"/v1/keys/{*key}\",status=\"2xx\"}", 2),
            ("emberkeep_http_requests_total{method=\"GET\",route=\"/v1/keys/{*key}\",status=\"2xx\"}", 1),
            ("emberkeep_http_requests_total{method=\"GET\",route=\"/v1/keys/{*key}\",status=\"4xx\"}", 1),
            ("emberkeep_http_requests_total{method=\"other\",route=\"other\",status=\"4xx\"}", 2),
            (
                "emberkeep_http_errors_total{method=\"GET\",route=\"/v1/keys/{*key}\",code=\"key-not-found\"}",
                1,
            ),
            ("emberkeep_http_errors_total{method=\"other\",route=\"other\",code=\"method-not-allowed\"}", 1),
            ("emberkeep_http_request_duration_seconds_count{method=\"PUT\",route=\"/v1/keys/{*key}\"}", 2),
            ("emberkeep_commands_total{cmd=\"get\"}", 40),
            ("emberkeep_commands_total{cmd=\"exists\"}", 9),
            ("emberkeep_commands_total{cmd=\"config\"}", 2),
            ("emberkeep_commands_total{cmd=\"set\"}", 1),
            ("emberkeep_command_duration_seconds_count{cmd=\"get\"}", 40),
            ("emberkeep_command_duration_seconds_bucket{cmd=\"get\",le=\"+Inf\"}", 40),
            ("emberkeep_command_errors_total{cmd=\"incr\"}", 1),
            ("emberkeep_command_errors_total{cmd=\"get\"}", 1),
            ("emberkeep_command_errors_total{cmd=\"config\"}", 1),
            ("emberkeep_redis_errors_total", 4),
            ("emberkeep_items", 3),
            ("emberkeep_wal_halted", 0),
            ("emberkeep_connections{proto=\"redis\"}", 1),
        ],
    );
    assert!(!text.contains("secret"), "no key is in a label:\n{text}");
    // Three writes waited for the disk, and perhaps reads of what was just written too.
    assert!(value(&text, "emberkeep_acknowledgement_duration_seconds_count") >= 3, "{text}");
    assert!(
        value(&text, "emberkeep_process_open_fds") == 0 && value(&text, "process_open_fds") > 3,
        "{text}"
    );

    let (stats, metrics) = (server.json("/stats"), server.json("/metrics/json"));
    let (info, lines) = (client.say("INFO all").text(), client.say("INFO metrics").text());
    for (metric, of_stats, of_info) in [
        ("emberkeep_keyspace_hits_total", "hits", "keyspace_hits"),
        ("emberkeep_keyspace_misses_total", "misses", "keyspace_misses"),
        ("emberkeep_evictions_total{policy=\"noeviction\",reason=\"items\"}", "evictions", "evicted_keys"),
    ] {
        let count = value(&text, metric);
        assert_eq!(
            (stats[of_stats].as_u64(), field_of(&info, of_info)),
            (Some(count), count.to_string()),
            "{metric}"
        );
        assert_eq!(field_of(&lines, metric), count.to_string());
    }
    assert_eq!(metrics["emberkeep_keyspace_hits_total"], stats["hits"]);
    let gets = metrics["emberkeep_command_duration_seconds"].as_array().unwrap();
    let get = gets.iter().find(|command| command["cmd"] == "get").expect("it was called");
    assert!(get["count"] == 40 && get["p50"].as_f64() <= get["p99"].as_f64(), "{get}");
    assert!(field_of(&info, "cmdstat_get").starts_with("calls=40,usec="), "{info}");
    assert!(!client.say("INFO").text().contains("cmdstat_"), "as with redis-server, only with all");

    // The log also syncs by itself after a pause.
    wait_up_to(SOON, "a time for every sync", || {
        let (syncs, text) = (server.json("/stats")["syncs"].as_u64().unwrap(), scraped(&server));
        (value(&text, "emberkeep_wal_fsync_duration_seconds_count") == syncs).then_some(()).ok_or(text)
    });
    client.say("CONFIG RESETSTAT");
    check(
        &scraped(&server),
        &[("emberkeep_commands_total{cmd=\"get\"}", 0), ("emberkeep_connections{proto=\"redis\"}", 1)],
    );
}

#[test]
fn evictions_are_counted_by_policy_and_by_the_limit_that_was_reached() {
    for (flags, reason) in [(["--max-items", "10"], "items"), (["--max-memory", "1MiB"], "bytes")] {
        let server = Node::start(
            &[&flags[..], &["--eviction", "lru", "--memory-only", "--compress", "none"]].concat(),
        );
        let mut client = server.connect();
        let long = "v".repeat(50_000);
        (0..40)
            .for_each(|n| assert_eq!(client.run(&[&b"SET"[..], &[n], long.as_bytes()]).to_string(), "+OK"));
        let evicted = server.json("/stats")["evictions"].as_u64().unwrap();
        assert!(evicted >= 15, "{evicted}");
        let metric = format!("emberkeep_evictions_total{{policy=\"lru\",reason=\"{reason}\"}}");
        check(&scraped(&server), &[(&metric, evicted)]);
    }
}
