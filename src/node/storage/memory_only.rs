//! A member of a replica set without a disk.
//!
//! Such a member runs the usual engine over a file system in memory: others copy its snapshot and its log, and it reloads them after
//! losing the lead. To clients and operators it is a node that keeps nothing.

use std::sync::Arc;

use emberkeep_storage::{Components, Fsync, Level, Settings, Stats, internal::vfs::memory::MemoryVfs};

use super::Storage;
use crate::error::{Error, Result};

const SEGMENT_BYTES: u64 = 8 << 20;
/// A snapshot replaces the log when that is longer than the last snapshot, within these bounds.
const LOG_BYTES_MIN: u64 = 32 << 20;
const LOG_BYTES_MAX: u64 = 256 << 20;
/// The log grows while a snapshot is taken, so that must end soon.
const SNAPSHOT_BYTES_PER_SEC: u64 = 512 << 20;

/// The settings and the components for the engine of such a member.
pub(in crate::node) fn engine_parts(settings: Settings, components: Components) -> (Settings, Components) {
    let vfs = Arc::new(MemoryVfs::new(&settings.data_dir));
    let settings = Settings {
        fsync: Fsync::Always,
        segment_bytes: settings.segment_bytes.min(SEGMENT_BYTES),
        checkpoint_bytes: LOG_BYTES_MIN,
        max_replay_bytes: LOG_BYTES_MAX,
        checkpoint_bytes_per_sec: SNAPSHOT_BYTES_PER_SEC,
        replica_log_bytes: settings.replica_log_bytes.min(LOG_BYTES_MIN),
        scrub_bytes_per_sec: 0,
        ..settings
    };
    (settings, Components { vfs, ..components })
}

impl Storage {
    /// Whether nothing of this node is on a disk.
    pub(crate) fn is_memory_only(&self) -> bool {
        self.settings.fsync == Fsync::Off
    }

    pub(crate) fn is_member_without_disk(&self) -> bool {
        self.is_memory_only() && self.engine.is_member()
    }

    /// `Storage::stats` for operators. A log or a snapshot in memory counts as none.
    pub(crate) fn reported_stats(&self) -> Stats {
        let mut stats = self.stats();
        if self.is_member_without_disk() {
            (stats.written, stats.durable, stats.unsynced_bytes, stats.syncs, stats.log_bytes) =
                Default::default();
            (stats.checkpoints, stats.last_checkpoint, stats.last_checkpoint_at) = Default::default();
        }
        stats
    }

    /// The level at which the engine lets others see a write. Without a disk, that of a member still means a quorum.
    pub(crate) fn commit_level(&self) -> Level {
        self.engine.settings().fsync.level()
    }

    /// The level to ask of the engine for a client's write.
    pub(in crate::node) fn engine_level(&self, asked: Option<Level>) -> Result<Option<Level>> {
        match asked {
            _ if !self.is_member_without_disk() => Ok(asked),
            None | Some(Level::Memory) => Ok(None),
            Some(_) => {
                Err(Error::invalid("this replica set keeps nothing on a disk, so no write can reach one"))
            }
        }
    }
}
