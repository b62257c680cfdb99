//! The side that entries move to.
//!
//! A piece may be repeated, so parts and edits that the copy already has are skipped. One whose base is missing, because the copy was
//! evicted, ends the move: the mover begins again.

use std::collections::{HashMap, HashSet};

use super::{Chosen, encode_converted};
use crate::{
    clock::UnixMillis,
    engine::{
        core::{Core, Engine},
        cursor::Cursor,
        maintenance::eviction::{ROOM_ATTEMPTS, outrun},
        ops::{ack::Commit, apply::OP_OVERHEAD_MAX, batch::Locked},
        value::version_of,
    },
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        collection::{DataType, Edit, Part, Step, Tag},
        frame::{self, Kind},
        op::{Key, Op, Put},
        payload::Ops,
        reader::put_varint,
    },
    index::{
        apply::Change,
        blob::Blob,
        budget::Need,
        pins::PinSet,
        residency::Residency,
        stripe::{Lookup, View, charge_of},
    },
    lsn::Lsn,
    settings::Level,
    tier::readers::COLD_READ_TIMEOUT,
    wal::staging::{Body, Urgency},
};

/// A frame takes no further op once it has this many bytes.
const FRAME_LEN: usize = 256 << 10;
/// The maximum number of ops in a frame.
const FRAME_OPS: usize = 1000;

#[doc(hidden)]
impl Engine {
    /// Applies a piece that [`Outgoing::next`](super::Outgoing::next) of another data set returned. The pieces must come in order;
    /// one may be repeated. The commit covers the whole piece.
    ///
    /// # Errors
    /// `Invalid` if it is damaged; `Conflict` if this data set serves one of the keys, or has evicted one that the piece edits;
    /// else as [`put`](Self::put). A part may have been applied.
    pub fn take_in(&self, entries: &[u8]) -> Result<Commit<()>> {
        let moment = self.moment();
        self.take_in_with(entries, |deadline| moment.to_engine(deadline))
    }

    /// As [`take_in`](Self::take_in), from a machine whose clock may differ. `to_engine` converts a deadline from the clock of
    /// [`Outgoing::now`](super::Outgoing::now) to that of [`now`](Self::now).
    ///
    /// # Errors
    /// As `take_in`.
    pub fn take_in_with(
        &self,
        entries: &[u8],
        to_engine: impl Fn(UnixMillis) -> UnixMillis,
    ) -> Result<Commit<()>> {
        let core = &self.core;
        let damaged =
            |defect| Error::invalid(format!("the entries of another data set are damaged: {defect:?}"));
        let ops: Vec<Op<'_>> = Ops::parse(entries).map_err(damaged)?.iter().collect();
        // An op that a later one replaces is left out: if the piece is repeated, its base may be gone.
        let replaced: HashMap<Key<'_>, usize> =
            ops.iter().enumerate().filter(|(_, op)| !needs_base(op)).map(|(at, op)| (op.key(), at)).collect();
        let mut converted = Vec::with_capacity(entries.len());
        for (at, op) in ops.iter().enumerate() {
            core.check_op(op)?;
            match op {
                Op::Touch { .. } => return Err(damaged(Defect::Unknown)),
                _ if op.is_rename() => return Err(damaged(Defect::Unknown)),
                Op::Put(put) if put.type_tag != 0 && put.version.is_none() => {
                    return Err(damaged(Defect::Malformed));
                }
                _ if replaced.get(&op.key()).is_some_and(|last| *last > at) => {}
                Op::Put(put) => encode_converted(*put, &to_engine, &mut converted),
                Op::Delete(_) => op.encode(&mut converted),
            }
        }
        let (mut frame, mut keys, mut bytes, mut last) = (Vec::new(), HashSet::new(), 0, Lsn::ZERO);
        for op in Ops::parse(&converted).map_err(damaged)?.iter() {
            // The ops of a frame do not see each other, so a key occurs only once in it.
            if !keys.insert(op.key()) || bytes > FRAME_LEN || frame.len() == FRAME_OPS {
                last = core.write_ops(&frame)?.max(last);
                frame.clear();
                keys = HashSet::from([op.key()]);
                bytes = 0;
            }
            bytes += op_len(&op);
            frame.push(op);
        }
        last = core.write_ops(&frame)?.max(last);
        Ok(core.commit((), last, core.level(None)?))
    }

    /// Removes some of the chosen keys, from `cursor` on. Returns the next cursor; `None` at the end.
    ///
    /// # Errors
    /// `Conflict` if this data set serves one of them; else as [`delete`](Self::delete).
    pub fn drop_keys(&self, cursor: Cursor, is_chosen: &Chosen) -> Result<Commit<Option<Cursor>>> {
        let core = &self.core;
        let page = core.scan(cursor, None, FRAME_OPS, |_, key| is_chosen(key.bytes)).wait()?;
        let ops: Vec<Op<'_>> = page.entries.iter().map(|entry| Op::Delete(entry.key())).collect();
        let mut last = Lsn::ZERO;
        for ops in ops.chunks(FRAME_OPS) {
            last = core.write_ops(ops)?.max(last);
        }
        Ok(core.commit(page.next, last, core.level(None)?))
    }
}

/// Whether an op changes a value that an earlier one has brought.
fn needs_base(op: &Op<'_>) -> bool {
    let Op::Put(put) = op else { return false };
    match Tag::of_put(put) {
        Tag::String | Tag::Whole(_) => false,
        Tag::Part(_) => Part::of(put.value).offset > 0,
        Tag::Edit(_) => true,
    }
}

fn op_len(op: &Op<'_>) -> usize {
    let Op::Put(put) = op else { return OP_OVERHEAD_MAX + op.key().bytes.len() };
    // Each item of a part becomes a step, which has one more byte.
    let steps = if matches!(Tag::of_put(put), Tag::Part(_)) { Part::of(put.value).packed.count } else { 0 };
    2 * OP_OVERHEAD_MAX + put.key.bytes.len() + put.content_type.len() + put.value.len() + steps
}

/// The change of an op. A first part is a collection, and each later one an edit that keeps the version.
fn change_of(op: &Op<'_>) -> Change {
    let Op::Put(put) = op else { return Change::Remove { evicted: false } };
    let Tag::Part(data_type) = Tag::of_put(put) else { return Change::of_put(put) };
    let (Part { offset, packed, .. }, mut value, mut steps) = (Part::of(put.value), Vec::new(), Vec::new());
    if offset == 0 {
        packed.encode(&mut value);
        return Change::of_put(&Put { type_tag: Tag::Whole(data_type).byte(), value: &value, ..*put });
    }
    match data_type {
        DataType::List => Step::Splice { at: offset, removed: 0, items: packed.items }.encode(&mut steps),
        _ => packed.items.for_each(|item| Step::Insert(item).encode(&mut steps)),
    }
    Edit { base: put.version.expect("checked before"), len: None, steps: &steps }.encode(&mut value);
    Change::of_put(&Put { type_tag: Tag::Edit(Some(data_type)).byte(), value: &value, ..*put })
}

/// The result of an edit on a copy; `None` if the copy has it already.
///
/// # Errors
/// `Conflict` if the copy is not what the edit was made for.
fn edited(op: &Op<'_>, edit: &Blob, copy: Option<View<'_>>) -> Result<Option<Blob>> {
    let lost = || {
        Error::new(ErrorKind::Conflict, "the copy of a value was evicted while it moved here: begin again")
    };
    let (copy, Op::Put(put)) = (copy.ok_or_else(lost)?, op) else { unreachable!("an edit is a put") };
    let (version, Edit { base, steps, .. }) =
        (version_of(copy.blob, copy.lsn), Edit::of(edit.data_type(), edit.value()));
    let len = copy.blob.collection(UnixMillis(0)).map_or(0, |collection| collection.stored_len());
    let part = matches!(Tag::of_put(put), Tag::Part(_)).then(|| Part::of(put.value));
    if version > base || part.is_some_and(|part| version == base && len >= part.end()) {
        return Ok(None);
    }
    if version != base
        || copy.blob.data_type() != edit.data_type()
        || part.is_some_and(|part| part.offset != len)
    {
        return Err(lost());
    }
    // On a clone: the steps come from another node, and no frame may hold one that does not fit.
    let mut result = copy.blob.clone();
    result.edit(steps, edit.explicit_version()).map_err(|_| lost())?;
    Ok(Some(result))
}

impl Core {
    /// Checks an op of another data set against the limits of this one.
    fn check_op(&self, op: &Op<'_>) -> Result<()> {
        self.check_key(op.key())?;
        let Op::Put(put) = op else { return Ok(()) };
        let len = match Tag::of_put(put) {
            Tag::String => put.encoding.map_or(0, |encoding| encoding.raw_len as usize).max(put.value.len()),
            Tag::Edit(None) => Edit::of(None, put.value).len.unwrap_or(0),
            Tag::Whole(_) | Tag::Part(_) | Tag::Edit(Some(_)) => 0,
        };
        self.check_len("value of another data set", len, self.max_value_bytes())
    }

    /// Applies ops in one frame, at most one for each key. Skips ops that change nothing. Returns the LSN, or zero if no
    /// frame was needed.
    fn write_ops(&self, ops: &[Op<'_>]) -> Result<Lsn> {
        let Some(first) = ops.first() else { return Ok(Lsn::ZERO) };
        let wanted: Vec<Change> = ops.iter().map(change_of).collect();
        let (mut need, mut bases) = (Need::default(), PinSet::new(&self.index));
        for change in &wanted {
            match change {
                Change::Put(blob, _) => {
                    (need.bytes, need.items) = (need.bytes + charge_of(blob, true), need.items + 1);
                    need.residency = need.residency + self.index.budget().residency_of(blob);
                }
                Change::Edit(edit, _) => {
                    need.bytes += edit.charge_bytes();
                    need.residency = need.residency + Residency::of_edit(edit, edit.charge_bytes());
                    bases.add(edit.key());
                }
                Change::Touch(_) | Change::Remove { .. } => {}
            }
        }
        self.check_resident(need)?;
        bases.wait(COLD_READ_TIMEOUT)?;
        let urgency = if need.bytes > 0 { Urgency::Write } else { Urgency::Delete };
        let frame_max = frame::disk_len(OP_OVERHEAD_MAX + ops.iter().map(op_len).sum::<usize>()) as u64;
        self.check_peers_for(frame_max as usize, urgency)?;
        let is_full = || need.bytes > 0 && self.index.budget().lacks(need);
        let own = self.index.stripe_of(self.index.hash(first.key()));
        for _ in 0..ROOM_ATTEMPTS {
            self.check_open()?;
            if is_full() {
                self.evict_elsewhere(own, need)?;
            }
            let mut permit = self.wal.admit(frame_max, 0, urgency)?.at_level(Level::Disk);
            // Dropped after the locks are released.
            let mut freed = Vec::new();
            let mut locked = Locked::new(self, ops.iter().map(Op::key));
            if is_full() {
                continue;
            }
            let (mut changes, mut logged) =
                (Vec::with_capacity(ops.len()), Vec::with_capacity(frame_max as usize));
            for (op, change) in ops.iter().zip(&wanted) {
                let (key, hash) = (op.key(), self.index.hash(op.key()));
                let number = self.index.stripe_of(hash);
                let stripe = locked.stripe(number);
                if stripe.share.as_ref().is_some_and(|share| share.has(key.bytes)) {
                    let what = "a key is served here, so entries of another data set must not change it";
                    return Err(Error::new(ErrorKind::Conflict, what));
                }
                let lookup = stripe.look_up(hash, key);
                let copy = if let Lookup::Found(slot) = lookup { Some(stripe.view(slot)) } else { None };
                let applied = match (change, copy.filter(|copy| !copy.is_tombstone)) {
                    (Change::Edit(edit, deadline), copy) => match edited(op, edit, copy)? {
                        Some(result) => Change::Put(result, *deadline),
                        None => continue,
                    },
                    (Change::Remove { .. }, None) => continue,
                    (change, _) => change.clone(),
                };
                change.encode(key, &mut logged);
                changes.push((number, lookup, applied));
            }
            if changes.is_empty() {
                return Ok(Lsn::ZERO);
            }
            let mut count = Vec::new();
            put_varint(&mut count, changes.len() as u64);
            let lsn =
                self.wal.append(&mut permit, Kind::Move, Body::joined(&count, &logged), self.timeline.now());
            for (number, lookup, change) in changes {
                freed.extend(self.apply(locked.stripe(number), lookup, lsn, change));
            }
            return Ok(lsn);
        }
        Err(outrun())
    }
}
