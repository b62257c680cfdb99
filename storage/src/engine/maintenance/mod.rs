//! Work beside the requests: snapshots, scrubbing, expiry and eviction.

mod access_state;
pub(super) mod background;
pub(super) mod checkpoint;
pub(super) mod checkpointer;
mod defragment;
mod disk_budget;
pub(super) mod disk_gauges;
pub(super) mod eviction;
pub(super) mod expiry;
mod field_expiry;
mod long_writes;
pub(super) mod manifest;
pub(super) mod pace;
mod repair;
pub(super) mod restart;
pub(super) mod scrub;
pub(super) mod scrubber;
pub(super) mod threads;
