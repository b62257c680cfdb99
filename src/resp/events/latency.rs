//! The latency spikes of each kind of event, for `LATENCY`.
//!
//! A spike is an event that takes at least the threshold. The longest spike of a second is kept, for the last 160 seconds with
//! spikes. The threshold is 0 at the start, which turns monitoring off.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crate::{node::UnixMillis, sync::Mutex};

/// Seconds of each event that are kept.
const SAMPLES_MAX: usize = 160;

/// The recorded spikes.
#[derive(Debug, Default)]
pub(crate) struct Latency {
    threshold_millis: AtomicU64,
    events: Mutex<BTreeMap<&'static str, Series>>,
}

/// The longest time in a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Seconds since 1970.
    pub at_secs: u64,
    pub millis: u64,
}

/// The samples of an event, the oldest first, and the longest time of all since it was reset.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    pub samples: VecDeque<Sample>,
    pub max_millis: u64,
}

impl Latency {
    pub(crate) fn threshold_millis(&self) -> u64 {
        self.threshold_millis.load(Ordering::Relaxed)
    }

    pub(crate) fn set_threshold_millis(&self, millis: u64) {
        self.threshold_millis.store(millis, Ordering::Relaxed);
    }

    /// Whether monitoring is on.
    pub(crate) fn is_on(&self) -> bool {
        self.threshold_millis() > 0
    }

    /// Records how long an event took, if that reaches the threshold.
    pub(crate) fn note(&self, event: &'static str, took: Duration, now: UnixMillis) {
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        if !self.is_on() || millis < self.threshold_millis() {
            return;
        }
        let at_secs = now.0 / 1000;
        let mut events = self.events.lock();
        let series = events.entry(event).or_default();
        series.max_millis = series.max_millis.max(millis);
        match series.samples.back_mut() {
            Some(last) if last.at_secs == at_secs => last.millis = last.millis.max(millis),
            _ => {
                if series.samples.len() == SAMPLES_MAX {
                    series.samples.pop_front();
                }
                series.samples.push_back(Sample { at_secs, millis });
            }
        }
    }

    /// Every event with spikes, and its samples.
    pub(crate) fn events(&self) -> Vec<(&'static str, Series)> {
        self.events.lock().iter().map(|(event, series)| (*event, series.clone())).collect()
    }

    /// Removes the named events. Returns their number.
    pub(crate) fn reset(&self, is_named: impl Fn(&str) -> bool) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|event, _| !is_named(event));
        before - events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(times: &[(u64, u64)]) -> Latency {
        let latency = Latency::default();
        latency.set_threshold_millis(10);
        for &(at_secs, millis) in times {
            latency.note("command", Duration::from_millis(millis), UnixMillis(at_secs * 1000 + 5));
        }
        latency
    }

    #[test]
    fn a_second_keeps_its_longest_time_and_what_is_short_is_not_kept() {
        let (event, series) = noted(&[(1, 10), (1, 30), (1, 20), (2, 9), (3, 15)]).events().remove(0);
        assert_eq!((event, series.max_millis), ("command", 30));
        let expected = [Sample { at_secs: 1, millis: 30 }, Sample { at_secs: 3, millis: 15 }];
        assert_eq!(series.samples, expected);
    }

    #[test]
    fn the_last_samples_are_kept_and_the_longest_of_all() {
        let times: Vec<(u64, u64)> = (0..200).map(|n| (n, 500 - n)).collect();
        let (_, series) = noted(&times).events().remove(0);
        assert_eq!((series.samples.len(), series.max_millis), (160, 500));
        assert_eq!(series.samples[0], Sample { at_secs: 40, millis: 460 });
    }

    #[test]
    fn nothing_is_kept_while_nothing_is_watched() {
        let latency = Latency::default();
        latency.note("command", Duration::from_secs(9), UnixMillis(1));
        assert!(latency.events().is_empty());
    }

    #[test]
    fn events_are_forgotten_by_name() {
        let latency = noted(&[(1, 10)]);
        assert_eq!(latency.reset(|event| event == "other"), 0);
        assert_eq!(latency.reset(|event| event == "command"), 1);
        assert!(latency.events().is_empty());
    }
}
