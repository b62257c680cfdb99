//! The `dump.rdb` of a server that was started as `redis-server`. Backup scripts copy it, so each save either replaces it or fails.
//!
//! The new file is synced under a temporary name, and then renamed. So a crash or a full disk leaves the old one.
//!
//! The data directory notes which file it has last loaded or written. Any other one may have data that this server lacks, such as a
//! restored backup. A startup loads it or is refused. Only a save that a client requests replaces it, and keeps it under a second
//! name, as it does the file of Redis.

#![expect(
    clippy::disallowed_methods,
    reason = "other programs read these files, so the umask decides their mode"
)]

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use super::dump::{self, ReadBy};
use crate::{
    error::{Code, Error, Result},
    node::{Lsn, Node, run_blocking},
    sync::Mutex,
};

/// The note with the identity of each known file, one on a line.
const NOTE: &str = ".redis-dump";
const BUFFER_LEN: usize = 256 << 10;
/// The first property of a file ends within this many bytes.
const HEAD_LEN: u64 = 64;
const SCHEDULE_POLL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct DumpFile {
    path: PathBuf,
    /// The append-only file, in the layouts of Redis 7 and of earlier versions.
    aof: [PathBuf; 2],
    /// `None`: the file is never written.
    read_by: Option<ReadBy>,
    /// Whether it also saves by itself without save points, unlike Redis.
    saves_always: bool,
    /// Held while the file is written.
    writing: Mutex<()>,
    saves: Mutex<Saves>,
    /// The identity of the file that this process has last loaded or written.
    known: Mutex<Option<String>>,
    /// Set by `SHUTDOWN NOSAVE`.
    pub skips_stop: AtomicBool,
}

/// The saves of this process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Saves {
    /// The number of saves in progress.
    pub running: usize,
    pub has_failed: bool,
    /// When the file was last replaced, in seconds since 1970.
    pub ended_at: Option<u64>,
    /// The file has every write up to here.
    pub lsn: Option<Lsn>,
}

/// Counts a save until it is dropped.
struct Running(Arc<DumpFile>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.saves.lock().running -= 1;
    }
}

impl DumpFile {
    pub(crate) fn new(
        path: PathBuf,
        aof: [PathBuf; 2],
        read_by: Option<ReadBy>,
        saves_always: bool,
    ) -> DumpFile {
        let (writing, saves, known, skips_stop) = Default::default();
        DumpFile { path, aof, read_by, saves_always, writing, saves, known, skips_stop }
    }

    /// The state of the saves; `None` if the file is never written.
    pub(crate) fn saves(&self) -> Option<Saves> {
        self.read_by.map(|_| *self.saves.lock())
    }

    /// Notes that the data of this node includes what the present file has. If that fails, the file is only protected needlessly.
    pub(crate) fn adopt(&self, node: &Node) {
        let identity = identity(&self.path);
        if let Err(error) = note(node, identity.as_deref().unwrap_or_default()) {
            tracing::warn!("cannot write the file exports/{NOTE}: {error}");
        }
        *self.known.lock() = identity;
    }

    /// Whether there is a file that this node has neither loaded nor written.
    pub(crate) fn is_unknown(&self, node: &Node) -> bool {
        identity(&self.path).is_some_and(|now| !self.known(node).lines().any(|known| known == now))
    }

    fn known(&self, node: &Node) -> String {
        let known = self.known.lock().clone();
        known.or_else(|| node.storage().read_note(NOTE).ok()?).unwrap_or_default()
    }

    /// Whether any Emberkeep has written the file.
    pub(crate) fn is_of_emberkeep(&self) -> bool {
        self.begins_with(dump::ORIGIN).unwrap_or(false)
    }

    /// Whether the file is the last save of this node, whose log is then at least as new.
    pub(crate) fn is_last_save(&self, node: &Node) -> bool {
        !self.is_unknown(node) && self.is_of_emberkeep()
    }

    fn begins_with(&self, text: &str) -> io::Result<bool> {
        let mut head = Vec::new();
        // Opening a pipe would block.
        if self.path.metadata()?.is_file() {
            File::open(&self.path)?.take(HEAD_LEN).read_to_end(&mut head)?;
        }
        Ok(memchr::memmem::find(&head, text.as_bytes()).is_some())
    }

    /// Replaces the file. The save counts as running from this call on.
    ///
    /// # Errors
    /// `InvalidArgument` if the file is never written.
    pub(crate) fn save(
        self: &Arc<Self>,
        node: &Arc<Node>,
    ) -> Result<impl Future<Output = Result<()>> + use<>> {
        let read_by = self.read_by.ok_or_else(|| {
            Error::invalid("this server writes no dump file, because `emberkeep-save-rdb` is no")
        })?;
        self.saves.lock().running += 1;
        let (running, node) = (Running(self.clone()), node.clone());
        Ok(run_blocking(move || running.0.write(&node, read_by)))
    }

    /// Whether Redis has left an append-only file, which a backup script could take for a current one.
    pub(crate) fn has_old_aof(&self) -> bool {
        self.aof.iter().any(|path| path.exists())
    }

    /// Whether it saves without a request. As in Redis, that needs save points. A node without all data has nothing to save.
    fn saves_by_itself(&self, node: &Node) -> bool {
        let has_save_points = node.live().checkpoint_interval().is_some();
        self.read_by.is_some() && (self.saves_always || has_save_points && !node.log().is_incomplete())
    }

    /// Saves without a request, if anything has changed.
    pub(crate) async fn refresh(self: &Arc<Self>, node: &Arc<Node>) -> Result<()> {
        let is_current = self.saves.lock().lsn == Some(node.storage().stats().appended);
        if is_current || !self.saves_by_itself(node) {
            return Ok(());
        }
        // Without a log, the file is all that a restart has.
        if !node.storage().is_memory_only() && self.is_unknown(node) {
            let why = format!(
                "{} is not written, because this server has not loaded that file: SAVE replaces it, and keeps it under another name",
                self.path.display()
            );
            return Err(self.fail(node, why));
        }
        self.save(node)?.await
    }

    /// Saves at the interval of `save`, for as long as it is polled.
    pub(crate) async fn follow_schedule(self: &Arc<Self>, node: &Arc<Node>) {
        let mut last = node.uptime();
        loop {
            tokio::time::sleep(SCHEDULE_POLL).await;
            if node.live().checkpoint_interval().is_some_and(|interval| node.uptime() >= last + interval) {
                // The error is already logged.
                self.refresh(node).await.ok();
                last = node.uptime();
            }
        }
    }

    /// Saves at shutdown. Call it when no client can write any more, so that the file has every write.
    pub(crate) async fn save_at_stop(self: &Arc<Self>, node: &Arc<Node>) -> Result<()> {
        if self.skips_stop.load(Relaxed) { Ok(()) } else { self.refresh(node).await }
    }

    fn write(&self, node: &Node, read_by: ReadBy) -> Result<()> {
        let _turn = self.writing.lock();
        let (lsn, temporary) = (node.storage().stats().appended, self.beside("emberkeep-tmp"));
        let replaced = self.replace(node, read_by, &temporary);
        if let Err(error) = replaced {
            fs::remove_file(&temporary).ok();
            let why = format!("cannot write {}, so it is out of date: {error}", self.path.display());
            return Err(self.fail(node, why));
        }
        tracing::info!("{} was saved", self.path.display());
        node.monitor().report_dump(None);
        let mut saves = self.saves.lock();
        saves.has_failed = false;
        (saves.lsn, saves.ended_at) = (Some(lsn), Some(node.storage().now().0 / 1000));
        Ok(())
    }

    fn fail(&self, node: &Node, why: String) -> Error {
        tracing::warn!("{why}");
        self.saves.lock().has_failed = true;
        node.monitor().report_dump(Some(why.clone()));
        Error::new(Code::Io, why)
    }

    fn replace(&self, node: &Node, read_by: ReadBy, temporary: &Path) -> io::Result<()> {
        // A crash may have left the temporary file.
        fs::remove_file(temporary).ok();
        let file = File::options().write(true).create_new(true).open(temporary)?;
        let is_whole = || match node.log().is_incomplete() {
            true => Err(io::Error::other("this node does not have all data of its replica set")),
            false => Ok(()),
        };
        is_whole()?;
        let (out, has_timed_fields) = dump::write(node, read_by, BufWriter::with_capacity(BUFFER_LEN, file))?;
        is_whole()?;
        out.into_inner()?.sync_all()?;
        self.keep_foreign(node)?;
        // After a crash around the rename, the next startup must know the file that it finds.
        let old = identity(&self.path).filter(|_| !self.is_unknown(node));
        note(node, &Vec::from_iter(old.into_iter().chain(identity(temporary))).join("\n"))?;
        fs::rename(temporary, &self.path)?;
        self.adopt(node);
        File::open(Path::new(".").join(self.path.parent().unwrap_or(&self.path)))?.sync_all()?;
        if has_timed_fields && read_by == ReadBy::Redis70 && self.saves.lock().ended_at.is_none() {
            tracing::warn!(
                "fields of hashes have TTLs, so {} needs Redis 7.4 or later: for Valkey 9, set `emberkeep-save-rdb valkey`",
                self.path.display()
            );
        }
        Ok(())
    }

    fn keep_foreign(&self, node: &Node) -> io::Result<()> {
        if !self.path.try_exists()? || self.is_last_save(node) {
            return Ok(());
        }
        let old = self.path.metadata()?;
        let kept = self.beside(&format!("redis-{}-{}", old.mtime(), old.ino()));
        // With a link, the first name never lacks a file. Some file systems have no links.
        fs::hard_link(&self.path, &kept).or_else(|_| fs::rename(&self.path, &kept))?;
        tracing::info!("the earlier dump file is kept as {}", kept.display());
        Ok(())
    }

    fn beside(&self, extension: &str) -> PathBuf {
        self.path.with_added_extension(extension)
    }
}

/// An identifier that changes when the file does, but not when it is renamed.
fn identity(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    Some(format!("{} {}.{}", file.len(), file.mtime(), file.mtime_nsec()))
}

fn note(node: &Node, identities: &str) -> io::Result<()> {
    if node.storage().is_memory_only() { Ok(()) } else { node.storage().write_note(NOTE, identities) }
}
