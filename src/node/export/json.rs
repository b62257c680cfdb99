//! The readable export: a JSON array with one object per line.
//!
//! ```json
//! [
//! {"key":"user:1","value":"John","content_type":"text/plain","expires_at":1767225600000},
//! {"database":3,"key64":"_wA","value64":"AAEC"}
//! ]
//! ```
//!
//! `key64` and `value64`, in base64url without padding, replace `key` and `value` if the bytes are not UTF-8. `database` is the
//! one that a Redis client selects. Fields that do not apply are left out, and so is `database` 0. The reader accepts any JSON
//! array of such objects, with any line breaks, so a file may be processed with `jq`.

use std::{
    borrow::Cow,
    cell::Cell,
    fmt,
    io::{self, Read, Write},
};

use emberkeep_client::input;
use emberkeep_storage::UnixMillis;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error as _, SeqAccess, Visitor},
};

use super::{Record, Visit, damaged};
use crate::node::{
    error::{Code, Error, Result},
    text::{Text, decode64},
};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    database: Option<u16>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key64: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value64: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    content_type: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// Writes the records that `entries` yields, and returns their number.
pub(super) fn write(out: &mut impl Write, entries: impl FnOnce(&mut Visit<'_>) -> Result<()>) -> Result<u64> {
    let mut count = 0;
    entries(&mut |record| {
        let separator: &[u8] = if count == 0 { b"[\n" } else { b",\n" };
        count += 1;
        out.write_all(separator).and_then(|()| write_line(out, &record)).map_err(unwritten)
    })?;
    out.write_all(if count == 0 { b"[\n]\n" } else { b"\n]\n" }).map_err(unwritten)?;
    Ok(count)
}

/// Writes a record as one JSON object, without the end of the line.
///
/// # Errors
/// What `out` reports.
pub fn write_line(out: &mut impl Write, record: &Record<'_>) -> io::Result<()> {
    serde_json::to_writer(out, &Line::of(record)).map_err(io::Error::from)
}

/// Reads a record from one JSON object.
///
/// # Errors
/// `CorruptExport`, saying what is wrong.
pub fn read_line(line: &[u8]) -> Result<Record<'_>> {
    // The error of serde counts lines from this one, so only its column is useful.
    let parsed: Line<'_> = serde_json::from_slice(line).map_err(|error| {
        let text = error.to_string();
        let what = text.rsplit_once(" at line ").map_or(&*text, |(what, _)| what);
        Error::new(Code::CorruptExport, format!("{what}, column={}", error.column()))
    })?;
    parsed.into_record().map_err(|what| Error::new(Code::CorruptExport, what))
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
    let visit = &mut |record: Record<'_>| {
        len.set(0);
        visit(record)
    };
    // serde's error type cannot carry an error of the visitor, so it is stored here.
    let mut stopped = None;
    let mut json = serde_json::Deserializer::from_reader(source);
    let result = json.deserialize_seq(Records { visit, stopped: &mut stopped }).and_then(|()| json.end());
    match (stopped, result) {
        (Some(error), _) => Err(error),
        (None, Ok(())) => Ok(()),
        (None, Err(_)) if len.get() > len_max => {
            Err(damaged(format!("a record is too large, max={len_max}")))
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
            let record = line.into_record().map_err(A::Error::custom)?;
            if let Err(error) = (self.visit)(record) {
                *self.stopped = Some(error);
                return Err(A::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

impl<'a> Line<'a> {
    fn of(record: &'a Record<'_>) -> Line<'a> {
        let (key, key64) = fields(&record.key);
        let (value, value64) = fields(&record.value);
        let content_type = record.content_type.as_deref().map(Cow::Borrowed);
        let database = Some(record.database).filter(|database| *database != 0);
        Line {
            database,
            key,
            key64,
            value,
            value64,
            content_type,
            expires_at: record.deadline.map(|at| at.0),
        }
    }

    fn into_record(self) -> Result<Record<'a>, &'static str> {
        Ok(Record {
            database: self.database.unwrap_or(0),
            key: bytes(self.key, self.key64)
                .ok_or("an entry needs either key or key64 (base64url without padding)")?,
            value: bytes(self.value, self.value64)
                .ok_or("an entry needs either value or value64 (base64url without padding)")?,
            content_type: self.content_type,
            deadline: self.expires_at.map(UnixMillis),
        })
    }
}

fn fields(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<Cow<'_, str>>) {
    match Text::from(bytes) {
        Text::Plain(text) => (Some(Cow::Borrowed(text)), None),
        Text::Encoded(text) => (None, Some(Cow::Owned(text))),
    }
}

fn bytes<'a>(plain: Option<Cow<'a, str>>, encoded: Option<Cow<'a, str>>) -> Option<Cow<'a, [u8]>> {
    match (plain, encoded) {
        (Some(Cow::Borrowed(text)), None) => Some(Cow::Borrowed(text.as_bytes())),
        (Some(Cow::Owned(text)), None) => Some(Cow::Owned(text.into_bytes())),
        (None, Some(text)) => decode64(&*text).map(Cow::Owned),
        _ => None,
    }
}

fn unwritten(error: io::Error) -> Error {
    super::failed("write", std::path::Path::new(""), error)
}

fn unread(error: &dyn fmt::Display) -> Error {
    Error::new(Code::Io, format!("cannot read the export: {error}"))
}
