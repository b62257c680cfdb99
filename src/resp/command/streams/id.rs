//! Ids and entries in arguments and replies.

use crate::{
    node::{
        Collection,
        stream::{Fields, Stream, StreamId},
    },
    resp::{fail::Fail, wire::reply::Reply},
};

pub(super) const INVALID: Fail = Fail::text("ERR Invalid stream ID specified as stream command argument");

/// Views a collection as a stream. Its type must have been checked.
pub(super) fn stream_of(collection: Collection<'_>) -> Stream<'_> {
    collection.stream().expect("the key was opened as a stream")
}

pub(super) fn number(digits: &[u8]) -> Result<u64, Fail> {
    std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(INVALID)
}

fn parse(word: &[u8], missing_seq: u64) -> Result<StreamId, Fail> {
    Ok(match word.iter().position(|byte| *byte == b'-') {
        Some(at) => StreamId { millis: number(&word[..at])?, seq: number(&word[at + 1..])? },
        None => StreamId { millis: number(word)?, seq: missing_seq },
    })
}

/// Parses `MILLIS-SEQ`, or `MILLIS`.
pub(super) fn strict(word: &[u8]) -> Result<StreamId, Fail> {
    parse(word, 0)
}

/// Parses `MILLIS-SEQ`, `MILLIS`, or `-` or `+` for the lowest and the highest id.
pub(super) fn loose(word: &[u8], missing_seq: u64) -> Result<StreamId, Fail> {
    match word {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse(word, missing_seq),
    }
}

/// Parses the first id of an interval. A leading `(` excludes it.
pub(super) fn first(word: &[u8]) -> Result<StreamId, Fail> {
    match word.strip_prefix(b"(") {
        Some(id) => parse(id, 0)?.next().ok_or(Fail::text("ERR invalid start ID for the interval")),
        None => loose(word, 0),
    }
}

/// Parses the last id of an interval.
pub(super) fn last(word: &[u8]) -> Result<StreamId, Fail> {
    match word.strip_prefix(b"(") {
        Some(id) => parse(id, u64::MAX)?.previous().ok_or(Fail::text("ERR invalid end ID for the interval")),
        None => loose(word, u64::MAX),
    }
}

pub(super) fn write_id(id: StreamId, reply: &mut Reply<'_>) {
    let (mut text, mut len) = ([b'-'; 42], 0);
    for part in [id.millis, id.seq] {
        let digits = &mut itoa::Buffer::new();
        let digits = digits.format(part).as_bytes();
        text[len..][..digits.len()].copy_from_slice(digits);
        len += digits.len() + 1;
    }
    reply.bulk(&text[..len - 1]);
}

pub(super) fn write_entry((id, fields): (StreamId, Fields<'_>), reply: &mut Reply<'_>) {
    if reply.is_full() {
        return;
    }
    reply.array(2);
    write_id(id, reply);
    reply.array(2 * fields.count());
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}
