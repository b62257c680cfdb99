//! The status that a node reports to its peers: its data set, its history and its role.

use emberkeep_client::internal::Address;
use emberkeep_storage::{
    Engine, Error, Lsn,
    internal::{DataSet, Position, Role},
};
use serde::{Deserialize, Serialize};

use super::limits::Limits;
use crate::node::{Node, replication::show_id, role_name};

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
    /// An operator has promoted this node, so it replaces another one.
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
    /// The head of this read replica may be a member of a replica set: the replica has further sources, or does not know them.
    #[serde(default)]
    pub may_follow_set: bool,
    /// The node that has announced its promotion to a read replica, and its term.
    #[serde(default)]
    pub successor: Option<(String, u64)>,
    /// This node was promoted, and its old primary has confirmed that.
    #[serde(default)]
    pub old_primary_knows: bool,
    /// This node would take over a set, and serves no key until the cluster accepts it.
    #[serde(default)]
    pub awaits_cluster: bool,
    /// The other sets of a cluster have confirmed this primary lately.
    #[serde(default)]
    pub has_recent_report: bool,
    /// The read replicas that read the log of this node.
    #[serde(default)]
    pub replicas: Vec<String>,
    /// The id of the process, by which a node recognises its own answer.
    #[serde(default)]
    pub run_id: String,
    /// The IP address that the request came from. With it, a read replica finds itself in `replicas`.
    #[serde(default)]
    pub caller_host: String,
}

impl Status {
    /// Whether the node runs a release before 0.3.0, which sends no run id.
    pub fn is_before_0_3(&self) -> bool {
        self.run_id.is_empty()
    }

    /// Adds what the node knows of other nodes, for a caller on the machine `caller_host`.
    pub(crate) fn with_topology(self, node: &Node, caller_host: String) -> Status {
        let upstream = node.log().upstream().filter(|_| !node.log().is_member());
        let sources = upstream.as_ref().and_then(|_| node.topology().sources());
        Status {
            format_version: node.config().format_version(),
            may_follow_set: upstream.is_some()
                && sources.as_ref().is_none_or(|known| !known.nodes.is_empty()),
            head: upstream.map(|upstream| upstream.takes_writes().to_name()),
            sources: sources.unwrap_or_default().nodes.iter().map(Address::to_name).collect(),
            successor: node.topology().successor().map(|known| (known.at.to_name(), known.term)),
            awaits_cluster: node.topology().awaits_cluster(),
            has_recent_report: node.topology().has_recent_report(),
            replicas: node.log().replication().read_replicas().iter().map(Address::to_name).collect(),
            run_id: node.run_id().to_owned(),
            caller_host,
            ..self
        }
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

    /// Whether the node or its replica set takes writes. A member names a primary only while its set has one.
    pub(crate) fn has_writer(&self) -> bool {
        self.is_primary() || !self.members.is_empty() && self.primary.is_some()
    }

    /// Whether the node is a primary that replaces no other: the original, a restored backup or another copy.
    pub(crate) fn is_independent(&self) -> bool {
        self.is_primary() && !self.was_promoted
    }

    /// The id of the run that has written the node's last frame.
    pub(crate) fn last_run(&self) -> Option<&str> {
        self.runs.first().map(|(id, _)| id.as_str())
    }

    /// The term of the node's last durable frame.
    pub(crate) fn term(&self) -> Option<u64> {
        self.position.parse::<Position>().ok().map(|position| position.lsn.term())
    }

    /// Whether the node is a read replica that names no primary, because it takes over.
    pub(crate) fn is_being_promoted(&self) -> bool {
        !self.is_primary() && self.primary.is_none() && self.members.is_empty()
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
