//! What the node reports about its own condition.

pub(super) mod health;
mod last_backup;
