//! A store at its memory limit: consumers drain it, and the process stays near the limit. `tests/e2e/jobs/drain.py` runs real workers.

use std::{io::Write, net::TcpStream};

use super::{
    fixture::{SOON, check, wait_info},
    scripts::eval,
};
use crate::support::{
    Node, ReplyExt,
    wait::wait_up_to,
    wire::{Client, ValueExt},
};

/// Adds jobs until that is refused. The producer also removes something.
fn fill(client: &mut Client) {
    for count in [100, 1] {
        let script = format!(
            "for _ = 1, {count} do redis.call('xadd', 's', '*', 'f', ('v'):rep(200)) redis.call('lpush', 'q', 1, 2) redis.call('rpop', 'q') end"
        );
        while !eval(client, &script).starts_with("-OOM") {}
    }
}

#[test]
fn consumers_have_a_reserve_that_producers_cannot_take_also_under_a_lowered_limit() {
    for limit in ["2mb", "1mb"] {
        let server = Node::start(&["--memory-only", "--max-memory", "2MiB", "--eviction", "noeviction"]);
        let mut client = server.connect();
        client.say("XGROUP CREATE s g 0 MKSTREAM");
        fill(&mut client);
        check(&mut client, &[(&format!("CONFIG SET maxmemory {limit}"), "+OK")]);
        for _ in 0..20 {
            check(
                &mut client,
                &[
                    ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "[[…"),
                    ("XAUTOCLAIM s g other 0 0 COUNT 1", "[…"),
                    ("SET other 1", "-OOM…"),
                ],
            );
            assert_eq!(
                eval(
                    &mut client,
                    "redis.call('rpop', 'q') return redis.call('hset', 'active', math.random(), ('v'):rep(500))"
                ),
                ":1"
            );
            fill(&mut client);
        }
        check(
            &mut client,
            &[
                ("HSET unacked tag task", ":1"),
                ("SET unacked_mutex 1 NX", "+OK"),
                ("MSET unacked_2 1 other 1", "-OOM…"),
            ],
        );
        assert!(
            eval(&mut client, "redis.call('lrem', 'q', 1, 2) redis.call('lpush', 'q', 2, ('v'):rep(500))")
                .starts_with("-OOM")
        );
        let failure = "redis.call('del', 'bull:q:1:lock') return redis.call('hset', 'bull:q:1', 'trace', ('v'):rep(50000))";
        assert!(eval(&mut client, failure).starts_with("-OOM"));
        client.say("SET bull:q:1:lock token");
        assert_eq!(eval(&mut client, failure), ":1");
        let is_stuck = || server.request("GET", "/health", b"").text().contains("Queues cannot drain");
        assert!(!is_stuck());
        let allowed = "#!lua flags=allow-oom\nreturn redis.call('rpush', 'more', ('v'):rep(50000))";
        let taken = (0..100).take_while(|_| eval(&mut client, allowed).starts_with(':')).count();
        assert!((3..12).contains(&taken), "the reserve is bounded: {taken}");
        client.say(&format!("CONFIG SET maxmemory {limit}"));
        assert!(eval(&mut client, allowed).starts_with("-OOM"));
        wait_up_to(SOON, "a warning", || is_stuck().then_some(()).ok_or_else(|| server.health()));
        // Whatever frees memory still works.
        assert_eq!(
            eval(&mut client, "redis.call('rpop', 'more') return redis.call('set', 'lock', 1)"),
            "+OK"
        );
        client.say("DEL more bull:q:1");
        wait_up_to(SOON, "its end", || (!is_stuck()).then_some(()).ok_or_else(|| server.health()));
        // A read without a count leaves room for other consumers.
        assert!(client.say("XREADGROUP GROUP g c STREAMS s >").items()[0].items()[1].items().len() > 900);
        check(&mut client, &[("XAUTOCLAIM s g third 0 0", "[…")]);
    }
}

#[test]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn freed_memory_goes_back_to_the_system_although_other_values_lie_in_between() {
    let server = Node::start(&["--memory-only", "--compress", "none"]);
    let mut client = server.connect();
    let resident = || server.process().memory("VmRSS").unwrap();
    let before = resident();
    let each = |body: &str, part: usize| {
        format!("local v = ('v'):rep(1500) for n = {part}, 30000, 10 do {body} end")
    };
    for part in 1..=10 {
        eval(
            &mut client,
            &each(
                "redis.call('mset', 'a' .. n, v, 'b' .. n, v, n, v:sub(1400)) redis.call('rpush', 'list', n) redis.call('llen', 'list')",
                part,
            ),
        );
    }
    assert!(resident() > before + (85 << 20));
    for part in 1..=10 {
        eval(&mut client, &each("redis.call('del', 'a' .. n, 'b' .. n)", part));
    }
    wait_up_to(SOON, "less memory", || (resident() < before + (45 << 20)).then_some(()).ok_or_else(resident));
    check(&mut client, &[("DBSIZE", ":30001"), ("STRLEN 777", ":101"), ("LINDEX list -1", r#""30000""#)]);
}

#[test]
fn unread_replies_of_the_http_port_count_against_their_limit() {
    let server = Node::start(&["--memory-only", "--compress", "none", "--max-unread", "32MiB"]);
    let mut client = server.connect();
    let value = "v".repeat(15 << 20);
    let readers = [1, 2, 2, 2].map(|held| {
        client.run(&["SET", "k", &value]);
        let mut reader = TcpStream::connect(server.http).unwrap();
        reader.write_all(b"GET /v1/keys/k HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        wait_info(&mut client, "emberkeep_unread_bytes", &(held * value.len()).to_string());
        reader
    });
    let dropped = || server.output().matches("exceed --max-unread").count();
    wait_up_to(SOON, "two disconnections", || (dropped() == 2).then_some(()).ok_or_else(dropped));
    drop(readers);
    wait_info(&mut client, "emberkeep_unread_bytes", "0");
}
