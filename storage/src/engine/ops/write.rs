//! Writes to one key: resolve, append, apply, under one lock of the stripe.
//!
//! Size checks, compression (`prepare`) and room in the log come before the lock. Once a frame is appended
//! nothing can fail, so the log and the index never disagree.

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        maintenance::eviction::{LARGE_NEED, ROOM_ATTEMPTS, outrun},
        ops::{
            ack::{AckBarrier, Commit, elsewhere},
            apply::OP_OVERHEAD_MAX,
            resolve::{self, Current, Decision, LiveEntry, Times},
        },
        value::{Condition, DeleteOutcome, Expiry, Incr, IncrOutcome, PutOutcome, TouchOutcome, Write},
    },
    error::{Error, ErrorKind, Result},
    format::{
        frame::{self, Kind},
        op::Key,
        payload::{Reason, encode_flush},
    },
    index::{
        apply::Change,
        blob::{Blob, stub::COUNTER_LEN_MAX},
        budget::Need,
        stripe::{Stripe, charge_of},
    },
    limits::CONTENT_TYPE_LEN_MAX,
    lsn::Lsn,
    settings::{Level, Settings},
    wal::staging::{Body, Permit, Urgency},
};

/// The longest frame of a write with this many bytes of key, content type and value.
pub(crate) fn frame_len_max(bytes: u64) -> u64 {
    frame::disk_len(bytes as usize + OP_OVERHEAD_MAX) as u64
}

impl Engine {
    /// Writes a key. Never blocks; the commit resolves when the level is reached.
    ///
    /// # Errors
    /// `EmptyKey`, `KeyTooLong`, `ValueTooLong`; `Invalid` for a content type or a level; `Overloaded`: wait for
    /// [`ready`](Self::ready) and retry, which the first large values in a new directory also need; `DiskFull`,
    /// `CacheFull`, `TooLarge`; `NotPrimary`; `Elsewhere`; `Halted`; `Closed`. Nothing was written then.
    pub fn put<'k>(&self, key: impl Into<Key<'k>>, write: Write<'_>) -> Result<Commit<PutOutcome>> {
        self.core.put(key.into(), write)
    }

    /// As [`put`](Self::put) followed by [`Commit::defer`], and cheaper.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn put_deferred(
        &self,
        key: Key<'_>,
        write: &Write<'_>,
        barrier: &mut AckBarrier,
    ) -> Result<PutOutcome> {
        let blob = self.core.prepare(key, write)?;
        self.core.put_blob(&blob, write.expiry, write.condition, write.level, |_, outcome, lsn, level| {
            barrier.and(AckBarrier::new(lsn, level));
            outcome
        })
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// As [`put`](Self::put). On a full disk deletes still work for a while after writes are refused.
    pub fn delete<'k>(
        &self,
        key: impl Into<Key<'k>>,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Commit<DeleteOutcome>> {
        self.core.delete(key.into(), condition, level)
    }

    /// Changes the deadline of a key. Its value stays, its version grows.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn touch<'k>(
        &self,
        key: impl Into<Key<'k>>,
        expiry: Expiry,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Commit<TouchOutcome>> {
        self.core.touch(key.into(), expiry, condition, level)
    }

    /// Adds to a counter: a value that is a decimal integer. The log stores the result.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn incr<'k>(&self, key: impl Into<Key<'k>>, by: i64, options: Incr) -> Result<Commit<IncrOutcome>> {
        self.core.incr(key.into(), by, options)
    }

    /// Deletes all keys of a namespace, or all keys, with one frame.
    ///
    /// # Errors
    /// As [`put`](Self::put); `Invalid` while keys move to or from another data set.
    pub fn flush(&self, namespace: Option<u16>, level: Option<Level>) -> Result<Commit<()>> {
        self.core.flush(namespace, level)
    }
}

impl Core {
    fn put(&self, key: Key<'_>, write: Write<'_>) -> Result<Commit<PutOutcome>> {
        let blob = self.prepare(key, &write)?;
        self.put_blob(&blob, write.expiry, write.condition, write.level, Core::commit)
    }

    pub(crate) fn put_blob<R>(
        &self,
        blob: &Blob,
        expiry: Expiry,
        condition: Condition<'_>,
        level: Option<Level>,
        answer: impl FnOnce(&Core, PutOutcome, Lsn, Level) -> R,
    ) -> Result<R> {
        let bytes = blob.key().bytes.len() + blob.content_type().len() + blob.value().len();
        self.write(blob.key(), bytes, Urgency::Write, level, answer, |current, now| {
            resolve::put(current, blob, expiry, condition, self.times(now))
        })
    }

    fn incr(&self, key: Key<'_>, by: i64, options: Incr) -> Result<Commit<IncrOutcome>> {
        self.check_key(key)?;
        let bytes = key.bytes.len() + CONTENT_TYPE_LEN_MAX + COUNTER_LEN_MAX;
        self.write(key, bytes, Urgency::Write, options.level, Core::commit, |current, now| {
            resolve::incr(key, current, by, options, self.times(now))
        })
    }

    fn delete(
        &self,
        key: Key<'_>,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Commit<DeleteOutcome>> {
        self.check_key(key)?;
        if matches!(condition, Condition::Always) {
            self.sample_delete(key);
        }
        self.write(key, key.bytes.len(), Urgency::Delete, level, Core::commit, |current, _| {
            resolve::delete(current, condition)
        })
    }

    fn touch(
        &self,
        key: Key<'_>,
        expiry: Expiry,
        condition: Condition<'_>,
        level: Option<Level>,
    ) -> Result<Commit<TouchOutcome>> {
        self.check_key(key)?;
        self.write(key, key.bytes.len(), Urgency::Write, level, Core::commit, |current, now| {
            resolve::touch(current, expiry, condition, self.times(now))
        })
    }

    /// Writes to one key: resolve, append and apply under one lock of the stripe.
    /// `bytes` is the maximum length of key, content type and value together. `answer` gets the outcome, and the
    /// frame and the level that it depends on.
    fn write<T, R>(
        &self,
        key: Key<'_>,
        bytes: usize,
        urgency: Urgency,
        level: Option<Level>,
        answer: impl FnOnce(&Core, T, Lsn, Level) -> R,
        resolve: impl Fn(Option<&LiveEntry>, UnixMillis) -> Decision<T>,
    ) -> Result<R> {
        let level = self.level(level)?;
        let hash = self.index.hash(key);
        let own = self.index.stripe_of(hash);
        let frame_max = frame_len_max(bytes as u64);
        for _ in 0..ROOM_ATTEMPTS {
            self.check_open()?;
            self.check_peers_for(bytes, urgency)?;
            let now = self.timeline.now();
            let mut permit = self.wal.admit(frame_max, self.removal_allowance(), urgency)?.at_level(level);
            // Dropped after the lock is released: freeing a large value takes long.
            let mut freed = Vec::new();
            let mut stripe = self.index.lock(own);
            import_refusal(&stripe)?;
            stripe.reap(self.committed());
            let current = self.current(&mut stripe, &mut permit, hash, key, now, &mut freed);
            if current.rests_on() == Lsn::ELSEWHERE {
                return Err(elsewhere());
            }
            let (change, outcome) = match resolve(current.live(), now) {
                Decision::Write(change, outcome) => (change, outcome),
                Decision::Keep(outcome) => return Ok(answer(self, outcome, current.rests_on(), level)),
            };
            let mut lookup = current.lookup();
            if let Change::Put(blob, deadline) = &change {
                let need = self.need_of(&stripe, blob, *deadline, current.live());
                self.check_resident(need)?;
                if self.index.budget().lacks(need) {
                    // Checks its whole size, because the entry that it replaces may be evicted for it.
                    self.check_fits(self.need_of(&stripe, blob, *deadline, None))?;
                    let may_be_hopeless = need.bytes >= LARGE_NEED;
                    if may_be_hopeless
                        || !self.can_evict(&permit, frame_max)
                        || !self.evict_here(&mut stripe, &mut permit, need, now, &mut freed)
                    {
                        drop(stripe);
                        drop(permit);
                        self.evict_elsewhere(own, need)?;
                        continue;
                    }
                    lookup = stripe.look_up(hash, key);
                }
            }
            let lsn = self.append(&mut permit, key, &change, now);
            let old = self.apply(&mut stripe, lookup, lsn, change);
            drop(stripe);
            drop(permit);
            drop(old);
            return Ok(answer(self, outcome, lsn, level));
        }
        Err(outrun())
    }

    /// How much a put adds to the cache.
    #[inline]
    fn need_of(
        &self,
        stripe: &Stripe,
        blob: &Blob,
        deadline: Option<UnixMillis>,
        replaced: Option<&LiveEntry>,
    ) -> Need {
        let (bytes, residency) =
            (charge_of(blob, deadline.is_some()), self.index.budget().residency_of(blob));
        match replaced {
            Some(live) => Need {
                bytes: bytes.saturating_sub(stripe.charge(live.slot)),
                items: 0,
                residency: residency - stripe.residency(live.slot),
            },
            None => Need { bytes, items: 1, residency },
        }
    }

    pub(crate) fn times(&self, now: UnixMillis) -> Times {
        let Settings { default_ttl, max_age, .. } = self.settings;
        Times { now, default_ttl, max_age }
    }

    fn flush(&self, namespace: Option<u16>, level: Option<Level>) -> Result<Commit<()>> {
        self.check_open()?;
        let level = self.level(level)?;
        let mut payload = Vec::new();
        encode_flush(namespace, &mut payload);
        let body = Body::copied(&payload);
        let mut permit = self.wal.admit(body.frame_len(), 0, Urgency::Delete)?.at_level(level);
        // Locks all stripes, so that no write comes between the frame and its effect.
        let mut stripes = self.index.lock_all();
        import_refusal(&stripes[0])?;
        flush_refusal(&stripes[0])?;
        let lsn = self.wal.append(&mut permit, Kind::Flush, body, self.timeline.now());
        let ended: Vec<_> = stripes
            .drain(..)
            .filter_map(|mut stripe| self.apply_flush(&mut stripe, namespace, lsn))
            .collect();
        drop(permit);
        // Freeing millions of values takes long. No lock is held, but this caller waits.
        drop(ended);
        Ok(self.commit((), lsn, level))
    }

    /// Applies a flush to a stripe. Returns its old content, if all of it has ended, to be dropped outside the lock.
    pub(crate) fn apply_flush(
        &self,
        stripe: &mut Stripe,
        namespace: Option<u16>,
        lsn: Lsn,
    ) -> Option<Stripe> {
        self.predictor.stop();
        if namespace.is_some() {
            stripe.flush(namespace, lsn);
            return None;
        }
        if stripe.slots() == 0 {
            stripe.flush_unused(lsn);
            return None;
        }
        Some(stripe.flush_all(self.index.empty_stripe(stripe.eviction()), lsn))
    }

    /// The current state of a key for a write. An expired entry is removed first, by a frame of its own,
    /// so that replay reaches the same outcome without a clock. Its value goes to `freed`.
    #[inline(always)]
    pub(crate) fn current(
        &self,
        stripe: &mut Stripe,
        permit: &mut Permit<'_>,
        hash: u64,
        key: Key<'_>,
        now: UnixMillis,
        freed: &mut Vec<Blob>,
    ) -> Current {
        match Current::of(stripe, hash, key, now) {
            Current::Expired { slot, .. } => {
                let (lsn, mut removed) = self.remove(stripe, permit, Reason::Expired, &[slot], now);
                freed.append(&mut removed);
                Current::Absent { lookup: stripe.look_up(hash, key), lsn }
            }
            current => current,
        }
    }
}

/// Refuses a write of a client during an import.
#[inline]
pub(crate) fn import_refusal(stripe: &Stripe) -> Result<()> {
    if stripe.is_importing() {
        return Err(Error::new(
            ErrorKind::Importing,
            "an import follows another server, or writes are stopped to go back to it",
        ));
    }
    Ok(())
}

/// Refuses a flush while keys move.
pub(crate) fn flush_refusal(stripe: &Stripe) -> Result<()> {
    if stripe.share.as_ref().is_some_and(|share| share.is_changing()) {
        let what = "keys are moving between replica sets, so they cannot be flushed: retry when `cluster status` shows no move";
        return Err(Error::invalid(what));
    }
    Ok(())
}
