//! Batches: several keys, in any stripes, all or nothing.
//!
//! All affected stripes are locked in ascending order. Each step is resolved against the result of
//! the steps before it; if one is refused, nothing changes. The batch becomes one frame with one op
//! per key, so after a crash it is there completely or not at all.

use std::collections::HashMap;

use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        maintenance::eviction::{ROOM_ATTEMPTS, outrun},
        ops::{
            ack::{Commit, elsewhere},
            apply::OP_OVERHEAD_MAX,
            resolve::{self, Current, Decision, LiveEntry, Times},
        },
        value::{
            Action, ActionOutcome, BatchOp, BatchOutcome, Condition, DeleteOutcome, IncrOutcome, PutOutcome,
            TouchOutcome,
        },
    },
    error::{Error, Result},
    format::{
        frame::{self, Kind},
        op::{Key, Op},
        payload::encode_txn,
    },
    index::{
        apply::Change,
        blob::Blob,
        budget::{Budget, Need},
        stripe::{Stripe, charge_of},
    },
    limits::CONTENT_TYPE_LEN_MAX,
    lsn::Lsn,
    settings::Level,
    sync::MutexGuard,
    wal::staging::{Body, Urgency},
};

/// The most steps of one batch.
const STEPS_MAX: usize = 10_000;

impl Engine {
    /// Applies all steps or none, in one frame. A key may occur several times; later steps see what
    /// earlier ones did.
    ///
    /// # Errors
    /// As [`put`](Self::put); also `Invalid` for no step, more than 10,000 steps, or more bytes than
    /// four times the longest value. Then nothing was written.
    pub fn batch(&self, ops: &[BatchOp<'_>], level: Option<Level>) -> Result<Commit<BatchOutcome>> {
        self.core.batch(ops, level)
    }
}

/// The keys of a batch, each with its state before the batch and its change by the steps so far.
struct Overlay<'a> {
    keys: Vec<KeyState<'a>>,
    by_key: HashMap<Key<'a>, usize>,
}

struct KeyState<'a> {
    key: Key<'a>,
    stripe: usize,
    before: Current,
    change: Option<Change>,
}

/// A batch that only deletes is accepted on a full disk too, like a single delete.
fn urgency_of(ops: &[BatchOp<'_>]) -> Urgency {
    let only_deletes = ops.iter().all(|op| matches!(op.action, Action::Delete(_) | Action::Check(_)));
    if only_deletes { Urgency::Delete } else { Urgency::Write }
}

impl Core {
    fn batch(&self, ops: &[BatchOp<'_>], level: Option<Level>) -> Result<Commit<BatchOutcome>> {
        let (raw_bytes, extra) = self.check_batch(ops)?;
        let blobs = self.prepare_all(ops)?;
        let bytes = raw_bytes - saved_by(ops, &blobs);
        let level = self.level(level)?;
        // Makes room for the worst case before any key is looked up, because that may evict keys of
        // this batch.
        let need = need_max(self.index.budget(), ops, &blobs);
        self.check_resident(need)?;
        self.check_peers_for(bytes, urgency_of(ops))?;
        // A batch that adds nothing is accepted above the limit too: deletes make room.
        let is_full = || need != Need::default() && self.index.budget().lacks(need);
        let frame_max = frame::disk_len(bytes) as u64;
        let own = self.index.stripe_of(self.index.hash(ops[0].key));
        for _ in 0..ROOM_ATTEMPTS {
            self.check_open()?;
            if is_full() {
                self.evict_elsewhere(own, need)?;
            }
            let now = self.timeline.now();
            let mut permit = self.wal.admit(frame_max, extra, urgency_of(ops))?.at_level(level);
            // Dropped after the locks are released.
            let mut freed = Vec::new();
            let mut locked = Locked::new(self, ops.iter().map(|op| op.key));
            if is_full() {
                continue;
            }
            super::write::import_refusal(locked.stripe(own))?;
            let mut overlay = Overlay { keys: Vec::new(), by_key: HashMap::new() };
            for op in ops {
                overlay.add(op.key, self, |hash, stripe| {
                    self.current(locked.stripe(stripe), &mut permit, hash, op.key, now, &mut freed)
                });
            }
            if overlay.rests_on() == Lsn::ELSEWHERE {
                return Err(elsewhere());
            }
            let outcome = resolve_all(ops, &blobs, &mut overlay, self.times(now));
            let mut lsn = overlay.rests_on();
            if let BatchOutcome::Applied(_) = outcome
                && overlay.keys.iter().any(|k| k.change.is_some())
            {
                let mut payload = Vec::with_capacity(bytes);
                encode_txn(&overlay.ops(), &mut payload);
                lsn = self.wal.append(&mut permit, Kind::Txn, Body::copied(&payload), now);
                for KeyState { stripe, before, change, .. } in overlay.keys {
                    if let Some(change) = change {
                        freed.extend(self.apply(locked.stripe(stripe), before.lookup(), lsn, change));
                    }
                }
            }
            drop(locked);
            drop(permit);
            return Ok(self.commit(outcome, lsn, level));
        }
        Err(outrun())
    }

    /// The blob of each step that puts a value.
    fn prepare_all(&self, ops: &[BatchOp<'_>]) -> Result<Vec<Option<Blob>>> {
        let blob = |op: &BatchOp<'_>| match &op.action {
            Action::Put(write) => self.prepare(op.key, write).map(Some),
            Action::Delete(Condition::Always) => {
                self.sample_delete(op.key);
                Ok(None)
            }
            Action::Incr(..) | Action::Delete(_) | Action::Touch(..) | Action::Check(_) => Ok(None),
        };
        ops.iter().map(blob).collect()
    }

    /// Checks every step. Returns the maximum length of the payload if nothing is compressed, and of
    /// the removals of expired entries beside it.
    fn check_batch(&self, ops: &[BatchOp<'_>]) -> Result<(usize, u64)> {
        if ops.is_empty() || ops.len() > STEPS_MAX {
            return Err(Error::invalid(format!("a batch has 1 to {STEPS_MAX} steps, got={}", ops.len())));
        }
        let (mut bytes, mut extra) = (OP_OVERHEAD_MAX, 0);
        for op in ops {
            self.check_key(op.key)?;
            if let Action::Put(write) = &op.action {
                self.check_write(op.key, write)?;
                bytes += write.value.len();
            }
            bytes += op.key.bytes.len() + CONTENT_TYPE_LEN_MAX + OP_OVERHEAD_MAX;
            extra += frame::disk_len(op.key.bytes.len() + OP_OVERHEAD_MAX) as u64;
        }
        let max = (self.settings.max_value_bytes.max(1 << 20) * 4).max(self.max_transaction_bytes());
        if bytes > max {
            return Err(Error::invalid(format!("the batch is too long, bytes={bytes} max={max}")));
        }
        let extra_max = self.settings.segment_bytes / 4;
        if extra > extra_max {
            return Err(Error::invalid(format!(
                "the keys of the batch are too long, bytes={extra} max={extra_max}"
            )));
        }
        Ok((bytes, extra))
    }
}

/// The stripes of a batch, locked in ascending order.
pub(crate) struct Locked<'a> {
    guards: Vec<(usize, MutexGuard<'a, Stripe>)>,
}

impl<'a> Locked<'a> {
    pub(crate) fn new<'k>(core: &'a Core, keys: impl Iterator<Item = Key<'k>>) -> Locked<'a> {
        let mut numbers: Vec<usize> = keys.map(|key| core.index.stripe_of(core.index.hash(key))).collect();
        numbers.sort_unstable();
        numbers.dedup();
        let lock = |number| {
            let mut stripe = core.index.lock(number);
            stripe.reap(core.committed());
            (number, stripe)
        };
        Locked { guards: numbers.into_iter().map(lock).collect() }
    }

    pub(crate) fn stripe(&mut self, number: usize) -> &mut Stripe {
        let at = self.guards.binary_search_by_key(&number, |(number, _)| *number).expect("locked before");
        &mut self.guards[at].1
    }
}

impl<'a> Overlay<'a> {
    fn add(&mut self, key: Key<'a>, core: &Core, look_up: impl FnOnce(u64, usize) -> Current) {
        let keys = &mut self.keys;
        self.by_key.entry(key).or_insert_with(|| {
            let hash = core.index.hash(key);
            let stripe = core.index.stripe_of(hash);
            keys.push(KeyState { key, stripe, before: look_up(hash, stripe), change: None });
            keys.len() - 1
        });
    }

    /// The frame that the outcome depends on if nothing is written.
    fn rests_on(&self) -> Lsn {
        self.keys.iter().map(|k| k.before.rests_on()).max().unwrap_or_default()
    }

    /// One op per key that changes, in the order of first mention.
    fn ops(&self) -> Vec<Op<'_>> {
        self.keys.iter().filter_map(KeyState::op).collect()
    }
}

impl KeyState<'_> {
    fn op(&self) -> Option<Op<'_>> {
        self.change.as_ref().map(|change| change.op(self.key))
    }

    /// What the next step sees. A value that an earlier step wrote has no version yet.
    fn current(&self, now: UnixMillis) -> Option<LiveEntry> {
        let before = self.before.live();
        let left = match &self.change {
            None => before.cloned(),
            Some(Change::Remove { .. }) => None,
            Some(Change::Edit(..)) => unreachable!("a batch has no edits"),
            Some(Change::Touch(deadline)) => {
                before.map(|live| LiveEntry { deadline: *deadline, ..live.clone() })
            }
            Some(Change::Put(blob, deadline)) => {
                let (slot, lsn) = before.map_or((0, Lsn::ZERO), |live| (live.slot, live.lsn));
                Some(LiveEntry { slot, lsn, blob: blob.clone(), deadline: *deadline })
            }
        };
        // An earlier step may have set a deadline that has passed.
        left.filter(|live| live.deadline.is_none_or(|deadline| deadline > now))
    }
}

fn resolve_all(
    ops: &[BatchOp<'_>],
    blobs: &[Option<Blob>],
    overlay: &mut Overlay<'_>,
    times: Times,
) -> BatchOutcome {
    let mut outcomes = Vec::with_capacity(ops.len());
    for (index, (op, blob)) in ops.iter().zip(blobs).enumerate() {
        let state = &mut overlay.keys[overlay.by_key[&op.key]];
        let outcome = resolve_one(op, blob.as_ref(), state, times);
        let refused = matches!(
            outcome,
            ActionOutcome::Put(PutOutcome::Refused { .. })
                | ActionOutcome::Delete(DeleteOutcome::Refused { .. })
                | ActionOutcome::Touch(TouchOutcome::Refused { .. })
                | ActionOutcome::Incr(IncrOutcome::NotAnInteger | IncrOutcome::Overflow)
                | ActionOutcome::Check(false)
        );
        if refused {
            return BatchOutcome::Refused { index, outcome };
        }
        outcomes.push(outcome);
    }
    BatchOutcome::Applied(outcomes)
}

fn resolve_one(
    op: &BatchOp<'_>,
    blob: Option<&Blob>,
    state: &mut KeyState<'_>,
    times: Times,
) -> ActionOutcome {
    let current = state.current(times.now);
    let current = current.as_ref();
    match op.action {
        Action::Put(write) => {
            let blob = blob.expect("every put was prepared");
            let decision = resolve::put(current, blob, write.expiry, write.condition, times);
            ActionOutcome::Put(state.decided(decision))
        }
        Action::Incr(by, options) => {
            ActionOutcome::Incr(state.decided(resolve::incr(op.key, current, by, options, times)))
        }
        Action::Check(condition) => ActionOutcome::Check(condition.holds(current.map(LiveEntry::version))),
        Action::Delete(condition) => {
            ActionOutcome::Delete(state.decided(resolve::delete(current, condition)))
        }
        Action::Touch(expiry, condition) => {
            ActionOutcome::Touch(state.decided(resolve::touch(current, expiry, condition, times)))
        }
    }
}

impl KeyState<'_> {
    fn decided<T>(&mut self, decision: Decision<T>) -> T {
        let (change, outcome) = match decision {
            Decision::Write(change, outcome) => (change, outcome),
            Decision::Keep(outcome) => return outcome,
        };
        self.change = match (change, self.change.take()) {
            (Change::Touch(deadline), Some(Change::Put(blob, _))) => Some(Change::Put(blob, deadline)),
            // Removing a key that this batch itself created leaves no change.
            (Change::Remove { .. }, _) if self.before.live().is_none() => None,
            (change, _) => Some(change),
        };
        outcome
    }
}

/// Bytes that compression saves.
fn saved_by(ops: &[BatchOp<'_>], blobs: &[Option<Blob>]) -> usize {
    let saved = ops.iter().zip(blobs).map(|(op, blob)| match (&op.action, blob) {
        (Action::Put(write), Some(blob)) => write.value.len() - blob.value().len(),
        _ => 0,
    });
    saved.sum()
}

/// The maximum growth of the cache by the batch.
fn need_max(budget: &Budget, ops: &[BatchOp<'_>], blobs: &[Option<Blob>]) -> Need {
    let mut need = Need::default();
    for (op, blob) in ops.iter().zip(blobs) {
        match (&op.action, blob) {
            (_, Some(blob)) => need.bytes += charge_of(blob, true),
            (Action::Incr(..), None) => {
                need.bytes += charge_of(&Blob::bare(op.key), true) + OP_OVERHEAD_MAX as u64;
            }
            (_, None) => continue,
        }
        need.items += 1;
        need.residency =
            need.residency + budget.residency_of(&blob.clone().unwrap_or_else(|| Blob::bare(op.key)));
    }
    need
}
