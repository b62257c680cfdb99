//! The configuration of the data set, which is one document in the log, and the format version that its fields need.

pub(crate) mod clock_lag;
pub(super) mod document;
pub(crate) mod functions;
pub(crate) mod joins;
pub(crate) mod key_rules;
pub(crate) mod set_settings;
pub(crate) mod size_limits;
pub(crate) mod upgrade;
pub(crate) mod users;

use std::sync::Arc;

use emberkeep_storage::Lsn;

use self::{
    document::{Document, History},
    functions::FunctionCache,
    upgrade::Gate,
};
use crate::{
    node::{replication::ReplicatedLog, storage::Storage},
    sync::Mutex,
};

/// Reads and changes the configuration of the data set.
pub(crate) struct ConfigStore {
    pub(super) storage: Arc<Storage>,
    pub(super) log: Arc<ReplicatedLog>,
    /// Held while the document is changed.
    configuring: Mutex<()>,
    history: Mutex<History>,
    /// The parsed document, and the LSN that it was read at.
    cached: Mutex<(Lsn, Arc<Document>)>,
    gate: Gate,
    functions: FunctionCache,
}

impl ConfigStore {
    pub(super) fn new(log: &Arc<ReplicatedLog>) -> Arc<ConfigStore> {
        Arc::new(ConfigStore {
            storage: log.storage.clone(),
            log: log.clone(),
            configuring: Default::default(),
            history: Default::default(),
            cached: Default::default(),
            gate: Default::default(),
            functions: Default::default(),
        })
    }
}
