//! Values that are not strings: the names of their types, and how to skip them.

use std::io::{self, Read};

use super::string::{array, read_length, skip as string, skip_bytes, wrong};

/// The name for a set of Redis 8.12 whose members expire. A copy would make them permanent.
pub(crate) const TIMED_SET: &str = "set with TTLs of members";

/// The name of a type, mostly as `TYPE` returns it; `None` if the type is unknown.
pub(super) fn name(kind: u8, is_valkey: bool) -> Option<&'static str> {
    match kind {
        23 if is_valkey => Some("pathhash"),
        24.. if is_valkey => None,
        1 | 10 | 14 | 18 => Some("list"),
        2 | 11 | 20 => Some("set"),
        3 | 5 | 12 | 17 => Some("zset"),
        4 | 9 | 13 | 16 | 22..=25 | 29..=32 => Some("hash"),
        7 => Some("module"),
        15 | 19 | 21 | 26 | 27 => Some("stream"),
        28 => Some("array"),
        33 => Some("bitmap"),
        34 | 35 => Some(TIMED_SET),
        _ => None,
    }
}

/// Skips a value of a type that has a name, except a hash with a template.
pub(super) fn value(kind: u8, is_valkey: bool, input: &mut impl Read) -> io::Result<()> {
    match kind {
        // Members, or nodes of one string each.
        1 | 2 | 14 => each(input, string),
        3 => each(input, |input| string(input).and_then(|()| old_score(input))),
        4 => hash(input),
        5 => each(input, |input| string(input).and_then(|()| skip_bytes(input, 8))),
        7 => lengths(input, 1).and_then(|()| module(input)),
        18 => each(input, |input| lengths(input, 1).and_then(|()| string(input))),
        15 => stream(input, 1),
        19 => stream(input, 2),
        21 => stream(input, 3),
        // Hashes whose fields expire. From 24 on, the earliest expiry comes first.
        22 if is_valkey => each(input, |input| {
            string(input).and_then(|()| string(input)).and_then(|()| skip_bytes(input, 8))
        }),
        22 => {
            each(input, |input| lengths(input, 1).and_then(|()| string(input)).and_then(|()| string(input)))
        }
        // Paths, each with the fields of a hash.
        23 if is_valkey => each(input, |input| string(input).and_then(|()| hash(input))),
        24 | 25 => skip_bytes(input, 8).and_then(|()| value(kind - 2, false, input)),
        26 => stream(input, 4),
        27 => stream(input, 5),
        28 => sparse_array(input),
        33 => lengths(input, 1).and_then(|()| string(input)),
        // The earliest expiry of a member comes first.
        34 => skip_bytes(input, 8).and_then(|()| string(input)),
        35 => skip_bytes(input, 8)
            .and_then(|()| each(input, |input| lengths(input, 1).and_then(|()| string(input)))),
        // A small collection is one string.
        _ => string(input),
    }
}

fn hash(input: &mut impl Read) -> io::Result<()> {
    each(input, |input| string(input).and_then(|()| string(input)))
}

/// The number of elements, the place of the next insertion if there is one, and each element with its index.
fn sparse_array(input: &mut impl Read) -> io::Result<()> {
    let count = read_length(input)?;
    let has_cursor = read_length(input)? != 0;
    lengths(input, has_cursor.into())?;
    (0..count).try_for_each(|_| {
        read_length(input)?;
        match read_length(input)? {
            0 | 3 => string(input),
            1 | 2 => skip_bytes(input, 8),
            other => Err(wrong(format!("an element of an array has an unknown type, type={other}"))),
        }
    })
}

/// Skips the metadata of a key. Each module has written a name of 4 bytes, and then its data.
pub(super) fn key_metadata(input: &mut impl Read) -> io::Result<()> {
    each(input, |input| skip_bytes(input, 4).and_then(|()| module(input)))
}

/// A number of items, then the items. Each takes at least one byte, so a wrong number fails at the end of the input.
fn each<R: Read>(input: &mut R, mut item: impl FnMut(&mut R) -> io::Result<()>) -> io::Result<()> {
    for _ in 0..read_length(input)? {
        item(input)?;
    }
    Ok(())
}

pub(super) fn lengths(input: &mut impl Read, count: usize) -> io::Result<()> {
    (0..count).try_for_each(|_| read_length(input).map(drop))
}

/// The length of a decimal number and the number. The three highest lengths mean NaN and the infinities.
fn old_score(input: &mut impl Read) -> io::Result<()> {
    let [len] = array(input)?;
    if len < 253 { skip_bytes(input, len.into()) } else { Ok(()) }
}

/// The data of a module: fields that begin with their type. A field of type 0 ends it.
pub(super) fn module(input: &mut impl Read) -> io::Result<()> {
    loop {
        match read_length(input)? {
            0 => return Ok(()),
            1 | 2 => lengths(input, 1)?,
            3 => skip_bytes(input, 4)?,
            4 => skip_bytes(input, 8)?,
            5 => string(input)?,
            other => return Err(wrong(format!("a field of a module has an unknown type, type={other}"))),
        }
    }
}

/// Nodes, counters, and groups with the unacknowledged entries of each consumer.
fn stream(input: &mut impl Read, version: u8) -> io::Result<()> {
    const ID: u64 = 16;
    const TIME: u64 = 8;
    let since = |first: u8, count: usize| if version >= first { count } else { 0 };
    each(input, |input| string(input).and_then(|()| string(input)))?;
    lengths(input, 3 + since(2, 5))?;
    each(input, |input| {
        string(input)?;
        lengths(input, 2 + since(2, 1))?;
        each(input, |input| skip_bytes(input, ID + TIME).and_then(|()| lengths(input, 1)))?;
        each(input, |input| {
            string(input)?;
            skip_bytes(input, TIME * (1 + since(3, 1) as u64))?;
            each(input, |input| skip_bytes(input, ID))
        })?;
        // Entries that were given back with `XNACK`.
        if version >= 5 { each(input, |input| skip_bytes(input, ID)) } else { Ok(()) }
    })?;
    if version < 4 { Ok(()) } else { producers(input) }
}

/// The idempotent producers of a stream: two settings, the ids of each producer, and two counters.
pub(super) fn producers(input: &mut impl Read) -> io::Result<()> {
    lengths(input, 2)?;
    each(input, |input| {
        string(input).and_then(|()| each(input, |input| string(input).and_then(|()| lengths(input, 2))))
    })?;
    lengths(input, 2)
}
