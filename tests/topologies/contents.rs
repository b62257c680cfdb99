//! Fills servers and reads them back over the Redis protocol, without the tools under test.

use std::{collections::BTreeMap, time::Duration};

use emberkeep_client::internal::resp::{Value, write_command};

use super::collections;
use crate::support::{book::noise, client::Connection, wire::Client, writer::value_of};

/// The checksum of the value and the expiry (-1: none), by database and key.
pub type Contents = BTreeMap<(u32, Vec<u8>), (u32, i64)>;

const DATABASES: [u32; 3] = [0, 7, 15];
const END: i64 = 4_102_444_800_123;
/// Half the distance between two expiries.
const DRIFT_MS: i64 = 10_000;
/// Each conversion of an expiry between two clocks rounds it by up to 2 ms.
const ROUNDING_MS: u64 = 10;
const PIPELINE: usize = 200;
/// The length of the values that make up most of the bytes.
pub const BULK_LEN: usize = 8000;
/// The length of the values that a client writes while the tools run. The keys begin with `live:`.
pub const LIVE_LEN: usize = 10;

pub fn pipeline(connection: &mut Connection, commands: impl IntoIterator<Item = Vec<Vec<u8>>>) -> Vec<Value> {
    let (mut request, mut count) = (Vec::new(), 0);
    for words in commands {
        write_command(&mut request, &words);
        count += 1;
    }
    connection.send(&request).unwrap();
    (0..count).map(|_| connection.value().unwrap()).collect()
}

/// Writes small strings of every kind, and `bulk` incompressible values of [`BULK_LEN`].
pub fn fill(connection: &mut Connection, bulk: usize) -> Contents {
    // Larger than the window of a compressor.
    let noise = noise(7, bulk.min(4000) * BULK_LEN);
    let mut contents = Contents::new();
    for db in DATABASES {
        connection.command(&["SELECT", &db.to_string()]).unwrap();
        let odd = [(&b"\xff\0\r\n"[..], &b"\0\xfe\r\n\"\\"[..]), (b"empty", b""), (b"number", b"-123456")];
        let small = (0..300).map(|n| (format!("key:{n}").into_bytes(), format!("{db} {n}").into_bytes()));
        let large = (0..if db == 0 { bulk } else { 0 }).map(|n| {
            let value = noise.chunks(BULK_LEN).nth(n % 4000).unwrap();
            (format!("bulk:{n}").into_bytes(), [&n.to_le_bytes(), &value[8..]].concat())
        });
        let entries =
            odd.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())).chain(small).chain(large);
        let mut commands = entries.enumerate().map(|(n, (key, value))| {
            let expires = (n % 3 == 0).then_some(END + n as i64 * 2 * DRIFT_MS);
            contents.insert((db, key.clone()), (crc32fast::hash(&value), expires.unwrap_or(-1)));
            let lifetime = expires.into_iter().flat_map(|at| [b"PXAT".to_vec(), at.to_string().into_bytes()]);
            [b"SET".to_vec(), key, value].into_iter().chain(lifetime).collect()
        });
        while let replies = pipeline(connection, commands.by_ref().take(PIPELINE))
            && !replies.is_empty()
        {
            assert!(replies.iter().all(|reply| reply.to_string() == "+OK"), "{replies:?}");
        }
    }
    contents
}

/// Writes small and large collections of each type. `timed`: some fields get deadlines.
pub fn add_collections(connection: &mut Connection, timed: bool) -> Contents {
    let db = DATABASES[1];
    connection.command(&["SELECT", &db.to_string()]).unwrap();
    let keys = collections::fill(connection, timed);
    let entry = |key: Vec<u8>| {
        let Value::Int(expires) = connection.command(&[b"PEXPIRETIME", &key[..]]).unwrap() else { panic!() };
        let checksum = collections::checksum(connection, &key);
        ((db, key), (checksum, expires))
    };
    keys.into_iter().map(entry).collect()
}

/// All keys of these primaries. No key may be on two of them.
pub fn read(primaries: impl IntoIterator<Item = Client>) -> Contents {
    let mut contents = Contents::new();
    for mut connection in primaries {
        for db in 0..16 {
            connection.command(&["SELECT", &db.to_string()]).unwrap();
            for keys in keys(&mut connection).chunks(PIPELINE) {
                let both = |key: &Vec<u8>| ["GET", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone()]);
                for (key, replies) in
                    keys.iter().zip(pipeline(&mut connection, keys.iter().flat_map(both)).chunks(2))
                {
                    let found = match replies {
                        [Value::Bulk(value), Value::Int(expires)] => (crc32fast::hash(value), *expires),
                        [Value::Error(why), Value::Int(expires)] if why.starts_with("WRONGTYPE") => {
                            (collections::checksum(&mut connection, key), *expires)
                        }
                        // A set deletes the keys of a slot some time after it has given the slot away.
                        [Value::Error(why), _] if why.starts_with("MOVED") => continue,
                        _ => panic!("{}: {replies:?}", key.escape_ascii()),
                    };
                    assert_eq!(contents.insert((db, key.clone()), found), None, "{}", key.escape_ascii());
                }
            }
        }
    }
    contents
}

fn keys(connection: &mut Connection) -> Vec<Vec<u8>> {
    let (mut keys, mut cursor) = (Vec::new(), b"0".to_vec());
    loop {
        let page = connection.command(&[b"SCAN", &cursor[..], b"COUNT", b"1000"]).unwrap();
        let Value::Array(page) = page else { panic!("{page}") };
        let [Value::Bulk(next), Value::Array(names)] = &page[..] else { panic!("{page:?}") };
        keys.extend(
            names
                .iter()
                .filter_map(|name| if let Value::Bulk(name) = name { Some(name.clone()) } else { None }),
        );
        cursor = next.clone();
        if cursor == b"0" {
            return keys;
        }
    }
}

/// The checksum and the expiry of a live key.
pub fn of_live(key: &[u8]) -> (u32, i64) {
    (crc32fast::hash(&value_of(key, LIVE_LEN)), -1)
}

/// Checks that `found` has the expected keys, and beside them only live keys.
#[track_caller]
pub fn compare(what: &str, mut found: Contents, expected: &Contents) {
    let expected = expected.iter().map(|(key, value)| (key.clone(), *value));
    let mut wrong: Vec<_> = expected.filter(|(key, value)| found.remove(key) != Some(*value)).collect();
    wrong.extend(
        found.into_iter().filter(|((_, key), value)| !key.starts_with(b"live:") || *value != of_live(key)),
    );
    let names: Vec<_> =
        wrong.iter().take(5).map(|((db, key), _)| format!("{db}/{}", key.escape_ascii())).collect();
    assert!(
        wrong.is_empty(),
        "{what}: {} keys are missing, different or unknown, such as {names:?}",
        wrong.len()
    );
}

/// Undoes small shifts of expiries. An import from a server copies the time that a key has left, and a node that follows another
/// one shows expiries by its own estimate of that clock. Either errs by at most the `delay` of its messages, which the caller measures.
pub fn without_drift(mut found: Contents, original: &Contents, delay: Duration) -> Contents {
    let limit = (delay.as_millis() as u64 + ROUNDING_MS).min(DRIFT_MS as u64);
    for (key, (_, expires)) in &mut found {
        if let Some((_, exact)) = original.get(key).filter(|(_, exact)| exact.abs_diff(*expires) < limit) {
            *expires = *exact;
        }
    }
    found
}
