//! Scripts and functions, against a real Valkey 9.

use super::{forms, peer::Redis};
use crate::{
    resp::generate::Generator,
    support::{
        Node,
        size::seed,
        wire::{Client, Value, ValueExt, shown},
    },
};

struct Pair {
    _servers: (Node, Redis),
    clients: [Client; 2],
    differences: Vec<String>,
}

/// An error names its script, as in Redis 7.2. Valkey 9 leaves the digest out.
fn without_digest(reply: &Value) -> Value {
    match reply {
        Value::Error(text)
            if let Some((what, rest)) = text.split_once(" script: ")
                && let Some((_, line)) = rest.split_once(", ") =>
        {
            Value::Error(format!("{what} script: {line}"))
        }
        reply => reply.clone(),
    }
}

impl Pair {
    fn start(protocol: &str) -> Pair {
        let servers = (Node::start(&["--memory-only"]), Redis::valkey());
        let mut clients = [servers.0.connect(), Client::connect(servers.1.address)];
        assert!(clients.iter_mut().all(|client| !client.run(&["HELLO", protocol]).is_error()));
        Pair { _servers: servers, clients, differences: Vec::new() }
    }

    fn run<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Value {
        let [ours, theirs] = self.clients.each_mut().map(|client| client.run(args));
        if without_digest(&ours) != theirs {
            self.differences.push(format!("{}\n  valkey {theirs}\n  ours   {ours}", shown(args)));
        }
        ours
    }

    #[track_caller]
    fn end(self) {
        let shown = &self.differences[..self.differences.len().min(25)];
        assert!(shown.is_empty(), "EMBERKEEP_SEED={}\n{}", seed(), shown.join("\n"));
    }
}

#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn scripts_have_the_results_that_they_have_in_valkey() {
    for protocol in ["2", "3"] {
        let mut pair = Pair::start(protocol);
        for script in forms("scripts").lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
            pair.run(&["EVAL", &script.replace(" NEWLINE ", "\n"), "2", "a", "b", "1", "two"]);
            pair.run(&["FLUSHALL"]);
        }
        pair.end();
    }
}

/// Only whether a call fails is compared, not the text of its error.
#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn random_patterns_and_documents_have_the_results_that_they_have_in_valkey() {
    const PATTERNS: &str = "local text, pattern, by, from = ARGV[1], ARGV[2], ARGV[3], tonumber(ARGV[4])
        local function try(...) local results = {pcall(...)} return results[1] and results or 'fails' end
        local function all() local found = {} for a, b in text:gmatch(pattern) do found[#found + 1] = {a, b} end return found end
        return {try(string.find, text, pattern, from), try(string.match, text, pattern, from), try(all),
          try(string.gsub, text, pattern, by), try(string.gsub, text, pattern, {a = 1, b = false}, from + 3)}";
    const DOCUMENTS: &str = "local ok, value = pcall(cjson.decode, ARGV[1])
        if not ok then return 'fails' end
        local packed = cmsgpack.pack(value)
        return {cjson.encode(value), packed, cmsgpack.pack((cmsgpack.unpack(packed)))}";
    let (mut pair, mut random) = (Pair::start("2"), Generator::new(&forms("lua"), seed()));
    for _ in 0..1500 {
        let mut draw = |rule| random.command(rule).concat();
        pair.run(&[
            &b"EVAL"[..],
            PATTERNS.as_bytes(),
            b"0",
            &draw("text"),
            &draw("pattern"),
            &draw("by"),
            &draw("from"),
        ]);
        pair.run(&[&b"EVAL"[..], DOCUMENTS.as_bytes(), b"0", &draw("json")]);
    }
    pair.end();
}

#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn functions_are_managed_as_in_valkey_and_each_takes_the_dump_of_the_other() {
    let mut pair = Pair::start("3");
    let library = "#!lua name=one\nredis.register_function{function_name='f', description='d', flags={'allow-stale'}, callback=function(k, a) \
                   return {redis.call('incr', k[1]), a} end}";
    for code in [
        library,
        library,
        "return 1",
        "#!lua\n",
        "#!lua name=none\n",
        "#!lua name=a b=c\n",
        "#!other name=a\n",
        "#!lua name=a-\n",
    ] {
        pair.run(&["FUNCTION", "LOAD", code]);
    }
    let dumps = pair.clients.each_mut().map(|client| client.say("FUNCTION DUMP"));
    for (client, dump) in pair.clients.iter_mut().rev().zip(dumps) {
        let Value::Bulk(dump) = dump else { panic!("{dump}") };
        assert_eq!(client.run(&[&b"FUNCTION"[..], b"RESTORE", &dump, b"FLUSH"]).text(), "OK");
    }
    for line in "FUNCTION LIST WITHCODE | FUNCTION LIST LIBRARYNAME x* | FUNCTION LIST nope | FUNCTION STATS | FCALL f 1 n x | FCALL F 1 n \
                 | FCALL_RO f 1 n | FCALL f x | FCALL f 2 n | FCALL g 0 | FUNCTION KILL | FUNCTION DELETE two | FUNCTION DELETE one | FCALL f 0"
        .split('|')
    {
        pair.run(&line.split_whitespace().collect::<Vec<_>>());
    }
    pair.end();
}

#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn commands_and_subcommands_have_the_key_specifications_of_valkey() {
    let Pair { _servers, mut clients, .. } = Pair::start("2");
    let all = clients[0].say("COMMAND");
    let described = all.items().iter().flat_map(|command| command.items()[9].items().iter().chain([command]));
    // Valkey's PFCOUNT may write, its SUNSUBSCRIBE is routed, and only its sentinels have SENTINEL.
    for name in described
        .map(|row| row.items()[0].text())
        .filter(|name| !["pfcount", "sunsubscribe", "sentinel"].iter().any(|known| name.starts_with(known)))
    {
        // These are from Redis 8, or our own.
        if "delex digest increx xackdel xdelex xnack import importbatch object|mediatype"
            .split(' ')
            .any(|own| name == own || name.split('|').next() == Some(own))
        {
            continue;
        }
        // The notes of Valkey come first.
        let specs = |row: &Value| {
            row.items()[8]
                .items()
                .iter()
                .map(|spec| spec.items().last_chunk::<6>().cloned())
                .collect::<Vec<_>>()
        };
        let [ours, theirs] =
            clients.each_mut().map(|client| specs(&client.run(&["COMMAND", "INFO", &name]).items()[0]));
        assert_eq!(ours, theirs, "{name}");
    }
}
