//! Routes for other nodes and for backups. `net::peers` decides who may use them.

pub(super) mod links;
pub(super) mod log;
mod upgrade;
