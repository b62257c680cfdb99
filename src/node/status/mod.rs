//! Combines the reports of all parts into the health of the node, and the verdict on its cluster.

pub(super) mod health;
mod last_backup;
pub(super) mod load;
mod primary_port;
mod set_state;
mod tier;
pub(crate) mod verdict;
mod watchdog;
mod zone_findings;

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};

use emberkeep_storage::UnixMillis;

use self::watchdog::Watchdog;
use crate::{
    node::{
        access::Access, configuration::ConfigStore, import_mode::ImportMode, replication::ReplicatedLog,
        report::operations::Operations, settings::LiveSettings, storage::Storage, topology::Topology,
    },
    sync::Mutex,
};

/// Judges whether a node works.
pub struct HealthMonitor {
    import_mode: Arc<ImportMode>,
    storage: Arc<Storage>,
    log: Arc<ReplicatedLog>,
    config: Arc<ConfigStore>,
    topology: Arc<Topology>,
    access: Arc<Access>,
    live: Arc<LiveSettings>,
    pub(crate) operations: Operations,
    watchdog: Watchdog,
    closing: AtomicBool,
    is_disk_hung: AtomicBool,
    certificate_expiry: OnceLock<Box<dyn Fn() -> Option<u64> + Send + Sync>>,
    /// The time of the last backup. `None` until it is read from its file.
    last_backup: Mutex<Option<Option<UnixMillis>>>,
    dump_failure: Mutex<Option<String>>,
    /// `None` until `--primary-port` has had a client.
    primary_port: Mutex<Option<primary_port::PrimaryPortState>>,
}

impl HealthMonitor {
    pub(super) fn new(live: &Arc<LiveSettings>, import_mode: &Arc<ImportMode>) -> Arc<HealthMonitor> {
        Arc::new(HealthMonitor {
            import_mode: import_mode.clone(),
            storage: live.storage.clone(),
            log: live.log.clone(),
            config: live.config.clone(),
            topology: live.topology.clone(),
            access: live.access.clone(),
            live: live.clone(),
            operations: Default::default(),
            watchdog: Default::default(),
            closing: Default::default(),
            is_disk_hung: Default::default(),
            certificate_expiry: Default::default(),
            last_backup: Default::default(),
            dump_failure: Default::default(),
            primary_port: Default::default(),
        })
    }

    /// Whether this node is shutting down, so that clients must continue on another node.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    /// Sets the source of [`certificate_expiry`](Self::certificate_expiry), once.
    pub(crate) fn on_certificate_expiry(&self, read: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.certificate_expiry.get_or_init(|| Box::new(read));
    }

    /// When the TLS certificate of this node expires, in seconds since 1970.
    pub(crate) fn certificate_expiry(&self) -> Option<u64> {
        self.certificate_expiry.get()?()
    }

    /// Makes [`health`](Self::health) report the shutdown.
    pub fn announce_shutdown(&self) {
        self.closing.store(true, Ordering::Relaxed);
    }
}
