//! The reports of the node on its own condition.

pub(crate) mod finding;
pub(super) mod health;
mod last_backup;
pub(crate) mod operations;
pub(crate) mod set_state;
mod tier;
pub(crate) mod verdict;
pub(super) mod watchdog;
