//! Messages, keyspace notifications, invalidations, `MONITOR`, `SLOWLOG` and `LATENCY`, and the announcement of a new primary.

pub(super) mod activity;
pub(super) mod changes;
pub(super) mod channels;
pub(super) mod failover;
pub(super) mod hub;
pub(super) mod latency;
pub(super) mod notifications;
pub(super) mod refusals;
pub(super) mod sentinel;
pub(super) mod tracking;
pub(super) mod visible;
