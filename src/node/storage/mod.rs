//! The engine of a node, with its clock and its files. This part knows no other node.

pub(super) mod memory_only;
pub(super) mod notes;
pub(super) mod policy;
mod tier;
mod values;

use std::{path::Path, sync::Arc, time::Duration};

use emberkeep_storage::{Clock, Engine, Eviction, Settings, Stats, UnixMillis, internal::vfs::Vfs};

use self::policy::Policy;
use crate::{error::Result, export::Exports, node::blocking::run_blocking, sync::Mutex};

/// The data of one node.
pub(crate) struct Storage {
    pub(super) engine: Engine,
    /// The settings at startup. The engine of a member without a disk has different ones.
    settings: Settings,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) vfs: Arc<dyn Vfs>,
    pub exports: Arc<Exports>,
    /// Held while a note is written.
    writing_note: Mutex<()>,
    /// Limits the threads that compress or decompress long values.
    codec_turns: Arc<tokio::sync::Semaphore>,
}

impl Storage {
    pub(super) fn new(
        engine: Engine,
        settings: Settings,
        clock: Arc<dyn Clock>,
        vfs: Arc<dyn Vfs>,
        exports: Exports,
    ) -> Arc<Storage> {
        Arc::new(Storage {
            engine,
            settings,
            clock,
            vfs,
            exports: Arc::new(exports),
            writing_note: Mutex::default(),
            codec_turns: values::codec_turns(),
        })
    }

    /// The file system of the data.
    pub(crate) fn vfs(&self) -> Arc<dyn Vfs> {
        self.vfs.clone()
    }

    /// Time since an instant of the monotonic clock.
    pub(crate) fn uptime_since(&self, at: Duration) -> Duration {
        self.clock.monotonic().saturating_sub(at)
    }

    /// The monotonic clock.
    pub(crate) fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The settings at startup.
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The eviction policy in force.
    pub(crate) fn eviction(&self) -> Eviction {
        self.engine.eviction()
    }

    /// The eviction policy in force, with its scope.
    pub(crate) fn policy(&self) -> Policy {
        Policy::of(&self.engine)
    }

    pub(in crate::node) async fn set_policy(&self, policy: Policy) -> Result<()> {
        let engine = self.engine.clone();
        // With millions of entries this takes some milliseconds, too long for a thread that serves clients.
        run_blocking(move || policy.apply(&engine)).await
    }

    /// The time of the system clock, which all instants in requests and replies use.
    pub(crate) fn now(&self) -> UnixMillis {
        self.engine.moment().now()
    }

    /// The system clock itself. [`now`](Self::now) may be a millisecond behind it.
    pub(crate) fn wall_clock(&self) -> UnixMillis {
        self.clock.wall()
    }

    /// Counters of the engine.
    pub(crate) fn stats(&self) -> Stats {
        let (mut stats, moment) = (self.engine.stats(), self.engine.moment());
        for at in [&mut stats.last_checkpoint_at, &mut stats.scrub.finished_at].into_iter().flatten() {
            *at = moment.to_system(*at);
        }
        stats
    }

    /// Where the data and the exports are; without a log, only the exports.
    pub(crate) fn data_dir(&self) -> &Path {
        self.exports.data_dir()
    }
}
