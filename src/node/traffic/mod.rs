//! The counters of both ports, in one place where each can report them.
//!
//! A port registers its operations once, when it starts to serve. Counting one is then an addition at a known index, without a
//! lock, a search or an allocation.
//!
//! Not here: names and texts of metrics (`metrics`).

mod commands;
mod history;
mod hot_keys;
mod per_thread;
mod requests;
mod slow_log;
pub(crate) mod unread;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

pub(crate) use emberkeep_storage::internal::histogram::Distribution;
use emberkeep_storage::{
    Eviction,
    internal::{Limit, histogram::Histogram},
};

pub(crate) use self::{
    commands::{Command, Counters, Tally},
    history::{FIELDS, History},
    hot_keys::{HotKey, HotKeys},
    requests::{Endpoint, EndpointReport, Requests},
    slow_log::{Slow, SlowLog},
};
use super::Node;

/// The counters since the start.
#[derive(Debug)]
pub struct Traffic {
    /// How long replies waited for the log, in nanoseconds.
    pub acknowledgements: Histogram,
    /// The most frequently read keys.
    pub hot_keys: HotKeys,
    /// The last slow commands and requests.
    pub slow_log: SlowLog,
    /// Statistics for each second.
    pub history: History,
    pub(crate) unread: unread::Unread,
    /// The syncs of the Raft log, which the writes of a member wait for.
    pub(crate) ledger_sync_times: Arc<Histogram>,
    http: OnceLock<Arc<Requests>>,
    redis: OnceLock<Arc<Counters>>,
}

impl Default for Traffic {
    fn default() -> Traffic {
        let (hot_keys, slow_log, history, unread, http, redis) = Default::default();
        Traffic {
            acknowledgements: Histogram::of_times(Duration::from_micros(50)),
            ledger_sync_times: Arc::new(Histogram::of_times(Duration::from_micros(50))),
            hot_keys,
            slow_log,
            history,
            unread,
            http,
            redis,
        }
    }
}

impl Traffic {
    /// Begins to count requests to these endpoints.
    pub fn serve_http(&self, endpoints: impl FnOnce() -> Vec<Endpoint>) -> Arc<Requests> {
        self.http.get_or_init(|| Arc::new(Requests::new(endpoints()))).clone()
    }

    /// Begins to count the commands with these names.
    pub fn serve_redis(&self, names: impl FnOnce() -> Vec<&'static str>) -> Arc<Counters> {
        self.redis.get_or_init(|| Arc::new(Counters::new(names()))).clone()
    }

    /// Requests over HTTP, once that is served.
    pub fn http(&self) -> Option<&Requests> {
        self.http.get().map(|requests| &**requests)
    }

    /// Commands of the Redis port, once that is served.
    pub fn redis(&self) -> Option<&Counters> {
        self.redis.get().map(|counters| &**counters)
    }
}

impl Node {
    /// The counters of the ports.
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// How long each sync of the log, and of a member's Raft log, took, in nanoseconds.
    pub fn sync_times(&self) -> Distribution {
        let mut times = self.engine.sync_times();
        times.and(&self.traffic.ledger_sync_times.read());
        // Empty: a log in memory counts as none.
        if self.storage.is_member_without_disk() { times.since(&times) } else { times }
    }

    /// How many frames each group of the log had.
    pub fn group_sizes(&self) -> Distribution {
        self.engine.group_sizes()
    }

    /// Entries that this policy has evicted for this limit.
    pub fn evictions(&self, policy: Eviction, limit: Limit) -> u64 {
        self.engine.evictions(policy, limit)
    }
}
