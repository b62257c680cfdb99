//! Administrative commands have their effect.

use super::fixture::{Local, check};
use crate::support::{
    Node, ReplyExt,
    wait::eventually,
    wire::{ValueExt, request},
};

#[test]
fn the_filters_of_list_and_kill_select_clients() {
    let server = Local::in_memory();
    let (mut client, mut listener, mut idle) = (server.connect(), server.connect(), server.connect());
    listener.say("SUBSCRIBE news");
    idle.say("PING");
    for (kind, count) in [("pubsub", 1), ("normal", 2), ("replica", 0)] {
        assert_eq!(client.say(&format!("CLIENT LIST TYPE {kind}")).text().lines().count(), count, "{kind}");
    }
    check(
        &mut client,
        &[
            ("CLIENT KILL USER nobody", "-ERR No such user 'nobody'"),
            ("CLIENT KILL MAXAGE 1000", ":0"),
            ("CLIENT KILL TYPE normal", ":1"),
        ],
    );
    assert!(idle.is_closed());
    assert_eq!(client.say("PUBLISH news still").int(), 1);
}

#[test]
fn reads_count_as_uses_unless_the_client_says_no_touch() {
    let server = Local::in_memory();
    let table = [
        ("CLIENT NO-TOUCH ON", "+OK"),
        ("SET k v", "+OK"),
        ("GET k", "\"v\""),
        ("MGET k", "[\"v\"]"),
        ("OBJECT FREQ k", ":0"),
        ("TOUCH k", ":1"),
        ("OBJECT FREQ k", ":1"),
        ("CLIENT NO-TOUCH OFF", "+OK"),
        ("GET k", "\"v\""),
        ("OBJECT FREQ k", ":2"),
    ];
    check(&mut server.connect(), &table);
}

#[test]
fn a_pause_holds_writes_until_it_ends_and_drops_those_of_clients_that_have_left() {
    let server = Node::start(&["--memory-only", "--resp-threads", "1"]);
    let [mut admin, mut writer, mut leaver] = [(); 3].map(|()| server.connect());
    assert_eq!(admin.say("CLIENT PAUSE 3600000 WRITE").text(), "OK");
    // The reply to PING shows that the next command has been tried.
    writer.send([request(&["PING"]), request(&["EVAL", "return redis.call('incr', 'n')", "0"])].concat());
    leaver.send([request(&["PING"]), request(&["INCR", "n"])].concat());
    assert_eq!([writer.next().text(), leaver.next().text()], ["PONG", "PONG"]);
    drop(leaver);
    eventually(|| admin.say("CLIENT LIST").text().lines().count() == 2);
    check(&mut admin, &[("GET n", "nil"), ("CLIENT UNPAUSE", "+OK")]);
    assert_eq!(writer.next().int(), 1);
    check(&mut admin, &[("CLIENT PAUSE 50", "+OK"), ("GET n", "\"1\"")]);
}

#[test]
fn a_new_connection_can_end_a_pause() {
    let server = Node::start(&["--memory-only"]);
    let mut late = server.connect();
    server.connect().say("CLIENT PAUSE 3600000");
    for line in ["HELLO 3", "CLIENT SETINFO LIB-NAME x", "SELECT 2", "CLIENT UNPAUSE"] {
        late.say(line);
    }
    assert_eq!(server.info("paused_actions"), "none");
    late.say("CLIENT PAUSE 3600000 WRITE");
    assert_eq!(server.info("paused_actions"), "write");
}

#[test]
fn statistics_show_what_happened_since_their_reset() {
    let server = Node::start(&["--fsync", "never"]);
    let mut client = server.connect();
    for line in ["GET missing", "CONFIG RESETSTAT", "SET k v", "SET k w", "SET k", "SET k v nope"] {
        client.say(line);
    }
    assert_eq!(server.info("keyspace_misses"), "0");
    assert!(client.say("INFO commandstats").text().contains("rejected_calls=1,failed_calls=1"));
    let histogram = client.say("LATENCY HISTOGRAM SET nope");
    let [name, about] = histogram.items() else { panic!("{histogram}") };
    assert_eq!(
        (&*name.text(), about.items()[1].int(), about.items()[3].items().last().unwrap().int()),
        ("set", 3, 3)
    );
    assert!(client.say("MEMORY STATS").to_string().contains("\"keys.count\", :1,"));
    check(
        &mut client,
        &[("WAITAOF 0 0 0", "[:0, :0]"), ("WAITAOF 1 0 0", "[:1, :0]"), ("WAITAOF 0 0 0", "[:1, :0]")],
    );
}

#[test]
fn the_requests_of_redis_cli_get_a_dump_file_and_those_of_a_replica_an_error() {
    use std::io::Read;
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    for line in
        ["SET text v EX 1000", "SELECT 3", "RPUSH list a b", "XADD stream 1-1 f v", "REPLCONF capa eof"]
    {
        assert!(!client.say(line).is_error(), "{line}");
    }
    assert!(client.say("SYNC").text().contains("does not replicate as Redis does"));
    check(&mut client, &[("REPLCONF rdb-only 1", "+OK")]);
    client.send(request(&["SYNC"]));
    let mut bytes = Vec::new();
    client.stream().read_to_end(&mut bytes).unwrap();
    let (head, rest) = bytes.split_at(47);
    assert!(head.starts_with(b"$EOF:") && rest.ends_with(&head[5..45]));
    let mut reader = emberkeep::internal::rdb::Reader::new(rest).unwrap();
    let entries = std::iter::from_fn(|| reader.next_entry().unwrap());
    let mut found: Vec<_> = entries
        .map(|entry| (entry.db, String::from_utf8(entry.key).unwrap(), entry.expires.is_some()))
        .collect();
    found.sort();
    assert_eq!(found, [(0, "text".into(), true), (3, "list".into(), false), (3, "stream".into(), false)]);

    // `--cluster backup` sends no options.
    let (mut backup, mut same) = (server.connect(), Vec::new());
    backup.send(request(&["SYNC"]));
    backup.stream().read_to_end(&mut same).unwrap();
    assert!(same.len() == bytes.len() && same.ends_with(&same[5..45]));
    check(&mut server.connect(), &[("REPLCONF listening-port 1", "-ERR…"), ("SYNC", "-ERR…")]);
}

/// Regression: django-redisboard failed without those of the children.
#[test]
#[cfg(target_os = "linux")]
fn info_has_all_four_cpu_times() {
    let server = Node::start(&["--memory-only"]);
    for field in ["sys", "user", "sys_children", "user_children"] {
        assert!(server.info(&format!("used_cpu_{field}")).parse::<f64>().is_ok(), "{field}");
    }
}

/// Routing and permissions use these keys. A new command with movable keys fails here until it has an example.
#[test]
fn every_command_with_movable_keys_finds_them() {
    let examples = [
        ("blmpop bzmpop eval eval_ro evalsha evalsha_ro fcall fcall_ro", "1 2 a b c"),
        ("lmpop sintercard zdiff zinter zintercard zmpop zunion", "2 a b c"),
        ("zdiffstore zinterstore zunionstore", "a 1 b WEIGHTS 2"),
        ("msetex", "2 a 1 b 2 EX 3"),
        ("sort sort_ro", "a BY STORE STORE c STORE b"),
        ("georadius", "a 0 0 1 km STOREDIST b"),
        ("georadiusbymember", "a STORE 1 km STORE b"),
        ("migrate", "host 1 '' 0 5 KEYS a b"),
        ("xread", "COUNT 1 STREAMS a b 0 0"),
        ("xreadgroup", "GROUP STREAMS c STREAMS a b > >"),
    ];
    let server = Local::in_memory();
    let (mut client, mut checked) = (server.connect(), 0);
    for (names, args) in examples {
        for name in names.split(' ') {
            assert_eq!(
                client.say(&format!("COMMAND GETKEYS {name} {args}")).to_string(),
                r#"["a", "b"]"#,
                "{name}"
            );
            checked += 1;
        }
    }
    assert_eq!(client.say("COMMAND").to_string().matches("+movablekeys").count(), checked);
}

#[test]
fn the_manual_on_the_http_port_names_every_command_and_those_that_are_refused() {
    let server = Node::start(&["--memory-only"]);
    let page = server.request("GET", "/docs/redis", b"").text();
    assert_eq!(page.matches("` | ").count() as i64, server.connect().say("COMMAND COUNT").int());
    for part in
        ["| string | `GET` | Redis 1.0.0 |", "`DELIFEQ` | Valkey 9.0.0", "`MODULE`", "* SLOWLOG: `GET` `LEN`"]
    {
        assert!(page.contains(part), "{part}");
    }
}

const REFUSED: &str = "-ERR CONFIG SET failed…";

/// `save` was always empty, and setting it to that left the hourly snapshots on.
#[test]
fn the_save_rule_shows_and_changes_the_timed_snapshots() {
    let (timed, stopped) = (Node::start(&[]), Node::start(&["--checkpoint-interval", "1s"]));
    let table = [("CONFIG SET save 60", REFUSED), ("CONFIG GET save", r#"["save", "3600 1"]"#)];
    let (mut client, mut other) = (timed.connect(), stopped.connect());
    for rule in ["0 1", "60 100", "900 1 300 10", "-1 1"] {
        client.send(request(&["CONFIG", "SET", "save", rule]));
        assert!(client.next().is_error(), "{rule}");
    }
    client.send(request(&["CONFIG", "SET", "save", "", "maxmemory", "1"]));
    assert!(client.next().is_error());
    check(&mut client, &table);

    other.send(request(&["CONFIG", "SET", "save", ""]));
    assert_eq!(other.next().text(), "OK");
    check(&mut other, &[("CONFIG GET save", r#"["save", ""]"#), ("SET k v", "+OK")]);
    client.send(request(&["CONFIG", "SET", "save", "1 1"]));
    assert_eq!(client.next().text(), "OK");
    // Three snapshots take two intervals, in which the other server would have taken one.
    for _ in 0..3 {
        client.say("INCR n");
        eventually(|| client.info("rdb_changes_since_last_save") == "0");
    }
    assert_eq!(stopped.info("rdb_changes_since_last_save"), "1");
}

#[test]
fn without_a_disk_the_save_rule_is_empty_and_stays_so() {
    let server = Local::in_memory();
    let mut client = server.connect();
    for (rule, is_refused) in [("", false), ("60 1", true)] {
        client.send(request(&["CONFIG", "SET", "save", rule]));
        assert_eq!(client.next().is_error(), is_refused, "{rule}");
    }
    check(&mut client, &[("CONFIG GET save", r#"["save", ""]"#)]);
}

#[test]
fn everysec_is_promised_only_with_a_sync_each_second() {
    let server = Node::start(&["--fsync", "interval", "--fsync-interval", "30s"]);
    let table = [
        ("CONFIG SET appendfsync everysec", REFUSED),
        ("CONFIG GET appendfsync", r#"["appendfsync", "no"]"#),
        ("CONFIG SET fsync-interval 1s", "+OK"),
        ("CONFIG SET appendfsync EVERYSEC", "+OK"),
    ];
    check(&mut server.connect(), &table);
}

#[test]
fn a_directory_in_another_letter_case_is_not_the_current_one() {
    let server = Node::start(&[]);
    let (mut client, dir) = (server.connect(), server.data_dir.display().to_string());
    for (dir, is_refused) in [(dir.to_uppercase(), true), (dir, false)] {
        client.send(request(&["CONFIG", "SET", "dir", &dir]));
        assert_eq!(client.next().is_error(), is_refused, "{dir}");
    }
}

#[test]
fn the_encoding_of_a_string_is_its_compression() {
    for (codec, of_long) in [("zstd", "zstd"), ("gzip", "gzip"), ("none", "raw")] {
        let server = Node::start(&["--memory-only", "--compress", codec]);
        let mut client = server.connect();
        for (value, encoding) in [("7", "raw"), ("short", "raw"), (&"long".repeat(1000), of_long)] {
            client.say(&format!("SET k {value}"));
            assert_eq!(client.say("OBJECT ENCODING k").text(), encoding);
        }
    }
}
