//! Reads and writes of entries.

pub(super) mod explain;
pub(crate) mod store;
pub(crate) mod transaction;
