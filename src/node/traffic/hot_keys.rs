//! Finds the most frequently read keys in a sample of the reads.
//!
//! Uses the Space-Saving algorithm (Metwally, Agrawal, El Abbadi, 2005) with a fixed number of counters. A key without a
//! counter takes over the one with the lowest count, and inherits that count as its possible error. So after `n` reads, every
//! key with more than `n / COUNTERS` of them has a counter, and no count is too high by more than that.

use std::{collections::HashMap, time::Duration};

use crate::sync::{Mutex, MutexGuard};

/// Number of counters. A key with a smaller share of the reads than `1 / COUNTERS` may be missing.
const COUNTERS: usize = 500;
/// The counters restart after this time. Those of the previous window are kept for one more window.
const WINDOW: Duration = Duration::from_secs(10);
/// A key with this share of the reads of a window is hot.
const HOT_SHARE: f64 = 0.02;
/// A smaller sample is too inaccurate.
const READS_MIN: u64 = 100;

/// A key with its database.
type Name = (u16, Box<[u8]>);

#[derive(Clone, Debug, Default)]
struct Counts {
    /// The index of each key's counter.
    places: HashMap<Name, usize>,
    /// Reads of each key, and by how much that may be too high.
    counters: Vec<(Name, u64, u64)>,
    reads: u64,
    begun: Duration,
}

/// A key that is read often.
#[derive(Clone, Debug, PartialEq)]
pub struct HotKey {
    /// The database of the key.
    pub namespace: u16,
    /// The key.
    pub key: Vec<u8>,
    /// The key's share of all reads, from 0 to 1.
    pub share: f64,
    /// The true share in the sample is lower by at most this.
    pub error: f64,
}

/// Counts reads.
#[derive(Debug, Default)]
pub struct HotKeys {
    /// The counts of the current window, and those of the previous one.
    windows: Mutex<(Counts, Counts)>,
}

impl Counts {
    fn add(&mut self, namespace: u16, key: &[u8]) {
        self.reads += 1;
        let name = (namespace, Box::from(key));
        if let Some(place) = self.places.get(&name) {
            self.counters[*place].1 += 1;
            return;
        }
        let place = self.counters.len();
        if place < COUNTERS {
            self.counters.push((name.clone(), 1, 0));
            self.places.insert(name, place);
            return;
        }
        let lowest = (0..COUNTERS).min_by_key(|place| self.counters[*place].1).expect("there are counters");
        let (old, count, _) = self.counters[lowest].clone();
        self.places.remove(&old);
        self.counters[lowest] = (name.clone(), count + 1, count);
        self.places.insert(name, lowest);
    }

    fn list(&self) -> Vec<HotKey> {
        let part = |count: u64| count as f64 / self.reads.max(1) as f64;
        let hot = |((namespace, key), count, error): &(Name, u64, u64)| HotKey {
            namespace: *namespace,
            key: key.to_vec(),
            share: part(*count),
            error: part(*error),
        };
        // The counts of the other keys are mostly inherited, so they may be read rarely.
        let mut list: Vec<HotKey> =
            self.counters.iter().filter(|(_, count, error)| *count >= 2 * *error).map(hot).collect();
        list.sort_by(|a, b| b.share.total_cmp(&a.share));
        list
    }
}

impl HotKeys {
    fn windows(&self, now: Duration) -> MutexGuard<'_, (Counts, Counts)> {
        let mut windows = self.windows.lock();
        if now.saturating_sub(windows.0.begun) >= WINDOW {
            let last = std::mem::replace(&mut windows.0, Counts { begun: now, ..Counts::default() });
            // After a long pause the last window is too old.
            let is_recent = now.saturating_sub(last.begun) < 2 * WINDOW;
            windows.1 = if is_recent { last } else { Counts::default() };
        }
        windows
    }

    /// Counts a read, by the monotonic clock.
    pub fn add(&self, namespace: u16, key: &[u8], now: Duration) {
        self.windows(now).0.add(namespace, key);
    }

    /// The most frequently read keys, the hottest first, and the size of the sample.
    pub fn list(&self, now: Duration) -> (Vec<HotKey>, u64) {
        let windows = self.windows(now);
        // A new window has few reads.
        let counts = if windows.0.reads > windows.1.reads { &windows.0 } else { &windows.1 };
        (counts.list(), counts.reads)
    }

    /// Whether a key has so many reads that one node should not answer them all.
    pub fn is_hot(&self, namespace: u16, key: &[u8], now: Duration) -> bool {
        let windows = self.windows(now);
        let name = (namespace, Box::from(key));
        [&windows.0, &windows.1].into_iter().any(|counts| {
            let count = counts.places.get(&name).map_or(0, |place| {
                let (_, count, error) = &counts.counters[*place];
                count - error
            });
            counts.reads >= READS_MIN && count as f64 >= HOT_SHARE * counts.reads as f64
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_read_often_is_found_among_very_many_others() {
        let hot = HotKeys::default();
        let now = Duration::from_secs(1);
        for n in 0..20_000u32 {
            match n % 10 {
                0 => hot.add(0, b"often", now),
                1 if n % 20 == 1 => hot.add(3, b"often", now),
                _ => hot.add(0, &n.to_le_bytes(), now),
            }
        }
        let (list, reads) = hot.list(now);
        assert_eq!(reads, 20_000);
        assert_eq!((list[0].namespace, &*list[0].key), (0, &b"often"[..]));
        assert_eq!((list[1].namespace, &*list[1].key), (3, &b"often"[..]));
        // Never too low, and not too high by more than the error, which has a bound.
        for (key, share) in [(&list[0], 0.1), (&list[1], 0.05)] {
            assert!(key.share >= share && key.share - key.error <= share, "{key:?}");
            assert!(key.error <= 1.0 / COUNTERS as f64, "{key:?}");
        }
        assert!(hot.is_hot(0, b"often", now) && !hot.is_hot(0, &2u32.to_le_bytes(), now));
        // The key is hot for one more window, and then forgotten.
        assert!(hot.is_hot(0, b"often", now + WINDOW));
        assert!(!hot.is_hot(0, b"often", now + 3 * WINDOW));
        assert_eq!(hot.list(now + 3 * WINDOW).0, []);
    }
}
