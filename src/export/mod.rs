//! Exports: one file with every live entry of all databases, to read, to copy, or to load again.
//!
//! A name is a bare file name inside `<data_dir>/exports`. Its ending selects the format: `.json` for people and `jq`, `.hfs`
//! for machines (checksummed). Entries are streamed in both directions: memory holds one page of shared entries, or one record.
//! Values are not compressed. A large collection has several records.
//!
//! Saving writes a temporary file, syncs it, renames it and syncs the directory: a crash leaves
//! the old file or the new one, and perhaps a temporary file that the next save removes. Loading
//! reads the file twice: first to verify all of it, then to store it. A damaged file loads
//! nothing. A large collection is stored in several transactions: clients see it grow, and a crash may leave its beginning.
//!
//! An export is of one moment, because its entries come from a frozen view of the engine. If the view cannot keep that moment,
//! saving fails. Recovery never uses an export.

mod binary;
mod elements;
pub(crate) mod file;
mod json;
mod line;
mod load;
mod part;
mod stream;

use std::{
    borrow::Cow,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use emberkeep_storage::{
    Collection, Element, Engine, Entry, ErrorKind, Key, UnixMillis,
    internal::{
        Moment,
        limits::{KEY_LEN_MAX, VALUE_LEN_MAX},
        stream::Record as StreamRecord,
        vfs::Vfs,
    },
};

pub(crate) use self::file::NewFile;
pub use self::line::{read_line, write_line};
use self::{
    binary::Version,
    elements::PART_BYTES,
    load::{Storing, verify},
};
pub(crate) use self::{
    elements::Elements,
    line::{element_json, read_item, write_part},
    part::{Item, Part, Sequence},
    stream::RecordJson,
};
use super::{
    directory::create_dirs,
    error::{Code, Error, Result},
};
use crate::name::EXPORT_MAGIC;

/// The default file of `/save` and `/load`.
pub(crate) const NAME_DEFAULT: &str = "cache.json";
const NAME_LEN_MAX: usize = 128;
/// Bytes that a record may have in addition to its key and its value.
const RECORD_OVERHEAD: u64 = 64 << 10;

/// The name of an export: bare, and with one of the two endings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportName {
    name: String,
    format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Json,
    Binary,
}

impl ExportName {
    /// Takes a bare file name: never a path, nothing hidden.
    ///
    /// # Errors
    /// `InvalidArgument`, with the rules for names.
    pub fn parse(name: &str) -> Result<ExportName> {
        let format = match name.rsplit_once('.') {
            Some((_, "json")) => Some(Format::Json),
            Some((_, "hfs")) => Some(Format::Binary),
            _ => None,
        };
        let bare = !name.contains(['/', '\\', '\0']) && !name.contains("..") && !name.starts_with('.');
        let printable = !name.chars().any(char::is_control);
        match format {
            Some(format) if bare && printable && name.len() <= NAME_LEN_MAX => {
                Ok(ExportName { name: name.to_owned(), format })
            }
            _ => Err(Error::invalid(format!(
                "file must be a bare name ending in .json or .hfs, at most {NAME_LEN_MAX} bytes, without / \\ or .. \
                 and not hidden, got={:?}",
                name.chars().take(40).collect::<String>()
            ))),
        }
    }

    /// The name as given.
    pub fn as_str(&self) -> &str {
        &self.name
    }
}

/// The result of saving an export.
#[derive(Clone, Debug)]
pub struct Saved {
    /// Entries in the file.
    pub keys: u64,
    /// Length of the file.
    pub bytes: u64,
}

/// The result of loading an export.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loaded {
    /// Entries stored.
    pub keys: u64,
    /// Entries skipped because they had expired.
    pub expired_skipped: u64,
}

/// One string in a file.
#[derive(Debug)]
pub struct Record<'a> {
    /// The database that a client of Redis selects for it.
    pub database: u16,
    /// The key.
    pub key: Cow<'a, [u8]>,
    /// The value.
    pub value: Cow<'a, [u8]>,
    /// The media type of the value, if it has one.
    pub content_type: Option<Cow<'a, str>>,
    /// When the entry expires, by the system clock.
    pub deadline: Option<UnixMillis>,
}

/// Called for each record.
type Visit<'v> = dyn FnMut(Item<'_>) -> Result<()> + 'v;

/// The directory of exports.
pub(crate) struct Exports {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
}

impl Exports {
    /// Exports go to `exports` in `data_dir`. Both directories are created when they are first needed.
    pub(crate) fn new(vfs: Arc<dyn Vfs>, data_dir: PathBuf) -> Exports {
        Exports { vfs, data_dir }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.data_dir.join("exports")
    }

    pub(crate) fn save(&self, engine: &Engine, name: &ExportName) -> Result<Saved> {
        // The version comes first in the file, and only the last entry shows that there is no collection.
        match self.save_as(engine, name, Version::Strings) {
            Err(error) if error.code() == Code::NeedsUpgrade => {
                self.save_as(engine, name, Version::Collections)
            }
            saved => saved,
        }
    }

    fn save_as(&self, engine: &Engine, name: &ExportName, version: Version) -> Result<Saved> {
        let (vfs, dir) = (&*self.vfs, self.dir());
        create_dirs(vfs, &dir).map_err(|e| failed("create", &dir, e))?;
        // Only one export runs at a time, so no other one uses this name.
        let temporary = format!(".{}.tmp", name.name);
        let mut file =
            NewFile::create(vfs, &dir, &name.name, &temporary).map_err(|e| failed("create", &dir, e))?;
        let keys = match name.format {
            Format::Json => json::write(&mut file, |each| entries(engine, each)),
            Format::Binary => binary::write(&mut file, version, |each| entries(engine, each)),
        }?;
        let bytes = file.publish().map_err(|e| failed("publish", &dir, e))?;
        Ok(Saved { keys, bytes })
    }

    pub(crate) fn load(&self, engine: &Engine, name: &ExportName) -> Result<Loaded> {
        let dir = self.dir();
        check_kind(&*self.vfs, &dir, name)?;
        let path = dir.join(&name.name);
        let len_max = record_len_max(engine.max_key_bytes(), engine.max_value_bytes());
        let read = |visit: &mut Visit<'_>| -> Result<()> {
            let mut source = file::open(&*self.vfs, &path).map_err(|e| failed("open", &path, e))?;
            read_items(name.format, &mut source, len_max, visit)
        };
        let mut number = 0u64;
        read(&mut |item| {
            number += 1;
            verify(engine, &item).map_err(|why| damaged(format!("{why}, record={number}")))
        })
        .map_err(|e| Error::new(e.code(), format!("nothing was loaded: {}", e.detail())))?;
        let mut storing = Storing::new(engine);
        // An error of the disk or the log, or the file was changed between the two passes.
        let Err(e) = read(&mut |item| storing.store(item)) else { return storing.finish() };
        let incomplete = storing.abandon().map(|key| format!(" incomplete_key={key:?}")).unwrap_or_default();
        let keys = storing.loaded.keys;
        Err(Error::new(e.code(), format!("only a part was loaded: {}, keys={keys}{incomplete}", e.detail())))
    }
}

/// Passes every item of a file to `visit`, and verifies that its collections are complete.
fn read_items(format: Format, source: &mut file::Source, len_max: u64, visit: &mut Visit<'_>) -> Result<()> {
    let mut sequence = Sequence::default();
    let visit = &mut |item: Item<'_>| sequence.check(&item).map_err(damaged).and_then(|()| visit(item));
    match format {
        Format::Json => json::read(source, len_max, visit),
        Format::Binary => binary::read(source, len_max, visit),
    }?;
    sequence.end().map_err(damaged)
}

/// Refuses anything but a regular file: opening a pipe can block for ever, a device may have no end, and a link may point out
/// of the directory.
fn check_kind(vfs: &dyn Vfs, dir: &Path, name: &ExportName) -> Result<()> {
    let files = vfs.list(dir).map_err(|e| failed("open", dir, e))?;
    match files.iter().find(|file| file.name == name.name) {
        Some(file) if !file.is_file => Err(Error::invalid(format!(
            "an export must be a regular file, not a link, a pipe or a device: copy it into the exports directory, \
             file={:?}",
            name.name
        ))),
        _ => Ok(()),
    }
}

/// The longest record for these limits. Both a field and its value may have the longest length. Base64 takes a third more.
fn record_len_max(key_len_max: usize, value_len_max: usize) -> u64 {
    (key_len_max + (2 * value_len_max).max(2 * PART_BYTES)) as u64 * 4 / 3 + RECORD_OVERHEAD
}

/// Verifies a file at any path. Returns its format and its number of keys, or `None` if it is not an export. Holds one
/// record in memory.
///
/// # Errors
/// `CorruptExport` if it is an export and damaged, `Io`.
pub fn check(vfs: &dyn Vfs, path: &Path) -> Result<Option<(&'static str, u64)>> {
    let open = || file::open(vfs, path).map_err(|e| failed("open", path, e));
    let mut start = Vec::new();
    open()?.take(EXPORT_MAGIC.len() as u64).read_to_end(&mut start).map_err(|e| failed("read", path, e))?;
    let (format, what) = if start == EXPORT_MAGIC {
        (Format::Binary, "export, binary")
    } else if path.extension().is_some_and(|e| e == "json") {
        (Format::Json, "export, JSON")
    } else {
        return Ok(None);
    };
    let mut keys = 0;
    read_items(format, &mut open()?, record_len_max(KEY_LEN_MAX, VALUE_LEN_MAX), &mut |item| {
        keys += u64::from(item.ends_key());
        Ok(())
    })?;
    Ok(Some((what, keys)))
}

/// Calls `each` for every entry, as it was when the call began.
fn entries(engine: &Engine, each: &mut Visit<'_>) -> Result<()> {
    let unfrozen = |error: emberkeep_storage::Error| match error.kind() {
        ErrorKind::Overloaded | ErrorKind::Conflict => {
            Error::new(Code::Overloaded, format!("nothing was saved, try again: {error}"))
        }
        _ => Error::from_engine(error),
    };
    let mut view = engine.freeze().map_err(Error::from_engine)?;
    while let Some(page) = view.next_page().map_err(unfrozen)? {
        let moment = engine.moment();
        for entry in engine.load_each(page) {
            items_of(&entry.map_err(Error::from_engine)?, view.now(), moment, each)?;
        }
    }
    Ok(())
}

fn items_of(entry: &Entry, now: UnixMillis, moment: Moment, each: &mut Visit<'_>) -> Result<()> {
    let Key { namespace: database, bytes: key } = entry.key();
    let deadline = entry.deadline().map(|deadline| moment.to_system(deadline));
    let Some(collection) = entry.collection(now) else {
        let value = entry.value().map_err(Error::from_engine)?;
        let content_type = entry.content_type().map(Cow::Borrowed);
        let (key, value) = (Cow::Borrowed(key), Cow::Borrowed(&*value));
        return each(Item::String(Record { database, key, value, content_type, deadline }));
    };
    let mut part = Part::first(database.into(), key, deadline, collection.data_type());
    let mut header = Vec::new();
    for element in with_header(collection, &mut header) {
        if !part.elements.has_room(&element) {
            each(Item::Part(part.split_off()))?;
        }
        part.elements.push(&Element { deadline: element.deadline.map(|at| moment.to_system(at)), ..element });
    }
    // All fields of a hash may have expired.
    if part.elements.is_empty() { Ok(()) } else { each(Item::Part(part)) }
}

/// The elements of a collection. The header of a stream gets its true last id, which importers pass to `XSETID`.
fn with_header<'a>(collection: Collection<'a>, buffer: &'a mut Vec<u8>) -> impl Iterator<Item = Element<'a>> {
    let header = collection.stream().map(move |stream| StreamRecord::Header(stream.header()).encode(buffer));
    collection.iter().map(move |element| match header {
        Some((name, value)) if name == element.name => Element::field(name, value),
        _ => element,
    })
}

fn damaged(why: impl std::fmt::Display) -> Error {
    Error::new(Code::CorruptExport, format!("the file is damaged: {why}"))
}

fn failed(what: &str, path: &Path, error: io::Error) -> Error {
    let code = match error.kind() {
        io::ErrorKind::NotFound if what == "open" => Code::ExportNotFound,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Code::StorageFull,
        _ => Code::Io,
    };
    Error::new(code, format!("cannot {what} the export: {error}, path={}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One record with all fields, and one without the optional ones.
    fn records(visit: &mut Visit<'_>) -> Result<()> {
        visit(Item::String(Record {
            database: 0,
            key: Cow::Borrowed(b"plain"),
            value: Cow::Borrowed(b"value"),
            content_type: Some(Cow::Borrowed("text/plain")),
            deadline: Some(UnixMillis(4_102_444_800_000)),
        }))?;
        visit(Item::String(Record {
            database: 0,
            key: Cow::Borrowed(b"\xff\x00"),
            value: Cow::Borrowed(b"\xfe\x01\x02"),
            content_type: None,
            deadline: None,
        }))
    }

    /// `tests/http/exports.rs` loads the same files.
    #[test]
    fn exports_have_the_bytes_of_version_1() {
        let (mut hfs, mut text) = (Vec::new(), Vec::new());
        assert_eq!(binary::write(&mut hfs, Version::Strings, records).unwrap(), 2);
        assert_eq!(json::write(&mut text, records).unwrap(), 2);
        assert_eq!(hfs, include_bytes!("../../tests/golden/v1/export.hfs"));
        assert_eq!(text, include_bytes!("../../tests/golden/v1/export.json"));
    }

    #[test]
    fn a_name_is_bare_and_says_its_format() {
        assert_eq!(ExportName::parse("cache.json").unwrap().format, Format::Json);
        assert_eq!(ExportName::parse("a b-c_1.hfs").unwrap().format, Format::Binary);
        let long = format!("{}.json", "x".repeat(124));
        for name in [
            "",
            "cache",
            ".json",
            "../a.json",
            "a/b.json",
            "a\\b.json",
            "/etc/passwd.json",
            "..json",
            "a..json",
            "a.json/",
            ".hidden.hfs",
            "a\0.json",
            "a\n.json",
            "a.JSON",
            "a.json.txt",
            &long,
        ] {
            assert!(ExportName::parse(name).is_err(), "{name:?}");
        }
    }
}
