//! Opens the data directory, and builds the parts of a node.

use std::{
    slice,
    sync::{Arc, OnceLock},
};

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Components, Eviction, Fsync, Settings,
    internal::{DataSet, OpenOptions, Progress, Role, Scope},
};

use super::{
    Node,
    access::Access,
    configuration::{ConfigStore, document, set_settings::Values},
    events::changes,
    import_mode::ImportMode,
    replication::ReplicatedLog,
    settings::{
        LiveSettings,
        of_set::{PROMOTING, is_promoting},
    },
    status::HealthMonitor,
    storage::{Storage, memory_only, notes::read_note},
    topology::Topology,
    traffic::Traffic,
};
use crate::{
    error::{Error, Result},
    export::Exports,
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

/// The server passes these options beside the settings of the engine when it opens the data.
#[derive(Default)]
pub struct NodeOptions<'a> {
    /// The limits and the policy that were given. `None`: those in the settings. The data may replace them.
    pub(crate) flags: Option<Values>,
    pub(crate) engine: OpenOptions,
    /// Gets the progress of the recovery.
    pub(crate) progress: Option<&'a dyn Fn(Progress)>,
}

impl Node {
    /// Opens the engine, and blocks until recovery is done.
    ///
    /// With `Fsync::Off` the engine touches no file. Exports are still real files.
    ///
    /// # Errors
    /// `Locked`, `Unsupported`, `CorruptRecord`, `StorageFull`, `Io`, `InvalidArgument`.
    pub fn open(
        settings: Settings,
        components: Components,
        opening: Opening,
        options: NodeOptions<'_>,
    ) -> Result<Node> {
        let flags = options.flags.unwrap_or_else(|| Values::of(&settings, Scope::default()));
        let progress = options.progress.unwrap_or(&|_| ());
        let started = components.clock.monotonic();
        let storage = open_storage(settings, (&flags, options.engine), components, &opening, progress)?;
        let log = ReplicatedLog::new(&storage);
        let config = ConfigStore::new(&log);
        let topology = Topology::new(&config);
        let (access, import_mode) = (Access::new(&topology), ImportMode::new(&topology));
        let live = LiveSettings::new(&access, flags);
        if !matches!(opening, Opening::Primary) {
            live.apply_settings()?;
        }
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
    mut settings: Settings,
    (flags, options): (&Values, OpenOptions),
    components: Components,
    opening: &Opening,
    progress: &dyn Fn(Progress),
) -> Result<Arc<Storage>> {
    let mut scope = Scope::default();
    flags.write_to(&mut settings, &mut scope);
    if matches!(opening, Opening::Replica(..)) {
        // The stored limits may be above its flags. It compares those with its primary's before it follows.
        (settings.max_bytes, settings.max_items) = (None, None);
    }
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
            let was_promoted = is_promoting(read_note(&*vfs, &exports, PROMOTING));
            options.primary(settings, scope, components, progress, &|config, settings, scope| {
                match document::settings_of(config) {
                    Some(mut stored) => {
                        if was_promoted {
                            stored.adopt(flags)
                        } else {
                            stored.follow(slice::from_ref(flags))
                        }
                        stored.in_force(slice::from_ref(flags)).write_to(settings, scope);
                    }
                    None => settings.eviction = Eviction::NoEviction,
                }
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
