//! Messages, keyspace notifications, invalidations, `MONITOR`, `SLOWLOG` and `LATENCY`, and the announcement of a new primary.

pub mod activity;
pub mod changes;
pub mod channels;
pub mod failover;
pub mod hub;
pub mod latency;
pub mod notifications;
pub mod refusals;
pub mod sentinel;
pub mod tracking;
pub mod visible;
