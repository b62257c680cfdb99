//! Applying frames: every logged change of a key passes through here.
//!
//! A [`Change`] is resolved: it contains the new state of a key. Applying it decides nothing, reads no
//! clock and cannot fail. Live writes, expiry and eviction append a frame and then apply it here, under
//! the same lock of the stripe. A start applies the frames that it reads, many under one lock
//! ([`replay`](Stripe::replay)).
//!
//! The LSN of an entry never goes back. Replay skips a change that is not newer than its entry, so a key
//! occurs at most once in a frame.
//!
//! Not here: what a request means (`engine::ops::resolve`), and which frames a snapshot already holds
//! (`index::rebuild`).

use crate::{
    clock::UnixMillis,
    evict::policy::Policy,
    format::op::{Key, Op},
    index::{
        blob::Blob,
        slab::Slot,
        stripe::{Lookup, Stripe},
    },
    lsn::Lsn,
};

/// What a frame does to one key: the form in memory of an [`Op`].
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The key has this value and this deadline.
    Put(Blob, Option<UnixMillis>),
    /// The key has this deadline. Its value stays.
    Touch(Option<UnixMillis>),
    /// The key is absent.
    Remove {
        /// To make room: the policy may remember the key.
        evicted: bool,
    },
}

impl Change {
    /// The op that the log stores for it.
    pub(crate) fn op<'a>(&'a self, key: Key<'a>) -> Op<'a> {
        match self {
            Change::Put(blob, deadline) => Op::Put(blob.as_put(*deadline)),
            Change::Touch(deadline) => Op::Touch { key, deadline: *deadline },
            Change::Remove { .. } => Op::Delete(key),
        }
    }
}

impl Stripe {
    /// Applies the change that frame `lsn` makes to the key that was looked up. Returns the value
    /// that it replaces, to be dropped outside the lock.
    ///
    /// With `keeps_tombstones` a removed key stays as a tombstone until `lsn` is durable, because a
    /// reader who finds it absent has to wait for that.
    pub(crate) fn apply(
        &mut self,
        lookup: Lookup,
        lsn: Lsn,
        change: Change,
        keeps_tombstones: bool,
    ) -> Option<Blob> {
        self.tracked(|stripe| stripe.apply_one(lookup, lsn, change, keeps_tombstones))
    }

    /// The same within [`tracked`](Stripe::tracked), for many changes.
    pub(super) fn apply_one(
        &mut self,
        lookup: Lookup,
        lsn: Lsn,
        change: Change,
        keeps_tombstones: bool,
    ) -> Option<Blob> {
        match (change, lookup) {
            (Change::Put(blob, deadline), Lookup::Found(slot)) if self.slab[slot].is_live() => {
                let old = self.overwrite(slot, blob, lsn, deadline);
                self.hit(slot);
                Some(old)
            }
            (Change::Put(blob, deadline), lookup) => {
                let slot = match lookup {
                    Lookup::Found(tombstone) => self.revive(tombstone, blob, lsn, deadline),
                    Lookup::Missing { hash } => self.add(hash, blob, lsn, deadline),
                };
                self.policy.on_insert(&mut self.slab, slot);
                None
            }
            (Change::Touch(deadline), Lookup::Found(slot)) => {
                self.redate(slot, deadline, lsn);
                None
            }
            (Change::Remove { evicted }, Lookup::Found(slot)) if keeps_tombstones => {
                Some(self.remove_with_tombstone(slot, lsn, evicted))
            }
            (Change::Remove { evicted }, Lookup::Found(slot)) => Some(self.remove(slot, evicted)),
            (Change::Touch(_) | Change::Remove { .. }, Lookup::Missing { .. }) => {
                unreachable!("only a key that is here is touched or removed")
            }
        }
    }

    /// Applies a flush: removes the entries of the namespace (of all, if `None`) that are older than
    /// `before`, its LSN. Returns how many were live.
    ///
    /// Removes tombstones too: [`flushed_at`](Self::flushed_at) is newer and replaces them.
    pub(crate) fn flush(&mut self, namespace: Option<u16>, before: Lsn) -> usize {
        self.flushed_at = self.flushed_at.max(before);
        let live = self.len();
        self.tracked(|stripe| {
            for slot in 0..stripe.slab.end() as Slot {
                let entry = &stripe.slab[slot];
                let ends = !entry.is_free()
                    && entry.lsn < before
                    && namespace.is_none_or(|namespace| entry.blob().key().namespace == namespace);
                if ends {
                    stripe.remove(slot, false);
                }
            }
        });
        live - self.len()
    }

    /// Applies a flush of all namespaces that is newer than every entry, in constant time: replaces the
    /// content with `empty`. Returns the old content, to be dropped outside the lock.
    pub(crate) fn flush_all(&mut self, empty: Stripe, lsn: Lsn) -> Stripe {
        assert!(empty.len() == 0, "the stripe that takes over is empty");
        self.tracked(|stripe| {
            let ended = std::mem::replace(stripe, empty);
            stripe.flushed_at = ended.flushed_at.max(lsn);
            stripe.is_loading = ended.is_loading;
            stripe.share.clone_from(&ended.share);
            ended
        })
    }
}
