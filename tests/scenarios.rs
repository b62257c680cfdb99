//! The long tests with real processes. `.ci/run` runs them, and `cargo test` only with `--test scenarios`.

mod access;
mod bench;
mod cluster;
mod crash;
mod full;
mod import;
mod memory;
mod operations;
mod packages;
mod redis_server;
mod releases;
mod replication;
#[path = "resp/scenarios.rs"]
mod resp;
mod revocation;
mod secrets;
#[allow(dead_code, reason = "each of the two test programs uses a part of it")]
mod support;
mod syscalls;
mod tools;
mod topologies;

use support::grpc;
