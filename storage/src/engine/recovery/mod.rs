//! Startup: opens a data directory, and fills the index from its snapshot and its write-ahead log.

pub(super) mod load;
pub(super) mod memory_only;
pub(super) mod migrate;
pub(super) mod open;
pub(super) mod recover;
pub(super) mod replay;
pub(super) mod set_aside;
pub(super) mod start_eviction;
