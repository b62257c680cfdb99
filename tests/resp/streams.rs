//! Streams: waiting for entries, what survives, and the ways in and out. `differential` compares the commands with Valkey.

use serde_json::json;

use super::{
    blocking::blocked,
    fixture::{Local, check},
};
use crate::support::{
    Node,
    wire::{Client, Value, ValueExt},
};

#[track_caller]
fn tell(client: &mut Client, lines: &str) {
    for line in lines.split('|') {
        let reply = client.say(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

/// `small` is packed, `large` takes several parts in every file, and `empty` has no entry.
fn fill(client: &mut Client) {
    for (key, len, padding) in [("small", 6, 1), ("large", 400, 4000)] {
        for n in 1..=len {
            let id = format!("{n}-1");
            assert_eq!(
                client
                    .run(&[&b"XADD"[..], key.as_bytes(), id.as_bytes(), b"\xff", &vec![b'v'; padding]])
                    .text(),
                id
            );
        }
        let lines =
            "XDEL K 2-1 | XGROUP CREATE K g 0 | XREADGROUP GROUP g a COUNT 4 STREAMS K > | XACK K g 1-1
            | XCLAIM K g b 0 4-1 | XGROUP CREATE K late $ | XSETID K 999-0";
        tell(client, &lines.replace(" K ", &format!(" {key} ")));
    }
    tell(client, "XADD empty MAXLEN 0 5-5 f v");
}

/// Reads all that the streams hold. Without `times`, the instants are left out.
fn read(client: &mut Client, times: bool) -> Vec<Value> {
    fn timeless(value: Value) -> Value {
        match value {
            Value::Int(1_000_000_000_000..) => Value::Nil,
            Value::Array(items) => Value::Array(items.into_iter().map(timeless).collect()),
            other => other,
        }
    }
    let all = ["small", "large", "empty"].map(|key| client.say(&format!("XINFO STREAM {key} FULL COUNT 0")));
    assert!(all.iter().all(|info| info.is_array()));
    all.into_iter().map(|info| if times { info } else { timeless(info) }).collect()
}

#[test]
fn every_reader_gets_what_was_added_since_it_began_to_wait() {
    let server = Node::start(&[]);
    let mut writer = server.connect();
    tell(&mut writer, "XADD s 1-0 f old");
    let mut readers = [(); 3].map(|()| blocked(server.resp, "XREAD BLOCK 0 STREAMS other s $ $"));
    let mut later = blocked(server.resp, "XREAD BLOCK 0 STREAMS s 2-0");
    let mut last = blocked(server.resp, "XREAD BLOCK 0 STREAMS s $");
    tell(&mut writer, "XADD s 2-0 f new");
    for reader in readers.iter_mut().chain([&mut last]) {
        assert_eq!(reader.next().to_string(), r#"[["s", [["2-0", ["f", "new"]]]]]"#);
    }
    tell(&mut writer, "DEL s | SET s text | DEL s | XADD s 3-0 f again");
    assert_eq!(later.next().to_string(), r#"[["s", [["3-0", ["f", "again"]]]]]"#);
}

#[test]
fn each_group_gives_an_entry_to_one_waiting_consumer() {
    let server = Node::start(&[]);
    let mut writer = server.connect();
    tell(&mut writer, "XGROUP CREATE s g $ MKSTREAM | XGROUP CREATE s h $");
    let mut clients = ["g a", "g b", "h a"]
        .map(|who| blocked(server.resp, &format!("XREADGROUP GROUP {who} BLOCK 0 STREAMS s >")));
    for (id, served) in [("1-0", &[0, 2][..]), ("2-0", &[1])] {
        tell(&mut writer, &format!("XADD s {id} f v"));
        for n in served {
            assert_eq!(clients[*n].next().to_string(), format!(r#"[["s", [["{id}", ["f", "v"]]]]]"#));
        }
    }
    check(&mut writer, &[("XPENDING s g", r#"[:2, "1-0", "2-0", [["a", "1"], ["b", "1"]]]"#)]);
}

#[test]
fn a_waiting_consumer_learns_that_its_group_is_gone() {
    let server = Local::in_memory();
    let mut writer = server.connect();
    for (line, error) in [
        ("DEL s", "-NOGROUP"),
        ("XGROUP DESTROY s g", "-NOGROUP"),
        ("FLUSHALL", "-NOGROUP"),
        ("SET s v", "-WRONGTYPE"),
    ] {
        tell(&mut writer, "XGROUP CREATE s g $ MKSTREAM");
        let clients = [(); 2].map(|()| blocked(server.address, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >"));
        tell(&mut writer, line);
        for mut client in clients {
            let reply = client.next().to_string();
            assert!(reply.starts_with(error), "{line}: {reply}");
        }
    }
}

#[test]
fn approximate_trimming_takes_steps_and_the_lag_counts_what_is_left() {
    let server = Local::in_memory();
    let mut client = server.connect();
    (1..=350).for_each(|n| tell(&mut client, &format!("XADD s {n} f v")));
    tell(&mut client, "XGROUP CREATE s g 0 | XREADGROUP GROUP g c COUNT 1 STREAMS s >");
    check(
        &mut client,
        &[
            ("XTRIM s MAXLEN ~ 251", ":0"),
            ("XTRIM s MAXLEN ~ 1 LIMIT 199", ":100"),
            ("XTRIM s MINID ~ 290", ":100"),
        ],
    );
    for lag in [150, 50, 0] {
        assert_eq!(client.say("XINFO GROUPS s").items()[0].items()[11].int(), lag);
        tell(&mut client, "XREADGROUP GROUP g c COUNT 100 STREAMS s >");
    }
    check(&mut client, &[("XTRIM s MAXLEN 140", ":10"), ("XTRIM s MAXLEN ~ 45", ":90")]);
}

#[test]
fn groups_survive_a_kill_in_the_log_and_in_a_snapshot() {
    let mut server = Node::start(&["--fsync", "never"]);
    fill(&mut server.connect());
    for lines in
        ["PING", "SAVE | XREADGROUP GROUP g c COUNT 9 STREAMS small large > > | XTRIM large MAXLEN 390"]
    {
        tell(&mut server.connect(), lines);
        let before = read(&mut server.connect(), true);
        server.restart();
        assert!(read(&mut server.connect(), true) == before, "{lines}");
    }
    check(&mut server.connect(), &[("XADD empty 5-* f v", r#""5-6""#)]);
}

#[test]
fn every_kind_of_file_holds_streams() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    fill(&mut client);
    let exact = read(&mut client, true);
    for file in ["all.json", "all.hfs"] {
        for verb in ["save", "load"] {
            assert_eq!(server.request("POST", &format!("/{verb}?file={file}"), b"").status, 200);
            tell(&mut client, if verb == "save" { "DEL small empty | XADD large * f v" } else { "PING" });
        }
        assert!(read(&mut client, true) == exact, "{file}");
    }
    let before = read(&mut client, false);
    for file in ["all.rdb", "all.ndjson"] {
        server.site.run(&format!("export {file} --from {}", server.resp)).is(0, &["exported 3 keys"]);
        let other = Node::start(&["--memory-only"]);
        server.site.run(&format!("import {file} --to {}", other.resp)).is(0, &["3 keys"]);
        for (after, before) in read(&mut other.connect(), false).iter().zip(&before) {
            assert_eq!(after.items().last(), before.items().last(), "the groups in {file}");
            assert!(after == before, "{file}");
        }
    }
}

#[test]
fn http_shows_the_entries_in_pages_that_trimming_does_not_shift() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    fill(&mut client);
    let page = |target: &str| server.json(&format!("/v1/keys/{target}"));
    let entry = |id| json!({"id": id, "fields": [{"field64": "_w", "value": "v"}]});
    let first = page("small?limit=3");
    assert_eq!((&first["type"], &first["length"]), (&json!("stream"), &json!(5)));
    assert_eq!(first["elements"], json!(["1-1", "3-1", "4-1"].map(entry)));
    tell(&mut client, "XTRIM small MAXLEN 3");
    let second = page(&format!("small?cursor={}", first["cursor"].as_str().unwrap()));
    assert_eq!((&second["elements"], &second["cursor"]), (&json!(["5-1", "6-1"].map(entry)), &json!(null)));
    let empty = page("empty");
    assert_eq!((&empty["elements"], &empty["complete"]), (&json!([]), &json!(true)));
}

#[test]
fn xread_of_the_last_entry_skips_deleted_ones() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    tell(&mut client, "XADD s 1 f a | XADD s 2 f b | XADD s 3 f c | XDEL s 3");
    assert_eq!(client.say("XREAD STREAMS s +").to_string(), r#"[["s", [["2-0", ["f", "b"]]]]]"#);
    tell(&mut client, "XDEL s 1 2");
    assert_eq!(client.say("XREAD STREAMS s +"), client.say("XREAD STREAMS s $"));
}
