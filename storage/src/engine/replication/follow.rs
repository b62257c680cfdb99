//! Following a primary: its frames are appended as they are, synced, and only then applied.
//!
//! So a reader of this node never sees what a power cut here could undo, and sees each transaction whole or
//! not at all. After a crash the log has a prefix of what was followed, at least up to the last position that was
//! returned; the next frames are those behind [`Engine::position`].
//!
//! Not here: how the frames arrive.

use std::{collections::BTreeMap, panic::resume_unwind, thread};

use crate::{
    engine::{
        config::Config,
        core::{Background, Core, Engine, Following, Role},
        recovery::{recover::mismatch, replay::records},
    },
    error::{Error, ErrorKind, Result},
    format::{
        FORMAT_VERSION_LATEST, frame,
        payload::{Payload, Reason},
    },
    index::{Index, PREFETCH_AT_ONCE, pins::PinSet, rebuild::Record},
    lsn::Lsn,
    settings::Level,
    sync::{MutexGuard, Ordering},
    tier::pressure::Mark,
    wal::{read::Bad, reader::Position},
};

/// A replica that receives at least this many bytes of frames at once is catching up. Then index entries are prepared
/// while the frames are synced: both take about as long.
const BULK_LEN: usize = 1 << 20;

/// A list of decoded frames up to this capacity is used again.
const SPARE_FRAMES_MAX: usize = 4096;

/// What a frame changes in each stripe.
type Changes = BTreeMap<usize, Vec<Record>>;

#[doc(hidden)]
impl Engine {
    /// Appends frames of the primary, as [`LogReader::read`](crate::internal::LogReader::read) returns them. They must continue
    /// this log; a member of a replica set skips those that it already has. When this returns, they are durable here and
    /// visible to readers. Returns the new position.
    ///
    /// # Errors
    /// `Conflict` if a frame does not continue this log; `Corrupt` if one is damaged: request it again. `DiskFull`:
    /// free some space. The frames before it were appended. `Invalid` on a primary; `Loading`; `Halted`; `Closed`.
    pub fn follow(&self, frames: &[u8]) -> Result<Position> {
        self.core.start_threads(&self.running.threads)?;
        self.core.note_copy()?;
        self.core.yield_to_snapshot(frames.len());
        // Callers wait for a full disk, and retry.
        self.core.spill_for_follower().map_err(|e| {
            self.core
                .wal
                .halt()
                .check()
                .err()
                .unwrap_or_else(|| Error::new(ErrorKind::DiskFull, e.to_string()))
        })?;
        let mut frames = frames;
        while let Some((version, rest)) = self.core.follow(frames)? {
            self.core.upgrade_format_to(version)?;
            frames = rest;
        }
        self.core.note_rotation()?;
        Ok(self.core.wal.last_position())
    }
}

impl Core {
    /// Records, before the first frame of another node arrives, that a primary here needs a new term.
    fn note_copy(&self) -> Result<()> {
        let mut store = self.lock_manifest()?;
        if store.current().is_copy || self.role() == Role::Primary {
            return Ok(());
        }
        self.record(&mut store, |manifest| manifest.is_copy = true)
    }

    /// Stops at a frame whose format version the MANIFEST does not have. Returns that version, and the rest of the frames.
    fn follow<'f>(&self, frames: &'f [u8]) -> Result<Option<(u16, &'f [u8])>> {
        let mut following = self.lock_following();
        self.check_open()?;
        if following.complete_at == Lsn::ZERO {
            self.check_loaded()?;
        }
        if self.role() == Role::Primary {
            return Err(Error::invalid("this node is a primary: it cannot follow another node"));
        }
        let frames = if self.wal.is_member() { self.unknown(frames)? } else { frames };
        let is_bulk = frames.len() >= BULK_LEN;
        self.wal.expect_bulk(is_bulk);
        let mut scan = self.wal.scan_next(frames);
        let (mut taken, mut outcome, mut len) = (std::mem::take(&mut following.spare), Ok(None), 0);
        while let Some(next) = scan.next() {
            if self.format_version() < FORMAT_VERSION_LATEST
                && let Ok((_, payload)) = &next
                && payload.format_version() > self.format_version()
            {
                outcome = Ok(Some((payload.format_version(), &frames[len..])));
                break;
            }
            if matches!(&next, Ok((_, Payload::Config(_)))) {
                self.config.set_arriving(true);
            }
            match next.map_err(refusal).and_then(|(frame, payload)| {
                if !frame.header.kind.is_replicated() {
                    return Err(refusal(Bad::Chain));
                }
                self.wal.follow(&frame, frame::payload_crc(&frames[len..]), &payload)?;
                len += frame.disk_len();
                Ok((Lsn(frame.header.lsn), payload))
            }) {
                Ok(frame) => taken.push(frame),
                Err(e) => {
                    outcome = Err(e);
                    break;
                }
            }
        }
        if let Some((last, _)) = taken.last() {
            let sync = || self.wal.drive_until(Level::Disk, *last);
            let in_parallel = is_bulk && self.background == Background::Threads && !self.is_archive;
            let (synced, prepared) =
                if in_parallel { apart(sync, || self.first_changes(&taken)) } else { (sync(), Vec::new()) };
            synced.inspect_err(|_| self.config.set_arriving(false))?;
            for (lsn, payload) in &taken {
                if let Payload::Config(bytes) = payload {
                    self.take_config(Config { lsn: *lsn, bytes: (*bytes).into() });
                } else if matches!(
                    payload,
                    Payload::Remove(Reason::Evicted(_), _) | Payload::EvictBefore(Lsn(1..))
                ) {
                    self.counters.followed_evictions.fetch_add(1, Ordering::Relaxed);
                }
            }
            self.config.set_arriving(false);
            if !self.is_archive {
                let rest = &taken[prepared.len()..];
                prepared.into_iter().try_for_each(|changes| self.apply_followed(changes))?;
                self.apply_all(rest)?;
            }
        } else {
            self.config.set_arriving(false);
        }
        if taken.capacity() <= SPARE_FRAMES_MAX {
            following.spare = emptied(taken);
        }
        if following.complete_at > Lsn::ZERO && self.wal.appended() >= following.complete_at {
            following.complete_at = Lsn::ZERO;
            self.index.set_loading(false);
        }
        outcome
    }

    /// Skips the first frames that are already in the log.
    fn unknown<'f>(&self, mut frames: &'f [u8]) -> Result<&'f [u8]> {
        let last = self.wal.appended();
        while !frames.is_empty() {
            let next = frame::decode(frames, self.wal.config.salt);
            let next = next.map_err(|defect| refusal(Bad::Defect(defect)))?;
            if next.header.lsn > last.0 {
                break;
            }
            frames = &frames[next.disk_len()..];
        }
        Ok(frames)
    }

    /// The changes of the first frames, up to one that changes every stripe: many of those would take much memory.
    fn first_changes(&self, frames: &[(Lsn, Payload<'_>)]) -> Vec<Changes> {
        let is_small = |payload: &Payload<'_>| {
            payload.flushes().next().is_none() && !matches!(payload, Payload::EvictBefore(_))
        };
        let first = frames.iter().take_while(|(_, payload)| is_small(payload));
        first.map(|(lsn, payload)| self.changes(*lsn, payload)).collect()
    }

    /// What a frame changes, by stripe.
    fn changes(&self, lsn: Lsn, payload: &Payload<'_>) -> Changes {
        let mut changes = Changes::new();
        records(
            &self.index,
            lsn,
            payload,
            |_| true,
            |stripe, record| {
                changes.entry(stripe).or_default().push(record);
            },
        );
        changes
    }

    /// Applies frames in order. Those about one key, the usual ones, are prepared in batches, so that their cache misses overlap.
    fn apply_all(&self, frames: &[(Lsn, Payload<'_>)]) -> Result<()> {
        let is_op = |(_, payload): &(Lsn, Payload<'_>)| matches!(payload, Payload::Op(_));
        let (mut batch, mut hashes, mut one) = (Vec::new(), Vec::new(), Vec::new());
        for frames in
            frames.chunk_by(|a, b| is_op(a) && is_op(b)).flat_map(|run| run.chunks(PREFETCH_AT_ONCE))
        {
            if let [(lsn, payload)] = frames {
                self.apply_followed(self.changes(*lsn, payload))?;
                continue;
            }
            for (lsn, payload) in frames {
                records(&self.index, *lsn, payload, |_| true, |stripe, record| batch.push((stripe, record)));
            }
            hashes.clear();
            hashes.extend(batch.iter().filter_map(|(_, record)| record.hash()));
            self.index.prefetch(&hashes);
            while !batch.is_empty() {
                let (bases, count) = self
                    .index
                    .pin_first_bases(batch.iter().map(|(_, record)| record))
                    .map_err(|e| self.cannot_apply(e))?;
                for (stripe, record) in batch.drain(..count) {
                    one.push(record);
                    let mut stripe = self.index.lock(stripe);
                    stripe.replay(&mut one);
                    let damaged = stripe.mismatch();
                    drop(stripe);
                    self.halt_if(damaged)?;
                }
                self.unpin(bases);
            }
        }
        Ok(())
    }

    /// Applies a frame. All its stripes are locked, so that readers see it whole.
    fn apply_followed(&self, mut changes: Changes) -> Result<()> {
        let bases = self.index.pin_bases(changes.values().flatten()).map_err(|e| self.cannot_apply(e))?;
        changes.values_mut().flatten().for_each(|record| self.index.resolve_rename(record));
        let mut stripes: Vec<_> = changes.keys().map(|stripe| self.index.lock(*stripe)).collect();
        stripes.iter_mut().zip(changes.values_mut()).for_each(|(stripe, records)| stripe.replay(records));
        let damaged = stripes.iter().find_map(|stripe| stripe.mismatch());
        drop(stripes);
        self.unpin(bases);
        self.halt_if(damaged)
    }

    /// Leaves spilling to its thread, unless that has fallen behind.
    fn spill_for_follower(&self) -> Result<()> {
        let index = &self.index;
        index.check_resident(Mark::Follower).or_else(|_| index.spill_down_to(Mark::Follower)).or_else(
            |error| {
                if index.is_above(Mark::FullFollower) { Err(error) } else { self.wal.halt().check() }
            },
        )
    }

    /// Short edits may have brought long values into memory.
    fn unpin(&self, bases: Option<PinSet<&Index>>) {
        if bases.is_some_and(|bases| bases.bytes > 0) {
            // The next call reports an error: these frames are in the log, and must be applied.
            self.spill_for_follower().ok();
        }
    }

    /// Refuses reads from now on, because the index lacks frames of the log.
    fn cannot_apply(&self, error: Error) -> Error {
        self.index.set_loading(true);
        self.wal.halt().check().err().unwrap_or(error)
    }

    /// Halts the log if the frame `damaged` does not fit its entry.
    fn halt_if(&self, damaged: Option<Lsn>) -> Result<()> {
        damaged.map_or(Ok(()), |lsn| Err(self.wal.raise_halt(mismatch(&self.settings, lsn))))
    }

    pub(crate) fn lock_following(&self) -> MutexGuard<'_, Following> {
        self.following.lock().unwrap_or_else(|poisoned| self.wal.halt().take_poisoned(poisoned))
    }

    /// The last frame that the index holds, and its checksum.
    pub(crate) fn applied(&self) -> (Lsn, u32) {
        let _following = self.lock_following();
        self.wal.chain()
    }
}

/// Ends the borrow. Collecting in place keeps the allocation.
fn emptied(frames: Vec<(Lsn, Payload<'_>)>) -> Vec<(Lsn, Payload<'static>)> {
    frames.into_iter().map_while(|_| None).collect()
}

/// Runs both at the same time, if the system permits another thread.
fn apart<A: Send, B>(sync: impl Fn() -> A + Sync, prepare: impl FnOnce() -> B) -> (A, B) {
    thread::scope(|scope| match thread::Builder::new().spawn_scoped(scope, &sync) {
        Ok(syncing) => {
            let prepared = prepare();
            (syncing.join().unwrap_or_else(|panic| resume_unwind(panic)), prepared)
        }
        Err(_) => (sync(), prepare()),
    })
}

fn refusal(bad: Bad) -> Error {
    let (kind, what) = match bad {
        Bad::Chain => (ErrorKind::Conflict, "a frame does not continue the log of this node".to_owned()),
        Bad::Defect(defect) => (ErrorKind::Corrupt, format!("a frame has arrived damaged: {defect}")),
        Bad::Unsupported(defect) => (ErrorKind::Unsupported, format!("a frame of a newer version: {defect}")),
    };
    Error::new(kind, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The standard library does not promise this.
    #[test]
    fn an_emptied_list_keeps_its_allocation() {
        let list = emptied(vec![(Lsn(1), Payload::Flush(None)), (Lsn(2), Payload::Flush(None))]);
        assert_eq!((list.len(), list.capacity()), (0, 2));
    }
}
