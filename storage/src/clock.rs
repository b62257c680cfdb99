//! Time. Only this file reads a clock.
//!
//! Deadlines are absolute (milliseconds since 1970), because they outlive the process. A running
//! process compares them with a clock that cannot be set: a [`Timeline`] reads the wall clock once
//! and then advances with the monotonic clock. So nothing expires early or late if the wall clock
//! jumps.
//!
//! The two times differ after the system clock was set, and if it was behind the last time in the
//! log at the start. Clients send and receive instants of the system clock. A [`Moment`] converts
//! between the two.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rustix::time::{ClockId, clock_gettime};

/// Milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

impl UnixMillis {
    /// Later by `span`; saturates at the end of time.
    pub fn after(self, span: Duration) -> UnixMillis {
        UnixMillis(self.0.saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The span from `now` until this instant; zero if it has passed.
    pub fn since(self, now: UnixMillis) -> Duration {
        Duration::from_millis(self.0.saturating_sub(now.0))
    }
}

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Where time comes from.
pub trait Clock: Send + Sync + fmt::Debug {
    /// The wall clock. May jump.
    fn wall(&self) -> UnixMillis;
    /// Time since some fixed point; never jumps, and continues during suspend.
    fn monotonic(&self) -> Duration;
}

/// The monotonic clock that continues during suspend. `CLOCK_MONOTONIC` does on macOS, but not on Linux.
const MONOTONIC: ClockId = cfg_select! {
    all(target_os = "linux", not(feature = "portable")) => ClockId::Boottime,
    _ => ClockId::Monotonic,
};

/// The clocks of the operating system: `CLOCK_REALTIME`, and `CLOCK_BOOTTIME` (Linux) or `CLOCK_MONOTONIC`.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the time")]
    fn wall(&self) -> UnixMillis {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis::default().after(since_epoch)
    }

    fn monotonic(&self) -> Duration {
        let t = clock_gettime(MONOTONIC);
        // Neither field is negative for this clock.
        Duration::new(t.tv_sec.unsigned_abs(), t.tv_nsec.unsigned_abs() as u32)
    }
}

/// The engine's time and the system clock at one moment. Converts instants between the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    engine_now: UnixMillis,
    /// How far the engine's time is ahead of the system clock.
    ahead_ms: i64,
}

impl Moment {
    /// The engine's time, which deadlines are compared with.
    pub fn engine_now(self) -> UnixMillis {
        self.engine_now
    }

    /// The moment at another time of the engine, with the offset between the clocks unchanged.
    pub(crate) fn at(self, engine_now: UnixMillis) -> Moment {
        Moment { engine_now, ..self }
    }

    /// The time of the system clock.
    pub fn now(self) -> UnixMillis {
        self.to_system(self.engine_now)
    }

    /// The engine's time at an instant of the system clock.
    pub fn to_engine(self, instant: UnixMillis) -> UnixMillis {
        UnixMillis(instant.0.saturating_add_signed(self.ahead_ms))
    }

    /// The instant of the system clock at a time of the engine.
    pub fn to_system(self, engine_time: UnixMillis) -> UnixMillis {
        UnixMillis(engine_time.0.saturating_add_signed(-self.ahead_ms))
    }
}

/// The time of one run: the wall clock at its start, advanced by the monotonic clock. A replica continues the time of
/// its primary instead.
#[derive(Debug)]
pub(crate) struct Timeline {
    clock: Arc<dyn Clock>,
    /// In milliseconds since 1970.
    start_wall: AtomicU64,
    start_monotonic: Duration,
    /// How far this time was ahead of the system clock when a change of that clock was last noticed.
    ahead_ms: AtomicI64,
    /// The latest time in the stored data at the start.
    floor: UnixMillis,
    /// This is the time of the data set, and not only that of this machine's clock.
    is_confirmed: AtomicBool,
}

/// Both clocks are rounded down to milliseconds and read one after the other, so their difference varies
/// by this much even if neither was set.
const ROUNDING_MS: i64 = 2;
/// Attempts to read both clocks without being interrupted in between.
const READ_ATTEMPTS: usize = 4;

/// Reads the wall clock and the monotonic clock. A pause between them would shift every stored deadline, so it causes a retry.
fn read_together(clock: &dyn Clock) -> (UnixMillis, Duration) {
    let mut attempts = 1..READ_ATTEMPTS;
    loop {
        let (before, wall, after) = (clock.monotonic(), clock.wall(), clock.monotonic());
        if after.saturating_sub(before) <= Duration::from_millis(1) || attempts.next().is_none() {
            return (wall, after);
        }
    }
}

impl Clone for Timeline {
    fn clone(&self) -> Self {
        Timeline {
            clock: self.clock.clone(),
            start_wall: self.start_wall.load(Ordering::Relaxed).into(),
            start_monotonic: self.start_monotonic,
            ahead_ms: self.ahead_ms.load(Ordering::Relaxed).into(),
            floor: self.floor,
            is_confirmed: self.is_confirmed.load(Ordering::Acquire).into(),
        }
    }
}

impl Timeline {
    /// Starts at the wall clock, or at `floor` if that is later: time never goes back behind the last
    /// time in the log.
    pub(crate) fn start(clock: Arc<dyn Clock>, floor: UnixMillis) -> Self {
        let (wall, start_monotonic) = read_together(&*clock);
        Timeline {
            clock,
            start_wall: wall.max(floor).0.into(),
            start_monotonic,
            ahead_ms: AtomicI64::new(0),
            floor,
            is_confirmed: false.into(),
        }
    }

    /// Now. Never goes back within a run, unless it is [set](Self::set), or rewound during startup.
    pub(crate) fn now(&self) -> UnixMillis {
        let start = UnixMillis(self.start_wall.load(Ordering::Relaxed));
        start.after(self.monotonic().saturating_sub(self.start_monotonic))
    }

    /// Takes the time of another node from a report that is at most `age_max` old. Clamps this time to
    /// `reported..=reported + age_max`.
    pub(crate) fn set(&self, reported: UnixMillis, age_max: Duration) {
        let elapsed = self.monotonic().saturating_sub(self.start_monotonic).as_millis() as u64;
        self.start_wall.fetch_max(reported.0.saturating_sub(elapsed), Ordering::Relaxed);
        self.start_wall.fetch_min(reported.after(age_max).0.saturating_sub(elapsed), Ordering::Relaxed);
        self.confirm();
    }

    /// Moves this time back, but not behind the stored data. Does nothing once it is that of the data set.
    pub(crate) fn rewind(&self, span: Duration) {
        if !self.is_confirmed.load(Ordering::Acquire) {
            let start = self.start_wall.load(Ordering::Relaxed).saturating_sub(span.as_millis() as u64);
            self.start_wall.store(start.max(self.floor.0), Ordering::Relaxed);
        }
    }

    /// Makes this the time of the data set.
    pub(crate) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
    }

    /// A time that the data set has reached, even if this machine's clock is wrong.
    pub(crate) fn floor(&self) -> UnixMillis {
        if self.is_confirmed.load(Ordering::Acquire) { self.now() } else { self.floor }
    }

    /// Reads this time and the system clock. The difference stays the same until one of the clocks was
    /// evidently set: a deadline that is converted now and back later is the same instant.
    pub(crate) fn moment(&self) -> Moment {
        let mut ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
        let mut engine_now = self.now();
        for _ in 0..READ_ATTEMPTS {
            let system = self.clock.wall();
            let before = std::mem::replace(&mut engine_now, self.now());
            let [least, most] = [before, engine_now].map(|at| at.0.wrapping_sub(system.0).cast_signed());
            if (least - ROUNDING_MS..=most + ROUNDING_MS).contains(&ahead_ms) {
                break;
            }
            ahead_ms = most;
            self.ahead_ms.store(ahead_ms, Ordering::Relaxed);
            if most - least <= 1 {
                break;
            }
        }
        Moment { engine_now, ahead_ms }
    }

    /// The monotonic clock itself, for measuring spans.
    pub(crate) fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clocks whose readings take some microseconds each, and are sometimes interrupted.
    #[derive(Debug, Default)]
    struct Uneven(AtomicI64);

    impl Uneven {
        fn micros(&self) -> u64 {
            // Every seventh reading is interrupted for 20 ms.
            let n = self.0.fetch_add(1, Ordering::Relaxed);
            (n * 137 + n / 7 * 20_000).cast_unsigned()
        }
    }

    impl Clock for Uneven {
        fn wall(&self) -> UnixMillis {
            UnixMillis(1_700_000_000_000 + self.micros() / 1000)
        }

        fn monotonic(&self) -> Duration {
            Duration::from_micros(self.micros())
        }
    }

    #[test]
    fn an_interrupted_start_shifts_no_stored_deadline() {
        let deadline = UnixMillis(1_700_000_100_000);
        for readings in 0..100 {
            let timeline = Timeline::start(Arc::new(Uneven(readings.into())), UnixMillis(0));
            assert_eq!(timeline.moment().to_system(deadline), deadline, "after {readings} readings");
        }
    }

    #[test]
    fn an_instant_is_read_back_as_it_was_written_while_nobody_sets_a_clock() {
        let timeline = Timeline::start(Arc::new(Uneven::default()), UnixMillis(0));
        let instant = UnixMillis(1_700_000_100_000);
        let deadline = timeline.moment().to_engine(instant);
        for _ in 0..10_000 {
            assert_eq!(timeline.moment().to_system(deadline), instant);
        }
    }
}
