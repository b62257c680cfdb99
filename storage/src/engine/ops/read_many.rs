//! Reads several keys at one moment, without the bookkeeping of a transaction.

use crate::{
    engine::{
        core::Engine,
        ops::{ack::AckBarrier, resolve::Current},
        value::Entry,
    },
    format::op::Key,
};

impl Engine {
    /// The entries of these keys at one moment, in their order. `counts`: as accesses. Adds to `barrier` what an answer must wait for.
    ///
    /// The stripes of all keys are locked meanwhile, so a transaction that has used a key must not call this.
    pub fn get_many(&self, keys: &[Key<'_>], counts: bool, barrier: &mut AckBarrier) -> Vec<Option<Entry>> {
        let (core, index) = (&self.core, &self.core.index);
        let mut locked = index.lock_keys(keys);
        let now = core.timeline.now();
        barrier.and(AckBarrier::of_read());
        let read = |(at, key): (usize, &Key<'_>)| {
            let (stripe, hash) = locked.fetch(at);
            let current = core.read_locked(stripe, hash, *key, now, counts);
            if counts {
                core.count_read(*key, matches!(current, Current::Live(_)));
            }
            barrier.and(core.read_barrier(current.rests_on()));
            current.into_entry()
        };
        keys.iter().enumerate().map(read).collect()
    }
}
