//! The settings that can change while the node runs, on this node, in its replica set or in its cluster.

pub(crate) mod inheritance;
pub(crate) mod live;
pub(crate) mod of_cluster;
pub(crate) mod of_set;

use std::sync::{Arc, OnceLock, Weak};

use emberkeep_storage::internal::Role;
use tokio::sync::watch;

use self::{
    live::SetLogLevel,
    of_cluster::{ForwardRules, RuleFlags},
    of_set::{ChangeSet, PROMOTING, is_promoting},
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
    /// Held while a node outside a set stores its settings.
    settling: tokio::sync::Mutex<()>,
    /// Outside a set: changes that apply to this node only, until it stores them as a primary.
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
        let storage = &access.storage;
        // A primary was opened with its changed flags.
        let held = match access.log.role() {
            Role::Primary if !is_promoting(storage.read_note(PROMOTING)) => {
                access.config.document().unwrap_or_default().settings.changed_flags(&flags)
            }
            _ => Values::default(),
        };
        let applied = Values::of(storage.engine.settings(), storage.engine.scope());
        Arc::new(LiveSettings {
            storage: access.storage.clone(),
            log: access.log.clone(),
            config: access.config.clone(),
            topology: access.topology.clone(),
            access: access.clone(),
            flags: Mutex::new(flags),
            settling: Default::default(),
            held: Mutex::new(held),
            applied: Mutex::new(applied),
            notifications: Default::default(),
            set: Default::default(),
            cluster: Default::default(),
            rule_flags: Default::default(),
            set_log_level: Default::default(),
        })
    }
}
