//! The use cases of the server, shared by all protocols.
//!
//! A [`Node`] owns the engine. It adds what the engine leaves to its caller: a bounded wait when the log has no room, instants of the
//! system clock, and replication. Protocols use nothing below it: the engine's types
//! that they need are re-exported here.
//!
//! A reply that confirms a write means that the write has reached the level in [`Written`]. If an error occurs after a write was
//! appended, the reply is `outcome-unknown`, never a plain failure.
//!
//! The node builds these parts, and serves entries. Each part owns its state, uses only the parts above it in the table, and does not
//! know the node. A caller takes the part that it needs, as in `node.access()`.
//!
//! | module | part | its job |
//! |---|---|---|
//! | `storage` | `Storage` | the engine, its clock and its files |
//! | `replication` | `ReplicatedLog` | the role, the replicas, the primary, and the waits for commits |
//! | `configuration` | `ConfigStore` | the replicated configuration, functions, and the format version |
//! | `topology` | `Topology` | promotions, the cluster, zones and their recovery |
//! | `access` | `Access` | API keys, users and rate limits |
//! | `settings` | `LiveSettings` | the settings that change while the node runs |
//! | `import_mode` | `ImportMode` | the writes of an import, and the stop of all others |
//! | `status` | `HealthMonitor` | health and the verdict, in the terms of `report` |
//!
//! | module | its job |
//! |---|---|
//! | `entries`, `group_commit` | reads, writes and transactions, and the sync that their replies share |
//! | `events` | the change stream, and published messages |
//! | `traffic` | counters of requests |
//! | `time` | lifetimes, and the differences between clocks |
//!
//! Other layers use the modules that are re-exported here, such as `node::role`.
//!
//! Not here: statuses, headers, exit codes (`http`, `cli`); disks and locks (the engine).

pub(crate) mod access;
mod blocking;
mod configuration;
mod entries;
mod events;
pub(crate) mod group_commit;
pub(crate) mod import_mode;
mod open;
pub(crate) mod replication;
mod report;
mod settings;
#[cfg(test)]
mod simulated;
mod status;
mod storage;
mod time;
mod topology;
pub(crate) mod traffic;

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The engine's types that protocols use.
pub use emberkeep_storage::{
    AckBarrier, Codec, Collection, Condition, Cursor, DataType, Editor, Element, Entry, Eviction, Expiry,
    Fsync, IncrOutcome, Key, Level, Lsn, Settings, Stats, UnixMillis, Value,
    internal::{
        CodecStats, CompressionStats, Limit, MaySync, Moment, OnRemoval, Reason, Role, Scope,
        limits::DEADLINE_MAX, stream,
    },
};
use emberkeep_storage::{
    Engine, ErrorKind,
    internal::{CheckpointReport, RecoveryReport, Restart},
};
use futures_util::FutureExt;

pub(crate) use emberkeep_storage::internal::{
    Effect, FrozenView, Observed, Observer, Pins, TierSettings, TierStats,
    allocator::{recycled_bytes, release_unused, reserve_resident, trim as trim_allocator},
};

use self::{
    access::Access, import_mode::ImportMode, replication::ReplicatedLog, status::HealthMonitor,
    topology::role::Promotion, traffic::Traffic,
};
pub(crate) use self::{
    blocking::{run_blocking, run_for},
    configuration::{
        ConfigStore, clock_lag, document::has_no_stored_limits, functions, joins, key_rules, set_settings,
        size_limits, upgrade, users,
    },
    entries::{store, transaction},
    events::messages,
    report::{finding, operations, set_state, sizing},
    settings::{
        LiveSettings,
        inheritance::Inheritance,
        of_cluster::ForwardRules,
        of_set::{ChangeSet, Changed},
    },
    status::{load::LoadHistory, verdict},
    storage::Storage,
    storage::policy::Policy,
    time::skew,
    topology::{Topology, authority, recovery, zone_state},
};
pub use self::{
    entries::{
        explain::{Explained, State},
        store::{Put, Written},
    },
    open::{NodeOptions, Opening},
    storage::policy::{parse_policy, policy_name},
    topology::greeting::Greeting,
};
pub(crate) use self::{
    events::changes,
    report::Status,
    time::expiry,
    topology::{cluster, role},
};
use crate::{
    error::{Code, Error, Result},
    export::{ExportName, Loaded, Saved},
};

/// How long a write waits for room in the log before it is refused as overloaded.
pub(crate) const READY_WAIT: Duration = Duration::from_secs(5);
/// The state of a disk while writes wait for space on it.
const NEARLY_FULL: &str = "nearly full, and a snapshot is freeing space";

/// The engine, with the state that all protocols share.
pub struct Node {
    /// The engine of `storage`, kept here to save an indirection on each request.
    engine: Engine,
    storage: Arc<Storage>,
    log: Arc<ReplicatedLog>,
    config: Arc<ConfigStore>,
    topology: Arc<Topology>,
    access: Arc<Access>,
    live: Arc<LiveSettings>,
    import_mode: Arc<ImportMode>,
    monitor: Arc<HealthMonitor>,
    started: Duration,
    run_id: OnceLock<String>,
    /// `SHUTDOWN` sends here, if the owner of the node listens.
    pub(crate) stop_requests: tokio::sync::watch::Sender<()>,
    /// Each requested snapshot holds a clone until it ends.
    snapshots: Arc<()>,
    access_state: entries::access_state::AccessState,
    /// Held during an export or a load. Only one runs at a time, because they use the same directory.
    export_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while the log is searched for a key.
    explaining: Arc<tokio::sync::Mutex<()>>,
    /// Limits the number of clients that read the log at the same time.
    log_reads: Arc<tokio::sync::Semaphore>,
    /// Renders the manual of the Redis port, which the HTTP port serves.
    pub(crate) redis_manual: OnceLock<fn() -> String>,
    traffic: Traffic,
    pub(crate) messages: messages::Messages,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("engine", &self.engine).finish_non_exhaustive()
    }
}

impl Node {
    pub(crate) fn storage(&self) -> &Arc<Storage> {
        &self.storage
    }

    pub(crate) fn log(&self) -> &Arc<ReplicatedLog> {
        &self.log
    }

    pub(crate) fn config(&self) -> &Arc<ConfigStore> {
        &self.config
    }

    pub(crate) fn topology(&self) -> &Arc<Topology> {
        &self.topology
    }

    pub(crate) fn access(&self) -> &Arc<Access> {
        &self.access
    }

    pub(crate) fn live(&self) -> &Arc<LiveSettings> {
        &self.live
    }

    pub(crate) fn import_mode(&self) -> &Arc<ImportMode> {
        &self.import_mode
    }

    /// The health of this node.
    pub fn monitor(&self) -> &Arc<HealthMonitor> {
        &self.monitor
    }

    /// The engine, for the parts of the server that replicate the log.
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The result of the recovery at startup.
    pub fn recovery(&self) -> &RecoveryReport {
        self.engine.recovery()
    }

    /// The time between syncs in force; `None` if writes are synced before they are acknowledged, or never.
    pub fn fsync_interval(&self) -> Option<Duration> {
        (self.storage().settings().fsync == Fsync::Interval).then(|| self.engine.fsync_interval())
    }

    /// Switches to another eviction policy, with the standard scope, until the next start. Nothing is lost.
    ///
    /// # Errors
    /// `InvalidArgument` for a policy that the engine does not have.
    pub async fn set_eviction(&self, eviction: Eviction) -> Result<()> {
        self.storage.set_policy(Policy { eviction, scope: Scope::Standard }).await
    }

    /// Time since the node was opened.
    pub fn uptime(&self) -> Duration {
        self.storage.clock.monotonic().saturating_sub(self.started)
    }

    /// Forty hexadecimal digits that name this process on all its ports.
    pub(crate) fn run_id(&self) -> &str {
        self.run_id.get_or_init(|| {
            // Containers share their process id, so the end is random.
            format!(
                "{:016x}{:08x}{:016x}",
                self.storage().now().0,
                std::process::id(),
                RandomState::new().hash_one(0)
            )
        })
    }

    /// Runs the loop of a thread that clients depend on. If it panics, the log stops. The server then reports the error and
    /// exits, instead of leaving clients without a reply.
    pub fn run_thread(&self, run: impl FnOnce()) {
        self.engine.run_thread(run);
    }

    /// Sets the listener for entries that expire or are evicted; see
    /// [`Engine::on_removal`](emberkeep_storage::Engine::on_removal).
    pub fn on_removal(&self, listener: Option<OnRemoval>) {
        self.engine.on_removal(listener);
    }

    /// Sets the listener for all changes; see [`Engine::observe`].
    pub(crate) fn observe(&self, observer: Option<&Observer>) {
        self.engine.observe(observer);
    }

    /// Compacts the values, so that pages of the heap become free. Blocks for seconds.
    pub(crate) fn defragment(&self, pause: impl FnMut()) {
        self.engine.defragment(pause);
    }

    /// The current cost of a restart.
    pub fn restart(&self) -> Restart {
        let restart = self.engine.restart();
        match self.storage.is_member_without_disk() {
            true => Restart { snapshot_bytes: 0, log_bytes: 0, took: Duration::ZERO, ..restart },
            false => restart,
        }
    }

    /// Writes every live entry into a file of the exports directory, replacing it atomically:
    /// after a crash there is the old file or the new one.
    ///
    /// # Errors
    /// `StorageFull`, `Io`, or the errors of a read; the old file is then untouched.
    pub async fn save(&self, name: ExportName) -> Result<Saved> {
        let (engine, exports) = (self.engine.clone(), self.storage.exports.clone());
        self.blocking(move || exports.save(&engine, &name)).await
    }

    /// Stores every entry of an export file that has not expired, through the log.
    ///
    /// # Errors
    /// `ExportNotFound`; `CorruptExport`, and then nothing was loaded; or the errors of a write, and then a part was loaded.
    pub async fn load(&self, name: ExportName) -> Result<Loaded> {
        let (engine, exports) = (self.engine.clone(), self.storage.exports.clone());
        self.blocking(move || exports.load(&engine, &name)).await
    }

    /// Takes a snapshot now, and prunes the log before it. Continues even if the caller stops waiting.
    ///
    /// # Errors
    /// `SnapshotRunning`; `StorageFull`, `Io`, `CorruptRecord` (read-back failed): the snapshot is discarded, and the old one
    /// and the log stay. `WalWriteFailed`, `ShuttingDown`.
    pub fn snapshot(&self) -> impl Future<Output = Result<CheckpointReport>> + use<> {
        let (engine, asked, has_disk) =
            (self.engine.clone(), self.snapshots.clone(), !self.storage.is_memory_only());
        run_blocking(move || {
            let _asked = asked;
            if !has_disk {
                return Err(Error::invalid("this engine keeps nothing on a disk, so there are no snapshots"));
            }
            engine.checkpoint().map_err(|e| match e.kind() {
                ErrorKind::Busy => Error::new(Code::SnapshotRunning, e.to_string()),
                _ => Error::from_engine(e),
            })
        })
    }

    /// Whether a snapshot is being taken, also by the server itself, or was requested and is about to begin.
    pub fn is_snapshot_running(&self) -> bool {
        !self.storage.is_member_without_disk()
            && (Arc::strong_count(&self.snapshots) > 1 || self.engine.is_checkpointing())
    }

    /// Waits until the log has halted, and then for `grace`, while reads of durable entries continue. Returns the cause. With
    /// `None` it never returns, unless this is a member whose reload has found damage.
    pub async fn halted(&self, grace: Option<Duration>) -> Error {
        let cause = self.engine.halted().await;
        match grace {
            _ if self.must_heal() => {}
            Some(grace) => {
                tracing::error!(?grace, "durable entries can be read for this time, then the server exits");
                tokio::time::sleep(grace).await;
            }
            None => {
                tracing::error!("durable entries can be read until the server is stopped");
                std::future::pending().await
            }
        }
        Error::from_commit(cause)
    }

    /// Whether damage has halted this member, so that only its peers have its data.
    pub(crate) fn must_heal(&self) -> bool {
        self.log().is_member()
            && self.engine.halted().now_or_never().is_some_and(|cause| cause.kind() == ErrorKind::Corrupt)
    }

    /// Drains the log, syncs it and leaves the mark of a clean stop. Later writes are refused.
    ///
    /// # Errors
    /// The errors of the last sync; the next start then recovers as after a crash.
    pub async fn close(&self) -> Result<()> {
        self.monitor().announce_shutdown();
        let engine = self.engine.clone();
        run_blocking(move || engine.close().map_err(Error::from_engine)).await
    }

    /// Runs a long job on its own thread, one at a time. A job continues even if its caller stops waiting.
    async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let turn = self.export_turn.clone().lock_owned().await;
        run_blocking(move || {
            let _turn = turn;
            job()
        })
        .await
    }

    /// Promotes this replica to primary, when an operator requests it. The old primary hands over, and nothing is lost. If it does
    /// not and `is_forced`, this node begins a new incarnation without the writes that it lacks.
    ///
    /// Runs to completion even if the caller stops waiting. Otherwise the old primary could have handed over to a node that
    /// takes no writes.
    ///
    /// # Errors
    /// `InvalidArgument` if the promotion is refused. `Behind` if it still waits for its cluster. `Recovering` while this node is an
    /// incomplete copy. `Io`.
    pub async fn promote(self: &Arc<Self>, is_forced: bool) -> Result<Promotion> {
        let node = self.clone();
        let promotion = tokio::spawn(async move {
            let live = node.live.clone();
            let prepare = run_blocking(move || live.prepare_promotion());
            let promotion = node.topology.promote_to_the_end(is_forced, prepare).await?;
            node.live.store_flags().await;
            Ok(promotion)
        });
        promotion.await.map_err(|panic| Error::new(Code::Io, format!("the promotion failed: {panic}")))?
    }
}

/// The name of a role over HTTP and between nodes. Redis has names of its own.
pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Replica => "replica",
    }
}

/// The name of a limit in metrics and replies.
pub(crate) fn limit_name(limit: Limit) -> &'static str {
    match limit {
        Limit::Bytes => "bytes",
        Limit::Items => "items",
        Limit::AtStart => "start",
    }
}

/// The name of a level in every protocol.
pub(crate) fn level_name(level: Level) -> &'static str {
    match level {
        Level::Memory => "memory",
        Level::Os => "os",
        Level::Disk => "disk",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Read replicas in containers have the same process id, and would take each other's answers for their own.
    #[test]
    fn nodes_with_the_same_time_process_id_and_log_have_different_run_ids() {
        let (one, other) = (Node::simulated(), Node::simulated());
        assert_ne!(one.run_id(), other.run_id());
        assert_eq!(one.run_id().len(), 40);
    }
}
