//! Statistics for each second of the last 15 minutes.
//!
//! The dashboard shows them without an external monitoring system. The samples are lost when the process ends.

use std::{collections::VecDeque, time::Duration};

use emberkeep_storage::{Stats, UnixMillis, internal::histogram::Distribution};

use crate::{node::Node, sync::Mutex};

/// Number of seconds that are kept.
const KEPT: usize = 900;

/// The names of the numbers in a sample. Counts are for one second. Times are upper bounds of the median and the 99th percentile.
pub(crate) const FIELDS: [&str; 11] = [
    "requests",
    "errors",
    "p50_us",
    "p99_us",
    "hits",
    "misses",
    "evictions",
    "expired",
    "sync_p99_us",
    "unsynced_bytes",
    "memory_bytes",
];

/// `None`: nothing was measured in this second.
type Sample = [Option<u64>; FIELDS.len()];

/// The samples.
#[derive(Debug, Default)]
pub struct History(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    samples: VecDeque<Sample>,
    /// When the last sample was taken.
    end: Option<UnixMillis>,
    before: Option<Totals>,
}

/// The totals since the start.
#[derive(Clone, Debug)]
struct Totals {
    /// Requests, errors, hits, misses, evictions, expired entries.
    counts: [u64; 6],
    times: Option<Distribution>,
    syncs: Distribution,
}

impl History {
    /// Interval between two samples.
    pub const EVERY: Duration = Duration::from_secs(1);

    /// The samples, oldest first, and when the last one was taken.
    pub fn read(&self) -> (Vec<Sample>, Option<UnixMillis>) {
        let state = self.0.lock();
        (state.samples.iter().copied().collect(), state.end)
    }
}

impl Node {
    /// Adds the last second to the history. Called every [`History::EVERY`].
    pub fn sample_traffic(&self) {
        let stats = self.storage.reported_stats();
        let totals = self.totals(&stats);
        let mut state = self.traffic().history.0.lock();
        state.end = Some(self.storage().now());
        // The first call has nothing to compare with.
        let Some(before) = state.before.replace(totals.clone()) else { return };
        let new = |at: usize| Some(totals.counts[at].saturating_sub(before.counts[at]));
        let times =
            totals.times.map(|times| before.times.map_or(times.clone(), |before| times.since(&before)));
        let micros = |times: &Distribution, part| times.quantile(part).map(|nanos| nanos / 1000);
        let [p50, p99] = [0.5, 0.99].map(|part| times.as_ref().and_then(|times| micros(times, part)));
        if state.samples.len() == KEPT {
            state.samples.pop_front();
        }
        state.samples.push_back([
            new(0),
            new(1),
            p50,
            p99,
            new(2),
            new(3),
            new(4),
            new(5),
            micros(&totals.syncs.since(&before.syncs), 0.99),
            Some(stats.unsynced_bytes),
            Some(stats.bytes),
        ]);
    }

    fn totals(&self, stats: &Stats) -> Totals {
        let traffic = self.traffic();
        let (mut requests, mut errors) = (0, 0);
        let mut times: Option<Distribution> = None;
        let mut add = |new: &Distribution, failed: u64, calls: u64| {
            requests += calls;
            errors += failed;
            match &mut times {
                Some(times) => times.and(new),
                None => times = Some(new.clone()),
            }
        };
        let endpoints = traffic.http().map(super::Requests::report).unwrap_or_default();
        // Leaves out the requests of dashboards.
        for endpoint in endpoints.into_iter().filter(|report| report.endpoint.is_data) {
            let failed =
                endpoint.statuses.iter().filter(|(class, _)| *class == "5xx").map(|(_, count)| count).sum();
            add(&endpoint.times, failed, endpoint.times.count());
        }
        for command in traffic.redis().map(|redis| redis.by_command.report()).unwrap_or_default() {
            add(&command.times, command.errors, command.calls);
        }
        let counts = [requests, errors, stats.hits, stats.misses, stats.evictions, stats.expired];
        Totals { counts, times, syncs: self.sync_times() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::traffic::Endpoint;

    #[test]
    fn a_sample_counts_the_events_since_the_previous_sample() {
        let node = Node::simulated();
        let requests =
            node.traffic().serve_http(|| vec![Endpoint { method: "GET", path: "/a", is_data: true }]);
        requests.add(0, 200, None, Duration::from_micros(4));
        node.sample_traffic();
        assert!(node.traffic().history.read().0.is_empty());
        requests.add(0, 200, None, Duration::from_micros(30));
        requests.add(0, 503, None, Duration::from_micros(30));
        node.sample_traffic();
        node.sample_traffic();
        let (samples, end) = node.traffic().history.read();
        assert_eq!(samples[0][..4], [Some(2), Some(1), Some(40), Some(40)]);
        assert_eq!(samples[1][..4], [Some(0), Some(0), None, None]);
        assert_eq!(end, Some(node.storage().now()));
    }

    #[test]
    fn the_oldest_samples_are_dropped() {
        let node = Node::simulated();
        (0..KEPT + 5).for_each(|_| node.sample_traffic());
        assert_eq!(node.traffic().history.read().0.len(), KEPT);
    }
}
