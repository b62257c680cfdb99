//! What a node knows of the other nodes with its data. The file `ROLE` keeps it beside the [`Decision`].

use std::path::Path;

use emberkeep_client::internal::{Address, peer::nonce};
use emberkeep_storage::internal::{holds_data, vfs::Vfs};
use serde::{Deserialize, Serialize};

use super::{Decision, Topology, is_same, load, save};
use crate::{authority::Incarnation, error::Result, node::topology::authority::News};

/// The most addresses in each list, because the length of the file is limited.
const LIST_LEN_MAX: usize = 16;

/// The nodes that a read replica has learnt from the node that it follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sources {
    /// The members of the followed set, or the earlier nodes of the chain. Empty behind a lone primary.
    pub nodes: Vec<Address>,
    /// `nodes` is the replica set of the followed node, so the replica may follow any of them.
    pub are_members: bool,
    /// The other read replicas of this data.
    pub siblings: Vec<Address>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Known {
    /// The nodes of this set that have called this one, and those that it has replaced, the latest last.
    pub replicas: Vec<Address>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<Sources>,
    /// The address in `--replica-of` at the last startup.
    #[serde(skip_serializing_if = "Option::is_none")]
    flag: Option<Address>,
    /// Tells this directory and its followers from other copies of the data set, whose incarnations do not concern them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lineage: String,
    /// The highest incarnation of this set that was announced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub highest: Option<News>,
}

impl Known {
    /// Data without the file was restored, was made independent or had no follower so far, so it begins a lineage.
    /// [`Decision::load`] reports a file that cannot be read.
    pub(crate) fn load(vfs: &dyn Vfs, data_dir: &Path) -> Known {
        match load(vfs, data_dir) {
            Ok(None) if holds_data(vfs, data_dir).unwrap_or(false) => Known::of_lineage(nonce()),
            known => known.ok().flatten().unwrap_or_default(),
        }
    }

    pub(crate) fn of_lineage(lineage: String) -> Known {
        Known { lineage, ..Known::default() }
    }

    /// The nodes of its own set with which this node exchanges news.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = Address> {
        let sources = self.sources.iter().flat_map(|sources| sources.nodes.iter().chain(&sources.siblings));
        sources.chain(&self.replicas).cloned().chain(self.highest.iter().filter_map(News::holder))
    }

    pub(crate) fn heard(&self) -> Incarnation {
        self.highest.as_ref().map(|news| news.incarnation).unwrap_or_default()
    }

    /// Moves a node to the end of the list. A full list drops the oldest node that is not in `kept`.
    pub(crate) fn remember(&mut self, node: &Address, kept: &[Address]) {
        self.replicas.retain(|known| known != node);
        if self.replicas.len() >= LIST_LEN_MAX {
            self.replicas.remove(self.replicas.iter().position(|known| !kept.contains(known)).unwrap_or(0));
        }
        self.replicas.push(node.clone());
    }
}

impl Decision {
    /// Whether `--replica-of` with this address dates from before the promotion of this directory. By then the replica may have
    /// followed another member of its set, or an order of `REPLICAOF`.
    pub(crate) fn predates_promotion(&self, flag: &Address, vfs: &dyn Vfs, data_dir: &Path) -> bool {
        self.left
            .as_ref()
            .is_some_and(|left| is_same(left, flag) || Known::load(vfs, data_dir).flag.as_ref() == Some(flag))
    }
}

impl Topology {
    pub(crate) fn known(&self) -> Known {
        self.known.lock().clone()
    }

    /// The sources of this read replica, if they are known.
    pub(crate) fn sources(&self) -> Option<Sources> {
        self.known.lock().sources.clone()
    }

    /// Records `--replica-of` for [`Decision::predates_promotion`].
    pub(crate) fn remember_flag(&self, flag: Option<Address>) -> Result<()> {
        self.update_known(|known| known.flag = flag)
    }

    /// Records a node that follows this one, or that this one has followed. Either may be promoted later.
    pub(crate) fn remember_replica(&self, replica: &Address) -> Result<()> {
        let connected = self.log.replication.read_replicas();
        self.update_known(|known| known.remember(replica, &connected))
    }

    /// Records another node of this set that has called this one. Only a new one changes the file.
    pub(in crate::node::topology) fn remember_caller(&self, caller: &Address) -> Result<()> {
        let turn = self.deciding.lock();
        let mut known = self.known.lock();
        if known.replicas.contains(caller) {
            known.remember(caller, &[]);
            return Ok(());
        }
        let is_source = known.sources.as_ref().is_some_and(|sources| sources.nodes.contains(caller));
        drop((known, turn));
        if is_source { Ok(()) } else { self.remember_replica(caller) }
    }

    pub(crate) fn remember_sources(&self, mut sources: Sources) -> Result<()> {
        sources.nodes.truncate(LIST_LEN_MAX);
        sources.siblings.truncate(LIST_LEN_MAX);
        self.update_known(|known| known.sources = Some(sources))
    }

    /// Joins the lineage of the node that this one copies, or begins one.
    pub(crate) fn set_lineage(&self, lineage: String) -> Result<()> {
        self.update_known(|known| {
            if known.lineage != lineage {
                (known.lineage, known.highest) = (lineage, None);
            }
        })
    }

    /// # Errors
    /// `Io`: the change holds only until a restart, unless a later one is stored.
    pub(in crate::node::topology) fn update_known(&self, change: impl FnOnce(&mut Known)) -> Result<()> {
        let _turn = self.deciding.lock();
        let mut known = self.known();
        change(&mut known);
        if std::mem::replace(&mut *self.known.lock(), known.clone()) == known || self.storage.is_memory_only()
        {
            return Ok(());
        }
        save(&self.decision()?, &known, &*self.storage.vfs, self.storage.data_dir())
    }
}
