//! Puts load on a server over HTTP or RESP, and measures how long it takes to answer.
//!
//! [`run`] opens all connections, sends requests over them from a few threads, for a time or a number of requests,
//! and returns the counts. Every request counts, errors too; nothing is sampled.
//!
//! Without a rate the loop is closed: a connection sends its next request when it has a reply. A server that stalls
//! then gets fewer requests, so the stall shows in few latencies (coordinated omission). With a rate the loop is
//! open: requests are due at fixed times, and a latency counts from the due time, even if a slow server delays the
//! request.
//!
//! | file | holds |
//! |---|---|
//! | `target`, `subject` | an address; the server behind it, and how durable its writes are |
//! | `wire` | encodes requests, decodes replies |
//! | `draw`, `zipf`, `key` | which request comes next |
//! | `values`, `json` | the values that are written |
//! | `worker`, `connection`, `events` | a thread's loop, one connection, waiting |
//! | `tally` | the counts |
//! | `report`, `compare`, `chart` | text and JSON, a table of two servers, a chart |
//!
//! Not here: flags (`cli::bench`), and starting servers (the package `benches`).

#![expect(clippy::disallowed_methods, reason = "it measures a real server, in real time")]

mod chart;
mod compare;
mod connection;
mod draw;
mod events;
pub(crate) mod json;
pub(crate) mod key;
mod report;
mod route;
mod run;
mod subject;
mod tally;
mod target;
mod values;
mod wire;
mod worker;
mod zipf;

use std::time::Duration;

pub(crate) use self::{
    chart::latencies,
    compare::compare,
    report::Report,
    run::{Progress, run},
    subject::{Durability, Subject},
    tally::Tally,
    target::Target,
    values::ValueKind,
};

/// The requests, the connections that send them, and for how long.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Load {
    /// Connections, at least 1.
    pub connections: u32,
    /// Threads that drive them, at least 1; more than connections are not started.
    pub threads: u32,
    /// How long to measure; `None`: until `requests` are answered.
    pub span: Option<Duration>,
    /// Requests in all; `None`: as many as the time allows. One of the two must be given.
    pub requests: Option<u64>,
    /// How long the load runs before the measurement. Its requests are not counted.
    pub warmup: Duration,
    /// Number of different keys, at least 1.
    pub keys: u64,
    /// The exponent `theta` of a Zipf distribution: key `i` is requested `1 / (i + 1)^theta` times as often as the
    /// first. `None`: all keys equally.
    pub zipf: Option<f64>,
    /// Bytes of a value.
    pub value_len: usize,
    /// Share of the requests that read, from 0 to 1; the others write.
    pub read_share: f64,
    /// Requests in flight on a connection, at least 1.
    pub pipeline: u32,
    /// Requests per second, over all connections; `None`: a closed loop.
    pub rate: Option<f64>,
    /// TTL of the values that are written; `None`: for ever.
    pub ttl: Option<Duration>,
    /// Stores every key once before anything is measured.
    pub fill: bool,
    /// What the values contain.
    pub values: ValueKind,
    /// Selects the sequence of requests. The value of a key does not depend on it.
    pub seed: u32,
}

/// Why there is no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The server cannot be reached, does not answer, or is another kind of server.
    Unreachable(String),
    /// The durability of the two servers differs, or is unknown.
    NotComparable(String),
}
