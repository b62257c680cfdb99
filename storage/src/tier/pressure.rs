//! Backpressure of the tier: spilling begins a little below the limit of resident bytes, and writers wait above it.

use std::{
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::Waker,
    thread::Thread,
};

use super::lock;
use crate::error::Error;

/// The distances between the [`Mark`]s are multiples of the limit divided by this.
const UNIT_PART: u64 = 32;
/// Unless a spill succeeds or fails, nothing wakes the writers that have given up. So their list is emptied at this length.
const WRITERS_MAX: usize = 1 << 16;

/// Levels of resident bytes. Each later one is higher, so that it takes all that the earlier ones have admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Values spill above it.
    Spill,
    /// The limit: writes wait above it.
    Write,
    /// Consumers of queues wait above it.
    Consumer,
    /// A follower spills by itself above it.
    Follower,
    /// A follower that cannot spill waits above it. The distance is for the writes that its primary admits before it learns of
    /// that. If they waited, so would the deletes behind them.
    FullFollower,
    /// A startup that cannot spill fails above it.
    Startup,
}

#[derive(Debug, Default)]
pub(crate) struct Pressure {
    max: AtomicU64,
    /// The limit for writers. It follows a lowered `max` as fast as values spill.
    ceiling: AtomicU64,
    /// Bytes of the values that are loaded only for running requests.
    pub pinned_bytes: AtomicU64,
    pub spiller: OnceLock<Thread>,
    failure: Mutex<Option<Error>>,
    writers: Mutex<Vec<Waker>>,
}

impl Pressure {
    pub(super) fn new(max: u64) -> Pressure {
        Pressure { max: max.into(), ceiling: max.into(), ..Pressure::default() }
    }

    pub(crate) fn max(&self) -> u64 {
        self.max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_max(&self, max: u64) {
        self.max.store(max, Ordering::Relaxed);
        self.wake_spiller();
    }

    /// Whether `resident` bytes are above a mark. The marks rise if the `unspillable` ones leave no room below them.
    pub(crate) fn is_above(&self, mark: Mark, resident: u64, unspillable: u64) -> bool {
        let (max, ceiling) = (self.max(), self.ceiling.load(Ordering::Relaxed));
        let unit = max / UNIT_PART;
        let limit = max.max(unspillable + 2 * unit);
        let beyond = match mark {
            Mark::Spill => None,
            Mark::Write => Some(0),
            Mark::Consumer => Some(unit),
            Mark::Follower => Some(4 * unit),
            Mark::FullFollower => Some(4 * unit + (48 << 20)),
            // With room for the last values that were admitted, and for the changes in flight of a replay.
            Mark::Startup => Some(4 * unit + (64 << 20)),
        };
        resident.saturating_sub(self.pinned_bytes.load(Ordering::Relaxed))
            > beyond.map_or(limit - unit, |beyond| limit.max(ceiling).saturating_add(beyond))
    }

    /// Notes the outcome of a step of the spiller, which has left this many resident bytes.
    pub(crate) fn note(&self, resident: u64, failure: Option<Error>) {
        let (max, ceiling) = (self.max(), self.ceiling.load(Ordering::Relaxed));
        self.ceiling.store(ceiling.min(resident + max / UNIT_PART).max(max), Ordering::Relaxed);
        *lock(&self.failure) = failure;
        self.wake_writers();
    }

    /// Why the last spill has failed, until one succeeds or none is needed.
    pub(crate) fn failure(&self) -> Option<Error> {
        lock(&self.failure).clone()
    }

    pub(crate) fn wake_spiller(&self) {
        self.spiller.get().into_iter().for_each(Thread::unpark);
    }

    /// Wakes a writer after the next step of the spiller.
    pub(crate) fn register(&self, writer: &Waker) {
        if lock(&self.writers).len() >= WRITERS_MAX {
            self.wake_writers();
        }
        lock(&self.writers).push(writer.clone());
    }

    pub(super) fn wake_writers(&self) {
        let writers = std::mem::take(&mut *lock(&self.writers));
        writers.into_iter().for_each(Waker::wake);
    }
}
