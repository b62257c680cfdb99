//! `/save`, `/load`, `DUMP` and `RESTORE` with the databases and the types that only this protocol can write.

#![expect(clippy::disallowed_methods, reason = "these tests look at real files from outside")]

use std::fs;

use crate::support::{
    Node, ReplyExt,
    wire::{Client, Value, ValueExt},
};

/// The number of keys in the reply.
#[track_caller]
fn keys(node: &Node, target: &str) -> u64 {
    let reply = node.request("POST", target, b"");
    let json = reply.json();
    assert_eq!(reply.status, 200, "{json}");
    json["keys"].as_u64().unwrap()
}

#[track_caller]
fn has_both_databases(client: &mut Client) {
    for (database, value) in [("0", "zero"), ("15", "fifteen")] {
        client.say(&format!("SELECT {database}"));
        assert_eq!(client.say("GET k").text(), value);
    }
}

#[test]
fn an_export_holds_all_databases_also_without_a_log() {
    for (flags, file) in [
        (&["--memory-only"][..], "all.json"),
        (&["--memory-only"], "all.hfs"),
        (&[], "all.json"),
        (&[], "all.hfs"),
    ] {
        let mut server = Node::start(flags);
        let mut client = server.connect();
        client.say("SET k zero");
        client.say("SELECT 15");
        client.say("SET k fifteen");
        assert_eq!(keys(&server, &format!("/save?file={file}")), 2, "{flags:?} {file}");
        client.say("FLUSHALL");
        assert_eq!(keys(&server, &format!("/load?file={file}")), 2, "{flags:?} {file}");
        has_both_databases(&mut client);
        // The file outlives the process. A server with a log can load it too.
        server.set_flags(&[]).restart();
        let mut client = server.connect();
        client.say("FLUSHALL");
        assert_eq!(keys(&server, &format!("/load?file={file}")), 2, "{flags:?} {file}");
        has_both_databases(&mut client);
    }
}

/// Each type, with deadlines and with scores that are easily changed.
const WRITES: &str = "RPUSH list a b a,SADD set m,ZADD zset -inf low 0.30000000000000004 sum 1.7976931348623157e308 high,\
                      HSET hash f v g w,HPEXPIREAT hash 4102444800000 FIELDS 1 f,PEXPIREAT set 4102444800123";
const READS: &str = "LRANGE list 0 -1,SMEMBERS set,ZRANGE zset 0 -1 WITHSCORES,HGETALL hash,\
                     HPEXPIRETIME hash FIELDS 2 f g,PEXPIRETIME set,PEXPIRETIME list,LRANGE long 0 -1";

fn fill(client: &mut Client) {
    for line in WRITES.split(',') {
        assert!(!matches!(client.say(line), Value::Error(_)), "{line}");
    }
    client.run(&[&b"RPUSH"[..], b"list", b"\xff\0"]).int();
}

fn read(client: &mut Client) -> Vec<Value> {
    READS.split(',').map(|line| client.say(line)).collect()
}

#[test]
fn collections_are_loaded_into_a_data_set_that_had_none_and_replace_its_keys() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    fill(&mut client);
    for n in b'a'..=b't' {
        client.run(&[&b"RPUSH"[..], b"long", &[n; 30_000]]).int();
    }
    for file in ["all.json", "all.hfs"] {
        assert_eq!(keys(&server, &format!("/save?file={file}")), 5);
        let other = Node::start(&[]);
        let exports = other.data_dir.join("exports");
        fs::create_dir_all(&exports).unwrap();
        fs::copy(server.data_dir.join("exports").join(file), exports.join(file)).unwrap();
        other.connect().say("SET long a-string");
        for _ in 0..2 {
            assert_eq!(keys(&other, &format!("/load?file={file}")), 5);
            assert!(read(&mut other.connect()) == read(&mut client), "{file}");
        }
    }
    // A file without collections has the first version again.
    let version = |server: &Node| fs::read(server.data_dir.join("exports/all.hfs")).unwrap()[8];
    assert_eq!(version(&server), 2);
    client.say("FLUSHALL");
    keys(&server, "/save?file=all.hfs");
    assert_eq!(version(&server), 1);
}

#[test]
fn an_impossible_collection_loads_nothing() {
    let server = Node::start(&["--memory-only"]);
    let exports = server.data_dir.join("exports");
    fs::create_dir_all(&exports).unwrap();
    for (fields, words) in [
        (r#""type":"list","more":true,"elements":[{"value":"a"}]"#, "missing or out of order"),
        (r#""type":"list","elements":[]"#, "at least one element"),
        (r#""type":"list","elements":[{"value":"a","score":1}]"#, "a list does not have"),
        (r#""type":"zset","elements":[{"member":"a","score":"nan"}]"#, "needs a score"),
        (r#""type":"hash","elements":[{"field":"f"}]"#, "value or value64"),
        (r#""type":"array","elements":[]"#, "a type must be"),
        (r#""type":"stream","elements":[{"id":"1-0"}]"#, "an element of a stream must be"),
        (
            r#""type":"stream","elements":[{"group":"g","last_id":"1-0","removed":1}]"#,
            "an element of a stream must be",
        ),
        (r#""value":"v","elements":[]"#, "needs a type"),
    ] {
        fs::write(
            exports.join("cache.json"),
            format!(r#"[{{"key":"a","value":"v"}},{{"key":"b",{fields}}}]"#),
        )
        .unwrap();
        let reply = server.request("POST", "/load", b"");
        let text = reply.text();
        assert!(text.contains("nothing was loaded") && text.contains(words), "{text}");
    }
    assert_eq!(server.connect().say("DBSIZE").int(), 0);
}

#[test]
fn a_dump_of_each_type_is_restored_over_any_other() {
    let (source, target) = (Node::start(&["--memory-only"]), Node::start(&[]));
    let (mut source, mut target) = (source.connect(), target.connect());
    fill(&mut source);
    for key in ["list", "set", "zset", "hash"] {
        let Value::Bulk(payload) = source.say(&format!("DUMP {key}")) else { panic!("{key}") };
        let end = source.say(&format!("PEXPIRETIME {key}")).int().max(0).to_string();
        let words = [b"RESTORE", key.as_bytes(), end.as_bytes(), &payload, b"ABSTTL", b"REPLACE"];
        target.say(&format!("SET {key} old EX 1000"));
        assert!(target.run(&words[..5]).to_string().contains("BUSYKEY"));
        for _ in 0..2 {
            assert_eq!(target.run(&words).to_string(), "+OK");
        }
    }
    assert_eq!(read(&mut target), read(&mut source));
}
