//! The emberkeep server: a cache that you can `kill -9` and trust, served over HTTP, gRPC and the Redis protocol.
//!
//! This crate is a program, and promises no Rust API. To embed the engine, use `emberkeep-storage`, and to reach a server,
//! `emberkeep-client`. The code map in `DESIGN.md` describes its modules.

#![warn(unreachable_pub)]

mod authority;
mod cli;
mod cluster;
mod databases;
mod date;
mod directory;
mod error;
mod export;
mod glob;
mod http;
#[doc(hidden)]
pub mod internal;
mod memory;
mod metrics;
mod name;
mod net;
mod node;
mod observe;
mod placement;
mod rdb;
mod replica_set;
mod replication;
mod replies;
mod resp;
mod service;
mod settings;
mod sync;
mod system;
#[cfg(test)]
mod tests;
mod text;
mod tool;
