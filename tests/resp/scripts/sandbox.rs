//! What a script cannot do.

use std::{io::ErrorKind, thread};

use super::eval;
use crate::support::{
    Node, budget,
    wait::{TIMEOUT, eventually, wait_up_to},
    wire::{ValueExt, request},
};

#[test]
fn a_script_ends_at_its_time_limit_whatever_it_catches_and_writes_nothing() {
    let server = Node::start(&["--memory-only", "--script-time", "50ms"]);
    let mut client = server.connect();
    for endless in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do pcall(coroutine.wrap(spin)) end",
        "local function fork(n) for _ = 1, n > 0 and 2 or 0 do coroutine.wrap(fork)(n - 1) end end fork(60)",
        "while true do redis.pcall('keys', '*') end",
        "string.find(string.rep('a', 300), string.rep('a*', 20) .. 'b')",
        "string.gsub(string.rep('(', 1e6), '%b()', '')",
        "string.gsub('a', '.', spin)",
        "table.sort({3, 2, 1}, spin)",
        "collectgarbage('setpause', 0) collectgarbage('setstepmul', 0) collectgarbage() while true do cjson.new() end",
        r"local a = ('\0'):rep(1e3):rep(1e4) local b = a .. 'x' while true do local _ = a < b end",
        "local a, t = ('a'):rep(1e6), {} local b = a .. 'x' for n = 1, 1e5 do t[n] = n % 2 == 0 and a or b end table.sort(t)",
        "local t = {} for i = 28, 0, -1 do t[2 ^ i] = 1 end t[3] = 1 while true do table.insert(t, 1, 1) end",
        "while true do string.rep('', 2 ^ 31 - 1) end",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[5e7] = 1})",
        "cjson.decode('[' .. ('{},'):rep(1e3):rep(1e3) .. '1]')",
        "local t = {} for i = 28, 0, -1 do t[2 ^ i] = 1 end t[3] = 1 table.foreachi(t, math.randomseed)",
        "local t = {} for _ = 1, 100 do t = {t, t} end return t",
    ] {
        let script =
            format!("redis.call('set', 'k', 1) local function spin() while true do end end {endless}");
        assert_eq!(
            eval(&mut client, &script),
            "-ERR the script ran for longer than 50 ms (--script-time), and has written nothing",
            "{endless}"
        );
        assert_eq!(client.say("EXISTS k").int(), 0, "{endless}");
    }
    client.say("MULTI");
    client.say("SET k 1");
    eval(&mut client, "while true do end");
    assert!(client.say("EXEC").text().contains("has written nothing"));
    assert_eq!(client.say("EXISTS k").int(), 0);
}

#[test]
fn the_scripts_of_a_transaction_share_its_time_limit() {
    let server = Node::start(&["--memory-only", "--script-time", "300ms"]);
    let mut client = server.connect();
    client.say("MULTI");
    for _ in 0..8 {
        eval(&mut client, "local t = os.clock() while os.clock() < t + 0.05 do end redis.call('incr', 'k')");
    }
    assert!(client.say("EXEC").text().contains("ran for longer than 300 ms"));
    assert_eq!(client.say("EXISTS k").int(), 0);
}

#[test]
fn a_protected_call_returns_more_results_than_its_frame_holds() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    for protect in ["pcall", "xpcall"] {
        let mut results = |body: &str| {
            let call = format!("{protect}(function() {body} end, function(why) return why end)");
            let script =
                format!("local all = {{{call}}} return tostring(all[1]) .. ' ' .. #all .. ' ' .. all[#all]");
            eval(&mut client, &script)
        };
        for count in (1..=50).chain([5000]) {
            let got = results(&format!("return ('x'):rep({count}):byte(1, -1)"));
            assert!(got.contains(&format!("true {} 120", count + 1)), "{protect}: {got}");
        }
        assert!(results("error('no', 0)").contains("false 2 no"), "{protect}");
    }
}

#[test]
fn a_lack_of_memory_in_a_coroutine_cannot_be_caught() {
    let server = Node::start(&["--memory-only", "--script-memory", "16MiB", "--script-time", "60s"]);
    let mut client = server.connect();
    let script = "redis.call('set', 'k', 1) pcall(function() coroutine.wrap(function() return ('x'):rep(1e6):rep(100) end)() end)";
    assert!(eval(&mut client, script).contains("(--script-memory), and has written nothing"));
    assert_eq!(client.say("EXISTS k").int(), 0);
}

#[test]
fn a_script_ends_at_its_memory_limit_and_the_server_stays_small() {
    let server = Node::start(&["--memory-only", "--script-memory", "4MiB", "--script-time", "60s"]);
    let mut client = server.connect();
    let before = server.process().memory("VmRSS").unwrap();
    for greedy in [
        "local s = big while true do s = s .. s end",
        "pcall(string.rep, 'x', 1e9)",
        "local t = {} while true do pcall(table.insert, t, {}) end",
        "coroutine.resume(coroutine.create(function() return ('x'):rep(1e9) end))",
        "local t = {big} for _ = 1, 14 do t = {t, t} end pcall(cjson.encode, t)",
        "local t = {big} for _ = 1, 14 do t = {t, t} end pcall(cmsgpack.pack, t)",
        "pcall(string.gsub, big, '', big)",
        "local t = {} for n = 1, 5000 do t[n] = big end redis.pcall('rpush', 'l', unpack(t))",
        "local t = {} for n = 1, 5000 do t[n] = big end pcall(struct.pack, string.rep('s', 5000), unpack(t))",
    ] {
        let script =
            format!("redis.call('set', 'k', 1) local big = string.rep('x', 2e5) {greedy} return 'caught'");
        assert!(eval(&mut client, &script).contains("(--script-memory)"), "{greedy}");
        assert_eq!(client.say("DBSIZE").int(), 0, "{greedy}");
    }
    let grown = server.process().memory("VmRSS").unwrap().saturating_sub(before);
    assert!(grown < 64 << 20, "{grown}");
}

#[test]
fn a_script_catches_long_errors_and_the_server_stays_small() {
    let server = Node::start(&["--memory-only", "--script-memory", "4MiB", "--script-time", "60s"]);
    let before = server.process().memory("VmHWM").unwrap();
    let script = "local big = ('x'):rep(2e5) collectgarbage('stop')
        for _ = 1, 250 do pcall(string.gsub, 'a', '.', function() error(big, 0) end) end return 1";
    assert_eq!(eval(&mut server.connect(), script), ":1");
    let grown = server.process().memory("VmHWM").unwrap().saturating_sub(before);
    assert!(grown < 32 << 20, "{grown}");
}

/// A traceback counts the lost frames in 32 bits.
#[test]
#[ignore = "takes half a minute: .ci/deep all_lua_calls"]
fn an_error_after_a_billion_tail_calls_is_reported() {
    let server = Node::start(&["--memory-only", "--script-time", "1h"]);
    let mut client = server.connect();
    let script = "local function f(n) if n == 0 then bit.bnot() end return f(n - 1) end f(2^30)";
    client.send(request(&["EVAL", script, "0"]));
    let reply = wait_up_to(10 * TIMEOUT, "the reply", || match client.value() {
        Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Err(e),
        reply => Ok(reply.unwrap().text()),
    });
    assert!(reply.starts_with("ERR bad argument"), "{reply}");
}

#[test]
fn deep_recursion_and_wild_ranges_are_errors() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    for (script, error) in [
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() string.gsub('a', '.', f) end f()", "stack overflow"),
        ("string.find(string.rep('a', 1e5), string.rep('a?', 1e5))", "too complex"),
        ("cjson.decode(string.rep('[', 1e5))", "too many nested"),
        ("local t = {} t[1] = t cjson.encode(t)", "excessive nesting"),
        ("cmsgpack.unpack(string.rep('\\145', 1e5))", "Too many nested"),
        ("cmsgpack.unpack(string.rep('\\161a', 1e4))", "too many return values"),
        ("unpack({}, -2, 2^31 - 1)", "too many results"),
        ("unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("table.insert({}, -2^31, 1)", "out of bounds"),
        ("struct.unpack('c0', 'x')", "previous size"),
        ("struct.unpack('bc0', '\\255')", "previous size"),
        (&format!("return {}1{}", "(".repeat(1000), ")".repeat(1000)), "syntax levels"),
    ] {
        let reply = eval(&mut client, script);
        assert!(reply.starts_with("-ERR") && reply.contains(error), "{script:.60}: {reply}");
    }
}

#[test]
fn nothing_that_a_script_does_reaches_the_next_one() {
    let server = Node::start(&["--memory-only", "--resp-threads", "1"]);
    let mut client = server.connect();
    for change in [
        "x = 1",
        "redis.call = nil",
        "redis = nil",
        "string.rep = nil",
        "rawset(_G, 'x', 1)",
        "rawset(redis, 'call', 1)",
        "table.insert(_G, 1)",
        "table.insert(cjson, 1, 1)",
        "setmetatable(_G, {})",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "rawset(getmetatable(''), 'x', 1)",
        "getmetatable('').__index.len = nil",
        "setmetatable(getmetatable(_G), {})",
    ] {
        assert!(eval(&mut client, change).contains("Attempt to modify a readonly table"), "{change}");
    }
    for name in
        "load loadstring loadfile dofile require module package io debug print newproxy getfenv setfenv"
            .split(' ')
    {
        assert!(
            eval(&mut client, &format!("return {name}")).contains("nonexistent global variable"),
            "{name}"
        );
    }
    assert_eq!(
        eval(&mut client, "return {string.dump == nil, ('').dump == nil, os.execute == nil}"),
        "[:1, :1, :1]"
    );
    assert!(eval(&mut client, "\x1bLuaQ").starts_with("-ERR Error compiling"));
    assert_eq!(eval(&mut client, "collectgarbage('stop') return collectgarbage('setpause', 9999)"), ":200");
    let garbage = "for _ = 1, 2e5 do local _ = {} end return {collectgarbage('count') < 5000, collectgarbage('setpause', 200)}";
    assert_eq!(eval(&mut client, garbage), "[:1, :200]");

    let seeded =
        eval(&mut client, "cjson.encode_number_precision(1) math.randomseed(1) return math.random(1e15)");
    assert_eq!(eval(&mut client, "math.randomseed(1) return math.random(1e15)"), seeded);
    eval(&mut client, "math.randomseed(1)");
    assert_ne!(eval(&mut client, "return math.random(1e15)"), seeded);
    assert_eq!(eval(&mut client, "return cjson.encode(1.25)"), "\"1.25\"");
}

#[test]
fn another_thread_can_kill_a_script() {
    let server = Node::start(&["--memory-only", "--resp-threads", "2", "--script-time", "1h"]);
    // Connections are assigned to the threads round-robin.
    let (mut spinning, mut other) = (server.connect(), server.connect());
    assert!(other.say("SCRIPT KILL").text().starts_with("NOTBUSY"));
    thread::scope(|scope| {
        let reply = scope.spawn(|| eval(&mut spinning, "redis.call('set', 'k', 1) while true do end"));
        eventually(|| other.say("SCRIPT KILL").is_error() && reply.is_finished());
        assert!(reply.join().unwrap().contains("killed by user"));
    });
    assert_eq!(other.say("EXISTS k").int(), 0);
}

#[test]
fn a_text_that_takes_long_to_compile_ends_at_the_time_limit() {
    let server = Node::start(&["--memory-only", "--script-time", "50ms"]);
    let reply = eval(&mut server.connect(), &format!("local a if a {} then end", "and a ".repeat(60_000)));
    assert!(reply.contains("--script-time"), "{reply}");
}

/// Lua leaves our functions by a jump when an allocation fails.
#[test]
fn memory_may_run_out_anywhere_in_a_call() {
    budget::reserve(4);
    let server = Node::start(&["--memory-only", "--script-memory", "1MiB", "--script-time", "1h"]);
    let mut client = server.connect();
    client.say("HSET h a 1 b 2");
    client.say("XADD x 1 f v");
    let script = "redis.call('set', 'k', 1) redis.setresp(3) local kept = {('x'):rep(ARGV[1])}
        while true do kept = {kept, redis.call('hgetall', 'h'), redis.call('xadd', 'x', '*', 'f', 'v'), pcall(redis.call, 'get', 'h')} end";
    for shift in 0..40 {
        assert!(
            client.run(&["EVAL", script, "0", &(16 * shift).to_string()]).text().contains("--script-memory")
        );
    }
    assert!(client.run(&["EVAL", "return 1", "0", &"x".repeat(2 << 20)]).text().contains("--script-memory"));
    assert_eq!(
        eval(&mut client, "return {redis.call('exists', 'k'), redis.call('xlen', 'x'), #ARGV}"),
        "[:0, :1, :0]"
    );
}
