//! Scripts and functions. `differential::scripts` compares their results with those of Valkey.

mod endless;
pub mod functions;
mod sandbox;

use std::thread;

use super::fixture::Local;
use crate::support::{
    Node,
    wire::{Client, Value, ValueExt, request},
};

/// Runs a script without keys and arguments.
pub fn eval(client: &mut Client, script: &str) -> String {
    client.run(&["EVAL", script, "0"]).to_string()
}

#[test]
fn a_script_runs_by_its_digest_until_a_flush_or_a_restart() {
    let mut server = Node::start(&[]);
    let mut client = server.connect();
    let digest = client.run(&["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"]).text();
    assert_eq!(client.say(&format!("EVALSHA {} 1 n", digest.to_uppercase())).int(), 1);
    assert_eq!(client.run(&["SCRIPT", "EXISTS", &digest, &"0".repeat(40)]).to_string(), "[:1, :0]");
    client.say("SCRIPT FLUSH");
    assert!(client.say(&format!("EVALSHA {digest} 1 n")).text().starts_with("NOSCRIPT"));
    assert_eq!(server.info("emberkeep_unknown_scripts"), "1");
    server.restart();
    assert_eq!(server.connect().say("GET n").text(), "1");
}

#[test]
fn the_writes_of_a_script_are_one_frame_also_before_an_error() {
    let mut server = Node::start(&[]);
    let mut client = server.connect();
    client.say("RPUSH jobs first");
    let before: u64 = server.info("emberkeep_appended_seq").parse().unwrap();
    let script = "redis.call('lmove', 'jobs', 'active', 'left', 'left') redis.call('hset', 'job', 'at', math.random(1e9))
        redis.call('select', 3) redis.call('set', 'elsewhere', 1) redis.call('lpop', 'elsewhere')";
    assert!(eval(&mut client, script).starts_with("-WRONGTYPE"));
    assert_eq!(server.info("emberkeep_appended_seq"), (before + 1).to_string());
    let state = |client: &mut Client| {
        ["HGET job at", "LRANGE active 0 -1", "DBSIZE", "SELECT 3", "GET elsewhere"]
            .map(|line| client.say(line).to_string())
    };
    let written = state(&mut client);
    assert_eq!(written[1..], ["[\"first\"]", ":2", "+OK", "\"1\""]);
    server.restart();
    assert_eq!(state(&mut server.connect()), written);
}

#[test]
fn scripts_on_undeclared_keys_are_atomic_between_threads() {
    const ACCOUNTS: i64 = 40;
    let server = Node::start(&["--memory-only", "--resp-threads", "4"]);
    let transfer = "redis.call('decr', 'account' .. ARGV[1]) redis.call('incr', 'account' .. ARGV[2])
        local sum = 0 for n = 0, 39 do sum = sum + (redis.call('get', 'account' .. n) or 0) end
        return {sum, redis.call('incr', 'runs')}";
    thread::scope(|scope| {
        for first in 0..4 {
            let mut client = server.connect();
            scope.spawn(move || {
                for n in 0..100 {
                    let [from, to] = [first + 7 * n, 11 * n].map(|number| (number % ACCOUNTS).to_string());
                    assert_eq!(client.run(&["EVAL", transfer, "0", &from, &to]).items()[0], Value::Int(0));
                }
            });
        }
    });
    assert_eq!(server.connect().say("GET runs").text(), "400");
}

/// A command that reads the node beside its transaction would wait for the transaction's own locks.
#[test]
fn every_command_returns_while_its_script_holds_all_locks() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    let script = "redis.call('set', 'k', 1) redis.call('dbsize') redis.pcall(unpack(ARGV)) return 'returned'";
    let forms = [
        "",
        "k",
        "k k",
        "k k k",
        "0",
        "k 0 1",
        "usage k",
        "stats",
        "freq k",
        "encoding k",
        "everything",
        "channels",
    ];
    for name in client.say("COMMAND LIST").items() {
        for form in forms {
            let name = name.text();
            let words: Vec<_> =
                ["EVAL", script, "0", &name].into_iter().chain(form.split_whitespace()).collect();
            assert_eq!(client.run(&words).text(), "returned", "{name} {form}");
        }
    }
}

#[test]
fn commands_on_all_keys_see_the_writes_before_them() {
    let server = Local::in_memory();
    let mut client = server.connect();
    eval(&mut client, "for n = 1, 3000 do redis.call('set', 'old' .. n, 1) end");
    let script = "redis.call('del', 'old1', 'old2') redis.call('sadd', 'new', 1) redis.call('set', 'old3', 2)
        local seen, cursor, pages = {}, '0', 0
        repeat
          local page = redis.call('scan', cursor, 'count', 100)
          for _, key in ipairs(page[2]) do seen[#seen + 1] = key end
          cursor, pages = page[1], pages + 1
        until cursor == '0'
        local before = {#seen, pages > 10, #redis.call('keys', '*'), redis.call('dbsize'), redis.call('exists', redis.call('randomkey'))}
        redis.call('flushdb') redis.call('set', 'old4', 1)
        return {before, redis.call('keys', '*'), redis.call('dbsize'), redis.call('randomkey')}";
    assert_eq!(eval(&mut client, script), "[[:2999, :1, :2999, :2999, :1], [\"old4\"], :1, \"old4\"]");
}

#[test]
fn messages_of_a_script_leave_once_and_only_if_it_commits() {
    let server = Node::start(&["--memory-only", "--script-time", "100ms"]);
    let (mut listener, mut client) = (server.connect(), server.connect());
    listener.say("SUBSCRIBE news");
    assert!(
        eval(&mut client, "redis.call('publish', 'news', 'aborted') while true do end").starts_with("-ERR")
    );
    assert_eq!(client.say("CONFIG SET lua-time-limit 60000").text(), "OK");
    assert_eq!(eval(&mut client, "return redis.call('publish', 'news', 'first')"), ":1");
    client.say("PUBLISH news second");
    assert_eq!([listener.next(), listener.next()].map(|push| push.items()[2].text()), ["first", "second"]);
}

#[test]
fn scripts_can_be_turned_off() {
    let server = Node::start(&["--memory-only", "--scripts", "off"]);
    for line in ["EVAL return 0", "SCRIPT LOAD return", "FCALL f 0", "FUNCTION LOAD x"] {
        assert!(server.connect().say(line).text().contains("--scripts off"), "{line}");
    }
}

#[test]
fn minus_zero_is_an_integer_and_a_transaction_runs_the_script_that_it_loads() {
    let server = Local::in_memory();
    let mut client = server.connect();
    assert_eq!(eval(&mut client, "return redis.call('incrby', 'n', -tonumber('0'))"), ":0");
    let digest = client.say("SCRIPT LOAD return(77)").text();
    for line in ["SCRIPT FLUSH", "MULTI", "SCRIPT LOAD return(77)", &format!("EVALSHA {digest} 0")] {
        client.say(line);
    }
    assert_eq!(client.say("EXEC").items()[1].int(), 77);
}

#[test]
fn scripts_find_what_libraries_probe_for() {
    let server = Local::in_memory();
    let mut client = server.connect();
    for (script, reply) in [
        ("local t = {} for n = 1, 7997 do t[n] = n end return redis.call('sadd', 's', unpack(t))", ":7997"),
        ("return type(rawget(_G, 'cjson'))", r#""table""#),
        ("return redis.sha1hex(redis.call('get', 'absent')):sub(1, 8)", r#""da39a3ee""#),
        (
            "local own = cjson.new() own.encode_number_precision(1) return {own.encode(1.25), cjson.encode(1.25), own._VERSION}",
            r#"["1", "1.25", "2.1.0"]"#,
        ),
        ("return {string.gfind('ab', '.')(), getmetatable('').__index == string}", r#"["a", :1]"#),
    ] {
        assert_eq!(eval(&mut client, script), reply, "{script}");
    }
    client.send([request(&["EVAL", r"return {ok = 'a\255'}", "0"]), request(&["QUIT"])].concat());
    assert_eq!(crate::support::client::rest(&mut client).unwrap(), b"+a\xff\r\n+OK\r\n");
}

/// Keys that collide appear in a table in insertion order.
#[test]
fn every_byte_of_a_string_changes_its_hash() {
    let server = Local::in_memory();
    let script = "local orders, count = {}, 0
        for byte = 1, 200 do
            local t, order = {}, ''
            for n = 1, 8 do t[('p'):rep(200) .. string.char(byte, n) .. ('p'):rep(200)] = n end
            for _, n in pairs(t) do order = order .. n end
            orders[order], count = true, count + (orders[order] and 0 or 1)
        end
        return count";
    assert!(server.connect().run(&["EVAL", script, "0"]).int() > 100);
}
