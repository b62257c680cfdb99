//! When each entry of a stripe was last used. This costs 4 bytes per slot, so policies that count uses do not track it.

use crate::{index::slab::Slot, settings::Eviction};

#[derive(Debug)]
pub(super) struct IdleTimes {
    /// When the measurement began, in seconds.
    since: u32,
    used_at: Vec<u32>,
}

impl IdleTimes {
    pub(super) fn of(eviction: Eviction, now: u32) -> Option<IdleTimes> {
        (!matches!(eviction, Eviction::S3Fifo | Eviction::Lfu))
            .then_some(IdleTimes { since: now, used_at: Vec::new() })
    }

    pub(super) fn note_use(&mut self, slot: Slot, now: u32) {
        if now > self.since {
            if slot as usize >= self.used_at.len() {
                self.used_at.resize(slot as usize + 1, self.since);
            }
            self.used_at[slot as usize] = now;
        }
    }

    pub(super) fn seconds(&self, slot: Slot, now: u32) -> u32 {
        now.saturating_sub(*self.used_at.get(slot as usize).unwrap_or(&self.since))
    }
}
