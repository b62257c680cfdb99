//! Keeps the eviction order over a restart.
//!
//! `exports/.access-state` has the chunks of `Engine::access_state`, each behind its length (u32, little-endian). Every release
//! ignores the files of that folder. The file is a hint: no error in reading or writing it fails anything.

use std::{
    io::{self, Read, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::Eviction;

use crate::{
    export::{NewFile, file},
    node::{Node, Role},
    sync::Mutex,
};

const NAME: &str = ".access-state";
/// Enough for a stripe of thirteen million entries.
const CHUNK_LEN_MAX: u32 = 64 << 20;
/// The save interval is one second per this many entries, which limits saves to 100 KB a second.
const ENTRIES_PER_SECOND: u64 = 20_000;
/// The minimum and maximum save interval, in seconds.
const INTERVAL: (u64, u64) = (5, 50);

#[derive(Debug, Default)]
pub(in crate::node) struct AccessState {
    /// Counts the chunks received from the primary, and the samples from its followers.
    received: AtomicU64,
    /// [`Node::access_changes`] at the last save. Held during a save.
    saved: Mutex<u64>,
}

impl Node {
    /// A number that changes when reads change the eviction order. Zero if they have not.
    pub(crate) fn access_changes(&self) -> u64 {
        match self.storage.policy().eviction {
            Eviction::NoEviction | Eviction::Fifo | Eviction::Random => 0,
            _ => self.engine.stats().hits + self.access_state.received.load(Ordering::Relaxed),
        }
    }

    /// The time between two saves, or two transfers to the followers.
    pub(crate) fn access_interval(&self) -> Duration {
        Duration::from_secs((self.engine.stats().items / ENTRIES_PER_SECOND).clamp(INTERVAL.0, INTERVAL.1))
    }

    /// Applies a chunk from the primary. Blocks.
    pub(crate) fn receive_access_state(&self, chunk: &[u8]) {
        self.access_state
            .received
            .fetch_add(self.engine.restore_access_state(chunk).into(), Ordering::Relaxed);
    }

    /// Applies a sample of another member's hits. A follower saves them with the next state from its primary. Blocks.
    pub(crate) fn receive_hits(&self, keys: &[u8]) {
        self.engine.note_hits(keys);
        self.access_state.received.fetch_add((self.log().role() == Role::Primary).into(), Ordering::Relaxed);
    }

    /// Applies the file, as far as it can be read. Blocks.
    pub(crate) fn load_access_state(&self) {
        let load = || {
            let mut file = file::open(&*self.storage.vfs, &self.storage.exports.dir().join(NAME))?;
            while file.limit() > 0 {
                let (mut len, mut chunk) = ([0; 4], Vec::new());
                file.read_exact(&mut len)?;
                (&mut file)
                    .take(u32::from_le_bytes(len).min(CHUNK_LEN_MAX).into())
                    .read_to_end(&mut chunk)?;
                if !self.engine.restore_access_state(&chunk) {
                    return Err(io::Error::other("it is outdated or damaged"));
                }
            }
            Ok(())
        };
        if !self.storage.is_memory_only()
            && let Err(error) = load()
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::info!(
                "the eviction order is that of the snapshot and the log, because {NAME} is not usable: {error}"
            );
        }
    }

    /// Saves the state for as long as the node runs.
    pub(crate) async fn keep_access_state(self: Arc<Self>) {
        while !self.storage.is_memory_only() {
            tokio::time::sleep(self.access_interval()).await;
            self.save_access_state().await;
        }
    }

    /// Saves the state if reads have changed it.
    pub(crate) async fn save_access_state(self: &Arc<Self>) {
        let node = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || node.write_access_state()).await {
            tracing::debug!("the eviction order was not saved: {error}");
        }
    }

    fn write_access_state(&self) -> io::Result<()> {
        let mut saved = self.access_state.saved.lock();
        let changes = self.access_changes();
        if changes == *saved || self.storage.is_memory_only() {
            return Ok(());
        }
        let mut file =
            NewFile::create(&*self.storage.vfs, &self.storage.exports.dir(), NAME, ".access-state.tmp")?;
        for chunk in self.engine.access_state() {
            file.write_all(&(chunk.len() as u32).to_le_bytes())?;
            file.write_all(&chunk)?;
        }
        file.publish().map(|_| *saved = changes)
    }
}
