//! Loads the append-only file or the dump file of a Redis at the first startup in its directory. They are only read.
//!
//! The load is an import, so nothing expires or is evicted meanwhile. `exports/.redis-files` says whether it has ended: after a
//! crash or an error the next startup begins it anew, and no client has seen a part of it.

#![expect(clippy::disallowed_methods, reason = "the files of another program")]

use std::{
    fs::File,
    io::{self, BufReader},
    path::{Path, PathBuf},
    sync::Arc,
};

use emberkeep_client::input::read_text;
use tokio::runtime::Runtime;

use crate::{
    cli::{
        aof, notify,
        settings::{MoreSettings, RedisFiles},
    },
    node::{
        Node, Role,
        error::{Code, Error, Result},
        import::ImportState,
    },
    resp::Loader,
    tool::import::writes::{Dump, Sink, Write, encode},
};

const NOTE: &str = ".redis-files";
const LOADING: &str = "loading\n";
const DONE: &str = "done\n";

pub(super) fn load(
    node: &Arc<Node>,
    settings: &RedisFiles,
    more: &MoreSettings,
    runtime: &Runtime,
) -> Result<()> {
    let failed = |e| Error::new(Code::Io, format!("cannot use the file exports/{NOTE}: {e}"));
    let note =
        |text| if node.is_memory_only() { Ok(()) } else { node.write_note(NOTE, text).map_err(failed) };
    let state = node.read_note(NOTE).map_err(failed)?;
    let is_interrupted = state.as_deref() == Some(LOADING) && node.is_importing();
    if state.as_deref() == Some(DONE) || !is_interrupted && (node.is_importing() || !node.has_no_keys()) {
        if let Some(file) = settings.find().unwrap_or_default().first() {
            tracing::warn!(
                "{} is not loaded, because this is not the first startup here. If Redis has newer data, stop this server and move {} away",
                file.display(),
                node.data_dir().display()
            );
        }
        return if state.as_deref() == Some(DONE) { Ok(()) } else { note(DONE) };
    }
    let files = settings.find()?;
    if files.is_empty() && !is_interrupted {
        // The next startup may have `appendonly yes`.
        return if settings.manifest.exists() || settings.old_aof.exists() { Ok(()) } else { note(DONE) };
    }
    if node.role() != Role::Primary || node.is_member() {
        return Err(Error::invalid(
            "only a single node loads the files of Redis: move them away, and copy the data with `emberkeep import`",
        ));
    }
    // Otherwise a missing increment would show only after the whole base was loaded.
    files.iter().try_for_each(|file| file.metadata().map(drop).map_err(|error| unreadable(file, &error)))?;
    // The startup that created the directory may have ended before it set the version.
    node.engine().upgrade_format_to(more.new_format).map_err(Error::from_engine)?;
    note(LOADING)?;
    runtime.block_on(node.begin_import())?;
    let id = node.import().expect("it has begun").id;
    let mut target = Target { loader: Loader::new(node.clone(), more.resp.clone()), runtime, id };
    let clear = [Write::of(0, 0, &[b"FLUSHALL"]), Write::of(0, 0, &[b"FUNCTION", b"FLUSH"])];
    target.store(&clear).map_err(|e| Error::new(Code::Io, e.to_string()))?;
    for file in &files {
        if let Err(error) =
            target.read(file, *file == settings.dump, settings.allows_cut && Some(file) == files.last())
        {
            // If this fails too, the next startup does it.
            target.store(&clear).ok();
            return Err(unreadable(file, &error));
        }
        tracing::info!("{} was loaded, and stays as it is", file.display());
    }
    // No cut-over belongs to it.
    runtime.block_on(node.end_import(&target.id, ImportState::Aborted))?;
    note(DONE)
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
        // A file that cannot be looked at must not count as absent.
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

impl Target<'_> {
    /// A dump, commands, or both. `allows_cut`: the last command or transaction may be incomplete, as after a crash.
    fn read(&mut self, path: &Path, is_dump: bool, allows_cut: bool) -> io::Result<()> {
        let mut input = BufReader::with_capacity(256 << 10, File::open(path)?);
        if is_dump {
            return Dump::new(input)?.store(self, |error| error, |_| {});
        }
        let is_cut = aof::store(&mut input, self, path.extension().is_some_and(|of| of == "rdb"))?;
        match (is_cut, allows_cut) {
            (true, false) => return Err(damaged("it ends in the middle of a command or transaction")),
            (true, true) => tracing::warn!(
                "{} ends in the middle of a command or transaction, which is left out",
                path.display()
            ),
            _ => {}
        }
        Ok(())
    }
}
