//! Random commands on collections, against a real Valkey 9: the replies and the contents must be the same.
//!
//! The commands come from `forms/collections.txt`, alone and in transactions. Our server takes a snapshot and is killed along
//! the way. `EMBERKEEP_DIFFERENTIAL_ROUNDS` makes a run longer.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    compare::{Mirror, command, is_same, leaves, name, scanned},
    forms,
    known::difference_from_valkey,
    peer::Redis,
};
use crate::{
    resp::generate::{Generator, Words},
    support::{
        Node,
        size::seed,
        wire::{Client, Value, ValueExt, shown},
    },
};

/// Commands or transactions in a round. The contents are compared after each round.
const STEPS: usize = 60;
/// Beyond these sizes a value is stored in another way.
const SMALL_ELEMENTS_MAX: i64 = 128;
const SMALL_BYTES_MAX: i64 = 4096;

/// Both servers, in the same state.
struct Pair {
    server: Node,
    _valkey: Redis,
    ours: Client,
    theirs: Client,
    hello: String,
    /// The first difference of each kind.
    differences: BTreeMap<String, String>,
    /// The commands since the contents were compared.
    history: Vec<Words>,
    /// The keys that were large at some comparison, and how often one of them was small at a later one.
    large: BTreeSet<Vec<u8>>,
    shrunk: usize,
}

impl Pair {
    fn start(protocol: u8) -> Pair {
        // A kill loses nothing in any mode.
        let (server, valkey) = (Node::start(&["--fsync", "never"]), Redis::valkey());
        let mut pair = Pair {
            ours: server.connect(),
            theirs: Client::connect(valkey.address),
            server,
            _valkey: valkey,
            hello: format!("HELLO {protocol}"),
            differences: BTreeMap::new(),
            history: Vec::new(),
            large: BTreeSet::new(),
            shrunk: 0,
        };
        pair.tell_both(&pair.hello.clone());
        pair
    }

    fn tell_both(&mut self, line: &str) {
        for client in [&mut self.ours, &mut self.theirs] {
            let reply = client.say(line);
            assert!(!reply.is_error(), "{line}: {reply}");
        }
    }

    fn kill_ours(&mut self) {
        self.server.restart();
        self.ours = self.server.connect();
        self.tell_both(&self.hello.clone());
        self.history.push(command(&[b"(kill)"]));
    }

    fn alone(&mut self, args: Words) {
        let ours = self.ours.run(&args);
        let mirror = Mirror::of(&args, &ours);
        let replies: Vec<Value> = mirror.commands.iter().map(|args| self.theirs.run(args)).collect();
        if !self.judge(args, &mirror, &ours, &replies) {
            self.compare_contents();
        }
    }

    /// Our server runs first, because Valkey follows its random choices.
    fn together(&mut self, commands: Vec<Words>) {
        self.tell_both("MULTI");
        let queued: Vec<Value> = commands.iter().map(|args| self.ours.run(args)).collect();
        let executed = self.ours.say("EXEC");
        let ours = if executed.is_array() { executed.items() } else { &[] };
        let mirrors: Vec<Mirror> = (commands.iter().enumerate())
            .map(|(n, args)| Mirror::of(args, ours.get(n).unwrap_or(&executed)))
            .collect();
        for ((args, mirror), queued) in commands.iter().zip(&mirrors).zip(&queued) {
            let replies: Vec<Value> = mirror.commands.iter().map(|args| self.theirs.run(args)).collect();
            if queued != mirror.reply(&replies) {
                self.differ(args, queued, mirror.reply(&replies), "when it is queued");
            }
        }
        let theirs = self.theirs.say("EXEC");
        let mut agrees = executed == theirs;
        if ours.len() == commands.len() && theirs.is_array() {
            let mut rest = theirs.items();
            agrees = true;
            for ((args, mirror), ours) in commands.into_iter().zip(&mirrors).zip(ours) {
                let replies = rest.split_off(..mirror.commands.len()).expect("a reply for each command");
                agrees &= self.judge(args, mirror, ours, replies);
            }
        } else if !agrees {
            let said: Vec<String> = commands.iter().map(|args| brief(&shown(args))).collect();
            self.differ(&command(&[b"EXEC"]), &executed, &theirs, &said.join("; "));
        }
        if !agrees {
            self.compare_contents();
        }
    }

    fn judge(&mut self, args: Words, mirror: &Mirror, ours: &Value, replies: &[Value]) -> bool {
        let theirs = mirror.reply(replies);
        let agrees = mirror.agrees(ours, replies) || difference_from_valkey(&args, ours, theirs).is_some();
        if !agrees {
            self.differ(&args, ours, theirs, "");
        }
        self.history.push(args);
        agrees
    }

    fn differ(&mut self, args: &Words, ours: &Value, theirs: &Value, note: &str) {
        let error = |reply: &Value| if reply.is_error() { reply.text() } else { String::new() };
        let kind = format!("{} {} {}", name(args), error(ours), error(theirs));
        let (ours, theirs) = (ours.to_string(), theirs.to_string());
        // Long replies are shown from shortly before the place where they differ.
        let same = ours.bytes().zip(theirs.bytes()).take_while(|(a, b)| a == b).count();
        let [ours, theirs] =
            [ours, theirs].map(|text| brief(text.get(same.saturating_sub(60)..).unwrap_or(&text)));
        let text = format!("{}\n  valkey {theirs}\n  ours   {ours}\n  {note}", brief(&shown(args)));
        self.differences.entry(kind).or_insert(text);
    }

    /// After a difference both servers start empty, so that it does not cause more.
    fn compare_contents(&mut self) {
        let mut is_equal = true;
        for db in ["SELECT 1", "SELECT 0"] {
            self.tell_both(db);
            let Some(keys) = self.read(&[b"KEYS", b"*"]) else {
                is_equal = false;
                continue;
            };
            for key in keys.items() {
                let Value::Bulk(key) = key else { panic!("a key is bytes: {key}") };
                is_equal &= self.compare_key(key).is_some();
            }
        }
        self.history.clear();
        if !is_equal {
            self.tell_both("FLUSHALL");
        }
    }

    fn compare_key(&mut self, key: &[u8]) -> Option<()> {
        self.read(&[b"PEXPIRETIME", key])?;
        let is_large = match &*self.read(&[b"TYPE", key])?.text() {
            "string" => {
                self.read(&[b"GET", key])?;
                self.read(&[b"STRLEN", key])?.int() > SMALL_BYTES_MAX
            }
            "list" => {
                self.read(&[b"LRANGE", key, b"0", b"-1"])?;
                self.read(&[b"LLEN", key])?.int() > SMALL_ELEMENTS_MAX
            }
            "set" => {
                self.compare_scan(b"SSCAN", key)?;
                self.read(&[b"SCARD", key])?.int() > SMALL_ELEMENTS_MAX
            }
            "zset" => {
                self.read(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])?;
                self.compare_scan(b"ZSCAN", key)?;
                self.read(&[b"ZCARD", key])?.int() > SMALL_ELEMENTS_MAX
            }
            "hash" => {
                self.compare_scan(b"HSCAN", key)?;
                let fields = leaves(&self.read(&[b"HKEYS", key])?);
                let count = fields.len().to_string();
                let mut deadlines: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
                deadlines.extend(fields.iter().map(|field| match field {
                    Value::Bulk(field) => &field[..],
                    other => panic!("a field is bytes: {other}"),
                }));
                self.read(&deadlines)?;
                self.read(&[b"HLEN", key])?.int() > SMALL_ELEMENTS_MAX
            }
            "stream" => {
                self.compare_stream(key)?;
                self.read(&[b"XRANGE", key, b"-", b"+"])?.to_string().len() as i64 > SMALL_BYTES_MAX
            }
            other => panic!("no command makes a {other}"),
        };
        if is_large {
            self.large.insert(key.to_vec());
        } else {
            self.shrunk += usize::from(self.large.contains(key));
        }
        Some(())
    }

    /// Compares a stream, and checks that both servers restore each other's `DUMP` alike.
    fn compare_stream(&mut self, key: &[u8]) -> Option<()> {
        let info = |key| [&b"XINFO"[..], b"STREAM", key, b"FULL", b"COUNT", b"0"];
        let original = self.read(&info(key))?;
        let payloads = [&mut self.theirs, &mut self.ours].map(|client| client.run(&[b"DUMP", key]));
        let mut copies = Vec::new();
        for (client, payload) in [&mut self.ours, &mut self.theirs].into_iter().zip(payloads) {
            let Value::Bulk(payload) = payload else { panic!("a payload is bytes: {payload}") };
            assert_eq!(
                client.run(&[&b"RESTORE"[..], b"spare", b"0", &payload]).to_string(),
                "+OK",
                "{original}"
            );
            copies.push(client.run(&info(b"spare")));
            client.say("DEL spare");
        }
        copies
            .iter()
            .try_for_each(|copy| self.expect_same(&command(&info(key)), original.clone(), copy).map(drop))
    }

    /// Our pages, put together, have each element once.
    fn compare_scan(&mut self, scan: &[u8], key: &[u8]) -> Option<()> {
        let args = command(&[scan, key, b"0", b"COUNT", b"1000000"]);
        let theirs = scanned(&args, self.theirs.run(&args).items()[1].items());
        let (mut cursor, mut elements) = ("0".to_owned(), Vec::new());
        loop {
            let page = self.ours.run(&[scan, key, cursor.as_bytes(), b"COUNT", b"50"]);
            elements.extend_from_slice(page.items()[1].items());
            cursor = page.items()[0].text();
            if cursor == "0" {
                break;
            }
        }
        let [ours, theirs] = [scanned(&args, &elements), theirs].map(|rows| Value::Simple(rows.join(" ")));
        self.expect_same(&args, ours, &theirs).map(drop)
    }

    /// Returns the reply if it is the same on both.
    fn read(&mut self, words: &[&[u8]]) -> Option<Value> {
        let (ours, theirs) = (self.ours.run(words), self.theirs.run(words));
        self.expect_same(&command(words), ours, &theirs)
    }

    fn expect_same(&mut self, args: &Words, ours: Value, theirs: &Value) -> Option<Value> {
        if is_same(args, &ours, theirs) || difference_from_valkey(args, &ours, theirs).is_some() {
            return Some(ours);
        }
        let is_related =
            |earlier: &&Words| earlier.len() == 1 || args[1] == b"*" || earlier.contains(&args[1]);
        let related: Vec<String> =
            self.history.iter().filter(is_related).map(|args| brief(&shown(args))).collect();
        self.differ(args, &ours, theirs, &format!("in the contents, after\n    {}", related.join("\n    ")));
        None
    }
}

fn brief(text: &str) -> String {
    text.chars().take(200).collect()
}

/// Runs the commands of this rule in both protocols.
fn run(rule: &str) {
    let rounds =
        std::env::var("EMBERKEEP_DIFFERENTIAL_ROUNDS").map_or(10, |text| text.parse().expect("a number"));
    let (mut report, mut shrunk) = (String::new(), 0);
    let mut generator = Generator::new(&forms("collections"), seed());
    for protocol in [2, 3] {
        let mut pair = Pair::start(protocol);
        for round in 1..=rounds {
            for _ in 0..STEPS {
                match generator.below(8) {
                    0 => {
                        let count = 1 + generator.below(6);
                        pair.together((0..count).map(|_| generator.careless_command(rule)).collect());
                    }
                    _ => pair.alone(generator.careless_command(rule)),
                }
            }
            // The first start replays only the log, the second one a snapshot and the log after it.
            if round + 2 == rounds {
                assert_eq!(pair.ours.say("SAVE").to_string(), "+OK");
            }
            pair.compare_contents();
            if round == rounds / 2 || round == rounds {
                pair.kill_ours();
                pair.compare_contents();
            }
        }
        shrunk += pair.shrunk;
        report.extend(pair.differences.values().map(|text| format!("RESP{protocol}: {text}\n")));
    }
    assert!(report.is_empty(), "EMBERKEEP_SEED={}\n{report}", seed());
    assert!(shrunk > 0, "no key was large and then small");
}

macro_rules! families {
    ($($test:ident: $rule:literal,)*) => {$(
        #[test]
        #[ignore = "needs valkey-server: .ci/run differential"]
        fn $test() {
            run($rule);
        }
    )*};
}

families! {
    lists_behave_as_in_valkey: "lists",
    sets_behave_as_in_valkey: "sets",
    sorted_sets_behave_as_in_valkey: "sorted_sets",
    hashes_behave_as_in_valkey: "hashes",
    deadlines_of_fields_behave_as_in_valkey: "field_deadlines",
    bits_behave_as_in_valkey: "bits",
    hyperloglogs_behave_as_in_valkey: "counters",
    places_behave_as_in_valkey: "places",
    sorting_behaves_as_in_valkey: "sorting",
    streams_behave_as_in_valkey: "streams",
    keys_of_all_types_behave_as_in_valkey: "mixed",
}

#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn streams_of_many_nodes_are_exchanged_with_valkey() {
    let mut pair = Pair::start(2);
    // Around the lengths at which a listpack changes its encodings. Valkey 9.1.0 cannot read the usual form of 16,378 bytes.
    let lens = [63, 64, 125, 126, 4095, 4096, 16_377, 16_379].into_iter().chain([1; 350]);
    for (n, len) in lens.enumerate() {
        pair.tell_both(&format!("XADD kept {}-{} f{} {}", n + 1, 9 - n % 10, n % 7 / 6, "v".repeat(len)));
    }
    for line in [
        "XGROUP CREATE kept g 0",
        "XREADGROUP GROUP g a COUNT 150 STREAMS kept >",
        "XCLAIM kept g b 0 2-8",
        "XACK kept g 1-9",
    ] {
        pair.tell_both(line);
    }
    pair.compare_contents();
    assert!(pair.differences.is_empty(), "{:?}", pair.differences);
}

#[test]
#[ignore = "needs valkey-server: .ci/run differential"]
fn the_forms_have_every_command_of_valkey_on_these_types() {
    let forms = forms("collections");
    // These two test Valkey's own code.
    let words: BTreeSet<&str> = forms.split_whitespace().chain(["PFDEBUG", "PFSELFTEST"]).collect();
    let valkey = Redis::valkey();
    let mut client = Client::connect(valkey.address);
    for category in ["hash", "list", "set", "sortedset", "bitmap", "hyperloglog", "geo", "stream"] {
        let names = client.say(&format!("COMMAND LIST FILTERBY ACLCAT {category}"));
        assert!(!names.items().is_empty(), "no category {category}");
        for name in names.items() {
            let name = name.text().to_ascii_uppercase();
            assert!(
                name.ends_with("|HELP") || name.split('|').all(|word| words.contains(word)),
                "no form has {name}"
            );
        }
    }
}
