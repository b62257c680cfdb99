//! The reply to `GET /cluster/overview`, which the dashboard and `status` show. It has the same shape on every topology.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{cluster::Autoscale, node::AnyVerdict};
use crate::node::{operations::Operation, verdict::Verdict};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The whole deployment, as this node sees it.")]
pub(crate) struct Overview {
    #[schemars(with = "Verdict")]
    pub verdict: Option<AnyVerdict>,
    pub totals: Totals,
    pub sets: Vec<SetRows>,
    pub operations: Vec<Operation>,
    pub spares: Vec<String>,
    pub autoscale: Option<Autoscale>,
}

/// The nodes that hold the same keys.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SetRows {
    /// Only the sets of a cluster have a number.
    pub number: Option<u16>,
    pub slots: Option<usize>,
    pub ranges: Option<String>,
    pub nodes: Vec<NodeRow>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "A node and its figures. A silent node has none.")]
pub(crate) struct NodeRow {
    pub name: Option<String>,
    pub url: String,
    /// This is the node that answers.
    #[serde(rename = "self")]
    pub is_own: bool,
    /// `primary`, `replica`, `remote member` or `read replica`. A silent member has no role.
    pub role: Option<String>,
    pub zone: Option<String>,
    pub state: String,
    pub problem: Option<String>,
    pub lag_ms: Option<u64>,
    #[serde(flatten)]
    pub figures: Figures,
}

/// The figures that a node reports about itself. A silent node has none, and an earlier release has only some.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Figures {
    pub version: Option<String>,
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub max_bytes: Option<u64>,
    /// With a tier: the part of `bytes` that is in memory.
    pub resident_bytes: Option<u64>,
    /// By about how much `bytes` can grow before the disk of this node is full.
    pub disk_room_bytes: Option<u64>,
    pub connections: Option<u64>,
    pub requests_per_second: Option<u64>,
}

/// The sums over all nodes. Keys and bytes count once for each set.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Totals {
    pub nodes: usize,
    pub answering: usize,
    pub keys: u64,
    pub bytes: u64,
    /// The sum of the limits, if every set reports one.
    pub max_bytes: Option<u64>,
    pub connections: u64,
    pub requests_per_second: u64,
    /// The figures of a set or of a running node are missing, so the sums may be too low.
    pub partial: bool,
}

impl Totals {
    pub(crate) fn of(sets: &[SetRows]) -> Totals {
        let rows = || sets.iter().flat_map(|set| &set.nodes);
        let running = || rows().filter(|row| row.state != "silent").map(|row| &row.figures);
        let data = Vec::from_iter(sets.iter().map(SetRows::data));
        Totals {
            nodes: rows().count(),
            answering: running().count(),
            keys: data.iter().filter_map(|set| set.keys).sum(),
            bytes: data.iter().filter_map(|set| set.bytes).sum(),
            max_bytes: data.iter().try_fold(0, |sum: u64, set| sum.checked_add(set.max_bytes?)),
            connections: running().filter_map(|node| node.connections).sum(),
            requests_per_second: running().filter_map(|node| node.requests_per_second).sum(),
            partial: data.iter().chain(running()).any(|figures| figures.keys.is_none()),
        }
    }
}

impl SetRows {
    /// The figures of the primary, or else of the node with the most data.
    fn data(&self) -> Figures {
        let best = self.nodes.iter().max_by_key(|NodeRow { figures, role, .. }| {
            (
                figures.keys.is_some(),
                figures.bytes.is_some(),
                role.as_deref() == Some("primary"),
                figures.bytes,
            )
        });
        best.map(|row| row.figures.clone()).unwrap_or_default()
    }
}
