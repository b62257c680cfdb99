//! Slows the writers of slots that move to another set. `cluster::pace` chooses the rate.
//!
//! The throttle is a token bucket with a queue. A write passes when those before it are paid for, so no write is too large for
//! the bucket.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{placement::Slots, sync::Mutex};

/// The cost of a write beyond the bytes of its request.
const OVERHEAD: usize = 64;
/// How often the first write of the queue checks the bucket, whose rate may change.
const POLL: Duration = Duration::from_millis(2);
/// The bucket holds the tokens of this many seconds.
const BURST_SECS: f64 = 0.05;
/// One write delays the next by at most this many seconds.
const DELAY_SECS_MAX: f64 = 4.0;

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// Avoids the lock while no slots move.
    is_on: AtomicBool,
    bucket: Mutex<Option<Bucket>>,
    /// Serves the waiting writes in their order.
    queue: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct Bucket {
    slots: Slots,
    admitted: u64,
    /// The rate in bytes per second. `None`: writes are only counted.
    rate: Option<f64>,
    tokens: f64,
    filled_at: Instant,
}

impl Bucket {
    fn take(&mut self, bytes: usize) -> bool {
        let cost = bytes.saturating_add(OVERHEAD);
        if let Some(rate) = self.rate {
            let earned =
                rate * std::mem::replace(&mut self.filled_at, Instant::now()).elapsed().as_secs_f64();
            self.tokens = (self.tokens + earned).clamp(-rate * DELAY_SECS_MAX, rate * BURST_SECS);
            if self.tokens < 0.0 {
                return false;
            }
            self.tokens -= cost as f64;
        }
        self.admitted = self.admitted.saturating_add(cost as u64);
        true
    }
}

impl Throttle {
    /// Begins to count the writes of these slots.
    pub(crate) fn begin(&self, slots: Slots) {
        *self.bucket.lock() =
            Some(Bucket { slots, admitted: 0, rate: None, tokens: 0.0, filled_at: Instant::now() });
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Lets all writes pass, also those that wait.
    pub(crate) fn end(&self) {
        self.is_on.store(false, Ordering::Relaxed);
        *self.bucket.lock() = None;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn covers(&self, slot: u16) -> bool {
        self.is_on() && self.bucket.lock().as_ref().is_some_and(|bucket| bucket.slots.has(slot))
    }

    pub(crate) fn set_rate(&self, bytes_per_second: Option<f64>) {
        self.bucket.lock().iter_mut().for_each(|bucket| bucket.rate = bytes_per_second);
    }

    /// The cost of all writes that have passed.
    pub(crate) fn admitted(&self) -> u64 {
        self.bucket.lock().as_ref().map_or(0, |bucket| bucket.admitted)
    }

    /// Admits a write to a covered slot, unless it has to wait.
    pub(crate) fn try_pass(&self, bytes: usize) -> bool {
        self.bucket.lock().as_mut().is_none_or(|bucket| self.queue.try_lock().is_ok() && bucket.take(bytes))
    }

    /// Admits a write to a covered slot when it is its turn.
    pub(crate) async fn pass(&self, bytes: usize) {
        let _first = self.queue.lock().await;
        while !self.bucket.lock().as_mut().is_none_or(|bucket| bucket.take(bytes)) {
            sleep(POLL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_share_the_rate_until_the_throttle_ends() {
        let (throttle, begun) = (Throttle::default(), Instant::now());
        throttle.begin(Slots::from_iter([7]));
        assert!(throttle.covers(7) && !throttle.covers(8) && throttle.try_pass(1000 - OVERHEAD));
        throttle.set_rate(Some(1000.0));
        let end = async {
            sleep(Duration::from_millis(2500)).await;
            assert!(throttle.admitted() == 4000 && !throttle.try_pass(0));
            throttle.end();
        };
        tokio::join!(join_all((0..10).map(|_| throttle.pass(1000 - OVERHEAD))), end);
        assert!(begun.elapsed() < Duration::from_millis(2510));
    }
}
