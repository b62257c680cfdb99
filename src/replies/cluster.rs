//! The replies under `/cluster`: the status of a replica set, its cluster and its zones, and the report of a recovery.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::node::{AnyVerdict, Lag};
use crate::{
    node::{operations::Operation, verdict::Verdict},
    placement::{Slots, zone_policy::ZonePolicy},
};

/// The reply to `GET /cluster/status`. A member relays `set` from its primary, which may run another release, so the server
/// keeps that part as JSON.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "ClusterStatus", bound = "S: JsonSchema + Default")]
#[schemars(description = "The replica set and the cluster, as this node knows them.")]
pub(crate) struct Status<S = SetStatus> {
    #[serde(flatten)]
    pub set: S,
    #[serde(rename = "self")]
    pub own_name: String,
    pub replica_set: bool,
    #[schemars(with = "Verdict")]
    pub verdict: Option<AnyVerdict>,
    #[schemars(with = "Vec<Operation>", description = "The running operations.")]
    pub operations: Option<Vec<Operation>>,
    #[schemars(with = "u16")]
    pub format_version: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Cluster")]
    pub cluster: Option<Cluster>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Zones")]
    pub zones: Option<Zones>,
    pub autoscale: Option<Autoscale>,
    pub spares: Vec<String>,
}

impl Status {
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.set.nodes.iter().flatten()
    }

    pub(crate) fn operations(&self) -> &[Operation] {
        self.operations.as_deref().unwrap_or_default()
    }
}

/// The replica set of the node that answers.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = []))]
pub(crate) struct SetStatus {
    pub primary: Option<String>,
    pub term: Option<u64>,
    /// The members. A node that forms a whole set of a cluster lists none.
    pub nodes: Option<Vec<Member>>,
    pub removed: bool,
    pub writable: Option<bool>,
    pub problem: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["id", "url", "role", "state"]))]
pub(crate) struct Member {
    /// The name of the member. Its replacement may have the same name, but has another `uid`.
    pub id: String,
    pub uid: Option<String>,
    pub url: Option<String>,
    pub redis: Option<String>,
    pub role: String,
    pub zone: Option<String>,
    /// Whether the member votes. Releases without zones do not report it.
    pub votes: Option<bool>,
    pub state: String,
    pub problem: Option<String>,
    pub lag: Option<Lag>,
}

/// The cluster as the node that answers knows it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Cluster {
    pub own: u16,
    pub epoch: u64,
    pub sets: Vec<ListedSet>,
    pub moves: Vec<SlotMove>,
    pub problem: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ListedSet {
    pub number: u16,
    pub weight: u32,
    pub slots: usize,
    pub ranges: String,
    /// The nodes of the set, with the primary first.
    pub nodes: Vec<ListedNode>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "A node of a set. It has `zone`, `votes` and `lag` only if the set uses zones.")]
pub(crate) struct ListedNode {
    pub url: String,
    pub redis: Option<String>,
    pub state: Option<String>,
    pub epoch: Option<u64>,
    pub reads_per_second: Option<u64>,
    pub bytes: Option<u64>,
    /// Only the nodes of a set that uses zones have a seat.
    #[serde(flatten)]
    pub seat: Option<Seat>,
}

/// The role of a node in the zones of its set.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Seat {
    pub zone: Option<String>,
    pub votes: bool,
    #[schemars(with = "Option<Lag>")]
    pub lag: Option<SeatLag>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SeatLag {
    pub ms: u64,
    pub bytes: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SlotMove {
    pub from: u16,
    pub to: u16,
    pub slots: usize,
}

/// The zone policy in a status. The replies to `POST /cluster/zones` and `/cluster/switch` have only the policy.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The zone of the primaries, and the zones that vote.")]
#[schemars(extend("required" = ["revision", "primary", "voting"]))]
pub(crate) struct Zones {
    #[serde(flatten)]
    pub policy: ZonePolicy,
    /// A line for each set that does not follow the policy yet. It begins with [`Zones::label`].
    #[schemars(description = "A line for each set that does not follow the policy yet.")]
    pub pending: Vec<String>,
}

impl Zones {
    /// The beginning of the line about a set in `pending`.
    pub(crate) fn label(set: u16) -> String {
        format!("set {set}: ")
    }
}

/// The advice of the autoscaler.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Autoscale {
    pub automatic: bool,
    pub wanted_nodes: usize,
    pub advised_sets: usize,
    pub reason: String,
}

/// The new weight of the set.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Weight {
    pub set: u16,
    pub weight: u32,
}

/// The set was removed.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Forgotten {
    pub forgotten: u16,
}

/// The format version of the data.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Upgraded {
    pub format_version: u16,
}

/// The reply to `POST /cluster/recover`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The last write that each set has in the zone.")]
pub(crate) struct Recovery {
    pub recovered: bool,
    pub revision: u64,
    pub sets: Vec<SetReport>,
}

/// The data of one set that a recovery keeps.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SetReport {
    pub set: u16,
    /// The number of the set's members in the zone, and how many of them answer.
    pub members: usize,
    pub answering: usize,
    /// The member with the longest log. A lost set has none.
    pub source: Option<String>,
    pub last_seq: Option<String>,
    pub last_write_ms: Option<u64>,
    /// The time since any of these members heard a primary.
    pub last_contact_age_ms: Option<u64>,
    /// The slots whose keys no survivor is known to have.
    #[schemars(with = "Option<String>")]
    pub missing_slots: Option<Slots>,
    /// Why the set needs `--allow-missing`.
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_keeps_its_fields_their_order_and_its_nulls() {
        let text = concat!(
            r#"{"primary":"a","term":2,"nodes":[{"id":"a","uid":"1f","url":"u","redis":null,"role":"primary","zone":null,"#,
            r#""votes":true,"state":"ready","problem":null,"lag":{"frames":0,"bytes":0,"ms":0}}],"removed":false,"writable":true,"#,
            r#""problem":null,"self":"a","replica_set":true,"verdict":null,"operations":[],"format_version":4,"#,
            r#""cluster":{"own":1,"epoch":3,"sets":[{"number":1,"weight":1,"slots":2,"ranges":"0-1","nodes":["#,
            r#"{"url":"u","redis":null,"state":"up","epoch":3,"reads_per_second":0,"bytes":9,"zone":null,"votes":true,"lag":null},"#,
            r#"{"url":"v","redis":null,"state":null,"epoch":null,"reads_per_second":null,"bytes":null}]}],"#,
            r#""moves":[{"from":1,"to":2,"slots":1}],"problem":null},"#,
            r#""zones":{"revision":1,"primary":null,"voting":["x"],"pending":[]},"autoscale":null,"spares":[]}"#
        );
        assert_eq!(json!(serde_json::from_str::<Status>(text).unwrap()).to_string(), text);
    }

    #[test]
    fn a_status_without_the_newer_fields_is_read() {
        let member =
            json!({ "id": "a", "uid": "1f", "url": "u", "role": "replica", "state": "silent", "lag": null });
        let status: Status =
            serde_json::from_value(json!({ "primary": null, "term": 2, "nodes": [member] })).unwrap();
        assert_eq!(Vec::from_iter(status.members().map(|member| (&*member.id, member.votes))), [("a", None)]);
        assert!(status.set.writable.is_none() && status.operations.is_none() && status.verdict.is_none());
    }

    #[test]
    fn a_status_with_unknown_fields_and_names_is_read() {
        let status: Status = serde_json::from_value(json!({
            "new": 1,
            "nodes": [{ "state": "new", "new": 1 }],
            "verdict": { "level": "new", "writes": false },
            "operations": [{ "kind": "new" }],
            "zones": { "revision": 7, "primary": null, "voting": [], "new": 1 },
        }))
        .unwrap();
        assert_eq!((&*status.members().next().unwrap().state, status.operations().len()), ("new", 1));
        assert!(status.verdict.unwrap().refuses_writes());
        assert_eq!(status.zones.unwrap().policy.revision, 7);
    }
}
