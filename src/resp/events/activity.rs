//! The figures of `INFO` that no counter of the node has: rates, the peak of memory, and errors by their codes.

use std::{collections::BTreeMap, time::Duration};

/// The most error codes that are counted, because scripts can make up any number of them.
const CODES_MAX: usize = 128;
const CODE_LEN_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Commands, received bytes and sent bytes: per second between the last two samples.
    pub rates: [f64; 3],
    /// The uptime and the totals of the last sample.
    sampled: (Duration, [u64; 3]),
    peak_bytes: u64,
    pub errors: BTreeMap<String, u64>,
}

impl Activity {
    pub(crate) fn sample(&mut self, now: Duration, totals: [u64; 3]) {
        let (at, before) = std::mem::replace(&mut self.sampled, (now, totals));
        if now > at {
            self.rates = std::array::from_fn(|n| {
                totals[n].saturating_sub(before[n]) as f64 / (now - at).as_secs_f64()
            });
        }
    }

    /// The most memory that was seen, including this reading.
    pub(crate) fn peak(&mut self, bytes: u64) -> u64 {
        self.peak_bytes = self.peak_bytes.max(bytes);
        self.peak_bytes
    }

    pub(crate) fn count_error(&mut self, reply: &str) {
        let is_code = |word: &&str| {
            (1..=CODE_LEN_MAX).contains(&word.len())
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        let code = reply.split(' ').next().filter(is_code).unwrap_or("ERR");
        if let Some(count) = self.errors.get_mut(code) {
            *count += 1;
        } else if self.errors.len() < CODES_MAX {
            self.errors.insert(code.to_owned(), 1);
        }
    }
}
