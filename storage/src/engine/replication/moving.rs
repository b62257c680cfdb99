//! Moves entries to another data set, which will serve their keys.
//!
//! The old data set is read through [`Outgoing`]: first all entries of these keys, then their changes from the log. The
//! new one applies both with [`Engine::take_in`], in the same order, and so reaches the same state. An entry keeps its
//! value, version and deadline. A piece is a sequence of ops as in the log (`format::op`), but with deadlines of the system
//! clock.
//!
//! Having an entry does not mean serving its key: the configuration of each data set decides that (`index::share`).
//!
//! After a crash each side has a prefix of its writes. The mover begins again: it first removes these keys from the new data
//! set ([`Engine::drop_keys`]), because the old one may have deleted some of them since.

use std::{
    collections::{HashSet, VecDeque},
    fmt,
    sync::Arc,
};

use crate::{
    clock::Moment,
    engine::{
        core::{Core, Engine},
        maintenance::eviction::{Need, ROOM_ATTEMPTS, outrun},
        ops::{
            ack::{Commit, Gate},
            apply::OP_OVERHEAD_MAX,
            batch::Locked,
            resolve::Current,
        },
        value::{Cursor, Entry},
    },
    error::{Error, ErrorKind, Result},
    format::{
        Defect,
        frame::{self, Kind},
        op::{Key, Op, Put},
        payload::{Ops, Payload, encode_txn},
    },
    index::{
        apply::Change,
        blob::Blob,
        stripe::{Lookup, charge_of},
    },
    lsn::Lsn,
    settings::Level,
    wal::{
        reader::LogReader,
        staging::{Body, Urgency},
    },
};

/// Entries that are taken from the index at a time.
const PAGE: usize = 256;
/// A frame takes no further op once it has this many bytes …
const FRAME_LEN: usize = 256 << 10;
/// … or this many ops.
const FRAME_OPS: usize = 1000;

/// Chooses keys, whatever their namespace.
pub type Chosen = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Reads the chosen entries of a data set, and then their changes.
pub struct Outgoing {
    core: Arc<Core>,
    is_chosen: Chosen,
    /// Where the index is read next. `None`: everything was read, and the log follows.
    scan: Option<Cursor>,
    found: VecDeque<Entry>,
    log: LogReader,
    frames: Vec<u8>,
}

impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing").field("scan", &self.scan).finish_non_exhaustive()
    }
}

impl Engine {
    /// Begins to read the entries of these keys for another data set. Blocks until all earlier writes are durable.
    ///
    /// # Errors
    /// As [`read_log`](Self::read_log).
    pub fn read_out(&self, is_chosen: Chosen) -> Result<Outgoing> {
        let log = self.read_log(self.position().wait()?)?;
        let (core, scan, found, frames) =
            (self.core.clone(), Some(Cursor::START), VecDeque::new(), Vec::new());
        Ok(Outgoing { core, is_chosen, scan, found, log, frames })
    }

    /// Applies a piece that [`Outgoing::next`] of another data set returned. The pieces must come in order; one may be
    /// repeated. The commit covers the whole piece.
    ///
    /// # Errors
    /// `Invalid` if it is damaged; `Conflict` if this data set serves one of the keys; else as [`put`](Self::put). A part
    /// may have been applied.
    pub fn take_in(&self, entries: &[u8]) -> Result<Commit<()>> {
        let core = &self.core;
        let damaged =
            |defect| Error::invalid(format!("the entries of another data set are damaged: {defect:?}"));
        let ops = Ops::parse(entries).map_err(damaged)?;
        let moment = core.timeline.moment();
        let (mut frame, mut keys, mut bytes, mut last) = (Vec::new(), HashSet::new(), 0, Lsn::ZERO);
        for op in ops.iter() {
            let op = match op {
                Op::Put(put) => Op::Put(Put { deadline: put.deadline.map(|at| moment.to_engine(at)), ..put }),
                Op::Delete(_) => op,
                Op::Touch { .. } => return Err(damaged(Defect::Unknown)),
            };
            core.check_op(&op)?;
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
        let page = core.scan(cursor, FRAME_OPS, |_, key| is_chosen(key.bytes)).wait()?;
        let ops: Vec<Op<'_>> = page.entries.iter().map(|entry| Op::Delete(entry.key())).collect();
        let mut last = Lsn::ZERO;
        for ops in ops.chunks(FRAME_OPS) {
            last = core.write_ops(ops)?.max(last);
        }
        Ok(core.commit(page.next, last, core.level(None)?))
    }

    /// Makes the LSNs of all later frames greater than `lsn`, which is from another data set. So no later write gets a
    /// version that a moved entry already had. `term` must be greater than that of `lsn`, and no other primary may write in
    /// it. Does nothing if the LSNs are already greater.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub fn number_above(&self, lsn: Lsn, term: u64) -> Result<Commit<()>> {
        let core = &self.core;
        let level = core.level(None)?;
        if core.wal.appended() > lsn || !core.has_log() {
            return Ok(core.commit((), core.wal.appended(), level));
        }
        if term <= lsn.term() {
            return Err(Error::invalid(format!("the term is not greater, term={term} lsn={lsn}")));
        }
        let node_id = core.lock_manifest()?.current().node_id;
        let run_id = core.random.lock().expect("no panic with random numbers").next_id();
        let last = core.wal.begin_next_run(Lsn::first_of(term), run_id, node_id, core.timeline.now())?;
        Ok(core.commit((), last, level))
    }
}

impl Outgoing {
    /// The next piece: entries, or changes, of about `bytes_max` bytes. Empty if there is nothing new. Blocks for the disk.
    ///
    /// # Errors
    /// `Pruned`, or `Conflict` if many entries were removed at once: begin again. `Unconfirmed`, `Loading`, `Halted`,
    /// `Corrupt`, `Io`.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<u8>> {
        let moment = self.core.timeline.moment();
        let mut piece = Vec::new();
        while piece.len() < bytes_max {
            if let Some(entry) = self.found.pop_front() {
                write_put(entry.as_put(), moment, &mut piece);
            } else if let Some(cursor) = self.scan {
                let is_chosen = &self.is_chosen;
                let page = self.core.scan(cursor, PAGE, |_, key| is_chosen(key.bytes)).wait()?;
                self.found.extend(page.entries);
                self.scan = page.next;
            } else {
                self.log.read(&mut self.frames, bytes_max - piece.len())?;
                if self.frames.is_empty() {
                    break;
                }
                for (frame, payload) in self.log.frames(&self.frames) {
                    let lsn = Lsn(frame.header.lsn);
                    self.core.chosen_changes(lsn, &payload, &self.is_chosen, moment, &mut piece)?;
                }
            }
        }
        Ok(piece)
    }

    /// Everything up to this frame was returned. `None`: the entries are still being read.
    pub fn reached(&self) -> Option<Lsn> {
        let has_all = self.scan.is_none() && self.found.is_empty();
        has_all.then(|| self.log.position().lsn)
    }
}

impl Core {
    /// Appends the changes of the chosen keys in a frame to `piece`.
    fn chosen_changes(
        self: &Arc<Self>,
        lsn: Lsn,
        payload: &Payload<'_>,
        is_chosen: &Chosen,
        moment: Moment,
        piece: &mut Vec<u8>,
    ) -> Result<()> {
        let mut add = |op: Op<'_>| {
            if !is_chosen(op.key().bytes) {
                return Ok(());
            }
            match op {
                Op::Put(put) => {
                    write_put(Put { version: put.version.or(Some(lsn.0)), ..put }, moment, piece);
                }
                Op::Delete(_) => op.encode(piece),
                // A touch has no value, so this sends the current entry. Later frames correct it.
                Op::Touch { key, .. } => {
                    if let Some(entry) = self.held(key).wait()? {
                        write_put(entry.as_put(), moment, piece);
                    }
                }
            }
            Ok(())
        };
        match payload {
            Payload::Op(op) => add(*op),
            Payload::Txn(ops) | Payload::Move(ops) => ops.iter().try_for_each(add),
            Payload::Remove(_, removals) => removals.iter().try_for_each(|(key, _)| add(Op::Delete(key))),
            Payload::EvictBefore(Lsn::ZERO)
            | Payload::RunStart(_)
            | Payload::Config(_)
            | Payload::Mark(_) => Ok(()),
            Payload::Flush(_) | Payload::EvictBefore(_) => {
                let what = "many entries were removed at once while they were read: begin again";
                Err(Error::new(ErrorKind::Conflict, what))
            }
        }
    }

    /// The entry of a key, even if another data set serves it.
    fn held(self: &Arc<Self>, key: Key<'_>) -> Gate<Option<Entry>> {
        let hash = self.index.hash(key);
        let stripe = self.index.lock(self.index.stripe_of(hash));
        let current = Current::held(&stripe, hash, key, self.timeline.now());
        let entry = current.live().map(|live| Entry::new(live.blob.clone(), live.lsn, live.deadline));
        drop(stripe);
        self.gate(entry, current.rests_on())
    }
}

fn write_put(put: Put<'_>, moment: Moment, piece: &mut Vec<u8>) {
    let deadline = put.deadline.map(|deadline| moment.to_system(deadline));
    Op::Put(Put { deadline, ..put }).encode(piece);
}

fn op_len(op: &Op<'_>) -> usize {
    let more = if let Op::Put(put) = op { put.content_type.len() + put.value.len() } else { 0 };
    OP_OVERHEAD_MAX + op.key().bytes.len() + more
}

impl Core {
    /// Checks an op of another data set against the limits of this one.
    fn check_op(&self, op: &Op<'_>) -> Result<()> {
        self.check_key(op.key())?;
        let Op::Put(put) = op else { return Ok(()) };
        let len = put.encoding.map_or(put.value.len(), |encoding| encoding.raw_len as usize);
        let max = self.settings.max_value_bytes;
        if len.max(put.value.len()) > max {
            let what = "a value of another data set is longer than the limit here";
            return Err(Error::new(ErrorKind::ValueTooLong, format!("{what}, len={len} max={max}")));
        }
        Ok(())
    }

    /// Applies ops in one frame, at most one for each key. Skips ops that change nothing. Returns the LSN, or zero if no
    /// frame was needed.
    fn write_ops(&self, ops: &[Op<'_>]) -> Result<Lsn> {
        let Some(first) = ops.first() else { return Ok(Lsn::ZERO) };
        let blobs: Vec<Option<Blob>> =
            ops.iter().map(|op| if let Op::Put(put) = op { Some(Blob::new(put)) } else { None }).collect();
        let bytes = blobs.iter().flatten().map(|blob| charge_of(blob, true)).sum();
        let need = Need { bytes, items: blobs.iter().flatten().count() as u64 };
        let urgency = if need.items > 0 { Urgency::Write } else { Urgency::Delete };
        let frame_max = frame::disk_len(OP_OVERHEAD_MAX + ops.iter().map(op_len).sum::<usize>()) as u64;
        let is_full = || need.items > 0 && self.index.budget().over(need.bytes, need.items);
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
            let mut changes: Vec<(Key<'_>, usize, Lookup, Change)> = Vec::with_capacity(ops.len());
            for (op, blob) in ops.iter().zip(&blobs) {
                let (key, hash) = (op.key(), self.index.hash(op.key()));
                let number = self.index.stripe_of(hash);
                let stripe = locked.stripe(number);
                if stripe.share.as_ref().is_some_and(|share| share.has(key.bytes)) {
                    let what = "a key is served here, so entries of another data set must not change it";
                    return Err(Error::new(ErrorKind::Conflict, what));
                }
                let lookup = stripe.look_up(hash, key);
                let is_here = matches!(lookup, Lookup::Found(slot) if !stripe.view(slot).is_tombstone);
                let change = match (op, blob) {
                    (Op::Put(put), Some(blob)) => Change::Put(blob.clone(), put.deadline),
                    (Op::Delete(_), _) if is_here => Change::Remove { evicted: false },
                    _ => continue,
                };
                changes.push((key, number, lookup, change));
            }
            if changes.is_empty() {
                return Ok(Lsn::ZERO);
            }
            let mut payload = Vec::with_capacity(frame_max as usize);
            let logged: Vec<Op<'_>> = changes.iter().map(|(key, _, _, change)| change.op(*key)).collect();
            encode_txn(&logged, &mut payload);
            let lsn = self.wal.append(&mut permit, Kind::Move, Body::copied(&payload), self.timeline.now());
            for (_, number, lookup, change) in changes {
                freed.extend(self.apply(locked.stripe(number), lookup, lsn, change));
            }
            return Ok(lsn);
        }
        Err(outrun())
    }
}

#[cfg(test)]
mod tests;
