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
    allocator::{MAPPED_MIN, reserve_resident},
    clock::UnixMillis,
    evict::policy::Policy,
    format::{
        collection::{Edit, Items, Packed, Step, Tag},
        frame::Kind,
        op::{Key, Op, Put},
        payload::op_kind,
    },
    index::{
        blob::Blob,
        observer::{Effect, Observed},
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
    /// The value changes as the op in this blob says (`format::collection`), and the key has this deadline.
    Edit(Blob, Option<UnixMillis>),
    /// The key has this deadline. Its value stays.
    Touch(Option<UnixMillis>),
    /// The key is absent.
    Remove {
        /// To make room: the policy may remember the key.
        evicted: bool,
    },
}

impl Change {
    /// The change of a put in the log.
    pub(crate) fn of_put(put: &Put<'_>) -> Change {
        match put.type_tag {
            0 => Change::Put(Blob::new(put), put.deadline),
            _ if matches!(Tag::of_put(put), Tag::Edit(_)) => Change::Edit(Blob::new(put), put.deadline),
            _ => Change::Put(Blob::of_put(put), put.deadline),
        }
    }

    /// Appends the op that the log stores for it. Returns the kind of a frame with this op alone.
    pub(crate) fn encode(&self, key: Key<'_>, out: &mut Vec<u8>) -> Kind {
        let (mut value, mut op) = (Vec::new(), self.op(key));
        if let (Change::Put(blob, _), Op::Put(put)) = (self, &mut op)
            && let Some(large) = blob.large()
        {
            let mut items = Vec::new();
            let count = large.pack(0, usize::MAX, &mut items);
            Packed::new(large.data_type(), count, Items(&items)).encode(&mut value);
            put.value = &value;
        }
        if let Op::Put(put) = &op
            && put.value.len() >= MAPPED_MIN
        {
            out.reserve(put.value.len() + MAPPED_MIN);
            reserve_resident(out, put.value.len());
        }
        op.encode(out);
        op_kind(&op)
    }

    /// The op that the log stores for this change. A put of a large collection needs [`encode`](Self::encode) instead.
    pub(crate) fn op<'a>(&'a self, key: Key<'a>) -> Op<'a> {
        match self {
            Change::Put(blob, deadline) | Change::Edit(blob, deadline) => Op::Put(blob.as_put(*deadline)),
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
        self.tell_observer(lookup, lsn, &change, true);
        self.tracked(|stripe| stripe.apply_one(lookup, lsn, change, keeps_tombstones))
    }

    /// Reports a change that is about to be applied. `is_live`: it is not replayed.
    #[inline]
    pub(super) fn tell_observer(&self, lookup: Lookup, lsn: Lsn, change: &Change, is_live: bool) {
        let Some(observer) = &self.observer else { return };
        let old = if let Lookup::Found(slot) = lookup { Some(&self.slab[slot]) } else { None };
        let (named, effect) = match change {
            Change::Put(blob, deadline) => {
                let is_new = !old.is_some_and(|old| old.is_live());
                (
                    Some(blob),
                    Effect::Put { is_new, is_string: blob.type_tag() == 0, expires: deadline.is_some() },
                )
            }
            Change::Edit(edit, _) => {
                let first = Step::all(Edit::of(edit.data_type(), edit.value()).steps).next();
                (Some(edit), Effect::Edit { removes: matches!(first, Some(Step::Remove(_))) })
            }
            Change::Touch(deadline) => (None, Effect::Touch { expires: deadline.is_some() }),
            Change::Remove { .. } => (None, Effect::Remove(self.removing)),
        };
        if let Some(key) = named.or(old.map(|old| old.blob())).map(Blob::key) {
            observer.0(Observed { key: Some(key), effect, lsn, is_own: is_live && self.serves(key) });
        }
    }

    fn tell_flush(&self, key: Option<Key<'_>>, lsn: Lsn) {
        self.observer
            .iter()
            .for_each(|observer| observer.0(Observed { key, effect: Effect::Flush, lsn, is_own: false }));
    }

    /// Applies one change. The caller wraps one or many such calls in [`tracked`](Stripe::tracked).
    pub(super) fn apply_one(
        &mut self,
        lookup: Lookup,
        lsn: Lsn,
        change: Change,
        keeps_tombstones: bool,
    ) -> Option<Blob> {
        let (slot, old) = match (change, lookup) {
            (Change::Put(blob, deadline), Lookup::Found(slot)) if self.slab[slot].is_live() => {
                let old = self.overwrite(slot, blob, lsn, deadline);
                self.hit(slot);
                (slot, Some(old))
            }
            (Change::Put(blob, deadline), lookup) => {
                let slot = match lookup {
                    Lookup::Found(tombstone) => self.revive(tombstone, blob, lsn, deadline),
                    Lookup::Missing { hash } => self.add(hash, blob, lsn, deadline),
                };
                self.note_use(slot);
                match self.may_evict(slot) {
                    true => self.policy.on_insert(&mut self.slab, slot),
                    false => self.protect(slot, true),
                }
                (slot, None)
            }
            (Change::Edit(edit, deadline), Lookup::Found(slot)) => {
                self.edit(slot, &edit, lsn, deadline);
                self.hit(slot);
                (slot, None)
            }
            (Change::Touch(deadline), Lookup::Found(slot)) => {
                self.redate(slot, deadline, lsn);
                (slot, None)
            }
            (Change::Remove { evicted }, Lookup::Found(slot)) => {
                self.tell_removal(slot);
                return Some(match keeps_tombstones {
                    true => self.remove_with_tombstone(slot, lsn, evicted),
                    false => self.remove(slot, evicted),
                });
            }
            (Change::Edit(..) | Change::Touch(_) | Change::Remove { .. }, Lookup::Missing { .. }) => {
                unreachable!("only a key that is here is edited, touched or removed")
            }
        };
        if !self.watchers.is_empty() {
            self.watchers.written(self.slab[slot].hash, self.slab[slot].blob());
        }
        old
    }

    fn tell_removal(&self, slot: Slot) {
        if !self.watchers.is_empty() {
            self.watchers.removed(self.slab[slot].hash, self.slab[slot].blob().key());
        }
    }

    /// Applies a flush: removes the entries of the namespace (of all, if `None`) that are older than
    /// `before`, its LSN. Returns how many were live.
    ///
    /// Removes tombstones too: [`flushed_at`](Self::flushed_at) is newer and replaces them.
    pub(crate) fn flush(&mut self, namespace: Option<u16>, before: Lsn) -> usize {
        self.remove_older(namespace, before, |blob| {
            namespace.is_none_or(|namespace| blob.key().namespace == namespace)
        })
    }

    /// Removes the chosen entries that are older than `before`. All are in `namespace`, if it is given.
    pub(super) fn remove_older(
        &mut self,
        namespace: Option<u16>,
        before: Lsn,
        is_chosen: impl Fn(&Blob) -> bool,
    ) -> usize {
        self.flushed_at = self.flushed_at.max(before);
        let live = self.len();
        self.tracked(|stripe| {
            let mut slot = stripe.skip_to(namespace, 0);
            while (slot as usize) < stripe.slab.end() {
                let entry = &stripe.slab[slot];
                if !entry.is_free() && entry.lsn < before && is_chosen(entry.blob()) {
                    stripe.tell_flush(Some(entry.blob().key()), before);
                    stripe.tell_removal(slot);
                    stripe.remove(slot, false);
                }
                slot = stripe.skip_to(namespace, slot + 1);
            }
        });
        live - self.len()
    }

    /// As [`flush_all`](Self::flush_all), for a stripe that has had no entry since the last one.
    pub(crate) fn flush_unused(&mut self, lsn: Lsn) {
        self.tell_flush(None, lsn);
        self.flushed_at = self.flushed_at.max(lsn);
    }

    /// Applies a flush of all namespaces that is newer than every entry, in constant time: replaces the
    /// content with `empty`. Returns the old content, to be dropped outside the lock.
    pub(crate) fn flush_all(&mut self, empty: Stripe, lsn: Lsn) -> Stripe {
        assert!(empty.len() == 0, "the stripe that takes over is empty");
        self.tracked(|stripe| {
            let mut ended = std::mem::replace(stripe, empty);
            ended.watchers.flushed();
            ended.set_protected_unspillable(0);
            ended.tell_flush(None, lsn);
            stripe.observer = ended.observer.take();
            stripe.watchers = std::mem::take(&mut ended.watchers);
            (stripe.scope, stripe.spares_collections) = (ended.scope, ended.spares_collections);
            stripe.never_evict.clone_from(&ended.never_evict);
            stripe.mismatch = ended.mismatch;
            stripe.pins = std::mem::take(&mut ended.pins);
            stripe.flushed_at = ended.flushed_at.max(lsn);
            stripe.is_loading = ended.is_loading;
            stripe.share.clone_from(&ended.share);
            ended
        })
    }
}
