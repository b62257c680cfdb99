//! Routes for operators and monitoring: reports about this node, and changes of it, its replica set and its cluster.

pub(super) mod api_keys;
pub(super) mod cluster;
pub(super) mod config;
pub(super) mod counters;
pub(super) mod durability;
pub(super) mod exports;
pub(super) mod history;
pub(super) mod hot_keys;
pub(super) mod metrics;
pub(super) mod probes;
pub(super) mod replica_set;
pub(super) mod replication;
pub(super) mod snapshots;
pub(super) mod stats;
pub(super) mod status;
pub(super) mod zone_routes;
