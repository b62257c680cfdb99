//! JSON documents as services cache them.
//!
//! Documents share field names and vocabulary, and differ in their contents: random ids and tokens, names, prices,
//! times, sentences. So they compress about as well as real documents.

use std::fmt::Write;

const NAMES: [&str; 16] = [
    "Amara", "Björn", "Chidi", "Dolores", "Emre", "Fatima", "Giulia", "Hiroshi", "Ines", "Jan", "Keiko",
    "Luca", "Mei", "Nadia", "Oleg", "Priya",
];
const WORDS: [&str; 24] = [
    "delivery",
    "blue",
    "the",
    "was",
    "late",
    "please",
    "leave",
    "parcel",
    "with",
    "neighbour",
    "size",
    "medium",
    "return",
    "refund",
    "cotton",
    "steel",
    "very",
    "good",
    "broken",
    "again",
    "charger",
    "shipped",
    "from",
    "order",
];
const STATES: [&str; 5] = ["pending", "paid", "shipped", "delivered", "returned"];

/// An order without positions always fits in this many bytes.
const ORDER_LEN_MIN: usize = 256;

/// Returns the document with this number. It has exactly `len` bytes, and is the same in every run.
pub fn document(number: u64, len: usize) -> String {
    let mut random = Random(number);
    match len {
        0..2 => "0".repeat(len),
        2..ORDER_LEN_MIN => format!(r#""{}""#, sentence(&mut random, len - 2)),
        _ => order(&mut random, len),
    }
}

/// SplitMix64.
/// The benchmarks of the engine include this file, so it imports nothing from this crate.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        emberkeep_storage::internal::random::splitmix64(&mut self.0)
    }

    fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    fn of<'a>(&mut self, list: &[&'a str]) -> &'a str {
        list[self.below(list.len() as u64) as usize]
    }
}

/// An order with as many positions as fit, and a note that fills the rest.
fn order(random: &mut Random, len: usize) -> String {
    let name = random.of(&NAMES);
    let mut out = format!(
        r#"{{"order_id":"{:016x}","state":"{}","customer":{{"id":{},"name":"{name}","email":"{}.{}@example.com"}},"created_at":"2026-{:02}-{:02}T{:02}:{:02}:{:02}Z","positions":["#,
        random.next(),
        random.of(&STATES),
        random.below(1 << 24),
        name.to_lowercase(),
        random.below(1000),
        1 + random.below(12),
        1 + random.below(28),
        random.below(24),
        random.below(60),
        random.below(60),
    );
    const END: &str = r#"],"note":""}"#;
    let mut separator = "";
    loop {
        let position = position(random);
        if out.len() + separator.len() + position.len() + END.len() > len {
            break;
        }
        out += separator;
        out += &position;
        separator = ",";
    }
    out += r#"],"note":""#;
    out += &sentence(random, len - 2 - out.len());
    out + r#""}"#
}

fn sentence(random: &mut Random, len: usize) -> String {
    let mut out = String::new();
    while out.len() < len {
        out += random.of(&WORDS);
        out += " ";
    }
    out.truncate(len);
    out
}

fn position(random: &mut Random) -> String {
    let mut out = format!(
        r#"{{"sku":"{:08x}","title":"{} {} {}","quantity":{},"unit_price":{}.{:02},"in_stock":{},"tags":["#,
        random.next() as u32,
        random.of(&WORDS),
        random.of(&WORDS),
        random.of(&WORDS),
        1 + random.below(4),
        random.below(300),
        random.below(100),
        random.below(8) > 0,
    );
    for i in 0..random.below(4) {
        let separator = if i == 0 { "" } else { "," };
        write!(out, r#"{separator}"{}""#, random.of(&WORDS)).expect("strings do not fail");
    }
    out += "]}";
    out
}
