//! The settings that can change while the node runs, on this node, in its replica set or in its cluster.

pub(crate) mod inheritance;
pub mod live;
pub(crate) mod of_cluster;
pub(crate) mod of_set;

use std::sync::{Arc, OnceLock, Weak, atomic::AtomicBool};

use tokio::sync::watch;

use self::{
    live::SetLogLevel,
    of_cluster::{ForwardRules, RuleFlags},
    of_set::ChangeSet,
};
use crate::{
    node::{
        access::Access,
        configuration::{ConfigStore, set_settings::Values},
        replication::ReplicatedLog,
        storage::Storage,
        topology::Topology,
    },
    sync::Mutex,
};

/// The settings in force, and the flags that they override.
pub(crate) struct LiveSettings {
    pub(super) storage: Arc<Storage>,
    pub(super) log: Arc<ReplicatedLog>,
    pub(super) config: Arc<ConfigStore>,
    pub(super) topology: Arc<Topology>,
    pub(super) access: Arc<Access>,
    flags: Mutex<Values>,
    /// The eviction policy in `flags` is not just the default.
    has_eviction_flag: AtomicBool,
    /// Changes that apply to this member only, until all members can read them.
    held: Mutex<Values>,
    /// The values that the engine got last. The pressure of a container may have lowered its limit since.
    applied: Mutex<Values>,
    notifications: watch::Sender<String>,
    set: OnceLock<Weak<dyn ChangeSet>>,
    cluster: OnceLock<Weak<dyn ForwardRules>>,
    rule_flags: Mutex<RuleFlags>,
    set_log_level: OnceLock<SetLogLevel>,
}

impl LiveSettings {
    pub(super) fn new(access: &Arc<Access>, flags: Values) -> Arc<LiveSettings> {
        Arc::new(LiveSettings {
            storage: access.storage.clone(),
            log: access.log.clone(),
            config: access.config.clone(),
            topology: access.topology.clone(),
            access: access.clone(),
            flags: Mutex::new(flags.clone()),
            has_eviction_flag: Default::default(),
            held: Default::default(),
            applied: Mutex::new(flags),
            notifications: Default::default(),
            set: Default::default(),
            cluster: Default::default(),
            rule_flags: Default::default(),
            set_log_level: Default::default(),
        })
    }
}
