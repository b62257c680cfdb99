//! The write-ahead log: frames in segments, one committer, three cursors.
//!
//! An appender gets an LSN under the lock of the staging buffer and leaves its frame there. The
//! committer takes all gathered frames, writes them in one call, syncs once and moves the cursors:
//! appended >= written >= durable, each only forward.
//!
//! After a crash the log holds a prefix of the appended frames, which includes every durable one. A
//! failed write or sync raises [`Halt`]; from then on no cursor moves.
//!
//! Not here: what a frame means (`engine`), its layout (`format`).

pub(crate) mod blocks;
pub(crate) mod committer;
pub(crate) mod config;
mod damage;
pub(crate) mod hold;
mod member;
mod pipeline;
pub(crate) mod prefix;
pub(crate) mod read;
pub(crate) mod reader;
pub(crate) mod recover;
pub(crate) mod rewrite_tail;
mod room;
pub(crate) mod run;
pub(crate) mod segment;
mod spares;
pub(crate) mod staging;
mod steps;
pub(crate) mod verify;

pub use self::config::{Config, Tail};

use std::{
    sync::{Arc, OnceLock},
    task::Waker,
    time::Duration,
};

use crate::{
    agreement::Losses,
    clock::UnixMillis,
    error::{Error, ErrorKind, Result},
    format::{
        frame::{Frame, Kind},
        manifest::{CleanStop, Run},
        payload::{Payload, RunStart},
    },
    halt::Halt,
    histogram::{Distribution, Histogram},
    lsn::{LogPosition, Lsn},
    settings::{Fsync, Level},
    sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering},
    wal::{
        committer::{BACKLOG_BYTES, Committer, OnDisk, Shared},
        hold::Holds,
        read::{Chain, Scan},
        rewrite_tail::Active,
        spares::Spares,
        staging::{Body, Permit, RUN_START_FRAME_LEN, Renewal, SPARES_SET_ASIDE, Space, Staging, Urgency},
    },
    watermark::Watermark,
};

/// An open log.
#[derive(Debug)]
pub struct Wal {
    pub(crate) config: Config,
    staging: Staging,
    committer: Mutex<Committer>,
    spares: Spares,
    shared: Arc<Shared>,
    runs: Mutex<Vec<Run>>,
    /// A run has begun: the log accepts frames.
    has_run: AtomicBool,
    /// The log is closed and sealed.
    has_ended: AtomicBool,
    pub(crate) holds: Arc<Holds>,
    pub(crate) damage: damage::Reported,
    /// The last LSN of a log that keeps nothing: it numbers frames and drops them.
    discards: Option<AtomicU64>,
}

impl Wal {
    /// Continues the log that ends at `tail`, in the segment `active` if it is given and has room. `runs` have
    /// written the log so far. Every frame up to `tail` counts as durable. Writes no frame, and accepts none
    /// before [`begin_run`](Self::begin_run).
    ///
    /// # Errors
    /// `Io` if the prepared segments cannot be opened or removed.
    pub fn open(config: Config, tail: Tail, active: Option<Active>, runs: Vec<Run>) -> Result<Wal> {
        let (spares, segment_bytes) = Spares::adopt(&config, active.as_ref())?;
        Ok(Wal::new(config, tail, active.as_ref(), runs, spares, segment_bytes))
    }

    /// A log that keeps nothing. It numbers frames from `first` on and drops them, and every level counts as reached.
    pub(crate) fn discarding(config: Config, first: Lsn) -> Wal {
        assert!(config.fsync == Fsync::Off, "the other modes promise more");
        let wal = Wal::new(config, Tail::default(), None, Vec::new(), Spares::default(), 0);
        // No frame begins a run here, so the run has begun already.
        Wal { discards: Some(AtomicU64::new(first.0 - 1)), has_run: AtomicBool::new(true), ..wal }
    }

    fn new(
        config: Config,
        tail: Tail,
        active: Option<&Active>,
        runs: Vec<Run>,
        spares: Spares,
        segment_bytes: u64,
    ) -> Wal {
        let shared = Arc::new(Shared {
            halt: config.halt.clone(),
            written: Watermark::new(Lsn(tail.lsn)),
            durable: Watermark::new(Lsn(tail.lsn)),
            on_disk: OnDisk::new(tail, active),
            syncs: AtomicU64::new(0),
            sync_times: Histogram::of_times(Duration::from_micros(50)),
            group_sizes: Histogram::new(1),
            sync_nanos: AtomicU64::new(0),
            interval_nanos: AtomicU64::new(config.fsync_interval.as_nanos() as u64),
            agreement: OnceLock::new(),
            leads: AtomicBool::new(false),
            syncer: OnceLock::new(),
            losses: Losses::default(),
            pipeline: Mutex::default(),
        });
        let staging = Staging::new(&config, tail, active, spares.ready(), segment_bytes);
        let committer = Mutex::new(Committer::new(config.clone(), shared.clone(), active));
        Wal {
            config,
            staging,
            committer,
            spares,
            shared,
            runs: Mutex::new(runs),
            has_run: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            holds: Arc::default(),
            damage: Default::default(),
            discards: None,
        }
    }

    /// Begins a run with the frame `first`, which is synced alone. When this returns, the log accepts frames,
    /// and a later start finds this run, even after a power cut.
    ///
    /// # Errors
    /// `DiskFull` or `Io` if no segment can be prepared or the frame cannot be written: no client was served
    /// yet, so no outcome is unknown.
    pub fn begin_run(&self, first: Lsn, run_id: [u8; 16], node_id: [u8; 16], now: UnixMillis) -> Result<()> {
        let (last, prev_crc) = self.chain();
        assert!(first > last, "first={first} last={last}");
        self.expect_bulk(false);
        let start = RunStart { run_id, node_id, prev_lsn: last.0, prev_crc };
        let mut payload = Vec::new();
        start.encode(&mut payload);
        let body = Body::copied(&payload);
        let mut permit = self.admit_inline(body.frame_len(), Urgency::Recovery)?;
        self.shared.leads.store(true, Ordering::SeqCst);
        // Only once there is room: if the promotion fails before, the replica continues behind its
        // last frame.
        self.staging.skip_to(first, run_id);
        let lsn = self.staging.append(&mut permit, Kind::RunStart, body, now);
        drop(permit);
        // Before the frame is durable: from then on a reader may look up its run.
        run::begin(&mut self.lock_runs(), &start, lsn.0);
        self.drive_until(Level::Disk, lsn)?;
        self.has_run.store(true, Ordering::Release);
        Ok(())
    }

    /// Begins another run of the same primary while clients write. Its first LSN is `first`, or the
    /// next one if that is higher.
    ///
    /// # Errors
    /// As [`admit`](Self::admit).
    pub(crate) fn begin_next_run(
        &self,
        first: Lsn,
        run_id: [u8; 16],
        node_id: [u8; 16],
        now: UnixMillis,
    ) -> Result<Lsn> {
        let mut permit = self.admit(RUN_START_FRAME_LEN, 0, Urgency::Delete)?;
        // Hold the lock across the append, so that a reader of the frame finds its run.
        let mut runs = self.lock_runs();
        let (start, lsn) = self.staging.append_run_start(&mut permit, first, run_id, node_id, now);
        run::begin(&mut runs, &start, lsn.0);
        Ok(lsn)
    }

    /// Ends the run: refuses new frames. When this returns, all appended frames are durable.
    ///
    /// # Errors
    /// `Halted`; `Unconfirmed` if this member led and its last frames are lost.
    pub(crate) fn end_run(&self) -> Result<()> {
        self.has_run.store(false, Ordering::SeqCst);
        self.staging.wait_for_permits();
        let ended = self.drive_until(Level::Disk, self.appended());
        self.shared.leads.store(false, Ordering::SeqCst);
        ended
    }

    /// Continues behind `tail` in a new segment: a copied snapshot, written by `runs`, has replaced the log before
    /// it. Every frame that was appended must be durable.
    ///
    /// # Errors
    /// `Halted`.
    pub(crate) fn restart_behind(&self, tail: Tail, runs: Vec<Run>) -> Result<()> {
        // No group is written meanwhile.
        let _committer = self.lock_committer();
        self.shared.on_disk.restart_behind(tail, &self.shared)?;
        self.staging.restart_behind(tail);
        *self.lock_runs() = runs;
        self.shared.written.advance(Lsn(tail.lsn));
        self.shared.durable.advance(Lsn(tail.lsn));
        Ok(())
    }

    /// Says whether the log grows by large groups from now on. If so, new segments are not filled with zeros first. Nor are those
    /// of a member, which syncs its ledger for each group, and its log rarely.
    pub(crate) fn expect_bulk(&self, is_bulk: bool) {
        self.spares.skips_zeros.store(is_bulk || self.is_member(), Ordering::Relaxed);
    }

    /// If this segment is the active one, the next frame that finds a spare begins another.
    pub(crate) fn abandon_segment(&self, first_lsn: u64) {
        self.staging.abandon_segment(first_lsn);
    }

    /// Reads frames that are to continue this log.
    pub(crate) fn scan_next<'a>(&self, frames: &'a [u8]) -> Scan<'a> {
        Scan::frames(frames, self.config.salt, self.staging.chain())
    }

    /// Appends a frame of the primary that this node follows. It gets the same bytes here, because nothing in a frame
    /// depends on the node. Makes room in this thread.
    ///
    /// # Errors
    /// `DiskFull`, `Conflict`, `Halted`, `Closed`: it was not appended.
    pub(crate) fn follow(&self, frame: &Frame<'_>, payload_crc: u32, payload: &Payload<'_>) -> Result<()> {
        // The fence of a repair is above the frames that were given up, and recovery would refuse them in it.
        if frame.header.lsn < self.staging.position().segment {
            let what = "a repair has given up this frame: start this node with an empty directory";
            return Err(Error::new(ErrorKind::Conflict, format!("{what}, lsn={}", frame.header.lsn)));
        }
        // The primary had room for it, perhaps only because it is a delete. A replica with an equal disk must be able
        // to follow.
        let mut permit = self.admit_inline(frame.disk_len() as u64, Urgency::Delete)?;
        let header = frame.header;
        if let Payload::RunStart(start) = payload {
            self.staging.skip_to(Lsn(header.lsn), start.run_id);
            run::begin(&mut self.lock_runs(), start, header.lsn);
        }
        let body = Body::verified(frame.payload, payload_crc);
        let lsn = self.staging.append(&mut permit, header.kind, body, header.ts);
        assert_eq!((lsn, self.chain().1), (Lsn(header.lsn), frame.header_crc), "the bytes of the primary");
        self.losses().found(lsn);
        Ok(())
    }

    #[inline]
    pub(crate) fn check_run(&self) -> Result<()> {
        if self.has_run() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NotPrimary, "this node is a replica: write to its primary"))
    }

    /// Appends a frame and returns its LSN. Never blocks on I/O. The frame must fit the permit.
    #[inline]
    pub fn append(&self, permit: &mut Permit<'_>, kind: Kind, body: Body<'_>, now: UnixMillis) -> Lsn {
        self.discard().unwrap_or_else(|| self.staging.append(permit, kind, body, now))
    }

    /// Numbers a frame, if this log keeps nothing. The caller then need not encode it.
    #[inline]
    pub(crate) fn discard(&self) -> Option<Lsn> {
        self.discards.as_ref().map(|last| Lsn(last.fetch_add(1, Ordering::Relaxed) + 1))
    }

    /// Requests that the committer brings everything up to `lsn` to `level`. Unrequested frames stay
    /// in the buffer for 50 to 100 ms.
    pub fn ask(&self, lsn: Lsn, level: Level) {
        if self.reached(level) < lsn {
            self.staging.ask(lsn, level);
        }
    }

    /// The LSN of the last appended frame.
    pub fn appended(&self) -> Lsn {
        match &self.discards {
            Some(last) => Lsn(last.load(Ordering::Relaxed)),
            None => self.staging.appended(),
        }
    }

    /// The last LSN that this level has reached.
    ///
    /// Without a log every level counts as reached.
    #[inline]
    pub fn reached(&self, level: Level) -> Lsn {
        match level {
            _ if self.discards() => Lsn(u64::MAX),
            Level::Memory => self.appended(),
            Level::Os => self.shared.written.get(),
            Level::Disk => self.shared.durable.get(),
        }
    }

    /// Registers a waker for `lsn` reaching `level`; false if it already has. A halt wakes all.
    pub fn register(&self, level: Level, lsn: Lsn, waker: &Waker) -> bool {
        match level {
            Level::Memory => false,
            Level::Os => self.shared.written.register(lsn, waker),
            Level::Disk => self.shared.durable.register(lsn, waker),
        }
    }

    /// Registers a waker for the next time that room becomes free.
    pub fn register_for_room(&self, waker: &Waker) {
        self.staging.register_for_room(waker);
    }

    /// The chain after the last appended frame: its LSN and header checksum.
    pub fn chain(&self) -> (Lsn, u32) {
        let chain = self.staging.chain();
        (Lsn(chain.lsn), chain.crc)
    }

    /// The last appended frame.
    pub(crate) fn last(&self) -> Chain {
        self.staging.chain()
    }

    /// Whether a run has begun.
    pub(crate) fn has_run(&self) -> bool {
        self.has_run.load(Ordering::Acquire)
    }

    /// Wakes readers: no frame will follow.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.shared.durable.wake_all();
    }

    /// # Errors
    /// `Halted` or `Closed` if no frame will follow.
    pub(crate) fn check_running(&self) -> Result<()> {
        self.halt().check()?;
        if self.has_ended.load(Ordering::Acquire) {
            return Err(Error::new(ErrorKind::Closed, "the engine is closed"));
        }
        Ok(())
    }

    /// The runs that have written the frames up to `end`, oldest first.
    pub(crate) fn runs_up_to(&self, end: Lsn) -> Vec<Run> {
        let mut runs = self.lock_runs().clone();
        runs.retain(|run| run.first <= end.0);
        if let Some(last) = runs.last_mut() {
            last.last = end.0;
        }
        runs
    }

    fn lock_runs(&self) -> MutexGuard<'_, Vec<Run>> {
        self.runs.lock().expect("no panic with the list of runs")
    }

    /// Why the log has stopped, if it has.
    pub fn halt(&self) -> &Halt {
        &self.shared.halt
    }

    /// Stops the log because of an error outside it (the MANIFEST), and wakes all waiters.
    pub fn raise_halt(&self, cause: Error) -> Error {
        let error = self.shared.halt(cause);
        self.staging.wake_for_room();
        error
    }

    /// Runs the loop of one of the engine's threads. A panic stops the log, because others may wait
    /// for this thread. If the log has stopped, for whatever reason, all its waiters are woken.
    pub(crate) fn run_thread(&self, run: impl FnOnce()) {
        let ended = self.shared.contain(|| {
            run();
            self.halt().check()
        });
        if let Err(halted) = ended {
            // The first cause stays.
            self.raise_halt(halted);
        }
    }

    /// There is no log: nothing reaches a disk.
    pub(crate) fn discards(&self) -> bool {
        self.discards.is_some()
    }

    /// Memory that the staging buffers hold.
    pub fn buffer_bytes(&self) -> u64 {
        self.staging.buffer_bytes()
    }

    /// Bytes appended since the log was opened.
    pub fn log_bytes(&self) -> u64 {
        self.staging.log_bytes()
    }

    /// Syncs since the log was opened.
    pub fn syncs(&self) -> u64 {
        self.shared.syncs.load(Ordering::Relaxed)
    }

    /// The duration of each sync, in nanoseconds.
    pub(crate) fn sync_times(&self) -> Distribution {
        self.shared.sync_times.read()
    }

    /// Frames in each group that was written.
    pub(crate) fn group_sizes(&self) -> Distribution {
        self.shared.group_sizes.read()
    }

    /// Whether there is space on the disk for the log.
    pub(crate) fn space(&self) -> Space {
        self.staging.admission(|room| room.space)
    }

    pub(crate) fn is_reserve_used_up(&self) -> bool {
        self.staging.admission(|room| room.is_reserve_used_up)
    }

    /// Whether a new reserve for deletes depends on a snapshot.
    pub(crate) fn reserve_awaits_snapshot(&self) -> bool {
        self.staging.admission(|room| room.renewal == Renewal::Snapshot)
    }

    /// Notes that this snapshot was tried, with the log up to `last`.
    pub(crate) fn tried_snapshot_for_reserve(&self, last: Lsn) {
        self.staging.admission(|room| room.renewal.snapshot_tried(last));
    }

    /// Size of the segments that are prepared at present.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.staging.admission(|room| room.segment_bytes)
    }

    /// Sets the bytes that new segments may take, and the bytes that the next snapshot lacks. While it lacks
    /// any, only deletes are accepted. It can do without `slack` bytes of its room.
    pub(crate) fn set_space(&self, spendable: u64, missing: u64, slack: u64) {
        self.spares.set_spendable(spendable);
        self.staging.admission(|room| room.snapshot_slack = slack);
        if self.staging.admission(|room| room.set_missing(missing)) {
            self.staging.wake_for_room();
        }
    }

    /// Notes that a snapshot was tried because space had run out, and whether it freed any. True if writes
    /// are refused from now on.
    pub(crate) fn compacted(&self, freed: bool) -> bool {
        let refuses = self.staging.admission(|room| room.compacted(freed));
        self.staging.wake_for_room();
        refuses
    }

    /// The end of the written log.
    pub(crate) fn written_to(&self) -> LogPosition {
        self.shared.on_disk.written_to()
    }

    /// First LSN of the newest segment whose name is durable.
    pub fn active_segment(&self) -> u64 {
        self.shared.on_disk.segment()
    }

    /// Moving average of the duration of a sync; zero before the first.
    pub fn sync_time(&self) -> Duration {
        Duration::from_nanos(self.shared.sync_nanos.load(Ordering::Relaxed))
    }

    /// Time between syncs in `interval` mode.
    pub fn fsync_interval(&self) -> Duration {
        self.shared.fsync_interval()
    }

    /// Changes the time between syncs. It applies to writes at once. The caller wakes the syncer thread.
    pub fn set_fsync_interval(&self, interval: Duration) {
        self.shared.interval_nanos.store(interval.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Written bytes that are not synced yet.
    pub fn unsynced_bytes(&self) -> u64 {
        self.shared.on_disk.unsynced_bytes()
    }

    /// Whether so much is not synced that the syncer thread should not wait for its timer.
    pub(crate) fn has_backlog(&self) -> bool {
        self.unsynced_bytes() >= BACKLOG_BYTES
    }

    /// Wakes `syncer` whenever a write makes a backlog.
    pub(crate) fn wake_at_backlog(&self, syncer: Waker) {
        self.shared.syncer.get_or_init(|| syncer);
    }

    /// Prepares one segment if one is missing. True if it should be called again.
    ///
    /// # Errors
    /// `DiskFull` or `Io`: nothing was harmed, try again later.
    pub fn prepare_step(&self) -> Result<bool> {
        if self.discards() {
            return Ok(false);
        }
        self.spares.step(&self.config, &self.staging)
    }

    /// The active segment and the last frame.
    pub(crate) fn progress(&self) -> (u64, Lsn) {
        (self.active_segment(), self.appended())
    }

    /// Blocks the caller for up to `at_most` while the log is idle. Returns at once if the log has moved on from `progress`.
    pub(crate) fn sleep_while_idle(&self, progress: (u64, Lsn), at_most: Duration) {
        self.staging.sleep_while_idle(progress, at_most);
    }

    /// Wakes the callers of `sleep_while_idle`, and makes later calls return at once.
    pub(crate) fn stay_awake(&self) {
        self.staging.stay_awake();
    }

    /// Refuses frames from now on.
    pub(crate) fn close(&self) {
        self.staging.close();
    }

    /// Ends the committer's loop.
    pub(crate) fn stop(&self) {
        self.staging.stop();
    }

    /// After `close`: writes and syncs the rest and seals the segment. The log ends exactly at the
    /// returned position.
    ///
    /// `None`: everything is durable, but the disk is full and the segment was not sealed. The next
    /// start needs the free end of that segment for its first frame. It treats this stop as unclean.
    ///
    /// # Errors
    /// `Halted`.
    pub fn seal(&self) -> Result<Option<CleanStop>> {
        while self.commit_step()? {}
        // Two spares must be left: one for the next start, one for the start after it.
        while self.staging.admission(|room| room.spares) < SPARES_SET_ASIDE {
            if let Err(e) = self.prepare_step() {
                tracing::warn!(error = %e, why = e.why(), "the stop is not marked as clean");
                self.sync_step()?;
                return Ok(None);
            }
        }
        let mut committer = self.lock_committer();
        let end = self.staging.position();
        committer.seal(end)?;
        let last = self.staging.chain();
        Ok(Some(CleanStop { segment: end.segment, end: end.offset, last_lsn: last.lsn, last_crc: last.crc }))
    }
}
