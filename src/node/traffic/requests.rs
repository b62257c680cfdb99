//! Requests over HTTP, by endpoint.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use emberkeep_storage::internal::histogram::{Distribution, Histogram};

use super::per_thread::PerThread;
use crate::error::Code;

/// Classes of statuses, from 1xx to 5xx.
const CLASSES: usize = 5;

/// An endpoint by which requests are counted. Both fields come from the table of routes, never from a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The HTTP method, such as `GET`.
    pub method: &'static str,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// The endpoint reads or writes entries. Others report on the server or change it.
    pub is_data: bool,
}

/// Requests since the start.
#[derive(Debug)]
pub struct Requests {
    endpoints: Vec<Endpoint>,
    counts: PerThread<Counts>,
    connected: AtomicU64,
}

#[derive(Debug)]
struct Counts {
    times: Histogram,
    statuses: [AtomicU64; CLASSES],
    errors: [AtomicU64; Code::EVERY.len()],
}

/// The counts of one endpoint.
#[derive(Clone, Debug)]
pub struct EndpointReport {
    /// The endpoint.
    pub endpoint: Endpoint,
    /// From the end of the request's headers until the reply could be sent, in nanoseconds.
    pub times: Distribution,
    /// Replies by class of status, such as `2xx`, without zeros.
    pub statuses: Vec<(&'static str, u64)>,
    /// Errors by code, without zeros.
    pub errors: Vec<(Code, u64)>,
}

/// A connection, counted until this is dropped.
#[derive(Debug)]
pub struct Connected(Arc<Requests>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connected.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Requests {
    pub(super) fn new(endpoints: Vec<Endpoint>) -> Requests {
        let new_row = || Counts {
            times: Histogram::of_times(Duration::from_micros(5)),
            statuses: Default::default(),
            errors: std::array::from_fn(|_| AtomicU64::new(0)),
        };
        Requests { counts: PerThread::new(endpoints.len(), new_row), endpoints, connected: AtomicU64::new(0) }
    }

    /// Counts one more connection.
    pub fn connect(self: &Arc<Self>) -> Connected {
        self.connected.fetch_add(1, Ordering::Relaxed);
        Connected(self.clone())
    }

    /// Connections that are open.
    pub fn connected(&self) -> u64 {
        self.connected.load(Ordering::Relaxed)
    }

    /// Counts a request to the endpoint with this index in the list.
    pub fn add(&self, endpoint: usize, status: u16, error: Option<Code>, took: Duration) {
        let counts = &self.counts.own()[endpoint];
        counts.times.add_time(took);
        counts.statuses[usize::from(status / 100).clamp(1, CLASSES) - 1].fetch_add(1, Ordering::Relaxed);
        if let Some(code) = error {
            counts.errors[code as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The endpoints that were requested.
    pub fn report(&self) -> Vec<EndpointReport> {
        let sum = |number: usize, counter: &dyn Fn(&Counts) -> &AtomicU64| {
            self.counts.row(number).map(|counts| counter(counts).load(Ordering::Relaxed)).sum::<u64>()
        };
        let report = |(number, endpoint): (usize, &Endpoint)| {
            let mut copies = self.counts.row(number).map(|counts| counts.times.read());
            let mut times = copies.next()?;
            copies.for_each(|copy| times.and(&copy));
            let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().enumerate();
            let statuses = classes.map(|(n, class)| (class, sum(number, &|counts| &counts.statuses[n])));
            let errors =
                Code::EVERY.iter().map(|&code| (code, sum(number, &|counts| &counts.errors[code as usize])));
            Some(EndpointReport {
                endpoint: *endpoint,
                times,
                statuses: statuses.filter(|(_, count)| *count > 0).collect(),
                errors: errors.into_iter().filter(|(_, count)| *count > 0).collect(),
            })
        };
        let reports = self.endpoints.iter().enumerate().filter_map(report);
        reports.filter(|report| report.times.count() > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_several_threads_are_summed() {
        let endpoints = ["/a", "/b"].map(|path| Endpoint { method: "GET", path, is_data: true });
        let requests = Requests::new(endpoints.to_vec());
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    requests.add(1, 200, None, Duration::from_micros(4));
                    requests.add(1, 404, Some(Code::KeyNotFound), Duration::from_micros(6));
                });
            }
        });
        let [report] = &requests.report()[..] else { panic!("one endpoint was requested") };
        assert_eq!((report.endpoint, report.times.count(), report.times.sum), (endpoints[1], 6, 30_000));
        assert_eq!(report.statuses, [("2xx", 3), ("4xx", 3)]);
        assert_eq!(report.errors, [(Code::KeyNotFound, 3)]);
    }
}
