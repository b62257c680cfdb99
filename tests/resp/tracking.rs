//! Client-side caching.

use std::net::SocketAddr;

use super::fixture::{Local, check};
use crate::support::{
    Node,
    wire::{Client, ValueExt},
};

/// The invalidations that have arrived.
fn invalidated(reader: &mut Client) -> Vec<String> {
    let mut all = Vec::new();
    // Pending invalidations follow the reply to the first command.
    for _ in 0..2 {
        let mut reply = reader.say("PING");
        while reply.to_string() != "+PONG" {
            all.push(reply.items()[1].to_string().replace(['"', '[', ']'], ""));
            reply = reader.next();
        }
    }
    all
}

fn tracking(address: SocketAddr, options: &str) -> Client {
    let mut reader = Client::connect3(address);
    check(&mut reader, &[(&format!("CLIENT TRACKING ON {options}"), "+OK")]);
    reader
}

#[test]
fn a_key_that_was_read_is_invalidated_once_whatever_changes_it() {
    let server = Node::start(&["--memory-only"]);
    let (mut reader, mut writer) = (tracking(server.resp, ""), server.connect());
    for line in
        ["MGET a http", "HGET h f", "EVAL_RO return(redis.call('get','s')) 0", "MULTI", "EXISTS m", "EXEC"]
    {
        reader.say(line);
    }
    for line in ["SET a 1", "SET a 2", "SET unread 1", "HSET h f v", "SET s 1", "SET m 1"] {
        writer.say(line);
    }
    assert_eq!(server.put("http", b"v").status, 201);
    assert_eq!(invalidated(&mut reader), ["a", "h", "s", "m", "http"]);

    reader.say("GET a");
    writer.say("FLUSHALL");
    assert_eq!(invalidated(&mut reader), ["nil"]);
    writer.say("SET a 1 PX 300");
    if reader.say("GET a").to_string() != "nil" {
        assert_eq!(reader.next().to_string(), r#">["invalidate", ["a"]]"#);
    }
    check(&mut reader, &[("GET a", "nil"), ("CLIENT TRACKING OFF", "+OK")]);
    assert_eq!(server.info("tracking_total_keys"), "0");
}

#[test]
fn each_mode_chooses_its_keys() {
    let server = Local::in_memory();
    let [mut opt_in, mut opt_out, mut broadcast] =
        ["OPTIN", "OPTOUT", "BCAST PREFIX a PREFIX own NOLOOP"].map(|mode| tracking(server.address, mode));
    for (reader, word) in [(&mut opt_in, "YES"), (&mut opt_out, "NO")] {
        for line in [&format!("CLIENT CACHING {word}"), "MULTI", "TTL a", "GET b", "EXEC", "GET c"] {
            assert!(!reader.say(line).is_error(), "{line}");
        }
    }
    broadcast.say("SET own 1");
    for key in ["a", "b", "c", "a"] {
        server.connect().say(&format!("SET {key} 1"));
    }
    assert_eq!(invalidated(&mut opt_in), ["a", "b"]);
    assert_eq!(invalidated(&mut opt_out), ["c"]);
    assert_eq!(invalidated(&mut broadcast), ["a", "a"]);
    assert!(broadcast.say("CLIENT TRACKING ON BCAST PREFIX ab").text().contains("overlaps"));
    assert!(opt_in.say("CLIENT TRACKING ON BCAST").text().contains("can't switch BCAST"));
    assert!(opt_in.say("CLIENT CACHING NO").is_error());
}

#[test]
fn invalidations_are_redirected_to_a_subscriber_until_that_is_gone() {
    let server = Local::in_memory();
    let (mut listener, mut writer) = (server.connect(), server.connect());
    let id = listener.say("CLIENT ID").int();
    listener.say("SUBSCRIBE __redis__:invalidate");
    let mut reader = tracking(server.address, &format!("REDIRECT {id}"));
    reader.say("MGET a b");
    writer.say("SET a 1");
    assert_eq!(listener.next().to_string(), r#"["message", "__redis__:invalidate", ["a"]]"#);
    listener.say("UNSUBSCRIBE");
    writer.say("SET b 1");
    assert_eq!(reader.next().to_string(), format!(r#">["tracking-redir-broken", :{id}]"#));
    assert!(reader.say("CLIENT TRACKINGINFO").to_string().contains("broken_redirect"));
}

#[test]
fn the_reads_of_a_transaction_are_tracked_whatever_else_it_does() {
    let server = Local::in_memory();
    let [mut no_loop, mut opt_in, mut broadcast] =
        ["NOLOOP", "OPTIN", "BCAST PREFIX other"].map(|mode| tracking(server.address, mode));
    for (reader, first) in [(&mut no_loop, "SET k 1"), (&mut opt_in, "CLIENT CACHING YES")] {
        ["MULTI", first, "GET k", "EXEC"]
            .into_iter()
            .for_each(|line| assert!(!reader.say(line).is_error(), "{line}"));
    }
    check(&mut server.connect(), &[("MSET k 2 j 2", "+OK")]);
    assert_eq!([invalidated(&mut no_loop), invalidated(&mut opt_in)], [["k"], ["k"]]);
    check(&mut server.connect(), &[("FLUSHDB", "+OK")]);
    assert_eq!(invalidated(&mut broadcast), ["nil"]);
    broadcast.say("MULTI");
    assert!(broadcast.say("CLIENT TRACKING ON BCAST").is_error());
}
