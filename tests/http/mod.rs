//! The HTTP server in this process, on a port of its own, over a real data directory.
//!
//! Requests are written byte by byte where that matters, so that hostile ones can be too.

mod clocks;
mod collections;
mod compat;
mod conditions;
mod config;
mod conventions;
mod durability;
mod encodings;
mod exports;
mod faults;
pub mod fixture;
mod hostile;
mod http2;
mod pages;
mod refusals;
mod scrub;
mod shutdown;
mod values;
