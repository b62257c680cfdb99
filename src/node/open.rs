//! Opens the data directory, and builds the parts of a node.

use std::sync::{Arc, OnceLock};

use emberkeep_client::Address;
use emberkeep_storage::{
    Components, DataSet, Fsync, OpenOptions, Progress, Role, Scope, Settings, TierSettings,
};

use super::{
    Node,
    access::Access,
    configuration::{ConfigStore, document, set_settings::Values},
    error::{Error, Result},
    events::changes,
    export::Exports,
    import_mode::ImportMode,
    replication::ReplicatedLog,
    settings::LiveSettings,
    status::HealthMonitor,
    storage::{Storage, memory_only},
    topology::Topology,
    traffic::Traffic,
};

/// How a data directory is opened.
#[derive(Clone, Debug)]
pub enum Opening {
    /// The node takes writes.
    Primary,
    /// The node follows this primary. A new directory becomes a copy of the data set.
    Replica(Address, Option<DataSet>),
    /// The node is in a replica set, whose members decide who takes writes. A new directory becomes a copy of the data set.
    Member(Option<DataSet>),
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
        let (started, flags) = (components.clock.monotonic(), Values::of(&settings, scope));
        let storage = open_storage(settings, (scope, options), components, &opening, progress)?;
        let log = ReplicatedLog::new(&storage);
        let config = ConfigStore::new(&log);
        let topology = Topology::new(&config);
        let (access, import_mode) = (Access::new(&topology), ImportMode::new(&topology));
        let live = LiveSettings::new(&access, flags);
        let monitor = HealthMonitor::new(&live, &import_mode);
        let engine = storage.engine.clone();
        match opening {
            Opening::Replica(primary, _) => {
                log.replication.applied(engine.stats().appended);
                topology.follow(primary)?;
            }
            // Without a log the file `ROLE` is ignored: it may belong to another node.
            Opening::Primary if storage.is_memory_only() => {}
            Opening::Primary => topology.continue_to_lead()?,
            Opening::Member(_) => log.replication.applied(engine.stats().appended),
        }
        Ok(Node {
            engine,
            storage,
            log,
            config,
            topology,
            access,
            live,
            import_mode,
            monitor,
            started,
            run_id: OnceLock::new(),
            stop_requests: Default::default(),
            snapshots: Arc::default(),
            access_state: Default::default(),
            export_turn: Arc::default(),
            explaining: Arc::default(),
            log_reads: Arc::new(tokio::sync::Semaphore::new(changes::READS_MAX)),
            redis_manual: OnceLock::new(),
            traffic: Traffic::default(),
            messages: Default::default(),
        })
    }
}

pub(super) fn open_storage(
    settings: Settings,
    (scope, options): (Scope, OpenOptions),
    components: Components,
    opening: &Opening,
    progress: &dyn Fn(Progress),
) -> Result<Arc<Storage>> {
    let exports = Exports::new(components.vfs.clone(), settings.data_dir.clone());
    let given =
        (settings.fsync == Fsync::Off && matches!(opening, Opening::Member(_))).then(|| settings.clone());
    let (settings, components) = match given {
        Some(_) => memory_only::engine_parts(settings, components),
        None => (settings, components),
    };
    let (clock, vfs) = (components.clock.clone(), components.vfs.clone());
    let options = options
        .share_keys(document::share_of)
        .never_evict(document::never_evict_of)
        .size_limits(document::sizes_of);
    let engine = match opening {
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
        // The engine has evicted nothing so far.
        engine.set_scope(scope);
        engine.rewind_time(document::clock_lag_of(&engine.config().bytes));
    }
    given.iter().for_each(|given| engine.limit_held_log(given.replica_log_bytes));
    let settings = given.unwrap_or_else(|| engine.settings().clone());
    Ok(Storage::new(engine, settings, clock, vfs, exports))
}
