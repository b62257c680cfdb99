//! Exit code 0 means that the copy has everything: current values, functions and content types.

use std::fs;

use super::Place;
use crate::support::{Cluster, Node, Run, Site, wire::ValueExt};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('f', function() return 7 end)";

/// A source and a target.
fn servers() -> (Node, Node) {
    (Node::start(&["--memory-only"]), Node::start(&["--memory-only"]))
}

#[test]
fn a_second_import_names_each_key_that_has_changed() {
    let ((source, target), site) = (servers(), Site::new());
    let mut client = source.connect();
    let keys = [
        ("SET string a", "SET string b"),
        ("SET timed a EX 9000", "EXPIRE timed 5000"),
        ("SET lasting a", "EXPIRE lasting 5000"),
        ("SET typed a", "SET typed a MEDIATYPE text/csv"),
        ("RPUSH list a b", "LMOVE list list LEFT RIGHT"),
        ("SADD set a b", "SADD set c"),
        ("ZADD zset 1 a", "ZADD zset 2 a"),
        ("HSET hash f a", "HSET hash f b"),
        ("HSETEX fields EX 9000 FIELDS 1 f a", "HEXPIRE fields 5000 FIELDS 1 f"),
        ("XADD stream 1-1 f a", "XGROUP CREATE stream g 0"),
        ("SADD other a", "SET other a"),
    ];
    keys.iter().for_each(|(write, _)| assert!(!client.say(write).is_error(), "{write}"));
    // It takes two parts.
    client.run(&[
        "EVAL",
        "for i = 1, 700 do redis.call('rpush', 'long', i .. string.rep('x', 999)) end",
        "0",
    ]);
    let import = |from: &str, flags: &str| site.run(&format!("import {from} --to {}{flags}", target.resp));
    let server = source.redis_url();
    import(&server, "").is(0, &["copied         12 keys"]);
    site.run(&format!("export all.rdb --from {server}")).is(0, &[]);
    for from in [&*server, "all.rdb"] {
        import(from, "").is(0, &["already there  12"]);
    }
    for change in keys.iter().map(|(_, change)| *change).chain(["LSET long 0 new"]) {
        assert!(!client.say(change).is_error(), "{change}");
        let key = change.split(' ').find(|word| word.starts_with(char::is_lowercase)).unwrap();
        import(&server, "")
            .is(1, &[&format!("replaces: db0 \"{key}\"; to accept that, add --allow differences")]);
        import(&server, &format!(" --overwrite --match {key}")).is(0, &["copied         1 keys"]);
    }
    import("all.rdb", "").is(1, &["and others"]);
    let json = import("all.rdb", " --json --allow differences").is(0, &[]).json();
    assert!(json["whole"] == false && json["omissions"]["differences"].is_array(), "{json}");
    assert_eq!(target.get("string"), Some(b"b".to_vec()));
}

#[test]
fn functions_are_copied_by_a_dump_and_from_a_server() {
    let ((source, target), site) = (servers(), Site::new());
    assert_eq!(source.connect().run(&["FUNCTION", "LOAD", LIBRARY]).text(), "shop");
    let (server, mut client) = (source.redis_url(), target.connect());
    site.run(&format!("export all.rdb --from {server}")).is(0, &[]);
    for from in [&*server, "all.rdb"] {
        let import = format!("import {from} --to {}", target.resp);
        site.run(&format!("{import} --db 0")).is(0, &[]);
        assert!(client.say("FCALL f 0").is_error());
        for _ in 0..2 {
            site.run(&import).is(0, &[]);
            assert_eq!(client.say("FCALL f 0").to_string(), ":7", "{from}");
        }
        client.run(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', "8")]);
        site.run(&import).is(1, &["were not copied: shop (", "--allow functions"]);
        assert_eq!(client.say("FCALL f 0").int(), 8);
        site.run(&format!("{import} --overwrite")).is(0, &[]);
        assert_eq!(client.say("FCALL f 0").int(), 7);
        client.say("FUNCTION FLUSH");
    }
}

#[test]
fn lines_of_json_cannot_hold_functions() {
    let node = Node::start(&["--memory-only"]);
    node.connect().run(&["FUNCTION", "LOAD", LIBRARY]);
    node.run("export all.ndjson").is(1, &["shop (only an RDB file", "--allow functions"]);
    node.run("export all.ndjson --allow functions").is(0, &["shop"]);
}

#[test]
fn content_types_are_copied_by_either_format_and_from_a_server() {
    let ((source, target), site) = (servers(), Site::new());
    source
        .client()
        .ok("PUT", "/v1/keys/logo?ttl=9000", &[("content-type", "image/png")], b"\x89PNG")
        .unwrap();
    source.connect().say("SET plain v");
    let types = |node: &Node| {
        ["logo", "plain"].map(|key| {
            let reply = node.request("GET", &format!("/v1/keys/{key}"), b"");
            (reply.status, reply.header("content-type").map(str::to_owned))
        })
    };
    for from in ["all.ndjson", "all.rdb", &source.redis_url()] {
        if from.starts_with("all") {
            site.run(&format!("export {from} --from {}", source.resp)).is(0, &[]);
        }
        site.run(&format!("import {from} --to {}", target.resp)).is(0, &["copied         2 keys"]);
        assert_eq!(types(&target), types(&source), "{from}");
        assert!(target.connect().say("TTL logo").int() > 0);
        target.connect().say("FLUSHALL");
    }
    for wrong in ["bäd", "application/vnd.emberkeep.list+json"] {
        assert!(target.connect().run(&["SET", "k", "v", "MEDIATYPE", wrong]).is_error(), "{wrong}");
    }
}

#[test]
fn a_release_without_content_types_is_named_on_either_side() {
    let place = Place::filled();
    place.source.lock().server_name = Some("emberkeep");
    place.source.lock().is_old = true;
    let export = place.site.run(&format!("export all.rdb --allow scan --from {}", place.source.url()));
    for run in [export, place.import(&[])] {
        run.is(1, &["1200 keys", "release 0.3.0", "--allow content-types"]);
    }
    place.target.lock().refuses = Some((b"k".into(), "ERR syntax error".into()));
    fs::write(place.site.path("typed"), r#"{"key":"k","value":"v","content_type":"a/b"}"#).unwrap();
    Run::of(&mut place.command("typed")).is(1, &["refused        1", "upgrade the target"]);
}

#[test]
fn each_set_of_a_cluster_gets_the_functions_and_has_its_keys_compared() {
    let (cluster, source) = (Cluster::of(&[1, 1], &[]), Node::start(&["--memory-only"]));
    let (keys, mut client) = ([1, 2].map(|set| cluster.key_of_set(set)), source.connect());
    client.run(&["FUNCTION", "LOAD", LIBRARY]);
    let import = format!("import {} --to {}", source.redis_url(), cluster[0].redis_url());
    // The cluster has these keys from the start.
    for (value, flag, code) in [("old", " --overwrite", 0), ("old", "", 0), ("new", "", 1)] {
        keys.iter().for_each(|key| drop(client.run(&["SET", key, value])));
        let said = source.site.run(&format!("{import}{flag}")).is(code, &[]).text();
        assert!(keys.iter().all(|key| said.contains(&format!("{key:?}")) == (code == 1)), "{said}");
    }
    assert!((0..2).all(|node| cluster[node].say("FUNCTION LIST").contains("shop")));
}

#[test]
fn a_deadline_in_seconds_is_refused_with_its_unit() {
    let node = Node::start(&["--memory-only"]);
    for line in [
        r#"{"key":"k","value":"v","expires_at":4102444800}"#,
        r#"{"key":"k","type":"set","expires_at":4102444800,"elements":[{"member":"m"}]}"#,
        r#"{"key":"k","type":"hash","elements":[{"field":"f","value":"v","expires_at":4102444800}]}"#,
    ] {
        fs::write(node.site.path("seconds.ndjson"), line).unwrap();
        node.run("import seconds.ndjson").is(6, &["milliseconds", "year 1970, line=1", "nothing was copied"]);
    }
    fs::write(node.site.path("past.ndjson"), r#"{"key":"k","value":"v","expires_at":1600000000000}"#)
        .unwrap();
    node.run("import past.ndjson").is(0, &["expired        1"]);
}
