//! Commands on connections and on the server itself.

pub(crate) mod client;
mod clients;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod import_mode;
pub(crate) mod info;
pub(crate) mod inspect;
pub(crate) mod latency;
pub(crate) mod link;
pub(crate) mod numbers;
pub(crate) mod saving;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod slot_keys;
pub(crate) mod sync;
mod tracking;
pub(crate) mod waiting;
