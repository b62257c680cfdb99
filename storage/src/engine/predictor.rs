//! The state of the [prediction](super::prediction), which all readers and writers share.

// The concurrency tests never sample, so these need no place in their schedules.
use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::{index::miniature::Miniatures, settings::Eviction};

#[derive(Debug, Default)]
pub(super) struct Predictor {
    /// Keys with a lower rank are sampled.
    pub threshold: AtomicU64,
    /// Locked after a stripe, never before one.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub miniatures: Option<(Eviction, Miniatures)>,
    /// The real hits and misses at the last call.
    pub counted: Option<[u64; 2]>,
}

impl Predictor {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.threshold.load(Relaxed) > 0
    }

    #[inline]
    pub(super) fn samples(&self, rank: u64) -> bool {
        rank < self.threshold.load(Relaxed)
    }

    #[cold]
    pub(super) fn with_miniatures(&self, change: impl FnOnce(&mut Miniatures)) {
        if let Some((_, miniatures)) = &mut self.state().miniatures {
            change(miniatures);
        }
    }

    /// Stops sampling. The miniatures are freed by the next prediction, so a stripe may be locked.
    pub(super) fn stop(&self) {
        self.threshold.store(0, Relaxed);
    }
}
