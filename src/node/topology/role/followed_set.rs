//! The members of the replica set that a read replica has met last.
//!
//! The file `ROLE` keeps them beside the [`Decision`]. Without them, a replica that restarts while its member is down would take that
//! member for a lone primary, and could be promoted beside the rest of the set.

use std::path::Path;

use emberkeep_client::Address;
use emberkeep_storage::vfs::Vfs;
use serde::{Deserialize, Serialize};

use super::{Decision, REPLICAS_MAX, Topology, load, save};
use crate::node::{configuration::upgrade::FORMAT_OPERATIONS, error::Result};

/// The part of the file that format version 4 adds.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FollowedSet {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    followed_set: Vec<Address>,
}

impl FollowedSet {
    /// An unreadable file names no members. [`Decision::load`] reports it.
    pub(super) fn load(vfs: &dyn Vfs, data_dir: &Path) -> FollowedSet {
        load(vfs, data_dir).unwrap_or_default()
    }
}

impl Topology {
    /// Stores the members that the primary has just named. A primary outside of a set names none.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remember_followed_set(&self) -> Result<()> {
        let has_format = self.storage.engine.format_version() >= FORMAT_OPERATIONS;
        if !has_format || self.log.is_member() || self.storage.is_memory_only() {
            return Ok(());
        }
        let _turn = self.deciding.lock();
        let (vfs, dir) = (&*self.storage.vfs, self.storage.data_dir());
        // The length of the file is limited.
        let followed_set = self.log.replication.alternatives().into_iter().take(REPLICAS_MAX).collect();
        match (FollowedSet { followed_set }) {
            set if set == FollowedSet::load(vfs, dir) => Ok(()),
            set => save(&Decision::load(vfs, dir)?, &set, vfs, dir),
        }
    }

    /// Uses the stored members, if none were met since the start. Only a promotion does so, because the operator may have named a
    /// new primary, which the replica must not leave for them.
    pub(super) fn recall_followed_set(&self) {
        if !self.log.replication.follows_a_set() && !self.storage.is_memory_only() {
            let stored = FollowedSet::load(&*self.storage.vfs, self.storage.data_dir());
            self.log.replication.set_alternatives(stored.followed_set);
        }
    }
}
