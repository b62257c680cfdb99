//! Commands and scripts on many keys at once: `MSETEX`, and the reset of a rate limiter.

use super::fixture::{Local, check};
use crate::support::{
    Node,
    wire::{Client, Value},
};

/// Deletes the keys that match a pattern.
const RESET: &str = "local count = 0 for _, key in ipairs(redis.call('keys', KEYS[1])) do count = count + redis.call('del', key) end return count";

#[test]
fn several_values_get_one_deadline_all_or_none() {
    let server = Local::with_frozen_clock();
    check(
        &mut server.connect(),
        &[
            ("MSETEX 2 a 1 b 2 EX 100", ":1"),
            ("TTL b", ":100"),
            ("MSETEX 2 b 9 c 9 NX", ":0"),
            ("MGET a b c", "[\"1\", \"2\", nil]"),
            ("MSETEX 2 b 9 c 9 XX", ":0"),
            ("MSETEX 2 a 3 b 4 xx keepttl", ":1"),
            ("TTL a", ":100"),
            ("MSETEX 1 a 5", ":1"),
            ("TTL a", ":-1"),
            ("MSETEX 2 c 1 d 2 PX 5000 NX", ":1"),
            ("MSETEX 1 e 1 PXAT 99999999999999", ":1"),
            ("PEXPIRETIME e", ":99999999999999"),
            ("MSETEX 1 f 1 EXAT 1", ":1"),
            ("EXISTS f", ":0"),
            ("MSETEX 2 g 1 g 2", ":1"),
            ("GET g", "\"2\""),
            ("COMMAND GETKEYS MSETEX 2 a 1 b 2 NX", "[\"a\", \"b\"]"),
            ("COMMAND GETKEYS EVAL x 1 k v", "[\"k\"]"),
        ],
    );
}

/// Regression: one name that no key can have made the whole command fail.
#[test]
fn a_key_that_cannot_exist_is_absent() {
    let server = Local::in_memory();
    let long = "k".repeat(4097);
    check(
        &mut server.connect(),
        &[
            ("MSET a 1 b 2", "+OK"),
            ("MGET a '' b", "[\"1\", nil, \"2\"]"),
            (&format!("MGET a {long} b"), "[\"1\", nil, \"2\"]"),
            ("DEL '' a", ":1"),
            ("EXISTS a", ":0"),
            ("MSET a 1 '' 2", "-ERR the key is empty, it needs at least one byte"),
            ("EXISTS a", ":0"),
        ],
    );
}

#[test]
fn two_databases_are_exchanged_with_their_deadlines_or_not_at_all() {
    let server = Local::with_frozen_clock();
    let mut client = server.connect();
    check(
        &mut client,
        &[
            ("MSET a 1 b 2", "+OK"),
            ("SELECT 3", "+OK"),
            ("SET a 3 EX 100", "+OK"),
            ("WATCH a", "+OK"),
            ("SWAPDB 0 3", "+OK"),
            ("MGET a b", "[\"1\", \"2\"]"),
            ("TTL a", ":-1"),
            ("MULTI", "+OK"),
            ("GET a", "+QUEUED"),
            ("EXEC", "nil-array"),
            ("SELECT 0", "+OK"),
            ("MGET a b", "[\"3\", nil]"),
            ("TTL a", ":100"),
            ("SWAPDB 0 0", "+OK"),
            ("GET a", "\"3\""),
            ("SWAPDB 0 16", "-ERR DB index is out of range"),
            ("SWAPDB 0 x", "-ERR invalid second DB index"),
        ],
    );
    for chunk in (0..5_000).collect::<Vec<_>>().chunks(1000) {
        let pairs: String = chunk.iter().map(|n| format!(" k{n} v")).collect();
        assert_eq!(client.say(&format!("MSET{pairs}")).to_string(), "+OK");
    }
    check(&mut client, &[("SWAPDB 0 3", "+OK"), ("DBSIZE", ":2"), ("SELECT 3", "+OK"), ("DBSIZE", ":5001")]);
    // The limit is that of a transaction, in bytes.
    for n in 0..9 {
        assert_eq!(client.say(&format!("SETRANGE large{n} {} x", 8 << 20)), Value::Int((8 << 20) + 1));
    }
    let refused = client.say("SWAPDB 0 3").to_string();
    assert!(refused.starts_with("-ERR") && refused.contains("max="), "{refused}");
    assert_eq!(client.say("DBSIZE").to_string(), ":5010");
}

#[test]
fn a_wrong_request_for_several_values_says_what_is_wrong() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("MSETEX 1 a", "-ERR wrong number of arguments for 'msetex' command"),
            ("MSETEX a 1 b", "-ERR invalid numkeys value"),
            ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2147483648 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2147483647 a 1", "-ERR wrong number of key-value pairs"),
            ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
            ("MSETEX 1 a 1 GET", "-ERR syntax error"),
            ("MSETEX 1 a 1 IFEQ x", "-ERR syntax error"),
            ("MSETEX 1 a 1 NX XX", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 1 KEEPTTL", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 1 a 1 EX x", "-ERR value is not an integer or out of range"),
            ("EXISTS a", ":0"),
        ],
    );
}

fn fill(client: &mut Client, count: usize) {
    for from in (0..count).step_by(1000) {
        let pairs = (from..count.min(from + 1000)).flat_map(|n| [format!("LIMITS/{n}"), "1".into()]);
        let words: Vec<String> = std::iter::once("MSET".into()).chain(pairs).collect();
        assert_eq!(client.run(&words).to_string(), "+OK");
    }
}

#[test]
fn a_rate_limiter_is_reset_by_its_pattern_and_survives_that() {
    let mut server = Node::start(&[]);
    let mut client = server.connect();
    fill(&mut client, 12_000);
    client.say("MSET other 1 LIMIT 1");
    assert_eq!(client.run(&["EVAL", RESET, "1", "LIMITS/*"]), Value::Int(12_000));
    assert_eq!(client.run(&["EVAL", RESET, "1", "LIMITS/*"]), Value::Int(0));
    server.restart();
    assert_eq!(server.connect().say("DBSIZE").to_string(), ":2");
}

#[test]
fn a_reset_sees_what_its_transaction_has_done() {
    let server = Local::in_memory();
    let mut client = server.connect();
    client.say("MSET LIMITS/a 1 LIMITS/b 1");
    client.say("MULTI");
    client.say("DEL LIMITS/a");
    client.say("SET LIMITS/c 1");
    client.run(&["EVAL", RESET, "1", "LIMITS/*"]);
    assert_eq!(client.say("EXEC").to_string(), "[:1, +OK, :2]");
    assert_eq!(client.say("DBSIZE").to_string(), ":0");
}
