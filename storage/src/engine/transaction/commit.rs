//! The end of a transaction: finds room, appends one frame, and applies it, all under its locks.
//!
//! The length of the frame is known only now. If the log or the cache has no room, nothing is changed and nothing is evicted here:
//! the caller makes room without locks, and the work runs again.

#[cfg(test)]
mod planted;

use smallvec::SmallVec;

use super::{
    Transaction,
    flush::Logged,
    overlay::{KeyState, Overlay, Written},
    scratch::Scratch,
};
use crate::{
    collection::growth_max,
    engine::{
        core::{Core, Engine},
        ops::{
            ack::AckBarrier,
            apply::{OP_OVERHEAD_MAX, REMOVAL_KEY_OVERHEAD},
            write::{flush_refusal, frame_len_max, import_refusal},
        },
    },
    error::{Error, ErrorKind, Result},
    format::{
        collection::{DataType, Edit, Packed, Step, Tag},
        frame::{self, Kind},
        op::{Key, Put},
        payload::{Reason, encode_flush, encode_txn_head},
        stream,
    },
    index::{
        apply::Change,
        blob::Blob,
        budget::{Budget, Need},
        residency::Residency,
        share::Chosen,
        stripe::charge_of,
    },
    limits::VALUE_LEN_MAX,
    tier::pressure::Mark,
    wal::staging::{Body, Permit, Urgency},
};

/// A transaction that also removes something may exceed the memory limit by `limit / SLACK_PART`, because its growth is
/// only estimated. The reserve of consumers reaches further.
const SLACK_PART: u64 = 64;

/// A full store takes the rename of a long value if its key grows by at most this many bytes.
const RENAME_GROWTH_MAX: usize = 64;

/// Why a commit has written nothing. `bytes`: about the length of its frame.
#[derive(Debug)]
pub(super) enum Retry {
    Never(Error),
    Log { bytes: usize, extra: u64, urgency: Urgency },
    Memory { bytes: usize, stripe: usize, need: Need },
    Spill { bytes: usize, error: Error },
}

impl From<Error> for Retry {
    fn from(error: Error) -> Retry {
        Retry::Never(error)
    }
}

/// What the changes add up to.
#[derive(Debug, Default)]
struct Plan {
    /// The ops, one behind the other, and their number.
    payload: Scratch,
    ops: u64,
    /// For each op: the index of its key's state, and the change in memory.
    changes: SmallVec<(usize, Change), 1>,
    kind: Option<Kind>,
    /// Growth of the cache.
    bytes: i64,
    items: i64,
    /// With a tier: the memory of the changed entries before and afterwards.
    residency: (Residency, Residency),
    adds: bool,
    removes: bool,
    has_collections_or_edits: bool,
}

impl Plan {
    /// `is_exact`: edits of collections are applied to a clone to learn their growth, instead of estimating it.
    fn add(&mut self, overlay: &mut Overlay, place: usize, budget: &Budget, is_exact: bool) {
        let Overlay { states, names, .. } = overlay;
        let source = states[place].source.map(|source| (states[source].key(names), states[source].before));
        let state = &mut states[place];
        let (key, deadline, charge_before) =
            (state.key(names), state.deadline, state.before.map_or(0, |before| before.charge as i64));
        let change = match (state.written, source.map_or(state.before, |(_, before)| before)) {
            (Written::Nothing, _) => return,
            (Written::Deadline, _) => Change::Touch(deadline),
            (Written::Steps, Some(before)) => {
                self.edit(state, key, source.map(|(key, _)| key), before.version)
            }
            (_, before) => match (state.current().cloned(), before) {
                (Some(blob), _) => Change::Put(blob, deadline),
                (None, Some(_)) => Change::Remove { evicted: false },
                (None, None) => return,
            },
        };
        self.kind = Some(change.encode(key, self.payload.ready()));
        self.ops += 1;
        // Only the result shows whether a small collection that grows can still spill.
        let is_exact = is_exact
            || budget.tier.is_some()
                && state.value.as_ref().is_some_and(|value| {
                    matches!(change, Change::Edit(..))
                        && value.large().is_none()
                        && growth_by(value, &state.steps) > 0
                });
        let change = match change {
            // The clone has the result.
            Change::Edit(edit, _)
                if state.applied > 0 || source.is_some() || is_exact && edit.data_type().is_some() =>
            {
                Change::Put(state.current().expect("it was edited").clone(), deadline)
            }
            change => change,
        };
        match &change {
            Change::Put(blob, _) => {
                self.bytes += charge_of(blob, deadline.is_some()) as i64 - charge_before;
                self.items += i64::from(state.before.is_none());
                self.residency.1 = self.residency.1 + budget.residency_of(blob);
                self.adds |= state.written == Written::Whole;
                self.has_collections_or_edits |= blob.type_tag() != 0;
            }
            Change::Edit(edit, _) => {
                let value = state.value.as_ref().expect("it is edited");
                let growth = growth_by(value, &state.steps);
                self.bytes += growth as i64;
                if budget.tier.is_some() {
                    self.residency.1 =
                        self.residency.1 + budget.residency_of(value) + Residency::of_edit(edit, growth);
                }
            }
            Change::Touch(_) => self.adds = true,
            Change::Remove { .. } => {
                (self.bytes, self.items, self.removes) = (self.bytes - charge_before, self.items - 1, true)
            }
        }
        if let Some(before) = state.before
            && !matches!(change, Change::Touch(_))
        {
            self.residency.0 = self.residency.0 + before.residency;
        }
        // The entry is edited in place only if it has no clone.
        state.value = None;
        self.changes.push((place, change));
    }

    /// The kind of the frame of the ops, if there is one, and its bytes before them.
    fn frame(&self, logged: Logged, flushes: &[Option<u16>]) -> (Option<Kind>, Vec<u8>) {
        let mut head = Vec::new();
        match logged {
            Logged::Apart if self.ops <= 1 => return (self.kind, head),
            Logged::Apart => encode_txn_head(&[], self.ops, &mut head),
            Logged::Named => encode_txn_head(flushes, self.ops, &mut head),
            Logged::AsDeletes(deletes) => encode_txn_head(&[], self.ops + deletes, &mut head),
        }
        (Some(Kind::Txn), head)
    }

    fn edit(&mut self, state: &KeyState, key: Key<'_>, old_key: Option<Key<'_>>, base: u64) -> Change {
        let value = state.value.as_ref().expect("only a value is edited");
        let (data_type, mut len) = (value.data_type(), value.raw_len());
        for step in Step::all(&state.steps) {
            match step {
                Step::Remove(_) => self.removes = true,
                Step::Splice { removed, items, .. } => {
                    (self.adds, self.removes) =
                        (self.adds || !items.0.is_empty(), self.removes || removed > 0)
                }
                // The groups of a full stream must be able to read it.
                Step::Insert([kind, ..]) if data_type == Some(DataType::Stream) && *kind > stream::HEADER => {
                    (self.adds, self.removes) = (true, true)
                }
                // A stream's header changes in place when entries are removed.
                Step::Insert([stream::HEADER, ..]) if data_type == Some(DataType::Stream) => {}
                Step::Insert(_) => self.adds = true,
                Step::Take { .. } | Step::Move(_) => unreachable!("they are added later"),
                Step::Patch { offset, bytes } => (self.adds, len) = (true, len.max(offset + bytes.len())),
            }
        }
        self.has_collections_or_edits = true;
        // The end of the payload serves as a buffer.
        let end = self.payload.len();
        Edit { base, len: data_type.is_none().then_some(len), steps: &[] }.encode(self.payload.ready());
        if let Some(Key { namespace, bytes }) = old_key {
            self.adds |= key.bytes.len() > bytes.len() + RENAME_GROWTH_MAX;
            Step::Take { namespace, key: bytes }.encode(&mut self.payload);
        }
        self.payload.extend_from_slice(&state.steps);
        // Readers of changes have not seen the media type under the new key.
        let content_type = if old_key.is_some() { value.content_type() } else { &[] };
        let edit =
            Blob::new(&Put { content_type, ..Put::plain(key, Tag::Edit(data_type), &self.payload[end..]) });
        self.payload.truncate(end);
        Change::Edit(edit, state.deadline)
    }
}

/// About the most that steps add to the charge of a value.
fn growth_by(value: &Blob, steps: &[u8]) -> u64 {
    let Some(data_type) = value.data_type() else {
        return Step::patches(steps)
            .map(|(range, _)| range.end)
            .max()
            .unwrap_or(0)
            .saturating_sub(value.value().len()) as u64;
    };
    growth_max(data_type, value.large().is_none().then(|| Packed::of(value.value())), steps)
}

impl Engine {
    /// Chooses the keys in which consumers keep their own records. A transaction that writes only such keys, or deletes one,
    /// [consumes](Transaction::consumes). Only the first call counts.
    pub fn set_consumer_keys(&self, is_chosen: Chosen) {
        self.core.consumer_keys.get_or_init(|| is_chosen);
    }
}

impl Core {
    /// Checks that the log has room for a frame of this many bytes; without background threads it makes room.
    pub(super) fn admit_bytes(&self, bytes: usize, extra: u64, urgency: Urgency) -> Result<()> {
        self.check_peers_for(bytes, urgency)?;
        self.wal.admit(frame_len_max(bytes as u64), extra, urgency).map(drop)
    }

    /// Reserves room in the log, for a caller that holds locks.
    fn admit_locked(&self, bytes: usize, extra: u64, urgency: Urgency) -> Result<Permit<'_>, Retry> {
        let admit = |()| self.wal.try_admit(frame_len_max(bytes as u64), extra, urgency);
        self.check_peers_for(bytes, urgency).and_then(admit).map_err(|error| match error.kind() {
            ErrorKind::Overloaded | ErrorKind::DiskFull => Retry::Log { bytes, extra, urgency },
            _ => Retry::Never(error),
        })
    }
}

impl Transaction<'_> {
    /// Commits the transaction. Returns what an answer must wait for, besides the reads.
    pub(super) fn commit(mut self) -> Result<AckBarrier, Retry> {
        if let Some(refusal) = self.quota.refusal.take() {
            return Err(refusal.into());
        }
        let (core, mut plan) = (self.core, Plan::default());
        let budget = core.index.budget();
        // A consumer that frees more than it adds must succeed even when the reserve is used up.
        let is_exact = self.consumes
            && (budget.over(0, 0)
                || budget.tier.as_ref().is_some_and(|tier| tier.used().unspillable > tier.unspillable_max()));
        (0..self.overlay.states.len()).for_each(|place| plan.add(&mut self.overlay, place, budget, is_exact));
        if plan.changes.is_empty() && self.flushes.is_empty() {
            return Ok(AckBarrier::of_read());
        }
        plan.adds &= !self.only_moves;
        #[cfg(test)]
        planted::spoil(&mut plan, &self.overlay);
        core.check_open()?;
        self.check(&plan)?;
        // Dropped after the locks are released.
        let (mut freed, mut flushed) = (Vec::new(), Vec::new());
        self.remove_expired(&plan, &mut freed)?;
        let (level, now) = (core.settings.fsync.level(), self.now());
        if plan.ops > 1 && plan.removes && core.is_log_scarce() {
            self.log_moves_by_rank(&mut plan.payload, plan.changes.iter().map(|(place, _)| *place));
        }
        let urgency = if plan.adds { Urgency::Write } else { Urgency::Delete };
        let logged = self.log_flushes(&mut plan.payload, plan.changes.iter().map(|(place, _)| *place))?;
        let (kind, head) = plan.frame(logged, &self.flushes);
        let frames_before = if logged == Logged::Apart { self.flushes.len() } else { 0 };
        let extra = (frames_before * frame::disk_len(OP_OVERHEAD_MAX)) as u64;
        let admit = |urgency| core.admit_locked(head.len() + plan.payload.len(), extra, urgency);
        // Recognising a consumer takes a look at each key, so it is left for a full log.
        let permit = admit(urgency)
            .or_else(|retry| if self.is_consumer(&plan) { admit(Urgency::Delete) } else { Err(retry) });
        let mut permit = permit?.at_level(level);
        let mut lsn = Default::default();
        if logged == Logged::Apart {
            for namespace in std::mem::take(&mut self.flushes) {
                let mut payload = Vec::new();
                encode_flush(namespace, &mut payload);
                lsn = core.wal.append(&mut permit, Kind::Flush, Body::copied(&payload), now);
                flushed
                    .extend(self.locks.all().filter_map(|stripe| core.apply_flush(stripe, namespace, lsn)));
            }
        }
        if let Some(kind) = kind {
            lsn = core.wal.append(&mut permit, kind, Body::joined(&head, &plan.payload), now);
        }
        for namespace in std::mem::take(&mut self.flushes) {
            flushed.extend(self.locks.all().filter_map(|stripe| core.apply_flush(stripe, namespace, lsn)));
        }
        for (place, change) in plan.changes {
            let state = &self.overlay.states[place];
            let stripe = self.locks.stripe(state.stripe);
            let lookup =
                state.lookup.unwrap_or_else(|| stripe.look_up(state.hash, state.key(&self.overlay.names)));
            freed.extend(core.apply(stripe, lookup, lsn, change));
            if state.source.is_some() {
                stripe.note_rename(state.hash, state.key(&self.overlay.names));
            }
            assert!(stripe.mismatch().is_none(), "an edit fits the value that it was made for");
        }
        drop((self.locks, permit));
        Ok(AckBarrier::new(lsn, level))
    }

    /// Whether the transaction may use the reserves of memory and disk.
    fn is_consumer(&self, plan: &Plan) -> bool {
        let is_record = |(place, _): &(usize, Change)| {
            let key = self.overlay.states[*place].key(&self.overlay.names);
            self.core.consumer_keys.get().is_some_and(|is_chosen| is_chosen(key.bytes))
        };
        // A worker that gives up a job deletes its lock.
        let mut removed = plan.changes.iter().filter(|(_, change)| matches!(change, Change::Remove { .. }));
        self.consumes || plan.changes.iter().all(is_record) || removed.any(is_record)
    }

    /// Whether the changes are allowed, and fit into the cache.
    fn check(&mut self, plan: &Plan) -> Result<(), Retry> {
        let (core, bytes) = (self.core, plan.payload.len());
        core.wal.check_run()?;
        if !self.imports {
            let locked = plan.changes.first().map_or(0, |(place, _)| self.overlay.states[*place].stripe);
            import_refusal(self.locks.stripe(locked))?;
        }
        if plan.has_collections_or_edits {
            // A decoder takes no longer value.
            core.check_len("collection", bytes, VALUE_LEN_MAX)?;
        }
        if !self.flushes.is_empty() {
            flush_refusal(self.locks.stripe(0))?;
        }
        let (budget, Some((first, _))) = (core.index.budget(), plan.changes.first()) else { return Ok(()) };
        let slack = if plan.removes { budget.max_bytes().unwrap_or(0) / SLACK_PART } else { 0 };
        let need = Need {
            bytes: plan.bytes.max(0) as u64,
            items: plan.items.max(0) as u64,
            residency: plan.residency.1 - plan.residency.0,
        };
        if let Err(error) = core.check_resident(need)
            && !self.flushes.contains(&None)
            && !((self.only_moves || self.is_consumer(plan))
                && core.index.check_resident(Mark::Consumer).is_ok())
        {
            return Err(Retry::Spill { bytes, error });
        }
        let is_over = (need.bytes, need.items) != (0, 0) && budget.over_by(need.bytes, need.items, slack);
        if !plan.adds || !is_over && !budget.over_unspillable(need) {
            return Ok(());
        }
        if !self.flushes.is_empty() {
            let (mut left, mut residency) = (budget.used(), need.residency);
            for stripe in self.locks.all() {
                stripe.visit(0, usize::MAX, |slot, view| {
                    if !view.is_tombstone
                        && self.flushes.iter().any(|of| of.is_none_or(|of| of == view.blob.key().namespace))
                    {
                        (left.bytes, left.items) = (left.bytes - stripe.charge(slot), left.items - 1);
                        residency = residency - stripe.residency(slot);
                    }
                });
            }
            if budget.holds(left.live_bytes() + need.bytes, left.items + need.items)
                && !budget.over_unspillable(Need { residency, ..need })
            {
                return Ok(());
            }
        }
        // A value that could never fit must not evict everything else.
        for (place, change) in &plan.changes {
            if let (Change::Put(blob, deadline), Written::Whole) =
                (change, self.overlay.states[*place].written)
            {
                core.check_fits(Need { bytes: charge_of(blob, deadline.is_some()), items: 1, ..need })?;
            }
        }
        let fits_in_memory =
            budget.tier.as_ref().is_none_or(|tier| need.residency.unspillable <= tier.consumer_room());
        if self.is_consumer(plan) && fits_in_memory && (!is_over || budget.claim_reserve()) {
            return Ok(());
        }
        Err(Retry::Memory { bytes, stripe: self.overlay.states[*first].stripe, need })
    }

    /// Removes expired entries that are about to be replaced, each by a frame of its own, as any write does.
    fn remove_expired(&mut self, plan: &Plan, freed: &mut Vec<Blob>) -> Result<(), Retry> {
        let now = self.now();
        for (place, _) in &plan.changes {
            let state = &mut self.overlay.states[*place];
            if let Some(slot) = state.expired {
                let bytes = state.key(&self.overlay.names).bytes.len() + REMOVAL_KEY_OVERHEAD;
                let mut permit = self.core.admit_locked(bytes, 0, Urgency::Delete)?;
                freed.extend(
                    self.core
                        .remove(self.locks.stripe(state.stripe), &mut permit, Reason::Expired, &[slot], now)
                        .1,
                );
                state.lookup = None;
            }
        }
        Ok(())
    }
}
