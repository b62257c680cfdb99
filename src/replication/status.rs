//! The status that a node reports to its peers: its data set, its history and its role.

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Engine, Error, Lsn,
    internal::{DataSet, Position, Role},
};
use serde::{Deserialize, Serialize};

use super::limits::Limits;
use crate::{
    authority::{Incarnation, Stage},
    node::{Node, authority::News, replication::show_id, role_name, upgrade::FORMAT_MAX},
};

/// Runs that a node reports, so that another one can find where their histories diverge.
const RUNS_MAX: usize = 100;

/// A node's report on its data set and its role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The id of the data set, in hexadecimal.
    pub data_set: String,
    /// The salt of the data set, in hexadecimal. Secret, so only peers get it.
    pub salt: String,
    /// `primary` or `replica`.
    pub role: String,
    /// The position of the node's last durable frame.
    pub position: String,
    /// The node that this one follows.
    pub primary: Option<String>,
    /// Where clients reach the node's Redis port.
    pub resp: Option<String>,
    /// The limits of the node's entries.
    pub limits: Limits,
    /// The addresses of the replica set that the node is in: each member has the same log.
    #[serde(default)]
    pub members: Vec<String>,
    /// The last runs that have written the node's history, newest first: the id of each, and its last frame there.
    pub runs: Vec<(String, u64)>,
    /// An operator has promoted this node. A primary of release 0.3.0 steps down for it.
    #[serde(default)]
    pub was_promoted: bool,
    /// The format version of the node's data.
    #[serde(default)]
    pub format_version: u16,
    /// The first node of a read replica's chain. All addresses are as by [`Address::to_name`].
    #[serde(default)]
    pub head: Option<String>,
    /// The sources of a read replica.
    #[serde(default)]
    pub sources: Vec<String>,
    /// The other nodes with its data that it knows.
    #[serde(default)]
    pub replicas: Vec<String>,
    /// The newest format that it reads. Release 0.3.0 sends none.
    #[serde(default)]
    pub format_max: u16,
    /// As in [`News`].
    #[serde(default)]
    pub lineage: String,
    #[serde(default)]
    pub cluster: Option<String>,
    /// The incarnation in its log.
    #[serde(default)]
    pub incarnation: Incarnation,
    /// It was replaced or refused, and takes no writes without a new forced command.
    #[serde(default)]
    pub has_stopped: bool,
    /// The id of the process, by which a node recognises its own answer.
    #[serde(default)]
    pub run_id: String,
}

impl Status {
    /// Whether the node runs a release before 0.3.0, which sends no run id.
    pub fn is_before_0_3(&self) -> bool {
        self.run_id.is_empty()
    }

    /// Adds what the node knows of other nodes.
    pub(super) fn with_topology(self, node: &Node) -> Status {
        let upstream = node.log().upstream().filter(|_| !node.log().is_member());
        let (known, state) = (node.topology().known(), node.topology().authority());
        let sources = known.sources.unwrap_or_default();
        Status {
            format_version: node.config().format_version(),
            format_max: FORMAT_MAX,
            sources: sources.nodes.iter().filter(|_| upstream.is_some()).map(Address::to_name).collect(),
            head: upstream.map(|upstream| upstream.takes_writes().to_name()),
            replicas: known.replicas.iter().rev().chain(&sources.siblings).map(Address::to_name).collect(),
            lineage: known.lineage,
            cluster: node.topology().joined_placement().map(|placement| placement.map.cluster.clone()),
            incarnation: state.authority.own,
            has_stopped: state.is_replaced() || state.authority.stage == Stage::Refused,
            run_id: node.run_id().to_owned(),
            ..self
        }
    }

    /// Whether the node belongs to the set of this news.
    pub(crate) fn is_of(&self, news: &News) -> bool {
        let Status { data_set, lineage, cluster, .. } = self.clone();
        news.concerns(&News { data_set, lineage, cluster, ..News::default() })
    }

    /// The first node of the chain of the node `at`, which has sent this status. `None` if it follows no node.
    pub(crate) fn head_of(&self, at: &Address) -> Option<Address> {
        let followed = self.primary.as_ref()?;
        Address::named(self.head.as_ref().unwrap_or(followed), at.host()).ok()
    }

    /// The status of this engine's node, whose last durable frame is at `position`. It has only what the engine knows.
    ///
    /// # Errors
    /// `Invalid` if it keeps no log.
    pub fn of(engine: &Engine, position: Position) -> Result<Status, Error> {
        let DataSet { id, salt } = engine.data_set()?;
        let runs = engine.runs();
        Ok(Status {
            data_set: show_id(id),
            salt: format!("{salt:016x}"),
            role: role_name(engine.role()).to_owned(),
            position: position.to_string(),
            limits: Limits::in_force(engine),
            runs: runs.iter().rev().take(RUNS_MAX).map(|(id, last)| (show_id(*id), last.0)).collect(),
            ..Status::default()
        })
    }

    /// Whether the node takes writes.
    pub(crate) fn is_primary(&self) -> bool {
        self.role == role_name(Role::Primary)
    }

    /// The id of the run that has written the node's last frame.
    pub(crate) fn last_run(&self) -> Option<&str> {
        self.runs.first().map(|(id, _)| id.as_str())
    }

    /// The data set of the node.
    ///
    /// # Errors
    /// A text, if its id or salt is malformed.
    pub fn data_set(&self) -> Result<DataSet, String> {
        let id = u128::from_str_radix(&self.data_set, 16);
        let salt = u64::from_str_radix(&self.salt, 16);
        match (id, salt) {
            (Ok(id), Ok(salt)) => Ok(DataSet { id: id.to_be_bytes(), salt }),
            _ => Err("the primary sent a malformed data set id".to_owned()),
        }
    }
}

/// The last frame that two histories have in common, according to their runs. `own` is as [`Engine::runs`], `its` as
/// [`Status::runs`].
pub(crate) fn last_in_common(own: &[([u8; 16], Lsn)], its: &[(String, u64)]) -> Option<u64> {
    own.iter().rev().find_map(|(id, last)| {
        let (_, its_last) = its.iter().find(|(its, _)| *its == show_id(*id))?;
        Some(last.0.min(*its_last))
    })
}
