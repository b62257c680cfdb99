//! The reports of the node on its own condition.

pub(super) mod health;
mod last_backup;
