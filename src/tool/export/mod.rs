//! Copies all keys of a running emberkeep into a file in an open format.
//!
//! [`run`] fetches a dump of each replica set, which is of one moment, and converts it (`import::download`). After a failover, it
//! fetches the dump of that set again from the new primary.
//!
//! If a node gives no dump, its databases are read with SCAN, which is reported as an omission. A key that exists from the beginning
//! to the end is then in the file, but two keys may be of different moments, and so may the elements of a collection that is too large
//! for one reply (`import::fetch`). Memory holds one batch of values, and the names of the keys in one part of the server's index.
//! After a failover, the scan of that set begins again at its new primary, and passes over the keys that are written.
//!
//! The file gets its name when it is complete and synced. After an error or a crash, an older file of that name is
//! unchanged.
//!
//! Not here: the formats (`rdb`, and `export` for the lines of JSON).

#![expect(clippy::disallowed_methods, reason = "it talks to a real server, in real time")]

mod output;
mod resume;
mod written;

use std::{
    collections::{BTreeMap, HashSet},
    io::{self, BufWriter, Write},
    path::PathBuf,
    time::{Duration, Instant},
};

use emberkeep_storage::Cursor;

pub(crate) use self::output::Sink;
use self::{output::Output, resume::Nodes, written::Written};
use super::{
    dir_of,
    import::{
        address::Address,
        all_doubts,
        connection::Trouble,
        download::Dump,
        fetch::{Fetched, RESTLESS},
        libraries::name_of,
        omissions::{Omission, Omissions},
        slot_scan::{SlotScan, Visit},
        source::{Lifetime, PAGE_KEYS, Source, Text},
        spool::Spool,
    },
    new_file,
    progress::{Bar, Unit},
};
pub(crate) use crate::rdb::collection::Dialect;
use crate::{
    error::{Code, Error, Result},
    name, rdb,
};

/// How often keys are read again that change their type while they are read.
const READS_MAX: usize = 4;

const ONLY_FOR_REDIS: &str = "fields of hashes have TTLs, so the file needs Redis 7.4 or later; for Valkey, export with --format valkey";

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// One JSON object per line.
    Ndjson,
    /// A dump file of Redis.
    Rdb,
}

/// What to copy, and how.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The server that is read; only its database, if it names one.
    pub source: Address,
    /// The format of the file.
    pub format: Format,
    /// The file; `None`: stdout.
    pub file: Option<PathBuf>,
}

/// What was copied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Exported {
    /// Keys in the file.
    pub keys: u64,
    /// Bytes of their values.
    pub bytes: u64,
    /// Time that it took.
    pub elapsed: Duration,
}

/// Runs an export. `one_set`: only the keys of the named node. Also returns why keys may be missing, or have wrong deadlines, and
/// what was left out.
///
/// # Errors
/// `Io`: there is no new file, and an older one is unchanged. Stdout may have received a part.
pub(crate) fn run(
    options: &Options,
    one_set: bool,
    dialect: Dialect,
) -> Result<(Exported, Option<String>, Omissions)> {
    let begun = Instant::now();
    let mut export = Export::open(&options.source, one_set).map_err(failed)?;
    export.dump_dir =
        Some(options.file.as_deref().map_or_else(std::env::temp_dir, |path| dir_of(path).to_owned()));
    match &options.file {
        None => {
            let mut out =
                export.copy(options.format, dialect, BufWriter::new(io::stdout().lock())).map_err(failed)?;
            out.flush().map_err(|e| unwritten(&e))?;
        }
        Some(path) => {
            let file = export.copy(options.format, dialect, new_file(path)?).map_err(failed)?;
            if let Some(why) = export.doubt.as_ref().filter(|_| path.exists()) {
                let what = "is kept, because the export may be incomplete; name a new file to export anyway";
                return Err(Error::new(Code::Behind, format!("{} {what}: {why}", path.display())));
            }
            file.publish().map_err(|e| unwritten(&e))?;
        }
    }
    let clock = export.clock_doubt.map(|why| format!("{why}: correct the clock, and export again"));
    Ok((
        Exported { elapsed: begun.elapsed(), ..export.exported },
        all_doubts([export.doubt, clock]),
        export.omissions,
    ))
}

/// Hands all keys to a sink, or fails. The server must take no writes, because it is scanned.
pub(crate) fn copy_into(source: &Address, sink: &mut impl Sink) -> Result<(), Trouble> {
    let mut export = Export::open(source, false)?;
    export.read_all(sink)?;
    export.doubt.map_or(Ok(()), |why| Err(Trouble::fatal(format!("the copy may be incomplete: {why}"))))
}

fn failed(trouble: Trouble) -> Error {
    match trouble {
        Trouble::Lost(why) => Error::new(Code::Io, format!("{why}\nnothing was exported: start again")),
        Trouble::Fatal(error) => error,
    }
}

fn unwritten(error: &io::Error) -> Error {
    Error::new(Code::Io, format!("cannot write the export: {error}"))
}

/// A running export.
struct Export {
    /// The node that was named, or its successor.
    seed: Address,
    nodes: Nodes,
    /// Where the dump of a node waits. `None`: nodes are only scanned.
    dump_dir: Option<PathBuf>,
    /// The code of the function libraries, by their names.
    libraries: BTreeMap<String, Vec<u8>>,
    omissions: Omissions,
    /// The node that was named, until it is read.
    named: Option<Visit>,
    /// `None`: only that node is read.
    slot_scan: Option<SlotScan>,
    /// `None`: there is only one visit.
    written: Option<Written>,
    progress: Bar,
    exported: Exported,
    /// Why keys may be missing.
    doubt: Option<String>,
    /// Why deadlines may be wrong.
    clock_doubt: Option<String>,
    /// A field of a hash in the file has a deadline.
    has_timed_fields: bool,
    /// The current visit has written a deadline.
    has_deadlines: bool,
}

impl Export {
    /// Connects, and makes sure that this is emberkeep: other servers may return a key in any two pages.
    fn open(seed: &Address, one_set: bool) -> Result<Export, Trouble> {
        let mut source = Source::open(seed)?;
        let about = source.about()?;
        if about.server_name != name::PRODUCT {
            return Err(Trouble::fatal(format!(
                "{seed} is not emberkeep; redis-cli --rdb FILE exports a Redis server"
            )));
        }
        let doubt = about.doubt(seed).filter(|_| one_set);
        if one_set && about.is_cluster {
            source.read_here()?;
        }
        let nodes = Nodes::of(seed, &mut source, &about)?;
        Ok(Export {
            seed: seed.clone(),
            dump_dir: None,
            libraries: BTreeMap::new(),
            omissions: Omissions::default(),
            written: ((about.is_cluster || nodes.may_fail_over()) && !one_set).then(Written::default),
            nodes,
            named: one_set.then_some(Visit { source, about, is_one_of_many: false }),
            slot_scan: (!one_set).then(SlotScan::default),
            progress: Bar::new(Unit::Keys, false),
            exported: Exported::default(),
            doubt,
            clock_doubt: None,
            has_timed_fields: false,
            has_deadlines: false,
        })
    }

    /// Writes all databases, and returns `out`.
    fn copy<W: Write>(&mut self, format: Format, dialect: Dialect, out: W) -> Result<W, Trouble> {
        let unwritten = |e: io::Error| Trouble::Fatal(unwritten(&e));
        let mut output = Output::new(format, dialect, out).map_err(unwritten)?;
        self.read_all(&mut output)?;
        for (name, code) in &self.libraries {
            if !output.library(code).map_err(unwritten)? {
                self.omissions.note(Omission::Functions, format!("{name} (only an RDB file can hold it)"));
            }
        }
        if self.has_timed_fields && (format, dialect) == (Format::Rdb, Dialect::Redis) {
            self.progress.say(ONLY_FOR_REDIS);
        }
        output.finish().map_err(unwritten)
    }

    /// Visits each primary, and continues after a failover.
    fn read_all(&mut self, output: &mut impl Sink) -> Result<(), Trouble> {
        // The first failure since a key was written, and the number of keys then.
        let mut failure = None;
        loop {
            let why = match self
                .next()
                .and_then(|visit| visit.map(|visit| self.visit(visit, output)).transpose())
            {
                Ok(None) => break,
                Ok(Some(())) => continue,
                Err(Trouble::Lost(why)) if self.nodes.may_fail_over() && self.written.is_some() => why,
                Err(trouble) => return Err(trouble),
            };
            failure = failure.filter(|(_, keys)| *keys == self.exported.keys);
            let (since, _) = *failure.get_or_insert_with(|| {
                self.progress
                    .say(&format!("{}; waiting for a primary", why.lines().next().unwrap_or_default()));
                (Instant::now(), self.exported.keys)
            });
            self.seed = self.nodes.find_primary(since).ok_or(Trouble::Lost(why))?;
            self.slot_scan.iter_mut().for_each(SlotScan::abandon);
        }
        self.doubt = self.doubt.take().or_else(|| self.slot_scan.as_ref()?.doubt(&self.seed));
        Ok(())
    }

    fn visit(&mut self, mut visit: Visit, output: &mut impl Sink) -> Result<(), Trouble> {
        self.nodes.learn_at(&mut visit)?;
        let visible = visit.source.visible_slots()?;
        let skewed = visit.source.clock_doubt()?;
        if let Some(why) = visit.source.hidden_content_types()? {
            self.omissions.note(Omission::ContentTypes, why);
        }
        // Libraries belong to no database.
        if self.seed.db.is_none() {
            self.read_libraries(&mut visit.source)?;
        }
        visit.about.keys.retain(|db, _| self.seed.db.is_none_or(|only| only == *db));
        let total = (!visit.is_one_of_many).then(|| visit.about.keys.values().map(|keys| keys.all).sum());
        self.progress.stage("exporting", self.exported.keys, total);
        let dump = self.download_or_scan(&mut visit, output)?;
        if let Some(slot_scan) = &mut self.slot_scan {
            slot_scan.watch(&mut visit)?;
        } else if visible.is_none()
            || visible != visit.source.visible_slots()?
            || !visit.source.take_redirected().is_empty()
        {
            self.doubt =
                Some(format!("{} has keys that it does not serve, because slots are moving", self.seed));
        }
        if let Some(dump) = dump {
            self.convert(dump, &visit, output)?;
        }
        self.slot_scan.iter_mut().for_each(SlotScan::finish);
        if std::mem::take(&mut self.has_deadlines) {
            self.clock_doubt = self.clock_doubt.take().or(skewed);
        }
        Ok(())
    }

    fn read_libraries(&mut self, source: &mut Source) -> Result<(), Trouble> {
        let omissions = &mut self.omissions;
        for code in
            source.libraries()?.map_err(|why| omissions.note(Omission::Functions, why)).unwrap_or_default()
        {
            let name = name_of(&code);
            if *self.libraries.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                omissions.note(Omission::Functions, format!("{name} (its code differs between two sets)"));
            }
        }
        Ok(())
    }

    /// Returns a dump of the node, or else writes its keys.
    fn download_or_scan(
        &mut self,
        visit: &mut Visit,
        output: &mut impl Sink,
    ) -> Result<Option<Dump>, Trouble> {
        let why = match self.dump_dir.as_ref().map(|dir| visit.download(&self.seed, dir)).transpose()? {
            Some(Ok(dump)) => return Ok(Some(dump)),
            failed => failed.and_then(Result::err),
        };
        let before = self.exported.keys;
        let scanned = visit.about.keys.clone().into_iter().try_for_each(|(db, keys)| {
            output.database(db, keys)?;
            self.database(visit, db, output)
        });
        // A node that is lost before its first key has left nothing in the file.
        if let Some(why) = why.filter(|_| scanned.is_ok() || self.exported.keys > before) {
            self.omissions.note(Omission::Scan, why);
        }
        scanned.map(|()| None)
    }

    /// Writes the keys of a dump whose slots have stayed on its node.
    fn convert(&mut self, mut dump: Dump, visit: &Visit, output: &mut impl Sink) -> Result<(), Trouble> {
        let unread = |error| Trouble::fatal(format!("cannot read a temporary file: {error}"));
        let mut selected = None;
        dump.read_collections();
        while let Some(rdb::Entry { db, key, value, expires }) = dump.next_entry().map_err(unread)? {
            if !self.wants(db, &key) {
                continue;
            }
            if selected.replace(db) != Some(db) {
                output.database(db, visit.about.keys.get(&db).copied().unwrap_or_default())?;
            }
            let fetched = match (dump.data_type(), value) {
                (Some(data_type), _) => {
                    let mut spool = Spool::new(data_type);
                    while let Some(element) = dump.next_element().map_err(unread)? {
                        spool.push(&element)?;
                    }
                    Fetched::Collection(spool, expires)
                }
                (None, rdb::Value::Text(value)) => Fetched::Text(Text {
                    value,
                    expires,
                    content_type: dump.content_type().map(str::to_owned),
                }),
                (None, rdb::Value::Other(kind)) => Fetched::Other(kind.to_owned()),
            };
            self.write(db, &key, fetched, output)?;
            self.progress.at(self.exported.keys);
        }
        Ok(())
    }

    /// Whether the current visit writes this key.
    fn wants(&self, db: u32, key: &[u8]) -> bool {
        self.seed.db.is_none_or(|only| only == db)
            && self.slot_scan.as_ref().is_none_or(|slot_scan| slot_scan.wants(key))
            && !self.written.as_ref().is_some_and(|written| written.has(db, key))
    }

    fn next(&mut self) -> Result<Option<Visit>, Trouble> {
        let Some(slot_scan) = &mut self.slot_scan else { return Ok(self.named.take()) };
        let visit = slot_scan.next(&self.seed).map_err(|trouble| match trouble {
            Trouble::Lost(why) => {
                Trouble::Lost(format!("{why}\nif a set is lost, export each of the others with --one-set"))
            }
            fatal => fatal,
        })?;
        match &mut self.written {
            Some(written) => written.recall(|slot| slot_scan.has(slot)).map_err(Trouble::no_scratch)?,
            None if visit.is_some() && self.exported.keys > 0 => {
                return Err(Trouble::Lost(format!("another replica set has joined {}", self.seed)));
            }
            None => {}
        }
        Ok(visit)
    }

    fn database(&mut self, visit: &mut Visit, db: u32, output: &mut impl Sink) -> Result<(), Trouble> {
        // A key that is deleted and written again during the scan can come twice, and Redis refuses a file with
        // the same key twice. Both times it is in the same part of the index.
        let mut seen: HashSet<Vec<u8>> = HashSet::new();
        let mut cursor = Cursor::START;
        loop {
            let mut page = visit.source.scan(db, cursor.0, None, PAGE_KEYS)?;
            page.keys.retain(|key| self.wants(db, key) && seen.insert(key.clone()));
            self.page(&mut visit.source, db, &page.keys, output)?;
            self.slot_scan.iter_mut().try_for_each(|slot_scan| slot_scan.watch(visit))?;
            let next = Cursor(page.cursor);
            if next == Cursor::START
                || self.slot_scan.as_ref().is_some_and(|slot_scan| !slot_scan.is_visiting())
            {
                return Ok(());
            }
            if next.is_restart() {
                return Err(Trouble::Lost(format!("a node of {} has reloaded its data", self.seed)));
            }
            if next.part() != cursor.part() {
                // The page may end in the middle of the next part.
                seen = page.keys.into_iter().collect();
            }
            cursor = next;
        }
    }

    fn page(
        &mut self,
        source: &mut Source,
        db: u32,
        keys: &[Vec<u8>],
        output: &mut impl Sink,
    ) -> Result<(), Trouble> {
        let mut changed = self.keys(source, db, keys, output)?;
        for _ in 1..READS_MAX {
            changed = self.keys(source, db, &changed, output)?;
        }
        changed.iter().for_each(|key| self.miss(db, key, "it keeps changing its type"));
        self.progress.at(self.exported.keys);
        Ok(())
    }

    /// Writes keys, unless they have expired meanwhile. Returns those whose type has changed.
    fn keys(
        &mut self,
        source: &mut Source,
        db: u32,
        keys: &[Vec<u8>],
        output: &mut impl Sink,
    ) -> Result<Vec<Vec<u8>>, Trouble> {
        let mut changed = Vec::new();
        source.read(keys, Lifetime::End, |key, fetched| {
            if let Fetched::Changed = fetched {
                changed.push(key.to_vec());
            }
            if self.write(db, key, fetched, output)? { self.remember(db, key) } else { Ok(()) }
        })?;
        Ok(changed)
    }

    /// Returns whether the key is in the file now.
    fn write(
        &mut self,
        db: u32,
        key: &[u8],
        fetched: Fetched,
        output: &mut impl Sink,
    ) -> Result<bool, Trouble> {
        self.exported.bytes += match fetched {
            Fetched::Text(text) => {
                self.has_deadlines |= text.expires.is_some();
                output.entry(db, key, &text)?;
                text.value.len() as u64
            }
            Fetched::Collection(spool, expires) => {
                self.has_timed_fields |= spool.encoder.earliest.is_some();
                self.has_deadlines |= expires.is_some() || spool.encoder.earliest.is_some();
                output.collection(db, key, spool, expires)?
            }
            Fetched::Other(kind) => {
                self.miss(db, key, &format!("this release does not know the type {kind}"));
                return Ok(false);
            }
            Fetched::Restless => {
                self.miss(db, key, RESTLESS);
                return Ok(false);
            }
            Fetched::Changed | Fetched::Gone | Fetched::Moved => return Ok(false),
        };
        self.exported.keys += 1;
        Ok(true)
    }

    /// Notes a key that a scan has written, because its slot may be read again.
    fn remember(&mut self, db: u32, key: &[u8]) -> Result<(), Trouble> {
        let Some(written) = &mut self.written else { return Ok(()) };
        match written.add(db, key) {
            // The first scan of one set needs no temporary file.
            Err(error) if !self.nodes.is_cluster() && !written.is_in_use() => {
                self.progress
                    .say(&format!("{}, so a failover would end this export", Trouble::no_scratch(error)));
                self.written = None;
                Ok(())
            }
            added => added.map_err(Trouble::no_scratch),
        }
    }

    /// Notes a key that is missing from the file.
    fn miss(&mut self, db: u32, key: &[u8], why: &str) {
        self.progress.say(&format!("db{db} \"{}\" is left out: {why}", key.escape_ascii()));
        self.doubt.get_or_insert_with(|| "keys were left out".to_owned());
    }
}
