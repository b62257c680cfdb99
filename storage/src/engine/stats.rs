//! Statistics of a running engine.

use crate::{
    clock::UnixMillis,
    compress::CompressionStats,
    engine::{
        core::{Core, Engine},
        maintenance::scrubber::ScrubStats,
    },
    format::payload::Limit,
    histogram::Distribution,
    lsn::Lsn,
    settings::{Eviction, Level},
    sync::{AtomicU64, Ordering},
    wal::staging::Space,
};

/// Statistics of a running engine since it was opened. Each number is read separately, so they may not
/// match exactly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Entries; some may have expired and wait to be removed.
    pub items: u64,
    /// Bytes charged for entries and tombstones.
    pub bytes: u64,
    /// The part of `bytes` that tombstones take up until their removals are durable.
    pub tombstone_bytes: u64,
    /// The limit of entries.
    pub max_items: Option<u64>,
    /// The limit of bytes.
    pub max_bytes: Option<u64>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Entries removed to make room.
    pub evictions: u64,
    /// Entries removed because their deadline had passed.
    pub expired: u64,
    /// The last LSN assigned.
    pub appended: Lsn,
    /// Up to here the operating system has the log.
    pub written: Lsn,
    /// Up to here the disk has it.
    pub durable: Lsn,
    /// Bytes that are written, but may not be durable.
    pub unsynced_bytes: u64,
    /// The term of the last LSN: 0 until a replica is promoted.
    pub term: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Bytes appended to the log.
    pub log_bytes: u64,
    /// Memory of the buffers in which frames wait for the disk.
    pub log_buffer_bytes: u64,
    /// Snapshots taken.
    pub checkpoints: u64,
    /// The begin of the snapshot that a restart would start from.
    pub last_checkpoint: Option<Lsn>,
    /// The time up to which that snapshot contains all writes. For a snapshot that was loaded, the time
    /// of the last write that it certainly contains.
    pub last_checkpoint_at: Option<UnixMillis>,
    /// Why the log has stopped, if it has.
    pub halted: Option<String>,
    /// There is no space for the log beside the next snapshot, and the last snapshot freed none: writes are
    /// refused.
    pub disk_full: bool,
    /// The results of scrubbing.
    pub scrub: ScrubStats,
    /// The results of compression.
    pub compression: CompressionStats,
}

impl Engine {
    /// How long each sync of the log took, in nanoseconds.
    pub fn sync_times(&self) -> Distribution {
        self.core.wal.sync_times()
    }

    /// How many frames each group of the log had.
    pub fn group_sizes(&self) -> Distribution {
        self.core.wal.group_sizes()
    }

    /// Entries that this policy has evicted for this limit.
    pub fn evictions(&self, policy: Eviction, limit: Limit) -> u64 {
        self.core.counters.evictions.of(policy, limit)
    }

    /// Whether an entry was evicted since the engine was opened, here or by a primary that it has followed.
    pub fn has_evicted(&self) -> bool {
        let counters = &self.core.counters;
        counters.evictions.total() > 0 || counters.followed_evictions.load(Ordering::Relaxed) > 0
    }
}

impl Engine {
    /// Bytes of the entries that the [scope](crate::internal::Scope) of eviction keeps. Waits for no transaction, so a part of the sum
    /// may be that of the last call.
    pub fn protected_bytes(&self) -> u64 {
        self.core.index.protected_bytes_seen()
    }

    /// Whether [consumers](crate::Transaction::consumes) have some of their reserves of memory and disk left.
    pub fn has_reserve(&self) -> bool {
        self.core.index.budget().has_reserve() && !self.core.wal.is_reserve_used_up()
    }
}

impl Core {
    pub(crate) fn stats(&self) -> Stats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let used = self.index.budget().used();
        // Read in this order, so that the result also has durable <= written <= appended.
        let (durable, written) = if !self.has_log() {
            // Without a log nothing survives the process.
            (Lsn::ZERO, Lsn::ZERO)
        } else {
            (self.wal.reached(Level::Disk), self.wal.reached(Level::Os))
        };
        Stats {
            items: used.items,
            bytes: used.bytes,
            tombstone_bytes: used.tombstone_bytes,
            max_items: self.index.budget().max_items(),
            max_bytes: self.index.budget().max_bytes(),
            hits: count(&self.counters.hits),
            misses: count(&self.counters.misses),
            evictions: self.counters.evictions.total(),
            expired: count(&self.counters.expired),
            appended: self.wal.appended(),
            written,
            durable,
            unsynced_bytes: self.wal.unsynced_bytes(),
            term: self.wal.appended().term(),
            syncs: self.wal.syncs(),
            log_bytes: self.wal.log_bytes(),
            log_buffer_bytes: self.wal.buffer_bytes(),
            checkpoints: count(&self.counters.checkpoints),
            last_checkpoint: self.checkpointer.last(),
            last_checkpoint_at: self.checkpointer.last_at(),
            halted: self.wal.halt().cause().map(ToString::to_string),
            disk_full: self.wal.space() == Space::Full,
            scrub: self.scrubber.found().stats.clone(),
            compression: self.counters.compression.stats(),
        }
    }
}
