//! `--redeliver`: an element comes back if its reply may be lost, and only then.

#![expect(clippy::disallowed_methods, reason = "a reply counts as delivered after a real second")]

use std::time::Instant;

use super::answers::check;
use crate::support::{
    Node,
    wait::eventually,
    wire::{ValueExt, request},
};

#[test]
fn a_kill_redelivers_only_pops_that_no_later_request_confirmed() {
    let mut server = Node::start(&["--redeliver", "q,jobs"]);
    let [mut done, mut left, mut right, mut other] = [(); 4].map(|()| server.connect());
    check(
        &mut done,
        &[("RPUSH q a b c d e", ":5"), ("RPUSH other x y", ":2"), ("LPOP q", "\"a\""), ("DBSIZE", ":2")],
    );
    let begun = Instant::now();
    check(&mut left, &[("LPOP q 2", "[\"b\", \"c\"]")]);
    check(&mut right, &[("BRPOP q 0", "[\"q\", \"e\"]")]);
    check(&mut other, &[("LPOP other", "\"x\"")]);
    server.kill();
    // After a second an element counts as delivered.
    let wanted = if begun.elapsed().as_secs() == 0 { r#"["b", "c", "d", "e"]"# } else { r#""d""# };
    server.restart();
    let mut client = server.connect();
    eventually(|| client.say("LRANGE q 0 -1").to_string().contains(wanted));
    check(&mut client, &[("LRANGE other 0 -1", "[\"y\"]"), ("LPOS q a", "nil")]);
}

#[test]
fn a_connection_that_ends_without_another_request_gives_its_element_back() {
    let server = Node::start(&["--memory-only", "--redeliver", "q"]);
    let (mut client, mut reader, mut leaver) = (server.connect(), server.connect(), server.connect());
    client.say("RPUSH q read unread");
    check(&mut reader, &[("BLPOP q 0", "[\"q\", \"read\"]"), ("QUIT", "+OK")]);
    leaver.send(
        [request(&["BLPOP", "q", "0"]), request(&["SET", "q", "in the way"]), request(&["QUIT"])].concat(),
    );
    assert!(leaver.read_all().contains("unread"));
    check(&mut client, &[("GETDEL q", "\"in the way\"")]);
    eventually(|| client.say("LLEN q").int() > 0);
    check(&mut client, &[("LRANGE q 0 -1", "[\"unread\"]")]);
}

#[test]
fn a_full_cache_still_pops() {
    let server =
        Node::start(&["--memory-only", "--redeliver", "q", "--eviction", "noeviction", "--max-items", "2"]);
    check(
        &mut server.connect(),
        &[("RPUSH q a b", ":2"), ("SET k v", "+OK"), ("LPOP q", "\"a\""), ("LLEN q", ":1")],
    );
}
