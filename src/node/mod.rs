//! The use cases of the server, shared by all protocols.
//!
//! A [`Node`] owns the engine. It adds what the engine leaves to its caller: errors with stable codes, a bounded wait when the
//! log has no room, instants of the system clock, replication and exports. Protocols use nothing below it: the engine's types
//! that they need are re-exported here.
//!
//! A reply that confirms a write means that the write has reached the level in [`Written`]. If an error occurs after a write was
//! appended, the reply is `outcome-unknown`, never a plain failure.
//!
//! | folder | its job |
//! |---|---|
//! | `entries` | reads, writes and transactions |
//! | `commit` | the waits for the log before a reply |
//! | `events` | the change stream, and published messages |
//! | `access` | API keys and rate limits |
//! | `configuration` | live settings, functions, and the format version |
//! | `topology`, `replication` | the role and the cluster; the state of the replicas and of the primary |
//! | `time` | lifetimes, dates, and the differences between clocks |
//! | `status`, `traffic` | health and the verdict; counters of requests |
//! | `export` | export files |
//!
//! Other layers use the modules that are re-exported here, such as `node::role`.
//!
//! Not here: statuses, headers, exit codes (`http`, `cli`); disks and locks (the engine).

pub mod access;
mod commit;
mod configuration;
mod entries;
pub mod error;
mod events;
pub mod export;
pub(crate) mod glob;
pub mod replication;
mod status;
pub mod text;
mod time;
mod topology;
pub mod traffic;

use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use emberkeep_client::Address;
/// The engine's types that protocols use.
pub use emberkeep_storage::{
    AckBarrier, Codec, CodecStats, Collection, CompressionStats, Condition, Cursor, DataType, Editor,
    Element, Entry, Eviction, Expiry, Fsync, IncrOutcome, Key, Level, Limit, Lsn, MaySync, Moment, OnRemoval,
    Position, Reason, Role, Scope, Settings, SnapshotSource, Stats, UnixMillis, Value, limits::DEADLINE_MAX,
    stream,
};
use emberkeep_storage::{
    CheckpointReport, Components, DataSet, Engine, ErrorKind, OpenOptions, Progress, RecoveryReport, Restart,
    clock::Clock, histogram::Histogram, vfs::Vfs,
};
use futures_util::FutureExt;

pub(crate) use emberkeep_storage::{
    Effect, Observed, Observer, Pins, TierSettings, TierStats,
    allocator::{reserve_resident, trim as trim_allocator},
};

use self::{
    access::Access,
    configuration::document,
    error::{Code, Error, Result},
    export::{ExportName, Exports, Loaded, Saved},
    replication::{Names, Replication},
    topology::memory_only,
    traffic::Traffic,
};
pub use self::{
    commit::group_commit,
    configuration::{
        live,
        policy::{parse_policy, policy_name},
    },
    entries::{
        explain::{Explained, State},
        store::{Put, Written},
    },
    events::changes,
    status::health::{Health, Status},
    time::{date, expiry},
    topology::{cluster, greeting::Greeting, role},
};
pub(crate) use self::{
    configuration::{
        functions, inheritance::Inheritance, joins, policy::Policy, set_settings, upgrade, users,
    },
    entries::{import_mode, store, transaction},
    events::messages,
    status::{finding, operations, set_state, verdict},
    time::{clock_lag, skew},
    topology::{recovery, sizing, zone_state},
};
pub use crate::compat::node::*;
use crate::sync::Mutex;

/// Databases that clients of Redis can select: the engine's namespaces from 0 on. HTTP uses the first.
pub const DATABASES: u16 = 16;
/// How long a write waits for room in the log before it is refused as overloaded.
pub const READY_WAIT: Duration = Duration::from_secs(5);
/// Longer values are processed on a separate thread, so that they do not delay other connections.
const INLINE_MAX: usize = 64 << 10;

/// The engine, with the state that all protocols share.
pub struct Node {
    engine: Engine,
    /// The settings at the start. The engine of a member without a disk has different ones.
    settings: Settings,
    pub(crate) exports: Arc<Exports>,
    clock: Arc<dyn Clock>,
    started: Duration,
    run_id: OnceLock<String>,
    closing: AtomicBool,
    /// `SHUTDOWN` sends here, if the owner of the node listens.
    pub(crate) stop_requests: tokio::sync::watch::Sender<()>,
    is_disk_hung: AtomicBool,
    watchdog: status::watchdog::Watchdog,
    pub(crate) survey: set_state::Survey,
    pub(crate) operations: operations::Operations,
    /// The syncs of the Raft log, which the writes of a member wait for.
    pub(crate) ledger_sync_times: Arc<Histogram>,
    /// Each requested snapshot holds a clone until it ends.
    snapshots: Arc<()>,
    certificate: CertificateExpiry,
    /// `None` until it is read from its file.
    last_backup: Mutex<Option<Option<emberkeep_storage::UnixMillis>>>,
    dump_failure: Mutex<Option<String>>,
    access_state: entries::access_state::AccessState,
    /// Held during an export or a load. Only one runs at a time, because they use the same directory.
    export_turn: Arc<tokio::sync::Mutex<()>>,
    /// Held while the log is searched for a key.
    explaining: Arc<tokio::sync::Mutex<()>>,
    /// Limits the number of clients that read the log at the same time.
    log_reads: Arc<tokio::sync::Semaphore>,
    vfs: Arc<dyn Vfs>,
    replication: Replication,
    names: OnceLock<Names>,
    /// One promotion at a time.
    promotion: tokio::sync::Mutex<()>,
    /// Held while the file `ROLE` is changed.
    deciding: Mutex<()>,
    /// Held while the configuration of the data set is changed.
    configuring: Mutex<()>,
    history: Mutex<document::History>,
    /// With the LSN of the configuration that it was read from.
    cached_document: Mutex<(Lsn, Arc<document::Document>)>,
    cluster: cluster::Known,
    access: Access,
    set_log_level: OnceLock<live::SetLogLevel>,
    /// Renders the manual of the Redis port, which the HTTP port serves.
    pub(crate) redis_manual: OnceLock<fn() -> String>,
    traffic: Traffic,
    greeting: Greeting,
    set_settings: set_settings::SetSettings,
    gate: upgrade::Gate,
    zones: zone_state::Known,
    sizing: sizing::Known,
    functions: functions::FunctionCache,
    pub(crate) messages: messages::Messages,
}

/// How a data directory is opened.
#[derive(Clone, Debug)]
pub enum Opening {
    /// It takes writes.
    Primary,
    /// It follows this node. A new directory becomes a copy of the data set.
    Replica(Address, Option<DataSet>),
    /// It is in a replica set, whose members decide who takes writes. A new directory becomes a copy of the data set.
    Member(Option<DataSet>),
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("engine", &self.engine).finish_non_exhaustive()
    }
}

/// Reads when the TLS certificate expires.
#[derive(Default)]
struct CertificateExpiry(OnceLock<Box<dyn Fn() -> Option<u64> + Send + Sync>>);

impl std::fmt::Debug for CertificateExpiry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CertificateExpiry")
    }
}

impl Node {
    /// Opens the engine; blocks until recovery is done and reports its progress.
    ///
    /// With `Fsync::Off` the engine touches no file. Exports are still real files.
    ///
    /// # Errors
    /// `Locked`, `Unsupported`, `CorruptRecord`, `StorageFull`, `Io`, `InvalidArgument`.
    pub fn open(
        settings: Settings,
        components: Components,
        opening: Opening,
        progress: &dyn Fn(Progress),
    ) -> Result<Node> {
        Node::open_scoped(settings, (Scope::default(), None), components, opening, progress)
    }

    /// Opens the engine like [`Node::open`], with this scope of eviction and this tier.
    pub(crate) fn open_scoped(
        settings: Settings,
        (scope, tier): (Scope, Option<TierSettings>),
        components: Components,
        opening: Opening,
        progress: &dyn Fn(Progress),
    ) -> Result<Node> {
        Node::open_with_options(
            settings,
            (scope, OpenOptions::default().tier(tier)),
            components,
            opening,
            progress,
        )
    }

    /// Opens the data with any options of the engine.
    pub(crate) fn open_with_options(
        settings: Settings,
        (scope, options): (Scope, OpenOptions),
        components: Components,
        opening: Opening,
        progress: &dyn Fn(Progress),
    ) -> Result<Node> {
        let exports = Arc::new(Exports::new(components.vfs.clone(), settings.data_dir.clone()));
        let given =
            (settings.fsync == Fsync::Off && matches!(opening, Opening::Member(_))).then(|| settings.clone());
        let (settings, components) = match given {
            Some(_) => memory_only::engine_parts(settings, components),
            None => (settings, components),
        };
        let (clock, vfs) = (components.clock.clone(), components.vfs.clone());
        let started = clock.monotonic();
        let set_settings = set_settings::SetSettings::new(&settings, scope);
        let options = options.share_keys(document::share_of);
        let engine = match &opening {
            Opening::Primary => {
                options.primary(settings, scope, components, progress, &|config, settings, scope| {
                    document::inherit(config, settings, scope);
                    document::clock_lag_of(config)
                })
            }
            Opening::Replica(_, of) => options.replica(settings, components, *of, progress),
            Opening::Member(of) => options.member(settings, components, *of, progress),
        };
        let engine = engine.map_err(Error::from_engine)?;
        if engine.role() == Role::Replica {
            // It has evicted nothing so far.
            engine.set_scope(scope);
            engine.rewind_time(document::clock_lag_of(&engine.config().bytes));
        }
        given.iter().for_each(|given| engine.limit_held_log(given.replica_log_bytes));

        let (snapshots, export_turn, closing, replication, names, promotion, deciding, access) =
            Default::default();
        let node = Node {
            settings: given.unwrap_or_else(|| engine.settings().clone()),
            engine,
            exports,
            clock,
            started,
            run_id: OnceLock::new(),
            closing,
            is_disk_hung: AtomicBool::new(false),
            watchdog: Default::default(),
            stop_requests: Default::default(),
            survey: Default::default(),
            operations: Default::default(),
            ledger_sync_times: Arc::new(Histogram::of_times(Duration::from_micros(50))),
            snapshots,
            export_turn,
            vfs,
            replication,
            names,
            promotion,
            deciding,
            configuring: Mutex::default(),
            history: Mutex::default(),
            cached_document: Default::default(),
            explaining: Arc::default(),
            log_reads: Arc::new(tokio::sync::Semaphore::new(changes::READS_MAX)),
            cluster: cluster::Known::default(),
            access,
            set_log_level: OnceLock::new(),
            redis_manual: OnceLock::new(),
            certificate: CertificateExpiry::default(),
            last_backup: Mutex::default(),
            dump_failure: Mutex::default(),
            access_state: Default::default(),
            traffic: Traffic::default(),
            greeting: Greeting::default(),
            set_settings,
            gate: upgrade::Gate::default(),
            zones: zone_state::Known::default(),
            sizing: sizing::Known::default(),
            functions: functions::FunctionCache::default(),
            messages: messages::Messages::default(),
        };
        match opening {
            Opening::Replica(primary, _) => {
                node.replication.applied(node.engine.stats().appended);
                node.follow(primary)?;
            }
            // Without a log the file `ROLE` is ignored: it may belong to another node.
            Opening::Primary if node.is_memory_only() => {}
            Opening::Primary => node.continue_to_lead()?,
            Opening::Member(_) => node.replication.applied(node.engine.stats().appended),
        }
        Ok(node)
    }

    /// The engine, for the parts of the server that replicate the log.
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The file system of the data.
    pub(crate) fn vfs(&self) -> Arc<dyn Vfs> {
        self.vfs.clone()
    }

    /// How this node describes itself to nodes that want to form a replica set with it.
    pub fn greeting(&self) -> &Greeting {
        &self.greeting
    }

    /// Time since an instant of the monotonic clock.
    pub fn uptime_since(&self, at: Duration) -> Duration {
        self.clock.monotonic().saturating_sub(at)
    }

    /// The monotonic clock.
    pub(crate) fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The result of the recovery at the start.
    pub fn recovery(&self) -> &RecoveryReport {
        self.engine.recovery()
    }

    /// The settings at the start.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The eviction policy in force.
    pub fn eviction(&self) -> Eviction {
        self.engine.eviction()
    }

    /// The eviction policy in force, with its scope.
    pub(crate) fn policy(&self) -> Policy {
        Policy::of(&self.engine)
    }

    /// The time between syncs in force; `None` if writes are synced before they are acknowledged, or never.
    pub fn fsync_interval(&self) -> Option<Duration> {
        (self.settings().fsync == Fsync::Interval).then(|| self.engine.fsync_interval())
    }

    /// Switches to another eviction policy, with the standard scope, until the next start. Nothing is lost.
    ///
    /// # Errors
    /// `InvalidArgument` for a policy that the engine does not have.
    pub async fn set_eviction(&self, eviction: Eviction) -> Result<()> {
        self.set_policy(Policy { eviction, scope: Scope::Standard }).await
    }

    async fn set_policy(&self, policy: Policy) -> Result<()> {
        let engine = self.engine.clone();
        // With millions of entries this takes some milliseconds, too long for a thread that serves clients.
        run_blocking(move || policy.apply(&engine)).await
    }

    /// The time of the system clock, which all instants in requests and replies use. The engine compares deadlines with its own
    /// clock, and `node` converts them.
    pub fn now(&self) -> UnixMillis {
        self.engine.moment().now()
    }

    /// The system clock itself. [`now`](Self::now) may be a millisecond behind it.
    pub(crate) fn wall_clock(&self) -> UnixMillis {
        self.clock.wall()
    }

    /// Time since it was opened.
    pub fn uptime(&self) -> Duration {
        self.clock.monotonic().saturating_sub(self.started)
    }

    /// Forty hexadecimal digits that name this process on all its ports.
    pub(crate) fn run_id(&self) -> &str {
        self.run_id.get_or_init(|| {
            format!("{:016x}{:08x}{:016x}", self.now().0, std::process::id(), self.recovery().run.0)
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

    /// Moves values together, so that pages of the heap become free. Blocks for seconds.
    pub(crate) fn defragment(&self, pause: impl FnMut()) {
        self.engine.defragment(pause);
    }

    /// Counters of the engine.
    pub fn stats(&self) -> Stats {
        let (mut stats, moment) = (self.engine.stats(), self.engine.moment());
        for at in [&mut stats.last_checkpoint_at, &mut stats.scrub.finished_at].into_iter().flatten() {
            *at = moment.to_system(*at);
        }
        stats
    }

    /// What a restart would cost now.
    pub fn restart(&self) -> Restart {
        let restart = self.engine.restart();
        match self.is_member_without_disk() {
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
        let (engine, exports) = (self.engine.clone(), self.exports.clone());
        self.blocking(move || exports.save(&engine, &name)).await
    }

    /// Stores every entry of an export file that has not expired, through the log.
    ///
    /// # Errors
    /// `ExportNotFound`; `CorruptExport`, and then nothing was loaded; or the errors of a write, and then a part was loaded.
    pub async fn load(&self, name: ExportName) -> Result<Loaded> {
        let load = |name: ExportName| {
            let (engine, exports) = (self.engine.clone(), self.exports.clone());
            self.blocking(move || exports.load(&engine, &name))
        };
        match load(name.clone()).await {
            // Nothing was stored.
            Err(error) if error.code() == Code::NeedsUpgrade => {
                self.upgrade_format().await?;
                load(name).await
            }
            loaded => loaded,
        }
    }

    /// Takes a snapshot now, and prunes the log before it. Continues even if the caller stops waiting.
    ///
    /// # Errors
    /// `SnapshotRunning`; `StorageFull`, `Io`, `CorruptRecord` (read-back failed): the snapshot is discarded, and the old one
    /// and the log stay. `WalWriteFailed`, `ShuttingDown`.
    pub fn snapshot(&self) -> impl Future<Output = Result<CheckpointReport>> + use<> {
        let (engine, asked, has_disk) = (self.engine.clone(), self.snapshots.clone(), !self.is_memory_only());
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

    /// Sets the source of [`certificate_expiry`](Self::certificate_expiry), once.
    pub(crate) fn on_certificate_expiry(&self, read: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.certificate.0.get_or_init(|| Box::new(read));
    }

    /// When the TLS certificate of this node expires, in seconds since 1970.
    pub(crate) fn certificate_expiry(&self) -> Option<u64> {
        self.certificate.0.get()?()
    }

    /// Whether a snapshot is being taken, also by the server itself, or was requested and is about to begin.
    pub fn is_snapshot_running(&self) -> bool {
        !self.is_member_without_disk()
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
        self.is_member()
            && self.engine.halted().now_or_never().is_some_and(|cause| cause.kind() == ErrorKind::Corrupt)
    }

    /// Makes [`Node::health`] report the shutdown.
    pub fn announce_shutdown(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }

    /// Drains the log, syncs it and leaves the mark of a clean stop. Later writes are refused.
    ///
    /// # Errors
    /// The errors of the last sync; the next start then recovers as after a crash.
    pub async fn close(&self) -> Result<()> {
        self.announce_shutdown();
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

    /// Where the data and the exports are; without a log, only the exports.
    pub fn data_dir(&self) -> &Path {
        self.exports.data_dir()
    }
}

/// Runs a job that blocks, on a thread where it delays nothing else.
pub(crate) async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    // One type for all jobs, because tokio compiles its task code again for each type.
    let job: Box<dyn FnOnce() -> Box<dyn std::any::Any + Send> + Send> = Box::new(|| Box::new(job()));
    match tokio::task::spawn_blocking(job).await {
        Ok(result) => *result.downcast().expect("the job returns this type"),
        Err(panic) => Err(Error::new(Code::Io, format!("a background job failed: {panic}"))),
    }
}

/// Runs a job that processes `len` bytes: a long one as [`run_blocking`] does, a short one at once.
pub(crate) async fn run_for<T: Send + 'static>(
    len: usize,
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if len <= INLINE_MAX { job() } else { run_blocking(job).await }
}

/// The name of a role over HTTP and between nodes. Redis has names of its own.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Primary => "primary",
        Role::Replica => "replica",
    }
}

/// The name of a limit in metrics and replies.
pub fn limit_name(limit: Limit) -> &'static str {
    match limit {
        Limit::Bytes => "bytes",
        Limit::Items => "items",
        Limit::AtStart => "start",
    }
}

/// The name of a level in every protocol.
pub fn level_name(level: Level) -> &'static str {
    match level {
        Level::Memory => "memory",
        Level::Os => "os",
        Level::Disk => "disk",
    }
}

#[cfg(test)]
impl Node {
    /// For unit tests: on a simulated disk, without background threads. Only explicit waits commit.
    pub(crate) fn simulated() -> Node {
        Node::simulated_on(&emberkeep_storage::sim::disk::SimDisk::new())
    }

    /// A node for unit tests, with its data on this disk.
    pub(crate) fn simulated_on(disk: &emberkeep_storage::sim::disk::SimDisk) -> Node {
        Node::simulated_with(disk, Arc::new(emberkeep_storage::sim::clock::SimClock::new()))
    }

    /// A node for unit tests, with this disk and this clock.
    pub(crate) fn simulated_with(
        disk: &emberkeep_storage::sim::disk::SimDisk,
        clock: Arc<dyn Clock>,
    ) -> Node {
        use emberkeep_storage::Background;

        let components = Components {
            vfs: Arc::new(disk.clone()),
            clock,
            seed: [1; 32],
            background: Background::Manual,
            policy: None,
        };
        Node::open(Settings::new("/data"), components, Opening::Primary, &|_| ()).unwrap()
    }
}
