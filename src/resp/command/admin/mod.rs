//! Commands on connections and on the server itself.

pub mod client;
mod clients;
pub mod cluster;
pub mod config;
pub mod import_mode;
pub mod info;
pub mod inspect;
pub mod latency;
pub mod link;
pub mod numbers;
pub mod saving;
pub mod sentinel;
pub mod server;
pub mod slot_keys;
pub mod sync;
mod tracking;
pub mod waiting;
