//! Limits the events per second of each client, in bounded memory.
//!
//! The generic cell rate algorithm (ITU-T I.371) stores one instant per client: the time up to which its events are paid for.
//! Unlike with the limiters of libraries, an event can be checked first and counted later.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash},
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use crate::sync::Mutex;

/// Maximum number of clients with a counter of their own.
const PARTIES_MAX: usize = 100_000;
/// The number of counters that further clients share, by hash. Sharing can only limit a client earlier.
const SHARED: usize = 1 << 17;
/// The shortest time between two searches for counters that are no longer needed.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Counts events by client.
pub(super) struct Throttle<W> {
    per_sec: AtomicU32,
    burst: AtomicU32,
    paid_until: Mutex<Counters<W>>,
}

/// The time up to which the events of each client are paid for.
struct Counters<W> {
    own: HashMap<W, Duration>,
    /// The shared counters. Empty until they are needed.
    shared: Vec<Duration>,
    sweep_at: Duration,
}

impl<W: Hash + Eq> Counters<W> {
    fn get(&self, who: &W) -> Duration {
        self.own.get(who).or_else(|| self.shared.get(self.place(who))).copied().unwrap_or_default()
    }

    fn set(&mut self, who: W, until: Duration, now: Duration) {
        if self.own.len() >= PARTIES_MAX && now >= self.sweep_at {
            self.own.retain(|_, until| *until > now);
            self.sweep_at = now + SWEEP_EVERY;
        }
        if self.own.len() < PARTIES_MAX || self.own.contains_key(&who) {
            self.own.insert(who, until);
        } else {
            let place = self.place(&who);
            self.shared.resize(SHARED, Duration::ZERO);
            self.shared[place] = until;
        }
    }

    fn place(&self, who: &W) -> usize {
        self.own.hasher().hash_one(who) as usize % SHARED
    }
}

impl<W: Hash + Eq> Throttle<W> {
    /// Allows `burst` events at once, and `per_sec` in the long run. Both are at least 1.
    pub(super) fn new(per_sec: u32, burst: u32) -> Throttle<W> {
        let counters = Counters { own: HashMap::new(), shared: Vec::new(), sweep_at: Duration::ZERO };
        Throttle { per_sec: per_sec.into(), burst: burst.into(), paid_until: Mutex::new(counters) }
    }

    /// Changes the limits.
    pub(super) fn set(&self, per_sec: u32, burst: u32) {
        self.per_sec.store(per_sec.max(1), Ordering::Relaxed);
        self.burst.store(burst.max(1), Ordering::Relaxed);
    }

    pub(super) fn per_sec(&self) -> u32 {
        self.per_sec.load(Ordering::Relaxed)
    }

    /// Whether another event is allowed now.
    ///
    /// # Errors
    /// The time until it is allowed.
    pub(super) fn check(&self, who: &W, now: Duration) -> Result<(), Duration> {
        let paid_until = self.paid_until.lock();
        let ahead = paid_until.get(who).saturating_sub(now);
        match ahead.checked_sub(self.each() * (self.burst.load(Ordering::Relaxed) - 1)) {
            Some(wait) if !wait.is_zero() => Err(wait),
            _ => Ok(()),
        }
    }

    /// Counts an event.
    pub(super) fn take(&self, who: W, now: Duration) {
        let mut paid_until = self.paid_until.lock();
        let until = paid_until.get(&who).max(now) + self.each();
        paid_until.set(who, until, now);
    }

    fn each(&self) -> Duration {
        Duration::from_secs(1) / self.per_sec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_beyond_the_limit_of_memory_are_limited_too() {
        let (throttle, now, late) = (Throttle::new(1, 1), Duration::from_secs(5), PARTIES_MAX);
        (0..late).for_each(|client| throttle.take(client, now));
        throttle.check(&late, now).unwrap();
        throttle.take(late, now);
        assert_eq!([0, late].map(|client| throttle.check(&client, now)), [Err(Duration::from_secs(1)); 2]);
        throttle.take(late, now + SWEEP_EVERY);
        assert_eq!(throttle.paid_until.lock().own.len(), 1);
    }

    #[test]
    fn a_burst_passes_and_later_events_are_limited_to_the_rate() {
        let throttle = Throttle::new(10, 5);
        let passed_at = |ms: u64| {
            let now = Duration::from_millis(ms);
            let passes = throttle.check(&'a', now).is_ok();
            if passes {
                throttle.take('a', now);
            }
            passes
        };
        assert_eq!((0..8).filter(|_| passed_at(1000)).count(), 5);
        assert!(!passed_at(1099) && passed_at(1100) && !passed_at(1100));
        // After a pause the burst is there again.
        assert_eq!((0..8).filter(|_| passed_at(9000)).count(), 5);
        assert_eq!(throttle.check(&'a', Duration::from_secs(9)), Err(Duration::from_millis(100)));
        throttle.check(&'b', Duration::from_secs(9)).unwrap();
    }
}
