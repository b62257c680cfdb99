//! Known differences between the replies of this server and those of redis-server and Valkey.

use crate::support::wire::{Value, ValueExt};

type Rule = fn(&[Vec<u8>], &Value, &Value) -> bool;

/// Each has its reason. A rule is as narrow as possible: all other replies must be the same.
const KNOWN: &[(&str, Rule)] = &[
    ("the order of keys differs", |args, ours, theirs| {
        (named(args, "KEYS") || named(args, "SCAN") || named(args, "PUBSUB"))
            && sorted(ours) == sorted(theirs)
    }),
    ("the random key is another one", |args, ours, theirs| {
        named(args, "RANDOMKEY") && matches!((ours, theirs), (Value::Bulk(_), Value::Bulk(_)))
    }),
    ("the two commands are not sent in the same millisecond", |args, ours, theirs| {
        let is_time = ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"].iter().any(|name| named(args, name));
        is_time && near(ours, theirs)
    }),
    ("the same in a transaction", |args, ours, theirs| {
        named(args, "EXEC") && same_but_for_time(ours, theirs)
    }),
    ("LCS of long values would block other clients, so the limit is lower", |args, ours, _| {
        named(args, "LCS") && is_too_long_for_lcs(ours)
    }),
    ("redis-server counts an expired key until it is touched", |args, ours, theirs| {
        named(args, "DBSIZE")
            && matches!((ours, theirs), (Value::Int(ours), Value::Int(theirs)) if ours < theirs)
    }),
    ("redis-server shares small integers", |args, ours, theirs| {
        named(args, "OBJECT") && *ours == Value::Int(1) && *theirs == Value::Int(2_147_483_647)
    }),
    ("no deadline is later than the year 10889", |args, ours, theirs| {
        let is_time = ["TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"].iter().any(|name| named(args, name));
        is_time && is_latest(ours, theirs)
    }),
    ("7.2 distinguishes no keys from a wrong number of words; scripts have no keys here", |args, _, _| {
        named(args, "COMMAND") && args.get(1).is_some_and(|word| word == b"GETKEYS")
    }),
    ("there are no subcommands of CLUSTER, known or not", |args, ours, _| {
        named(args, "CLUSTER") && ours.to_string() == "-ERR This instance has cluster support disabled"
    }),
    ("a cursor is never negative", |args, ours, _| {
        named(args, "SCAN") && args[1].starts_with(b"-") && ours.to_string() == "-ERR invalid cursor"
    }),
    ("the pages of SCAN differ", |args, ours, theirs| {
        named(args, "SCAN") && args.len() == 2 && ours.is_array() && theirs.is_array()
    }),
    ("deadlines above the limit are the same", |args, ours, theirs| {
        let is_late = |number: &[u8]| number.len() >= 13 && number[0] != b'-';
        let compares = args.iter().any(|word| [&b"GT"[..], b"LT"].contains(&&*word.to_ascii_uppercase()));
        compares && is_late(&args[2]) && matches!((ours, theirs), (Value::Int(_), Value::Int(_)))
    }),
    ("keys that are empty are refused", |args, ours, _| {
        args.contains(&Vec::new()) && ours.to_string().starts_with("-ERR the key is empty")
    }),
    ("a string is stored as its bytes, and a long one may be compressed", |args, ours, theirs| {
        named(args, "OBJECT")
            && matches!(
                (&*ours.to_string(), &*theirs.to_string()),
                ("\"raw\"", "\"embstr\"" | "\"int\"") | ("\"zstd\"", "\"raw\"")
            )
    }),
    (
        "BITCOUNT follows Valkey 9: the end is optional and checked after the unit, and the range is checked even if the key is absent",
        |args, ours, theirs| {
            named(args, "BITCOUNT")
                && (args.len() > 2 && ours.is_error() && *theirs == Value::Int(0)
                    || args.len() == 3 && theirs.to_string() == "-ERR syntax error"
                    || args.len() == 5
                        && ours.to_string() == "-ERR syntax error"
                        && theirs.to_string().starts_with("-ERR value is not an integer"))
        },
    ),
    ("the version of RDB in a payload is that of 7.2", |args, ours, theirs| {
        named(args, "DUMP") && matches!((ours, theirs), (Value::Bulk(_), Value::Bulk(_)))
    }),
];

/// The known differences from Valkey, in the commands on collections.
///
/// Some differences cannot be judged from one reply, so `forms/collections.txt` names and avoids them.
const KNOWN_FROM_VALKEY: &[(&str, Rule)] = &[
    (
        "Valkey keeps a score of -0 in large sets, and prints some scores with a digit more",
        |args, ours, theirs| {
            let name = args[0].to_ascii_uppercase();
            (name.starts_with(b"Z") || name.starts_with(b"BZ")) && same_but_for_digits(ours, theirs)
        },
    ),
    ("a negative weight turns Valkey's stored -0 into 0, and our 0 into -0", |args, ours, theirs| {
        (named(args, "ZUNION") || named(args, "ZINTER"))
            && args.iter().skip_while(|word| *word != b"WEIGHTS").any(|word| word == b"-1")
            && same_but_for_digits(&with_unsigned_zeros(ours), theirs)
    }),
    (
        "a negative offset selects nothing; in large sets Valkey counts it from the end",
        |args, ours, theirs| {
            let is_negative = |pair: &[Vec<u8>]| pair[0] == b"LIMIT" && pair[1].starts_with(b"-");
            args[0].to_ascii_uppercase().starts_with(b"Z")
                && args.windows(2).any(is_negative)
                && *ours == Value::Array(Vec::new())
                && theirs.is_array()
        },
    ),
    (
        "a HyperLogLog has no cached count, and its runs do not depend on the order of PFADD",
        |args, ours, theirs| {
            ["GET", "MGET", "GETSET", "GETDEL", "GETEX", "SET"].iter().any(|name| named(args, name))
                && same_but_for_sketches(ours, theirs)
        },
    ),
    ("the set `ss` has no order that SORT could keep", |args, ours, theirs| {
        named(args, "SORT")
            && args.get(1..4).is_some_and(|words| words == [&b"ss"[..], b"BY", b"nosort"])
            && sorted(ours) == sorted(theirs)
    }),
    ("there is no search by polygon, which is newer than 7.2", |_, ours, theirs| {
        ours.is_error()
            && theirs.to_string().replace(", BYBOX and BYPOLYGON", " and BYBOX") == ours.to_string()
    }),
    ("Valkey cuts the name of a stream in an error at a zero byte", |_, ours, theirs| {
        let (Value::Error(ours), Value::Error(theirs)) = (ours, theirs) else { return false };
        ours.starts_with("NOGROUP") && ours.replace("\0  '", "'") == *theirs
    }),
    ("Valkey cuts the name of a member in an error at a zero byte", |_, ours, theirs| {
        let (Value::Error(ours), Value::Error(theirs)) = (ours, theirs) else { return false };
        ours.split_once('\0').is_some_and(|(start, _)| *theirs == format!("{start} does not exist"))
    }),
];

/// The rules above do not look into the reply of `EXEC`, so the commands that need one are not sent in transactions. Neither is `BITCOUNT` with a range: there it is compared with Valkey.
pub fn not_compared_in_transactions(args: &[Vec<u8>]) -> bool {
    ["KEYS", "SCAN", "DBSIZE", "RANDOMKEY", "OBJECT"].iter().any(|name| named(args, name))
        || named(args, "BITCOUNT") && args.len() > 2
}

/// Returns why the replies may differ, or `None` if they must be the same.
pub fn difference(args: &[Vec<u8>], ours: &Value, theirs: &Value) -> Option<&'static str> {
    KNOWN.iter().find(|(_, holds)| holds(args, ours, theirs)).map(|(reason, _)| *reason)
}

/// Returns why a reply may differ from Valkey's, or `None` if they must be the same.
pub fn difference_from_valkey(args: &[Vec<u8>], ours: &Value, theirs: &Value) -> Option<&'static str> {
    KNOWN_FROM_VALKEY.iter().find(|(_, holds)| holds(args, ours, theirs)).map(|(reason, _)| *reason)
}

fn named(args: &[Vec<u8>], name: &str) -> bool {
    args[0].eq_ignore_ascii_case(name.as_bytes())
}

fn sorted(value: &Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(sorted).collect();
            items.sort_by_key(ToString::to_string);
            Value::Array(items)
        }
        other => other.clone(),
    }
}

fn near(ours: &Value, theirs: &Value) -> bool {
    let (Value::Int(ours), Value::Int(theirs)) = (ours, theirs) else { return false };
    *ours > 0 && *theirs > 0 && ours.abs_diff(*theirs) <= 1000
}

fn same_but_for_time(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_but_for_time(a, b))
        }
        _ => {
            ours == theirs
                || near(ours, theirs)
                || is_dump(ours) && is_dump(theirs)
                || sorted(ours) == sorted(theirs)
                || is_latest(ours, theirs)
                || is_too_long_for_lcs(ours)
        }
    }
}

fn with_unsigned_zeros(value: &Value) -> Value {
    match value {
        Value::Array(items) => Value::Array(items.iter().map(with_unsigned_zeros).collect()),
        Value::Bulk(text) if text == b"-0" => Value::Bulk(b"0".to_vec()),
        other => other.clone(),
    }
}

fn same_but_for_digits(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_but_for_digits(a, b))
        }
        (Value::Bulk(a), Value::Bulk(b)) if a != b && (b == b"-0" || b.len() >= 17 && b.len() > a.len()) => {
            ours.text().parse::<f64>().is_ok_and(|score| theirs.text().parse::<f64>() == Ok(score))
        }
        _ => ours == theirs,
    }
}

fn same_but_for_sketches(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_but_for_sketches(a, b))
        }
        (Value::Bulk(a), Value::Bulk(b)) if a.starts_with(b"HYLL") && a.len() > 16 && a.len() == b.len() => {
            let is_sparse = a[4] == 1;
            a[..8] == b[..8]
                && (a[16..] == b[16..] || is_sparse && single_ranks(&a[16..]) == single_ranks(&b[16..]))
        }
        _ => ours == theirs,
    }
}

/// The runs of a sparse HyperLogLog, with one for each register that is not zero.
fn single_ranks(runs: &[u8]) -> Vec<u8> {
    let (mut runs, mut single) = (runs.iter().copied(), Vec::new());
    while let Some(run) = runs.next() {
        match run >> 6 {
            0 => single.push(run),
            1 => single.extend([run].into_iter().chain(runs.next())),
            _ => single.extend((0..=run & 3).map(|_| run & !3)),
        }
    }
    single
}

fn is_too_long_for_lcs(ours: &Value) -> bool {
    ours.to_string().starts_with("-ERR these values are too long for LCS")
}

fn is_latest(ours: &Value, theirs: &Value) -> bool {
    // In seconds. A remaining lifetime is shorter than the deadline.
    let latest = emberkeep_storage::internal::limits::DEADLINE_MAX as i64 / 2 / 1000;
    matches!((ours, theirs), (Value::Int(ours), Value::Int(theirs)) if *ours > latest && theirs > ours)
}

/// A payload of `DUMP`: a string, two bytes of version, eight of checksum.
fn is_dump(value: &Value) -> bool {
    matches!(value, Value::Bulk(bytes) if bytes.first() == Some(&0) && bytes.len() > 10)
}

#[test]
fn sketches_with_other_registers_differ() {
    let sketch = |count, runs: &[u8]| Value::Bulk([&b"HYLL\x01\0\0\0"[..], &[count; 8], runs].concat());
    let agrees = |theirs: &[u8]| same_but_for_sketches(&sketch(0, b"\x83\x80\x40\x81"), &sketch(1, theirs));
    assert!(agrees(b"\x81\x82\x40\x81"), "five ones, cut elsewhere");
    assert!(!agrees(b"\x81\x81\x40\x81"), "four ones");
    assert!(!agrees(b"\x83\x84\x40\x81"), "another rank");
    assert!(!agrees(b"\x83\x80\x40\x80"), "fewer zeros");
}
