//! The commands of the Redis-compatible port, over TCP. [`fixture`] says which tests need the real binary, and `scenarios.rs`
//! lists the long ones.

mod administration;
mod answers;
mod blocking;
mod clocks;
mod connections;
#[allow(dead_code, reason = "each of the two test programs uses a part of it")]
pub mod fixture;
mod latency;
mod many_keys;
mod messages;
mod metrics;
mod panics;
mod pipelines;
mod removed;
mod snapshots;
mod streams;
mod told;
mod tracking;
mod transactions;
