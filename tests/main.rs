//! The one integration-test binary of the root package.

mod access;
mod api;
mod bench;
mod client;
mod cluster;
mod crash;
mod full;
mod grpc;
mod http;
mod import;
mod memory;
mod operations;
mod packages;
mod redis_server;
mod releases;
mod replication;
mod resp;
mod revocation;
mod secrets;
mod sight;
mod support;
mod syscalls;
mod tools;
mod topologies;
mod watch;
