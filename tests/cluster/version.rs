//! Nodes of two releases in one set: a rolling upgrade, and the way back.
//!
//! The next release does not exist yet. So each node is reached through a relay that makes its traffic look like that of the
//! next release: it offers a newer protocol beside today's, adds fields to requests and answers, and sends requests that no
//! node knows today.

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
};

use serde_json::{Value, json};

use crate::support::{Book, Cluster, Node, Site};

pub(super) const NOW: &str = "upgrade: emberkeep-set/1";
const NEXT: &str = "upgrade: emberkeep-set/2, emberkeep-set/1";
/// The layout of `replica_set::message`.
const HEAD_LEN: usize = 13;
const MESSAGE: u8 = 1;
const MESSAGE_WITH_TIME: u8 = 2;
/// A request that only the next release knows, and its number on the connection.
pub(super) const UNKNOWN: (u8, u64) = (99, u64::MAX);
const REFUSED: u8 = 1;

/// What a relay has done.
#[derive(Default)]
struct Next {
    /// Nodes behave like the next release. Otherwise the relay changes nothing.
    speaks: AtomicBool,
    changed: AtomicU64,
    refused: AtomicU64,
}

/// Relays connections to `port`, and returns where it listens.
fn relay(port: u16, next: &Arc<Next>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().port();
    let next = next.clone();
    thread::spawn(move || {
        for client in listener.incoming() {
            let (client, next) = (client.unwrap(), next.clone());
            thread::spawn(move || {
                let Ok(node) = TcpStream::connect(("127.0.0.1", port)) else { return };
                // It ends with an error when one side is gone.
                relay_one(client, node, &next).ok();
            });
        }
    });
    own
}

fn relay_one(mut client: TcpStream, mut node: TcpStream, next: &Arc<Next>) -> io::Result<()> {
    [&client, &node].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
    let mut head = read_head(&mut client)?;
    let speaks = next.speaks.load(SeqCst) && head.contains(NOW);
    if speaks {
        head = head.replace(NOW, NEXT);
    }
    node.write_all(head.as_bytes())?;
    let (mut answers, mut back) = (node.try_clone()?, client.try_clone()?);
    if !speaks {
        thread::spawn(move || {
            io::copy(&mut answers, &mut back).ok();
            back.shutdown(std::net::Shutdown::Both).ok();
        });
        io::copy(&mut client, &mut node)?;
        return node.shutdown(std::net::Shutdown::Both);
    }
    let head = read_head(&mut answers)?;
    assert!(!head.starts_with("HTTP/1.1 101") || head.contains("emberkeep-set/1"), "{head}");
    back.write_all(head.as_bytes())?;
    let counts = next.clone();
    thread::spawn(move || {
        while let Ok((tag, number, body)) = read_message(&mut answers) {
            if number == UNKNOWN.1 {
                assert_eq!(tag, REFUSED, "{}", body.escape_ascii());
                counts.refused.fetch_add(1, SeqCst);
            } else if write_message(&mut back, tag, number, &with_field(&body, 0, &counts)).is_err() {
                break;
            }
        }
        back.shutdown(std::net::Shutdown::Both).ok();
    });
    write_message(&mut node, UNKNOWN.0, UNKNOWN.1, b"what is this?")?;
    loop {
        let (kind, number, body) = read_message(&mut client)?;
        let body = match kind {
            MESSAGE => with_field(&body, 0, next),
            MESSAGE_WITH_TIME => with_field(&body, 8, next),
            _ => body,
        };
        write_message(&mut node, kind, number, &body)?;
    }
}

pub(super) fn read_head(from: &mut TcpStream) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    Ok(String::from_utf8(head).unwrap())
}

pub(super) fn read_message(from: &mut TcpStream) -> io::Result<(u8, u64, Vec<u8>)> {
    let mut head = [0; HEAD_LEN];
    from.read_exact(&mut head)?;
    let mut body = vec![0; u32::from_le_bytes(head[..4].try_into().unwrap()) as usize];
    from.read_exact(&mut body)?;
    Ok((head[4], u64::from_le_bytes(head[5..].try_into().unwrap()), body))
}

pub(super) fn write_message(to: &mut TcpStream, tag: u8, number: u64, body: &[u8]) -> io::Result<()> {
    let mut bytes = (body.len() as u32).to_le_bytes().to_vec();
    bytes.push(tag);
    bytes.extend(number.to_le_bytes());
    bytes.extend(body);
    to.write_all(&bytes)
}

/// Adds a field to the JSON of a message that begins at `at` (`replica_set::raft::message`).
fn with_field(body: &[u8], at: usize, next: &Next) -> Vec<u8> {
    let json = || {
        let len = u32::from_le_bytes(body.get(at..at + 4)?.try_into().ok()?) as usize;
        let rest = &body[at + 4..];
        Some((serde_json::from_slice::<Value>(rest.get(..len)?).ok()?, &rest[len..]))
    };
    let Some((mut json, frames)) = json() else { return body.to_vec() };
    let message = if json.is_array() { &mut json[1] } else { &mut json };
    let Some(fields) =
        message.as_object_mut().and_then(|kinds| kinds.values_mut().next()).and_then(Value::as_object_mut)
    else {
        return body.to_vec();
    };
    fields.insert("of_the_next_release".to_owned(), json!({ "yes": [1, 2] }));
    next.changed.fetch_add(1, SeqCst);
    let json = json.to_string().into_bytes();
    [&body[..at], &(json.len() as u32).to_le_bytes(), &json, frames].concat()
}

#[test]
fn nodes_work_with_those_of_the_next_release_and_after_the_way_back() {
    let next = Arc::new(Next::default());
    next.speaks.store(true, SeqCst);
    let mut set = Cluster::plan(&Site::new(), &[3], &[]);
    let relays =
        Vec::from_iter(set.iter().map(|node| format!("localhost:{}", relay(node.http.port(), &next))));
    set.iter_mut().for_each(|node| node.peers = relays.clone());
    set.iter_mut().for_each(Node::spawn);
    let mut written = Book::default();
    for round in 0..3 {
        // Upgraded, back, and upgraded again: one node after the other, the primary last.
        let primary = set.primary();
        for node in [primary + 1, primary + 2, primary] {
            written.fill(set[set.primary()].at, [(format!("{round}{node}"), [round; 100])]);
            set[node % 3].stop();
            set[node % 3].spawn();
            set.primary();
        }
        set.expect(&written);
        next.speaks.fetch_not(SeqCst);
    }
    assert!(next.changed.load(SeqCst) > 100 && next.refused.load(SeqCst) > 3);
}
