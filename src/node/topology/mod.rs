//! The place of this node among others: its role, its replica set and its cluster.

pub(crate) mod cluster;
pub(crate) mod greeting;
pub(crate) mod recovery;
pub(crate) mod role;
mod sizing;
mod survey;
pub(crate) mod takeover;
mod throttle;
pub(crate) mod zone_state;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use self::{
    cluster::ClusterState, greeting::Greeting, role::sources::StoredSources, throttle::Throttle,
    zone_state::Zones,
};
use crate::{
    node::{
        configuration::ConfigStore,
        replication::ReplicatedLog,
        report::{set_state::Survey, sizing::Sizing},
        storage::Storage,
    },
    sync::Mutex,
};

/// The place of a node among others.
pub(crate) struct Topology {
    pub(super) storage: Arc<Storage>,
    pub(super) log: Arc<ReplicatedLog>,
    pub(super) config: Arc<ConfigStore>,
    cluster: ClusterState,
    throttle: Throttle,
    zones: Zones,
    greeting: Greeting,
    pub survey: Survey,
    /// The last report of this set's primary, and when it was made or received.
    sizing: Mutex<Option<(Duration, Sizing)>>,
    /// The sources of this read replica and the announced successor, as stored or as last named.
    sources: Mutex<StoredSources>,
    /// Held during a promotion or a handover.
    promotion: tokio::sync::Mutex<()>,
    /// Makes a handover wait for another one, whereas a promotion refuses it.
    handing_over: Mutex<()>,
    /// Held while the file `ROLE` is changed.
    deciding: Mutex<()>,
    /// A replica was added to that file since the startup.
    has_added_replica: AtomicBool,
    /// The last run of this node when it stepped down for a successor.
    replaced_run: Mutex<Option<String>>,
}

impl Topology {
    pub(super) fn new(config: &Arc<ConfigStore>) -> Arc<Topology> {
        Arc::new(Topology {
            storage: config.storage.clone(),
            log: config.log.clone(),
            config: config.clone(),
            cluster: Default::default(),
            throttle: Default::default(),
            zones: Default::default(),
            greeting: Default::default(),
            survey: Default::default(),
            sizing: Default::default(),
            sources: Mutex::new(StoredSources::load(&*config.storage.vfs, config.storage.data_dir())),
            promotion: Default::default(),
            handing_over: Default::default(),
            deciding: Default::default(),
            has_added_replica: Default::default(),
            replaced_run: Default::default(),
        })
    }

    /// How this node describes itself to nodes that want to form a replica set with it.
    pub(crate) fn greeting(&self) -> &Greeting {
        &self.greeting
    }
}
