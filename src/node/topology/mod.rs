//! The place of this node among others: its role, its replica set and its cluster.

pub mod cluster;
pub(crate) mod greeting;
pub(super) mod memory_only;
pub(crate) mod recovery;
pub mod role;
pub(crate) mod sizing;
mod throttle;
pub(crate) mod zone_state;
