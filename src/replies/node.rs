//! The replies about one node: its health, its settings, its replication and its API keys.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::node::{Status, verdict::Verdict};

/// The reply to `GET /health`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The verdict and the checks.", extend("required" = ["status"]))]
pub(crate) struct Health {
    #[schemars(extend("enum" = ["ok", "warn", "fail", "error"]))]
    pub status: String,
    #[schemars(with = "Verdict")]
    pub verdict: Option<AnyVerdict>,
    pub node_id: String,
    pub role: String,
    pub uptime_seconds: u64,
    pub version: String,
    /// A [`Check`] for each name, in the server's order.
    #[schemars(with = "BTreeMap<String, Check>", description = "Each check by its name.")]
    pub checks: Option<Map<String, Value>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Check {
    #[schemars(extend("enum" = ["ok", "warn", "fail"]))]
    pub status: String,
    pub output: String,
}

impl Check {
    /// The health status. An unknown status counts as `Ok`.
    pub(crate) fn status(&self) -> Status {
        [Status::Warn, Status::Fail]
            .into_iter()
            .find(|status| status_name(*status) == self.status)
            .unwrap_or(Status::Ok)
    }
}

pub(crate) fn status_name(status: Status) -> &'static str {
    match status {
        Status::Ok => "ok",
        Status::Warn => "warn",
        Status::Fail => "fail",
    }
}

/// The verdict of any release.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum AnyVerdict {
    Known(Verdict),
    /// The verdict has a level or a guarantee that this release does not know.
    Later {
        writes: Option<bool>,
    },
}

impl AnyVerdict {
    pub(crate) fn known(&self) -> Option<&Verdict> {
        if let AnyVerdict::Known(verdict) = self { Some(verdict) } else { None }
    }

    pub(crate) fn refuses_writes(&self) -> bool {
        matches!(
            self,
            AnyVerdict::Known(Verdict { writes: false, .. }) | AnyVerdict::Later { writes: Some(false) }
        )
    }
}

/// The reply to `GET /v1/replication`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The role, primary and replicas of this node.")]
pub(crate) struct Replication {
    pub role: String,
    pub seq: String,
    pub staleness_ms: Option<u64>,
    pub primary: Option<Primary>,
    pub replicas: Vec<Replica>,
}

/// The primary of a replica, and the state of the link to it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Primary {
    pub url: String,
    pub redis: Option<String>,
    pub state: String,
    pub detail: Option<String>,
    pub heard_ms_ago: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Replica {
    pub url: String,
    pub redis: Option<String>,
    pub seq: String,
    pub lag: Lag,
}

/// How far a node is behind. A lag is never a difference of LSNs, which have gaps.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["bytes", "ms"]))]
pub(crate) struct Lag {
    pub frames: u64,
    pub bytes: u64,
    pub ms: Option<u64>,
}

/// The current settings.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Config {
    pub eviction: &'static str,
    pub eviction_at_start: &'static str,
    pub eviction_scope: &'static str,
    pub never_evict: Vec<String>,
    pub max_bytes: Option<u64>,
    pub max_items: Option<u64>,
    pub max_key_bytes: usize,
    pub max_value_bytes: usize,
    pub rate_limit: Option<u32>,
    pub fsync: &'static str,
    pub fsync_interval_ms: Option<u128>,
    pub min_write_level: Option<&'static str>,
}

/// The reply to `POST /v1/promote`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "This node is now the primary.")]
pub(crate) struct Promotion {
    pub role: String,
    pub position: Option<String>,
    pub handed_over: bool,
    pub behind_ms: Option<u64>,
}

/// The reply to `GET /v1/api-keys`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "The API keys, without their secrets.")]
pub(crate) struct ApiKeys {
    pub keys: Vec<ApiKey>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ApiKey {
    pub id: String,
    pub name: String,
    pub role: String,
    pub prefix: String,
    #[schemars(with = "Vec<i32>")]
    pub databases: Vec<u16>,
    pub created_ms: u64,
}

/// The reply to `POST /v1/api-keys`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "NewApiKey", description = "The secret is in key, and in no other reply.")]
pub(crate) struct CreatedKey {
    pub name: String,
    pub role: String,
    pub key: String,
}

/// The part of an error reply that the tools read. Routes that older clients know have `message` instead of `detail`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Problem {
    pub code: String,
    pub detail: Option<String>,
    pub message: Option<String>,
}
