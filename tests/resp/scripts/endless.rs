//! No function of the sandbox keeps a script running for more than a second after its time limit.
//!
//! The measure is the CPU time of the server, which a busy machine does not stretch. `calls.lua` finds the functions.

use crate::support::{
    Node,
    size::seed,
    wire::{Client, Value, ValueExt, field_of},
};

/// Numbers at the edges of C's types. `wide` makes them harmless while `calls.lua` tries them.
const NUMBERS: &[&str] = &["0", "wide(-1e7)", "wide(2^31 - 1)", "wide(-2^31)", "wide(1e308)", "wide(0/0)"];
/// Long texts, patterns, formats, JSON and MessagePack.
const TEXTS: &[&str] = &[
    "''",
    "long('x')",
    "long('s')",
    "long('%s')",
    "long('[')",
    r"long('\220')",
    "('x*'):rep(wide(30)) .. 'y'",
];
const OTHERS: &[&str] = &[
    "list(1)",
    "list(long('x'))",
    "sparse()",
    "tree()",
    "setmetatable({}, {__index = spin, __tostring = spin, __call = spin})",
    "spin",
    "math.randomseed",
    "coroutine.create(spin)",
    "many(wide(1e308))",
    "many(long('s'))",
];
/// Words that only one function knows.
const WORDS: &[(&str, &[&str])] = &[
    (
        "collectgarbage",
        &["'step'", "'collect'", "'count'", "'stop'", "'restart'", "'setpause'", "'setstepmul'"],
    ),
    ("select", &["'#'"]),
];

/// Builds the values. `follow` also calls a function that a call returns, such as an iterator.
const HELPERS: &str = "
    local function wide(n) return is_extreme and n or 1 end
    local function spin() while is_extreme do end end
    local function long(s, len) while #s < wide(len or 2^19) do s = s .. s end return s end
    local function list(value, len) local t = {} for n = 1, wide(len or 5e4) do t[n] = value end return t end
    local function many(value) return unpack(list(value, 7000)) end
    local function sparse() local t = {} for n = wide(28), 0, -1 do t[2^n] = 1 end t[3] = 1 return t end
    local function tree() local t = {} for _ = 1, wide(100) do t = {t, t, t, t} end return t end
    local function follow(result, ...) if type(result) == 'function' then return result(...) end return result end";

const PLAIN: &str = "follow(f(unpack(given)))";
const CAUGHT: &str = "local function call() follow(f(unpack(given))) end if pcall(call) then call() end";

/// The time limit of `FUNCTION LOAD`.
const LOAD_MILLIS: u32 = 500;

#[derive(Clone, Copy, Debug)]
enum Entry {
    Eval,
    Fcall,
}

struct Sandbox {
    client: Client,
    server: Node,
}

impl Sandbox {
    fn start() -> Sandbox {
        let server = Node::start(&["--memory-only", "--resp-threads", "1"]);
        let mut client = server.connect();
        // Each script would be logged as slow.
        assert_eq!(client.say("CONFIG SET slowlog-log-slower-than -1").text(), "OK");
        Sandbox { client, server }
    }

    fn set_limit(&mut self, millis: u32) {
        assert_eq!(self.client.say(&format!("CONFIG SET lua-time-limit {millis}")).text(), "OK");
    }

    fn load(&mut self, code: &str) {
        let load = || self.client.run(&["FUNCTION", "LOAD", "REPLACE", code]).text();
        // A busy machine can exceed the time limit of loading.
        let reply = std::iter::repeat_with(load).take(10).find(|reply| !is_timeout(reply));
        assert_eq!(reply.as_deref(), Some("l"));
    }

    /// Sets the time limit, and returns the command that runs `body`. In it, `loading` is the `redis` of a library that loads.
    fn prepare(&mut self, entry: Entry, millis: u32, body: &str) -> [String; 3] {
        self.set_limit(millis);
        if let Entry::Eval = entry {
            return ["EVAL", &format!("local loading = nil {body}"), "0"].map(str::to_owned);
        }
        let code = format!(
            "#!lua name=l\nlocal loading = redis redis.register_function('f', function() {body} end)"
        );
        self.load(&code);
        ["FCALL", "f", "0"].map(str::to_owned)
    }

    /// Runs a script that uses `calls.lua`, with harmless values.
    fn survey(&mut self, entry: Entry, script: &str) -> Vec<String> {
        let calls = include_str!("calls.lua");
        let body = format!("local is_extreme {HELPERS} local calls = (function() {calls} end)() {script}");
        let command = self.prepare(entry, 60_000, &body);
        self.client.run(&command).items().iter().map(ValueExt::text).collect()
    }

    fn functions(&mut self, entry: Entry) -> Vec<String> {
        let roots = r#"{{'_G', _G}, {'loading', loading}, {'""', ''}}"#;
        let found = self.survey(entry, &format!("return calls.functions({roots})"));
        let has = |name| found.iter().any(|path| path.ends_with(name));
        assert!([".pcall", ".rep", ".cjson.decode", ".call"].into_iter().all(has), "{found:?}");
        assert_eq!(has(".register_function"), matches!(entry, Entry::Fcall));
        found
    }

    /// All argument lists of a function. With a seed, the last one is a random choice, and others may be missing.
    fn arguments(&mut self, function: &str, seed: Option<u64>) -> Vec<String> {
        let words =
            WORDS.iter().find(|(name, _)| function.ends_with(name)).map_or(&[][..], |(_, words)| words);
        let value = |text| format!("{{text = [=[{text}]=], make = function() return {text} end}},");
        let values: String = [NUMBERS, TEXTS, OTHERS, words].concat().into_iter().map(value).collect();
        let script = format!(
            "math.randomseed({}) return calls.arguments(function(...) return follow({function}(...)) end, {{{values}}}, {})",
            seed.unwrap_or(0),
            seed.is_some()
        );
        self.survey(if function.contains("loading") { Entry::Fcall } else { Entry::Eval }, &script)
    }

    /// Runs a command, and requires that it ends in time. Returns its reply, and whether it has read an absent key.
    fn measure(&mut self, command: &[impl AsRef<[u8]>], millis: u32, what: &str) -> (String, bool) {
        let counters = |client: &mut Client| {
            let info = client.say("INFO cpu stats").text();
            let field = |name| field_of(&info, name).parse::<f64>().unwrap();
            (field("used_cpu_user") + field("used_cpu_sys"), field("keyspace_misses"))
        };
        let before = counters(&mut self.client);
        let reply = self.client.command(command).unwrap_or_else(|e| {
            // A script can raise a longer error than this client reads.
            assert!(e.to_string().starts_with("a line is too long, got=\"ERR "), "{what}: {e}");
            self.client = self.server.connect();
            Value::Error(e.to_string())
        });
        let after = counters(&mut self.client);
        let overrun = after.0 - before.0 - f64::from(millis) / 1000.0;
        assert!(overrun < 1.0, "{what}: ended {overrun:.1} s after its limit");
        assert!(reply.is_error(), "{what}: the loop has ended");
        (reply.text(), after.1 > before.1)
    }

    /// Repeats `step` for ever, and returns the error. The time limit doubles until `setup` fits into it.
    fn repeat(&mut self, entry: Entry, mut millis: u32, setup: &str, step: &str) -> String {
        let script = format!("{setup} redis.call('get', 'absent') while true do {step} end");
        let what = format!("{entry:?} {script}");
        loop {
            let command = self.prepare(entry, millis, &format!("local is_extreme = true {HELPERS} {script}"));
            match self.measure(&command, millis, &what) {
                (reply, true) => return reply,
                (reply, false) => assert!(is_timeout(&reply), "{what}: {reply}"),
            }
            millis *= 2;
        }
    }

    fn repeat_call(&mut self, entry: Entry, function: &str, arguments: &str, step: &str) {
        self.repeat(entry, 4, &format!("local f, given = {function}, {{{arguments}}}"), step);
    }

    fn times_out(&mut self, millis: u32, setup: &str, step: &str) {
        let reply = self.repeat(Entry::Eval, millis, setup, step);
        assert!(is_timeout(&reply), "{step}: {reply:.200}");
    }
}

fn is_timeout(reply: &str) -> bool {
    reply.contains("ran for longer than") || reply.contains("timeout")
}

#[test]
fn every_function_ends_in_time_with_sampled_arguments() {
    let (mut sandbox, mut seeds) = (Sandbox::start(), seed() * 10_000..);
    for entry in [Entry::Eval, Entry::Fcall] {
        for function in sandbox.functions(entry) {
            for step in [PLAIN, CAUGHT] {
                let arguments = sandbox.arguments(&function, seeds.next()).pop().unwrap();
                sandbox.repeat_call(entry, &function, &arguments, step);
            }
        }
    }
}

#[test]
#[ignore = "takes minutes: .ci/deep all_lua_calls"]
fn every_function_ends_in_time_with_all_listed_arguments() {
    let (mut sandbox, only) = (Sandbox::start(), std::env::var("EMBERKEEP_LUA_FUNCTION").unwrap_or_default());
    let (of_scripts, mut functions) = (sandbox.functions(Entry::Eval), sandbox.functions(Entry::Fcall));
    functions.retain(|function| function.contains(&only));
    assert!(!functions.is_empty(), "EMBERKEEP_LUA_FUNCTION matches no function");
    for function in functions {
        let entry = if of_scripts.contains(&function) { Entry::Eval } else { Entry::Fcall };
        let lists = sandbox.arguments(&function, None);
        println!("{function}: {} calls", lists.len());
        lists.iter().for_each(|arguments| sandbox.repeat_call(entry, &function, arguments, CAUGHT));
    }
}

#[test]
fn the_collector_ends_in_time() {
    let mut sandbox = Sandbox::start();
    // The limit must fall into the middle of a cycle, which is likely but not certain.
    for _ in 0..4 {
        sandbox.times_out(100, "local t = {} for n = 1, 1e5 do t[n] = {} end", "collectgarbage('step', 1e6)");
    }
    let long_mode = "collectgarbage('stop') local t, meta = {}, {__mode = long('x', 2^22)}
        for n = 1, 5e4 do t[n] = setmetatable({}, meta) end";
    sandbox.times_out(100, long_mode, "collectgarbage()");
}

/// The conversion descends 1,000 levels quickly, and then writes the other elements of each level. A fast build reaches the limit
/// of the reply first.
#[test]
fn a_result_that_contains_itself_ends_in_time() {
    Sandbox::start().repeat(Entry::Eval, 2000, "local t = list(-2^63, 2e4) t[1] = t", "return t");
}

#[test]
fn loading_a_library_ends_in_time() {
    let mut sandbox = Sandbox::start();
    let setup = "#!lua name=l\nlocal t, n = {}, 0 for i = 1, 4e6 do t[i] = 'no-writes' end";
    for step in [
        "n = n + 1 redis.register_function{function_name = 'f' .. n, callback = function() end, flags = t}",
        "redis.log(0, ('x'):rep(1e6))",
    ] {
        let code = format!("{setup} while true do {step} end");
        let (reply, _) = sandbox.measure(&["FUNCTION", "LOAD", &code], LOAD_MILLIS, step);
        assert!(is_timeout(&reply), "{step}: {reply}");
    }
}

#[test]
#[ignore = "needs much memory: .ci/deep all_lua_calls"]
fn scans_of_64_mib_end_in_time() {
    let mut sandbox = Sandbox::start();
    for (piece, step) in [
        ("x", "redis.sha1hex(s)"),
        ("x", "string.find('', s)"),
        ("[", "pcall(string.match, 'x', s)"),
        (" ", "pcall(cjson.decode, s)"),
        (".", "pcall(cjson.decode, s)"),
    ] {
        sandbox.times_out(600, &format!("local s = long('{piece}', 2^26)"), step);
    }
}

/// The keys are spread over 4 chains while the table is large, and share one when it shrinks.
#[test]
#[ignore = "takes seconds: .ci/deep all_lua_calls"]
fn a_table_of_colliding_strings_is_resized_in_time() {
    let mix = |hash: u32, byte: u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(byte.into());
    // Lua hashes a string from its end, so the first byte can often cancel the low 16 bits.
    let colliding = (0u32..).filter_map(|n| {
        let [a, b, c, d] = n.wrapping_mul(0x9e37_79b1).to_le_bytes();
        let hash = mix(mix(mix(mix(5, d), c), b), a);
        let first = u8::try_from(hash.wrapping_sub(hash << 5).wrapping_sub(hash >> 2) & 0xffff).ok()?;
        Some([first, a, b, c, d])
    });
    let keys: Vec<_> = colliding.take(48_000).collect();
    let mut sandbox = Sandbox::start();
    // A library keeps the full table between calls, so the time limit need not cover building it.
    let code = "#!lua name=l
        local t = {}
        redis.register_function('pad', function(_, args) for n = 1, 2^18 - 48000 do t['f' .. n] = args[1] end return 1 end)
        redis.register_function('put', function(_, keys) for _, key in ipairs(keys) do t[key] = 1 end return 1 end)
        redis.register_function('add', function() assert(next(t)) while true do t[{}] = 1 end end)";
    sandbox.load(code);
    sandbox.set_limit(60_000);
    assert_eq!(sandbox.client.say("FCALL pad 0 1").int(), 1);
    for batch in keys.chunks(1000) {
        let mut command = vec![&b"FCALL"[..], b"put", b"0"];
        command.extend(batch.iter().map(|key| &key[..]));
        assert_eq!(sandbox.client.run(&command).int(), 1);
    }
    assert_eq!(sandbox.client.say("FCALL pad 0").int(), 1);
    sandbox.set_limit(100);
    let (reply, _) = sandbox.measure(&["FCALL", "add", "0"], 100, "the resize");
    assert!(is_timeout(&reply), "{reply}");
}
