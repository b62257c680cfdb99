//! The readable export: a JSON array with one object per line.
//!
//! [`line`](super::line) has the objects. The reader accepts any JSON array of them, with any line breaks, so a file may be
//! processed with `jq`.

use std::{
    cell::Cell,
    fmt,
    io::{self, Read, Write},
};

use emberkeep_client::internal::input;
use serde::{
    Deserializer,
    de::{Error as _, SeqAccess, Visitor},
};

use super::{Item, Visit, damaged, line::Line, write_line, write_part};
use crate::error::{Code, Error, Result, VALUE_SETTING};

/// Writes the items that `entries` yields, and returns the number of keys.
pub(super) fn write(out: &mut impl Write, entries: impl FnOnce(&mut Visit<'_>) -> Result<()>) -> Result<u64> {
    let (mut keys, mut separator) = (0, &b"[\n"[..]);
    entries(&mut |item| {
        keys += u64::from(item.ends_key());
        out.write_all(std::mem::replace(&mut separator, b",\n")).map_err(unwritten)?;
        match &item {
            Item::String(record) => write_line(out, record),
            Item::Part(part) => write_part(out, part),
        }
        .map_err(unwritten)
    })?;
    out.write_all(if keys == 0 { b"[\n]\n" } else { b"\n]\n" }).map_err(unwritten)?;
    Ok(keys)
}

/// Passes every record to `visit`. Refuses one of more than `len_max` bytes, with an escape counted as one.
pub(super) fn read(source: &mut impl Read, len_max: u64, visit: &mut Visit<'_>) -> Result<()> {
    let mut start = Vec::new();
    source.take(8).read_to_end(&mut start).map_err(|e| unread(&e))?;
    if let Some(kind) = input::kind_of(&start) {
        return Err(damaged(format!("it is {kind}")));
    }
    let len = Cell::new(0);
    let source = Bounded {
        source: input::without_bom(&start).chain(source),
        len: &len,
        len_max,
        escape: Escape::None,
    };
    let visit = &mut |item: Item<'_>| {
        len.set(0);
        visit(item)
    };
    // serde's error type cannot carry an error of the visitor, so it is stored here.
    let mut stopped = None;
    let mut json = serde_json::Deserializer::from_reader(source);
    let result = json.deserialize_seq(Records { visit, stopped: &mut stopped }).and_then(|()| json.end());
    match (stopped, result) {
        (Some(error), _) => Err(error),
        (None, Ok(())) => Ok(()),
        (None, Err(_)) if len.get() > len_max => {
            Err(damaged(format!("a record is too large, max={len_max} {VALUE_SETTING}")))
        }
        (None, Err(error)) if error.is_io() => Err(unread(&error)),
        (None, Err(error)) => Err(damaged(error)),
    }
}

/// Fails within a long record, before the parser has collected it.
struct Bounded<'a, R> {
    source: R,
    /// The length of the current record.
    len: &'a Cell<u64>,
    len_max: u64,
    escape: Escape,
}

enum Escape {
    None,
    Begun,
    /// This many digits of `\uXXXX` follow.
    Digits(u8),
}

impl<R: Read> Read for Bounded<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        for byte in &buffer[..read] {
            self.escape = match (&self.escape, byte) {
                (Escape::Begun, b'u') => Escape::Digits(4),
                (Escape::Begun | Escape::Digits(1), _) => Escape::None,
                (Escape::Digits(left), _) => Escape::Digits(left - 1),
                (Escape::None, _) => {
                    self.len.set(self.len.get() + 1);
                    if *byte == b'\\' { Escape::Begun } else { Escape::None }
                }
            };
        }
        if self.len.get() > self.len_max { Err(io::ErrorKind::InvalidData.into()) } else { Ok(read) }
    }
}

struct Records<'a, 'v> {
    visit: &'a mut Visit<'v>,
    stopped: &'a mut Option<Error>,
}

impl<'de> Visitor<'de> for Records<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        while let Some(line) = seq.next_element::<Line<'_>>()? {
            let item = line.into_item().map_err(A::Error::custom)?;
            if let Err(error) = (self.visit)(item) {
                *self.stopped = Some(error);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

fn unwritten(error: io::Error) -> Error {
    super::failed("write", std::path::Path::new(""), error)
}

fn unread(error: &dyn fmt::Display) -> Error {
    Error::new(Code::Io, format!("cannot read the export: {error}"))
}
