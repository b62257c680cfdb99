//! An input file: an RDB file, or one JSON object per line, perhaps compressed. The first bytes show which.
//!
//! Its content is not trusted: lengths are limited, and memory is allocated as bytes arrive.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    time::UNIX_EPOCH,
};

use emberkeep_client::internal::input;
use emberkeep_storage::{UnixMillis, internal::limits::DEADLINE_MAX};

use super::{elements::Declared, origin::Origin, source::About};
use crate::{
    databases::DATABASES,
    error::{Code, Error, Result},
    export::{Item, Part, Sequence, read_item},
    rdb,
};

const BUFFER: usize = 256 << 10;
/// A line may hold the longest value with every byte escaped in six, and this much beside it.
const LINE_OVERHEAD: u64 = 4 << 20;
/// An earlier deadline, which is before March 1973, was given in another unit.
const DEADLINE_MIN: u64 = 100_000_000_000;

type Source = BufReader<Box<dyn Read>>;

/// A file that is read front to back.
pub(super) struct Input {
    /// Its name in messages.
    name: String,
    format: Format,
    line_max: u64,
    /// Parts that were read, and not returned yet.
    ready: VecDeque<Part>,
    /// In an RDB file: the next part of the collection that is being read.
    open: Option<Part>,
    sequence: Sequence,
    declared: Declared,
}

/// A key with its value, or with a part of it.
pub(super) struct Entry {
    pub db: u32,
    pub key: Vec<u8>,
    pub value: Value,
    /// In milliseconds since 1970. It may be in the past.
    pub expires: Option<u64>,
    /// `BLESS` has protected it from eviction.
    pub is_protected: bool,
}

pub(super) enum Value {
    /// A string, with its content type.
    Text(Vec<u8>, Option<String>),
    Part(Part),
    /// It has a string of this length, which was skipped. Parts of it may have come before.
    TooLong(u64),
    /// A type that is not copied.
    Other(&'static str),
}

impl Entry {
    /// Whether the key or one of its fields expires.
    pub(super) fn has_deadlines(&self) -> bool {
        self.expires.is_some() || matches!(&self.value, Value::Part(part) if part.has_deadlines())
    }

    fn of_part(mut part: Part) -> Entry {
        part.deadline = part.deadline.map(|at| at.min(UnixMillis(DEADLINE_MAX)));
        let expires = part.deadline.map(|at| at.0);
        Entry {
            db: part.database,
            key: part.key.clone(),
            expires,
            value: Value::Part(part),
            is_protected: false,
        }
    }

    /// Whether its key is complete with it.
    pub(super) fn ends_key(&self) -> bool {
        !matches!(self.value, Value::Part(Part { has_more: true, .. }))
    }
}

enum Format {
    Rdb(Box<rdb::Reader<Source>>),
    /// With the number of lines that were read.
    Ndjson(Source, u64),
}

impl Input {
    /// Opens it and finds out its format. Values of an RDB file above `len_max` are skipped.
    ///
    /// # Errors
    /// `Io` if it cannot be read, `Unsupported` if the format is another one.
    pub(super) fn open(origin: &Origin, len_max: u64) -> Result<Input> {
        let name = origin.to_string();
        let unsupported =
            |why: &str| Error::new(Code::Unsupported, format!("{name} cannot be imported: {why}"));
        let source: Box<dyn Read> = match origin {
            Origin::File(path) if path.is_dir() => {
                let mut files = path.read_dir().into_iter().flatten().flatten();
                let is_aof = files.any(|file| file.file_name().to_string_lossy().contains(".aof"));
                return Err(unsupported(if is_aof {
                    rdb::APPEND_ONLY
                } else {
                    "it is a directory; for a backup, run `restore`"
                }));
            }
            // The base that a replica has received does not say what it is.
            Origin::File(path)
                if path.file_name().is_some_and(|name| name.to_string_lossy().contains(".base.rdb")) =>
            {
                return Err(unsupported(rdb::APPEND_ONLY));
            }
            Origin::File(path) => Box::new(File::open(path).map_err(|e| {
                Error::new(
                    Code::Io,
                    format!("cannot open {name}: {e}\nto name a server, write redis://host:port"),
                )
            })?),
            _ => Box::new(io::stdin()),
        };
        let (start, source) = unpacked(source).map_err(|e| failed(&name, &e))?;
        let source: Source = BufReader::with_capacity(BUFFER, source);
        let format = match start.first() {
            Some(b'R' | b'V') => {
                let mut reader = rdb::Reader::new(source).map_err(|e| failed(&name, &e))?;
                reader.limit_values(len_max);
                reader.read_collections();
                Format::Rdb(Box::new(reader))
            }
            _ if let Some(kind) = input::kind_of(&start) => {
                return Err(unsupported(&format!("it is {kind}")));
            }
            // Commands, a note between them, or the manifest.
            _ if [&b"*"[..], b"#TS:", b"file "].iter().any(|magic| start.starts_with(magic)) => {
                return Err(unsupported(rdb::APPEND_ONLY));
            }
            None | Some(b'{' | b' ' | b'\t' | b'\r' | b'\n') => Format::Ndjson(source, 0),
            Some(b'[' | b'E') => {
                let text =
                    format!("{name} may be an export of /save: put it into <data-dir>/exports and use /load");
                return Err(Error::new(Code::Unsupported, text));
            }
            Some(_) => {
                let text = format!("{name} is neither an RDB file nor one JSON object per line");
                return Err(Error::new(Code::Unsupported, text));
            }
        };
        let line_max = len_max.saturating_mul(6).saturating_add(LINE_OVERHEAD);
        Ok(Input {
            name,
            format,
            line_max,
            ready: VecDeque::new(),
            open: None,
            sequence: Sequence::default(),
            declared: Declared::default(),
        })
    }

    /// The code of the function libraries so far.
    pub(super) fn libraries(&self) -> &[Vec<u8>] {
        if let Format::Rdb(reader) = &self.format { reader.codes() } else { &[] }
    }

    /// The next entry; `None` at the end, after all checks.
    ///
    /// # Errors
    /// `CorruptExport` if the file is damaged, `Unsupported` if the rest cannot be read, `Io`.
    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>> {
        let (name, line_max) = (&self.name, self.line_max);
        match &mut self.format {
            Format::Rdb(reader) => next_of_rdb(reader, &mut self.open).map_err(|e| failed(name, &e)),
            Format::Ndjson(source, number) => loop {
                if let Some(part) = self.ready.pop_front() {
                    return Ok(Some(Entry::of_part(part)));
                }
                let mut line = Vec::new();
                let len = source.take(line_max).read_until(b'\n', &mut line).map_err(|e| failed(name, &e))?;
                *number += 1;
                if len == 0 {
                    return self.sequence.end().map(|()| None).map_err(|why| damaged(name, &why));
                }
                if len as u64 == line_max {
                    return Err(damaged(
                        name,
                        &format!("a line is longer than {} MiB, line={number}", line_max >> 20),
                    ));
                }
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let in_line = |why: &str| damaged(name, &format!("{why}, line={number}"));
                let item = read_item(&line).map_err(|e| in_line(e.detail()))?;
                check_deadlines(&item)
                    .and_then(|()| self.sequence.check(&item))
                    .map_err(|why| in_line(&why))?;
                match item {
                    Item::Part(part) => {
                        self.ready = part.divided().into();
                        self.ready
                            .iter()
                            .try_for_each(|part| self.declared.check(part))
                            .map_err(|why| in_line(&why))?;
                    }
                    Item::String(record) => {
                        return Ok(Some(Entry {
                            db: record.database.into(),
                            key: record.key.into_owned(),
                            value: Value::Text(
                                record.value.into_owned(),
                                record.content_type.map(String::from),
                            ),
                            is_protected: false,
                            expires: record.deadline.map(|at| at.0),
                        }));
                    }
                }
            },
        }
    }
}

/// `open`: the next part of the collection that is being read.
pub(super) fn next_of_rdb(
    reader: &mut rdb::Reader<impl Read>,
    open: &mut Option<Part>,
) -> io::Result<Option<Entry>> {
    let mut part = match open.take() {
        Some(part) => part,
        None => {
            let Some(rdb::Entry { db, key, value, expires }) = reader.next_entry()? else { return Ok(None) };
            let Some(data_type) = reader.data_type() else {
                let value = match value {
                    rdb::Value::Text(text) => Value::Text(text, reader.content_type().map(str::to_owned)),
                    rdb::Value::Other(kind) => {
                        reader.skipped_len().map_or(Value::Other(kind), Value::TooLong)
                    }
                };
                return Ok(Some(Entry { db, key, value, expires, is_protected: reader.is_protected() }));
            };
            Part::first(db, &key, expires.map(UnixMillis), data_type)
        }
    };
    let mut full = None;
    while full.is_none()
        && let Some(element) = reader.next_element()?
    {
        full = (!part.elements.has_room(&element)).then(|| part.split_off());
        part.elements.push(&element);
    }
    let entry = match (reader.skipped_len(), full) {
        (Some(len), _) => Entry { value: Value::TooLong(len), ..Entry::of_part(part) },
        (None, Some(full)) => {
            *open = Some(part);
            Entry::of_part(full)
        }
        (None, None) => Entry::of_part(part),
    };
    Ok(Some(Entry { is_protected: reader.is_protected(), ..entry }))
}

/// Refuses a deadline in seconds, which would drop its key or field as expired.
fn check_deadlines(item: &Item<'_>) -> Result<(), String> {
    let earliest = match item {
        Item::String(record) => record.deadline,
        Item::Part(part) => {
            part.elements.iter().filter_map(|element| element.deadline).chain(part.deadline).min()
        }
    };
    match earliest {
        Some(UnixMillis(at @ ..DEADLINE_MIN)) => {
            let year = 1970 + at / 31_557_600_000;
            Err(format!("expires_at must be in milliseconds since 1970, and {at} lies in the year {year}"))
        }
        _ => Ok(()),
    }
}

/// The first bytes of the content, and all of it: decompressed, and without a byte order mark.
fn unpacked(source: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    fn peek(mut source: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
        let mut start = Vec::new();
        (&mut source).take(16).read_to_end(&mut start)?;
        let start = input::without_bom(&start).to_vec();
        Ok((start.clone(), Box::new(io::Cursor::new(start).chain(source))))
    }
    let (start, source) = peek(source)?;
    match start[..] {
        [0x1f, 0x8b, ..] => peek(Box::new(Damage(flate2::read::MultiGzDecoder::new(source)))),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => peek(Box::new(Damage(zstd::Decoder::new(source)?))),
        _ => Ok((start, source)),
    }
}

/// Reports the errors of a decoder as damage. They have many kinds, and no code of the system.
struct Damage<R>(R);

impl<R: Read> Read for Damage<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|e| {
            if e.raw_os_error().is_some() { e } else { io::Error::new(io::ErrorKind::InvalidData, e) }
        })
    }
}

/// Checks a whole file without storing anything. Returns the identity of the file, and its numbers of keys. `db`: the
/// only database that is wanted. A pipe can be read only once, so it is not checked.
///
/// # Errors
/// As [`Input::open`] and [`Input::next_entry`]; `Unsupported` also if emberkeep has no such database.
pub(super) fn check(origin: &Origin, db: Option<u32>, len_max: u64) -> Result<About> {
    let mut about = About { run_id: "a pipe".into(), ..About::default() };
    let Origin::File(path) = origin else { return Ok(about) };
    if !origin.is_repeatable() {
        return Ok(about);
    }
    let mut input = Input::open(origin, len_max)?;
    let file = path.metadata().map_err(|e| failed(&input.name, &e))?;
    let changed =
        file.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    about.run_id = format!("{} bytes of {}", file.len(), changed.as_nanos());
    while let Some(entry) = input.next_entry()? {
        if entry.ends_key() && db.is_none_or(|db| db == entry.db) {
            about.keys.entry(entry.db).or_default().all += 1;
        }
    }
    match about.keys.keys().find(|&&db| db >= DATABASES.into()) {
        Some(db) => Err(Error::new(
            Code::Unsupported,
            format!(
                "{} has keys in database {db}, and emberkeep has databases 0 to {}; choose one with --db",
                input.name,
                DATABASES - 1
            ),
        )),
        None => Ok(about),
    }
}

fn failed(name: &str, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::InvalidData => damaged(name, &error.to_string()),
        io::ErrorKind::Unsupported if error.to_string().starts_with(rdb::APPEND_ONLY) => {
            Error::new(Code::Unsupported, format!("{name} cannot be imported: {}", rdb::APPEND_ONLY))
        }
        io::ErrorKind::Unsupported => Error::new(
            Code::Unsupported,
            format!(
                "{name} cannot be read to its end: {error}\nimport from the running server instead, which skips the \
                 types that cannot be copied: emberkeep import redis://host:port"
            ),
        ),
        _ => Error::new(Code::Io, format!("cannot read {name}: {error}")),
    }
}

fn damaged(name: &str, why: &str) -> Error {
    Error::new(Code::CorruptExport, format!("{name} is damaged: {why}"))
}
