//! Commands on large keys, and large requests. The library's `resp::conn::tests` counts what small commands cost on them.

use super::{fixture::check, scripts::eval};
use crate::support::{
    Node, budget,
    wire::{Client, Value, ValueExt, request},
};

/// Runs the commands in one transaction.
fn exec(client: &mut Client, lines: impl Iterator<Item = String>) -> Value {
    client.say("MULTI");
    lines.for_each(|line| assert_eq!(client.say(&line).text(), "QUEUED"));
    client.say("EXEC")
}

#[test]
fn many_small_changes_of_a_long_string_fit_into_a_transaction() {
    let mut server = Node::start(&[]);
    let mut client = server.connect();
    client.say("SETBIT b 15999999 1");
    assert_eq!(
        exec(&mut client, (0..1500).map(|bit| format!("SETBIT b {} 1", bit % 1400))).items(),
        [vec![Value::Int(0); 1400], vec![Value::Int(1); 100]].concat()
    );
    assert_eq!(exec(&mut client, (0..70).map(|_| "APPEND b x".to_owned())).items()[69].int(), 2_000_070);
    assert_eq!(
        eval(
            &mut client,
            "redis.call('setbit', 'b', 20001, 1) return {redis.call('bitpos', 'b', 1, 1403, -1, 'bit'), redis.call('bitcount', 'b', 3, 20001, 'bit')}"
        ),
        "[:20001, :1398]"
    );
    assert_eq!(
        eval(&mut client, "local v = ('v'):rep(2 ^ 20) for _ = 1, 70 do redis.call('set', 'v', v) end"),
        "nil"
    );
    server.restart();
    check(&mut server.connect(), &[("BITCOUNT b", ":1682"), ("GETRANGE b -2 -1", r#""xx""#)]);
}

#[test]
fn a_partial_read_keeps_the_charge_of_its_key_and_sees_each_new_value() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    for letter in ["a", "b", "c"] {
        client.run(&["SET", "t", &letter.repeat(2_000_000)]);
        let charge = client.say("MEMORY USAGE t");
        assert_eq!(client.say("GETRANGE t 5 5").text(), letter);
        assert!(charge.int() < 10_000 && client.say("MEMORY USAGE t") == charge);
    }
}

#[test]
fn a_key_that_no_transaction_could_write_is_renamed_and_moved() {
    budget::reserve(4);
    let mut server = Node::start(&["--max-memory", "72MiB", "--eviction", "noeviction"]);
    let mut client = server.connect();
    let element = "e".repeat(1 << 20);
    let len = (0..).take_while(|_| !client.run(&["RPUSH", "q", &element]).is_error()).count();
    check(
        &mut client,
        &[("BGSAVE", "+Background…"), ("RENAME q a-longer-name", "+OK"), ("MOVE a-longer-name 1", ":1")],
    );
    server.restart();
    check(
        &mut server.connect(),
        &[("DBSIZE", ":0"), ("SELECT 1", "+OK"), ("LLEN a-longer-name", &format!(":{len}"))],
    );
}

#[test]
fn a_consumer_that_is_far_behind_gets_the_entries_that_fit() {
    budget::reserve(4);
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    let value = "v".repeat(1 << 20);
    (0..90).for_each(|_| assert!(!client.run(&["XADD", "x", "*", "f", &value]).is_error()));
    client.say("XGROUP CREATE x g 0");
    let mut count = |line: &str| client.say(line).items()[0].items()[1].items().len();
    let [first, second] = ["XREADGROUP GROUP g c STREAMS x >"; 2].map(&mut count);
    assert_eq!(first + second, 90);
    assert_eq!(["XREADGROUP GROUP g c STREAMS x 0", "XREAD STREAMS x 0"].map(count), [first; 2]);
    assert_eq!(
        client.say(&format!("XREAD COUNT 1 STREAMS {} {}", "x ".repeat(90), "0 ".repeat(90))).items().len(),
        first
    );
    let claimed = client.say("XAUTOCLAIM x g other 0 0");
    assert_eq!(claimed.items()[1].items().len(), first);
    assert_eq!(
        client.say(&format!("XAUTOCLAIM x g other 0 {}", claimed.items()[0].text())).items()[1].items().len(),
        second
    );
}

#[test]
fn approximate_trimming_takes_shorter_steps_for_longer_entries() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    for (count, len, limit, left) in
        [(1999, 500, 50, 11), (99, 5000, 0, 10), (100, 100, 0, 28), (100, 1, 0, 100)]
    {
        let script = format!(
            "redis.call('del', 'x') for _ = 1, {count} do redis.call('xadd', 'x', 'maxlen', '~', 10, 'limit', {limit}, '*', 'f', ('v'):rep({len})) end"
        );
        eval(&mut client, &script);
        assert_eq!(client.say("XLEN x").int(), left, "{len}");
    }
}

#[test]
fn a_million_arguments_are_taken_and_each_refusal_names_its_limit() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    client.send(request(&[vec!["RPUSH"], vec!["x"; 1_100_001]].concat()));
    assert_eq!(client.next().int(), 1_100_000);
    // A compressed string that announces 512 MiB.
    let mut dump = b"\0\xc3\x01\x80\x20\0\0\0x\x09\0".to_vec();
    dump.extend(crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&dump).to_le_bytes());
    for reply in [
        client.say("SETBIT k 134217728 1"),
        client.say("SETRANGE k 16777216 x"),
        client.run(&[&b"RESTORE"[..], b"k", b"0", &dump]),
    ] {
        assert!(reply.text().ends_with("max=16777216 setting=--max-value-size"), "{reply}");
    }
    client.send("*9000000\r\n");
    assert!(client.next().text().ends_with("max=8388608"));
}
