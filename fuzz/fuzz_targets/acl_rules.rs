//! ACL rules: a refused `ACL SETUSER` creates no user, and the line of `ACL LIST` for an accepted one reads back as the same user.
//!
//! Each line of the input is one argument. One server in this process serves all inputs.
#![no_main]

use std::cell::RefCell;

use emberkeep_client::internal::{Connection, resp::Value};
use emberkeep_fuzz::server::{connect, serve};
use libfuzzer_sys::fuzz_target;

thread_local! {
    static CLIENT: RefCell<Connection> = RefCell::new(connect(serve()));
}

fuzz_target!(init: check_server(), |data: &[u8]| {
    let Ok((rules, user)) = define(data.split(|byte| *byte == b'\n')) else { return };
    // An ACL file is split in this way.
    let again = define(rules.split_ascii_whitespace().map(str::as_bytes));
    assert_eq!(again, Ok((rules, user)));
});

/// Checks that the server accepts a user. A server that refuses every user would pass all other checks.
fn check_server() {
    define(std::iter::empty()).expect("this server can have users");
}

/// Creates a user, and deletes it again. Returns its rules in `ACL LIST` and the reply of `ACL GETUSER`, or the refusal.
fn define<'r>(rules: impl Iterator<Item = &'r [u8]>) -> Result<(String, Value), Value> {
    let reply = ask(&Vec::from_iter([&b"ACL"[..], b"SETUSER", b"u"].into_iter().chain(rules)));
    let user = ask(&[b"ACL", b"GETUSER", b"u"]);
    if reply.is_error() {
        assert!(matches!(user, Value::Nil | Value::NilArray), "{reply} has left {user}");
        return Err(reply);
    }
    let Value::Array(lines) = ask(&[b"ACL", b"LIST"]) else { panic!("no list of users") };
    let rules = lines
        .iter()
        .find_map(|line| if let Value::Bulk(line) = line { line.strip_prefix(b"user u ") } else { None });
    assert_eq!(ask(&[b"ACL", b"DELUSER", b"u"]), Value::Int(1));
    Ok((String::from_utf8(rules.expect("it is listed").to_vec()).expect("an ACL file is UTF-8"), user))
}

fn ask(words: &[&[u8]]) -> Value {
    CLIENT.with_borrow_mut(|client| client.command(words)).expect("it answers")
}
