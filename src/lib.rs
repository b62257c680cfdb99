//! The emberkeep server: a cache that you can `kill -9` and trust, served over HTTP and the
//! Redis protocol.
//!
//! Three layers, each knowing only the one below: [`cli`], [`http`] and [`resp`] translate flags and protocols into calls
//! of [`node`], which has the use cases; `node` owns the engine (`emberkeep_storage`).
//!
//! Beside them:
//! * `service`: under HTTP and gRPC; decides which node answers a request, and when its reply may leave
//! * [`net`]: what both ports share, such as threads, limits and stopping
//! * [`replication`]: replication from a primary to its replicas; [`replica_set`]: replica sets, which elect their primary
//! * [`cluster`]: several replica sets that share the keys; [`placement`]: which set has which key
//! * [`config`]: settings; [`name`]: everything that a rename of the product changes
//! * [`observe`]: the log and the report at the start; [`metrics`]: the list of all metrics
//! * [`system`]: facts from the operating system about memory and the machine; [`rdb`]: dump files of Redis
//! * `replies`: the replies that the server writes and the tools read
//! * `sync`: locks without poisoning; `memory`: keeps the process within its memory
//!
//! [`tool`] is not part of the server: it examines a server, or its data, from outside.
//!
//! Not here: how bytes reach a disk and come back. That is the engine's task.

pub mod cli;
pub mod cluster;
pub mod config;
pub mod http;
mod memory;
pub mod metrics;
pub mod name;
pub mod net;
pub mod node;
pub mod observe;
pub mod placement;
pub mod rdb;
pub mod replica_set;
pub mod replication;
mod replies;
pub mod resp;
mod service;
pub mod settings;
mod sync;
pub mod system;
#[cfg(test)]
mod tests;
pub mod tool;
