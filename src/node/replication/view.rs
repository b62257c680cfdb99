//! The state of this node's replica set, as every protocol and probe reports it. `replica_set::view` derives it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{ReplicatedLog, Replication};
use crate::node::{
    report::{Check, Status, operations::Operation, set_state::SetState},
    time::skew::Skew,
};

/// Why writes cannot commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trouble {
    pub cause: Cause,
    /// A sentence for the operator.
    pub why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// Writes wait for a long write that is still making progress.
    Transfer,
    /// The disks are full. Reads and deletes work, as on a single node.
    Full,
    /// Nothing commits. Also stands for any cause that only a later release knows.
    #[serde(other)]
    Outage,
}

/// A member's view of its set, in addition to the [`ReplicaSet`](super::ReplicaSet). Empty on other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SetView {
    /// The name of this member.
    pub name: String,
    pub trouble: Option<Trouble>,
    pub state: SetState,
    /// The operations that the other members drive.
    pub operations: Vec<Operation>,
    /// No election can help, so requests do not wait for one.
    pub lacks_quorum: bool,
    /// This member copies all data and knows no primary, so only the source of the copy can judge the set.
    pub relies_on_source: bool,
    /// This member cannot apply writes, or has been behind for seconds.
    pub is_stalled: bool,
    /// Why clients should use another node. The cause has lasted longer than a failover.
    pub unready: Option<String>,
    /// The members that answer, but cannot do their part.
    pub broken: BTreeSet<u64>,
    /// The members that copy all data, and answer no reads meanwhile.
    pub copying: BTreeSet<u64>,
    /// The ports of `--sentinel-port`, by member.
    pub sentinels: BTreeMap<u64, u16>,
    /// When this member sent the last request for a report that each other member has answered.
    pub alive_at: BTreeMap<u64, Instant>,
    /// The health check of the members.
    pub members: Option<(Status, String)>,
    /// The health check of the settings.
    pub settings: Option<(Status, String)>,
    /// The health check of the zones, if the set has any.
    pub zones: Option<(Status, String)>,
    /// The problem with this member's disk, if there is one.
    pub disk: Option<String>,
    pub disk_delay: Duration,
    /// Bounds on the skew against this clock: one quorum has at least the first, and one quorum at most the second.
    pub quorum_skews: Option<[Skew; 2]>,
}

impl Replication {
    pub(crate) fn set_view(&self, view: SetView) {
        *self.view.write() = Arc::new(view);
    }
}

impl ReplicatedLog {
    pub(crate) fn set_view(&self) -> Arc<SetView> {
        self.replication.view.read().clone()
    }

    /// Whether writes wait for a long one that is still being replicated.
    pub(crate) fn is_replicating(&self) -> bool {
        self.set_view().trouble.as_ref().is_some_and(|trouble| trouble.cause == Cause::Transfer)
    }
}

impl SetView {
    /// The health checks of a member.
    pub(in crate::node) fn checks(&self) -> Vec<Check> {
        let Some(members) = &self.members else { return vec![] };
        let writes = match (&self.trouble, &self.unready) {
            (Some(Trouble { why, .. }), _) | (None, Some(why)) => (Status::Warn, why.clone()),
            (None, None) => (Status::Ok, "can be committed".to_owned()),
        };
        let checks = [
            ("writes", Some(writes)),
            ("members", Some(members.clone())),
            ("settings", self.settings.clone()),
            ("zones", self.zones.clone()),
        ];
        checks
            .into_iter()
            .filter_map(|(name, check)| check.map(|(status, text)| (name, status, text)))
            .collect()
    }
}
