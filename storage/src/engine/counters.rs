//! The counters of an engine.

use crate::{
    compress::Tally,
    format::payload::Limit,
    settings::Eviction,
    sync::{AtomicU64, Ordering},
};

/// Counts since the engine was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    pub evictions: Evictions,
    /// Frames of evictions that came from a primary.
    pub followed_evictions: AtomicU64,
    pub expired: AtomicU64,
    pub checkpoints: AtomicU64,
    pub compression: Tally,
}

/// Number of policies, including the custom one.
const POLICIES: usize = Eviction::ALL.len() + 1;
const _: () = assert!(Eviction::Custom as usize + 1 == POLICIES, "each policy has a row");

/// Evicted entries by the policy that chose them, and by limit.
#[derive(Debug, Default)]
pub(crate) struct Evictions([[AtomicU64; Limit::ALL.len()]; POLICIES]);

impl Evictions {
    pub(crate) fn add(&self, policy: Eviction, limit: Limit, count: u64) {
        self.0[policy as usize][limit as usize].fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn of(&self, policy: Eviction, limit: Limit) -> u64 {
        self.0[policy as usize][limit as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().flatten().map(|counter| counter.load(Ordering::Relaxed)).sum()
    }
}
