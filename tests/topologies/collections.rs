//! The collections among the contents: a small one of each type, and a large one that takes several parts.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use emberkeep_client::internal::resp::Value;

use super::{contents, deployment::is_primary};
use crate::support::{Cluster, client::Connection, size::sized, wait::wait_for};

/// Deadlines of fields are multiples of this, so that a small shift of a clock can be rounded away.
const STEP_MS: i64 = 100_000;
const END: i64 = 4_102_444_800_000;
/// The commands that run on a stream after its entries were added.
const GROUPS: &str = "XDEL KEY 1-1 | XGROUP CREATE KEY g 0 | XGROUP CREATE KEY late $ | XREADGROUP GROUP g a COUNT 5 STREAMS KEY >
    | XACK KEY g 2-1 | XCLAIM KEY g b 0 4-1 | XGROUP CREATECONSUMER KEY g idle";

fn ask(connection: &mut Connection, words: &[impl AsRef<[u8]>]) -> Value {
    connection.command(words).unwrap()
}

/// Writes the collections into the selected database, and returns their keys. `timed`: some fields get deadlines.
pub fn fill(connection: &mut Connection, timed: bool) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    // At either size a large one exceeds a page of 1,000 elements, and a part of 512 KiB.
    for (size, len, padding) in [("small", 9, 0), sized(("large", 1050, 350), ("large", 1200, 500))] {
        // Numbers of all widths have encodings of their own.
        let name = |n: usize| match n % 3 {
            0 if padding == 0 => (-77_i64).pow(n as u32 + 1).to_string().into_bytes(),
            _ => [format!("{n}\r\n{}", "x".repeat(padding * 3 / 2)).as_bytes(), b"\xff"].concat(),
        };
        let score =
            |n: usize| if n == 1 { "-inf".into() } else { format!("{:?}", 0.1 * n as f64).into_bytes() };
        for command in ["RPUSH", "SADD", "ZADD", "HSET"] {
            let key = format!("{size}:{command}").into_bytes();
            let elements = (0..len).flat_map(|n| match command {
                "ZADD" => vec![score(n), name(n)],
                "HSET" => vec![name(n), n.to_string().into_bytes()],
                _ => vec![name(n)],
            });
            let words: Vec<_> = [command.into(), key.clone()].into_iter().chain(elements).collect();
            assert_eq!(ask(connection, &words), Value::Int(len as i64), "{command}");
            for n in [2, len - 1].into_iter().filter(|_| timed && command == "HSET") {
                let at = (END + n as i64 * STEP_MS).to_string();
                let reply =
                    ask(connection, &[&b"HPEXPIREAT"[..], &key, at.as_bytes(), b"FIELDS", b"1", &name(n)]);
                assert_eq!(reply, Value::Array(vec![Value::Int(1)]));
            }
            if command == "SADD" {
                assert_eq!(
                    ask(connection, &[b"PEXPIREAT", &key[..], END.to_string().as_bytes()]),
                    Value::Int(1)
                );
            }
            keys.push(key);
        }
        let key = format!("{size}:XADD");
        let add = |n: usize| {
            vec!["XADD".into(), key.clone().into(), format!("{}-1", n + 1).into(), "f".into(), name(n)]
        };
        assert!(!contents::pipeline(connection, (0..len).map(add)).iter().any(Value::is_error));
        for line in GROUPS.replace("KEY", &key).split('|') {
            let reply = ask(connection, &Vec::from_iter(line.split_whitespace()));
            assert!(!matches!(reply, Value::Error(_)), "{line}: {reply}");
        }
        keys.push(key.into_bytes());
    }
    keys
}

/// The checksum of the type and the elements of a collection, the same on every product.
pub fn checksum(connection: &mut Connection, key: &[u8]) -> u32 {
    let Value::Simple(kind) = ask(connection, &[b"TYPE", key]) else { panic!("{}", key.escape_ascii()) };
    let mut all = |words: &[&[u8]]| match ask(connection, words) {
        Value::Array(all) => all,
        other => panic!("{}: {other}", key.escape_ascii()),
    };
    let bytes = |word: &Value| if let Value::Bulk(bytes) = word { bytes.clone() } else { panic!("{word}") };
    let words: Vec<Vec<u8>> = match &*kind {
        "list" => all(&[b"LRANGE", key, b"0", b"-1"]).iter().map(bytes).collect(),
        "set" => {
            let mut members: Vec<_> = all(&[b"SMEMBERS", key]).iter().map(bytes).collect();
            members.sort();
            members
        }
        "zset" => {
            let score =
                |word| String::from_utf8(bytes(word)).unwrap().parse::<f64>().unwrap().to_le_bytes().into();
            let words = all(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]);
            words.chunks(2).flat_map(|pair| [bytes(&pair[0]), score(&pair[1])]).collect()
        }
        "hash" => {
            let words = all(&[b"HGETALL", key]);
            let fields: BTreeMap<_, _> =
                words.chunks(2).map(|pair| (bytes(&pair[0]), bytes(&pair[1]))).collect();
            let count = fields.len().to_string();
            let head = [&b"HPEXPIRETIME"[..], key, b"FIELDS", count.as_bytes()];
            let ends = all(&head.into_iter().chain(fields.keys().map(Vec::as_slice)).collect::<Vec<_>>());
            let rounded =
                |end| if let Value::Int(at) = end { (at + STEP_MS / 2) / STEP_MS } else { panic!("{end}") };
            let field = |((name, value), end)| [name, value, rounded(end).to_le_bytes().into()];
            fields.into_iter().zip(ends).flat_map(field).collect()
        }
        "stream" => {
            let mut parts = all(&[b"XRANGE", key, b"-", b"+"]);
            for group in all(&[b"XINFO", b"GROUPS", key]) {
                let Value::Array(group) = group else { panic!("{group}") };
                for row in all(&[b"XPENDING", key, &bytes(&group[1]), b"-", b"+", b"1000"]) {
                    let Value::Array(mut row) = row else { panic!("{row}") };
                    // The idle time.
                    row.remove(2);
                    parts.extend(row);
                }
                // The name, the numbers of consumers and of pending entries, and the position.
                parts.extend_from_slice(&group[..8]);
            }
            parts.into_iter().flat_map(words_of).collect()
        }
        other => panic!("{} is a {other}", key.escape_ascii()),
    };
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(kind.as_bytes());
    for word in words {
        hasher.update(&word.len().to_le_bytes());
        hasher.update(&word);
    }
    hasher.finalize()
}

/// A nested reply as a list of words. Printing it would escape each byte, which is slow.
fn words_of(reply: Value) -> Vec<Vec<u8>> {
    match reply {
        Value::Bulk(bytes) => vec![bytes],
        Value::Array(items) => [format!("*{}", items.len()).into_bytes()]
            .into_iter()
            .chain(items.into_iter().flat_map(words_of))
            .collect(),
        other => vec![other.to_string().into()],
    }
}

/// The longest time that one of several writes takes to reach both followers of this primary.
fn round_trip_to_all(primary: &mut Connection) -> Duration {
    let round_trip = |write: &[&str]| {
        let begun = Instant::now();
        assert!(!ask(primary, write).is_error());
        assert_eq!(ask(primary, &["WAIT", "2", "0"]), Value::Int(2));
        begun.elapsed()
    };
    [&["SET", "probe", "1"][..], &["DEL", "probe"]].repeat(5).into_iter().map(round_trip).max().unwrap()
}

#[test]
fn collections_and_the_position_of_a_group_survive_a_failover() {
    let mut nodes = Cluster::set(&[]);
    let first = nodes.iter_mut().find(|node| is_primary(node)).unwrap();
    let filled = contents::add_collections(&mut first.connect(), true);
    let delay = round_trip_to_all(&mut first.connect());
    first.kill();
    let next = wait_for("a primary", || {
        nodes.iter().find(|node| node.is_running() && is_primary(node)).ok_or("none")
    });
    next.wait_ready();
    // The new primary continues the time of the old one, which it has heard with the delay of a message.
    let found = contents::without_drift(contents::read([next.connect()]), &filled, delay);
    contents::compare("after a failover", found, &filled);
    let mut connection = next.connect();
    connection.say("SELECT 7");
    let read = connection.say("XREADGROUP GROUP g a COUNT 1 STREAMS small:XADD >");
    assert!(read.to_string().contains(r#""7-1""#), "{read}");
}
