//! Loads the append-only file or the dump file of a Redis at startup, as long as no client has written. They are only read.
//! Files that Redis would load are never ignored: they are loaded, their data is here already, or the startup is refused.
//!
//! The load is an import, so nothing expires or is evicted meanwhile. `exports/.redis-files` says whether it has ended: after a
//! crash or an error the next startup begins it anew, and no client has seen a part of it.
//!
//! As in Redis, the memory limit applies only afterwards. A full cache takes more bytes here than it did there.

#![expect(clippy::disallowed_methods, reason = "the files of another program")]

use std::{
    fs::File,
    io::{self, BufReader},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use emberkeep_client::internal::input::read_text;
use emberkeep_storage::{Components, ErrorKind};
use tokio::runtime::Runtime;

use super::baseline::{Baseline, Stamp};
use crate::{
    cli::{
        aof::{self, End, Rules},
        notify,
    },
    error::{Code, Error, Result},
    node::{
        Fsync, Node, Opening, Role,
        import_mode::ImportState,
        key_rules::{KeyRules, RulesChange},
    },
    resp::{Loader, RedisConf},
    settings::{Config, RedisFiles},
    tool::import::writes::{Dump, Sink, Write, encode},
};

const NOTE: &str = ".redis-files";
/// The note with the `dbfilename` that the directory belongs to.
const OWNER: &str = ".redis-dbfilename";
const LOADING: &str = "loading\n";
const DONE: &str = "done\n";
const ONLY_ALONE: &str =
    "only a single node loads the files of Redis: move them away, and copy the data with `emberkeep import`";
/// At its stop, Redis writes the dump just after the append-only file.
const STOP_SECONDS: i64 = 5;

pub(super) fn load(
    node: &Arc<Node>,
    settings: &RedisFiles,
    (config, redis_conf): (&Config, &RedisConf),
    runtime: &Runtime,
) -> Result<()> {
    let load = Load { node, settings, config, redis_conf, runtime };
    if node.storage().is_memory_only() {
        let files = settings.find()?;
        return if files.is_empty() { Ok(()) } else { load.run(&files) };
    }
    load.claim_directory()?;
    let state = node.storage().read_note(NOTE).map_err(unusable_note)?;
    let (has_begun, is_done) = (state.as_deref() == Some(LOADING), state.as_deref() == Some(DONE));
    if has_begun {
        load.refuse_without_replacement()?;
    }
    if has_begun && node.import_mode().is_importing() {
        return load.run(&settings.find()?);
    }
    if !load.is_alone()
        && !is_done
        && !node.import_mode().is_importing()
        && node.import_mode().has_no_keys()
        && !settings.find()?.is_empty()
    {
        return Err(Error::invalid(ONLY_ALONE));
    }
    let may_load =
        load.is_alone() && node.topology().placement().is_none() && !node.import_mode().is_importing();
    let proof = may_load.then(|| Baseline::proven(node, has_begun)).flatten();
    let files = settings.find()?;
    match proof {
        Some(Baseline { files: loaded, .. }) => {
            if !files.is_empty() && (has_begun || load.supersede(&files, &loaded)?) {
                return load.run(&files);
            }
            // A later position keeps the proof when the log is pruned.
            Baseline::store(node, loaded);
        }
        None if files.is_empty() || load.is_known(&files) => {}
        None if !load.is_alone() || node.topology().placement().is_some() => {
            return Err(Error::invalid(format!(
                "{} is not loaded: {ONLY_ALONE}",
                load.place_of(&files).display()
            )));
        }
        None => return Err(load.conflict(&files, "clients may have written to this server")),
    }
    if is_done { Ok(()) } else { load.note(DONE) }
}

struct Load<'a> {
    node: &'a Arc<Node>,
    settings: &'a RedisFiles,
    config: &'a Config,
    redis_conf: &'a RedisConf,
    runtime: &'a Runtime,
}

impl Load<'_> {
    fn is_alone(&self) -> bool {
        self.node.log().role() == Role::Primary && !self.node.log().is_member()
    }

    /// Instances of Redis may share a `dir` under different file names. Here they would share their data.
    fn claim_directory(&self) -> Result<()> {
        let (name, dir) = (
            self.settings.dump.file_name().unwrap_or_default().to_string_lossy(),
            self.node.storage().data_dir(),
        );
        match self.node.storage().read_note(OWNER).map_err(unusable_note)? {
            Some(owner) if owner == name => Ok(()),
            Some(owner) => Err(Error::invalid(format!(
                "{} has the data of the instance with dbfilename {owner:?}: give each instance a dir of its own, or delete {} if \
                 this one was only renamed",
                dir.display(),
                dir.join("exports").join(OWNER).display()
            ))),
            None => {
                // A server must start on a full disk too.
                self.node.storage().write_note(OWNER, &name).ok();
                Ok(())
            }
        }
    }

    /// Refuses an append-only file that is older than Emberkeep's own dump. Emberkeep never writes that file, so it lacks writes.
    fn refuse_outdated(&self, files: &[PathBuf], stamps: &[Stamp]) -> Result<()> {
        let dump = &self.settings.dump;
        let is_ours = self.redis_conf.dump_file.as_ref().is_some_and(|file| file.is_of_emberkeep());
        match (files.first(), Stamp::of(dump)) {
            (Some(_), Ok(own)) if is_ours && stamps.iter().all(|stamp| stamp.modified < own.modified) => {
                Err(Error::invalid(format!(
                    "{} is outdated, because Emberkeep has written {} since: move the one away that should not be loaded",
                    self.place_of(files).display(),
                    dump.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Refuses to start empty if an incomplete load has removed the data of an earlier one, and its own files are gone.
    fn refuse_without_replacement(&self) -> Result<()> {
        let mode = self.node.import_mode();
        let had_data = Baseline::stored(self.node).is_some_and(|earlier| !earlier.files.is_empty());
        if had_data && (mode.is_importing() || mode.has_no_keys()) && self.settings.find()?.is_empty() {
            return Err(Error::invalid(format!(
                "an incomplete load has removed the earlier data, and the files of Redis are missing: put them back, or move {} \
                 away to start empty",
                self.node.storage().data_dir().display()
            )));
        }
        Ok(())
    }

    fn note(&self, text: &str) -> Result<()> {
        if self.node.storage().is_memory_only() {
            Ok(())
        } else {
            self.node.storage().write_note(NOTE, text).map_err(unusable_note)
        }
    }

    /// The file or the directory that holds these `files`.
    fn place_of<'f>(&self, files: &'f [PathBuf]) -> &'f Path {
        files[0].parent().filter(|parts| self.settings.manifest.parent() == Some(parts)).unwrap_or(&files[0])
    }

    /// The refusal to choose between the stored data and files that Redis would load, such as a restored backup.
    fn conflict(&self, files: &[PathBuf], why: &str) -> Error {
        let (files, own) = (self.place_of(files).display(), self.node.storage().data_dir().display());
        Error::invalid(format!(
            "Redis would load {files}, but {why}: to replace the data and the users with it, move {own} away; to keep them, move \
             {files} away"
        ))
    }

    /// Whether these files are unchanged since this node has loaded or written them.
    fn is_known(&self, files: &[PathBuf]) -> bool {
        let loaded = Baseline::stored(self.node).unwrap_or_default().files;
        // A loaded dump that a save has replaced is back because it was restored.
        let is_restored = files[0] == self.settings.dump
            && self.redis_conf.dump_file.as_ref().is_some_and(|dump| dump.is_unknown(self.node));
        self.is_last_save(&files[0]) || !is_restored && stamps(files).is_ok_and(|stamps| stamps == loaded)
    }

    /// Whether these files replace the data of those that were `loaded`.
    fn supersede(&self, files: &[PathBuf], loaded: &[Stamp]) -> Result<bool> {
        let stamps = stamps(files)?;
        if self.is_known(files) {
            return Ok(false);
        }
        // The files of the other kind may have been deleted after their load, and this server has the only copy of their data.
        let newest = |stamps: &[Stamp]| stamps.iter().map(|stamp| stamp.modified).max();
        let (seconds, nanoseconds) = newest(&stamps).unwrap_or_default();
        let margin = if files[0] == self.settings.dump { 0 } else { STOP_SECONDS };
        let is_other_kind = loaded.iter().all(|old| stamps.iter().all(|new| new.name != old.name));
        if is_other_kind && newest(loaded) >= Some((seconds + margin, nanoseconds)) {
            return Err(self.conflict(files, "it is older than the files that were loaded"));
        }
        Ok(true)
    }

    fn is_last_save(&self, file: &Path) -> bool {
        file == self.settings.dump
            && self.redis_conf.dump_file.as_ref().is_some_and(|dump| dump.is_last_save(self.node))
    }

    /// Replaces all data.
    fn run(&self, files: &[PathBuf]) -> Result<()> {
        let Load { node, redis_conf, runtime, .. } = *self;
        if !self.is_alone() {
            return Err(Error::invalid(ONLY_ALONE));
        }
        // Otherwise a missing increment would show only after the whole base was loaded.
        let stamps = stamps(files)?;
        self.refuse_outdated(files, &stamps)?;
        let replaces = !node.import_mode().is_importing() && !node.import_mode().has_no_keys();
        if replaces {
            self.rehearse(files)?;
        }
        let engine = node.engine();
        self.note(LOADING)?;
        if replaces {
            tracing::info!(
                "the files of Redis have changed and no client has written, so they replace the data"
            );
            engine.flush(None, None).and_then(|flush| flush.wait()).map_err(Error::from_engine)?;
        }
        let mut target = self.begin(node)?;
        let limit = node.storage().stats().max_bytes;
        limit.map_or(Ok(()), |_| engine.set_max_bytes(u64::MAX)).map_err(Error::from_engine)?;
        let clear = [Write::of(0, 0, &[b"FLUSHALL"]), Write::of(0, 0, &[b"FUNCTION", b"FLUSH"])];
        target.store(&clear).map_err(|e| Error::new(Code::Io, e.to_string()))?;
        // If the clearing fails too, the next startup does it.
        self.fill(files, &mut target).inspect_err(|_| _ = target.store(&clear))?;
        files.iter().for_each(|file| tracing::info!("{} was loaded", file.display()));
        redis_conf.dump_file.iter().for_each(|file| file.adopt(node));
        // After a crash from here on, this lets the next startup repeat the load.
        Baseline::store(node, stamps.clone());
        // This import has no cut-over.
        runtime.block_on(node.import_mode().end_import(&target.id, ImportState::Aborted))?;
        if let Some(limit) = limit {
            self.apply_limit(limit)?;
            Baseline::store(node, stamps);
        }
        self.note(DONE)
    }

    fn begin(&self, node: &Arc<Node>) -> Result<Target<'_>> {
        self.runtime.block_on(node.import_mode().begin_import())?;
        let (loader, id) = (
            Loader::new(node.clone(), self.config, self.redis_conf.clone()),
            node.import_mode().import().expect("it has begun").id,
        );
        Ok(Target { loader, runtime: self.runtime, id })
    }

    /// Loads the files into a node without a log, so that one which cannot be loaded does not cost the data of the last load.
    fn rehearse(&self, files: &[PathBuf]) -> Result<()> {
        let mut settings = self.node.storage().settings().clone();
        (settings.fsync, settings.max_bytes) = (Fsync::Off, None);
        settings.data_dir.push("unused");
        let components = Components::os().map_err(Error::from_engine)?;
        let trial = Arc::new(Node::open(settings, components, Opening::Primary, Default::default())?);
        let KeyRules { max_key_bytes, max_value_bytes, .. } = self.node.live().key_rules();
        let limits = RulesChange { max_key_bytes, max_value_bytes, ..RulesChange::default() };
        self.runtime.block_on(trial.live().change_rules(limits, None))?;
        let filled = self.fill(files, &mut self.begin(&trial)?);
        filled.and(self.runtime.block_on(trial.close()))
    }

    fn fill(&self, files: &[PathBuf], target: &mut Target<'_>) -> Result<()> {
        for file in files {
            let shown = file.display();
            match self.read(file, files, target)? {
                End::Whole => {}
                End::Cut => tracing::warn!(
                    "{shown} ends in the middle of a command or transaction, which is left out"
                ),
                End::Damaged(len) => {
                    tracing::warn!("{shown} has a damaged end, which is left out, len={len}")
                }
            }
        }
        match target.loader.unstorable_key()?.zip(files.last()) {
            Some((key, file)) => {
                Err(unreadable(file, &io::Error::other(format!("a key cannot be stored: {key}"))))
            }
            None => Ok(()),
        }
    }

    /// Loads a file with a dump, commands or both. Only the last of the `files` may be incomplete, as after a crash.
    fn read(&self, file: &Path, files: &[PathBuf], sink: &mut Target<'_>) -> Result<End> {
        let (settings, is_last) = (self.settings, files.last().is_some_and(|last| last == file));
        let mut read = || {
            let mut input = BufReader::with_capacity(256 << 10, File::open(file)?);
            if *file == settings.dump {
                return Dump::new(input)?.store(sink, |error| error, |_| {}).map(|()| End::Whole);
            }
            let rules = Rules {
                has_dump: file.extension().is_some_and(|of| of == "rdb"),
                renames: &self.redis_conf.renames,
                damage_len_max: if is_last { settings.damage_len_max } else { 0 },
            };
            match aof::store(&mut input, sink, rules)? {
                End::Cut if !(is_last && settings.allows_cut) => {
                    Err(damaged("it ends in the middle of a command or transaction"))
                }
                end => Ok(end),
            }
        };
        read().map_err(|error| unreadable(file, &error))
    }

    /// Evicts by the policy down to the memory limit, or warns that the policy keeps more.
    fn apply_limit(&self, limit: u64) -> Result<()> {
        let engine = self.node.engine();
        notify::loading("applying maxmemory");
        engine.remove_expired().map_err(Error::from_engine)?;
        let needed_bytes = engine.stats().bytes;
        match engine.set_max_bytes(limit) {
            Err(error) if error.kind() == ErrorKind::CacheFull => tracing::warn!(
                needed_bytes,
                "the data is larger than maxmemory, and maxmemory-policy keeps it: writes that need room are refused until keys \
                 are deleted or the limit is raised"
            ),
            evicted => evicted.map_err(Error::from_engine)?,
        }
        if let evicted @ 1.. = engine.stats().evictions {
            tracing::warn!(evicted, needed_bytes, "the data was larger than maxmemory, so keys were evicted");
        }
        // A restart would replay the load under the limit, and evict keys that are here now.
        while !self.node.storage().is_memory_only()
            && let Err(error) = engine.checkpoint()
        {
            if error.kind() != ErrorKind::Busy {
                tracing::warn!(%error, "the snapshot after the load failed, so a restart may evict more keys");
                break;
            }
            notify::loading("taking a snapshot");
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

fn stamps(files: &[PathBuf]) -> Result<Vec<Stamp>> {
    files.iter().map(|file| Stamp::of(file).map_err(|error| unreadable(file, &error))).collect()
}

fn unusable_note(error: io::Error) -> Error {
    Error::new(Code::Io, format!("cannot use the files exports/.redis-*: {error}"))
}

fn unreadable(file: &Path, error: &io::Error) -> Error {
    let code = if error.kind() == io::ErrorKind::InvalidData { Code::CorruptExport } else { Code::Io };
    Error::new(code, format!("nothing was loaded, because of {:.4096}: {error}", file.to_string_lossy()))
}

fn damaged(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

impl RedisFiles {
    /// The files with the data, in order.
    fn find(&self) -> Result<Vec<PathBuf>> {
        // A file that cannot be accessed must not count as absent.
        let exists = |path: &Path| {
            !path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        let parts = self.manifest.parent().unwrap_or(&self.manifest);
        if !self.has_aof {
            if let Some(aof) = [&self.manifest, &self.old_aof].into_iter().find(|path| exists(path)) {
                tracing::warn!("{} is not loaded, because appendonly is no", aof.display());
            }
        } else if exists(&self.manifest) {
            let names = read_text(&self.manifest)
                .and_then(|text| aof::listed(&text))
                .map_err(|why| unreadable(&self.manifest, &damaged(why)))?;
            return Ok(names.iter().map(|name| parts.join(name)).collect());
        } else if exists(&self.old_aof) {
            return Ok(vec![self.old_aof.clone()]);
        } else if parts.read_dir().is_ok_and(|mut files| files.next().is_some()) {
            return Err(unreadable(
                &self.manifest,
                &damaged("it is missing, although its directory has files"),
            ));
        }
        Ok(Vec::from_iter(exists(&self.dump).then(|| self.dump.clone())))
    }
}

struct Target<'a> {
    loader: Loader,
    runtime: &'a Runtime,
    id: String,
}

impl Sink for Target<'_> {
    type Error = io::Error;

    fn try_store(&mut self, writes: &[Write]) -> io::Result<Option<String>> {
        notify::loading("reading the files of Redis");
        for write in writes.iter().filter(|write| write.is(&["SCRIPT"])) {
            self.loader.load_script(&[0, 1, 2].map(|at| write.word(at)));
        }
        let bytes = encode(writes);
        let words = match writes {
            [write] if write.is(&["FUNCTION"]) => write.function(),
            _ => vec![b"IMPORTBATCH", self.id.as_bytes(), b"", b"", b"", &bytes],
        };
        self.runtime.block_on(self.loader.run(&words)).map_err(io::Error::other)
    }

    fn refusal(why: String) -> io::Error {
        io::Error::other(why)
    }
}
