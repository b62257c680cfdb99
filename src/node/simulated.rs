//! A node, or one of its parts, for unit tests: on a simulated disk, without background threads. Only explicit waits commit.

use std::sync::Arc;

use emberkeep_storage::{
    Background, Clock, Components, Settings,
    internal::{
        OpenOptions, Scope,
        sim::{clock::SimClock, disk::SimDisk},
    },
};

use super::{
    Node, Opening,
    access::Access,
    configuration::{ConfigStore, set_settings::Values},
    import_mode::ImportMode,
    open::open_storage,
    replication::ReplicatedLog,
    settings::LiveSettings,
    status::HealthMonitor,
    storage::Storage,
    topology::Topology,
};

fn components(disk: &SimDisk, clock: Arc<dyn Clock>) -> Components {
    Components {
        vfs: Arc::new(disk.clone()),
        clock,
        seed: [1; 32],
        background: Background::Manual,
        policy: None,
    }
}

impl Node {
    /// Stands in for the committer thread until `work` ends.
    pub(crate) async fn committing<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(std::time::Duration::from_millis(1), &mut work).await {
                Ok(done) => return done,
                Err(_) => self.engine().step().unwrap(),
            }
        }
    }

    pub(crate) fn simulated() -> Node {
        Node::simulated_on(&SimDisk::new())
    }

    pub(crate) fn simulated_on(disk: &SimDisk) -> Node {
        Node::simulated_with(disk, Arc::new(SimClock::new()))
    }

    pub(crate) fn simulated_with(disk: &SimDisk, clock: Arc<dyn Clock>) -> Node {
        Node::open(Settings::new("/data"), components(disk, clock), Opening::Primary, Default::default())
            .unwrap()
    }
}

impl Storage {
    pub(crate) fn simulated_with(disk: &SimDisk, clock: Arc<dyn Clock>) -> Arc<Storage> {
        let flags = Values::of(&Settings::new("/data"), Scope::default());
        let options = (&flags, OpenOptions::default());
        open_storage(Settings::new("/data"), options, components(disk, clock), &Opening::Primary, &|_| ())
            .unwrap()
    }
}

impl ReplicatedLog {
    pub(crate) fn simulated() -> Arc<ReplicatedLog> {
        ReplicatedLog::new(&Storage::simulated_with(&SimDisk::new(), Arc::new(SimClock::new())))
    }
}

impl ConfigStore {
    pub(crate) fn simulated() -> Arc<ConfigStore> {
        ConfigStore::new(&ReplicatedLog::simulated())
    }
}

impl Access {
    pub(crate) fn simulated() -> Arc<Access> {
        Access::new(&Topology::new(&ConfigStore::simulated()))
    }
}

impl LiveSettings {
    pub(crate) fn simulated() -> Arc<LiveSettings> {
        let access = Access::simulated();
        LiveSettings::new(&access, Values::of(access.storage.settings(), Scope::default()))
    }
}

impl HealthMonitor {
    pub(crate) fn simulated() -> Arc<HealthMonitor> {
        let live = LiveSettings::simulated();
        HealthMonitor::new(&live, &ImportMode::new(&live.topology))
    }
}
