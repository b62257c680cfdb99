//! Steps 2 and 3 of every write: append a frame, then apply it to the index.
//!
//! Both happen while the stripe's lock is held. So the log has the same order as each key, and a reader
//! never sees a change whose frame has no LSN. After a crash the frame is there and replay applies it
//! again, or it is not there and nothing happened.
//!
//! Nothing here can fail or wait: room in the log and in the cache was reserved before.
//!
//! Not here: what a request means (`resolve`), and how an entry changes (`index::apply`).

use crate::{
    clock::UnixMillis,
    engine::{
        core::Core,
        value::{Value, version_of},
    },
    format::{
        frame::Kind,
        op::{Key, Op},
        payload::{Reason, encode_remove, op_kind},
    },
    index::{
        apply::Change,
        blob::Blob,
        slab::Slot,
        stripe::{Lookup, Stripe},
    },
    lsn::Lsn,
    settings::Fsync,
    sync::Ordering,
    wal::staging::{Body, Permit},
};

/// Bytes of a removal for each key, without the key itself: namespace, length, version.
pub(crate) const REMOVAL_KEY_OVERHEAD: usize = 16;
/// An op's bytes besides key, content type and value.
pub(crate) const OP_OVERHEAD_MAX: usize = 64;

impl Core {
    /// Appends the frame of a change to one key.
    pub(crate) fn append(
        &self,
        permit: &mut Permit<'_>,
        key: Key<'_>,
        change: &Change,
        now: UnixMillis,
    ) -> Lsn {
        if let Some(lsn) = self.wal.discard() {
            return lsn;
        }
        let op = change.op(key);
        let mut payload = Vec::with_capacity(OP_OVERHEAD_MAX + key.bytes.len());
        let body = match (op, change) {
            (Op::Put(put), Change::Put(blob, _)) => {
                put.encode_head(&mut payload);
                Body::with_value(&payload, put.value, || Box::new(Value::shared(blob.clone())))
            }
            (op, _) => {
                op.encode(&mut payload);
                Body::copied(&payload)
            }
        };
        self.wal.append(permit, op_kind(&op), body, now)
    }

    /// Applies a change to the key that was looked up. Returns the old value, to be dropped outside the lock.
    pub(crate) fn apply(
        &self,
        stripe: &mut Stripe,
        lookup: Lookup,
        lsn: Lsn,
        change: Change,
    ) -> Option<Blob> {
        // In the other modes no read waits for the disk.
        let keeps_tombstones = self.settings.fsync == Fsync::Always;
        let apply = |stripe: &mut Stripe, change| stripe.apply(lookup, lsn, change, keeps_tombstones);
        if self.samples_change(stripe, lookup) {
            self.apply_sampled(stripe, lookup, change, apply)
        } else {
            apply(stripe, change)
        }
    }

    /// Removes entries that have expired or are evicted, by one frame, and notifies the listener. Copies of entries that another
    /// data set serves get a frame of their own, which no client sees. Returns the last LSN and the removed values. Large ones are
    /// better dropped after the lock is released.
    ///
    /// Without the frame the entries would come back after a restart, perhaps with values that their owner has replaced elsewhere.
    pub(crate) fn remove(
        &self,
        stripe: &mut Stripe,
        permit: &mut Permit<'_>,
        reason: Reason,
        slots: &[Slot],
        now: UnixMillis,
    ) -> (Lsn, Vec<Blob>) {
        let is_served = |slot: &Slot| stripe.serves(stripe.view(*slot).blob.key());
        // The usual case needs no lists, which would be allocated under the lock.
        if slots.iter().all(is_served) {
            return self.remove_alike(stripe, permit, reason, slots, now);
        }
        let (served, copies): (Vec<Slot>, Vec<Slot>) = slots.iter().partition(|&slot| is_served(slot));
        let (mut last, mut values) = (Lsn::ZERO, Vec::new());
        for (reason, slots) in [(reason, served), (Reason::Elsewhere, copies)] {
            if !slots.is_empty() {
                let (lsn, removed) = self.remove_alike(stripe, permit, reason, &slots, now);
                last = lsn;
                values.extend(removed);
            }
        }
        (last, values)
    }

    fn remove_alike(
        &self,
        stripe: &mut Stripe,
        permit: &mut Permit<'_>,
        reason: Reason,
        slots: &[Slot],
        now: UnixMillis,
    ) -> (Lsn, Vec<Blob>) {
        let views = || slots.iter().map(|&slot| stripe.view(slot));
        let mut payload = Vec::new();
        encode_remove(
            reason,
            views().map(|view| (view.blob.key(), version_of(view.blob, view.lsn))),
            &mut payload,
        );
        let lsn = self.wal.append(permit, Kind::Remove, Body::copied(&payload), now);
        if reason != Reason::Elsewhere {
            self.removals.tell(reason, views().map(|view| view.blob.key()));
        }
        let evicted = reason != Reason::Expired;
        // Evictions are counted by the caller, who knows which limit they are for.
        if !evicted {
            self.counters.expired.fetch_add(slots.len() as u64, Ordering::Relaxed);
        }
        stripe.removing = Some(reason);
        let remove = |&slot| self.apply(stripe, Lookup::Found(slot), lsn, Change::Remove { evicted });
        let values = slots.iter().filter_map(remove).collect();
        stripe.removing = None;
        (lsn, values)
    }
}
