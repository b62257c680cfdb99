//! The integration tests of `cargo test`: the commands of each protocol, and in [`smoke`] one test for each other feature.
//! The long tests with real processes are in `scenarios.rs`.

mod api;
mod client;
mod grpc;
mod http;
mod resp;
mod sight;
mod smoke;
#[allow(dead_code, reason = "each of the two test programs uses a part of it")]
mod support;
mod watch;
