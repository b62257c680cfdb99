//! The collections among the contents: a small one of each type, and a large one that takes several parts.

use std::collections::BTreeMap;

use emberkeep_client::resp::Value;

use crate::support::client::Connection;

/// Deadlines of fields are multiples of this, so that a small shift of a clock can be rounded away.
const STEP_MS: i64 = 100_000;
const END: i64 = 4_102_444_800_000;
const LARGE_LEN: usize = 1200;

fn ask(connection: &mut Connection, words: &[impl AsRef<[u8]>]) -> Value {
    connection.command(words).unwrap()
}

/// Writes them into the selected database, and returns their keys. `timed`: some fields get deadlines.
pub fn fill(connection: &mut Connection, timed: bool) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for (size, len, padding) in [("small", 9, 0), ("large", LARGE_LEN, 500)] {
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
