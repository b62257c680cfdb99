//! `MULTI`, `EXEC`, `WATCH`: all or nothing, in the replies, in the cache and in the log.

#![expect(clippy::disallowed_methods, reason = "a test cuts the files of a server")]

use std::{fs, path::Path, time::Duration};

use super::fixture::{Local, check};
use crate::support::{
    Load, Node, damage,
    size::sized,
    wire::{Client, ValueExt, request},
};

#[test]
fn queued_commands_happen_at_exec_and_are_answered_there() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("EXEC", "-ERR EXEC without MULTI"),
            ("DISCARD", "-ERR DISCARD without MULTI"),
            ("MULTI", "+OK"),
            ("MULTI", "-ERR MULTI calls can not be nested"),
            ("SET a 1", "+QUEUED"),
            ("INCR a", "+QUEUED"),
            ("GET none", "+QUEUED"),
            ("EXEC", "[+OK, :2, nil]"),
            ("MULTI", "+OK"),
            ("SET a 9", "+QUEUED"),
            ("DISCARD", "+OK"),
            ("GET a", "\"2\""),
            ("MULTI", "+OK"),
            ("EXEC", "[]"),
        ],
    );
}

/// Regression: the first of two flushes was done at once, and its error was ignored. A database that a failed command had
/// selected stayed selected.
#[test]
fn each_flush_empties_its_own_database() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("SET a 0", "+OK"),
            ("SELECT 1", "+OK"),
            ("SET a 1", "+OK"),
            ("SELECT 2", "+OK"),
            ("SET a 2", "+OK"),
            ("WATCH a", "+OK"),
            ("MULTI", "+OK"),
            ("FLUSHDB", "+QUEUED"),
            ("SET b 2", "+QUEUED"),
            ("SWAPDB 1 x", "+QUEUED"),
            ("SELECT 1", "+QUEUED"),
            ("FLUSHDB", "+QUEUED"),
            ("GET a", "+QUEUED"),
            ("EXEC", "[+OK, +OK, -ERR invalid second DB index, +OK, +OK, nil]"),
            ("DBSIZE", ":0"),
            ("SELECT 2", "+OK"),
            ("MGET a b", "[nil, \"2\"]"),
            ("SELECT 0", "+OK"),
            ("GET a", "\"0\""),
        ],
    );
}

#[test]
fn a_command_that_fails_at_exec_does_not_undo_the_others() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("SET text abc", "+OK"),
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            ("INCR text", "+QUEUED"),
            ("SET b 2", "+QUEUED"),
            ("EXEC", "[+OK, -ERR value is not an integer or out of range, +OK]"),
            ("MGET a b text", "[\"1\", \"2\", \"abc\"]"),
        ],
    );
}

#[test]
fn a_command_that_cannot_be_queued_aborts_all() {
    let server = Local::in_memory();
    for (wrong, error) in [
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        ("NOPE", "-ERR unknown command 'NOPE', with args beginning with: "),
    ] {
        check(
            &mut server.connect(),
            &[
                ("MULTI", "+OK"),
                ("SET a 1", "+QUEUED"),
                (wrong, error),
                ("SET b 1", "+QUEUED"),
                ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
                ("EXISTS a b", ":0"),
                ("EXEC", "-ERR EXEC without MULTI"),
            ],
        );
    }
}

#[test]
fn a_wrong_exec_ends_the_transaction() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("MULTI", "+OK"),
            ("SET a 1", "+QUEUED"),
            (
                "EXEC x",
                "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
            ),
            ("GET a", "nil"),
            ("EXEC", "-ERR EXEC without MULTI"),
        ],
    );
}

#[test]
fn a_watched_key_that_changes_leaves_exec_without_effect() {
    let server = Local::in_memory();
    let (mut one, mut other) = (server.connect(), server.connect());
    check(&mut one, &[("SET k 1", "+OK"), ("WATCH k none", "+OK"), ("MULTI", "+OK"), ("SET k 2", "+QUEUED")]);
    check(&mut one, &[("WATCH k", "-ERR WATCH inside MULTI is not allowed")]);
    // Writing the same value again is a change too.
    check(&mut other, &[("SET k 1", "+OK")]);
    check(&mut one, &[("EXEC", "nil-array"), ("GET k", "\"1\"")]);
    for change in ["DEL k", "EXPIRE k 100", "RENAME k other", "FLUSHDB", "SET none 1"] {
        check(
            &mut one,
            &[
                ("FLUSHALL", "+OK"),
                ("SET k 1", "+OK"),
                ("WATCH k none", "+OK"),
                ("MULTI", "+OK"),
                ("SET k 2", "+QUEUED"),
            ],
        );
        other.say(change);
        assert_eq!(one.say("EXEC").to_string(), "nil-array", "{change}");
    }
}

/// Regression: versions were compared, and an absent key has none.
#[test]
fn a_watch_notices_a_key_that_came_and_went() {
    let server = Local::in_memory();
    let (mut one, mut other) = (server.connect(), server.connect());
    for removal in ["DEL k", "FLUSHALL", "FLUSHDB"] {
        check(&mut one, &[("WATCH k", "+OK"), ("MULTI", "+OK"), ("SET done 1", "+QUEUED")]);
        other.say("SET k 1");
        other.say(removal);
        assert_eq!(one.say("EXEC").to_string(), "nil-array", "{removal}");
    }
    // Neither a flush of other keys nor a write without effect is a change.
    check(&mut one, &[("SADD s a", ":1"), ("WATCH k s", "+OK"), ("MULTI", "+OK"), ("SET done 1", "+QUEUED")]);
    check(&mut other, &[("SADD s a", ":0"), ("SELECT 1", "+OK"), ("FLUSHDB", "+OK")]);
    check(&mut one, &[("EXEC", "[+OK]")]);
}

/// Regression: a transaction had at most 10,000 keys.
#[test]
fn a_command_takes_over_a_hundred_thousand_keys() {
    let mut server = Node::start(&[]);
    let names: Vec<String> = (0..110_000).map(|n| format!("key:{n}")).collect();
    let with = |command, each: usize| {
        let words = names.iter().flat_map(|name| std::iter::repeat_n(name.as_str(), each));
        request(&Vec::from_iter([command].into_iter().chain(words)))
    };
    let mut client = server.connect();
    client.send(with("MSET", 2));
    assert_eq!(client.next().to_string(), "+OK");
    server.restart();
    let mut client = server.connect();
    client.send([request(&["MULTI"]), with("EXISTS", 1), with("DEL", 1), request(&["EXEC"])].concat());
    assert_eq!([(); 4].map(|()| client.next().to_string())[3], "[:110000, :110000]");
}

/// Regression: a long transaction lost against each short write of its key, and failed after a second.
#[test]
fn a_long_transaction_is_not_starved_by_a_hot_key() {
    let server = Node::start(&["--memory-only", "--resp-threads", "2"]);
    let (mut long, mut short, mut hot) = (server.connect(), server.connect(), Load::new(Duration::ZERO));
    hot.spawn(move |_, _| Some(short.say("INCR hot")));
    long.send([request(&["MULTI"]), request(&["INCR", "hot"]).repeat(5000)].concat());
    (0..=5000).for_each(|_| assert!(!long.next().is_error()));
    let replies = long.say("EXEC");
    let counted = hot.finish().len();
    assert_eq!(replies.items()[4999].int() - replies.items()[0].int(), 4999);
    assert_eq!(long.say("GET hot").text(), (counted + 5000).to_string());
}

#[test]
fn the_growth_of_strings_counts_against_the_limit_of_a_transaction() {
    let server = Local::in_memory();
    let mut client = server.connect();
    client.say("MULTI");
    for n in 0..5 {
        client.say(&format!("SET k{n} a"));
        client.say(&format!("SETRANGE k{n} 16000000 x"));
    }
    assert!(client.say("EXEC").to_string().starts_with("-ERR the transaction writes too much"));
    check(&mut client, &[("DBSIZE", ":0")]);
}

#[test]
fn flushes_and_a_value_longer_than_a_segment_are_one_transaction() {
    let mut server = Node::start(&["--segment-size", "1MiB", "--compress", "none"]);
    let mut client = server.connect();
    client.say("MULTI");
    for database in 0..5 {
        client.say(&format!("SELECT {database}"));
        client.say("FLUSHDB");
    }
    client.run(&["SET", "k", &"x".repeat(2 << 20)]);
    assert_eq!(client.say("EXEC").items().len(), 11);
    server.restart();
    check(&mut server.connect(), &[("SELECT 4", "+OK"), ("STRLEN k", ":2097152")]);
}

#[test]
fn a_write_that_cannot_fit_beside_a_queue_evicts_nothing() {
    let server = Node::start(&["--memory-only", "--max-memory", "1MiB", "--compress", "none"]);
    let mut client = server.connect();
    client.run(&["RPUSH", "jobs", &"x".repeat(800 << 10)]);
    client.say("SET small 1");
    let large = "x".repeat(400 << 10);
    for command in ["SET", "RPUSH"] {
        assert!(client.run(&[command, "large", &large]).to_string().starts_with("-OOM"));
    }
    check(&mut client, &[("EXISTS jobs small large", ":2")]);
}

#[test]
fn a_refused_first_write_refuses_the_command() {
    let server = Local::in_memory();
    let mut client = server.connect();
    assert!(client.run(&["MSET", "", "x", "a", "1"]).to_string().starts_with("-ERR the key is empty"));
    check(&mut client, &[("EXISTS a", ":0")]);
}

#[test]
fn a_write_beyond_a_limit_names_it_and_changes_nothing() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    let too_long = "x".repeat((16 << 20) + 1);
    client.send(
        [request(&["MULTI"]), request(&["RPUSH", "l", "a"]), request(&["RPUSH", "l", &too_long])].concat(),
    );
    (0..3).for_each(|_| assert!(!client.next().is_error()));
    assert!(client.say("EXEC").to_string().ends_with("len=16777217 max=16777216 setting=--max-value-size"));
    client.send(request(&["SADD", "s", &too_long[..1 << 20]]));
    assert_eq!(client.next().int(), 1);
    assert!(
        client
            .say("SRANDMEMBER s -9000000000000000000")
            .to_string()
            .starts_with("-ERR the reply would be too long")
    );
    check(&mut client, &[("EXISTS l", ":0")]);
}

#[test]
fn what_is_watched_is_forgotten_by_exec_discard_and_unwatch() {
    let server = Local::in_memory();
    let (mut one, mut other) = (server.connect(), server.connect());
    for forget in [&["UNWATCH"][..], &["MULTI", "DISCARD"], &["MULTI", "EXEC"]] {
        one.say("WATCH k");
        forget.iter().for_each(|line| assert!(!one.say(line).is_error()));
        other.say("SET k 1");
        check(&mut one, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", "[:2]")]);
    }
    // Reads do not count as changes, and neither do changes of the same key in another database.
    one.say("WATCH k");
    check(&mut other, &[("GET k", "\"2\""), ("SELECT 1", "+OK"), ("SET k 9", "+OK")]);
    check(&mut one, &[("MULTI", "+OK"), ("INCR k", "+QUEUED"), ("EXEC", "[:3]")]);
}

#[test]
fn in_the_third_protocol_an_aborted_exec_is_null() {
    let server = Local::in_memory();
    let (mut one, mut other) = (Client::connect3(server.address), server.connect());
    one.say("WATCH k");
    other.say("SET k 1");
    check(
        &mut one,
        &[
            ("MULTI", "+OK"),
            ("CONFIG GET databases", "+QUEUED"),
            ("EXEC", "nil"),
            ("MULTI", "+OK"),
            ("GET none", "+QUEUED"),
            ("PING", "+QUEUED"),
            ("EXEC", "[nil, +PONG]"),
        ],
    );
}

#[test]
fn select_within_a_transaction_selects_for_what_follows() {
    let server = Local::in_memory();
    check(
        &mut server.connect(),
        &[
            ("MULTI", "+OK"),
            ("SET k zero", "+QUEUED"),
            ("SELECT 3", "+QUEUED"),
            ("SET k three", "+QUEUED"),
            ("EXEC", "[+OK, +OK, +OK]"),
            ("GET k", "\"three\""),
            ("SELECT 0", "+OK"),
            ("GET k", "\"zero\""),
        ],
    );
}

#[test]
fn counters_that_many_change_in_transactions_lose_nothing() {
    let server = Local::in_memory();
    let (address, rounds) = (server.address, 100);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(move || {
                let mut client = Client::connect(address);
                for _ in 0..rounds {
                    client.send(
                        [request(&["MULTI"]), request(&["INCR", "a"]), request(&["INCR", "b"])].concat(),
                    );
                    (0..3).for_each(|_| assert!(!client.next().is_error()));
                    let both = client.say("EXEC");
                    assert_eq!(both.items()[0], both.items()[1], "a client saw half a transaction");
                }
            });
        }
    });
    assert_eq!(server.connect().say("MGET a b").to_string(), "[\"400\", \"400\"]");
}

/// A log that is cut at any byte, as by a power cut, has all of a transaction or nothing of it. The full size tries
/// every byte.
#[test]
fn at_sampled_cuts_of_the_log_a_transaction_is_there_whole_or_not_at_all() {
    cut_transaction("DEL before");
}

/// Regression: the flush was a frame of its own, so a crash could leave an empty database.
#[test]
fn at_sampled_cuts_of_the_log_a_flush_is_there_only_with_the_writes_of_its_transaction() {
    ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1"].into_iter().for_each(cut_transaction);
}

/// Cuts the log within a transaction that removes the key `before` with this command, and then writes five keys.
fn cut_transaction(removal: &str) {
    let mut server = Node::start(&["--compress", "none"]);
    let mut client = server.connect();
    client.say("SET before 1");
    let begin = written(&server.data_dir);
    client.say("MULTI");
    client.say(removal);
    for n in 0..5 {
        client.say(&format!("SET key-{n} value-{n}"));
    }
    assert_eq!(client.say("EXEC").items().len(), 6);
    server.kill();
    let dir = &server.data_dir;
    let end = written(dir);
    assert!(begin < end, "{begin} {end}");
    let (mut whole, mut none) = (0, 0);
    let mut copy = server.site.node("copy", &[]);
    for cut in (begin..end).step_by(sized((end - begin).div_ceil(16), 1)).chain([end]) {
        copy_tree(dir, &copy.data_dir);
        truncate_log(&copy.data_dir, cut);
        copy.serve();
        let mut client = copy.connect();
        let there = client.say("EXISTS key-0 key-1 key-2 key-3 key-4").int();
        let before = client.say("EXISTS before").int();
        match (there, before) {
            (5, 0) => whole += 1,
            (0, 1) => none += 1,
            other => panic!("{removal}: cut at {cut} of {begin}..{end}: {other:?}"),
        }
        copy.kill();
        copy.lose_disk();
    }
    assert!(whole >= 1 && none >= 1, "{whole} {none}");
}

/// The one log file that has frames, by its name the oldest.
fn log_of(dir: &Path) -> std::path::PathBuf {
    let mut logs: Vec<_> =
        fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path()).collect();
    logs.retain(|path| path.extension().is_some_and(|ending| ending == "wal"));
    logs.sort();
    logs.swap_remove(0)
}

/// The offset of the zeros after the frames.
fn written(dir: &Path) -> usize {
    fs::read(log_of(dir)).unwrap().iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

fn truncate_log(dir: &Path, len: usize) {
    let path = log_of(dir);
    let whole = fs::metadata(&path).unwrap().len();
    // A lost write leaves the zeros that were there before.
    damage::truncate(&path, len as u64);
    damage::truncate(&path, whole);
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}
