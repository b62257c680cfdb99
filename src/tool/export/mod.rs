//! Copies all keys of a running emberkeep into a file in an open format.
//!
//! [`run`] goes through each database of each replica set with SCAN, page by page. A key that exists from the beginning to the end is in
//! the file. A key that is created, deleted or changed during the export may be in it or not, but never in part. Only a collection
//! that is too large for one reply may mix moments, see `import::fetch`.
//! Memory holds one batch of values, and the names of the keys in one part of the server's index.
//! After a failover, the scan of that set begins again at its new primary, and passes over the keys that are written.
//!
//! The file gets its name when it is complete and synced. After an error or a crash, an older file of that name is
//! unchanged.
//!
//! Not here: the formats (`rdb`, and `node::export` for the lines of JSON).

#![expect(clippy::disallowed_methods, reason = "it talks to a real server, in real time")]

mod output;
mod resume;
mod written;

use std::{
    collections::HashSet,
    io::{self, BufWriter, Write},
    path::PathBuf,
    time::{Duration, Instant},
};

use emberkeep_storage::Cursor;

pub(crate) use self::output::Sink;
use self::{output::Output, resume::Nodes, written::Written};
use super::{
    import::{
        address::Address,
        all_doubts,
        connection::Trouble,
        fetch::{Fetched, RESTLESS},
        libraries::left_out,
        slot_scan::{SlotScan, Visit},
        source::{Kind, Lifetime, PAGE_KEYS, Source, Value, batches},
    },
    new_file,
    progress::{Bar, Unit},
};
pub(crate) use crate::rdb::collection::Dialect;
use crate::{
    name,
    node::error::{Code, Error, Result},
};

/// How often keys are read again that change their type while they are read.
const READS_MAX: usize = 4;

const ONLY_FOR_REDIS: &str = "fields of hashes have TTLs, so the file needs Redis 7.4 or later; for Valkey, export with --format valkey";

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Ndjson,
    /// A dump file of Redis.
    Rdb,
}

/// What to copy, and how.
#[derive(Clone, Debug)]
pub struct Options {
    /// The server that is read; only its database, if it names one.
    pub source: Address,
    /// The format of the file.
    pub format: Format,
    /// The file; `None`: stdout.
    pub file: Option<PathBuf>,
}

/// What was copied.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exported {
    /// Keys in the file.
    pub keys: u64,
    /// Bytes of their values.
    pub bytes: u64,
    /// Time that it took.
    pub elapsed: Duration,
}

/// Copies all databases. On `Ok` the file is complete and survives a power failure.
///
/// # Errors
/// `Io`: there is no new file, and an older one is unchanged. Stdout may have received a part. `Behind`: keys may be
/// missing, so the file is only written if there was none; or it is written, but a clock may have made its deadlines wrong.
pub fn run(options: &Options) -> Result<Exported> {
    let (exported, doubt) = run_on(options, false, Dialect::Redis)?;
    doubt.map_or(Ok(exported), |why| {
        Err(Error::new(Code::Behind, format!("the export may be incomplete: {why}")))
    })
}

/// Runs an export. `one_set`: only the keys of the named node. Also returns why keys may be missing, or have wrong deadlines.
pub(crate) fn run_on(
    options: &Options,
    one_set: bool,
    dialect: Dialect,
) -> Result<(Exported, Option<String>)> {
    let begun = Instant::now();
    let mut export = Export::open(&options.source, one_set).map_err(failed)?;
    left_out(&export.libraries).inspect(|note| export.progress.say(note));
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
    Ok((Exported { elapsed: begun.elapsed(), ..export.exported }, all_doubts([export.doubt, clock])))
}

/// Hands all keys to a sink, or fails.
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
    libraries: Vec<Vec<u8>>,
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
            libraries: source.libraries()?,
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
        let mut databases = std::mem::take(&mut visit.about.keys);
        databases.retain(|db, _| self.seed.db.is_none_or(|only| only == *db));
        self.progress.stage(
            "exporting",
            self.exported.keys,
            (!visit.is_one_of_many).then(|| databases.values().map(|keys| keys.all).sum()),
        );
        for (db, keys) in databases {
            output.database(db, keys)?;
            self.database(&mut visit, db, output)?;
        }
        if std::mem::take(&mut self.has_deadlines) {
            self.clock_doubt = self.clock_doubt.take().or(skewed);
        }
        if let Some(slot_scan) = &mut self.slot_scan {
            slot_scan.watch(&mut visit)?;
            slot_scan.finish();
        } else if visible.is_none()
            || visible != visit.source.visible_slots()?
            || !visit.source.take_redirected().is_empty()
        {
            self.doubt =
                Some(format!("{} has keys that it does not serve, because slots are moving", self.seed));
        }
        Ok(())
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
            let is_new = |key: &[u8]| !self.written.as_ref().is_some_and(|written| written.has(db, key));
            page.keys.retain(|key| {
                self.slot_scan.as_ref().is_none_or(|slot_scan| slot_scan.wants(key))
                    && is_new(key)
                    && seen.insert(key.clone())
            });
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
        let (mut strings, mut collections, mut changed) = (Vec::new(), Vec::new(), Vec::new());
        for (key, kind) in keys.iter().zip(source.kinds(keys)?) {
            match kind {
                Kind::Text(len) => strings.push((&key[..], len)),
                Kind::Collection(data_type) => collections.push((&key[..], data_type)),
                Kind::Other(kind) => {
                    self.miss(db, key, &format!("this release does not know the type {kind}"))
                }
                Kind::Gone | Kind::Moved => {}
            }
        }
        for batch in batches(strings) {
            for (key, value) in batch.iter().zip(source.values(&batch, Lifetime::End)?) {
                match value {
                    Value::Text(value, expires) => {
                        self.has_deadlines |= expires.is_some();
                        output.entry(db, key, &value, expires)?;
                        self.count(db, key, value.len() as u64)?;
                    }
                    Value::Changed => changed.push(key.to_vec()),
                    Value::Gone | Value::Moved => {}
                }
            }
        }
        for batch in source.plan(&collections)? {
            for (key, fetched) in
                batch.iter().map(|wanted| wanted.key).zip(source.collections(&batch, Lifetime::End)?)
            {
                match fetched {
                    Fetched::Collection(spool, expires) => {
                        self.has_timed_fields |= spool.encoder.earliest.is_some();
                        self.has_deadlines |= expires.is_some() || spool.encoder.earliest.is_some();
                        self.count(db, key, output.collection(db, key, spool, expires)?)?;
                    }
                    Fetched::Changed => changed.push(key.to_vec()),
                    Fetched::Restless => self.miss(db, key, RESTLESS),
                    Fetched::Gone | Fetched::Moved => {}
                }
            }
        }
        Ok(changed)
    }

    /// Notes a key that is in the file.
    fn count(&mut self, db: u32, key: &[u8], bytes: u64) -> Result<(), Trouble> {
        self.exported.keys += 1;
        self.exported.bytes += bytes;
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
