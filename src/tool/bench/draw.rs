//! Which request comes next.

use super::{Load, zipf::Zipf};
use crate::tool::crash_test::random::Random;

/// A request that has not been written yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) is_read: bool,
    pub(super) key: u64,
}

/// Draws requests.
#[derive(Debug)]
pub(super) enum Draw {
    /// Reads and writes by their shares, of keys by their distribution.
    Mixed { random: Random, read_share: f64, keys: u64, zipf: Option<Zipf> },
    /// Stores the keys `next`, `next + step` and so on.
    Fill { next: u64, step: u64 },
}

impl Draw {
    pub(super) fn mixed(load: &Load, random: Random) -> Draw {
        let zipf = load.zipf.map(|theta| Zipf::new(load.keys, theta));
        Draw::Mixed { random, read_share: load.read_share, keys: load.keys, zipf }
    }

    pub(super) fn request(&mut self) -> Request {
        match self {
            Draw::Mixed { random, read_share, keys, zipf } => {
                let is_read = uniform(random) < *read_share;
                let key = match zipf {
                    Some(zipf) => zipf.at(uniform(random)),
                    None => random.within(0..*keys),
                };
                Request { is_read, key }
            }
            Draw::Fill { next, step } => {
                let key = *next;
                *next += *step;
                Request { is_read: false, key }
            }
        }
    }
}

/// A number in `0.0..1.0`.
fn uniform(random: &mut Random) -> f64 {
    (random.next() >> 11) as f64 / (1u64 << 53) as f64
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;

    pub(in crate::tool::bench) fn load() -> Load {
        Load {
            connections: 2,
            threads: 1,
            span: None,
            requests: Some(100),
            warmup: Duration::ZERO,
            keys: 50,
            zipf: None,
            value_len: 10,
            read_share: 0.8,
            pipeline: 1,
            rate: None,
            ttl: None,
            fill: false,
            values: Default::default(),
            seed: 0,
        }
    }

    #[test]
    fn reads_and_writes_come_by_their_shares() {
        for (read_share, from, to) in [(0.0, 0, 0), (1.0, 10_000, 10_000), (0.8, 7_800, 8_200)] {
            let mut draw = Draw::mixed(&Load { read_share, ..load() }, Random::new(1));
            let reads = (0..10_000).filter(|_| draw.request().is_read).count();
            assert!((from..=to).contains(&reads), "{read_share}: {reads}");
        }
    }

    #[test]
    fn keys_are_drawn_from_all_and_no_others() {
        for zipf in [None, Some(0.99)] {
            let mut draw = Draw::mixed(&Load { zipf, ..load() }, Random::new(1));
            let mut seen = [false; 50];
            (0..10_000).for_each(|_| seen[draw.request().key as usize] = true);
            assert!(seen.iter().all(|&seen| seen), "{zipf:?}");
        }
    }

    #[test]
    fn filling_stores_the_keys_of_a_share_in_turn() {
        let mut draw = Draw::Fill { next: 2, step: 3 };
        let keys: Vec<Request> = (0..3).map(|_| draw.request()).collect();
        assert_eq!(keys, [2, 5, 8].map(|key| Request { is_read: false, key }));
    }
}
