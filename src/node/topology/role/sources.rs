//! The sources of a read replica: the nodes that can go on taking writes when the node that it follows is down.
//!
//! They are the members of that node's replica set, or in a chain all nodes before it. A promotion asks them first. The
//! file `ROLE` keeps them beside the [`Decision`].

use std::path::Path;

use emberkeep_client::internal::Address;
use emberkeep_storage::internal::vfs::Vfs;
use serde::{Deserialize, Serialize};

use super::{Decision, REPLICAS_MAX, Topology, is_same, load, save};
use crate::error::Result;

/// The nodes that a read replica asks before a promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sources {
    /// The members of the followed set, or the earlier nodes of the chain. Empty behind a lone primary.
    pub nodes: Vec<Address>,
    /// `nodes` is the replica set of the followed node, so the replica may follow any of them.
    pub are_members: bool,
    /// The other read replicas of this data, whichever node they follow. One of them may be promoted first.
    pub siblings: Vec<Address>,
    /// The certificate or the peer key of a sibling does not fit, so the read replicas of that sibling are unknown.
    #[serde(default)]
    pub has_unverified: bool,
}

/// Another read replica that has announced its promotion. The old primary may not know of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Successor {
    pub at: Address,
    /// A lower bound of the term that it has begun.
    pub term: u64,
}

/// The part of the file that older data lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredSources {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Sources>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    successor: Option<Successor>,
    /// The address in `--replica-of` at the last startup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    flag: Option<Address>,
}

impl StoredSources {
    /// The sources of an unreadable file are unknown. [`Decision::load`] reports the error.
    pub(crate) fn load(vfs: &dyn Vfs, data_dir: &Path) -> StoredSources {
        load(vfs, data_dir).unwrap_or_default()
    }
}

impl Decision {
    /// Whether `--replica-of` with this address dates from before the promotion of this directory. By then the replica may have
    /// followed another member of its set, or an order of `REPLICAOF`.
    pub(crate) fn predates_promotion(&self, flag: &Address, vfs: &dyn Vfs, data_dir: &Path) -> bool {
        self.left.as_ref().is_some_and(|left| {
            is_same(left, flag) || StoredSources::load(vfs, data_dir).flag.as_ref() == Some(flag)
        })
    }
}

impl Topology {
    /// Records `--replica-of` for [`Decision::predates_promotion`].
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remember_flag(&self, flag: Option<Address>) -> Result<()> {
        self.update_stored(|known| known.flag = flag)
    }

    /// The sources of this read replica, if they are known.
    pub(crate) fn sources(&self) -> Option<Sources> {
        self.sources.lock().sources.clone()
    }

    /// The old primary of this promoted node, and its other former sources. Reads a file.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn replaced_nodes(&self) -> Result<Vec<Address>> {
        let Some(left) = self.decision()?.left else { return Ok(Vec::new()) };
        Ok(self.sources_beside(&left).chain([left.clone()]).collect())
    }

    /// The former sources of this promoted node, except for its old primary `left`.
    pub(crate) fn sources_beside(&self, left: &Address) -> impl Iterator<Item = Address> {
        self.sources().unwrap_or_default().nodes.into_iter().filter(move |source| source != left)
    }

    /// The nodes that are asked after a restart, as in [`Decision::replicas`]. Reads a file.
    ///
    /// # Errors
    /// `Io`.
    pub(crate) fn remembered_replicas(&self) -> Result<Vec<Address>> {
        Ok(self.decision()?.replicas)
    }

    /// Keeps the followed node among the sources until `next` has named its own. `next` may be dead, as that of an outdated flag.
    pub(super) fn keep_followed_as_source(&self, next: &Address) -> Result<()> {
        let followed = Decision::load(&*self.storage.vfs, self.storage.data_dir())?.follows;
        self.update_sources(|known| {
            let mut sources = known.filter(|sources| !sources.are_members)?;
            let followed = followed.filter(|at| at != next && !sources.nodes.contains(at))?;
            sources.nodes.insert(0, followed);
            Some(sources)
        })
    }

    /// Replaces the known sources with the result of `change`, unless that is `None`. Concurrent updates take turns.
    ///
    /// # Errors
    /// `Io`: they are known only until a restart.
    pub(crate) fn update_sources(
        &self,
        change: impl FnOnce(Option<Sources>) -> Option<Sources>,
    ) -> Result<()> {
        self.update_stored(|known| {
            if let Some(sources) = change(known.sources.clone()) {
                known.sources = Some(sources);
            }
        })
    }

    /// The latest promotion that was announced to this read replica.
    pub(crate) fn successor(&self) -> Option<Successor> {
        self.sources.lock().successor.clone()
    }

    /// The [`successor`](Self::successor), unless this replica has received its term.
    pub(crate) fn pending_successor(&self) -> Option<Successor> {
        self.successor().filter(|successor| successor.term > self.storage.engine.stats().appended.term())
    }

    /// # Errors
    /// `Io`: the successor is known only until a restart.
    pub(crate) fn remember_successor(&self, successor: Successor) -> Result<()> {
        self.update_stored(|known| {
            if known.successor.as_ref().is_none_or(|known| known.term <= successor.term) {
                known.successor = Some(successor);
            }
        })
    }

    /// # Errors
    /// `Io`: the successor returns with a restart.
    pub(crate) fn forget_successor(&self, successor: &Successor) -> Result<()> {
        self.update_stored(|known| drop(known.successor.take_if(|known| known == successor)))
    }

    fn update_stored(&self, change: impl FnOnce(&mut StoredSources)) -> Result<()> {
        if self.log.is_member() {
            return Ok(());
        }
        let _turn = self.deciding.lock();
        let mut known = self.sources.lock().clone();
        change(&mut known);
        *self.sources.lock() = known.clone();
        if self.storage.is_memory_only() {
            return Ok(());
        }
        // The length of the file is limited.
        if let Some(sources) = &mut known.sources {
            sources.nodes.truncate(REPLICAS_MAX);
            sources.siblings.truncate(REPLICAS_MAX);
        }
        let (vfs, dir) = (&*self.storage.vfs, self.storage.data_dir());
        if known == StoredSources::load(vfs, dir) {
            return Ok(());
        }
        save(&Decision::load(vfs, dir)?, &known, vfs, dir)
    }
}
