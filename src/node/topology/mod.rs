//! The place of this node among others: its role, its replica set and its cluster.

pub(crate) mod authority;
pub(crate) mod cluster;
pub(crate) mod greeting;
pub(crate) mod recovery;
pub(crate) mod role;
mod sizing;
mod survey;
mod throttle;
pub(crate) mod zone_state;

use std::{
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use self::{
    authority::Referee, cluster::ClusterState, greeting::Greeting, role::known::Known, throttle::Throttle,
    zone_state::Zones,
};
use crate::{
    authority::Incarnation,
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
    known: Mutex<Known>,
    /// As [`Decision::incarnation`](role::Decision::incarnation).
    forced: Mutex<Incarnation>,
    referee: OnceLock<Weak<dyn Referee>>,
    /// Held during a promotion or a handover.
    promotion: tokio::sync::Mutex<()>,
    /// Held while this node gives up its role, or stores news.
    handing_over: Mutex<()>,
    /// Held while the file `ROLE` is changed.
    deciding: Mutex<()>,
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
            forced: Default::default(),
            referee: Default::default(),
            known: Mutex::new(Known::load(&*config.storage.vfs, config.storage.data_dir())),
            promotion: Default::default(),
            handing_over: Default::default(),
            deciding: Default::default(),
        })
    }

    /// How this node describes itself to nodes that want to form a replica set with it.
    pub(crate) fn greeting(&self) -> &Greeting {
        &self.greeting
    }
}
