//! Group commit: many writers, one sync.
//!
//! Each turn takes all frames gathered in the staging buffer, writes them in one call, moves
//! `written`, syncs once if a caller waits for the disk, and moves `durable`. While the sync runs
//! the next group gathers, so groups grow with the load.
//!
//! After a crash a group is whole, or `recover` truncates its torn part, which was never acknowledged as
//! durable. A failed write or sync raises [`Halt`].
//!
//! In `interval` mode the syncer thread calls `OnDisk::sync` on a timer while the committer keeps
//! writing. The committer enforces the limit on un-synced data before it acknowledges more. It also wakes that thread
//! for a backlog, which is its only job on a member of a replica set.

use std::{
    io::IoSlice,
    sync::{Arc, OnceLock, PoisonError},
    task::Waker,
    time::Duration,
};

use crate::{
    agreement::{Agree, Losses},
    error::{Error, ErrorKind, Result},
    format::{checksum::crc32, file_name, payload::Mark, segment::SegmentHeader},
    halt::Halt,
    histogram::Histogram,
    lsn::{LogPosition, Lsn},
    settings::Fsync,
    sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering, catch_panic},
    vfs::File,
    wal::{
        blocks::Blocks,
        config::{Config, Tail},
        pipeline::{Pipeline, Taken},
        rewrite_tail::Active,
        segment,
        spares::Spares,
        staging::{Gather, Group, Part, Staging},
    },
    watermark::Watermark,
};

/// A group gathers for at most this share of a sync …
const GATHER_SHARE: u32 = 4;
/// … and never longer than this.
const GATHER_MAX: Duration = Duration::from_micros(500);
/// Un-synced bytes at which `interval` mode syncs before it acknowledges more.
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;
/// Un-synced bytes at which the syncer thread begins early. Writes wait for a sync when a segment is full, and the ledger of a
/// member queues behind one, so each must be short.
pub(super) const BACKLOG_BYTES: u64 = 512 << 10;

/// What committer, syncer and waiters share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub halt: Halt,
    pub written: Watermark,
    pub durable: Watermark,
    pub on_disk: OnDisk,
    pub syncs: AtomicU64,
    pub sync_times: Histogram,
    pub group_sizes: Histogram,
    /// Moving average of the duration of a sync, in nanoseconds.
    pub sync_nanos: AtomicU64,
    /// Time between syncs in `interval` mode, in nanoseconds. Can change at any time.
    pub interval_nanos: AtomicU64,
    /// Set in the log of a replica set's member. Then `durable` means that a majority has the frame.
    pub agreement: OnceLock<Arc<dyn Agree>>,
    /// This member leads, so a majority must have its frames before they are written here.
    pub leads: AtomicBool,
    /// Wakes the syncer thread, if there is one.
    pub syncer: OnceLock<Waker>,
    pub losses: Losses,
    pub pipeline: Mutex<Pipeline>,
}

impl Shared {
    pub(crate) fn fsync_interval(&self) -> Duration {
        Duration::from_nanos(self.interval_nanos.load(Ordering::Relaxed))
    }

    /// Stops the log and wakes all waiters.
    pub(crate) fn halt(&self, cause: Error) -> Error {
        let error = self.halt.raise(cause);
        self.wake_all();
        error
    }

    /// Wakes all waiters: their frames may never become durable.
    pub(crate) fn wake_all(&self) {
        self.written.wake_all();
        self.durable.wake_all();
    }

    pub(crate) fn pipeline(&self) -> MutexGuard<'_, Pipeline> {
        self.pipeline.lock().unwrap_or_else(|poisoned| self.halt.take_poisoned(poisoned))
    }

    /// Moves the open group into the pipeline. A leader proposes it.
    pub(crate) fn take(&self, staging: &Staging, pipeline: &mut Pipeline) -> Result<()> {
        let Some(group) = staging.take() else { return Ok(()) };
        // A thread may have panicked while it filled the buffer: then nothing of it is written.
        self.halt.check()?;
        pipeline.push(group, self.agreement().filter(|_| self.leads.load(Ordering::SeqCst)));
        Ok(())
    }

    fn agreement(&self) -> Option<&dyn Agree> {
        self.agreement.get().map(|agreement| &**agreement)
    }

    /// The next group to write.
    fn next(&self, staging: &Staging) -> Result<Option<Taken>> {
        let mut pipeline = self.pipeline();
        if pipeline.waiting.is_empty() {
            self.take(staging, &mut pipeline)?;
        }
        Ok(pipeline.waiting.pop_front())
    }

    /// Runs `work`; a panic in it stops the log, with the panic's message as the cause.
    pub(crate) fn contain<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        catch_panic(work).unwrap_or_else(|panic| Err(self.halt(Error::panicked(&*panic))))
    }
}

/// How much of the log is written, and how much is durable.
#[derive(Debug)]
pub(crate) struct OnDisk {
    state: Mutex<OnDiskState>,
    /// Held while a sync runs and until its outcome is known to all: see [`turn`](OnDisk::turn).
    turn: Mutex<()>,
}

#[derive(Debug)]
struct OnDiskState {
    file: Option<Arc<dyn File>>,
    written: Lsn,
    written_to: LogPosition,
    durable_to: LogPosition,
    unsynced_bytes: u64,
    /// When the first acknowledged byte was written that no finished or running sync covers …
    oldest: Option<Duration>,
    /// … and the first one that the running sync covers.
    oldest_in_sync: Option<Duration>,
}

impl OnDiskState {
    fn new(tail: Tail, active: Option<&Active>) -> OnDiskState {
        OnDiskState {
            file: active.map(|active| active.file.clone()),
            written: Lsn(tail.lsn),
            written_to: tail.end,
            durable_to: tail.end,
            unsynced_bytes: 0,
            oldest: None,
            oldest_in_sync: None,
        }
    }
}

impl OnDisk {
    /// The log ends at `tail` and continues in `active`, if that is given.
    pub(crate) fn new(tail: Tail, active: Option<&Active>) -> OnDisk {
        OnDisk { state: Mutex::new(OnDiskState::new(tail, active)), turn: Mutex::new(()) }
    }

    /// The log continues behind `tail` in a segment that does not exist yet.
    pub(crate) fn restart_behind(&self, tail: Tail, shared: &Shared) -> Result<()> {
        let _turn = self.turn(shared)?;
        *self.lock() = OnDiskState::new(tail, None);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, OnDiskState> {
        // A panic under this lock halts the log. Statistics may still read the state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The right to sync. One thread holds it at a time, and none after a failed sync. The system
    /// reports a failure to one caller only, so a concurrent or later sync may succeed although data
    /// is lost.
    fn turn(&self, shared: &Shared) -> Result<MutexGuard<'_, ()>> {
        let turn = self.turn.lock().unwrap_or_else(|poisoned| shared.halt.take_poisoned(poisoned));
        shared.halt.check()?;
        Ok(turn)
    }

    /// The end of the written log.
    pub(crate) fn written_to(&self) -> LogPosition {
        self.lock().written_to
    }

    /// First LSN of the segment that is written to; its name is durable.
    pub(crate) fn segment(&self) -> u64 {
        self.lock().written_to.segment
    }

    /// Written bytes that are not synced yet.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.lock().unsynced_bytes
    }

    /// Syncs what was written before this call, and moves `durable` to it. The lock on the state is not held while
    /// the disk works, so that the committer can continue to write. False if there was nothing to sync.
    pub(crate) fn sync(&self, shared: &Shared) -> Result<bool> {
        let _turn = self.turn(shared)?;
        let (dirty, written, from, written_to, bytes) = {
            let mut s = self.lock();
            let dirty = s.file.clone().filter(|_| s.durable_to < s.written_to);
            if dirty.is_some() {
                s.oldest_in_sync = s.oldest.take();
            }
            (dirty, s.written, s.durable_to, s.written_to, s.unsynced_bytes)
        };
        let is_dirty = dirty.is_some();
        if let Some(file) = dirty {
            file.sync_data().map_err(|e| {
                shared.halt(Error::io(at_risk("cannot sync the log", from, shared, written), e))
            })?;
            shared.syncs.fetch_add(1, Ordering::Relaxed);
            let mut s = self.lock();
            s.durable_to = written_to;
            s.unsynced_bytes -= bytes;
            s.oldest_in_sync = None;
        }
        // From here on these frames survive a power cut. Advance even if nothing was dirty: the
        // previous sync may have covered a group whose LSN was recorded only after it.
        shared.written.advance(written);
        shared.durable.advance(written);
        Ok(is_dirty)
    }
}

/// What a turn of the committer has done.
#[derive(Debug)]
pub(crate) enum Turn {
    Nothing,
    Written,
    /// The group is not in the log, and never will be as it is: see [`Agree`].
    Lost(Group),
}

/// Writes groups, one after the other.
#[derive(Debug)]
pub(crate) struct Committer {
    config: Config,
    shared: Arc<Shared>,
    blocks: Blocks,
    /// The run that began the active segment. All Marks of a segment carry its id, even if a later run
    /// writes them.
    run_id: [u8; 16],
    want: usize,
    sync_time: Duration,
}

impl Committer {
    pub(crate) fn new(config: Config, shared: Arc<Shared>, active: Option<&Active>) -> Committer {
        let blocks = Blocks::new(active.map_or(0, |active| active.capacity));
        let run_id = active.map_or(config.run_id, |active| active.run_id);
        Committer { config, shared, blocks, run_id, want: 0, sync_time: Duration::ZERO }
    }

    /// How the next group gathers: while fewer frames wait than in recent groups, for a quarter of the
    /// usual time of a sync.
    pub(crate) fn gather(&self) -> Gather {
        Gather { frames: self.want, at_most: (self.sync_time / GATHER_SHARE).min(GATHER_MAX) }
    }

    /// Writes the open group, and syncs if that was requested.
    pub(crate) fn step(&mut self, staging: &Staging, spares: &Spares) -> Result<Turn> {
        let Some(mut taken) = self.shared.next(staging)? else { return Ok(Turn::Nothing) };
        match taken.wait(self.shared.agreement()) {
            Err(e) if e.kind() == ErrorKind::Unconfirmed => return Ok(Turn::Lost(taken.group)),
            agreed => agreed?,
        }
        let mut group = taken.group;
        for part in &mut group.parts {
            self.write(part, group.last, spares)?;
        }
        if group.frames > 0 {
            spares.note_group(group.bytes);
            self.shared.group_sizes.add(group.frames as u64);
            self.want = group.frames.max(self.want - self.want.div_ceil(8));
        }
        self.note_written(group.last);
        if self.window_is_full() {
            self.timed_sync()?;
        }
        // A sync in another thread may have failed meanwhile.
        self.shared.halt.check()?;
        // A killed process loses nothing of this group from here on.
        self.shared.written.advance(group.last);
        if self.shared.agreement.get().is_some() {
            // A majority has it. If the power fails here, the other members return what this disk lacks.
            self.shared.durable.advance(group.last);
        } else if group.sync {
            self.timed_sync()?;
        }
        staging.done(group);
        Ok(Turn::Written)
    }

    fn write(&mut self, part: &mut Part, last: Lsn, spares: &Spares) -> Result<()> {
        if let Some(header) = part.begins.take() {
            self.rotate(&header, spares)?;
        }
        let (file, durable_to) = {
            let s = self.shared.on_disk.lock();
            (s.file.clone().expect("the first part begins a segment or continues one"), s.durable_to)
        };
        let payload = Mark { run_id: self.run_id, durable: durable_to, wall: part.mark.ts }.encode();
        let mark = part.mark.encode(payload.len(), crc32(&[&payload]), self.config.salt);
        part.bytes[..mark.len()].copy_from_slice(&mark);
        part.bytes[mark.len()..][..payload.len()].copy_from_slice(&payload);
        self.blocks.append(&*file, part.at.offset, &slices(part)).map_err(|e| {
            let what = at_risk("cannot write the log", part.at, &self.shared, last);
            self.shared.halt(Error::io(what, e))
        })?;
        let mut s = self.shared.on_disk.lock();
        s.written_to = LogPosition { offset: part.at.offset + part.len, ..part.at };
        let before = s.unsynced_bytes;
        s.unsynced_bytes += part.len;
        drop(s);
        if before < BACKLOG_BYTES && before + part.len >= BACKLOG_BYTES {
            self.shared.syncer.get().into_iter().for_each(Waker::wake_by_ref);
        }
        Ok(())
    }

    /// Seals the active segment and begins the next. Un-synced bytes never span two segments: the
    /// old one is durable before the new one gets its name.
    fn rotate(&mut self, header: &SegmentHeader, spares: &Spares) -> Result<()> {
        let old = self.shared.on_disk.lock().file.clone();
        if let Some(old) = old {
            let _turn = self.shared.on_disk.turn(&self.shared)?;
            let end = LogPosition { segment: header.prev_segment, offset: header.prev_end };
            segment::seal(&*old, end).map_err(|e| self.shared.halt(e))?;
            let mut s = self.shared.on_disk.lock();
            s.durable_to = s.written_to;
            s.written = Lsn(header.prev_lsn);
            s.unsynced_bytes = 0;
            s.oldest = None;
            s.oldest_in_sync = None;
            drop(s);
            self.shared.written.advance(Lsn(header.prev_lsn));
            self.shared.durable.advance(Lsn(header.prev_lsn));
        }
        let header = &self.linked(header).map_err(|e| self.shared.halt(e))?;
        let spare = spares.take(header.prepared_len);
        let file = segment::activate(&*self.config.vfs, &self.config.data_dir, spare, header)
            .map_err(|e| self.shared.halt(e))?;
        self.blocks = Blocks::new(header.prepared_len);
        self.run_id = header.run_id;
        let begin = LogPosition { segment: header.first_lsn, offset: 0 };
        let mut s = self.shared.on_disk.lock();
        s.file = Some(file);
        s.written_to = begin;
        s.durable_to = begin;
        Ok(())
    }

    /// A power cut can leave a segment without frames. If a replica cannot continue in it, the next segment has the same name and
    /// replaces it, so that one must name the same predecessor.
    fn linked(&self, header: &SegmentHeader) -> Result<SegmentHeader> {
        if header.prev_segment != header.first_lsn {
            return Ok(*header);
        }
        let SegmentHeader { prev_segment, prev_end, .. } = self.config.files().open(header.first_lsn)?.header;
        Ok(SegmentHeader { prev_segment, prev_end, ..*header })
    }

    fn note_written(&self, last: Lsn) {
        let mut s = self.shared.on_disk.lock();
        s.written = last;
        if s.durable_to < s.written_to && s.oldest.is_none() {
            s.oldest = Some(self.config.clock.monotonic());
        }
    }

    /// `interval` mode: acknowledging this group without a sync would stretch what a power cut
    /// can lose beyond twice the interval.
    pub(crate) fn window_is_full(&self) -> bool {
        if self.config.fsync != Fsync::Interval {
            return false;
        }
        let s = self.shared.on_disk.lock();
        let oldest = s.oldest_in_sync.or(s.oldest);
        let age = oldest.map(|at| self.config.clock.monotonic().saturating_sub(at)).unwrap_or_default();
        age >= 2 * self.shared.fsync_interval() || s.unsynced_bytes >= UNSYNCED_BYTES_MAX
    }

    fn timed_sync(&mut self) -> Result<()> {
        let begin = self.config.clock.monotonic();
        let has_synced = self.shared.on_disk.sync(&self.shared)?;
        let took = self.config.clock.monotonic().saturating_sub(begin);
        if has_synced {
            self.shared.sync_times.add_time(took);
        }
        self.sync_time = if self.sync_time.is_zero() { took } else { (self.sync_time * 7 + took) / 8 };
        self.shared.sync_nanos.store(self.sync_time.as_nanos() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Cuts the active segment to its exact length and syncs it.
    pub(crate) fn seal(&mut self, end: LogPosition) -> Result<()> {
        // The last segment of a copy is sealed already.
        let Some(file) = self.shared.on_disk.lock().file.clone() else { return Ok(()) };
        let _turn = self.shared.on_disk.turn(&self.shared)?;
        segment::seal(&*file, end).map_err(|e| self.shared.halt(e))?;
        self.shared.on_disk.lock().unsynced_bytes = 0;
        self.shared.durable.advance(self.shared.written.get());
        Ok(())
    }
}

/// The message of a failed write or sync: the file, the offset, and the frames that may be lost.
fn at_risk(what: &str, at: LogPosition, shared: &Shared, last: Lsn) -> String {
    let (file, first) = (file_name::segment(at.segment), shared.durable.get().0 + 1);
    format!("{what} file={file} offset={} lsns={first}..={}", at.offset, last.0.max(first))
}

/// The bytes of a part in the order of the disk, large values included.
fn slices(part: &Part) -> Vec<IoSlice<'_>> {
    let mut out = Vec::with_capacity(1 + 2 * part.shared.len());
    let mut from = 0;
    for (at, shared) in &part.shared {
        out.push(IoSlice::new(&part.bytes[from..*at]));
        out.push(IoSlice::new((**shared).as_ref()));
        from = *at;
    }
    out.push(IoSlice::new(&part.bytes[from..]));
    out
}
