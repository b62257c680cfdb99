//! Reads and writes of entries.

pub(crate) mod access_state;
mod cold;
pub(super) mod explain;
pub(crate) mod store;
pub(crate) mod transaction;
