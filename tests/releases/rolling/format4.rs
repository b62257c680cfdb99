//! The part of `together` that needs format version 4: protected keys under eviction, large values, and revoked credentials.

use std::io;

use super::deployment::PATIENCE;
use crate::support::{
    Endpoint, ReplyExt,
    book::noise,
    wait::{wait_for, wait_up_to},
    wire::{Value, ValueExt},
};

/// All keys that are read back.
const PREFIXES: &str = "bull:,collection-,large,load-,step-";
/// Both exceed the default limits.
const KEY_LEN: usize = 10_000;
const VALUE_LEN: usize = 20 << 20;
const PAGE_LEN: usize = 512 << 10;

/// Protects the keys, raises the limits of size, and gives each of two sets a memory limit that cached pages can reach.
pub fn turn_on(nodes: &[Endpoint], megabytes: u64) {
    for setting in [&format!("never-evict {PREFIXES}"), "max-value-size 64mb", "max-key-size 16kb"] {
        say(nodes, &format!("CONFIG SET {setting}"));
    }
    check_settings(nodes);
    nodes.chunks(3).for_each(|set| say(set, "CONFIG SET maxmemory-policy allkeys-lru"));
    limit_memory(nodes, megabytes * 2 / 3 + 100);
}

/// Gives each set this limit.
pub fn limit_memory(nodes: &[Endpoint], megabytes: u64) {
    nodes.chunks(3).for_each(|set| say(set, &format!("CONFIG SET maxmemory {megabytes}mb")));
}

pub fn check_settings(nodes: &[Endpoint]) {
    for node in nodes {
        wait_for("the settings of the cluster", || {
            let reply = node.say("CONFIG GET never-evict max-value-size max-key-size");
            [PREFIXES, "67108864", "16384"]
                .iter()
                .all(|value| reply.contains(value))
                .then_some(())
                .ok_or(reply)
        });
    }
}

/// Writes cached pages until every set has evicted some more.
pub fn evict(nodes: &[Endpoint], round: usize) {
    let evicted = |node: &Endpoint| node.info("evicted_keys").parse::<u64>().unwrap();
    let by_set = || Vec::from_iter(nodes.chunks(3).map(|set| set.iter().map(evicted).sum::<u64>()));
    let (before, mut pages) = (by_set(), 0..10_000);
    while by_set().iter().zip(&before).any(|(now, before)| now == before) {
        assert!(!pages.is_empty(), "a set evicts nothing");
        for page in pages.by_ref().take(16) {
            nodes[0].insist("PUT", &format!("/v1/keys/page-{round}-{page}"), &vec![1; PAGE_LEN]);
        }
    }
}

/// A user and an API key that are revoked during a fault.
pub struct Guest {
    name: String,
    key: String,
}

impl Guest {
    /// Returns when every node admits the guest.
    pub fn invite(nodes: &[Endpoint], round: usize) -> Guest {
        let name = format!("guest{round}");
        say(nodes, &format!("ACL SETUSER {name} on >{name}"));
        let request = format!(r#"{{"name":"{name}-key","role":"read"}}"#);
        let created = nodes[0].insist("POST", "/v1/api-keys", request.as_bytes()).json();
        let guest = Guest { name, key: created["key"].as_str().unwrap().to_owned() };
        for node in nodes {
            wait_for("the guest", || {
                (guest.logins(*node) == ["+OK"; 2]).then_some(()).ok_or("it is refused")
            });
        }
        guest
    }

    pub fn revoke(&self, nodes: &[Endpoint]) {
        say(nodes, &format!("ACL DELUSER {}", self.name));
        on_any(nodes, |node| {
            let reply = node
                .ask("DELETE", &format!("/v1/api-keys/{}-key", self.name), &[], b"")
                .map_err(|e| e.to_string())?;
            // An earlier attempt may have succeeded.
            if reply.status == 404 { Ok(reply) } else { reply.ok() }
        });
    }

    pub fn expect_refusals(&self, nodes: &[Endpoint]) {
        for node in nodes {
            let replies = self.logins(*node);
            assert!(
                replies.iter().all(|reply| reply.starts_with('-')),
                "{} on {}: {replies:?}",
                self.name,
                node.url()
            );
        }
    }

    fn logins(&self, node: Endpoint) -> [String; 2] {
        [format!("AUTH {0} {0}", self.name), format!("AUTH {}", self.key)].map(|line| {
            let words = Vec::from_iter(line.split(' '));
            wait_for("the reply to a login", || node.connect_with(None)?.command(&words)).to_string()
        })
    }
}

pub fn write_large(nodes: &[Endpoint], round: usize) {
    let (key, value) = large(round);
    on_any(nodes, |node| {
        // A short write finds the primary.
        run(node, &[b"PERSIST", &key])?;
        run(node, &[b"SET", &key, &value])
    });
}

/// Expects the value of this round on three nodes.
pub fn expect_large(nodes: &[Endpoint], round: usize) {
    let (key, value) = large(round);
    let value = Value::Bulk(value);
    let read = |node: &Endpoint| {
        let mut client = node.try_connect()?;
        client.command(&["READONLY"])?;
        client.command(&[b"GET", &key[..]])
    };
    // A connection closes if the primary returns to its zone meanwhile.
    wait_for("three copies of the large value", || {
        let replies: io::Result<Vec<_>> = nodes.iter().map(read).collect();
        match replies?.iter().filter(|reply| **reply == value).count() {
            3 => Ok(()),
            copies => Err(io::Error::other(format!("there are {copies}"))),
        }
    });
}

fn large(round: usize) -> (Vec<u8>, Vec<u8>) {
    (format!("{:-<KEY_LEN$}", "large").into(), noise(round as u64, VALUE_LEN))
}

fn say(nodes: &[Endpoint], line: &str) {
    on_any(nodes, |node| run(node, &Vec::from_iter(line.split(' ').map(str::as_bytes))));
}

fn run(node: Endpoint, words: &[&[u8]]) -> Result<(), String> {
    let reply = node.try_connect().and_then(|mut client| client.command(words)).map_err(|e| e.to_string())?;
    if reply.is_error() { Err(reply.text()) } else { Ok(()) }
}

/// Tries the nodes in turn.
fn on_any<T>(nodes: &[Endpoint], attempt: impl Fn(Endpoint) -> Result<T, String>) {
    let mut nodes = nodes.iter().cycle();
    wait_up_to(PATIENCE, "a node that accepts the request", || attempt(*nodes.next().unwrap()));
}
