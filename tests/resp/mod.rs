//! The Redis-compatible port: the real binary over TCP, and a server in this process for settings without a flag.

mod administration;
mod answers;
mod blocking;
mod clocks;
mod connections;
mod differential;
mod durability;
mod exports;
pub mod fixture;
mod generate;
mod hostile;
mod idle;
mod latency;
mod loading;
mod many_keys;
mod messages;
mod metrics;
mod model;
mod panics;
mod pipelines;
mod removed;
pub mod scripts;
mod snapshots;
mod streams;
mod told;
mod transactions;
pub mod wire;
