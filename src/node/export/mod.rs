//! Exports: one file with every live entry of all databases, to read, to copy, or to load again.
//!
//! A name is a bare file name inside `<data_dir>/exports`. Its ending selects the format: `.json` for people and `jq`, `.hfs`
//! for machines (checksummed). Entries are streamed in both directions: memory holds one page of shared entries, or one record.
//! Values are not compressed.
//!
//! Saving writes a temporary file, syncs it, renames it and syncs the directory: a crash leaves
//! the old file or the new one, and perhaps a temporary file that the next save removes. Loading
//! reads the file twice: first to verify all of it, then to store it. A damaged file loads
//! nothing.
//!
//! An export is not a snapshot: concurrent writes may or may not be in it, and recovery never uses it.

mod binary;
mod file;
mod json;

use std::{
    borrow::Cow,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use emberkeep_storage::{
    Commit, Condition, Cursor, Engine, ErrorKind, Expiry, Key, PutOutcome, UnixMillis, Write,
    limits::{KEY_LEN_MAX, VALUE_LEN_MAX},
    vfs::Vfs,
};

pub use self::{
    file::NewFile,
    json::{read_line, write_line},
};
use super::{
    DATABASES,
    error::{Code, Error, Result},
};
use crate::name::EXPORT_MAGIC;

/// The default file of `/save` and `/load`.
pub const NAME_DEFAULT: &str = "cache.json";
const NAME_LEN_MAX: usize = 128;
/// Bytes that a record may have in addition to its key and its value.
const RECORD_OVERHEAD: u64 = 64 << 10;
/// Entries per page of the scan. They are shared with the cache, not copied.
const PAGE: usize = 64;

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

/// What was saved.
#[derive(Clone, Debug)]
pub struct Saved {
    /// Entries in the file.
    pub keys: u64,
    /// Length of the file.
    pub bytes: u64,
}

/// What was loaded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Loaded {
    /// Entries stored.
    pub keys: u64,
    /// Entries skipped because they had expired.
    pub expired_skipped: u64,
}

/// One entry in a file.
#[derive(Debug)]
pub struct Record<'a> {
    /// The database that a client of Redis selects for it.
    pub database: u16,
    /// Its key.
    pub key: Cow<'a, [u8]>,
    /// Its value.
    pub value: Cow<'a, [u8]>,
    /// The media type of the value, if it has one.
    pub content_type: Option<Cow<'a, str>>,
    /// When it expires, by the system clock.
    pub deadline: Option<UnixMillis>,
}

/// Called for each record.
type Visit<'v> = dyn FnMut(Record<'_>) -> Result<()> + 'v;

/// The directory of exports.
pub(crate) struct Exports {
    vfs: Arc<dyn Vfs>,
    data_dir: PathBuf,
}

impl Exports {
    /// Exports go to `exports` in `data_dir`. Both directories are created when they are first needed.
    pub(super) fn new(vfs: Arc<dyn Vfs>, data_dir: PathBuf) -> Exports {
        Exports { vfs, data_dir }
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.data_dir.join("exports")
    }

    pub(super) fn save(&self, engine: &Engine, name: &ExportName) -> Result<Saved> {
        let (vfs, dir) = (&*self.vfs, self.dir());
        make_dir(vfs, &self.data_dir)?;
        make_dir(vfs, &dir)?;
        // Only one export runs at a time, so no other one uses this name.
        let temporary = format!(".{}.tmp", name.name);
        let mut file =
            NewFile::create(vfs, &dir, &name.name, &temporary).map_err(|e| failed("create", &dir, e))?;
        let keys = match name.format {
            Format::Json => json::write(&mut file, |each| entries(engine, each)),
            Format::Binary => binary::write(&mut file, |each| entries(engine, each)),
        }?;
        let bytes = file.publish().map_err(|e| failed("publish", &dir, e))?;
        Ok(Saved { keys, bytes })
    }

    pub(super) fn load(&self, engine: &Engine, name: &ExportName) -> Result<Loaded> {
        let dir = self.dir();
        check_kind(&*self.vfs, &dir, name)?;
        let path = dir.join(&name.name);
        let settings = engine.settings();
        let len_max = record_len_max(settings.max_key_bytes, settings.max_value_bytes);
        let read = |visit: &mut Visit<'_>| -> Result<()> {
            let mut source = file::open(&*self.vfs, &path).map_err(|e| failed("open", &path, e))?;
            match name.format {
                Format::Json => json::read(&mut source, len_max, visit),
                Format::Binary => binary::read(&mut source, len_max, visit),
            }
        };
        let mut number = 0u64;
        read(&mut |record| {
            number += 1;
            verify(engine, &record).map_err(|why| damaged(format!("{why}, record={number}")))
        })
        .map_err(|e| Error::new(e.code(), format!("nothing was loaded: {}", e.detail())))?;
        let mut storing = Storing { engine, loaded: Loaded::default(), last: None };
        match read(&mut |record| storing.store(&record)) {
            Ok(()) => storing.finish(),
            // An error of the disk or the log, or the file was changed between the two passes.
            Err(e) => Err(Error::new(
                e.code(),
                format!("only a part was loaded: {}, keys={}", e.detail(), storing.loaded.keys),
            )),
        }
    }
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

/// The longest record for these limits. Base64 takes a third more.
fn record_len_max(key_len_max: usize, value_len_max: usize) -> u64 {
    (key_len_max + value_len_max) as u64 * 4 / 3 + RECORD_OVERHEAD
}

/// Verifies a file at any path. Returns its format and its number of records, or `None` if it is not an export. Holds one
/// record in memory.
///
/// # Errors
/// `CorruptExport` if it is an export and damaged, `Io`.
pub fn check(vfs: &dyn Vfs, path: &Path) -> Result<Option<(&'static str, u64)>> {
    let open = || file::open(vfs, path).map_err(|e| failed("open", path, e));
    let mut start = Vec::new();
    open()?.take(EXPORT_MAGIC.len() as u64).read_to_end(&mut start).map_err(|e| failed("read", path, e))?;
    let mut records = 0;
    let mut count = |_: Record<'_>| {
        records += 1;
        Ok(())
    };
    let len_max = record_len_max(KEY_LEN_MAX, VALUE_LEN_MAX);
    let what = if start == EXPORT_MAGIC {
        binary::read(&mut open()?, len_max, &mut count)?;
        "export, binary"
    } else if path.extension().is_some_and(|e| e == "json") {
        json::read(&mut open()?, len_max, &mut count)?;
        "export, JSON"
    } else {
        return Ok(None);
    };
    Ok(Some((what, records)))
}

/// Calls `each` for every entry that has not expired.
fn entries(engine: &Engine, each: &mut Visit<'_>) -> Result<()> {
    for database in 0..DATABASES {
        // A scan visits the entries of all databases, so empty databases are skipped.
        if engine.count(database).map_err(Error::from_engine)? > 0 {
            entries_of(engine, database, each)?;
        }
    }
    Ok(())
}

fn entries_of(engine: &Engine, database: u16, each: &mut Visit<'_>) -> Result<()> {
    let all = Key { namespace: database, bytes: b"" };
    let mut next = Some(Cursor::START);
    while let Some(cursor) = next {
        let page = engine.scan(cursor, all, PAGE).wait().map_err(Error::from_engine)?;
        let moment = engine.moment();
        for entry in page.entries.iter().filter(|e| e.deadline().is_none_or(|at| at > moment.engine_now())) {
            let value = entry.value().map_err(Error::from_engine)?;
            each(Record {
                database,
                key: Cow::Borrowed(entry.key().bytes),
                value: Cow::Borrowed(&value),
                content_type: entry.content_type().map(Cow::Borrowed),
                deadline: entry.deadline().map(|deadline| moment.to_system(deadline)),
            })?;
        }
        next = page.next;
    }
    Ok(())
}

/// Checks that the engine would accept the record.
fn verify(engine: &Engine, record: &Record<'_>) -> Result<(), String> {
    if record.database >= DATABASES {
        return Err(format!("a database must be from 0 to {}, got={}", DATABASES - 1, record.database));
    }
    let write = Write { content_type: record.content_type.as_deref(), ..Write::new(&record.value) };
    engine.check_write(&*record.key, &write).map_err(|error| error.to_string())
}

/// Stores records one after the other. Waits only for the last commit: the log is in order, so it covers all earlier ones.
struct Storing<'e> {
    engine: &'e Engine,
    loaded: Loaded,
    last: Option<Commit<PutOutcome>>,
}

impl Storing<'_> {
    fn store(&mut self, record: &Record<'_>) -> Result<()> {
        let deadline = record.deadline.map(|instant| self.engine.moment().to_engine(instant));
        if deadline.is_some_and(|deadline| deadline <= self.engine.now()) {
            self.loaded.expired_skipped += 1;
            return Ok(());
        }
        let bytes = record.key.len() + record.value.len();
        let write = Write { content_type: record.content_type.as_deref(), ..Write::new(&record.value) };
        let key = Key { namespace: record.database, bytes: &record.key };
        let prepared = self.engine.prepare(key, &write).map_err(Error::from_engine)?;
        let expiry = deadline.map_or(Expiry::Never, Expiry::At);
        loop {
            match self.engine.put_prepared(&prepared, expiry, Condition::Always, None) {
                Ok(commit) => {
                    self.last = Some(commit);
                    self.loaded.keys += 1;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    self.engine.ready(bytes).wait().map_err(Error::from_engine)?;
                }
                Err(error) => return Err(Error::from_engine(error)),
            }
        }
    }

    fn finish(self) -> Result<Loaded> {
        if let Some(commit) = self.last {
            commit.wait().map_err(Error::from_commit)?;
        }
        Ok(self.loaded)
    }
}

/// Creates a directory durably, unless it exists.
fn make_dir(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    match vfs.create_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Ok(()) => {
            let parent = dir.parent().unwrap_or(dir);
            vfs.sync_dir(parent).map_err(|e| failed("sync", parent, e))
        }
        Err(e) => Err(failed("create", dir, e)),
    }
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
        visit(Record {
            database: 0,
            key: Cow::Borrowed(b"plain"),
            value: Cow::Borrowed(b"value"),
            content_type: Some(Cow::Borrowed("text/plain")),
            deadline: Some(UnixMillis(4_102_444_800_000)),
        })?;
        visit(Record {
            database: 0,
            key: Cow::Borrowed(b"\xff\x00"),
            value: Cow::Borrowed(b"\xfe\x01\x02"),
            content_type: None,
            deadline: None,
        })
    }

    /// `tests/http/exports.rs` loads the same files.
    #[test]
    fn exports_have_the_bytes_of_version_1() {
        let (mut hfs, mut text) = (Vec::new(), Vec::new());
        assert_eq!(binary::write(&mut hfs, records).unwrap(), 2);
        assert_eq!(json::write(&mut text, records).unwrap(), 2);
        assert_eq!(hfs, include_bytes!("../../../tests/golden/v1/export.hfs"));
        assert_eq!(text, include_bytes!("../../../tests/golden/v1/export.json"));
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
