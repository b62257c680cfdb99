//! Libraries are a part of the data set.

use emberkeep::internal::tool::crash_test::random::Random;

use crate::support::{
    Node,
    wire::{Value, ValueExt},
};

pub const COUNTER: &str = "#!lua name=counter
    redis.register_function('count', function(keys, args) return redis.call('incrby', keys[1], args[1]) end)
    redis.register_function{function_name = 'peek', flags = {'no-writes'}, callback = function(keys) return redis.call('get', keys[1]) end}";

#[test]
fn a_library_survives_a_flush_a_snapshot_and_a_kill() {
    let mut server = Node::start(&[]);
    let mut client = server.connect();
    assert_eq!(client.run(&["FUNCTION", "LOAD", COUNTER]).text(), "counter");
    client.say("FLUSHALL");
    for takes_snapshot in [false, true] {
        if takes_snapshot {
            assert_eq!(client.say("SAVE").text(), "OK");
        }
        server.restart();
        client = server.connect();
        assert_eq!(client.say("FCALL count 1 n 5").int(), if takes_snapshot { 10 } else { 5 });
    }
    client.say("FUNCTION DELETE counter");
    server.restart();
    assert_eq!(server.connect().say("FCALL_RO peek 1 n").text(), "ERR Function not found");
}

#[test]
fn a_change_that_is_refused_leaves_all_libraries() {
    let server = Node::start(&["--memory-only"]);
    let mut client = server.connect();
    client.run(&["FUNCTION", "LOAD", COUNTER]);
    let (before, Value::Bulk(dump)) = (client.say("FUNCTION LIST WITHCODE"), client.say("FUNCTION DUMP"))
    else {
        panic!()
    };
    let mut random = Random::new(1);
    let noise: String = (0..200_000).map(|_| char::from(random.within(48..112) as u8)).collect();
    for (code, error) in [
        (format!("{COUNTER} --{noise}"), "too long together"),
        (format!("{COUNTER} error"), "Error compiling"),
        (COUNTER.replace("name=counter", "name=other"), "Function count already exists"),
        ("#!lua name=counter\nwhile true do end".to_owned(), "timeout"),
        ("#!lua name=counter\nredis.call('set', 'k', 1)".to_owned(), "nonexistent global variable 'call'"),
    ] {
        let reply = client.run(&["FUNCTION", "LOAD", "REPLACE", &code]);
        assert!(reply.is_error() && reply.text().contains(error), "{reply}");
    }
    for len in 0..dump.len() {
        assert!(client.run(&[&b"FUNCTION"[..], b"RESTORE", &dump[..len], b"FLUSH"]).is_error());
    }
    assert_eq!(client.say("FUNCTION LIST WITHCODE"), before);
    client.say("FUNCTION FLUSH");
    assert_eq!(client.run(&[&b"FUNCTION"[..], b"RESTORE", &dump]).text(), "OK");
    assert_eq!(client.say("FUNCTION LIST WITHCODE"), before);
}
