//! Whether a reply agrees with Valkey's, where the protocol leaves a choice: of the order, of random elements, of a page.

use std::{mem::discriminant, time::UNIX_EPOCH};

use crate::{
    resp::generate::Words,
    support::wire::{Value, ValueExt},
};

/// How far two lifetimes may be apart: the servers do not get a command at the same time.
const LAG_SECONDS: u64 = 60;
/// Later deadlines were given as instants, so they are the same on both servers.
const INSTANTS_FROM_SECONDS: i64 = 4_000_000_000;

/// What Valkey runs for one of our commands.
pub struct Mirror {
    pub commands: Vec<Words>,
    /// The index of the command itself. If that is not 0, the first command returns all candidates for its choice.
    at: usize,
}

impl Mirror {
    /// `ours` is our reply: Valkey must remove the same random members.
    pub fn of(args: &Words, ours: &Value) -> Mirror {
        let only = || Mirror { commands: vec![args.clone()], at: 0 };
        if ours.is_error() || args.len() < 2 {
            return only();
        }
        let key = &args[1][..];
        let all = match &*name(args) {
            "SPOP" => {
                let mut commands = vec![
                    command(&[b"SMEMBERS", key]),
                    command(&[b"COPY", key, b"spare"]),
                    args.clone(),
                    command(&[b"COPY", b"spare", key, b"REPLACE"]),
                    command(&[b"DEL", b"spare"]),
                ];
                let popped = leaves(ours).into_iter().filter_map(|member| match member {
                    Value::Bulk(member) => Some(command(&[b"SREM", key, &member])),
                    _ => None,
                });
                commands.extend(popped);
                return Mirror { commands, at: 2 };
            }
            "SRANDMEMBER" => command(&[b"SMEMBERS", key]),
            "HRANDFIELD" if has(args, "WITHVALUES") => command(&[b"HGETALL", key]),
            "HRANDFIELD" => command(&[b"HKEYS", key]),
            "ZRANDMEMBER" if has(args, "WITHSCORES") => {
                command(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])
            }
            "ZRANDMEMBER" => command(&[b"ZRANGE", key, b"0", b"-1"]),
            "HSCAN" | "SSCAN" | "ZSCAN" if args.len() > 2 => {
                [args.clone(), command(&[b"COUNT", b"1000000"])].concat()
            }
            name if is_search(name) && has(args, "ANY") => {
                [args.clone(), command(&[b"COUNT", b"1000000"])].concat()
            }
            _ => return only(),
        };
        Mirror { commands: vec![all, args.clone()], at: 1 }
    }

    /// Valkey's reply to the command itself.
    pub fn reply<'v>(&self, replies: &'v [Value]) -> &'v Value {
        &replies[self.at]
    }

    /// `replies` are Valkey's, one for each of the commands.
    pub fn agrees(&self, ours: &Value, replies: &[Value]) -> bool {
        let (args, theirs, all) = (&self.commands[self.at], self.reply(replies), &replies[0]);
        if self.at == 0 || theirs.is_error() {
            return is_same(args, ours, theirs);
        }
        match &*name(args) {
            "HSCAN" | "SSCAN" | "ZSCAN" => is_first_page(args, ours, all),
            name if is_search(name) => {
                has_same_shape(ours, theirs) && is_part(&rows(ours.items(), 1), &rows(all.items(), 1), false)
            }
            _ => {
                let width = 1 + usize::from(has(args, "WITHVALUES") || has(args, "WITHSCORES"));
                let may_repeat = args.get(2).is_some_and(|count| count.starts_with(b"-"));
                let mut all = leaves(all);
                if has(args, "WITHSCORES") {
                    all.iter_mut().skip(1).step_by(2).for_each(drop_sign_of_zero);
                }
                has_same_shape(ours, theirs)
                    && is_part(&rows(&leaves(ours), width), &rows(&all, width), may_repeat)
            }
        }
    }
}

/// Valkey keeps a score of -0 in large sets.
fn drop_sign_of_zero(score: &mut Value) {
    match score {
        Value::Bulk(text) if text == b"-0" => *text = b"0".to_vec(),
        Value::Double(number) => *number += 0.0,
        _ => {}
    }
}

/// Compares the replies to a command that chooses nothing.
pub fn is_same(args: &Words, ours: &Value, theirs: &Value) -> bool {
    if ours == theirs {
        return true;
    }
    let is_permutation =
        |width| has_same_shape(ours, theirs) && rows(&leaves(ours), width) == rows(&leaves(theirs), width);
    let name = name(args);
    match &*name {
        _ if ours.is_error() || theirs.is_error() => false,
        "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF" | "HKEYS" | "HVALS" | "KEYS" => is_permutation(1),
        "HGETALL" => is_permutation(2),
        "XINFO" | "XPENDING" => comparable(args, "", ours) == comparable(args, "", theirs),
        "TTL" | "HTTL" | "EXPIRETIME" | "HEXPIRETIME" => is_near(ours, theirs, 1),
        "PTTL" | "HPTTL" | "PEXPIRETIME" | "HPEXPIRETIME" => is_near(ours, theirs, 1000),
        _ if is_search(&name) && !["ASC", "DESC", "COUNT"].iter().any(|word| has(args, word)) => {
            ours.is_array() && theirs.is_array() && rows(ours.items(), 1) == rows(theirs.items(), 1)
        }
        _ => false,
    }
}

/// A description of a stream with coarse times, and without Valkey's tree. `field` is the name of this part of it.
fn comparable(args: &Words, field: &str, value: &Value) -> Value {
    const STEP_MS: i64 = 1_000_000;
    let part = |before: Option<&Value>, value| match before {
        Some(Value::Bulk(field)) => comparable(args, &String::from_utf8_lossy(field), value),
        _ => comparable(args, "", value),
    };
    match (field, value) {
        ("radix-tree-keys" | "radix-tree-nodes", Value::Int(_)) => Value::Nil,
        // Valkey's counts go wrong when entries are removed before a group has read them.
        ("entries-read" | "lag", _) if !has(args, "kept") => Value::Nil,
        ("idle" | "inactive", Value::Int(idle)) => Value::Int(idle.div_euclid(STEP_MS)),
        (_, Value::Int(at @ 1_000_000_000_000..)) => {
            let age = UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 - at;
            Value::Simple(format!("{} steps ago", age / STEP_MS))
        }
        (_, Value::Array(row)) => Value::Array(match &row[..] {
            [id, owner, idle @ Value::Int(_), count] if name(args) == "XPENDING" => {
                vec![id.clone(), owner.clone(), comparable(args, "idle", idle), count.clone()]
            }
            _ => (0..row.len()).map(|n| part(row[..n].last(), &row[n])).collect(),
        }),
        (_, Value::Map(pairs)) => {
            Value::Map(pairs.iter().map(|(key, value)| (key.clone(), part(Some(key), value))).collect())
        }
        _ => value.clone(),
    }
}

/// The elements that a scan has returned, sorted.
pub fn scanned(args: &Words, elements: &[Value]) -> Vec<String> {
    match &*name(args) {
        "HSCAN" if !has(args, "NOVALUES") => rows(elements, 2),
        // The digits that Valkey prints here depend on how it stores the set.
        "ZSCAN" if !has(args, "NOSCORES") => {
            // Adding zero turns -0 into 0.
            let score = |text: &Value| Value::Double(text.text().parse::<f64>().unwrap() + 0.0);
            let exact = |pair: &[Value]| [pair[0].clone(), score(&pair[1])];
            rows(&elements.chunks(2).flat_map(exact).collect::<Vec<_>>(), 2)
        }
        _ => rows(elements, 1),
    }
}

fn is_first_page(args: &Words, ours: &Value, all: &Value) -> bool {
    let (Value::Array(ours), Value::Array(all)) = (ours, all) else { return false };
    let (found, all) = (scanned(args, ours[1].items()), scanned(args, all[1].items()));
    if ours[0].text() == "0" { found == all } else { is_part(&found, &all, false) }
}

fn is_part(part: &[String], all: &[String], may_repeat: bool) -> bool {
    part.iter().all(|row| all.binary_search(row).is_ok())
        && (may_repeat || part.windows(2).all(|pair| pair[0] != pair[1]))
}

fn is_near(ours: &Value, theirs: &Value, per_second: i64) -> bool {
    let is_near = |pair: (&Value, &Value)| match pair {
        (Value::Int(ours), Value::Int(theirs))
            if (1..INSTANTS_FROM_SECONDS * per_second).contains(theirs) =>
        {
            ours.abs_diff(*theirs) <= LAG_SECONDS * per_second as u64
        }
        (ours, theirs) => ours == theirs,
    };
    has_same_shape(ours, theirs) && leaves(ours).iter().zip(&leaves(theirs)).all(is_near)
}

/// Whether the replies have the same types and lengths, at every depth.
fn has_same_shape(ours: &Value, theirs: &Value) -> bool {
    match (ours, theirs) {
        (Value::Array(ours), Value::Array(theirs)) | (Value::Set(ours), Value::Set(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(a, b)| has_same_shape(a, b))
        }
        _ => discriminant(ours) == discriminant(theirs),
    }
}

/// All values in a reply, without its nesting.
pub fn leaves(value: &Value) -> Vec<Value> {
    match value {
        Value::Array(items) | Value::Set(items) => items.iter().flat_map(leaves).collect(),
        Value::Map(pairs) => pairs.iter().flat_map(|(key, value)| [key.clone(), value.clone()]).collect(),
        Value::Nil | Value::NilArray => Vec::new(),
        other => vec![other.clone()],
    }
}

/// Groups of `width` values as text, sorted.
fn rows(values: &[Value], width: usize) -> Vec<String> {
    let mut rows: Vec<String> =
        values.chunks(width).map(|row| row.iter().map(Value::to_string).collect()).collect();
    rows.sort();
    rows
}

fn is_search(name: &str) -> bool {
    name.starts_with("GEORADIUS") || name == "GEOSEARCH"
}

pub fn name(args: &Words) -> String {
    String::from_utf8_lossy(&args[0]).to_ascii_uppercase()
}

fn has(args: &Words, option: &str) -> bool {
    args.iter().any(|word| word.eq_ignore_ascii_case(option.as_bytes()))
}

pub fn command(words: &[&[u8]]) -> Words {
    words.iter().map(|word| word.to_vec()).collect()
}

#[test]
fn a_reply_that_the_protocol_does_not_allow_is_a_difference() {
    let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Words>();
    let array = |line: &str| Value::Array(words(line).into_iter().map(Value::Bulk).collect());
    for (line, ours, theirs, agrees) in [
        ("SMEMBERS s", "b a", &["a b"][..], true),
        ("SMEMBERS s", "a a", &["a b"], false),
        ("LRANGE l 0 -1", "b a", &["a b"], false),
        ("HGETALL h", "b 2 a 1", &["a 1 b 2"], true),
        ("HGETALL h", "a 2 b 1", &["a 1 b 2"], false),
        ("SRANDMEMBER s 2", "c a", &["a b c", "a b"], true),
        ("SRANDMEMBER s 2", "a", &["a b c", "a b"], false),
        ("SRANDMEMBER s 2", "a a", &["a b c", "a b"], false),
        ("SRANDMEMBER s -2", "a a", &["a b c", "a b"], true),
        ("SRANDMEMBER s -2", "a d", &["a b c", "a b"], false),
        ("HRANDFIELD h 1 WITHVALUES", "a 2", &["a 1 b 2", "b 2"], false),
        ("ZRANDMEMBER z 1 WITHSCORES", "a 0", &["a -0 b 2", "b 2"], true),
        ("ZRANDMEMBER z 1 WITHSCORES", "a 1", &["a -1 b 2", "b 2"], false),
        ("ZRANDMEMBER z 1 WITHSCORES", "0 1", &["-0 1 b 2", "b 2"], false),
    ] {
        let (ours, theirs) = (array(ours), theirs.iter().map(|line| array(line)).collect::<Vec<_>>());
        assert_eq!(Mirror::of(&words(line), &ours).agrees(&ours, &theirs), agrees, "{line}: {ours}");
    }
}
